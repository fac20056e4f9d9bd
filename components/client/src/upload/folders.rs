//! Decides which entries of a folder an upload reads, and what they are.

use std::ffi::OsStr;
use std::fs::Metadata;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use ignore::gitignore::{Gitignore, GitignoreBuilder};
use pinfold_base::size::count;
use pinfold_base::text;

use super::site_links::SiteLink;
use crate::failure::{Failure, Outcome};

/// Maximum nesting depth of folders, in case mounts or links form a loop.
const MAX_DEPTH: usize = 128;
/// Maximum number of the changed or vanished entries that a message names.
const MAX_NAMED: usize = 100;
/// The hidden folder in which other programs look for the files of a website (RFC 8615).
pub const WELL_KNOWN: &str = ".well-known";

/// Which entries of folders are read. The default leaves out hidden ones, and keeps symlinks as links.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// Include entries whose names begin with a dot.
    pub hidden: bool,
    /// Rules for what to leave out, as in `.gitignore`.
    pub ignore: Vec<String>,
    /// A file with further rules.
    pub ignore_rules_path: Option<PathBuf>,
    /// Read what symlinks point to.
    pub dereference_symlinks: bool,
}

/// Visits the selected entries of a folder.
pub struct Walk {
    options: Selection,
    ignored: Gitignore,
    /// The canonical path of the top folder, if it is a website.
    site: Option<PathBuf>,
}

/// A file, folder or link.
pub struct Found {
    pub path: PathBuf,
    /// The path below the argument of the command. Empty for the argument itself.
    pub below: PathBuf,
    /// The number of names in `below`.
    pub depth: usize,
    pub metadata: Metadata,
    /// What to store as the target of a link, if not its own.
    pub link_target: Option<PathBuf>,
}

/// The entries that an upload has not stored, or not as they were. A folder counts once.
#[derive(Clone, Debug, Default)]
pub struct LeftOut {
    hidden: u64,
    ignored: u64,
    /// Sockets, devices and pipes, and the first of them.
    special: u64,
    first_special: Option<PathBuf>,
    /// Entries that were deleted before they could be read.
    pub(super) vanished: Paths,
    /// Files that changed while they were read.
    pub(super) changed: Paths,
}

/// The first of some paths, and the number of all.
#[derive(Clone, Debug, Default)]
pub(super) struct Paths {
    first: Vec<PathBuf>,
    count: u64,
}

impl Paths {
    pub fn push(&mut self, path: &Path) {
        self.add(Paths { first: vec![path.to_owned()], count: 1 });
    }

    fn add(&mut self, other: Paths) {
        self.first.extend(other.first);
        self.first.truncate(MAX_NAMED);
        self.count += other.count;
    }

    fn lines(&self, what: &str) -> Vec<String> {
        let mut lines: Vec<String> = self.first.iter().map(|path| format!("{} {what}", path.display())).collect();
        let others = self.count - self.first.len() as u64;
        lines.extend((others > 0).then(|| format!("the same holds for {}", count(others, "other"))));
        lines
    }
}

/// Whether a file has been written between two looks at it.
pub(super) fn has_changed(before: &Metadata, after: &Metadata) -> bool {
    let state =
        |file: &Metadata| (file.ino(), file.len(), file.mtime(), file.mtime_nsec(), file.ctime(), file.ctime_nsec());
    before.is_file() && state(before) != state(after)
}

/// Whether an error means that an entry of a folder has been deleted. A link to nothing is still there.
pub(super) fn has_vanished(found: &Found, error: &io::Error) -> bool {
    let is_absent = |error: &io::Error| matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory);
    let is_link = || std::fs::metadata(&found.path).is_err() && found.path.is_symlink();
    found.depth > 0 && is_absent(error) && !is_link()
}

impl LeftOut {
    pub fn add(&mut self, other: LeftOut) {
        self.hidden += other.hidden;
        self.ignored += other.ignored;
        self.special += other.special;
        self.vanished.add(other.vanished);
        self.changed.add(other.changed);
        self.first_special = self.first_special.take().or(other.first_special);
    }

    /// Whether something is left out that the user has not named.
    pub fn is_surprising(&self) -> bool {
        self.hidden + self.special > 0
    }

    /// A line for each entry that could not be stored as it was.
    pub fn warnings(&self) -> Vec<String> {
        let changed = self.changed.lines("changed while it was read, so the stored file may be a mix of its states");
        [changed, self.vanished.lines("was deleted before it could be read, and is left out")].concat()
    }

    pub fn text(&self) -> Option<String> {
        let mut parts = Vec::new();
        if self.hidden > 0 {
            parts.push(format!("{} (use -H)", count(self.hidden, "hidden entry")));
        }
        if self.ignored > 0 {
            parts.push(count(self.ignored, "ignored entry"));
        }
        if let Some(first) = &self.first_special {
            let others = if self.special > 1 {
                format!(", and {} of this kind", count(self.special - 1, "other"))
            } else {
                String::new()
            };
            parts.push(format!("{}, which is neither a file, a folder nor a link{others}", first.display()));
        }
        (!parts.is_empty()).then(|| format!("left out {}", parts.join(", ")))
    }
}

impl Walk {
    pub fn new(options: &Selection) -> Outcome<Walk> {
        let read = |path: &PathBuf| text::read_to_string(path).map_err(|error| failed(path, error));
        let saved = options.ignore_rules_path.as_ref().map(read).transpose()?.unwrap_or_default();
        let invalid = |error| Failure::local("reading the rules of --ignore", error);
        let mut rules = GitignoreBuilder::new(".");
        for rule in saved.lines().chain(options.ignore.iter().map(String::as_str)) {
            rules.add_line(None, rule).map_err(invalid)?;
        }
        Ok(Walk { options: options.clone(), ignored: rules.build().map_err(invalid)?, site: None })
    }

    /// Includes the folder `.well-known`, reads what the links within `top` point to, and fails at other links.
    pub fn for_site(self, top: &Path) -> Outcome<Walk> {
        Ok(Walk { site: Some(top.canonicalize().map_err(|error| failed(top, error))?), ..self })
    }

    /// Visits `top` and everything below it, depth first and sorted by name. Follows `top` if it is a link.
    pub fn visit(&self, top: &Path, mut visit: impl FnMut(&Found) -> Outcome) -> Outcome<LeftOut> {
        let metadata = std::fs::metadata(top).map_err(|error| failed(top, error))?;
        let identity = |folder: &Metadata| (folder.dev(), folder.ino());
        let before = metadata.is_dir().then(|| identity(&metadata));
        let mut left_out = LeftOut::default();
        let mut found = Found { path: top.to_owned(), below: PathBuf::new(), depth: 0, metadata, link_target: None };
        self.visit_below(&mut found, &mut visit, &mut left_out)?;

        // The entries of a disk that is unmounted look deleted too.
        if before.is_some() && before != std::fs::metadata(top).ok().as_ref().map(identity) {
            return Err(failed(top, "the folder was removed, replaced or unmounted while it was read"));
        }
        Ok(left_out)
    }

    /// Uses `found` for all entries, because there may be millions.
    fn visit_below(
        &self,
        found: &mut Found,
        visit: &mut dyn FnMut(&Found) -> Outcome,
        left_out: &mut LeftOut,
    ) -> Outcome {
        if !found.metadata.is_dir() {
            return visit(found);
        }
        if found.depth > MAX_DEPTH {
            return Err(failed(&found.path, format!("folders are nested more than {MAX_DEPTH} levels deep")));
        }
        let names = match sorted_names(&found.path) {
            Err(error) if has_vanished(found, &error) => {
                left_out.vanished.push(&found.path);
                return Ok(());
            }
            names => names.map_err(|error| failed(&found.path, error))?,
        };
        visit(found)?;

        found.depth += 1;
        for name in names {
            if self.is_hidden(&name, found.depth) {
                let is_ignored =
                    self.is_ignored(&found.below.join(&name), &std::fs::symlink_metadata(found.path.join(&name)));
                *(if is_ignored { &mut left_out.ignored } else { &mut left_out.hidden }) += 1;
                continue;
            }
            found.path.push(&name);
            found.below.push(&name);
            if let Some(metadata) = self.examine(found, left_out)? {
                found.metadata = metadata;
                self.visit_below(found, visit, left_out)?;
            }
            found.path.pop();
            found.below.pop();
        }
        found.depth -= 1;
        Ok(())
    }

    /// Returns `None` for an entry that is left out.
    fn examine(&self, found: &mut Found, left_out: &mut LeftOut) -> Outcome<Option<Metadata>> {
        found.link_target = None;
        let path = &found.path;
        let metadata =
            if self.options.dereference_symlinks { std::fs::metadata(path) } else { std::fs::symlink_metadata(path) };
        if self.is_ignored(&found.below, &metadata) {
            left_out.ignored += 1;
            return Ok(None);
        }
        if metadata.as_ref().is_err_and(|error| has_vanished(found, error)) {
            left_out.vanished.push(path);
            return Ok(None);
        }
        let metadata = metadata.map_err(|error| failed(path, error))?;
        let metadata = match &self.site {
            Some(site) if metadata.is_symlink() => match self.link_in_site(site, found)? {
                SiteLink::Copy(target) => target,
                SiteLink::Relative(target) => {
                    found.link_target = Some(target);
                    metadata
                }
            },
            Some(_) | None => metadata,
        };
        if metadata.is_file() || metadata.is_dir() || metadata.is_symlink() {
            return Ok(Some(metadata));
        }
        left_out.special += 1;
        left_out.first_special.get_or_insert_with(|| path.clone());
        Ok(None)
    }

    /// `depth` is 1 for an entry of the top folder.
    fn is_hidden(&self, name: &OsStr, depth: usize) -> bool {
        let is_public = self.site.is_some() && depth == 1 && name == WELL_KNOWN;
        !self.options.hidden && !is_public && name.as_bytes().starts_with(b".")
    }

    fn link_in_site(&self, site: &Path, link: &Found) -> Outcome<SiteLink> {
        let is_left_out = |below: &Path| {
            below.ancestors().any(|path| {
                let is_hidden = path.file_name().is_some_and(|name| self.is_hidden(name, path.components().count()));
                is_hidden || (path.file_name().is_some() && self.is_ignored(path, &std::fs::metadata(site.join(path))))
            })
        };
        SiteLink::of(site, &link.path, &link.below, is_left_out).map_err(|why| {
            let target = std::fs::read_link(&link.path).unwrap_or_default();
            failed(&link.path, format!("nothing was published, because this link to {} {why}", target.display()))
        })
    }

    fn is_ignored(&self, below: &Path, metadata: &io::Result<Metadata>) -> bool {
        self.ignored.matched(below, metadata.as_ref().is_ok_and(Metadata::is_dir)).is_ignore()
    }
}

fn sorted_names(folder: &Path) -> io::Result<Vec<std::ffi::OsString>> {
    let names = std::fs::read_dir(folder)?.map(|entry| Ok(entry?.file_name()));
    let mut names: Vec<_> = names.collect::<io::Result<_>>()?;
    names.sort_unstable();
    Ok(names)
}

pub fn failed(path: &Path, error: impl ToString) -> Failure {
    Failure::local(format!("reading {}", path.display()), error)
}
