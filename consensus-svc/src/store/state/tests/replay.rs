//! Applies the log that a release has written, and compares the result with the state of that release.

use std::path::Path;
use std::process::Command;

use super::*;
use crate::store::Stores;

#[tokio::test]
async fn the_log_of_0_4_0_leads_to_the_state_that_0_4_0_has_computed() {
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/testdata/releases/0.4.0/cluster.tar.gz");
    let unpacked = TempDir::new().unwrap();
    assert!(Command::new("tar").arg("-xzf").arg(sample).arg("-C").arg(unpacked.path()).status().unwrap().success());
    let released = Stores::open(&unpacked.path().join("peer1/raft")).await.unwrap();
    let expected = released.state.digest().await.unwrap();
    let records = released.log.read(0, expected.index + 1, usize::MAX).await.unwrap();
    assert!(expected.pins > 0 && records.len() as u64 == expected.index + 1, "{expected:?}");

    let folder = TempDir::new().unwrap();
    let state = open(&folder).await;
    state.apply(records).await.unwrap();
    state.flush().await.unwrap();
    assert_eq!(state.digest().await.unwrap(), expected);
    assert_eq!(state.tallies(), released.state.tallies());
    // Removals are forgotten after some time, so ask at a time before all of them.
    let removals = async |state: &State| state.removals(Default::default(), 0).await.unwrap().removals;
    assert_eq!(removals(&state).await, removals(&released.state).await);
    state.close().await;
    released.close().await;
}
