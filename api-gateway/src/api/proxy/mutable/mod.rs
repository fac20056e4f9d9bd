//! Handles the calls `files/*`, which are Kubo's mutable files, with the user's tree. Each change is one edit. The messages
//! are Kubo's, because applications compare them.

mod changes;
mod reading;
mod to_files;
mod writing;

use bytes::Bytes;
use ipfs_unixfs::edit::{Change, Destination, EditError, IfExists, Path, check_path, path_text};
use pinfold_common::{Error, Result};

pub(super) use self::to_files::ToFiles;
use super::Call;
use crate::operations::{Edit, Folder, Found};

const MISSING: &str = "file does not exist";
const TAKEN: &str = "directory already has entry by that name";

/// A path in the tree.
#[derive(Debug, PartialEq, Eq)]
struct Place {
    path: Path,
    /// Whether it was written with a slash at its end.
    is_folder: bool,
}

impl Place {
    /// Resolves `//`, `.` and `..`, as Kubo does.
    fn parse(text: &str) -> Result<Place> {
        if text.is_empty() {
            return Err(Error::invalid("paths must not be empty"));
        }
        if !text.starts_with('/') {
            return Err(Error::invalid("paths must start with a leading slash"));
        }
        let mut path = Path::new();
        for part in text.split('/') {
            match part {
                "" | "." => {}
                ".." => drop(path.pop()),
                name => path.push(Bytes::copy_from_slice(name.as_bytes())),
            }
        }
        check_path(&path)?;
        Ok(Place { is_folder: text.ends_with('/') || path.is_empty(), path })
    }

    /// Where an entry with this name goes.
    fn for_entry(mut self, name: Option<&Bytes>) -> Path {
        self.path.extend(name.filter(|_| self.is_folder).cloned());
        self.path
    }
}

fn to(path: &Path, if_exists: IfExists, makes_parents: bool) -> Destination {
    Destination { path: path.clone(), if_exists, makes_parents, name_within: None }
}

/// Kubo has the status 500 for all of these, and the proxy gives that to this code.
fn failure(message: impl Into<String>) -> Error {
    Error::not_found(message)
}

fn not_a_file(path: &Path) -> Error {
    failure(format!("{} was not a file", path_text(path)))
}

/// Kubo's words for a failure. `context` says what was being done with a path.
fn in_kubos_words(error: EditError, context: &str) -> Error {
    let why = match error {
        EditError::Missing(_) | EditError::NoParent(_) => MISSING.to_owned(),
        EditError::Exists(_) => TAKEN.to_owned(),
        EditError::NotFolder(path) => format!("{} is not a directory", path_text(&path)),
        EditError::IsFolder(path) => return not_a_file(&path),
        EditError::Changed(_) => return Error::unavailable(format!("{error}; try again")),
        EditError::Invalid(_) | EditError::Read(_) => return error.into(),
    };
    failure(format!("{context}{why}"))
}

impl Call<'_> {
    /// Fails if the path does not exist.
    pub(super) async fn find_mutable(&self, text: &str) -> Result<(Folder, Found)> {
        let place = Place::parse(text)?;
        let tree = self.operations.tree(&self.user).await?;
        let found = tree.find(&place.path).await?.ok_or_else(|| failure(MISSING))?;
        Ok((tree, found))
    }

    /// The argument of a call for which it defaults to the root.
    fn argument_or_root(&self) -> Result<&str> {
        if self.arguments.is_empty() { Ok("/") } else { self.argument() }
    }

    async fn edit_tree(&self, tree: &Folder, changes: Vec<Change>) -> Result<(), EditError> {
        self.operations.edit(&self.user, Edit::of(&tree.name.name, changes)).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_cleaned_as_in_kubo() {
        let name = Bytes::from("n");
        for (text, expected) in [("/a//b/../c/.", "/a/c"), ("/../a/", "/a/n"), ("/", "/n"), ("/a/..", "/n")] {
            assert_eq!(path_text(&Place::parse(text).unwrap().for_entry(Some(&name))), expected);
        }
        assert_eq!(Place::parse("a/b").unwrap_err().message, "paths must start with a leading slash");
        assert!(Place::parse(&format!("/{}", "x".repeat(256))).unwrap_err().message.contains("at most 255"));
    }
}
