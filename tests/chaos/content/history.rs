//! Draws the steps of a history. The same seed always leads to the same steps.

use pinfold_tests::stored::Damage;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, index};
use rand::{RngExt as _, SeedableRng as _};

/// Number of different files. There are few, so that the users often upload the same one.
const FILES: usize = 10;
/// Number of pieces that occur in several files.
const SHARED_PIECES: u64 = 5;

/// A file, by its number.
pub type File = usize;

/// Each file has a piece of its own, and two that it shares with other files.
pub fn pieces(file: File) -> [u64; 3] {
    let number = file as u64;
    [number % SHARED_PIECES, SHARED_PIECES + number, (number / 2 + 1) % SHARED_PIECES]
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum User {
    Bob,
    Eve,
}

/// What a user asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wish {
    /// The replication factor; -1 for all peers.
    pub copies: i32,
    /// Whether the pin expires after a few seconds.
    pub expires: bool,
}

/// Selects one of the things that exist when the step runs, such as one of the running peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pick(u32);

impl Pick {
    pub fn of<T: Copy>(self, candidates: &[T]) -> Option<T> {
        candidates.get(self.0 as usize % candidates.len().max(1)).copied()
    }
}

/// What happens to a holder between a removal and its undo.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mishap {
    Nothing,
    Restart,
    Death,
    /// Its clock is more than a week ahead for a moment.
    ClockJump,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Uploads files in one request. `then_collect` collects garbage right after the answer.
    Upload {
        user: User,
        files: Vec<File>,
        wish: Wish,
        at: Pick,
        local: bool,
        then_collect: bool,
    },
    /// Pins a file that a user has uploaded.
    Pin {
        user: User,
        file: Pick,
        wish: Wish,
    },
    /// Replaces a pin by that of another file, or without `to` by one whose content never arrives.
    Update {
        claim: Pick,
        to: Option<Pick>,
    },
    Unpin {
        claim: Pick,
    },
    /// Removes a pin as the administrator, and undoes that.
    Undo {
        file: Pick,
        meanwhile: Mishap,
        peer: Pick,
    },
    Purge {
        file: Pick,
    },
    Collect,
    Backup,
    /// Restores one of the files in the last complete backup.
    Restore {
        file: Pick,
    },
    /// Sets how many days the clock of a peer is ahead.
    Clock {
        peer: Pick,
        days: i64,
    },
    /// Drains a peer, or ends the running drain.
    Drain(Pick),
    /// Removes the drained peer, or another one.
    Remove(Pick),
    /// Kills a peer with its IPFS node, or brings back the one that is down.
    Kill(Pick),
    /// Starts a peer without the disk of its blocks, or brings back the one that is down.
    Unmount(Pick),
    Damage {
        file: File,
        piece: usize,
        peer: Pick,
        how: Damage,
    },
}

pub fn steps(seed: u64, count: usize) -> Vec<Step> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut steps: Vec<Step> = (0..count).map(|_| step(&mut random)).collect();
    // A cluster has only a few peers to lose, and should have content by then.
    steps.insert(random.random_range(count / 2..count), Step::Remove(Pick(random.random())));
    steps
}

fn step(random: &mut StdRng) -> Step {
    let user = if random.random() { User::Bob } else { User::Eve };
    let copies = *[1, 1, 2, 2, 3, -1].choose(random).expect("a factor");
    let wish = Wish { copies, expires: random.random_ratio(1, 5) };
    let (one, other) = (Pick(random.random()), Pick(random.random()));
    match random.random_range(0..35) {
        0..=7 => {
            let count = if random.random_ratio(1, 4) { 3 } else { 1 };
            let files = index::sample(random, FILES, count).into_vec();
            Step::Upload { user, files, wish, at: one, local: random.random_ratio(1, 3), then_collect: random.random() }
        }
        8..=9 => Step::Pin { user, file: one, wish },
        10..=11 => Step::Update { claim: one, to: random.random::<bool>().then_some(other) },
        12..=13 => Step::Unpin { claim: one },
        14 => Step::Collect,
        15..=17 => Step::Drain(one),
        18..=19 => Step::Kill(one),
        20..=22 => {
            let mishaps = [Mishap::Nothing, Mishap::Restart, Mishap::Death, Mishap::ClockJump];
            Step::Undo { file: one, meanwhile: *mishaps.choose(random).expect("a mishap"), peer: other }
        }
        23 => Step::Purge { file: one },
        24..=25 => Step::Backup,
        26..=27 => Step::Restore { file: one },
        28 => Step::Clock { peer: one, days: *[-8, 0, 8].choose(random).expect("an offset") },
        29 => Step::Unmount(one),
        _ => Step::Damage {
            file: random.random_range(0..FILES),
            piece: random.random_range(0..3),
            peer: one,
            how: *[Damage::FlipBit, Damage::Empty, Damage::Delete].choose(random).expect("a damage"),
        },
    }
}
