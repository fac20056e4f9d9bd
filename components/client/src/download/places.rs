//! Keeps the entries of a folder from overwriting each other. Many file systems take different names for the same file,
//! such as `IMG.JPG` and `img.jpg`. Their inode numbers do not show that, so the names in the folder decide.

use std::collections::{HashMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::fs::Metadata;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use icu_normalizer::DecomposingNormalizerBorrowed;
use pinfold_base::Cid;

const TAKEN: &str = "another entry or another program has taken this name, or one that this file system does not tell \
    from it, for example in other case; save this entry in another folder";

/// Where an entry is saved.
#[derive(Clone, Debug)]
pub struct Place {
    pub path: PathBuf,
    /// Whether something was at the path before the download, and belongs to no other entry.
    has_earlier: bool,
    /// Whether another download of the same command has an entry there.
    pub(super) is_shared: bool,
    /// Whether another entry of the folder has exactly the same name.
    is_repeated: bool,
}

/// The paths of several downloads into one folder, each with its content. Similar paths have the same key.
#[derive(Default)]
pub struct Merged(Mutex<HashMap<String, Vec<(PathBuf, Cid)>>>);

impl Merged {
    pub(super) fn claim(&self, place: &mut Place, root: Cid) {
        let mut paths = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let path: Vec<String> = place.path.iter().map(folded).collect();
        let similar = paths.entry(path.join("/")).or_default();
        place.is_shared = similar.iter().any(|(other, content)| *content != root && !are_distinct(other, &place.path));
        similar.push((place.path.clone(), root));
    }
}

/// Whether the disk has both names in which two similar paths first differ.
fn are_distinct(first: &Path, second: &Path) -> bool {
    let differing = first.ancestors().zip(second.ancestors()).filter(|(one, other)| one != other).last();
    differing.is_some_and(|(one, other)| is_listed(one) && is_listed(other))
}

impl Place {
    /// The place of the only entry that is saved in its folder.
    pub fn alone(path: PathBuf) -> Place {
        Place { has_earlier: path.symlink_metadata().is_ok(), is_shared: false, is_repeated: false, path }
    }

    /// The places of entries with these names. Call this before any of them is saved.
    pub fn all_in(folder: &Path, names: &[&OsStr]) -> Vec<Place> {
        // In a folder that cannot be listed, nothing is replaced.
        let listing = std::fs::read_dir(folder).into_iter().flatten().map_while(Result::ok);
        let claims = claims(listing.map(|entry| entry.file_name()).collect(), names);
        let mut seen = HashSet::new();
        let repeated: HashSet<&OsStr> = names.iter().copied().filter(|name| !seen.insert(*name)).collect();
        let place = |(name, has_claim): (&&OsStr, bool)| {
            let path = folder.join(name);
            let is_repeated = repeated.contains(*name);
            Place { has_earlier: has_claim && path.symlink_metadata().is_ok(), is_shared: false, is_repeated, path }
        };
        names.iter().zip(claims).map(place).collect()
    }

    /// Returns what the entry would replace. Fails if that is another entry.
    pub fn earlier(&self) -> io::Result<Option<Metadata>> {
        match self.path.symlink_metadata() {
            Ok(found) if self.has_earlier => Ok(Some(found)),
            Ok(_) => Err(io::Error::other(TAKEN)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Whether a folder is there that no other entry can have created, because it has exactly the name of this one.
    pub(super) fn has_own_folder(&self) -> bool {
        !self.is_repeated && self.path.symlink_metadata().is_ok_and(|found| found.is_dir()) && is_listed(&self.path)
    }
}

/// Whether the folder has an entry with exactly the name of `path`, and not only a similar one.
fn is_listed(path: &Path) -> bool {
    let (Some(folder), Some(name)) = (path.parent(), path.file_name()) else { return false };
    std::fs::read_dir(folder).into_iter().flatten().map_while(Result::ok).any(|entry| entry.file_name() == name)
}

/// Says for each name whether one of the files on the disk may be its earlier version. A file belongs to the entry with
/// exactly its name, and otherwise to the first entry with a similar name.
fn claims(mut on_disk: HashSet<OsString>, names: &[&OsStr]) -> Vec<bool> {
    let mut claims: Vec<bool> = names.iter().map(|name| on_disk.remove(*name)).collect();
    if on_disk.is_empty() {
        return claims;
    }

    let mut unclaimed: HashSet<String> = on_disk.iter().map(|name| folded(name)).collect();
    for (name, _) in names.iter().zip(&claims).filter(|(_, has_claim)| **has_claim) {
        unclaimed.remove(&folded(name));
    }
    for (name, has_claim) in names.iter().zip(&mut claims) {
        *has_claim = *has_claim || unclaimed.remove(&folded(name));
    }
    claims
}

/// Removes the differences that some file systems ignore: case, the encoding of accents, and final dots and spaces.
pub(super) fn folded(name: &OsStr) -> String {
    let caseless = name.to_string_lossy().trim_end_matches(['.', ' ']).to_lowercase().to_uppercase();
    DecomposingNormalizerBorrowed::new_nfd().normalize(&caseless).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_on_the_disk_belongs_to_one_entry() {
        let claims_of = |on_disk: &[&str], names: [&str; 2]| {
            claims(on_disk.iter().map(OsString::from).collect(), &names.map(OsStr::new))
        };
        assert_eq!(claims_of(&[], ["A", "a"]), [false, false]);
        assert_eq!(claims_of(&["A", "a"], ["A", "a"]), [true, true]);
        assert_eq!(claims_of(&["a", "other"], ["A", "a"]), [false, true]);
        assert_eq!(claims_of(&["a"], ["a", "a"]), [true, false]);
        assert_eq!(claims_of(&["readme"], ["README", "Readme"]), [true, false]);
        assert_eq!(claims_of(&["e\u{301}", "end"], ["\u{c9}", "end."]), [true, true]);
        assert_eq!(claims_of(&["\u{e9}", "e\u{301}"], ["\u{c9}", "\u{e9}"]), [false, true]);
    }

    #[test]
    fn merged_folders_share_similar_paths_unless_the_disk_has_both() {
        let folder = tempfile::tempdir().unwrap();
        let is_shared = |names: [&str; 2]| {
            let merged = Merged::default();
            let mut places = names.map(|name| Place::alone(folder.path().join(name)));
            for (codec, place) in (0..).zip(&mut places) {
                merged.claim(place, Cid::new_v1(codec, Default::default()));
            }
            places[1].is_shared
        };
        std::fs::create_dir(folder.path().join("A")).unwrap();
        assert!(is_shared(["A", "A"]) && is_shared(["A", "a"]) && is_shared(["A/b", "a/b"]));

        // This fails on a file system that ignores case.
        if std::fs::create_dir(folder.path().join("a")).is_ok() {
            assert!(!is_shared(["A", "a"]) && !is_shared(["A/b", "a/b"]));
        }
    }

    #[test]
    fn an_entry_does_not_replace_what_another_one_has_saved() {
        let folder = tempfile::tempdir().unwrap();
        let places = Place::all_in(folder.path(), &[OsStr::new("a"); 2]);
        assert!(places[1].earlier().unwrap().is_none());
        std::fs::write(&places[0].path, "").unwrap();
        assert_eq!(places[1].earlier().unwrap_err().to_string(), TAKEN);
    }
}
