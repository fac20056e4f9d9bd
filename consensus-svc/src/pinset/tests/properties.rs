//! Properties of [`apply`] for any sequence of commands.

use std::collections::BTreeMap;

use pinfold_proto::ids::{CidBytes, PeerBytes};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

const PEERS: u8 = 3;

/// A command before its revision is known. If `is_current` is false, the leader has read an older pin.
#[derive(Clone, Debug)]
enum Wish {
    Put { cid: u8, holder: u8, is_current: bool },
    Unpin { cid: u8, is_current: bool },
    Away(u8),
    Back(u8),
    Drain(u8, bool),
}

fn wishes() -> impl Strategy<Value = Vec<Wish>> {
    let (cid, peer, is_current) = (1..5_u8, 1..=PEERS, proptest::bool::weighted(0.8));
    let put = (cid.clone(), peer.clone(), is_current);
    let wish = prop_oneof![
        5 => put.prop_map(|(cid, holder, is_current)| Wish::Put { cid, holder, is_current }),
        2 => (cid, is_current).prop_map(|(cid, is_current)| Wish::Unpin { cid, is_current }),
        1 => peer.clone().prop_map(Wish::Away),
        1 => peer.clone().prop_map(Wish::Back),
        1 => (peer, any::<bool>()).prop_map(|(peer, draining)| Wish::Drain(peer, draining)),
    ];
    vec(wish, 1..40)
}

fn command_of(wish: &Wish, view: &View, index: u64) -> Command {
    // No pin has the revision 1, because that entry has founded the cluster.
    let revision =
        |cid: u8, is_current| if is_current { row(view, &vec![cid].into()).map_or(0, |pin| pin.revision) } else { 1 };
    let request_key = index.to_be_bytes().repeat(2);
    command(match *wish {
        Wish::Put { cid, holder, is_current } => {
            let pin = types::Pin { allocations: vec![peer_id(holder)], ..pin(cid) };
            puts(vec![storage::Put { request_key, ..put(pin, revision(cid, is_current)) }])
        }
        Wish::Unpin { cid, is_current } => unpin(storage::Unpin {
            cid: vec![cid],
            expected_revision: revision(cid, is_current),
            request_key,
            ..Default::default()
        }),
        Wish::Away(peer) => Kind::PeerAway(storage::PeerAway { peer_id: peer_id(peer), node_id: peer.into() }),
        Wish::Back(peer) => Kind::PeerBack(storage::PeerBack { peer_id: peer_id(peer), node_id: peer.into() }),
        Wish::Drain(peer, draining) => {
            Kind::Drain(storage::Drain { peer_id: peer_id(peer), draining, removing: false })
        }
    })
}

fn pinset(view: &View) -> BTreeMap<CidBytes, Arc<types::Pin>> {
    view.pins.iter().filter_map(|(cid, pin)| Some((cid.clone(), pin.clone()?))).collect()
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 256,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn the_disk_and_the_followers_learn_of_every_change(wishes in wishes()) {
        let mut view = founded(PEERS);
        let (mut disk, mut follower) = (BTreeMap::new(), BTreeMap::new());
        for (index, wish) in (2..).zip(&wishes) {
            let command = command_of(wish, &view, index);
            run_command(&mut view, index, &command);
            let dirty = view.take_dirty();
            for cid in dirty.pins {
                match row(&view, &cid) {
                    Some(pin) => disk.insert(cid, pin),
                    None => disk.remove(&cid),
                };
            }
            for change in dirty.changes {
                prop_assert_eq!(change.index(), index);
                match change {
                    Change::Put { pin, .. } => follower.insert(pin.cid().clone(), pin),
                    Change::Removed { cid, .. } => follower.remove(&cid),
                };
            }
            prop_assert_eq!((&disk, &follower), (&pinset(&view), &pinset(&view)));
            prop_assert_eq!(view.pin_count, disk.len() as u64);
        }
    }

    #[test]
    fn a_pin_changes_only_by_a_current_decision_for_a_healthy_peer(wishes in wishes()) {
        let mut view = founded(PEERS);
        for (index, wish) in (2..).zip(&wishes) {
            let mut expected = pinset(&view);
            let command = command_of(wish, &view, index);
            run_command(&mut view, index, &command);
            match *wish {
                Wish::Put { cid, holder, is_current: true } => {
                    let holders = [peer_id(holder)];
                    let holds = expected.get(&vec![cid].into()).is_some_and(|pin| pin.allocations == holders);
                    if holds || view.peers.can_take(PeerBytes::of(&holders[0])) {
                        let pin = row(&view, &vec![cid].into()).unwrap();
                        prop_assert_eq!((pin.revision, &pin.allocations[..]), (index, &holders[..]));
                        expected.insert(vec![cid].into(), pin);
                    }
                }
                Wish::Unpin { cid, is_current: true } => drop(expected.remove(&vec![cid].into())),
                _ => {}
            }
            prop_assert_eq!(pinset(&view), expected);
        }
    }

    #[test]
    fn late_retries_of_requests_that_took_effect_change_nothing(wishes in wishes()) {
        let mut view = founded(PEERS);
        let mut done = Vec::new();
        for (index, wish) in (2..).zip(&wishes) {
            let (before, command) = (pinset(&view), command_of(wish, &view, index));
            run_command(&mut view, index, &command);
            if pinset(&view) != before {
                done.push(command);
            }
        }
        let before = pinset(&view);
        for (index, command) in (100..).zip(&done) {
            let outcome = run_command(&mut view, index, command);
            prop_assert_ne!(outcome, stale(Stale::Moved));
            prop_assert_eq!(&pinset(&view), &before);
        }
    }
}
