//! What users have been promised. The model knows nothing about allocations, holds or the log. Where the rules allow
//! several results, it marks a request or an upload as uncertain, and the checks accept it both present and absent.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use crate::files::{Block, Content, File, Mode};
use crate::operations::{Name, Setup, User};
use crate::privacy::Privacy;

/// The quota of a new user. No history fills it.
pub const ROOMY_QUOTA_BYTES: u64 = 500_000_000;
/// By how much a user may exceed the quota, for each peer and copy.
const MARGIN_BYTES: u64 = 64 << 20;

/// An account. A later account with the same name is another identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity {
    pub user: User,
    pub number: u32,
}

#[derive(Clone, Copy, Debug)]
pub struct Account {
    pub identity: Identity,
    pub quota_bytes: Option<u64>,
}

/// Identifies a request: a user's pin of a file, or a version of the user's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub owner: Identity,
    pub name: Option<Name>,
    pub file: File,
}

#[derive(Clone, Copy, Debug)]
pub struct Request {
    pub mode: Mode,
    pub copies: u64,
    /// False if the request may end at any time, such as a version that has been replaced.
    pub is_certain: bool,
    pub progress: Progress,
    pub privacy: Privacy,
}

/// The least that the cluster has of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Progress {
    /// The content may be missing.
    Listed,
    /// The content is in the cluster, but the peers of the pin may have no room for it.
    Readable,
    Complete,
}

#[derive(Clone, Copy, Debug)]
pub struct Removal {
    pub request: Request,
    /// Whether nothing has happened that may have deleted its content.
    pub is_intact: bool,
}

#[derive(Clone, Debug)]
pub struct Site {
    pub owner: Identity,
    /// The files to which the name has pointed. The last one is current.
    pub versions: Vec<File>,
    pub is_rolled_back: bool,
}

/// An upload without a pin.
#[derive(Clone, Debug)]
pub struct Upload {
    /// The number of peers for which the owner is charged.
    pub copies: RangeInclusive<u64>,
    pub lifetime: Lifetime,
    pub privacy: Privacy,
    pub is_certain: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lifetime {
    /// Until a collection, because of `keep_unpinned`.
    Kept,
    /// An hour, which is longer than any history.
    Hour,
    Either,
}

/// What a backup contains.
#[derive(Clone, Debug, Default)]
pub struct Pinset {
    pub accounts: BTreeMap<User, Account>,
    pub requests: BTreeMap<Key, Request>,
    pub removals: BTreeMap<Key, Removal>,
    pub names: BTreeMap<Name, Site>,
}

#[derive(Clone, Debug)]
pub struct Model {
    pub setup: Setup,
    pub pinset: Pinset,
    pub uploads: BTreeMap<(Identity, Content), Upload>,
    /// Users who may have the reservation of an interrupted upload, whose size the rules leave open.
    pub interrupted: BTreeSet<Identity>,
    /// May be on a disk, but must not be served.
    pub garbage: BTreeSet<Content>,
    /// Failed uploads, which may be served for another minute.
    pub failed: BTreeSet<Content>,
    /// Those that have ever failed without being private.
    pub failed_in_public: BTreeSet<Content>,
    /// Garbage that a rebuild has found, and what arrives later below a block that it has found. It may belong to any
    /// pin, so it stays while one is unfinished.
    pub rescued: BTreeSet<Content>,
    /// The uploads without a pin that a rebuild has found while they may have been private.
    pub rescued_uploads: BTreeSet<Content>,
    /// The content of pins that a restore has made direct. Their holders keep all of it while the pins last.
    pub narrowed: BTreeSet<Content>,
    pub content_backup: Option<Pinset>,
    pub pinset_backup: Option<Box<Model>>,
    /// The peer that is down.
    pub away: Option<usize>,
    /// The user whose pin by CID was the latest step. The peers may still be fetching it.
    pub fetching: Option<Identity>,
    pub accounts_created: u32,
}

impl Key {
    pub fn pin(owner: Identity, file: File) -> Key {
        Key { owner, name: None, file }
    }

    pub fn content(self, request: &Request) -> Content {
        Content { file: self.file, mode: request.mode }
    }

    pub fn charge_bytes(self, request: &Request) -> u64 {
        self.content(request).size_bytes() * request.copies
    }
}

impl Request {
    pub fn complete(mode: Mode, copies: u64) -> Request {
        Request { mode, copies, is_certain: true, progress: Progress::Complete, privacy: Privacy::Either }
    }

    pub fn has_reached(&self, progress: Progress) -> bool {
        self.is_certain && self.progress >= progress
    }
}

pub fn blocks_of(contents: impl IntoIterator<Item = Content>) -> BTreeSet<Block> {
    contents.into_iter().flat_map(Content::blocks).collect()
}

impl Model {
    pub fn new(setup: Setup) -> Model {
        let mut model = Model {
            setup,
            pinset: Pinset::default(),
            uploads: BTreeMap::new(),
            interrupted: BTreeSet::new(),
            garbage: BTreeSet::new(),
            failed: BTreeSet::new(),
            failed_in_public: BTreeSet::new(),
            rescued: BTreeSet::new(),
            rescued_uploads: BTreeSet::new(),
            narrowed: BTreeSet::new(),
            content_backup: None,
            pinset_backup: None,
            away: None,
            fetching: None,
            accounts_created: 0,
        };
        for user in User::ALL {
            model.create_account(user);
        }
        model
    }

    pub fn create_account(&mut self, user: User) {
        self.accounts_created += 1;
        let identity = Identity { user, number: self.accounts_created };
        self.pinset.accounts.insert(user, Account { identity, quota_bytes: Some(ROOMY_QUOTA_BYTES) });
    }

    pub fn identity(&self, user: User) -> Option<Identity> {
        self.pinset.accounts.get(&user).map(|account| account.identity)
    }

    pub fn quota_bytes(&self, owner: Identity) -> Option<u64> {
        self.pinset.accounts.get(&owner.user).filter(|account| account.identity == owner)?.quota_bytes
    }

    pub fn margin_bytes(&self) -> u64 {
        let peers = self.setup.peers as u64;
        MARGIN_BYTES * peers * peers.min(2)
    }

    pub fn requests(&self) -> impl Iterator<Item = (Key, Request)> {
        self.pinset.requests.iter().map(|(key, request)| (*key, *request))
    }

    /// The blocks of the requests that have come this far, and of the uploads that are certain.
    pub fn promised(&self, progress: Progress) -> BTreeSet<Block> {
        let requests = self.requests().filter(|(_, request)| request.has_reached(progress));
        let uploads = self.uploads.iter().filter(|(_, upload)| upload.is_certain).map(|((_, content), _)| *content);
        blocks_of(requests.map(|(key, request)| key.content(&request)).chain(uploads))
    }

    /// The blocks that are certainly in the cluster.
    pub fn present(&self) -> BTreeSet<Block> {
        let intact = self.pinset.removals.iter().filter(|(_, removal)| removal.is_intact);
        let mut blocks = blocks_of(intact.map(|(key, removal)| key.content(&removal.request)));
        blocks.extend(self.promised(Progress::Readable));
        blocks
    }

    /// Everything that may keep blocks, with the most copies that it may have.
    pub fn keepers(&self) -> impl Iterator<Item = (Content, u64)> {
        let requests = self.requests().map(|(key, request)| (key.content(&request), request.copies));
        let uploads = self.uploads.iter().map(|((_, content), upload)| (*content, *upload.copies.end()));
        let failed = self.failed.iter().map(|content| (*content, self.setup.peers as u64));
        requests.chain(uploads).chain(failed)
    }

    pub fn may_be_served(&self) -> BTreeSet<Block> {
        blocks_of(self.keepers().map(|(content, _)| content))
    }

    pub fn may_be_stored(&self) -> BTreeSet<Block> {
        blocks_of(self.keepers().map(|(content, _)| content).chain(&self.garbage | &self.narrowed))
    }

    /// The most peers that can lack room for this content, however the cluster has placed the copies.
    pub fn peers_without_room(&self, content: Content) -> u64 {
        let Some(disk_bytes) = self.setup.disk_bytes else { return 0 };
        let peers = self.setup.peers as u64;
        // A disk counts as full at 85 %.
        let Some(room_bytes) = (disk_bytes * 4 / 5).checked_sub(content.size_bytes()) else { return peers };
        if self.may_be_served().into_iter().map(Block::size_bytes).sum::<u64>() <= room_bytes {
            return 0;
        }
        let all_copies_bytes: u64 = self.keepers().map(|(kept, copies)| kept.size_bytes() * copies).sum();
        peers.min(all_copies_bytes / (room_bytes + 1))
    }

    /// The least that the owner is charged for those requests that `counts` selects. A file counts once.
    pub fn least_for_requests(&self, owner: Identity, counts: impl Fn(Key) -> bool) -> u64 {
        let of_file = |file: File| {
            let own = self.requests().filter(|(key, _)| key.owner == owner && key.file == file && counts(*key));
            let complete = own.filter(|(_, request)| request.has_reached(Progress::Complete));
            complete.map(|(key, request)| self.unshared_bytes(key, &request)).max()
        };
        File::all().filter_map(of_file).sum()
    }

    /// The charge for a request, without what an old version may share with later ones.
    fn unshared_bytes(&self, key: Key, request: &Request) -> u64 {
        let versions = self.pinset.names.values().filter(|site| site.owner == key.owner).flat_map(|site| {
            site.versions.iter().skip_while(|file| **file != key.file).filter(|file| **file != key.file)
        });
        let shared = blocks_of(versions.map(|file| file.whole()));
        key.content(request).blocks().difference(&shared).map(|block| block.size_bytes()).sum::<u64>() * request.copies
    }

    /// The same for uploads without a pin. They pay in full even if they share blocks, unless they have the same root.
    pub fn least_for_uploads(&self, owner: Identity, counts: impl Fn(Content) -> bool) -> u64 {
        let of_file = |file: File| {
            let own = self.uploads_of(owner).filter(|(content, _)| content.file == file && counts(*content));
            let certain = own.filter(|(_, upload)| upload.is_certain);
            certain.map(|(content, upload)| content.size_bytes() * upload.copies.start()).max()
        };
        File::all().filter_map(of_file).sum()
    }

    fn uploads_of(&self, owner: Identity) -> impl Iterator<Item = (Content, &Upload)> {
        let own = self.uploads.iter().filter(move |((uploader, _), _)| *uploader == owner);
        own.map(|((_, content), upload)| (*content, upload))
    }

    pub fn charge_bytes(&self, owner: Identity) -> RangeInclusive<u64> {
        let requests = self.requests().filter(|(key, _)| key.owner == owner);
        let mut most: u64 = requests.map(|(key, request)| key.charge_bytes(&request)).sum();
        most += self.uploads_of(owner).map(|(content, upload)| content.size_bytes() * upload.copies.end()).sum::<u64>();
        if self.interrupted.contains(&owner) {
            most += ROOMY_QUOTA_BYTES;
        }
        // The usage shows uploads only for a user with a quota.
        let has_quota = self.quota_bytes(owner).is_some();
        self.least_for_requests(owner, |_| true) + self.least_for_uploads(owner, |_| has_quota)..=most
    }
}
