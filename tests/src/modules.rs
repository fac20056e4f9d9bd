//! Finds out which modules of a crate import each other, for the test that forbids import cycles.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use syn::visit::Visit;

use crate::sources::{parse, rust_files};

/// The path of a module. It starts at the root of the crate.
type ModulePath = Vec<String>;

/// For each module, the modules that it uses, each with an example of an import.
type Uses = BTreeMap<ModulePath, BTreeMap<ModulePath, String>>;

/// Maximum number of re-exports between the use of an item and the module that defines it.
const MAX_REEXPORTS: usize = 8;

/// The modules of one crate, each with the paths in its code.
pub struct Modules(BTreeMap<ModulePath, Module>);

#[derive(Default)]
struct Module {
    /// Every path in the code, such as `crate::raft::Node`.
    paths: BTreeSet<Vec<String>>,
    /// The full path of each imported name.
    imports: BTreeMap<String, Vec<String>>,
}

impl Modules {
    /// Reads the sources below a folder such as `common/src`.
    pub fn of(folder: &str) -> Modules {
        let mut modules = BTreeMap::new();
        for (file, text) in rust_files(folder) {
            let path = file.trim_start_matches(folder).trim_matches('/').trim_end_matches(".rs");
            let names: ModulePath = path.split('/').map(str::to_owned).collect();
            let names = match names.split_last() {
                Some((last, parents)) if matches!(last.as_str(), "mod" | "lib" | "main") => parents.to_vec(),
                Some(_) | None => names,
            };
            if names.iter().any(|name| name == "tests" || name.ends_with("_tests")) {
                continue;
            }
            let module: &mut Module = modules.entry(names).or_default();
            module.visit_file(&parse(&text).unwrap_or_else(|error| panic!("parse {file}: {error}")));
        }
        Modules(modules)
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns all import cycles between modules that have the same parent. Each cycle is described by its imports.
    /// Modules may use their children, and children may use their parents.
    pub fn cycles(&self) -> BTreeSet<String> {
        let mut uses: Uses = BTreeMap::new();
        for (user, module) in &self.0 {
            for path in &module.paths {
                let Some(used) = self.resolve(user, path, MAX_REEXPORTS) else { continue };
                let shared = user.iter().zip(&used).take_while(|(one, other)| one == other).count();
                if user.len() > shared && used.len() > shared {
                    let example = format!("{} uses {}", user.join("::"), path.join("::"));
                    let below = uses.entry(user[..=shared].to_vec()).or_default();
                    below.entry(used[..=shared].to_vec()).or_insert(example);
                }
            }
        }
        uses.keys().filter_map(|start| shortest_cycle(&uses, start)).collect()
    }

    /// Returns the module that defines the item at `path`, as seen from the module `from`. Returns `None` if the item
    /// is in another crate.
    fn resolve(&self, from: &ModulePath, path: &[String], reexports: usize) -> Option<ModulePath> {
        let (first, rest) = path.split_first()?;
        let (mut module, mut rest) = match first.as_str() {
            "crate" => (Vec::new(), rest),
            "super" => (from.split_last()?.1.to_vec(), rest),
            "self" => (from.clone(), rest),
            _ => {
                let is_known = self.0.contains_key(&[from.as_slice(), std::slice::from_ref(first)].concat());
                (from.clone(), is_known.then_some(path)?)
            }
        };
        while let Some((name, below)) = rest.split_first() {
            if name == "super" {
                module.pop();
            } else if self.0.contains_key(&[module.as_slice(), std::slice::from_ref(name)].concat()) {
                module.push(name.clone());
            } else {
                let import = self.0.get(&module).and_then(|found| found.imports.get(name));
                return match import {
                    Some(import) if reexports > 0 => {
                        self.resolve(&module, &[import, below].concat(), reexports - 1).or(Some(module))
                    }
                    Some(_) | None => Some(module),
                };
            }
            rest = below;
        }
        Some(module)
    }
}

/// Returns the imports of the shortest cycle that contains `start`, or `None` if there is none. The result is the same
/// for all modules in the cycle.
fn shortest_cycle(uses: &Uses, start: &ModulePath) -> Option<String> {
    let mut queue = VecDeque::from([(start, Vec::new())]);
    let mut seen = BTreeSet::new();
    while let Some((module, imports)) = queue.pop_front() {
        for (next, import) in uses.get(module).into_iter().flatten() {
            let mut imports = [imports.as_slice(), &[import.as_str()]].concat();
            if next == start {
                imports.sort_unstable();
                return Some(imports.join("; "));
            }
            if seen.insert(next) {
                queue.push_back((next, imports));
            }
        }
    }
    None
}

/// Collects the paths of one file.
impl<'a> Visit<'a> for Module {
    fn visit_item_use(&mut self, item: &'a syn::ItemUse) {
        self.import(&mut Vec::new(), &item.tree);
    }

    fn visit_path(&mut self, path: &'a syn::Path) {
        self.paths.insert(path.segments.iter().map(|segment| segment.ident.to_string()).collect());
        syn::visit::visit_path(self, path);
    }

    /// Finds paths such as `a::b` in the arguments of a macro, which the parser does not parse.
    fn visit_macro(&mut self, call: &'a syn::Macro) {
        self.visit_path(&call.path);
        let text = call.tokens.to_string().replace(" :: ", "::");
        let is_name = |letter: char| letter.is_alphanumeric() || matches!(letter, '_' | ':');
        let paths = text.split(|letter| !is_name(letter)).filter(|word| word.contains("::"));
        self.paths.extend(paths.map(|path| path.split("::").map(str::to_owned).collect()));
    }
}

impl Module {
    fn import(&mut self, before: &mut Vec<String>, tree: &syn::UseTree) {
        let (name, imported) = match tree {
            syn::UseTree::Path(path) => {
                before.push(path.ident.to_string());
                self.import(before, &path.tree);
                before.pop();
                return;
            }
            syn::UseTree::Group(group) => return group.items.iter().for_each(|tree| self.import(before, tree)),
            syn::UseTree::Glob(_) => {
                self.paths.insert(before.clone());
                return;
            }
            syn::UseTree::Name(name) => (name.ident.to_string(), name.ident.to_string()),
            syn::UseTree::Rename(renamed) => (renamed.rename.to_string(), renamed.ident.to_string()),
        };
        let mut path = before.clone();
        if imported != "self" {
            path.push(imported);
        }
        self.paths.insert(path.clone());
        let name = if name == "self" { path.last().cloned().unwrap_or_default() } else { name };
        self.imports.insert(name, path);
    }
}
