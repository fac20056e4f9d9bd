//! Turns a seed into a history. Each history has its own weights for the kinds of operation, and leaves some kinds out,
//! so that rare combinations are frequent in some histories ("swarm testing").

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::expectations::Expectation;
use crate::files::{Content, File, LEAF_BYTES, Mode};
use crate::model::{Model, ROOMY_QUOTA_BYTES};
use crate::operations::{Cut, History, Name, Operation, Outcome, Route, Setup, Step, User};

const STEPS: usize = 40;
/// Maximum attempts to find an operation of the chosen kind that has something to act on.
const ATTEMPTS: usize = 8;
/// Quotas and disks are multiples of this size. The extra bytes leave room for the roots.
const UNIT_BYTES: u64 = LEAF_BYTES as u64 + 1000;

type Kind = fn(&mut Dice) -> Operation;

/// Each kind of operation with its usual weight.
const KINDS: [(u32, Kind); 33] = [
    (8, Dice::add),
    (14, Dice::store),
    (3, |dice| Operation::AddByLink {
        user: dice.user(),
        file: dice.file(),
        copies: dice.copies(),
        fits_link: dice.chance(0.7),
    }),
    (1, |dice| Operation::AddPartly {
        user: dice.user(),
        copies: dice.copies(),
        cut: dice.pick(&[Cut::Disconnect, Cut::Kill, Cut::Cancel]),
    }),
    (2, |dice| Operation::CancelUploads { user: dice.user() }),
    (9, |dice| Operation::Pin { user: dice.user(), content: dice.content(), copies: dice.copies() }),
    (2, |dice| Operation::PinMissing { user: dice.user(), file: dice.file() }),
    (7, |dice| Operation::Unpin { user: dice.user(), file: dice.file() }),
    (5, |dice| Operation::Purge { user: Some(dice.user()), file: dice.file() }),
    (2, |dice| Operation::Purge { user: None, file: dice.file() }),
    (6, |dice| Operation::Undo { user: dice.user(), file: dice.file(), by_admin: dice.chance(0.25) }),
    (8, |dice| Operation::Deploy {
        user: dice.user(),
        name: dice.pick(&Name::ALL),
        file: dice.file(),
        uploads: dice.chance(0.6),
        is_private: dice.chance(0.3),
    }),
    (10, |dice| Operation::SetPrivacy { user: dice.user(), file: dice.file(), is_private: dice.chance(0.7) }),
    (3, |dice| Operation::SetNamePrivacy {
        user: dice.user(),
        name: dice.pick(&Name::ALL),
        is_private: dice.chance(0.6),
    }),
    (2, |dice| Operation::DeployStale { user: dice.user(), name: dice.pick(&Name::ALL), file: dice.file() }),
    (3, |dice| Operation::Rollback { user: dice.user(), name: dice.pick(&Name::ALL) }),
    (2, |dice| Operation::RemoveName { user: dice.user(), name: dice.pick(&Name::ALL) }),
    (5, Dice::set_quota),
    (2, |dice| Operation::RemoveUser { user: dice.user(), with_pins: dice.chance(0.7) }),
    (12, |dice| Operation::CreateUser { user: dice.user() }),
    (5, |_| Operation::Collect),
    (1, |dice| Operation::RemoveBlock { file: dice.file() }),
    (1, |_| Operation::BackUpContent),
    (4, |_| Operation::RestoreContent),
    (2, |_| Operation::BackUpPinset),
    (2, |_| Operation::RestorePinset),
    (1, |_| Operation::Kill),
    (2, |_| Operation::Rebuild),
    (2, |_| Operation::TakeAway),
    (2, |_| Operation::AddDisk),
    (2, |dice| Operation::ReplaceDisk { is_killed: dice.chance(0.5) }),
    (1, |dice| Operation::PullDisk { is_killed: dice.chance(0.8) }),
    (8, |_| Operation::Rejoin),
];

pub fn history(seed: u64) -> History {
    // Consecutive seeds go through all kinds of cluster.
    let mut setup = Setup {
        peers: 1 + (seed % 3) as usize,
        as_kubo: seed.is_multiple_of(2),
        disk_bytes: None,
        is_retention_short: seed % 7 >= 4,
        is_bob_private: seed % 11 % 2 == 1,
        rejoins_without_index: seed % 13 >= 7,
    };
    let mut rng = StdRng::seed_from_u64(seed);
    if seed % 5 >= 3 {
        setup.disk_bytes = Some(rng.random_range(6..=10) * UNIT_BYTES);
    }
    let mut dice = Dice { rng, setup, model: Model::new(setup), last_file: File::LARGE, last_user: User::Ann };
    dice.last_file = dice.new_file();
    let kinds = KINDS.map(|(weight, kind)| (weight * dice.pick(&[0, 1, 1, 1, 3]), kind));

    let mut steps = Vec::new();
    while steps.len() < STEPS {
        let mut kind = kinds.choose_weighted(&mut dice.rng, |(weight, _)| *weight).expect("a weight above 0").1;
        if dice.chance(0.1) {
            // Without uploads and users, a history could not go on.
            kind = dice.pick::<Kind>(&[Dice::add, Dice::store, |dice| Operation::CreateUser { user: dice.user() }]);
        }
        steps.extend((0..ATTEMPTS).find_map(|_| dice.step(kind)));
    }
    steps.push(Step { peer: 0, operation: Operation::AwaitCleanup });
    steps.push(Step { peer: 0, operation: Operation::Collect });
    History { setup, steps }
}

struct Dice {
    rng: StdRng,
    setup: Setup,
    /// Assumes the likely outcomes. It only serves to choose operations that have something to act on.
    model: Model,
    /// Operations often continue with the previous file and user, because faults lie where two operations meet.
    last_file: File,
    last_user: User,
}

impl Dice {
    /// Drops most of the steps that would be refused or change nothing.
    fn step(&mut self, kind: Kind) -> Option<Step> {
        let step = Step { peer: self.rng.random_range(0..self.setup.peers), operation: kind(self) };
        let mut next = self.model.clone();
        let ends_absence = next.prepare_for(step.operation).is_some();
        let outcome = match next.expectation(step) {
            Expectation::Skip => return None,
            Expectation::Refusal => Outcome::Refused(String::new()),
            Expectation::Success | Expectation::Either => Outcome::Done,
        };
        next.apply(step, &outcome);
        let state = |model: &Model| format!("{:?}", Model { fetching: None, ..model.clone() });
        let tests_a_failure = matches!(
            step.operation,
            Operation::Kill
                | Operation::Rebuild
                | Operation::AddDisk
                | Operation::ReplaceDisk { .. }
                | Operation::PullDisk { .. }
                | Operation::DeployStale { .. }
                | Operation::PinMissing { .. }
        );
        let is_dull = state(&next) == state(&self.model) && !tests_a_failure;
        if (is_dull || ends_absence) && !self.chance(0.04) {
            return None;
        }
        self.model = next;
        Some(step)
    }

    fn chance(&mut self, probability: f64) -> bool {
        self.rng.random_bool(probability)
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.rng).expect("a choice")
    }

    fn user(&mut self) -> User {
        if self.chance(0.6) {
            self.last_user = self.pick(&User::ALL);
        }
        self.last_user
    }

    fn file(&mut self) -> File {
        if self.chance(0.4) {
            self.last_file = self.new_file();
        }
        self.last_file
    }

    fn new_file(&mut self) -> File {
        if self.chance(0.04) { File::LARGE } else { self.pick(&File::small().collect::<Vec<_>>()) }
    }

    fn content(&mut self) -> Content {
        let mode = if self.chance(0.25) { Mode::Direct } else { Mode::Recursive };
        Content { file: self.file(), mode }
    }

    fn copies(&mut self) -> u64 {
        self.rng.random_range(1..=self.setup.peers.min(2) as u64)
    }

    fn set_quota(&mut self) -> Operation {
        let user = self.user();
        let charged_bytes = self.model.identity(user).map_or(0, |owner| *self.model.charge_bytes(owner).start());
        let near = Some(charged_bytes + self.rng.random_range(0..=4) * UNIT_BYTES);
        let low = Some(self.rng.random_range(1..=6) * UNIT_BYTES);
        Operation::SetQuota { user, bytes: self.pick(&[near, near, near, low, Some(ROOMY_QUOTA_BYTES), None]) }
    }

    fn add(&mut self) -> Operation {
        let route = self.pick(&[Route::Rest, Route::Proxy, Route::Ctl, Route::Car]);
        let content = if route == Route::Car { self.content() } else { self.file().whole() };
        Operation::Add { user: self.user(), content, copies: self.copies(), route }
    }

    fn store(&mut self) -> Operation {
        let route = self.pick(&[Route::Rest, Route::Proxy, Route::Proxy, Route::Proxy, Route::Car, Route::BlockPut]);
        let (content, copies) = match route {
            Route::BlockPut => (Content { file: self.file(), mode: Mode::Direct }, 1),
            Route::Car => (self.content(), self.setup.peers.min(2) as u64),
            Route::Rest | Route::Proxy | Route::Ctl => (self.file().whole(), self.copies()),
        };
        Operation::Store { user: self.user(), content, copies, route }
    }
}
