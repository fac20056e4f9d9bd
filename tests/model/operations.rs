//! What a history consists of. An operation names users and files, never the result of an earlier operation, so any
//! part of a history is a history too.

use crate::files::{Content, File};

#[derive(Clone, Debug)]
pub struct History {
    pub setup: Setup,
    pub steps: Vec<Step>,
}

#[derive(Clone, Copy, Debug)]
pub struct Setup {
    pub peers: usize,
    /// Whether the peers have the settings of `--as-kubo`, and so keep what the proxy stores without a pin.
    pub as_kubo: bool,
    /// The storage limit of each peer, if it is small.
    pub disk_bytes: Option<u64>,
    /// Whether garbage goes within seconds. A block that has wrongly become garbage is then missed at once.
    pub is_retention_short: bool,
    /// Whether everything of Bob is private unless a request says otherwise.
    pub is_bob_private: bool,
    /// Whether a peer that rejoins has to rebuild its index.
    pub rejoins_without_index: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct Step {
    /// The contacted peer, or the peer that fails.
    pub peer: usize,
    pub operation: Operation,
}

/// The tenants. An administrator runs the operations that name no user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum User {
    Ann,
    Bob,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Name {
    Blog,
    Shop,
}

/// The ways in which content gets to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    Rest,
    Proxy,
    Ctl,
    /// A CAR file: through the REST API with a pin, and through `dag/import` without one.
    Car,
    /// `block/put` of the proxy.
    BlockPut,
}

/// What ends an upload before its last byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    Disconnect,
    Kill,
    /// `ctl uploads rm`
    Cancel,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Uploads and pins a file. With a direct `content`, it sends only the root, as an incomplete CAR file.
    Add {
        user: User,
        content: Content,
        copies: u64,
        route: Route,
    },
    /// Uploads without a pin. With a direct `content`, it sends only the root, which links to other blocks.
    Store {
        user: User,
        content: Content,
        copies: u64,
        route: Route,
    },
    /// Creates an upload link whose limit is the size of the file, or one byte less, and uses it twice.
    AddByLink {
        user: User,
        file: File,
        copies: u64,
        fits_link: bool,
    },
    /// Begins to upload the large file.
    AddPartly {
        user: User,
        copies: u64,
        cut: Cut,
    },
    /// `ctl uploads rm` for everything that the user can list.
    CancelUploads {
        user: User,
    },
    Pin {
        user: User,
        content: Content,
        copies: u64,
    },
    /// `pin/add` of the proxy, which waits in vain for content that the cluster lacks.
    PinMissing {
        user: User,
        file: File,
    },
    Unpin {
        user: User,
        file: File,
    },
    /// `ctl pin rm --purge`. An administrator purges for all users.
    Purge {
        user: Option<User>,
        file: File,
    },
    /// `ctl pin restore`, by the user or by an administrator for the user.
    Undo {
        user: User,
        file: File,
        by_admin: bool,
    },
    /// `ctl pin add --private` or `--public` for an existing pin.
    SetPrivacy {
        user: User,
        file: File,
        is_private: bool,
    },
    /// The same with `ctl name set`.
    SetNamePrivacy {
        user: User,
        name: Name,
        is_private: bool,
    },
    /// Publishes a version, as an upload or by its CID, and states the privacy of the name.
    Deploy {
        user: User,
        name: Name,
        file: File,
        uploads: bool,
        is_private: bool,
    },
    /// Publishes a version with one copy, and with an `if-current` that does not hold.
    DeployStale {
        user: User,
        name: Name,
        file: File,
    },
    Rollback {
        user: User,
        name: Name,
    },
    RemoveName {
        user: User,
        name: Name,
    },
    SetQuota {
        user: User,
        bytes: Option<u64>,
    },
    RemoveUser {
        user: User,
        with_pins: bool,
    },
    CreateUser {
        user: User,
    },
    /// `ctl ipfs gc`
    Collect,
    /// `block/rm` of the root of a file.
    RemoveBlock {
        file: File,
    },
    /// `ctl backup push`
    BackUpContent,
    RestoreContent,
    /// `ctl backup create`
    BackUpPinset,
    /// Restores the pinset of a single peer.
    RestorePinset,
    /// Kills a peer, and starts it again.
    Kill,
    /// Kills a peer, and lets it rebuild its block index.
    Rebuild,
    /// Adds a disk to a peer.
    AddDisk,
    /// The same, but the oldest disk then gives its blocks to the others, and is wiped. The peer may be killed meanwhile.
    ReplaceDisk {
        is_killed: bool,
    },
    /// The newest disk of a peer is absent until the peer has noticed that. The peer may start without it.
    PullDisk {
        is_killed: bool,
    },
    /// Kills one of three peers. It returns before the next operation that needs all peers.
    TakeAway,
    /// The peer that is away is removed, and joins again with its disks.
    Rejoin,
    /// Waits until the blocks of failed uploads must be gone.
    AwaitCleanup,
}

/// What the cluster has answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    /// A rollback has succeeded, and the name points to this file.
    MovedTo(File),
    Refused(String),
}

impl Operation {
    /// Whether the operation runs while a peer is away. Uploads would wait for that peer.
    pub fn runs_without_a_peer(self) -> bool {
        use Operation::{CancelUploads, Collect, Pin, Purge, Rejoin, SetQuota, Unpin};
        matches!(
            self,
            Pin { .. } | Unpin { .. } | Purge { .. } | CancelUploads { .. } | SetQuota { .. } | Collect | Rejoin
        )
    }

    pub fn inherits_privacy(self) -> bool {
        use Operation::{Add, AddByLink, Pin, Store};
        matches!(self, Add { .. } | AddByLink { .. } | Store { .. } | Pin { .. })
    }

    /// Whether `next` follows at once, while the peers are still copying what this operation has asked for.
    pub fn is_overtaken_by(self, next: Operation) -> bool {
        use Operation::{Add, AddByLink, Collect, Deploy, Kill, Pin, Rebuild, Store, Undo};
        let acquires =
            matches!(self, Add { .. } | AddByLink { .. } | Store { .. } | Pin { .. } | Undo { .. } | Deploy { .. });
        acquires && matches!(next, Collect | Kill | Rebuild)
    }
}

impl User {
    pub const ALL: [User; 2] = [User::Ann, User::Bob];

    pub fn text(self) -> &'static str {
        match self {
            User::Ann => "ann",
            User::Bob => "bob",
        }
    }
}

impl Name {
    pub const ALL: [Name; 2] = [Name::Blog, Name::Shop];

    pub fn text(self) -> &'static str {
        match self {
            Name::Blog => "blog",
            Name::Shop => "shop",
        }
    }

    /// The number of versions that stay pinned.
    pub fn keep(self) -> usize {
        match self {
            Name::Blog => 1,
            Name::Shop => 2,
        }
    }

    pub fn copies(self, setup: Setup) -> u64 {
        self.keep().min(setup.peers) as u64
    }
}
