//! Tests of the users and tokens in the state of a peer.

use std::path::Path;

use pinfold_common::security::password;
use pinfold_proto::consensus::change_accounts_call::Change;
use pinfold_proto::consensus::{ChangeAccountsCall, CreateBackupCall, PinCall, UnpinCall, WatchAccountsCall};
use pinfold_proto::types::{Accounts, PinRequest, Requester, Role, Token, User};
use pinfold_test_support::wait::eventually;

use super::{IPFS_CLUSTER_EXPORT, ok, pin_some};
use crate::harness::{Cluster, Peer, cid, request};

pub async fn change(peer: &Peer, change: Change) {
    peer.accounts().change(ChangeAccountsCall { change: Some(change) }).await.unwrap();
}

/// Returns the users and tokens that the gateway receives.
pub async fn accounts(peer: &Peer) -> Accounts {
    let mut replies = peer.accounts().watch(WatchAccountsCall {}).await.unwrap().into_inner();
    loop {
        let reply = replies.message().await.unwrap().unwrap();
        if let Some(accounts) = reply.accounts {
            return accounts;
        }
    }
}

fn ann() -> User {
    User { name: "ann".to_owned(), password_hash: "hash of ann".to_owned(), ..User::default() }
}

/// Restarts, recoveries, imports and restored backups keep the users and tokens. Without users, everyone could use the
/// API.
#[tokio::test(flavor = "multi_thread")]
async fn users_and_tokens_survive_whatever_replaces_the_state() {
    let cluster = Cluster::new();
    let mut peer = cluster.peer().await;
    peer.set("backup.interval", "0s".into());
    peer.write_folder();
    peer.start(&[]).await;
    peer.ready().await;
    assert!(accounts(&peer).await.users.is_empty());
    pin_some(&peer, 0..10).await;
    change(&peer, Change::AddUser(ann())).await;
    let token = Token { id: "t1".to_owned(), owner: "ann".to_owned(), role: Role::Pin.into(), ..Token::default() };
    change(&peer, Change::AddToken(token)).await;
    change(&peer, Change::CreateSessionKey(true)).await;
    let expected = accounts(&peer).await;
    assert_eq!((expected.users[0].role(), expected.tokens.len(), expected.session_key.len()), (Role::Admin, 1, 32));
    // When a peer asks for the session key, all peers receive the existing one again. One of them may have lost it by
    // rebuilding its state from a backup.
    change(&peer, Change::CreateSessionKey(true)).await;
    let again = accounts(&peer).await;
    assert!(again.revision > expected.revision && again.session_key == expected.session_key);
    let backup = peer.state().create_backup(CreateBackupCall { with_keys: false }).await.unwrap().into_inner();
    let backup = backup.backup.unwrap();
    peer.stop().await.unwrap();
    let file = std::fs::read(Path::new(&backup.path).join("state.db")).unwrap();
    assert!(!file.windows(32).any(|part| part == expected.session_key), "the backup has the key that signs tokens");

    let without_key = Accounts { session_key: Vec::new(), ..expected.clone() };
    for (command, input, expected) in [
        (vec!["state", "export"], "", &expected),
        (vec!["state", "recover", "-f"], "", &expected),
        (vec!["state", "import", "-f"], IPFS_CLUSTER_EXPORT, &expected),
        (vec!["state", "restore", "-f", &backup.name], "", &without_key),
    ] {
        ok(&peer, &command, input);
        peer.start(&[]).await;
        peer.ready().await;
        let found = Accounts { revision: expected.revision, ..accounts(&peer).await };
        assert_eq!(found, *expected, "{command:?}");
        peer.stop().await.unwrap();
    }
}

/// An operator who has forgotten all passwords sets a new one while a peer is stopped. When the peer starts again, the
/// new password applies to the whole cluster. Everything else stays.
// guarantees: S5
#[tokio::test(flavor = "multi_thread")]
async fn a_locked_out_operator_resets_an_administrator() {
    let (_cluster, mut peers) = Cluster::started(3).await;
    change(&peers[0], Change::AddUser(ann())).await;
    let bob = User { name: "bob".to_owned(), role: Role::Pin.into(), ..ann() };
    change(&peers[1], Change::AddUser(bob.clone())).await;
    peers[2].write_folder();
    let reset = ["user", "reset", "bob"];
    assert_eq!(peers[2].run_program(&reset, "new password\n").0, 75, "refused while the peer is running");
    peers[2].stop().await.unwrap();
    assert_ne!(peers[2].run_program(&reset, "short\n").0, 0);
    ok(&peers[2], &reset, "new password\n");
    peers[2].start(&[]).await;
    for peer in &peers {
        eventually("bob is an administrator", || async { accounts(peer).await.users[1].role() == Role::Admin }).await;
        let accounts = accounts(peer).await;
        assert_eq!(accounts.users[0], User { role: Role::Admin.into(), created: accounts.users[0].created, ..ann() });
        assert!(password::verify("new password", &accounts.users[1].password_hash));
    }
    let file = peers[2].path().join("reset-admin.json");
    eventually("the file is deleted", || async { !file.exists() }).await;
}

fn bob() -> User {
    User { name: "bob".to_owned(), role: Role::Pin.into(), ..ann() }
}

/// Adds Ann and Bob, and lets Bob pin something. Returns Bob as a requester.
async fn pin_for_bob(peer: &Peer) -> Option<Requester> {
    change(peer, Change::AddUser(ann())).await;
    change(peer, Change::AddUser(bob())).await;
    let requester = Some(Requester { user: "bob".to_owned(), ..Requester::default() });
    let request = Some(PinRequest { requester: requester.clone(), ..request(1) });
    peer.pins().pin(PinCall { request, request_key: Vec::new() }).await.unwrap();
    requester
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_user_gets_the_pins_of_a_removed_one_only_on_request() {
    let (_cluster, peers) = Cluster::started(1).await;
    pin_for_bob(&peers[0]).await;
    change(&peers[0], Change::RemoveUser("bob".to_owned())).await;
    let call = ChangeAccountsCall { change: Some(Change::AddUser(bob())) };
    let refused = peers[0].accounts().change(call).await.unwrap_err();
    assert!(refused.message().contains("--give-back=bob"), "{refused}");
    change(&peers[0], Change::AddHeir(bob())).await;
    assert_eq!(accounts(&peers[0]).await.users.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_gives_pins_to_a_later_user_of_their_owners_name_only_on_request() {
    let (_cluster, mut peers) = Cluster::started(1).await;
    let peer = &mut peers[0];
    let requester = pin_for_bob(peer).await;
    peer.write_folder();
    peer.stop().await.unwrap();
    let (_, export, _) = peer.run_program(&["state", "export"], "");
    ok(peer, &["state", "import", "-f"], &export);

    peer.start(&[]).await;
    peer.ready().await;
    peer.pins().unpin(UnpinCall { cid: cid(1), requester, ..UnpinCall::default() }).await.unwrap();
    change(peer, Change::RemoveUser("bob".to_owned())).await;
    change(peer, Change::AddUser(bob())).await;
    peer.stop().await.unwrap();
    let (code, _, errors) = peer.run_program(&["state", "import", "-f"], &export);
    assert!(code != 0 && errors.contains("--give-back=bob"), "{errors}");
    assert!(ok(peer, &["state", "export"], "").contains("exported 0 pins"));
    assert!(ok(peer, &["state", "import", "-f", "--give-back=bob"], &export).contains("imported 1 pin"));
}
