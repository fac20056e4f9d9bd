//! Checks the names and links in downloaded folders. Without these checks, a malicious folder could write anywhere on
//! the disk. Does no I/O.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path};

/// Returns the name if it is valid for an entry of a folder, unlike `..` or `a/b`.
pub fn entry_name(name: &[u8]) -> Option<&OsStr> {
    let is_entry = !matches!(name, b"" | b"." | b"..") && !name.contains(&b'/') && !name.contains(&0);
    is_entry.then(|| OsStr::from_bytes(name))
}

/// Whether a symlink stays within the saved folder. `depth` is the number of folders between this folder and the link.
///
/// The target may contain `..` only at its start. After a segment that is a symlink itself, `..` could lead anywhere.
pub fn stays_inside(depth: usize, target: impl AsRef<Path>) -> bool {
    let components: Vec<Component<'_>> = target.as_ref().components().collect();
    let ups = components.iter().take_while(|component| matches!(component, Component::ParentDir)).count();
    let is_plain = |component: &Component<'_>| match component {
        Component::Normal(_) | Component::CurDir => true,
        Component::ParentDir | Component::RootDir | Component::Prefix(_) => false,
    };
    !components.is_empty() && ups <= depth && components[ups..].iter().all(is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_entries_are_accepted() {
        for name in ["a", "...", ".hidden", "a b", "a\\b", "Grüße", "-rf"] {
            assert_eq!(entry_name(name.as_bytes()), Some(OsStr::new(name)));
        }
        assert!(entry_name(b"\xff").is_some(), "names need not be UTF-8");
        for name in ["", ".", "..", "/", "/etc/passwd", "../a", "a/b", "a/", "a\0b"] {
            assert_eq!(entry_name(name.as_bytes()), None, "{name:?}");
        }
    }

    #[test]
    fn links_may_not_leave_the_saved_folder() {
        for (depth, target) in [(0, "a"), (0, "./a/b"), (1, "../a"), (2, "../../a"), (1, ".."), (0, "a/./b")] {
            assert!(stays_inside(depth, target), "{depth} {target}");
        }
        for (depth, target) in [(0, ""), (0, "/etc/passwd"), (0, ".."), (1, "../../a"), (5, "a/../b"), (2, "../a/..")] {
            assert!(!stays_inside(depth, target), "{depth} {target}");
        }
    }
}
