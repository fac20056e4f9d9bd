//! Tests a new member that has applied only log entries from before its admission. That state may be years old, so
//! nothing may act on it.

use std::time::Duration;

use pinfold_common::{Code, Error};
use pinfold_proto::consensus::change_accounts_call::Change;
use pinfold_proto::consensus::{
    ChangeAccountsCall, CreateBackupCall, FollowCall, ListBackupsCall, WatchAccountsCall, WatchCall,
};
use pinfold_proto::types::User;

use crate::harness::slow_line::{lengthen_log, slow_peer};
use crate::harness::{Cluster, Peer, until};

/// Returns a founder that is stopped, and a new member that has only the first entries. These add a user.
async fn founder_and_member_with_the_first_entries() -> (Peer, Peer) {
    for _ in 0..10 {
        let (cluster, mut peers) = Cluster::started(1).await;
        let mut founder = peers.remove(0);
        let user = User { name: "ann".to_owned(), password_hash: "hash of ann".to_owned(), ..User::default() };
        founder.accounts().change(ChangeAccountsCall { change: Some(Change::AddUser(user)) }).await.unwrap();
        lengthen_log(&mut founder).await;

        let mut joiner = slow_peer(&cluster).await;
        joiner.set("backup.interval", "1s".into());
        joiner.start(&[founder.multiaddress()]).await;
        until("it has the first entries", || async { members(&joiner).await > 0 }).await;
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
    let (mut founder, joiner) = founder_and_member_with_the_first_entries().await;
    let mut replies = joiner.accounts().watch(WatchAccountsCall {}).await.unwrap().into_inner();
    assert_eq!(replies.message().await.unwrap().unwrap().accounts, None);

    founder.start(&[]).await;
    joiner.ready().await;
    while replies.message().await.unwrap().unwrap().accounts.is_none() {}
}

/// An old peerset may say that this peer was removed, and the other services would then stop.
#[tokio::test(flavor = "multi_thread")]
async fn the_services_get_no_peerset_from_before_the_admission() {
    let (mut founder, joiner) = founder_and_member_with_the_first_entries().await;
    let mut replies = joiner.peers().watch(WatchCall {}).await.unwrap().into_inner();
    assert_eq!(replies.message().await.unwrap().unwrap().peerset.unwrap().peers, []);

    founder.start(&[]).await;
    joiner.ready().await;
    while replies.message().await.unwrap().unwrap().peerset.unwrap().peers.len() < 2 {}
}

/// The connector may have blocks from an earlier membership, and old purges would delete them.
#[tokio::test(flavor = "multi_thread")]
async fn the_connector_gets_no_pinset_from_before_the_admission() {
    let (mut founder, joiner) = founder_and_member_with_the_first_entries().await;
    let mut replies = joiner.pins().follow(FollowCall { cursor: None }).await.unwrap().into_inner();
    tokio::time::timeout(Duration::from_millis(500), replies.message()).await.unwrap_err();

    founder.start(&[]).await;
    joiner.ready().await;
    assert!(replies.message().await.unwrap().is_some());
}

/// Such a backup would be the newest one, and a better one would be deleted.
#[tokio::test(flavor = "multi_thread")]
async fn a_state_from_before_the_admission_is_not_backed_up() {
    let (mut founder, joiner) = founder_and_member_with_the_first_entries().await;
    let backups = || async { joiner.state().list_backups(ListBackupsCall {}).await.unwrap().into_inner().backups };
    tokio::time::sleep(Duration::from_millis(1500)).await;
    assert_eq!(backups().await, []);
    let refused = joiner.state().create_backup(CreateBackupCall { with_keys: false }).await.unwrap_err();
    assert_eq!(Error::from(refused).code, Code::Unavailable);

    founder.start(&[]).await;
    until("it has a backup", || async { !backups().await.is_empty() }).await;
}
