//! What the cluster has promised to its users. The model knows nothing about allocations or repairs.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{File, User, Wish};

#[derive(Default)]
pub struct Model {
    /// The replication factor of each acknowledged request that does not expire and was not removed.
    claims: BTreeMap<(File, User), i32>,
    /// Files of which the test has damaged every copy since their last upload.
    destroyed: BTreeSet<File>,
    /// The name of the last complete backup, and its files.
    pub backup: String,
    pub backed_up: Vec<File>,
}

impl Model {
    /// Records a request, which replaces the user's earlier one. If it was not acknowledged, either may be in effect.
    pub fn requested(&mut self, file: File, user: User, wish: Wish, is_acknowledged: bool) {
        if wish.expires {
            self.released(file, user);
        } else if is_acknowledged {
            self.claims.insert((file, user), wish.copies);
        } else if let Some(copies) = self.claims.get_mut(&(file, user)) {
            *copies = std::cmp::min_by_key(*copies, wish.copies, |factor| peers_for(*factor));
        }
    }

    pub fn released(&mut self, file: File, user: User) {
        self.claims.remove(&(file, user));
    }

    pub fn purged(&mut self, file: File) {
        self.claims.retain(|(claimed, _), _| *claimed != file);
    }

    pub fn uploaded(&mut self, file: File) {
        self.destroyed.remove(&file);
    }

    pub fn destroy(&mut self, file: File) {
        self.destroyed.insert(file);
    }

    pub fn is_destroyed(&self, file: File) -> bool {
        self.destroyed.contains(&file)
    }

    pub fn claims(&self) -> Vec<(File, User, i32)> {
        self.claims.iter().map(|((file, user), copies)| (*file, *user, *copies)).collect()
    }

    /// The files that at least one user relies on.
    pub fn files(&self) -> Vec<File> {
        self.claims.keys().map(|(file, _)| *file).collect::<BTreeSet<File>>().into_iter().collect()
    }

    /// The number of copies that a file must have in a cluster of this size.
    pub fn copies(&self, file: File, members: usize) -> usize {
        let factors = self.claims.iter().filter(|((claimed, _), _)| *claimed == file).map(|(_, factor)| *factor);
        factors.map(peers_for).max().unwrap_or(0).min(members)
    }
}

fn peers_for(factor: i32) -> usize {
    usize::try_from(factor).unwrap_or(usize::MAX)
}
