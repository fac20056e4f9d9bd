//! Non-interference: what a tenant observes does not depend on what another user does with the same CIDs.
//!
//! Each history runs through the rules, the quotas and the state machine twice: with and without the other user. Sizes
//! are known at once in both runs, and the tenant may get extra copies.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use pinfold_common::model::factors::Factors;
use pinfold_common::model::pin::PinRequest;
use pinfold_common::model::request::{Expiry, Request};
use pinfold_common::model::requests::has_root_everywhere;
use pinfold_common::model::requests::{Requests, is_direct};
use pinfold_common::model::viewer::Viewer;
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Error, Result};
use pinfold_proto::consensus::UnpinCall;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::types::peer::State;
use pinfold_proto::{monitor, storage, types};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

use super::Work;
use super::proposal::{self, Proposal, Rows};
use super::quotas::Ledger;
use super::rules::RuleContext;
use super::rules::tests::{NOW, peer, peers};
use crate::pinset::owners::{self, Successor};
use crate::pinset::tally::{Sign, Subject, Tallies};
use crate::pinset::{self, ItemOutcome, Outcome, View};
use crate::store::{Facts, ObjectUsers};

mod quotas;

const TENANT: &str = "ann";
const OTHER: &str = "bob";
const CIDS: u8 = 3;
const PEERS: u8 = 4;
const ROOT_BYTES: u64 = 1;

fn size_bytes(number: u8) -> u64 {
    1_000_000 * (1 + u64::from(number))
}

#[derive(Clone, Debug)]
struct Wishes {
    name: u8,
    copies: Option<i32>,
    is_direct: Option<bool>,
    expires_in: Option<i64>,
    chosen_peer: Option<u8>,
    /// Whether the options that are not named keep their values.
    keeps: bool,
    inherits: bool,
}

#[derive(Clone, Debug)]
enum Action {
    Pin(Wishes),
    Update { from: u8 },
    Unpin { purge: bool },
    Undo,
    AddObject { name: u8 },
    ReplaceObject { name: u8 },
    RemoveObject,
}

#[derive(Clone, Debug)]
struct Step {
    user: &'static str,
    cid: u8,
    action: Action,
}

fn wishes() -> impl Strategy<Value = Wishes> {
    let copies = prop::option::of(prop::sample::select(vec![-1, 1, 2, 3]));
    let expires_in = prop::option::weighted(0.3, 1..60_i64);
    let chosen_peer = prop::option::weighted(0.3, 1..=PEERS);
    (0..3_u8, copies, any::<Option<bool>>(), expires_in, chosen_peer, any::<bool>(), any::<bool>()).prop_map(
        |(name, copies, is_direct, expires_in, chosen_peer, keeps, inherits)| Wishes {
            name,
            copies,
            is_direct,
            expires_in,
            chosen_peer,
            keeps,
            inherits,
        },
    )
}

fn step() -> impl Strategy<Value = Step> {
    let action = prop_oneof![
        5 => wishes().prop_map(Action::Pin),
        1 => (0..CIDS).prop_map(|from| Action::Update { from }),
        3 => prop::bool::weighted(0.2).prop_map(|purge| Action::Unpin { purge }),
        2 => Just(Action::Undo),
        1 => (0..3_u8).prop_map(|name| Action::AddObject { name }),
        1 => (0..3_u8).prop_map(|name| Action::ReplaceObject { name }),
        1 => Just(Action::RemoveObject),
    ];
    (prop::sample::select(vec![TENANT, OTHER]), 0..CIDS, action).prop_map(|(user, cid, action)| Step {
        user,
        cid,
        action,
    })
}

fn cid(number: u8) -> Cid {
    Cid::try_from(&[1, 0x55, 0, 1, number][..]).unwrap()
}

fn requester(user: &str) -> Option<types::Requester> {
    Some(types::Requester { user: user.to_owned(), is_admin: false, is_tenant: user == TENANT })
}

/// What the tenant can find out, apart from the holders.
#[derive(Debug, PartialEq)]
struct Observed {
    pins: Vec<types::Pin>,
    objects: Vec<(Vec<u8>, String)>,
    removals: Vec<types::Removal>,
    charge: storage::Tally,
}

struct World {
    view: View,
    index: u64,
    now: Timestamp,
    objects: BTreeMap<i64, types::PinObject>,
    removals: Vec<types::Removal>,
}

impl World {
    fn new() -> World {
        let user = |name: &str, max_pins| types::User { name: name.to_owned(), max_pins, ..types::User::default() };
        let users = vec![user(TENANT, Some(2)), user(OTHER, None)];
        let view = View {
            pins: (0..CIDS).map(|number| (cid(number).into(), None)).collect(),
            peers: peers(&[State::Healthy; PEERS as usize]),
            accounts: Arc::new(types::Accounts { users, ..types::Accounts::default() }),
            ..View::default()
        };
        World { view, index: 1, now: NOW, objects: BTreeMap::new(), removals: Vec::new() }
    }

    fn facts(&self) -> Facts {
        let View { peers, accounts, names, reservations, .. } = self.view.clone();
        Facts { peers, accounts, names, reservations, ..Facts::default() }
    }

    fn pin(&self, number: u8) -> Option<Arc<types::Pin>> {
        self.view.pins[&cid(number).to_bytes().into()].clone()
    }

    fn pins(&self) -> Vec<Arc<types::Pin>> {
        (0..CIDS).filter_map(|number| self.pin(number)).collect()
    }

    fn books(&self) -> crate::space::charges::Books {
        let View { accounts, reservations, unpinned_sums: unpinned, .. } = self.view.clone();
        let tallies = self.tallies().into();
        crate::space::charges::Books {
            accounts,
            tallies,
            names: Default::default(),
            reservations,
            unpinned,
            storing: PEERS.into(),
        }
    }

    fn tallies(&self) -> Tallies {
        let mut tallies = Tallies::default();
        self.pins().iter().for_each(|pin| tallies.count(Sign::Add, pin, &[]));
        tallies
    }

    fn work(&self, step: &Step) -> Result<Work> {
        let mut request = PinRequest { requester: requester(step.user), ..PinRequest::new(cid(step.cid)) };
        let unpin = UnpinCall { cid: request.cid.to_bytes(), requester: requester(step.user), ..UnpinCall::default() };
        let oldest_object = self.objects.values().find(|object| object.user == step.user);
        match &step.action {
            Action::Pin(wishes) => self.add_wishes(&mut request, step.user, wishes),
            Action::Update { from } => request.options.pin_update = Some(cid(*from)),
            Action::Unpin { purge } => return Ok(Work::Unpin(UnpinCall { purge: *purge, ..unpin })),
            Action::Undo => {
                let mut saved = self.restorable(step.user, &unpin.cid).ok_or_else(Error::not_in_pinset)?;
                let mut requests = Requests::of(&saved);
                owners::override_expiry(&mut requests, Expiry::Never);
                requests.apply_to(&mut saved);
                request.saved = Some(Box::new(saved));
                request.is_undo = true;
            }
            Action::AddObject { name } => {
                request.options.name = format!("{}-{name}", step.user);
                request.object = Some(types::ObjectRequest::default());
            }
            Action::ReplaceObject { name } => {
                let old = oldest_object.ok_or_else(owners::no_such_object)?;
                request.options.name = format!("{}-{name}", step.user);
                request.object = Some(types::ObjectRequest {
                    replaced_id: old.id,
                    replaced_cid: old.cid.clone(),
                    ..Default::default()
                });
            }
            Action::RemoveObject => {
                let old = oldest_object.ok_or_else(owners::no_such_object)?;
                return Ok(Work::Unpin(UnpinCall { cid: old.cid.clone(), object: old.id, ..unpin }));
            }
        }
        Ok(Work::Pin(vec![request]))
    }

    fn add_wishes(&self, request: &mut PinRequest, user: &str, wishes: &Wishes) {
        let options = &mut request.options;
        if wishes.name > 0 {
            options.name = format!("{user}-{}", wishes.name);
            options.metadata.insert(options.name.clone(), "x".to_owned());
        }
        options.replication_factor_min = wishes.copies.unwrap_or(0);
        options.replication_factor_max = wishes.copies.unwrap_or(0);
        if let Some(seconds) = wishes.expires_in {
            options.expire_at = Timestamp::from_seconds(self.now.seconds + seconds);
        }
        request.max_depth = if wishes.is_direct == Some(true) { 0 } else { -1 };
        request.user_allocations = wishes.chosen_peer.map(peer).into_iter().collect();
        if wishes.keeps {
            request.kept = types::Kept {
                max_depth: wishes.is_direct.is_none(),
                replication_factor_min: wishes.copies.is_none(),
                replication_factor_max: wishes.copies.is_none(),
                name: wishes.name == 0,
                metadata: true,
                expire_at: wishes.expires_in.is_none(),
                inherit: wishes.inherits,
                ..types::Kept::default()
            };
        }
    }

    fn restorable(&self, user: &str, cid: &[u8]) -> Option<types::Pin> {
        let own = self.removals.iter().rev().filter(|removal| removal.owner == user && !removal.for_objects);
        let mut of_cid = own.filter(|removal| removal.pin.as_ref().is_some_and(|pin| pin.cid == cid));
        of_cid.next().filter(|removal| !removal.purged)?.pin.clone()
    }

    fn run(&mut self, step: &Step) -> Result<()> {
        self.submit(&self.work(step)?)
    }

    fn submit(&mut self, work: &Work) -> Result<()> {
        let facts = self.facts();
        let pins = self.pins().into_iter().map(|pin| (pin.cid().clone(), pin)).collect();
        let objects: HashMap<i64, types::PinObject> = self.objects.clone().into_iter().collect();
        let others = |removed: &types::PinObject| {
            let is_beside = |other: &&types::PinObject| {
                other.id != removed.id && other.user == removed.user && other.cid == removed.cid
            };
            Some((removed.id, owners::labels_of_objects(self.objects.values().filter(is_beside).cloned().collect())?))
        };
        let other_labels = &self.objects.values().filter_map(others).collect();
        let rows =
            Rows { other_labels, pins: &pins, objects: &objects, restored: &[], object_users: &ObjectUsers::default() };
        let books = self.books();
        let mut ledger = Ledger { books: &books, credits: &Default::default(), added: Tallies::default() };
        let context = RuleContext { defaults: Factors { min: 1, max: 2 }, now: self.now, peers: &facts.peers };
        let mut proposal = proposal::of(work, 0, rows, &facts, &mut ledger, context)?;
        if let Proposal::Put(draft) = &mut proposal
            && let Some(question) = draft.allocate.take()
        {
            draft.set_allocations(PeerBytes::from_list(allocate(&question)));
        }
        self.commit(proposal);
        Ok(())
    }

    fn commit(&mut self, proposal: Proposal) {
        for kind in proposal::commands(std::iter::once(proposal)) {
            self.apply(kind);
        }
    }

    fn apply(&mut self, kind: Kind) {
        self.index += 1;
        let command = storage::Command { at: Some(self.now.into()), command: Some(kind) };
        let Outcome::Items(items) = pinset::apply(&mut self.view, self.index, &command).unwrap() else { panic!() };
        assert!(matches!(items[..], [ItemOutcome::Written(_) | ItemOutcome::Removed(_)]), "{items:?}");

        let dirty = self.view.take_dirty();
        for (id, object) in dirty.objects {
            match object {
                Some(object) => self.objects.insert(id, object),
                None => self.objects.remove(&id),
            };
        }
        for removal in dirty.removals {
            assert!(!removal.purged || removal.spares_others, "the purge ends the removals of other users");
            self.removals.push(removal);
        }
    }

    /// Lets time pass, in which the leader measures pins, and removes expired and replaced requests.
    fn wait(&mut self) {
        self.measure();
        self.now.seconds += 5;
        for pin in self.pins() {
            let before = Requests::of(&pin);
            let has_expired = |request: &Request| request.needs.expiry.has_passed(self.now.seconds);
            let mut staying = before.clone().without(has_expired);
            owners::follow_successors(&mut staying, |_, _| Successor::Complete);
            if staying != before {
                self.commit(proposal::leave(pin, &staying, storage::Unpin::default(), &self.facts()));
            }
        }
        self.measure();
    }

    fn measure(&mut self) {
        for pin in self.pins() {
            let about = storage::Stored { cid: pin.cid.clone(), expected_revision: pin.revision, ..Default::default() };
            let size_bytes = if is_direct(pin.max_depth) { ROOT_BYTES } else { size_bytes(pin.cid[4]) };
            let mut reports = vec![storage::Stored { size_bytes, measured: true, ..about.clone() }];
            if !is_direct(pin.max_depth) && Requests::of(&pin).0.iter().any(Request::is_direct) {
                reports.push(storage::Stored { root_bytes: Some(ROOT_BYTES), ..about });
            }
            for report in reports {
                self.apply(Kind::MarkStored(storage::MarkStored { pins: vec![report] }));
            }
        }
    }

    fn observed(&self) -> Observed {
        let viewer = Viewer::Tenant(TENANT.to_owned());
        let objects = self.objects.values().filter(|object| object.user == TENANT);
        let removals = self.removals.iter().filter(|removal| removal.owner == TENANT).cloned();
        let without_position =
            |removal: types::Removal| types::Removal { index: 0, pin: removal.pin.map(without_holders), ..removal };
        Observed {
            pins: self
                .pins()
                .iter()
                .filter_map(|pin| viewer.show(types::Pin::clone(pin)))
                .map(without_holders)
                .collect(),
            objects: objects.map(|object| (object.cid.clone(), object.name.clone())).collect(),
            removals: removals.map(without_position).collect(),
            charge: self.tallies().of(&Subject::User(TENANT.to_owned())),
        }
    }

    /// Checks that each request of the tenant has its copies and its mode, and that no direct one has more than its root.
    fn check_copies(&self) {
        for pin in self.pins() {
            let copies = |request: &Request| usize::try_from(request.needs.copies.max_factor()).unwrap_or(PEERS.into());
            let paid: usize = Requests::of(&pin).0.iter().filter(|request| !request.is_direct()).map(copies).sum();
            let most = usize::try_from(pin.options.as_ref().unwrap().replication_factor_max).unwrap_or(PEERS.into());
            assert!(is_direct(pin.max_depth) || most <= paid, "{pin:?}");
            for request in Requests::of(&pin).of_user(TENANT) {
                let wanted = usize::try_from(request.needs.copies.min_factor()).unwrap_or(PEERS.into());
                let is_on_all = request.is_direct() && has_root_everywhere(&pin);
                assert!(holders(&pin).len() >= wanted || is_on_all, "{pin:?}");
                assert!(request.is_direct() || !is_direct(pin.max_depth), "{pin:?}");
            }
        }
    }

    /// The peers that the tenant has chosen, and that hold its pins.
    fn chosen_holders(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut found = Vec::new();
        for pin in self.pins() {
            let requests = Requests::of(&pin);
            // The root block of a direct request stays on its chosen peers in any case.
            let recursive = requests.of_user(TENANT).filter(|request| !request.is_direct());
            let chosen = recursive.flat_map(|request| &request.chosen_peers);
            found.extend(
                chosen.filter(|peer| holders(&pin).contains(peer)).map(|peer| (pin.cid.clone(), peer.to_vec())),
            );
        }
        found
    }
}

fn all_peers() -> impl Iterator<Item = Vec<u8>> {
    (1..=PEERS).map(|number| peer(number).to_bytes())
}

fn holders(pin: &types::Pin) -> Vec<Vec<u8>> {
    if pin.allocations.is_empty() { all_peers().collect() } else { pin.allocations.clone() }
}

fn without_holders(pin: types::Pin) -> types::Pin {
    types::Pin { allocations: Vec::new(), leaving: Vec::new(), revision: 0, ..pin }
}

/// Chooses as the monitor does if all peers are alike.
fn allocate(question: &monitor::Item) -> Vec<Vec<u8>> {
    let mut chosen = Vec::new();
    for peer in question.current.iter().chain(&question.priority).cloned().chain(all_peers()) {
        if !chosen.contains(&peer) {
            chosen.push(peer);
        }
    }
    chosen.truncate(question.replication_factor_max as usize);
    chosen
}

// guarantees: S17
#[test]
fn a_tenant_observes_the_same_whatever_another_user_does_with_the_same_cids() {
    let config = Config { cases: 1000, failure_persistence: None, ..Config::default() };
    let mut runner = TestRunner::new_with_rng(config, TestRng::from_seed(RngAlgorithm::ChaCha, &[59; 32]));
    let result = runner.run(&prop::collection::vec(step(), 1..30), |history| {
        let mut alone = World::new();
        let mut shared = World::new();
        for step in &history {
            let chosen_holders = shared.chosen_holders();
            let answer = shared.run(step);
            if step.user == TENANT {
                prop_assert_eq!(answer, alone.run(step));
            } else {
                prop_assert!(chosen_holders.iter().all(|holder| shared.chosen_holders().contains(holder)));
            }

            alone.wait();
            shared.wait();
            shared.check_copies();
            prop_assert_eq!(shared.observed(), alone.observed());
        }
        Ok(())
    });
    result.unwrap_or_else(|failure| panic!("{failure}"));
}

#[test]
fn without_users_a_replaced_object_takes_neither_a_plain_pin_nor_its_own_content_with_it() {
    let wishes = Wishes {
        name: 1,
        copies: None,
        is_direct: None,
        expires_in: None,
        chosen_peer: None,
        keeps: false,
        inherits: false,
    };
    for first in [Action::Pin(wishes), Action::Undo] {
        let mut world = World::new();
        let mut run = |cid, action| world.run(&Step { user: "", cid, action });
        let has_plain_pin = run(0, first).is_ok();
        run(0, Action::AddObject { name: 1 }).unwrap();
        run(1, Action::ReplaceObject { name: 2 }).unwrap();
        assert!(world.pin(0).is_some());
        world.wait();
        assert_eq!(world.pin(0).is_some(), has_plain_pin);
    }
}

#[test]
fn a_deleted_object_leaves_no_labels() {
    let mut world = World::new();
    let mut run = |cid, action| {
        world.run(&Step { user: OTHER, cid, action }).unwrap();
        world.pin(0).unwrap().options.clone().unwrap().name
    };
    for name in 1..=3 {
        assert_eq!(run(0, Action::AddObject { name }), "bob-1");
    }
    assert_eq!(run(0, Action::RemoveObject), "bob-2");
    assert_eq!(run(0, Action::ReplaceObject { name: 4 }), "bob-3");
}
