//! Decides which entries of a folder `ctl add` reads, and what they are.

use std::fs::Metadata;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use ignore::gitignore::{Gitignore, GitignoreBuilder};
use pinfold_common::text;

use super::arguments::Files;
use crate::client::{Failure, Outcome};

/// Maximum nesting depth of folders, in case mounts or links form a loop.
const MAX_DEPTH: usize = 128;

pub struct Walk {
    pub options: Files,
    ignored: Gitignore,
}

/// A file, folder or link.
pub struct Found {
    pub path: PathBuf,
    /// The path below the argument of the command. Empty for the argument itself.
    pub below: PathBuf,
    pub metadata: Metadata,
}

impl Walk {
    pub fn new(options: &Files) -> Outcome<Walk> {
        let read = |path: &PathBuf| text::read_to_string(path).map_err(|error| failed(path, error));
        let saved = options.ignore_rules_path.as_ref().map(read).transpose()?.unwrap_or_default();
        let invalid = |error| Failure::local("reading the rules of --ignore", error);
        let mut rules = GitignoreBuilder::new(".");
        for rule in saved.lines().chain(options.ignore.iter().map(String::as_str)) {
            rules.add_line(None, rule).map_err(invalid)?;
        }
        Ok(Walk { options: options.clone(), ignored: rules.build().map_err(invalid)? })
    }

    /// Visits `top` and everything below it, depth first and sorted by name. Follows `top` if it is a link.
    pub fn visit(&self, top: &Path, mut visit: impl FnMut(&Found) -> Outcome) -> Outcome {
        let mut todo = vec![(top.to_owned(), PathBuf::new())];
        while let Some((path, below)) = todo.pop() {
            let depth = below.components().count();
            let is_followed = depth == 0 || self.options.dereference_symlinks;
            let metadata = if is_followed { std::fs::metadata(&path) } else { std::fs::symlink_metadata(&path) };
            let is_folder = metadata.as_ref().is_ok_and(Metadata::is_dir);
            if depth > 0 && self.ignored.matched(&below, is_folder).is_ignore() {
                continue;
            }
            if is_folder && depth > MAX_DEPTH {
                return Err(failed(&path, format!("folders are nested more than {MAX_DEPTH} levels deep")));
            }
            if is_folder {
                let names = self.names(&path).map_err(|error| failed(&path, error))?;
                todo.extend(names.iter().rev().map(|name| (path.join(name), below.join(name))));
            }
            let metadata = metadata.map_err(|error| failed(&path, error))?;
            visit(&Found { path, below, metadata })?;
        }
        Ok(())
    }

    fn names(&self, folder: &Path) -> io::Result<Vec<std::ffi::OsString>> {
        let names = std::fs::read_dir(folder)?.map(|entry| Ok(entry?.file_name()));
        let mut names: Vec<_> = names.collect::<io::Result<_>>()?;
        names.retain(|name| self.options.hidden || !name.as_bytes().starts_with(b"."));
        names.sort();
        Ok(names)
    }
}

pub fn failed(path: &Path, error: impl ToString) -> Failure {
    Failure::local(format!("reading {}", path.display()), error)
}
