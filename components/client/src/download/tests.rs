//! Saves content from memory. `tests/e2e/collections/disks.rs` has the tests on exFAT and on a full disk.

use std::collections::{BTreeMap, HashMap};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Barrier, Mutex};

use bytes::Bytes;
use ipfs_unixfs::content::{BlockSource, load};
use ipfs_unixfs::{Attributes, Block, CidFormat, DirectoryEntries, FileBuilder, Layout, Verified, symlink};
use multihash_codetable::{Code, MultihashDigest as _};
use pinfold_base::{Cid, Error, Result};
use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

use super::*;
use crate::failure::Outcome;
use crate::progress::Progress;

#[derive(Clone, Default)]
struct Memory(Arc<Mutex<HashMap<Cid, Bytes>>>);

impl BlockSource for Memory {
    async fn blocks(&self, cids: Vec<Cid>) -> Result<Vec<Verified>> {
        let data = self.0.lock().unwrap().get(&cids[0]).cloned().ok_or_else(|| Error::not_found("no such block"))?;
        Ok(vec![Verified::check(cids[0], data)?])
    }
}

#[derive(Default)]
struct Warnings(Mutex<String>);

impl Progress for Warnings {
    fn warn(&self, message: &str) {
        self.0.lock().unwrap().push_str(&format!("{message}\n"));
    }
}

/// Content, and a disk on which it is saved as `top`.
struct Bench {
    blocks: Memory,
    disk: tempfile::TempDir,
}

impl Bench {
    /// Permissions apply to this thread from now on, even if root runs the test.
    fn new() -> Bench {
        let mut sets = capabilities(None).unwrap();
        sets.effective = CapabilitySet::empty();
        set_capabilities(None, sets).unwrap();
        Bench { blocks: Memory::default(), disk: tempfile::tempdir().unwrap() }
    }

    fn store(&self, blocks: impl IntoIterator<Item = Block>) {
        self.blocks.0.lock().unwrap().extend(blocks.into_iter().map(|block| (block.cid, block.data)));
    }

    fn file(&self, text: &str, mode: Option<u32>) -> Cid {
        // A raw block cannot have a mode.
        let format = CidFormat { raw_leaves: mode.is_none(), ..CidFormat::V1 };
        let mut builder = FileBuilder::new(format, Layout::Balanced, Attributes { mode, mtime: None });
        let mut blocks = Vec::new();
        builder.push(Bytes::copy_from_slice(text.as_bytes()), &mut blocks);
        let root = builder.finish(&mut blocks);
        self.store(blocks);
        root.cid
    }

    fn link(&self, target: &str) -> Cid {
        let (block, root) = symlink(CidFormat::V1, target.as_bytes(), Attributes::default());
        self.store([block]);
        root.cid
    }

    /// The entries must be sorted.
    fn folder(&self, entries: &[(&str, Cid)], mode: Option<u32>) -> Cid {
        let mut folder = DirectoryEntries::default();
        for (name, cid) in entries {
            folder.push(name, &cid.to_bytes(), 1);
        }
        let built = folder.into_blocks(CidFormat::V1, Attributes { mode, mtime: None });
        let blocks: Vec<Block> = built.map(|built| built.unwrap().0).collect();
        let root = blocks.last().unwrap().cid;
        self.store(blocks);
        root
    }

    fn path(&self, path: &str) -> PathBuf {
        self.disk.path().join(path)
    }

    fn mode(&self, path: &str) -> u32 {
        self.path(path).metadata().unwrap().permissions().mode() & 0o777
    }

    /// Returns the result and the warnings.
    async fn get(&self, cid: Cid, conflict: Conflict) -> (Outcome<Saved>, String) {
        self.get_with(cid, conflict, Links::All).await
    }

    async fn get_with(&self, cid: Cid, conflict: Conflict, links: Links) -> (Outcome<Saved>, String) {
        let download = Download {
            blocks: self.blocks.clone(),
            path: &cid.into(),
            name: Some("top".to_owned()),
            output: Output::Inside(self.disk.path().to_owned()),
            merged: None,
            conflict,
            links,
            after_failure: AfterFailure::Skip,
            explain,
        };
        let warnings = Warnings::default();
        let saved = download.run(cid, load(&self.blocks, &cid).await.unwrap(), &warnings).await;
        (saved.map(|(_, saved)| saved), warnings.0.into_inner().unwrap())
    }

    async fn get_all(&self, cid: Cid, conflict: Conflict) {
        let (saved, warnings) = self.get(cid, conflict).await;
        saved.unwrap();
        assert!(!warnings.contains("cannot save"), "{warnings}");
    }

    /// Describes all that is below a folder, such as `a=text b/ b/c->target`.
    fn listing(&self, folder: &str) -> String {
        let top = self.path(folder);
        let mut found = BTreeMap::new();
        for path in below(&top) {
            let what = match std::fs::read_link(&path) {
                Ok(target) => format!("->{}", target.display()),
                Err(_) if path.is_dir() => "/".to_owned(),
                Err(_) => format!("={}", std::fs::read_to_string(&path).unwrap()),
            };
            found.insert(path.strip_prefix(&top).unwrap().display().to_string(), what);
        }
        found.into_iter().map(|(name, what)| name + &what).collect::<Vec<_>>().join(" ")
    }
}

impl Drop for Bench {
    fn drop(&mut self) {
        make_removable(self.disk.path());
    }
}

fn make_removable(folder: &Path) {
    std::fs::set_permissions(folder, std::fs::Permissions::from_mode(0o700)).unwrap();
    for entry in std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap()) {
        if entry.file_type().unwrap().is_dir() {
            make_removable(&entry.path());
        }
    }
}

fn below(folder: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap()) {
        if entry.file_type().unwrap().is_dir() {
            paths.extend(below(&entry.path()));
        }
        paths.push(entry.path());
    }
    paths
}

#[tokio::test]
async fn an_entry_that_cannot_be_saved_is_named_and_costs_no_other() {
    let bench = Bench::new();
    let file = bench.file("new", None);
    let inner = bench.folder(&[("file", file)], None);
    let long_file = "a".repeat(300);
    let long_folder = "b".repeat(300);
    let entries = [
        ("..", inner),
        (long_file.as_str(), file),
        (long_folder.as_str(), inner),
        ("link", bench.link(&"t".repeat(5000))),
        ("mine", file),
        ("no-folder", inner),
        ("other-link", bench.link("z")),
        ("z", file),
    ];
    std::fs::create_dir(bench.path("top")).unwrap();
    std::fs::write(bench.path("top/mine"), "old").unwrap();
    std::fs::write(bench.path("top/no-folder"), "old").unwrap();

    let (saved, warnings) = bench.get(bench.folder(&entries, None), Conflict::Refuse).await;
    assert_eq!(saved.unwrap().files, 1);
    assert_eq!(bench.listing("top"), "mine=old no-folder=old other-link->z z=new");
    assert_eq!(warnings.lines().count(), 6, "{warnings}");
    for name in ["\"..\"", long_file.as_str(), long_folder.as_str(), "top/link", "top/mine", "top/no-folder"] {
        assert!(warnings.contains(name), "{name}: {warnings}");
    }
}

#[tokio::test]
async fn force_updates_read_only_files_and_folders() {
    let bench = Bench::new();
    let version = |text: &str, mode: u32| {
        let entries = [
            ("changed", bench.file(text, Some(0o444))),
            ("link", bench.link(text)),
            ("same", bench.file("same", Some(mode))),
        ];
        bench.folder(&[("inner", bench.folder(&entries, Some(0o555)))], Some(0o500))
    };
    bench.get_all(version("first", 0o644), Conflict::Refuse).await;
    bench.get_all(version("second", 0o600), Conflict::Replace).await;
    assert_eq!(bench.listing("top"), "inner/ inner/changed=second inner/link->second inner/same=same");
    let modes = ["top", "top/inner", "top/inner/changed", "top/inner/same"].map(|path| bench.mode(path));
    assert_eq!(modes, [0o500, 0o555, 0o444, 0o600]);
}

#[tokio::test]
async fn force_updates_what_its_owner_may_not_read() {
    let bench = Bench::new();
    let closed = bench.folder(&[("file", bench.file("old", Some(0o200)))], Some(0o400));
    bench.get_all(bench.folder(&[("inner", closed)], None), Conflict::Refuse).await;
    let open = bench.folder(&[("file", bench.file("new", Some(0o600)))], Some(0o700));
    bench.get_all(bench.folder(&[("inner", open)], None), Conflict::Replace).await;
    assert_eq!(bench.listing("top"), "inner/ inner/file=new");
}

#[tokio::test]
async fn a_repeated_download_adds_what_was_missing_to_a_read_only_folder() {
    let bench = Bench::new();
    let late = bench.file("late", None);
    let root = bench.folder(&[("file", late)], Some(0o555));
    bench.blocks.0.lock().unwrap().remove(&late);
    assert_eq!(bench.get(root, Conflict::Refuse).await.0.unwrap().skipped, 1);
    bench.file("late", None);
    bench.get_all(root, Conflict::Refuse).await;
    assert_eq!((bench.listing("top").as_str(), bench.mode("top")), ("file=late", 0o555));
}

#[tokio::test]
async fn force_turns_each_kind_of_entry_into_each_other_and_follows_no_link() {
    let bench = Bench::new();
    std::fs::create_dir(bench.path("outside")).unwrap();
    let file = bench.file("text", None);
    let kinds = [
        (file, "entry=text"),
        (bench.folder(&[("file", file)], Some(0o555)), "entry/ entry/file=text"),
        (bench.link("../outside"), "entry->../outside"),
    ];
    for (before, _) in kinds {
        for (after, expected) in kinds {
            bench.get_all(bench.folder(&[("entry", before)], None), Conflict::Replace).await;
            bench.get_all(bench.folder(&[("entry", after)], None), Conflict::Replace).await;
            let listing = bench.listing("top");
            let current: Vec<&str> = listing.split(' ').filter(|entry| !entry.contains(".replaced-")).collect();
            assert_eq!(current.join(" "), expected);
            assert_eq!(bench.listing("outside"), "");
        }
    }
}

#[tokio::test]
async fn the_files_of_a_replaced_folder_stay() {
    let bench = Bench::new();
    std::fs::create_dir_all(bench.path("top/notes")).unwrap();
    std::fs::write(bench.path("top/notes/mine"), "only copy").unwrap();
    let (saved, warnings) =
        bench.get(bench.folder(&[("notes", bench.file("new", None))], None), Conflict::Replace).await;
    assert_eq!(saved.unwrap().files, 1);
    let kept = below(&bench.path("top")).into_iter().find(|path| path.ends_with("mine")).unwrap();
    assert!(warnings.contains(kept.parent().unwrap().to_str().unwrap()), "{warnings}");
}

#[tokio::test]
async fn a_link_in_the_place_of_an_incomplete_file_is_not_followed() {
    let bench = Bench::new();
    let file = bench.file("new", None);
    let root = bench.folder(&[("file", file)], None);
    std::fs::write(bench.path("outside"), "mine").unwrap();
    let identity = [b"file".as_slice(), &file.to_bytes()].concat();
    let part = Cid::new_v1(ipfs_unixfs::codec::RAW, Code::Sha2_256.digest(&identity)).to_string();
    let parts = bench.folder(&[(part.as_str(), bench.link("../../outside"))], None);

    for earlier in [parts, bench.link("../outside")] {
        bench.get_all(bench.folder(&[(".ctl-get", earlier)], None), Conflict::Replace).await;
        bench.get_all(root, Conflict::Replace).await;
        assert_eq!(std::fs::read_to_string(bench.path("outside")).unwrap(), "mine");
        assert!(!bench.path("top/file").is_symlink());
        std::fs::remove_dir_all(bench.path("top")).unwrap();
    }
}

#[tokio::test]
async fn a_file_that_another_download_is_saving_is_left_to_it() {
    let bench = Bench::new();
    let file = bench.file("new", None);
    let root = bench.folder(&[("file", file)], None);
    std::fs::create_dir(bench.path("top")).unwrap();
    let other = parts::Parts::new(&bench.path("top"), root);
    let (part, open_file) = other.open(&bench.path("top/file"), &file).unwrap();

    for mode in [0o644, 0o444] {
        std::fs::set_permissions(&part, std::fs::Permissions::from_mode(mode)).unwrap();
        let (saved, warnings) = bench.get(root, Conflict::Replace).await;
        assert_eq!(saved.unwrap().refused, 1);
        assert!(warnings.contains("another download"), "{warnings}");
        assert_eq!(std::fs::read_to_string(&part).unwrap(), "");
    }
    drop(open_file);
    bench.get_all(root, Conflict::Refuse).await;
    assert_eq!(bench.listing("top"), "file=new");
}

#[test]
fn a_download_goes_on_if_another_one_removes_the_folder_of_incomplete_files() {
    let bench = Bench::new();
    let file = bench.file("new", None);
    let parts = parts::Parts::new(bench.disk.path(), file);
    for round in 0..400 {
        let start = Barrier::new(2);
        let has_ended = AtomicBool::new(false);
        let opened = std::thread::scope(|scope| {
            let remover = scope.spawn(|| {
                start.wait();
                while std::fs::remove_dir(parts.folder()).is_err() && !has_ended.load(Ordering::Relaxed) {
                    std::thread::yield_now();
                }
            });
            start.wait();
            let opened = match round % 2 {
                0 => parts.open(&bench.path("file"), &file).map(|(part, _)| part),
                _ => parts.link(&bench.path("link"), &file, Path::new("file")),
            };
            has_ended.store(true, Ordering::Relaxed);
            remover.join().unwrap();
            opened
        });
        std::fs::remove_file(opened.unwrap()).unwrap();
    }
}

#[tokio::test]
async fn a_folder_is_saved_through_a_link_of_the_user_which_no_download_can_make() {
    let bench = Bench::new();
    std::fs::create_dir(bench.path("other-disk")).unwrap();
    let (planted, _) = bench.get_with(bench.link("other-disk"), Conflict::Replace, Links::Inside).await;
    assert!(planted.unwrap_err().to_string().contains("a link to one of your folders"));

    std::os::unix::fs::symlink("other-disk", bench.path("top")).unwrap();
    bench.get_all(bench.folder(&[("file", bench.file("new", None))], None), Conflict::Refuse).await;
    assert!(bench.path("top").is_symlink());
    assert_eq!(bench.listing("other-disk"), "file=new");
}
