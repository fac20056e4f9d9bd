//! Tests of the users and tokens in the state of a peer.

use std::path::Path;

use pinfold_common::security::password;
use pinfold_proto::consensus::change_accounts_call::Change;
use pinfold_proto::consensus::{ChangeAccountsCall, CreateBackupCall, WatchAccountsCall};
use pinfold_proto::types::{Accounts, Role, Token, User};
use pinfold_test_support::wait::eventually;

use super::{IPFS_CLUSTER_EXPORT, ok, pin_some};
use crate::harness::{Cluster, Peer};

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
