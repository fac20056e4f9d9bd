//! Non-interference with quotas for bytes: uploads, their reservations, the versions of names, and direct pins.
//!
//! Tenants may learn that the size of a CID is known. Recursive pins therefore come as uploads, which bring their size,
//! and the quota lies between two sums of sizes, so that a root block never decides.

use pinfold_common::Code;
use pinfold_common::model::names::holder;
use pinfold_proto::consensus::ReserveCall;
use pinfold_proto::consensus::reserve_call::Step as Phase;

use super::*;
use crate::pinset::reservations;
use crate::pinset::tally::charged_bytes;
use crate::space::reserving;

const MB: u64 = 1_000_000;
const QUOTA: u64 = 9 * MB + MB / 2;

#[derive(Clone, Debug)]
enum Deed {
    Upload { copies: i32 },
    Interrupt { megabytes: u64 },
    Cancel,
    PinDirect { copies: i32 },
    Publish,
    Unpin,
}

fn deed() -> impl Strategy<Value = (&'static str, u8, Deed)> {
    let copies = || prop::sample::select(vec![-1, 1, 2, 3]);
    let deed = prop_oneof![
        3 => copies().prop_map(|copies| Deed::Upload { copies }),
        2 => (1..6_u64).prop_map(|megabytes| Deed::Interrupt { megabytes }),
        1 => Just(Deed::Cancel),
        2 => copies().prop_map(|copies| Deed::PinDirect { copies }),
        2 => Just(Deed::Publish),
        2 => Just(Deed::Unpin),
    ];
    (prop::sample::select(vec![TENANT, OTHER]), 0..CIDS, deed)
}

fn world(max_pins: Option<u64>) -> World {
    let mut world = World::new();
    let user =
        |name: &str| types::User { name: name.to_owned(), quota_bytes: Some(QUOTA), max_pins, ..Default::default() };
    world.view.accounts = Arc::new(types::Accounts { users: vec![user(TENANT), user(OTHER)], ..Default::default() });
    world
}

/// Each user has one upload for each CID.
fn upload_id(user: &str, number: u8) -> u64 {
    u64::from(user.as_bytes()[0]) << 8 | u64::from(number)
}

fn request(user: &str, number: u8, copies: i32) -> PinRequest {
    let mut request = PinRequest { requester: requester(user), ..PinRequest::new(cid(number)) };
    request.options.replication_factor_min = copies;
    request.options.replication_factor_max = copies;
    request
}

fn upload(user: &str, number: u8, copies: i32) -> PinRequest {
    let upload = types::Upload {
        receivers: all_peers().take(usize::try_from(copies).unwrap_or(PEERS.into())).collect(),
        complete: true,
        size_bytes: size_bytes(number),
        measured: true,
        reservation: upload_id(user, number),
        ..types::Upload::default()
    };
    PinRequest { upload: Some(upload), ..request(user, number, copies) }
}

impl World {
    fn act(&mut self, user: &'static str, number: u8, deed: &Deed) -> Result<(), Code> {
        let id = upload_id(user, number);
        let done = match *deed {
            Deed::Upload { copies } => self.submit(&Work::Pin(vec![upload(user, number, copies)])),
            Deed::Interrupt { megabytes } => self.interrupt(user, id, megabytes * MB),
            Deed::Cancel => {
                let value = self.view.reservations.get(&id).map(|one| reservations::cancelled(one, self.now.seconds));
                self.set_reservation(id, value);
                Ok(())
            }
            Deed::PinDirect { copies } => {
                self.submit(&Work::Pin(vec![PinRequest { max_depth: 0, ..request(user, number, copies) }]))
            }
            Deed::Publish => self.publish(user, number),
            Deed::Unpin => self.run(&Step { user, cid: number, action: Action::Unpin { purge: false } }),
        };
        done.map_err(|error| error.code)
    }

    fn pinned_bytes(&self, user: &str) -> u64 {
        charged_bytes(self.tallies().of(&Subject::User(user.to_owned())), PEERS.into())
    }

    fn reserved_bytes(&self, user: &str) -> u64 {
        reservations::sum(reservations::of_user(&self.view.reservations, user))
    }

    fn interrupt(&mut self, user: &str, id: u64, sent_bytes: u64) -> Result<()> {
        let upload = types::Reservation { id, owner: user.to_owned(), key: vec![1], ..Default::default() };
        let step = Phase::Pause.into();
        let call = ReserveCall { upload: Some(upload), attempt: 1, sent_bytes, copies: 1, step, ..Default::default() };
        let books = self.books();
        let context = reserving::Context {
            reservations: &self.view.reservations,
            charge: books.charge(user),
            storing: PEERS.into(),
            now_seconds: self.now.seconds,
        };
        let after = reserving::upload(&call, &context)?.after;
        self.set_reservation(id, after);
        Ok(())
    }

    fn set_reservation(&mut self, id: u64, value: Option<types::Reservation>) {
        let expected_revision = self.view.reservations.get(&id).map_or(0, |one| one.revision);
        let changes = vec![storage::SetReservation { id, expected_revision, value }];
        let command = Some(Kind::SetReservations(storage::SetReservations { changes }));
        self.index += 1;
        let outcome = pinset::apply(&mut self.view, self.index, &storage::Command { at: None, command });
        assert_eq!(outcome, Ok(Outcome::Done));
    }

    /// Each user has one name, which keeps one version.
    fn publish(&mut self, user: &'static str, number: u8) -> Result<()> {
        let version = types::NameVersion { cid: cid(number).to_bytes(), kept: true, ..Default::default() };
        let name = types::Name {
            name: user.to_owned(),
            owner: user.to_owned(),
            keep: 1,
            versions: vec![version],
            ..Default::default()
        };
        let requester = Some(holder(&name));
        self.submit(&Work::Pin(vec![PinRequest { requester: requester.clone(), ..upload(user, number, 2) }]))?;
        let earlier = Arc::make_mut(&mut self.view.names).insert(user.to_owned(), Arc::new(name));
        match earlier.map(|name| name.versions[0].cid.clone()).filter(|old| *old != cid(number).to_bytes()) {
            Some(cid) => self.submit(&Work::Unpin(UnpinCall { cid, requester, ..UnpinCall::default() })),
            None => Ok(()),
        }
    }
}

// guarantees: S17
#[test]
fn a_quota_holds_and_does_not_depend_on_another_user() {
    let config = Config { cases: 500, failure_persistence: None, ..Config::default() };
    let mut runner = TestRunner::new_with_rng(config, TestRng::from_seed(RngAlgorithm::ChaCha, &[79; 32]));
    let result = runner.run(&prop::collection::vec(deed(), 1..25), |history| {
        let mut alone = world(None);
        let mut shared = world(None);
        for (user, number, deed) in &history {
            let answer = shared.act(user, *number, deed);
            if *user == TENANT {
                prop_assert_eq!(answer, alone.act(user, *number, deed));
            }
            alone.wait();
            shared.wait();
            shared.check_copies();
            prop_assert_eq!(shared.observed(), alone.observed());
            prop_assert_eq!(shared.reserved_bytes(TENANT), alone.reserved_bytes(TENANT));
            prop_assert!(shared.pinned_bytes(user) + shared.reserved_bytes(user) <= QUOTA);
        }
        Ok(())
    });
    result.unwrap_or_else(|failure| panic!("{failure}"));
}

#[test]
fn a_pin_replaces_its_own_reservation_and_yields_to_the_others() {
    let mut world = world(None);
    world.act(TENANT, 2, &Deed::Interrupt { megabytes: 8 }).unwrap();
    assert_eq!(world.act(TENANT, 1, &Deed::Upload { copies: 1 }), Err(Code::OverQuota));

    world.act(OTHER, 1, &Deed::Upload { copies: 1 }).unwrap();
    let by_cid = world.submit(&Work::Pin(vec![request(TENANT, 1, 1)])).unwrap_err();
    assert!(by_cid.message.contains(&format!("{:016x}", upload_id(TENANT, 2))), "{by_cid}");

    let index = world.index;
    world.act(TENANT, 2, &Deed::Upload { copies: 3 }).unwrap();
    assert_eq!((world.index, world.reserved_bytes(TENANT)), (index + 1, 0));
}

#[test]
fn the_version_that_goes_counts_against_neither_limit() {
    let mut world = world(Some(1));
    for number in [2, 1, 2, 0] {
        world.act(TENANT, number, &Deed::Publish).unwrap();
    }
    assert_eq!(world.act(TENANT, 1, &Deed::Upload { copies: 1 }), Err(Code::OverQuota));
}
