//! Tests how peers authenticate each other: by their identity keys, and by the cluster secret, even while it is being
//! changed.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;

use super::*;
use crate::files::{PRIVATE, write_atomically};
use crate::security::secret::{SecretFiles, Step};
use crate::security::tls::tests::impostor;

async fn pull(server: &TestServer, channels: &Channels) -> Result<PullReply, Error> {
    call("pull", TEST_DEADLINE, server.gossip(channels).pull(PullCall {})).await
}

/// Every member can derive the cluster's CA, and therefore issue a certificate with any name.
// guarantees: F26
#[tokio::test]
async fn a_member_that_poses_as_another_peer_gets_no_request() {
    let secret = ClusterSecret::generate();
    let [attacker, victim, caller] = std::array::from_fn(|_| Identity::generate());
    let listener = bind("services.test", &"/ip4/127.0.0.1/tcp/0".parse().unwrap()).await.unwrap();
    let forged = impostor(&secret, &attacker, &victim.peer_id, ServiceKind::Monitor);
    let members = vec![(caller.peer_id, MemberStatus::Member)];
    // The caller expects the peer `victim` at this address.
    let server = TestServer::serve(listener, forged, victim, members);
    let refused = pull(&server, &channels(&secret, &caller)).await.unwrap_err();
    assert_eq!(refused.code, Code::Unavailable, "the request was not sent");
    assert!(refused.message.contains(&format!("belongs to peer {}", attacker.peer_id)), "{refused}");
}

/// More clients than `MAX_CONNECTIONS` connect and stay silent. A member can still connect.
// guarantees: F29
#[tokio::test(flavor = "multi_thread")]
async fn silent_connections_do_not_keep_others_out() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum }).unwrap();
    let secret = ClusterSecret::generate();
    let server = TestServer::start(&secret, ServiceKind::Monitor, Vec::new()).await;
    let mut silent = Vec::new();
    for _ in 0..MAX_CONNECTIONS + 200 {
        silent.push(TcpStream::connect(&server.address).await.unwrap());
    }
    pull(&server, &channels(&secret, &server.identity)).await.unwrap();
    drop(silent);
}

#[tokio::test]
async fn the_cluster_secret_changes_without_refusing_a_member() {
    let folder = tempfile::tempdir().unwrap();
    let [old, new] = [ClusterSecret::generate(), ClusterSecret::generate()];
    let configuration = json!({"cluster": {"secret": old.to_hex()}}).to_string();
    write_atomically(&folder.path().join("service.json"), configuration.as_bytes(), PRIVATE).unwrap();
    let files = SecretFiles::new(folder.path());
    let step = |number| Step { cluster_id: b"cluster", number };

    let identity = Identity::generate();
    let of_peer = |identity| Tls::of_peer(folder.path(), WIRE_VERSION, &old, identity, ServiceKind::Monitor).unwrap();
    let listener = bind("services.test", &"/ip4/127.0.0.1/tcp/0".parse().unwrap()).await.unwrap();
    let server = TestServer::serve(listener, of_peer(&identity), identity.clone(), Vec::new());
    let outdated = || channels(&old, &identity);
    let updated = || channels(&new, &identity);
    let changing = || Channels::new(of_peer(&identity));
    let connected = outdated();
    pull(&server, &connected).await.unwrap();
    assert_eq!(pull(&server, &updated()).await.unwrap_err().code, Code::Unauthenticated);

    files.accept(step(1), &old, &new).unwrap();
    for peer in [outdated(), changing()] {
        pull(&server, &peer).await.unwrap();
    }
    files.replace(step(2), &old, &new).unwrap();
    for peer in [updated(), changing()] {
        pull(&server, &peer).await.unwrap();
    }
    files.accept_only_configured(step(3)).unwrap();
    for peer in [updated(), changing()] {
        pull(&server, &peer).await.unwrap();
    }
    assert_eq!(pull(&server, &outdated()).await.unwrap_err().code, Code::Unauthenticated);
    // This connection was opened before the change. It stays valid, because the member's key proves its identity.
    pull(&server, &connected).await.unwrap();
}
