//! Finds what a mirror can choose from: the pins of a list, and instead of a large folder its subfolders and files.
//!
//! To split a folder, the mirror pins its first block directly, and reads it in a later round.

use std::collections::{BTreeMap, HashSet};
use std::ops::Range;

use ipfs_unixfs::content::{ReadError, read_block};
use ipfs_unixfs::{Entity, EntityKind, Link, codec, dag_pb_links};
use pinfold_common::formats::shared_list::Entry;
use pinfold_common::memory::ReaderMemory;
use pinfold_common::{Cid, Code, Result};

use super::order::{Order, divide, path};
use super::plan::{Candidate, Held};
use crate::auth::User;
use crate::operations::Operations;

/// If the list does not fit, its pins above the first share of the budget are split, and parts above the second one.
const PIN_DIVISOR: u64 = 2;
const PART_DIVISOR: u64 = 16;
/// The share of the budget that the blocks of folders may take.
const FOLDERS_DIVISOR: u64 = 10;
/// Limits after which nothing more is split.
const MAX_FOLDERS: usize = 10_000;
const MAX_PARTS: usize = 1_000_000;
/// Maximum number of folders whose blocks are fetched at the same time.
const MAX_UNREAD: u64 = 64;

#[derive(Default)]
pub struct Parts {
    /// Sorted by ID.
    pub candidates: Vec<Candidate>,
    /// The binary CIDs of the candidates that are no lines of the list.
    pub inner: Vec<Vec<u8>>,
    /// What has been examined for splitting, or is about to be. The mirror keeps the first block of each.
    pub folders: Vec<Cid>,
    /// Those of `folders` that are lines of the list.
    pub listed_folders: HashSet<Cid>,
    /// The IDs of the parts that are to replace a folder which the mirror has as a whole.
    pub successors: HashSet<u64>,
    pub folder_bytes: u64,
    pub split_folders: u64,
    pub unread_folders: u64,
}

/// A pin or a part that may be split.
struct Large {
    cid: Cid,
    candidate: Candidate,
    span: Range<u64>,
    /// `None` for a pin of the list.
    path: Option<u64>,
}

pub struct Splitter<'a> {
    order: &'a Order,
    /// Sorted by ID.
    held: &'a [Held],
    budget_bytes: u64,
    max_pin_bytes: u64,
    /// Whether a folder that the mirror has as a whole stays so.
    keeps_whole_folders: bool,
    /// The size of the lines so far.
    listed_bytes: u64,
    /// By rank and ID.
    queue: BTreeMap<(u64, u64), Large>,
    parts: Parts,
}

impl<'a> Splitter<'a> {
    pub fn new(order: &'a Order, held: &'a [Held], budget_bytes: u64, list_bytes: u64) -> Splitter<'a> {
        let max_pin_bytes = match (list_bytes <= budget_bytes, order.has_slice()) {
            (true, _) => u64::MAX,
            (false, true) => budget_bytes / PART_DIVISOR,
            (false, false) => budget_bytes / PIN_DIVISOR,
        };
        Splitter {
            order,
            held,
            budget_bytes,
            max_pin_bytes,
            keeps_whole_folders: true,
            listed_bytes: 0,
            queue: BTreeMap::new(),
            parts: Parts::default(),
        }
    }

    /// Lets parts replace a folder that the mirror has as a whole.
    pub fn break_up_whole_folders(&mut self) {
        self.keeps_whole_folders = false;
    }

    /// Takes the next line of the list.
    pub fn push(&mut self, entry: &Entry) {
        let span = self.listed_bytes..self.listed_bytes.saturating_add(entry.size_bytes);
        self.listed_bytes = span.end;
        let cid = entry.cid.to_bytes();
        let candidate = Candidate {
            id: self.order.id(&cid),
            rank: self.order.of_pin(&cid, &span),
            size_bytes: entry.size_bytes,
            is_direct: entry.is_direct,
            is_covered: false,
            is_part: false,
        };
        self.add(Large { cid: entry.cid, candidate, span, path: None }, self.max_pin_bytes);
    }

    fn pin_of(&self, candidate: &Candidate) -> Option<&Held> {
        self.held.binary_search_by_key(&candidate.id, |held| held.id).ok().map(|at| &self.held[at])
    }

    fn add(&mut self, large: Large, max_bytes: u64) {
        let candidate = &large.candidate;
        // A folder stays split if the mirror gets more space. Otherwise, its parts would seem to have left the list.
        let is_split = self.pin_of(candidate).is_some_and(|held| held.is_folder_block);
        let may_be_folder = large.cid.codec() == codec::DAG_PB && !candidate.is_direct;
        if !may_be_folder || !(is_split || candidate.size_bytes > max_bytes) {
            return self.keep_whole(large);
        }
        self.queue.insert((candidate.rank, candidate.id), large);
        if self.queue.len() > MAX_FOLDERS
            && let Some((_, last)) = self.queue.pop_last()
        {
            self.keep_whole(last);
        }
    }

    fn keep_whole(&mut self, large: Large) {
        if large.path.is_some() {
            self.parts.inner.push(large.cid.to_bytes());
        }
        self.parts.candidates.push(large.candidate);
    }

    /// Splits the large folders as far as their blocks are there.
    pub async fn finish(mut self, operations: &Operations) -> Result<Parts> {
        let mut seen = HashSet::new();
        let mut examined = HashSet::new();
        while let Some((_, large)) = self.queue.pop_first() {
            if seen.contains(&large.candidate.id) {
                continue;
            }
            let is_at_limit = self.parts.folders.len() >= MAX_FOLDERS
                || self.parts.inner.len() >= MAX_PARTS
                || self.parts.folder_bytes > self.budget_bytes / FOLDERS_DIVISOR;
            // A file can be at several paths, and only one of them may be in the slice.
            if is_at_limit || examined.contains(&large.candidate.id) {
                self.keep_whole(large);
                continue;
            }
            if self.parts.unread_folders >= MAX_UNREAD {
                self.parts.unread_folders += 1;
                continue;
            }

            self.parts.folders.push(large.cid);
            if large.path.is_none() {
                self.parts.listed_folders.insert(large.cid);
            }
            match self.read_links(operations, &large.cid).await? {
                FirstBlock::Absent => {
                    seen.insert(large.candidate.id);
                    self.parts.unread_folders += 1;
                }
                FirstBlock::NoFolder => {
                    examined.insert(large.candidate.id);
                    self.keep_whole(large);
                }
                FirstBlock::Folder(links) => {
                    seen.insert(large.candidate.id);
                    self.split(&large, &links);
                }
            }
        }

        // Of the lines and paths with one CID, the first in the mirror's order counts, unless it is only a direct pin.
        let candidates = &mut self.parts.candidates;
        candidates.sort_unstable_by_key(|one| (one.id, one.is_direct, !one.is_covered, one.rank));
        candidates.dedup_by_key(|candidate| candidate.id);
        Ok(self.parts)
    }

    async fn read_links(&mut self, operations: &Operations, cid: &Cid) -> Result<FirstBlock> {
        let block = match read_block(&operations.blocks(&User::Anyone, ReaderMemory::default())?, cid).await {
            Err(ReadError::Source(error)) if error.code == Code::NotFound => return Ok(FirstBlock::Absent),
            read => read?,
        };
        self.parts.folder_bytes += block.data().len() as u64;
        Ok(match Entity::decode(cid, block.data()).map(|entity| entity.kind) {
            // The links of a sharded folder lead to its entries, and to groups of them.
            Ok(EntityKind::Directory(_) | EntityKind::Shard(_)) => FirstBlock::Folder(dag_pb_links(cid, block.data())?),
            Ok(EntityKind::File(_) | EntityKind::Symlink { .. } | EntityKind::Other(_)) | Err(_) => {
                FirstBlock::NoFolder
            }
        })
    }

    fn split(&mut self, folder: &Large, links: &[Link]) {
        self.parts.split_folders += 1;
        let is_whole = self.pin_of(&folder.candidate).is_some_and(|held| held.is_complete && !held.is_direct);
        let is_covered = folder.candidate.is_covered || (is_whole && self.keeps_whole_folders);
        let is_breaking_up = (is_whole && !is_covered) || self.parts.successors.contains(&folder.candidate.id);
        let sizes: Vec<u64> = links.iter().map(|link| link.dag_bytes).collect();
        for (link, span) in links.iter().zip(divide(&folder.span, &sizes)) {
            let path = path(folder.path.unwrap_or(0), &link.name);
            let candidate = Candidate {
                id: self.order.id(&link.cid.to_bytes()),
                rank: self.order.of_part(path, &span),
                // A link counts repeated blocks several times, but no part is larger than its folder.
                size_bytes: link
                    .dag_bytes
                    .clamp(span.end - span.start, folder.candidate.size_bytes.max(span.end - span.start)),
                is_direct: false,
                is_covered,
                is_part: true,
            };
            if is_breaking_up {
                self.parts.successors.insert(candidate.id);
            }
            self.add(Large { cid: link.cid, candidate, span, path: Some(path) }, self.budget_bytes / PART_DIVISOR);
        }
    }
}

enum FirstBlock {
    Absent,
    NoFolder,
    Folder(Vec<Link>),
}
