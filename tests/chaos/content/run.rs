//! Runs the steps of a history, keeps the model up to date, and checks the result.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use pinfold_common::formats::json::AddedJson;
use pinfold_test_http::{Part, Request};
use pinfold_tests::cluster::TIMEOUT;
use pinfold_tests::stored::{self, AS_PIECES, Damage};
use pinfold_tests::{clock, content};
use serde_json::Value;

use super::history::{File, Pick, Step, User, Wish, pieces};
use super::model::Model;
use super::world::{World, holds_by};
use crate::report::Report;

/// Lifetime of the pins that expire.
const LIFETIME: Duration = Duration::from_secs(4);

pub struct Run<'a> {
    pub world: World,
    pub model: Model,
    pub cids: BTreeMap<File, String>,
    pub report: &'a mut Report,
    pub violations: Vec<String>,
}

/// Returns the promises that the cluster has broken.
pub async fn run(world: World, steps: &[Step], report: &mut Report) -> Vec<String> {
    let mut run = Run { world, model: Model::default(), cids: BTreeMap::new(), report, violations: Vec::new() };
    let started = Instant::now();
    for (number, step) in steps.iter().enumerate() {
        eprintln!("{:.1} s: step {number}: {step:?}", started.elapsed().as_secs_f64());
        run.step(number, step).await;
    }
    run.report.add_operations(steps.len(), 0);
    run.check().await;
    if !run.violations.is_empty() {
        eprintln!("{}", run.world.cluster.logs());
    }
    run.violations
}

fn query(wish: Wish) -> String {
    let expiry = if wish.expires { format!("&expire-in={}s", LIFETIME.as_secs()) } else { String::new() };
    format!("replication-min={0}&replication-max={0}{expiry}", wish.copies)
}

impl Run<'_> {
    async fn step(&mut self, number: usize, step: &Step) {
        match *step {
            Step::Upload { user, ref files, wish, at, local, then_collect } => {
                // Half of the local uploads go through the drained peer.
                let drained = self.world.drained.filter(|peer| local && then_collect && Some(*peer) != self.world.dead);
                let at = drained.or(at.of(&self.world.running())).expect("a peer");
                self.upload(user, files, wish, at, local).await;
                if then_collect {
                    self.collect().await;
                }
            }
            Step::Pin { user, file, wish } => {
                let Some(file) = file.of(&self.intact_files()) else { return };
                eprintln!("  file {file}");
                let line = format!("POST /pins/{}?{}", self.cids[&file], query(wish));
                let is_acknowledged = self.ask(user, &line).await;
                self.model.requested(file, user, wish, is_acknowledged);
            }
            Step::Update { claim, to } => self.update(number, claim, to).await,
            Step::Unpin { claim } => {
                let Some((file, user, _)) = claim.of(&self.model.claims()) else { return };
                eprintln!("  file {file} of {user:?}");
                self.model.released(file, user);
                self.ask(user, &format!("DELETE /pins/{}", self.cids[&file])).await;
            }
            Step::Undo { file, meanwhile, peer } => self.undo(file, meanwhile, peer).await,
            Step::Purge { file } => self.purge(file).await,
            Step::Collect => self.collect().await,
            Step::Backup => self.back_up().await,
            Step::Restore { file } => self.restore(file).await,
            Step::Clock { peer, days } => self.set_clock(peer.of(&self.world.members).expect("a peer"), days),
            Step::Drain(_) if self.world.drained.is_some() => self.world.undrain().await,
            Step::Drain(peer) => {
                self.world.drain(peer.of(&self.world.members).expect("a peer")).await;
                eprintln!("  peer {:?}", self.world.drained);
                self.report.fault("drain");
            }
            Step::Remove(peer) => {
                self.world.revive().await;
                let peer = self.world.drained.take().or(peer.of(&self.world.members)).expect("a peer");
                if self.world.remove(peer).await {
                    eprintln!("  peer {peer} is gone");
                    self.report.fault("removal");
                }
            }
            Step::Kill(_) | Step::Unmount(_) if self.world.dead.is_some() => self.world.revive().await,
            Step::Kill(peer) => {
                self.world.kill(peer.of(&self.world.members).expect("a peer")).await;
                eprintln!("  peer {:?}", self.world.dead);
                self.report.fault("kill");
            }
            Step::Unmount(peer) => {
                if self.world.unmount(peer.of(&self.world.members).expect("a peer")).await {
                    eprintln!("  peer {:?}", self.world.dead);
                    self.report.fault("absent disk");
                }
            }
            Step::Damage { file, piece, peer, how } => self.damage(pieces(file)[piece], peer, how).await,
        }
    }

    async fn ask(&self, user: User, line: &str) -> bool {
        self.world.send(self.world.any(), Some(user), Request::line(line)).await.is_some()
    }

    pub fn intact_files(&self) -> Vec<File> {
        self.model.files().into_iter().filter(|file| !self.model.is_destroyed(*file)).collect()
    }

    pub fn disks_with(&self, file: File) -> Vec<usize> {
        let has = |peer: &usize| stored::has_all(self.world.cluster.peer(*peer), &pieces(file));
        self.world.members.iter().copied().filter(has).collect()
    }

    async fn collect(&mut self) {
        if self.world.collect().await {
            self.report.fault("collection");
        }
    }

    async fn upload(&mut self, user: User, files: &[File], wish: Wish, at: usize, local: bool) {
        let data: Vec<(String, Vec<u8>)> =
            files.iter().map(|file| (file.to_string(), stored::file(&pieces(*file)))).collect();
        let parts: Vec<Part<'_>> = data.iter().map(|(name, data)| Part::file(name, data)).collect();
        let request = Request::line(&format!("POST /add?{AS_PIECES}&local={local}&{}", query(wish))).multipart(&parts);
        let reply = self.world.send(at, Some(user), request).await;
        for added in reply.iter().flat_map(|reply| reply.lines::<AddedJson>()) {
            if let (Ok(file), Some(cid)) = (added.name.parse(), added.cid) {
                self.cids.insert(file, cid);
            }
        }
        // An upload for every peer needs a second copy only if a second peer can take it.
        let can_take = self.world.running().into_iter().filter(|peer| Some(*peer) != self.world.drained).count();
        let needed = if local { 1 } else { usize::try_from(wish.copies).unwrap_or(can_take.clamp(1, 2)) };
        for file in files {
            self.model.requested(*file, user, wish, reply.is_some());
            let disks = self.disks_with(*file);
            eprintln!("  file {file} through peer {at} is on {disks:?}");
            if reply.is_some() {
                self.model.uploaded(*file);
                if disks.len() < needed {
                    self.violations
                        .push(format!("file {file} was acknowledged with {wish:?}, but is only on {disks:?}"));
                }
            }
        }
    }

    async fn update(&mut self, number: usize, claim: Pick, to: Option<Pick>) {
        let Some((from, user, copies)) = claim.of(&self.model.claims()) else { return };
        let others: Vec<File> = self.intact_files().into_iter().filter(|file| *file != from).collect();
        let to = to.and_then(|pick| pick.of(&others));
        eprintln!("  file {from} of {user:?} to {to:?}");
        let successor = to.map_or_else(|| content::absent_cid(number as u64).to_string(), |to| self.cids[&to].clone());
        let line = format!("POST /api/v0/pin/update?arg={}&arg={successor}", self.cids[&from]);
        let is_acknowledged = self.ask(user, &line).await;
        if let Some(to) = to {
            self.model.released(from, user);
            self.model.requested(to, user, Wish { copies, expires: false }, is_acknowledged);
        }
    }

    /// Damages a piece on one of the peers that have it, whether as a part of a copy or as garbage.
    async fn damage(&mut self, piece: u64, peer: Pick, how: Damage) {
        let has = |peer: &usize| stored::has_all(self.world.cluster.peer(*peer), &[piece]);
        let candidates: Vec<usize> = self.world.members.iter().copied().filter(has).collect();
        let Some(victim) = peer.of(&candidates) else { return };
        let mut destroyed = Vec::new();
        for (file, cid) in self.cids.iter().filter(|(file, _)| pieces(**file).contains(&piece)) {
            let (holders, disks) = (self.world.holders(cid).await, self.disks_with(*file));
            let survives = holders.iter().any(|holder| *holder != victim && disks.contains(holder));
            destroyed.extend((disks.contains(&victim) && !survives).then_some(*file));
        }
        if stored::damage(self.world.cluster.peer(victim), piece, how) {
            eprintln!("  piece {piece} on peer {victim}; no other copy is known of the files {destroyed:?}");
            destroyed.into_iter().for_each(|file| self.model.destroy(file));
            self.report.fault("damage");
        }
    }

    /// Ends all faults, and compares the cluster with the model.
    async fn check(&mut self) {
        self.world.revive().await;
        self.world.undrain().await;
        for peer in &self.world.members {
            clock::shift(self.world.cluster.peer(*peer), 0);
        }
        // Pins must get the time to expire, so that they can take others with them.
        tokio::time::sleep(2 * LIFETIME).await;
        self.collect().await;
        let deadline = Instant::now() + TIMEOUT;
        let (mut intact, mut lost) = (0, 0);
        for file in self.model.files() {
            match self.check_file(file, deadline).await {
                Ok(true) => intact += 1,
                Ok(false) => lost += 1,
                Err(problem) => {
                    let explained = self.world.ctl(&["pin", "explain", &self.cids[&file]]).await.1;
                    self.violations.push(format!("file {file} {problem}\n{}", String::from_utf8_lossy(&explained)));
                }
            }
        }
        self.report.note(format!("{intact} files read back, {lost} destroyed and reported as lost"));
    }

    /// Returns true if the file reads back and has all its copies, and false if it was destroyed and health says so.
    async fn check_file(&self, file: File, deadline: Instant) -> Result<bool, String> {
        let (world, cid) = (&self.world, self.cids[&file].as_str());
        let reads_back = async || world.ctl(&["cat", cid]).await == (true, stored::file(&pieces(file)));
        let is_reported = async || {
            let health = serde_json::from_slice::<Value>(&world.ctl(&["--enc", "json", "health"]).await.1);
            health.is_ok_and(|health| health["lost_cids"].as_array().is_some_and(|lost| lost.contains(&cid.into())))
        };
        let is_excused = self.model.is_destroyed(file);
        if !holds_by(deadline, async || reads_back().await || (is_excused && is_reported().await)).await {
            return Err(if is_excused { "is destroyed, but health does not say so" } else { "is lost" }.to_owned());
        }
        if is_excused {
            return Ok(reads_back().await);
        }
        // Nothing has read some of the damaged blocks yet.
        let wanted = self.model.copies(file, world.members.len());
        let is_replicated = async || {
            world.ctl(&["pin", "verify", cid]).await;
            let disks = self.disks_with(file);
            world.holders(cid).await.iter().filter(|holder| disks.contains(holder)).count() >= wanted
        };
        match holds_by(deadline, is_replicated).await {
            true => Ok(true),
            false => Err(format!("needs {wanted} copies, but is only on {:?}", self.disks_with(file))),
        }
    }
}
