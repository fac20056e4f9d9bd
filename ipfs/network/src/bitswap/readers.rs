//! Remembers the nodes that have got blocks from this one.
//!
//! Kubo broadcasts its wants only to nodes that have had something for it on the present connection. It does not repeat a
//! broadcast want to a provider that was connected already, and asks only the first provider directly. For content that it
//! has read before, that can be its own stale record. So a former reader must hear from this node on each new connection.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use hashlink::LinkedHashSet;
use parking_lot::Mutex;
use pinfold_base::files::{PRIVATE, write_atomically};
use pinfold_base::{PeerId, text};

const MAX_READERS: usize = 4096;
const MAX_FILE_BYTES: u64 = 1024 * 1024;

pub struct Readers {
    /// The latest one comes last.
    nodes: Mutex<LinkedHashSet<PeerId>>,
    has_changed: AtomicBool,
    file: PathBuf,
}

impl Readers {
    pub fn load(file: PathBuf) -> Readers {
        let saved = text::read(&file, MAX_FILE_BYTES).ok().flatten().unwrap_or_default();
        let nodes = saved.lines().filter_map(|line| line.parse().ok()).take(MAX_READERS).collect();
        Readers { nodes: Mutex::new(nodes), has_changed: AtomicBool::new(false), file }
    }

    pub fn contains(&self, node: &PeerId) -> bool {
        self.nodes.lock().contains(node)
    }

    pub fn add(&self, node: PeerId) {
        let mut nodes = self.nodes.lock();
        self.has_changed.fetch_or(nodes.insert(node), Ordering::Relaxed);
        if nodes.len() > MAX_READERS {
            nodes.pop_front();
        }
    }

    pub async fn save(&self) -> io::Result<()> {
        if !self.has_changed.swap(false, Ordering::Relaxed) {
            return Ok(());
        }
        let text: String = self.nodes.lock().iter().map(|node| format!("{node}\n")).collect();
        let file = self.file.clone();
        tokio::task::spawn_blocking(move || write_atomically(&file, text.as_bytes(), PRIVATE)).await?
    }
}
