//! Sums of the sizes of pins, by user and by peer. The state keeps them up to date with each change. Pure functions.

use std::collections::BTreeMap;

use pinfold_common::model::names::payer;
use pinfold_common::model::pin::known_size;
use pinfold_common::model::privacy::has_private_request;
use pinfold_common::model::requests::{Requests, is_direct};
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::storage::Tally;
use pinfold_proto::types::Pin;

/// A higher maximum number of copies counts as this one, so that sums do not overflow.
const MAX_COUNTED_COPIES: u64 = 10_000;

/// What a sum is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// All pins, with their allocated copies.
    All,
    /// The pins of a user, with the maximum number of copies that this user has asked for.
    User(String),
    /// The pins that are allocated to a peer.
    Peer(PeerBytes),
    /// The pins that are allocated to this many peers.
    Copies(u32),
    /// The pins that have a private request, each with one copy.
    Private,
}

impl Subject {
    pub fn to_bytes(&self) -> Vec<u8> {
        match self {
            Subject::All => b"a".to_vec(),
            Subject::Private => b"s".to_vec(),
            Subject::User(name) => [b"u", name.as_bytes()].concat(),
            Subject::Peer(peer) => [b"p", &peer[..]].concat(),
            Subject::Copies(count) => [b"c", &count.to_be_bytes()[..]].concat(),
        }
    }

    pub fn from_bytes(bytes: &[u8]) -> Option<Subject> {
        match bytes.split_first()? {
            (b'a', []) => Some(Subject::All),
            (b's', []) => Some(Subject::Private),
            (b'u', name) => String::from_utf8(name.to_vec()).ok().map(Subject::User),
            (b'p', peer) => Some(Subject::Peer(peer.into())),
            (b'c', count) => Some(Subject::Copies(u32::from_be_bytes(count.try_into().ok()?))),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sign {
    Add,
    Subtract,
}

/// Sums, or changes of sums.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Tallies(pub BTreeMap<Subject, Tally>);

impl Tallies {
    pub fn of(&self, subject: &Subject) -> Tally {
        self.0.get(subject).copied().unwrap_or_default()
    }

    /// Counts a pin for everything that it concerns. See [`charges`] for `object_users`.
    pub fn count(&mut self, sign: Sign, pin: &Pin, object_users: &[String]) {
        let is_everywhere = pin.options.as_ref().is_some_and(|options| options.replication_factor_max == -1);
        let copies = if is_everywhere { -1 } else { pin.allocations.len() as i32 };
        self.change(Subject::All, sign, tally(pin, copies));
        if has_private_request(pin) {
            self.change(Subject::Private, sign, tally(pin, 1));
        }
        if copies > 0 {
            self.change(Subject::Copies(copies.unsigned_abs()), sign, tally(pin, copies));
            for peer in &pin.allocations {
                self.change(Subject::Peer(PeerBytes::from(peer.clone())), sign, tally(pin, 1));
            }
        }
        for (user, charge) in charges(pin, &Requests::without_labels(pin), object_users) {
            self.change(Subject::User(user), sign, charge.tally(pin));
        }
    }

    pub fn change(&mut self, subject: Subject, sign: Sign, by: Tally) {
        let sum = self.0.entry(subject).or_default();
        *sum = combine(*sum, sign, by);
    }

    /// Returns the new values of the sums that `changes` alter.
    pub fn changed_by(&self, changes: Tallies) -> Tallies {
        let mut changed = Tallies::default();
        for (subject, change) in changes.0 {
            if change != Tally::default() {
                let sum = combine(self.of(&subject), Sign::Add, change);
                changed.0.insert(subject, sum);
            }
        }
        changed
    }
}

/// What a user pays for of one pin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Charge {
    /// The maximum number of copies that the user has asked for, or -1 for all peers.
    pub copies: i32,
    /// The pin is recursive, but the user needs only its root block.
    pub is_only_root: bool,
}

impl Charge {
    pub fn tally(self, pin: &Pin) -> Tally {
        if !self.is_only_root {
            return tally(pin, self.copies);
        }
        let root =
            Pin { size_bytes: pin.root_bytes.unwrap_or(0), measured: pin.root_bytes.is_some(), ..Pin::default() };
        tally(&root, self.copies)
    }
}

/// The charges of the users behind these requests. `object_users` are the users of the pin's objects, if the pin does
/// not list them.
pub fn charges(pin: &Pin, requests: &Requests, object_users: &[String]) -> BTreeMap<String, Charge> {
    let mut charges: BTreeMap<String, Charge> = BTreeMap::new();
    for request in &requests.0 {
        let unlisted = if request.is_unattributed() { object_users } else { &[] };
        let listed = (!request.is_unattributed()).then(|| request.owner.as_str());
        let copies = request.needs.copies.max_factor();
        let is_only_root = request.is_direct() && !is_direct(pin.max_depth);
        for owner in unlisted.iter().map(String::as_str).chain(listed) {
            let own = charges.entry(payer(owner).to_owned()).or_insert(Charge { copies, is_only_root });
            own.copies = if own.copies == -1 || copies == -1 { -1 } else { copies.max(own.copies) };
            own.is_only_root &= is_only_root;
        }
    }
    charges
}

/// The size of all copies, in a cluster in which `storing` peers store content.
pub fn charged_bytes(tally: Tally, storing: u64) -> u64 {
    tally.copy_bytes.saturating_add(tally.everywhere_bytes.saturating_mul(storing))
}

/// The number of copies that a maximum replication factor stands for.
pub fn counted_copies(max: i32, storing: u64) -> u64 {
    u64::try_from(max).unwrap_or(storing).clamp(1, MAX_COUNTED_COPIES)
}

/// The sums of one pin with this many copies, or -1 for all peers.
pub fn tally(pin: &Pin, copies: i32) -> Tally {
    let bytes = pin.size_bytes;
    let is_everywhere = copies < 0;
    Tally {
        pins: 1,
        unmeasured: u64::from(known_size(pin).is_none()),
        bytes,
        copy_bytes: u64::try_from(copies).map_or(0, |copies| bytes.wrapping_mul(copies.min(MAX_COUNTED_COPIES))),
        everywhere_bytes: if is_everywhere { bytes } else { 0 },
        everywhere_pins: u64::from(is_everywhere),
    }
}

pub fn combine(sum: Tally, sign: Sign, by: Tally) -> Tally {
    let apply = match sign {
        Sign::Add => u64::wrapping_add,
        Sign::Subtract => u64::wrapping_sub,
    };
    Tally {
        pins: apply(sum.pins, by.pins),
        unmeasured: apply(sum.unmeasured, by.unmeasured),
        bytes: apply(sum.bytes, by.bytes),
        copy_bytes: apply(sum.copy_bytes, by.copy_bytes),
        everywhere_bytes: apply(sum.everywhere_bytes, by.everywhere_bytes),
        everywhere_pins: apply(sum.everywhere_pins, by.everywhere_pins),
    }
}
