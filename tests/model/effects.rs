//! How an operation changes the model. A refused operation changes nothing, apart from the documented exceptions in
//! [`Model::refuse`].

use crate::files::{Content, File, Mode};
use crate::model::{Identity, Key, Lifetime, Model, Progress, Removal, Request, Site, Upload};
use crate::operations::{Cut, Name, Operation, Outcome, Route, Step, User};
use crate::privacy::Privacy;

impl Model {
    /// Ends the absence of a peer if the operation needs all peers, and returns that peer.
    pub fn prepare_for(&mut self, operation: Operation) -> Option<usize> {
        self.away.take_if(|_| !operation.runs_without_a_peer())
    }

    pub fn apply(&mut self, step: Step, outcome: &Outcome) {
        let before = self.clone();
        match outcome {
            Outcome::Done => self.accept(step),
            Outcome::MovedTo(file) => {
                let Operation::Rollback { name, .. } = step.operation else { unreachable!("{step:?} moves no name") };
                self.roll_back(name, *file);
            }
            Outcome::Refused(_) => self.refuse(step.operation),
        }
        self.make_room(&before);
        let is_pinned = |content: &Content| self.pinset.requests.keys().any(|key| key.file == content.file);
        self.garbage.extend(self.narrowed.extract_if(.., |content| !is_pinned(content)));
        self.fetching = match step.operation {
            Operation::Pin { user, .. } | Operation::Undo { user, .. } | Operation::Deploy { user, .. } => {
                self.identity(user)
            }
            _ => None,
        };
    }

    fn owner(&self, user: User) -> Identity {
        self.identity(user).expect("operations of removed users are skipped")
    }

    fn accept(&mut self, step: Step) {
        match step.operation {
            Operation::Add { user, content, copies, route: _ } => {
                let key = Key::pin(self.owner(user), content.file);
                self.request(key, self.new_request(key, Mode::Recursive, copies));
            }
            Operation::Store { user, content, copies, route } => self.store(self.owner(user), content, copies, route),
            Operation::AddByLink { user, file, copies, fits_link: _ } => {
                let key = Key::pin(self.owner(user), file);
                let existing = self.pinset.requests.get(&key).copied();
                self.request(key, existing.unwrap_or(self.new_request(key, Mode::Recursive, copies)));
            }
            Operation::CancelUploads { user } => {
                let owner = self.owner(user);
                self.end_uploads(|uploader, _| uploader == owner);
                self.interrupted.remove(&owner);
            }
            Operation::Pin { user, content, copies } => self.pin(self.owner(user), content, copies),
            Operation::Unpin { user, file } => self.remove(Key::pin(self.owner(user), file)),
            Operation::Purge { user, file } => self.purge(user.map(|user| self.owner(user)), file),
            Operation::Undo { user, file, by_admin } => {
                let is_meant =
                    |key: &&Key| if by_admin { key.owner.user == user } else { key.owner == self.owner(user) };
                if let Some(key) = self.pinset.removals.keys().filter(|key| key.file == file).find(is_meant) {
                    self.undo(*key);
                }
            }
            Operation::SetPrivacy { user, file, is_private } => {
                let request = self.pinset.requests.entry(Key::pin(self.owner(user), file));
                request.and_modify(|request| request.privacy = Privacy::of(is_private));
            }
            Operation::SetNamePrivacy { user: _, name, is_private } => {
                self.set_privacy_of_name(name, Privacy::of(is_private))
            }
            Operation::Deploy { user, name, file, uploads: _, is_private } => {
                self.deploy(self.owner(user), name, file);
                self.set_privacy_of_name(name, Privacy::of(is_private));
            }
            Operation::Rollback { user: _, name } => {
                if let [.., previous, _] = self.pinset.names[&name].versions[..] {
                    self.roll_back(name, previous);
                }
            }
            Operation::RemoveName { user: _, name } => self.remove_name(name),
            Operation::SetQuota { user, bytes } => {
                self.pinset.accounts.entry(user).and_modify(|account| account.quota_bytes = bytes);
            }
            Operation::RemoveUser { user, with_pins } => {
                let owner = self.owner(user);
                self.end_uploads(|uploader, _| uploader == owner);
                self.pinset.accounts.remove(&user);
                if with_pins {
                    self.remove_pins(owner);
                }
            }
            Operation::CreateUser { user } => self.create_account(user),
            Operation::Collect => self.collect(),
            Operation::RemoveBlock { file } => self.remove_block(file),
            Operation::BackUpContent => self.content_backup = Some(self.pinset.clone()),
            Operation::RestoreContent => self.restore_content(),
            Operation::BackUpPinset => self.pinset_backup = Some(Box::new(self.clone())),
            Operation::RestorePinset => self.restore_pinset(),
            Operation::TakeAway => self.away = Some(step.peer),
            Operation::Rejoin => self.rejoin(),
            Operation::AwaitCleanup => self.garbage.append(&mut self.failed),
            Operation::Rebuild => self.rebuild(),
            Operation::AddPartly { .. }
            | Operation::PinMissing { .. }
            | Operation::DeployStale { .. }
            | Operation::AddDisk
            | Operation::ReplaceDisk { .. }
            | Operation::PullDisk { .. }
            | Operation::Kill => {}
        }
    }

    fn refuse(&mut self, operation: Operation) {
        match operation {
            // An incomplete CAR file keeps its blocks, and `ctl add` can be resumed.
            Operation::Add { user, content, copies, route } if route == Route::Ctl || content.mode == Mode::Direct => {
                let owner = self.owner(user);
                let earlier = self.uploads.get(&(owner, content)).cloned();
                self.store(owner, content, copies, Route::Rest);
                self.uploads.entry((owner, content)).and_modify(|upload| {
                    upload.is_certain = earlier.is_some_and(|earlier| earlier.is_certain);
                    if route == Route::Ctl && upload.lifetime == Lifetime::Hour {
                        upload.lifetime = Lifetime::Either;
                    }
                });
                if route == Route::Ctl {
                    self.interrupted.insert(owner);
                } else {
                    // It also keeps the linked blocks that it has copied from the cluster, before it missed one.
                    let privacy = self.inherited_privacy(owner, content.file);
                    let copied = Upload { copies: 0..=copies, lifetime: Lifetime::Hour, privacy, is_certain: false };
                    self.uploads.entry((owner, content.file.whole())).or_insert(copied);
                }
            }
            Operation::Add { user, content, .. } | Operation::Store { user, content, .. } => {
                self.fail(content, self.inherited_privacy(self.owner(user), content.file));
            }
            Operation::AddByLink { user, file, .. } => {
                self.fail(file.whole(), self.inherited_privacy(self.owner(user), file))
            }
            Operation::DeployStale { file, .. } => self.fail(file.whole(), Privacy::Either),
            Operation::Deploy { name, file, uploads, is_private, .. } => {
                // The privacy applies before the version.
                for (_, request) in self.pinset.requests.iter_mut().filter(|(key, _)| key.name == Some(name)) {
                    request.privacy = request.privacy.or(Privacy::of(is_private));
                }
                if uploads {
                    self.fail(file.whole(), Privacy::of(is_private));
                }
            }
            Operation::AddPartly { user, copies: _, cut } => {
                self.fail(File::LARGE.whole(), Privacy::Private);
                if cut == Cut::Kill {
                    self.interrupted.insert(self.owner(user));
                }
            }
            // The proxy removes the pin that it has created, which then counts as removed.
            Operation::PinMissing { user, file } => {
                let request = Request { is_certain: false, ..Request::complete(Mode::Recursive, 1) };
                self.pinset.removals.insert(Key::pin(self.owner(user), file), Removal { request, is_intact: false });
                self.garbage.insert(file.whole());
            }
            // These go on after an error, and report it at the end.
            Operation::Collect => self.collect(),
            Operation::RestoreContent if self.may_restore_partly() => {
                for (key, request) in self.content_backup.clone().unwrap_or_default().requests {
                    self.restore_request(key, Request { is_certain: false, ..request });
                }
            }
            _ => {}
        }
    }

    /// Follows the cluster, which no longer lists these uncertain requests.
    pub fn forget(&mut self, is_absent: impl Fn(Key) -> bool) {
        for (key, request) in self.pinset.requests.clone() {
            if !request.is_certain && is_absent(key) {
                self.remove(key);
            }
        }
    }

    fn new_request(&self, key: Key, mode: Mode, copies: u64) -> Request {
        Request { privacy: self.inherited_privacy(key.owner, key.file), ..Request::complete(mode, copies) }
    }

    fn fail(&mut self, content: Content, privacy: Privacy) {
        self.failed.insert(content);
        if privacy != Privacy::Private {
            self.failed_in_public.insert(content);
        }
    }

    fn request(&mut self, key: Key, request: Request) {
        let content = key.content(&request);
        let earlier = self.pinset.requests.insert(key, request);
        let is_new = earlier.is_none_or(|earlier| earlier.mode < request.mode);
        // An upload ends when a new pin of its owner keeps all its blocks.
        let blocks = content.blocks();
        let is_covered = |owner, uploaded: Content| owner == key.owner && uploaded.blocks().is_subset(&blocks);
        self.doubt_uploads(is_covered);
        if is_new && request.has_reached(Progress::Complete) && self.away.is_none() {
            self.end_uploads(is_covered);
        }
    }

    fn pin(&mut self, owner: Identity, content: Content, copies: u64) {
        let key = Key::pin(owner, content.file);
        let progress = if !self.fits_quota(owner, content.size_bytes() * copies) {
            // The quota may stop the fetch, and then the pin does not keep what it is not charged for.
            Progress::Listed
        } else if self.peers_without_room(content) > 0 {
            Progress::Readable
        } else {
            Progress::Complete
        };
        self.request(key, Request { progress, ..self.new_request(key, content.mode, copies) });
    }

    fn store(&mut self, owner: Identity, content: Content, copies: u64, route: Route) {
        let is_pinned = self
            .requests()
            .any(|(key, request)| key.owner == owner && content.blocks().is_subset(&key.content(&request).blocks()));
        let lifetime = if self.setup.as_kubo && route != Route::Rest { Lifetime::Kept } else { Lifetime::Hour };
        let privacy = self.inherited_privacy(owner, content.file);
        let mut upload = Upload { copies: copies..=copies, lifetime, privacy, is_certain: !is_pinned };
        if let Some(earlier) = self.uploads.get(&(owner, content)) {
            // A repeated upload may go to other peers. On the same peer, it costs nothing.
            upload.copies = 1..=(self.setup.peers as u64).min(earlier.copies.end() + copies);
        }
        // Uploads with the same root may become one upload, which is kept if one of them is.
        for (_, earlier) in
            self.uploads.iter_mut().filter(|((other, sent), _)| *other == owner && sent.file == content.file)
        {
            earlier.privacy = earlier.privacy.or(privacy);
            upload.privacy = upload.privacy.or(earlier.privacy);
            if earlier.lifetime != lifetime {
                earlier.lifetime = Lifetime::Either;
                upload.lifetime = Lifetime::Either;
            }
        }
        self.uploads.insert((owner, content), upload);
        if lifetime == Lifetime::Hour && self.quota_bytes(owner).is_none() {
            // Only this kind of upload may keep the blocks to which it links.
            let linked = Upload { copies: 0..=copies, lifetime, privacy, is_certain: false };
            self.uploads.entry((owner, content.file.whole())).or_insert(linked);
        }
    }

    fn doubt_uploads(&mut self, may_end: impl Fn(Identity, Content) -> bool) {
        for ((owner, content), upload) in &mut self.uploads {
            upload.is_certain &= !may_end(*owner, *content);
        }
    }

    fn end_uploads(&mut self, ends: impl Fn(Identity, Content) -> bool) {
        let ended = self.uploads.extract_if(.., |(owner, content), _| ends(*owner, *content));
        self.garbage.extend(ended.map(|((_, content), _)| content));
    }

    fn remove(&mut self, key: Key) {
        let Some(request) = self.pinset.requests.remove(&key) else { return };
        let keeps_garbage = self.setup.disk_bytes.is_none() && !self.setup.is_retention_short;
        let is_intact = request.has_reached(Progress::Complete) && keeps_garbage && self.away.is_none();
        self.pinset.removals.insert(key, Removal { request, is_intact });
        self.garbage.insert(key.content(&request));
    }

    fn undo(&mut self, key: Key) {
        let Some(Removal { request, is_intact }) = self.pinset.removals.remove(&key) else { return };
        // The command refuses a pin whose content is gone, so its success promises the content.
        let best = match (is_intact, self.setup.is_retention_short) {
            (true, _) => Progress::Complete,
            (false, false) => Progress::Readable,
            // The content may go just after the command has found it.
            (false, true) => Progress::Listed,
        };
        let progress = if request.progress == Progress::Complete { best } else { Progress::Listed };
        self.request(key, Request { progress, ..request });
    }

    /// Purges for one user, or for all.
    fn purge(&mut self, purger: Option<Identity>, file: File) {
        let reaches = |owner: Identity| purger.is_none_or(|purger| purger == owner);
        let is_purged = |key: &Key| key.file == file && key.name.is_none() && reaches(key.owner);
        for key in self.pinset.requests.clone().into_keys().filter(is_purged) {
            self.remove(key);
        }
        let blocks = file.whole().blocks();
        let had_pin = self.pinset.removals.keys().any(|key| key.file == file);
        let mut purged_mode = None;
        for (key, removal) in &mut self.pinset.removals {
            if is_purged(key) && removal.is_intact {
                purged_mode = purged_mode.max(Some(removal.request.mode));
            }
            removal.is_intact &= !reaches(key.owner) || key.content(&removal.request).blocks().is_disjoint(&blocks);
        }
        self.pinset.removals.retain(|key, _| !is_purged(key));

        let is_within = |owner, content: Content| reaches(owner) && content.blocks().is_subset(&blocks);
        self.doubt_uploads(is_within);
        if purged_mode == Some(Mode::Recursive) {
            self.end_uploads(is_within);
        } else if !had_pin {
            self.end_uploads(|owner, content| reaches(owner) && content.file == file);
        }
        // Others can still restore their pins.
        if !self.pinset.removals.keys().any(|key| key.file == file) {
            self.garbage.retain(|content| content.file != file || Some(content.mode) > purged_mode);
        }
    }

    fn deploy(&mut self, owner: Identity, name: Name, file: File) {
        let site = self.pinset.names.entry(name).or_insert(Site { owner, versions: Vec::new(), is_rolled_back: false });
        let kept = site.versions.last().copied().filter(|_| name.keep() > 1);
        let is_new = site.versions.last() != Some(&file);
        if is_new {
            site.versions.push(file);
            site.is_rolled_back = false;
            self.doubt_versions(name, kept);
        }
        self.request(
            Key { owner, name: Some(name), file },
            Request::complete(Mode::Recursive, name.copies(self.setup)),
        );
    }

    fn roll_back(&mut self, name: Name, file: File) {
        let Some(site) = self.pinset.names.get_mut(&name) else { return };
        site.versions.push(file);
        site.is_rolled_back = true;
        let key = Key { owner: site.owner, name: Some(name), file };
        let current = self.requests().find(|(key, request)| key.name == Some(name) && request.is_certain);
        let privacy = current.map_or(Privacy::Either, |(_, request)| request.privacy);
        self.doubt_versions(name, None);
        self.request(key, Request { privacy, ..Request::complete(Mode::Recursive, name.copies(self.setup)) });
    }

    /// The cluster unpins old versions some time after the name has moved.
    fn doubt_versions(&mut self, name: Name, kept: Option<File>) {
        for (key, request) in &mut self.pinset.requests {
            request.is_certain &= key.name != Some(name) || Some(key.file) == kept;
        }
    }

    fn remove_name(&mut self, name: Name) {
        self.pinset.names.remove(&name);
        self.doubt_versions(name, None);
    }

    fn remove_pins(&mut self, owner: Identity) {
        for (name, site) in self.pinset.names.clone() {
            if site.owner == owner {
                self.remove_name(name);
            }
        }
        for key in self.pinset.requests.clone().into_keys().filter(|key| key.owner == owner && key.name.is_none()) {
            self.remove(key);
        }
    }

    fn collect(&mut self) {
        // The uploads of a user with an unfinished pin may stay.
        let unfinished = self.requests().filter(|(_, request)| request.progress < Progress::Complete);
        let waiting: Vec<Identity> = unfinished.map(|(key, _)| key.owner).chain(self.fetching).collect();
        for upload in self.uploads.values_mut() {
            upload.is_certain &= upload.lifetime == Lifetime::Hour;
        }
        for removal in self.pinset.removals.values_mut() {
            removal.is_intact = false;
        }
        if self.away.is_none() {
            self.uploads.retain(|(owner, _), upload| upload.lifetime != Lifetime::Kept || waiting.contains(owner));
            if waiting.is_empty() {
                self.rescued.clear();
            }
            self.garbage.clone_from(&self.rescued);
            self.failed.clear();
        }
    }

    fn rejoin(&mut self) {
        self.away = None;
        if self.setup.rejoins_without_index {
            self.rebuild();
        }
    }

    fn rebuild(&mut self) {
        let kept = self.keepers().map(|(content, _)| content).filter(|content| content.mode == Mode::Direct);
        let found = kept.chain(&self.garbage | &self.failed);
        self.rescued = found.map(|content| content.file.whole()).collect();
        let private = self.uploads.iter().filter(|(_, upload)| upload.privacy != Privacy::Public);
        self.rescued_uploads.extend(private.map(|((_, content), _)| content.file.whole()));
    }

    fn remove_block(&mut self, file: File) {
        self.doubt_uploads(|_, content| content.blocks().contains(&file.root()));
        for (key, removal) in &mut self.pinset.removals {
            removal.is_intact &= !key.content(&removal.request).blocks().contains(&file.root());
        }
    }

    fn restore_content(&mut self) {
        let backup = self.content_backup.clone().unwrap_or_default();
        for (key, request) in backup.requests {
            // A name that exists does not change, and may or may not keep the restored version.
            let is_certain = request.is_certain && key.name.is_none_or(|name| !self.pinset.names.contains_key(&name));
            self.restore_request(key, Request { is_certain, ..request });
        }
        for (name, site) in backup.names {
            self.pinset.names.entry(name).or_insert(site);
        }
    }

    fn restore_request(&mut self, key: Key, request: Request) {
        self.garbage.insert(key.content(&request));
        let restored = match self.pinset.requests.get(&key) {
            None if self.setup.disk_bytes.is_some() => Request { progress: Progress::Readable, ..request },
            None => request,
            Some(own) if own.mode >= request.mode && own.is_certain => return,
            Some(own) if own.mode >= request.mode => Request { privacy: own.privacy.or(request.privacy), ..*own },
            // A direct request becomes recursive.
            Some(own) => Request {
                copies: own.copies.max(request.copies),
                progress: Progress::Listed,
                privacy: own.privacy.or(request.privacy),
                ..request
            },
        };
        self.request(key, restored);
    }

    fn restore_pinset(&mut self) {
        let Some(backup) = self.pinset_backup.clone() else { return };
        let present = self.promised(Progress::Complete);
        let dropped: Vec<Content> = self.requests().map(|(key, request)| key.content(&request)).collect();
        self.garbage.extend(&dropped);
        self.narrowed.extend(dropped);
        self.pinset = backup.pinset;
        for (key, request) in &mut self.pinset.requests {
            if !key.content(request).blocks().is_subset(&present) {
                request.progress = Progress::Listed;
            }
        }
        for removal in self.pinset.removals.values_mut() {
            removal.is_intact = false;
        }
        // A restore ends no upload, unless its owner is gone, or has a pin of it again.
        let pinset = self.pinset.clone();
        self.doubt_uploads(|owner, content| {
            let covers = |(key, request): (&Key, &Request)| {
                key.owner == owner && content.blocks().is_subset(&key.content(request).blocks())
            };
            pinset.accounts.values().all(|account| account.identity != owner) || pinset.requests.iter().any(covers)
        });
        for (key, upload) in backup.uploads {
            self.uploads.entry(key).or_insert(Upload { copies: 0..=1, is_certain: false, ..upload });
        }
        self.interrupted.extend(backup.interrupted);
    }

    /// Lack of space ends uploads only for a pin by CID that cannot otherwise get its copies, and that then fits.
    fn make_room(&mut self, before: &Model) {
        let Some(disk_bytes) = self.setup.disk_bytes else { return };
        let needs_room = |(key, request): (Key, Request)| {
            let content = key.content(&request);
            let full_peers = before.peers_without_room(content);
            let other_peers = (self.setup.peers as u64 - u64::from(self.away.is_some())).saturating_sub(full_peers);
            request.progress < Progress::Complete && content.size_bytes() <= disk_bytes && other_peers < request.copies
        };
        if self.requests().any(needs_room) {
            for upload in self.uploads.values_mut() {
                upload.is_certain &= upload.lifetime == Lifetime::Hour;
            }
        }
    }
}
