//! Whether the cluster must accept or refuse an operation.

use crate::files::{Content, File, Mode};
use crate::model::{Identity, Key, Model, Progress};
use crate::operations::{Name, Operation, Outcome, Step, User};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expectation {
    Success,
    Refusal,
    Either,
    /// The operation makes no sense in this state, or the model could not tell its effect. It does not run.
    Skip,
}

use Expectation::{Either, Refusal, Skip, Success};

impl Expectation {
    /// For an operation that a further reason may stop.
    fn unless(self, may_fail: bool) -> Expectation {
        if self == Success && may_fail { Either } else { self }
    }
}

impl Model {
    pub fn expectation(&self, step: Step) -> Expectation {
        let is_one_away = self.away.is_some() && step.operation.runs_without_a_peer();
        match self.expectation_with_all_peers(step) {
            // A command can report the absent peer as an error, and still have its effect.
            Some(Success) if is_one_away && matches!(step.operation, Operation::Collect | Operation::Pin { .. }) => {
                Either
            }
            // After a rebuild, an unfinished pin may turn out to have any of the rescued blocks, and to be private.
            Some(Success) if step.operation.inherits_privacy() && !self.rescued.is_empty() && self.has_unfinished() => {
                Either
            }
            Some(expectation) => expectation,
            None => Skip,
        }
    }

    /// Returns `None` if the user of the operation does not exist.
    fn expectation_with_all_peers(&self, step: Step) -> Option<Expectation> {
        let only_if = |is_possible: bool| if is_possible { Success } else { Skip };
        Some(match step.operation {
            Operation::Add { user, content, copies, route: _ } => {
                let is_incomplete = content.blocks() != content.file.whole().blocks();
                let key = Key::pin(self.identity(user)?, content.file);
                self.of_upload(key, copies, step).unless(is_incomplete)
            }
            Operation::Store { user, .. } => self.of_store(self.identity(user)?, step),
            Operation::AddByLink { user, file, copies, fits_link } => {
                let key = Key::pin(self.identity(user)?, file);
                match self.pinset.requests.get(&key) {
                    _ if !fits_link => Refusal,
                    Some(own) if !own.has_reached(Progress::Complete) => Skip,
                    Some(own) if own.mode == Mode::Direct => Refusal,
                    Some(_) => Success.unless(!self.has_room(key.owner, file.whole().size_bytes() * copies)),
                    None => self.of_request(key, file.whole(), copies),
                }
            }
            Operation::AddPartly { user, copies, cut: _ } => {
                let has_room = self.has_room(self.identity(user)?, 4 * File::LARGE.whole().size_bytes() * copies);
                if has_room { Refusal } else { Skip }
            }
            Operation::CancelUploads { user } | Operation::SetQuota { user, .. } => {
                only_if(self.identity(user).is_some())
            }
            Operation::Pin { user, content, copies } => self.of_pin(self.identity(user)?, content, copies, step),
            Operation::PinMissing { user, file } => {
                let owner = self.identity(user)?;
                let stored = self.may_be_stored();
                let is_missing = file.whole().blocks().iter().any(|block| !stored.contains(block));
                let is_clear =
                    self.requests().all(|(key, request)| key.file != file || request.has_reached(Progress::Complete));
                let has_room = self.has_room(owner, file.whole().size_bytes() * 2);
                if self.setup.as_kubo && is_missing && is_clear && has_room { Refusal } else { Skip }
            }
            Operation::DeployStale { user, name, file } => {
                let site = self.pinset.names.get(&name).filter(|site| Some(site.owner) == self.identity(user))?;
                // To publish the current version again is a retry, which succeeds.
                if site.versions.contains(&file) && site.versions.last() != Some(&file) { Refusal } else { Skip }
            }
            Operation::Unpin { user, file } => self.of_unpin(self.identity(user)?, file),
            Operation::Purge { user: Some(user), file } => {
                let owner = self.identity(user)?;
                self.of_purge(file, |other| other == owner)
            }
            Operation::Purge { user: None, file } => self.of_purge(file, |_| true),
            Operation::Undo { user, file, by_admin: false } => self.of_own_undo(Key::pin(self.identity(user)?, file)),
            Operation::Undo { user, file, by_admin: true } => self.of_undo_for(user, file),
            Operation::SetPrivacy { user, file, is_private: _ } => {
                let owner = self.identity(user)?;
                let request = self.pinset.requests.get(&Key::pin(owner, file))?;
                only_if(request.has_reached(Progress::Complete)).unless(!self.has_room(owner, 0))
            }
            Operation::SetNamePrivacy { user, name, is_private: _ } => {
                if self.pinset.names.get(&name)?.owner == self.identity(user)? { Success } else { Refusal }
            }
            Operation::Deploy { user, name, file, uploads, is_private: _ } => {
                let key = Key { owner: self.identity(user)?, name: Some(name), file };
                let fit = self.of_request(key, file.whole(), name.copies(self.setup));
                let would_complete = fit == Success && file.whole().blocks().is_subset(&self.present());
                match self.pinset.names.get(&name) {
                    _ if !uploads && !would_complete => Skip,
                    Some(site) if site.owner != key.owner => Refusal,
                    Some(_) | None => fit,
                }
            }
            Operation::Rollback { user, name } => self.of_rollback(self.identity(user)?, name),
            Operation::RemoveName { user, name } => {
                if self.pinset.names.get(&name)?.owner == self.identity(user)? {
                    Success
                } else {
                    Refusal
                }
            }
            Operation::RemoveUser { user, with_pins: _ } => {
                only_if(!self.has_heritage(user, Some(self.identity(user)?)))
            }
            Operation::CreateUser { user } => {
                only_if(self.identity(user).is_none()).unless(self.has_heritage(user, None))
            }
            Operation::RemoveBlock { file } => {
                let needs = |key: Key, request| key.content(request).blocks().contains(&file.root());
                let mut complete = self.pinset.requests.iter().filter(|(_, own)| own.has_reached(Progress::Complete));
                if complete.any(|(key, request)| needs(*key, request)) { Refusal } else { Either }
            }
            Operation::BackUpContent => only_if(self.requests().all(|(_, own)| own.progress == Progress::Complete)),
            Operation::RestoreContent => {
                let has_other_owner = |key: &Key| self.identity(key.owner.user).is_some_and(|now| now != key.owner);
                let backup = self.content_backup.as_ref()?;
                Success.unless(self.may_restore_partly() || backup.requests.keys().any(has_other_owner))
            }
            Operation::BackUpPinset => only_if(self.setup.peers == 1 && self.pinset_backup.is_none()),
            Operation::RestorePinset => only_if(self.pinset_backup.is_some()),
            Operation::TakeAway => only_if(self.setup.peers == 3),
            // On small disks, the pins of that peer could displace uploads on the others.
            Operation::Rejoin => only_if(self.away.is_some() && self.setup.disk_bytes.is_none()),
            Operation::AwaitCleanup => only_if(!self.failed.is_empty()),
            Operation::Collect | Operation::Kill | Operation::Rebuild => Success,
            Operation::AddDisk | Operation::ReplaceDisk { .. } | Operation::PullDisk { .. } => Success,
        })
    }

    fn has_unfinished(&self) -> bool {
        self.requests().any(|(_, request)| request.progress < Progress::Complete)
    }

    /// Whether neither the quota nor a disk can refuse this many further bytes.
    fn has_room(&self, owner: Identity, bytes: u64) -> bool {
        self.setup.disk_bytes.is_none() && self.fits_quota(owner, bytes)
    }

    pub fn fits_quota(&self, owner: Identity, bytes: u64) -> bool {
        self.quota_bytes(owner).is_none_or(|quota| self.charge_bytes(owner).end() + bytes <= quota)
    }

    /// The model after the step has succeeded.
    fn after(&self, step: Step) -> Model {
        let mut next = self.clone();
        next.apply(step, &Outcome::Done);
        next
    }

    /// For a request whose size the leader knows.
    fn of_request(&self, key: Key, content: Content, copies: u64) -> Expectation {
        let bytes = content.size_bytes() * copies;
        let is_own_file = |other: Key| other.owner == key.owner && other.file == key.file;
        let grows = self.requests().all(|(other, request)| !is_own_file(other) || other.charge_bytes(&request) < bytes);
        let stays = |other: Key| other.file != key.file && (key.name.is_none() || other.name != key.name);
        // The uploads that a request contains give way to it.
        let is_beside = |uploaded: Content| !content.blocks().contains(&uploaded.file.root());
        // A version need not pay again for what it shares with the current one.
        let current = key.name.and_then(|name| self.pinset.names.get(&name)?.versions.last());
        let shared_bytes = current.map_or(0, |file| file.whole().size_bytes() * copies);
        let least_bytes = self.least_for_requests(key.owner, stays)
            + self.least_for_uploads(key.owner, is_beside)
            + bytes.saturating_sub(shared_bytes);
        if grows && self.quota_bytes(key.owner).is_some_and(|quota| least_bytes > quota) {
            return Refusal;
        }
        Success.unless(!self.has_room(key.owner, bytes))
    }

    fn of_upload(&self, key: Key, copies: u64, step: Step) -> Expectation {
        match self.of_request(key, key.file.whole(), copies) {
            // Content that the user has already is not charged again. Uploads give way by at most what the pin costs,
            // which does not help a user who is above the quota.
            Either if self.has_room(key.owner, 0) && self.after(step).has_room(key.owner, 0) => Success,
            expectation => expectation,
        }
    }

    fn of_store(&self, owner: Identity, step: Step) -> Expectation {
        let after = self.after(step);
        let least_bytes = *after.charge_bytes(owner).start();
        let grows = least_bytes > *self.charge_bytes(owner).end();
        if grows && self.quota_bytes(owner).is_some_and(|quota| least_bytes > quota + self.margin_bytes()) {
            return Refusal;
        }
        Success.unless(!after.has_room(owner, 0))
    }

    fn of_pin(&self, owner: Identity, content: Content, copies: u64, step: Step) -> Expectation {
        let key = Key::pin(owner, content.file);
        match self.pinset.requests.get(&key) {
            _ if !content.blocks().is_subset(&self.present()) => return Skip,
            Some(own) if !own.is_certain => return Skip,
            Some(own) if own.mode > content.mode => return Refusal,
            Some(_) | None => {}
        }
        let mut same = self.requests().filter(|(other, request)| other.content(request) == content);
        let is_size_known = same.any(|(_, request)| request.has_reached(Progress::Complete));
        match self.of_request(key, content, copies) {
            Refusal if is_size_known && content.mode == Mode::Recursive && self.away.is_none() => Refusal,
            // The pin replaces the user's earlier request, and the user's upload.
            Success | Either if self.after(step).has_room(owner, 0) => Success,
            Success | Refusal | Either | Skip => Either,
        }
    }

    fn of_unpin(&self, owner: Identity, file: File) -> Expectation {
        if self.requests().any(|(key, request)| key.owner == owner && key.file == file && !request.is_certain) {
            return Either;
        }
        if self.pinset.requests.contains_key(&Key::pin(owner, file)) { Success } else { Refusal }
    }

    fn of_purge(&self, file: File, reaches: impl Fn(Identity) -> bool) -> Expectation {
        let requests = || self.requests().filter(|(key, _)| key.file == file && reaches(key.owner));
        if requests().any(|(key, request)| key.name.is_some() || !request.is_certain) {
            // The command may remove one request, and fail because of another one.
            return Skip;
        }
        let mut uploads = self.uploads.iter().filter(|((owner, content), _)| reaches(*owner) && content.file == file);
        Success.unless(requests().count() == 0 && !uploads.any(|(_, upload)| upload.is_certain))
    }

    fn of_own_undo(&self, key: Key) -> Expectation {
        let is_own = |other: &Key| other.owner == key.owner && other.file == key.file;
        if self.pinset.requests.keys().any(is_own)
            || self.pinset.removals.keys().any(|other| is_own(other) && other.name.is_some())
        {
            return Skip;
        }
        let Some(removal) = self.pinset.removals.get(&key) else { return Refusal };
        if !removal.request.is_certain {
            return Skip;
        }
        if !removal.is_intact {
            return Either;
        }
        match self.of_request(key, key.content(&removal.request), removal.request.copies) {
            Refusal if removal.request.mode == Mode::Direct => Either,
            expectation => expectation,
        }
    }

    fn of_undo_for(&self, user: User, file: File) -> Expectation {
        let is_meant = |key: &Key| key.owner.user == user && key.file == file;
        let removals: Vec<_> = self.pinset.removals.iter().filter(|(key, _)| is_meant(key)).collect();
        let [(key, removal)] = removals[..] else { return Skip };
        if key.name.is_some() || !removal.request.is_certain || self.pinset.requests.keys().any(is_meant) {
            return Skip;
        }
        let is_name_taken = self.identity(user).is_some_and(|now| now != key.owner);
        Success.unless(!removal.is_intact || is_name_taken)
    }

    fn of_rollback(&self, owner: Identity, name: Name) -> Expectation {
        let Some(site) = self.pinset.names.get(&name) else { return Skip };
        if site.owner != owner {
            return Refusal;
        }
        let [.., previous, _] = site.versions[..] else { return Refusal };
        if self.setup.disk_bytes.is_some() || !self.fits_quota(owner, File::LARGE.whole().size_bytes() * 2) {
            // The version could stay pending.
            return Skip;
        }
        let request = self.pinset.requests.get(&Key { owner, name: Some(name), file: previous });
        Success.unless(site.is_rolled_back || !request.is_some_and(|request| request.has_reached(Progress::Complete)))
    }

    /// Whether an account of this name, other than `except`, may have left pins or names.
    fn has_heritage(&self, user: User, except: Option<Identity>) -> bool {
        let of_requests = self.pinset.requests.keys().map(|key| key.owner);
        let mut owners = of_requests.chain(self.pinset.names.values().map(|site| site.owner));
        owners.any(|owner| owner.user == user && Some(owner) != except)
    }

    /// Whether the cluster may refuse some pins of the content backup.
    pub fn may_restore_partly(&self) -> bool {
        let requests = || self.content_backup.iter().flat_map(|backup| &backup.requests);
        let all_bytes = requests().map(|(key, request)| key.charge_bytes(request)).sum();
        requests().any(|(key, _)| !self.has_room(key.owner, all_bytes))
    }
}
