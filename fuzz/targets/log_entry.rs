//! Applies entries of the Raft log to the state of a new cluster, as a follower does. The result must be the same on
//! every peer.

#![no_main]

use bytes::Bytes;
use consensus_svc::pinset::{View, apply, cids_of, keys_of};
use consensus_svc::store::{Payload, Record};
use pinfold_fuzz::fuzz_target;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::{storage, types};

/// Returns the state of a new cluster with one peer.
fn founded() -> View {
    let mut view = View::default();
    let founder = types::Peer { peer_id: vec![0, 1, 7], node_id: 1, ..types::Peer::default() };
    let found = storage::Found { cluster_id: vec![7; 16], founders: vec![founder] };
    apply(&mut view, 1, &storage::Command { at: None, command: Some(Kind::Found(found)) }).expect("a new cluster");
    view
}

fuzz_target!(|data: &[u8]| {
    let mut views = [founded(), founded()];
    let mut rest = data;
    let mut index = 1;
    // Each entry is preceded by its length in two bytes.
    while let Some((length, entries)) = rest.split_first_chunk() {
        let length = usize::from(u16::from_be_bytes(*length)).min(entries.len());
        let (entry, next) = entries.split_at(length);
        rest = next;
        index += 1;
        let Ok(record) = Record::decode(Bytes::copy_from_slice(entry)) else { continue };
        let again = Record::decode(record.encode()).expect("a valid entry");
        assert_eq!(again.encode(), record.encode());
        let Payload::Command(proposal) = record.payload else { continue };
        let outcomes = views.each_mut().map(|view| {
            for cid in cids_of(&proposal.command) {
                view.pins.entry(cid.clone()).or_default();
            }
            for key in keys_of(&proposal.command) {
                view.keys.entry(key.to_vec()).or_default();
            }
            apply(view, index, &proposal.command)
        });
        assert_eq!(outcomes[0], outcomes[1]);
        // An error makes a real peer stop, so do not apply further entries.
        if outcomes[0].is_err() {
            return;
        }
    }
    let [left, right] = &mut views;
    assert_eq!(left.take_dirty(), right.take_dirty());
});
