//! What one user has asked for of a CID. Contains only pure functions.
//!
//! The conversions from and to the stored form name every field, so that the compiler reports one that is forgotten.

use std::num::NonZeroU64;

use pinfold_base::Privacy;
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::types::{Labels, OwnerOptions, Pin, PinOptions};

use crate::model::pin_owner::payer;

/// How the requests without authentication are stored in the place of a user name.
pub const NOBODY: &str = "";

#[derive(Clone, Debug, PartialEq)]
pub struct Request {
    pub owner: Owner,
    pub kind: Kind,
    pub needs: Needs,
    pub labels: Labels,
    /// The holders that stay when other requests end.
    pub chosen_peers: Vec<PeerBytes>,
}

/// Whose request it is.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Owner {
    /// All clients without authentication together.
    Anonymous,
    /// A user, or one of a user's names.
    Named(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Stays until it is removed, or expires.
    Lasting,
    /// Also ends when another pin is complete.
    Replaced(Succession),
    /// Stands for this many pin objects of the owner.
    Objects(NonZeroU64),
    /// Stands for pin objects whose users the pin does not list, as in the pins of 0.3.0.
    UnattributedObjects,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Succession {
    /// The pin that replaces this one.
    pub successor: CidBytes,
    /// The successor counts as removed when this user has no request for it.
    pub needs_own_request: bool,
    /// The request is what is left of a replaced pin object, and also ends if the successor is removed.
    pub was_object: bool,
}

/// The parts of a request that decide what the cluster keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Needs {
    pub copies: Copies,
    pub depth: Depth,
    pub expiry: Expiry,
    pub privacy: Privacy,
    /// The Unix time of the user's last change.
    pub changed_seconds: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Copies {
    Between { min: u32, max: u32 },
    Everywhere,
}

/// Which blocks below the root are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    Direct,
    Recursive,
    /// Only the sharded pins of IPFS Cluster have this.
    Levels(i32),
}

/// A later expiry is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Expiry {
    /// A Unix time.
    At(i64),
    Never,
}

impl Owner {
    pub fn of(name: &str) -> Owner {
        if name == NOBODY { Owner::Anonymous } else { Owner::Named(name.to_owned()) }
    }

    /// The stored form.
    pub fn as_str(&self) -> &str {
        match self {
            Owner::Anonymous => NOBODY,
            Owner::Named(name) => name,
        }
    }

    pub fn is(&self, name: &str) -> bool {
        self.as_str() == name
    }

    /// The user whose quota the request counts against.
    pub fn payer(&self) -> &str {
        payer(self.as_str())
    }
}

impl Copies {
    /// Takes replication factors to which the defaults have been applied.
    pub fn of_factors(min: i32, max: i32) -> Copies {
        match (u32::try_from(min), u32::try_from(max)) {
            (Ok(min), Ok(max)) => Copies::Between { min, max },
            (Err(_), _) | (_, Err(_)) => Copies::Everywhere,
        }
    }

    pub fn min_factor(self) -> i32 {
        match self {
            Copies::Between { min, .. } => min.cast_signed(),
            Copies::Everywhere => -1,
        }
    }

    pub fn max_factor(self) -> i32 {
        match self {
            Copies::Between { max, .. } => max.cast_signed(),
            Copies::Everywhere => -1,
        }
    }

    fn with(self, other: Copies) -> Copies {
        match (self, other) {
            (Copies::Between { min, max }, Copies::Between { min: other_min, max: other_max }) => {
                Copies::Between { min: min.max(other_min), max: max.max(other_max) }
            }
            (Copies::Everywhere, _) | (_, Copies::Everywhere) => Copies::Everywhere,
        }
    }
}

impl Depth {
    pub fn of(max_depth: i32) -> Depth {
        match max_depth {
            0 => Depth::Direct,
            -1 => Depth::Recursive,
            levels => Depth::Levels(levels),
        }
    }

    pub fn max_depth(self) -> i32 {
        match self {
            Depth::Direct => 0,
            Depth::Recursive => -1,
            Depth::Levels(levels) => levels,
        }
    }
}

impl Expiry {
    /// Takes the stored form, in which 0 means never.
    pub fn of(seconds: i64) -> Expiry {
        if seconds == 0 { Expiry::Never } else { Expiry::At(seconds) }
    }

    pub fn seconds(self) -> Option<i64> {
        match self {
            Expiry::At(seconds) => Some(seconds),
            Expiry::Never => None,
        }
    }

    pub fn stored(self) -> i64 {
        self.seconds().unwrap_or(0)
    }

    pub fn has_passed(self, now_seconds: i64) -> bool {
        self <= Expiry::At(now_seconds)
    }
}

impl Needs {
    /// What all requests of a pin need together.
    pub fn of_pin(pin: &Pin) -> Needs {
        let options = pin.options.as_ref();
        let min = options.map_or(0, |options| options.replication_factor_min);
        let max = options.map_or(0, |options| options.replication_factor_max);
        Needs {
            copies: Copies::of_factors(min, max),
            depth: Depth::of(pin.max_depth),
            expiry: Expiry::of(options.map_or(0, |options| options.expire_at_seconds)),
            privacy: Privacy::of(options.is_some_and(PinOptions::private)),
            changed_seconds: pin.timestamp.map_or(0, |time| time.seconds),
        }
    }

    /// The needs that satisfy both.
    pub fn with(self, other: Needs) -> Needs {
        Needs {
            copies: self.copies.with(other.copies),
            depth: if self.depth == Depth::Direct { other.depth } else { self.depth },
            expiry: self.expiry.max(other.expiry),
            privacy: Privacy::of(self.privacy.is_private() && other.privacy.is_private()),
            changed_seconds: self.changed_seconds.max(other.changed_seconds),
        }
    }

    /// The needs that satisfy all of these requests, if each copy has all that any of them needs.
    pub fn of_all<'a>(requests: impl IntoIterator<Item = &'a Request>) -> Option<Needs> {
        requests.into_iter().map(|request| request.needs).reduce(Needs::with)
    }
}

impl Request {
    /// A lasting request without labels and chosen peers.
    pub fn new(owner: Owner, needs: Needs) -> Request {
        Request { owner, kind: Kind::Lasting, needs, labels: Labels::default(), chosen_peers: Vec::new() }
    }

    /// The request that would lead to exactly this pin.
    pub fn of_pin(pin: &Pin, owner: Owner) -> Request {
        Request { labels: labels_of(pin), ..Request::new(owner, Needs::of_pin(pin)) }
    }

    pub fn is_for_objects(&self) -> bool {
        match self.kind {
            Kind::Objects(_) | Kind::UnattributedObjects => true,
            Kind::Lasting | Kind::Replaced(_) => false,
        }
    }

    pub fn is_unattributed(&self) -> bool {
        self.kind == Kind::UnattributedObjects
    }

    pub fn is_private(&self) -> bool {
        self.needs.privacy.is_private()
    }

    pub fn is_direct(&self) -> bool {
        self.needs.depth == Depth::Direct
    }

    /// The number of pin objects that are known to belong to the owner.
    pub fn objects(&self) -> u64 {
        match self.kind {
            Kind::Objects(count) => count.get(),
            Kind::Lasting | Kind::Replaced(_) | Kind::UnattributedObjects => 0,
        }
    }

    pub fn succession(&self) -> Option<&Succession> {
        match &self.kind {
            Kind::Replaced(succession) => Some(succession),
            Kind::Lasting | Kind::Objects(_) | Kind::UnattributedObjects => None,
        }
    }

    pub fn is_replaced_by(&self, cid: &CidBytes) -> bool {
        self.succession().is_some_and(|succession| succession.successor == *cid)
    }

    /// The options of a pin that has only this request.
    pub fn options(&self) -> PinOptions {
        let Labels { name, metadata, origins, pin_update, shard_size_bytes, file_name: _ } = self.labels.clone();
        PinOptions {
            replication_factor_min: self.needs.copies.min_factor(),
            replication_factor_max: self.needs.copies.max_factor(),
            expire_at_seconds: self.needs.expiry.stored(),
            name,
            shard_size_bytes,
            metadata,
            pin_update,
            origins,
            private: self.is_private().then_some(true),
        }
    }

    /// Reads the stored form. An entry may leave out its labels, so the caller finds them.
    pub fn of_entry(entry: &OwnerOptions, labels: Labels) -> Request {
        let OwnerOptions {
            user,
            replication_factor_min,
            replication_factor_max,
            max_depth,
            expire_at_seconds,
            successor,
            for_objects,
            was_object,
            labels: _,
            changed_seconds,
            chosen_peers,
            objects,
            needs_own_successor,
            private,
        } = entry;
        let kind = if *for_objects {
            NonZeroU64::new(*objects).map_or(Kind::UnattributedObjects, Kind::Objects)
        } else if successor.is_empty() {
            Kind::Lasting
        } else {
            let successor = successor.clone();
            Kind::Replaced(Succession {
                successor: successor.into(),
                needs_own_request: *needs_own_successor,
                was_object: *was_object,
            })
        };
        let needs = Needs {
            copies: Copies::of_factors(*replication_factor_min, *replication_factor_max),
            depth: Depth::of(*max_depth),
            expiry: Expiry::of(*expire_at_seconds),
            privacy: Privacy::of(*private),
            changed_seconds: *changed_seconds,
        };
        Request { owner: Owner::of(user), kind, needs, labels, chosen_peers: PeerBytes::of_list(chosen_peers).to_vec() }
    }

    /// The stored form, with all labels.
    pub fn to_entry(&self) -> OwnerOptions {
        OwnerOptions { labels: Some(self.labels.clone()), ..self.to_entry_without_labels() }
    }

    pub fn to_entry_without_labels(&self) -> OwnerOptions {
        let Request { owner, kind: _, needs, labels: _, chosen_peers } = self;
        let Needs { copies, depth, expiry, privacy, changed_seconds } = *needs;
        let succession = self.succession();
        OwnerOptions {
            user: owner.as_str().to_owned(),
            replication_factor_min: copies.min_factor(),
            replication_factor_max: copies.max_factor(),
            max_depth: depth.max_depth(),
            expire_at_seconds: expiry.stored(),
            successor: succession.map(|succession| succession.successor.to_vec()).unwrap_or_default(),
            for_objects: self.is_for_objects(),
            was_object: succession.is_some_and(|succession| succession.was_object),
            labels: None,
            changed_seconds,
            chosen_peers: PeerBytes::into_list(chosen_peers.clone()),
            objects: self.objects(),
            needs_own_successor: succession.is_some_and(|succession| succession.needs_own_request),
            private: privacy.is_private(),
        }
    }
}

/// The options that are no [`Needs`].
pub fn labels(options: PinOptions, file_name: String) -> Labels {
    let PinOptions {
        replication_factor_min: _,
        replication_factor_max: _,
        expire_at_seconds: _,
        private: _,
        name,
        metadata,
        origins,
        pin_update,
        shard_size_bytes,
    } = options;
    Labels { name, metadata, origins, file_name, pin_update, shard_size_bytes }
}

pub fn labels_of(pin: &Pin) -> Labels {
    labels(pin.options.clone().unwrap_or_default(), pin.file_name.clone())
}

pub fn set_labels(pin: &mut Pin, labels: Labels) {
    let Labels { name, metadata, origins, file_name, pin_update, shard_size_bytes } = labels;
    let options = pin.options.get_or_insert_default();
    options.name = name;
    options.metadata = metadata;
    options.origins = origins;
    options.pin_update = pin_update;
    options.shard_size_bytes = shard_size_bytes;
    pin.file_name = file_name;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_stored_entry_is_written_as_it_was_read() {
        let labels = Labels { name: "n".to_owned(), ..Labels::default() };
        let plain = OwnerOptions {
            user: "ann".to_owned(),
            replication_factor_min: 2,
            replication_factor_max: 3,
            max_depth: -1,
            expire_at_seconds: 9,
            labels: Some(labels.clone()),
            changed_seconds: 5,
            chosen_peers: vec![vec![1]],
            ..OwnerOptions::default()
        };
        let entries = [
            OwnerOptions { user: String::new(), max_depth: 0, expire_at_seconds: 0, ..plain.clone() },
            OwnerOptions { replication_factor_min: -1, replication_factor_max: -1, max_depth: 2, ..plain.clone() },
            OwnerOptions { successor: vec![7], was_object: true, ..plain.clone() },
            OwnerOptions { successor: vec![7], needs_own_successor: true, ..plain.clone() },
            OwnerOptions { for_objects: true, ..plain.clone() },
            OwnerOptions { private: true, ..plain.clone() },
            OwnerOptions { for_objects: true, objects: 4, ..plain.clone() },
            plain,
        ];
        for entry in entries {
            assert_eq!(Request::of_entry(&entry, labels.clone()).to_entry(), entry);
        }
    }
}
