//! A disk that loses, tears and reorders what has not been synced, and that can refuse writes. `intercept.c` tells it
//! of every write and sync of this process, including those of SQLite.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rustix::io::Errno;

use crate::packs::PACKS;

/// The variable that `intercept.c` reads.
const FOLDER: &str = "POWER_CUT_FOLDER";
const WAL: &str = "store.db-wal";
const SECTOR_BYTES: usize = 512;

/// The files of a store, by their paths within it.
pub type Image = BTreeMap<PathBuf, Vec<u8>>;

/// The syncs on which the store relies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sync {
    Appended,
    Erased,
    Folder,
    Index,
}

pub struct State {
    random: StdRng,
    store: PathBuf,
    /// What each file had at its last sync.
    synced: Image,
    /// The packs that existed at the last sync of their folder.
    named: BTreeSet<PathBuf>,
    /// The kernel does not write the pages of a failed sync again, so the WAL has a gap until it begins anew.
    has_wal_gap: bool,
    /// The kinds of all syncs so far.
    pub syncs: Vec<Sync>,
    /// These syncs have no effect.
    pub ignored: Option<Sync>,
    /// Number of writes and syncs after which the power is cut, or one of them fails.
    pub cut_after: Option<u32>,
    pub fail_after: Option<u32>,
    /// What the cut has left. The store goes on, but nothing that it does from then on counts.
    pub image: Option<Image>,
}

#[derive(Clone)]
pub struct Disk {
    folder: PathBuf,
    state: Arc<Mutex<State>>,
}

impl Disk {
    /// Runs a test again in a process with such a disk, and returns `None`. In that process, it returns the disk.
    pub fn for_test(test: &str) -> Option<Disk> {
        if let Some(folder) = std::env::var_os(FOLDER) {
            return Some(Disk::serve(folder.into()));
        }
        let folder = tempfile::tempdir().unwrap();
        let [source, library] = ["intercept.c", "intercept.so"].map(|name| folder.path().join(name));
        fs::write(&source, include_str!("intercept.c")).unwrap();
        let compiled = Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).status();
        assert!(compiled.expect("the C compiler cc is installed").success());

        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", test, "--nocapture"]).env("LD_PRELOAD", library);
        command.env(FOLDER, folder.path().canonicalize().unwrap());
        let output = command.stderr(std::process::Stdio::inherit()).output().unwrap();
        assert!(output.status.success() && String::from_utf8_lossy(&output.stdout).contains("1 passed"));
        None
    }

    fn serve(folder: PathBuf) -> Disk {
        let listener = UnixListener::bind(folder.join("socket")).unwrap();
        let state = State {
            random: StdRng::seed_from_u64(0),
            store: PathBuf::new(),
            synced: Image::new(),
            named: BTreeSet::new(),
            has_wal_gap: false,
            syncs: Vec::new(),
            ignored: None,
            cut_after: None,
            fail_after: None,
            image: None,
        };
        let disk = Disk { folder, state: Arc::new(Mutex::new(state)) };
        let state = disk.state.clone();
        std::thread::spawn(move || {
            for mut caller in listener.incoming().flatten() {
                let mut question = String::new();
                caller.read_to_string(&mut question).unwrap();
                let (call, path) = question.split_at(1);
                let error = state.lock().answer(call, Path::new(path));
                caller.write_all(&[error.map_or(0, |error| error.raw_os_error() as u8)]).unwrap();
            }
        });
        disk
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Replaces the folder of the store by a new one with these files, and returns it.
    pub fn power_on(&self, image: Image, seed: u64) -> PathBuf {
        let mut state = self.state();
        let _ = fs::remove_dir_all(&state.store);
        state.store = self.folder.join(format!("store-{seed}"));
        fs::create_dir_all(state.store.join(PACKS)).unwrap();
        for (name, bytes) in &image {
            fs::write(state.store.join(name), bytes).unwrap();
        }
        state.random = StdRng::seed_from_u64(seed);
        state.named = image.keys().cloned().collect();
        state.synced = image;
        state.has_wal_gap = false;
        state.syncs.clear();
        (state.cut_after, state.fail_after, state.image) = (None, None, None);
        state.store.clone()
    }
}

/// Counts down, and says whether the moment has come.
fn is_due(left: &mut Option<u32>) -> bool {
    let is_due = *left == Some(0);
    *left = left.and_then(|left| left.checked_sub(1));
    is_due
}

impl State {
    fn answer(&mut self, call: &str, path: &Path) -> Option<Errno> {
        let name = path.strip_prefix(&self.store).ok().filter(|_| self.image.is_none())?.to_owned();
        if is_due(&mut self.cut_after) {
            self.cut();
            return None;
        }
        if is_due(&mut self.fail_after) {
            self.has_wal_gap |= call == "o" && name == Path::new(WAL);
            return Some(if matches!(call, "w" | "h") && self.random.random() { Errno::NOSPC } else { Errno::IO });
        }
        if name == Path::new(WAL) && self.has_wal_gap {
            self.has_wal_gap = call != "h";
            return None;
        }
        let sync = match (call, name.starts_with(PACKS)) {
            ("w" | "h", _) => return None,
            _ if path.is_dir() => Sync::Folder,
            ("d", true) => Sync::Appended,
            (_, true) => Sync::Erased,
            (_, false) => Sync::Index,
        };
        self.syncs.push(sync);
        if self.ignored == Some(sync) {
            return None;
        }
        if name == Path::new(PACKS) {
            self.named = self.names().into_iter().collect();
            self.synced.retain(|name, _| !name.starts_with(PACKS) || self.named.contains(name));
        } else if let Ok(bytes) = fs::read(path) {
            self.synced.insert(name, bytes);
        }
        None
    }

    /// The files that exist now.
    fn names(&self) -> Vec<PathBuf> {
        let packs = fs::read_dir(self.store.join(PACKS))
            .unwrap()
            .map(|entry| Path::new(PACKS).join(entry.unwrap().file_name()));
        let others = ["store.db", WAL, "index.db"].map(PathBuf::from);
        packs.chain(others.into_iter().filter(|name| self.store.join(name).exists())).collect()
    }

    /// Cuts the power, unless that has happened.
    pub fn cut(&mut self) {
        if self.image.is_some() {
            return;
        }
        let mut image = Image::new();
        let packs = self.named.iter().filter(|name| name.starts_with(PACKS)).cloned();
        for name in BTreeSet::from_iter(self.names().into_iter().chain(packs)) {
            let written = fs::read(self.store.join(&name)).ok();
            let is_name_durable = written.is_some() && (self.named.contains(&name) || !name.starts_with(PACKS));
            if !is_name_durable && self.random.random() {
                continue;
            }
            let synced = self.synced.get(&name).cloned().unwrap_or_default();
            let bytes = match written {
                // It has been synced under another name, and is never changed.
                Some(written) if name == Path::new("index.db") => written,
                Some(written) => mix(&synced, &written, &mut self.random),
                None => synced,
            };
            image.insert(name, bytes);
        }
        self.image = Some(image);
    }
}

/// The length and each sector are those of one of the two versions.
fn mix(synced: &[u8], written: &[u8], random: &mut StdRng) -> Vec<u8> {
    let share = [0.0, 0.5, 0.95, 1.0][random.random_range(0..4)];
    let mut bytes = synced.to_vec();
    if random.random_bool(share) {
        bytes.resize(written.len(), 0);
    }
    for (old, new) in bytes.chunks_mut(SECTOR_BYTES).zip(written.chunks(SECTOR_BYTES)) {
        let length = old.len().min(new.len());
        if old[..length] != new[..length] && random.random_bool(share) {
            old[..length].copy_from_slice(&new[..length]);
        }
    }
    bytes
}
