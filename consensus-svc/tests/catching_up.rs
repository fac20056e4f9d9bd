//! Tests a new member that has applied only log entries from before its admission. That state may be years old.

use std::time::Duration;

use pinfold_common::{Code, Error};
use pinfold_proto::consensus::change_accounts_call::Change;
use pinfold_proto::consensus::{
    ChangeAccountsCall, CreateBackupCall, FollowCall, ListBackupsCall, RemovePeerCall, WatchAccountsCall, WatchCall,
};
use pinfold_proto::types::{PeerSet, User};
use pinfold_test_support::wait::{eventually, progress};

use crate::harness::slow_line::{lengthen_log, slow_peer};
use crate::harness::{Cluster, Peer};
use crate::joining::admit;

/// Returns a founder that is stopped, and a new member that has only the first entries. `write` gets both peers before
/// the join, and may add some of these entries.
async fn founder_and_member_with_the_first_entries(write: impl AsyncFn(&Peer, &Peer)) -> (Peer, Peer) {
    for _ in 0..10 {
        let (cluster, mut peers) = Cluster::started(1).await;
        let mut founder = peers.remove(0);
        let mut joiner = slow_peer(&cluster).await;
        write(&founder, &joiner).await;
        lengthen_log(&mut founder).await;

        joiner.set("backup.interval", "1s".into());
        joiner.start(&[founder.multiaddress()]).await;
        eventually("it has the first entries", || async { progress(members(&joiner).await) > 0 }).await;
        founder.stop().await.unwrap();
        // On a busy machine, more entries may have been sent before the founder stopped.
        tokio::time::sleep(Duration::from_secs(1)).await;
        if members(&joiner).await == 1 {
            return (founder, joiner);
        }
    }
    panic!("the founder never stopped in time");
}

async fn members(peer: &Peer) -> usize {
    peer.status().await.and_then(|status| status.peerset).unwrap_or_default().peers.len()
}

/// The users may have been removed since.
#[tokio::test(flavor = "multi_thread")]
async fn the_gateway_gets_no_users_from_before_the_admission() {
    let add_user = async |founder: &Peer, _: &Peer| {
        let user = User { name: "ann".to_owned(), password_hash: "hash of ann".to_owned(), ..User::default() };
        founder.accounts().change(ChangeAccountsCall { change: Some(Change::AddUser(user)) }).await.unwrap();
    };
    let (mut founder, joiner) = founder_and_member_with_the_first_entries(add_user).await;
    let mut replies = joiner.accounts().watch(WatchAccountsCall {}).await.unwrap().into_inner();
    assert_eq!(replies.message().await.unwrap().unwrap().accounts, None);

    founder.start(&[]).await;
    joiner.ready().await;
    while replies.message().await.unwrap().unwrap().accounts.is_none() {}
}

/// The other services stop when they see their peer as removed. They need the old members, in order to accept their
/// blocks and to send them pings.
#[tokio::test(flavor = "multi_thread")]
async fn the_services_get_the_old_peerset_without_an_earlier_removal_of_their_peer() {
    let admit_and_remove = async |founder: &Peer, joiner: &Peer| {
        admit(joiner, founder).await;
        let call = RemovePeerCall { peer_id: joiner.id(), force: true, wait_ms: 20_000, ..Default::default() };
        founder.peers().remove(call).await.unwrap();
    };
    let (founder, joiner) = founder_and_member_with_the_first_entries(admit_and_remove).await;
    let applied = joiner.status().await.unwrap().peerset.unwrap();
    assert_eq!((&applied.peers[0].peer_id, &applied.removed[0].peer_id), (&founder.id(), &joiner.id()));

    let mut replies = joiner.peers().watch(WatchCall {}).await.unwrap().into_inner();
    let sent = replies.message().await.unwrap().unwrap().peerset.unwrap();
    assert_eq!(sent, PeerSet { removed: Vec::new(), ..applied });
}

/// The connector may have blocks from an earlier membership, and old purges would delete them.
#[tokio::test(flavor = "multi_thread")]
async fn the_connector_gets_no_pinset_from_before_the_admission() {
    let (mut founder, joiner) = founder_and_member_with_the_first_entries(async |_, _| {}).await;
    let mut replies = joiner.pins().follow(FollowCall { cursor: None }).await.unwrap().into_inner();
    tokio::time::timeout(Duration::from_millis(500), replies.message()).await.unwrap_err();

    founder.start(&[]).await;
    joiner.ready().await;
    assert!(replies.message().await.unwrap().is_some());
}

/// Such a backup would be the newest one, and a better one would be deleted.
#[tokio::test(flavor = "multi_thread")]
async fn a_state_from_before_the_admission_is_not_backed_up() {
    let (mut founder, joiner) = founder_and_member_with_the_first_entries(async |_, _| {}).await;
    let backups = || async { joiner.state().list_backups(ListBackupsCall {}).await.unwrap().into_inner().backups };
    tokio::time::sleep(Duration::from_millis(1500)).await;
    assert_eq!(backups().await, []);
    let refused = joiner.state().create_backup(CreateBackupCall { with_keys: false }).await.unwrap_err();
    assert_eq!(Error::from(refused).code, Code::Unavailable);

    founder.start(&[]).await;
    eventually("it has a backup", || async { !backups().await.is_empty() }).await;
}
