//! Tests invalid requests to the gRPC methods for searches, events, uploads, blocks, approvals, peers, users and tokens.

use pinfold_common::ids::{parse_cid, parse_peer_id};
use pinfold_proto::api::accounts_client::AccountsClient;
use pinfold_proto::api::add_client::AddClient;
use pinfold_proto::api::content_client::ContentClient;
use pinfold_proto::api::upload_request::Part;
use pinfold_proto::types::Role;
use pinfold_proto::{api, types};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content::absent_cid;
use tonic::Code;

use super::RefusalChecks;
use super::grpc::refusal;
use super::requests::PEER;

const INVALID: &[Code] = &[Code::InvalidArgument];
const REJECTED: &[Code] = &[Code::FailedPrecondition];
const MISSING: &[Code] = &[Code::NotFound];

/// The ID of a peer that is not a member.
fn stranger() -> Vec<u8> {
    parse_peer_id(PEER).unwrap().to_bytes()
}

// guarantees: S8
#[tokio::test(flavor = "multi_thread")]
async fn invalid_calls_of_every_grpc_service_are_refused_and_change_nothing() {
    let cluster = TestCluster::start(1).await;
    let mut checks = RefusalChecks::new(&cluster);
    search(&cluster, &mut checks).await;
    approve(&cluster, &mut checks).await;
    read_blocks(&cluster, &mut checks).await;
    upload_blocks(&cluster, &mut checks).await;
    manage(&cluster, &mut checks).await;
    change_accounts(&cluster, &mut checks).await;
    checks.finish(40).await;
}

async fn search(cluster: &TestCluster, checks: &mut RefusalChecks<'_>) {
    let mut pins = cluster.pins(0);
    let metadata = vec![types::KeyValue { key: "k".to_owned(), value: "v".repeat(1 << 20) }];
    for (what, request, message) in [
        ("an unknown page", api::SearchRequest { after: "x".to_owned(), ..Default::default() }, "after"),
        ("a long page", api::SearchRequest { after: "x".repeat(10_000), ..Default::default() }, "after"),
        ("1,001 pins", api::SearchRequest { limit: 1001, ..Default::default() }, "limit"),
        ("a long name", api::SearchRequest { name_contains: "n".repeat(1025), ..Default::default() }, "name"),
        ("1 MiB of metadata", api::SearchRequest { metadata, ..Default::default() }, "metadata"),
        ("an invalid peer", api::SearchRequest { peer: vec![9; 9], ..Default::default() }, "peer"),
    ] {
        let found = refusal(pins.search(request).await, INVALID, "invalid_argument", message);
        checks.record(&format!("search for {what}"), found);
    }
    for after in ["x".to_owned(), "1-".to_owned(), "-1".to_owned(), "x".repeat(10_000)] {
        let answer = pins.watch(api::WatchRequest { after: after.clone() }).await;
        checks.record(&format!("events after {after:.9}"), refusal(answer, INVALID, "invalid_argument", "after"));
    }
    let wait = api::WaitRequest { cid: vec![1], seconds: u32::MAX };
    checks.record("wait for an invalid CID", refusal(pins.wait(wait).await, INVALID, "invalid_argument", "cid"));
}

async fn approve(cluster: &TestCluster, checks: &mut RefusalChecks<'_>) {
    let mut pins = cluster.pins(0);
    let cid = parse_cid("bafkqaaa").unwrap().to_bytes();
    let request = |cids: Vec<Vec<u8>>, all: bool| api::ApproveRequest { peer: Vec::new(), cids, all };
    for (what, request, codes, message) in [
        ("nothing", request(Vec::new(), false), INVALID, "cids, all"),
        ("a CID and everything", request(vec![cid.clone()], true), INVALID, "cids, all"),
        ("1,001 CIDs", request(vec![cid.clone(); 1001], false), INVALID, "cids: 1001 given"),
        ("an invalid CID", request(vec![vec![1]], false), INVALID, "cid"),
        ("an invalid peer", api::ApproveRequest { peer: vec![9; 9], ..request(vec![cid.clone()], false) }, INVALID, ""),
        ("a stranger", api::ApproveRequest { peer: stranger(), ..request(vec![cid], false) }, MISSING, "not a member"),
    ] {
        checks.record(&format!("approve {what}"), refusal(pins.approve(request).await, codes, "", message));
    }
    let held = |peer: Vec<u8>| api::HeldRequest { peer, only_count: false };
    checks.record("unpins of an invalid peer", refusal(pins.held(held(vec![9; 9])).await, INVALID, "", "peer ID"));
    checks.record("unpins of a stranger", refusal(pins.held(held(stranger())).await, MISSING, "", "not a member"));
}

async fn upload_blocks(cluster: &TestCluster, checks: &mut RefusalChecks<'_>) {
    let start = |key: Vec<u8>| Part::Start(api::UploadStart { key, ..Default::default() });
    let offer = |blocks: Vec<Vec<u8>>| Part::Offer(api::Offer { blocks, subtrees: Vec::new() });
    let absent = absent_cid(1).to_bytes();
    let wrong = api::UploadBlock { cid: absent.clone(), data: "other bytes".into() };
    let blocks = Part::Blocks(api::UploadBlocks { blocks: vec![wrong] });
    let end = |cids: &[Vec<u8>]| {
        let roots = cids.iter().map(|cid| api::UploadRoot { cid: cid.clone(), file_name: String::new() });
        Part::End(api::UploadEnd { roots: roots.collect() })
    };
    for (what, parts, message) in [
        ("no start", vec![offer(Vec::new())], "must be start"),
        ("two starts", vec![start(vec![1]), start(vec![1])], "only in the first message"),
        ("a long key", vec![start(vec![1; 65])], "at most 64 bytes"),
        ("an invalid offer", vec![start(vec![2]), offer(vec![vec![1]])], "offer"),
        ("a long offer", vec![start(vec![3]), offer(vec![absent.clone(); 4097])], "at most 4096"),
        ("no end", vec![start(vec![4])], "nothing was pinned"),
        ("no roots", vec![start(vec![5]), end(&[])], "roots"),
        ("a wrong block", vec![start(vec![6]), blocks, end(std::slice::from_ref(&absent))], ""),
        ("a root that was not sent", vec![start(vec![7]), end(std::slice::from_ref(&absent))], ""),
    ] {
        let requests = futures::stream::iter(parts.into_iter().map(|part| api::UploadRequest { part: Some(part) }));
        let answer = async {
            let mut replies = AddClient::new(cluster.peer(0).channel().unwrap()).upload(requests).await?.into_inner();
            while replies.message().await?.is_some() {}
            Ok(tonic::Response::new(()))
        };
        let codes = &[Code::InvalidArgument, Code::FailedPrecondition, Code::NotFound];
        checks.record(&format!("upload with {what}"), refusal(answer.await, codes, "", message));
    }
}

async fn read_blocks(cluster: &TestCluster, checks: &mut RefusalChecks<'_>) {
    let mut content = ContentClient::new(cluster.peer(0).channel().unwrap());
    let cid = parse_cid("bafkqaaa").unwrap().to_bytes();
    for (what, cids, first_peer, message) in [
        ("no blocks", Vec::new(), Vec::new(), "cids: 0 given"),
        ("257 blocks", vec![cid.clone(); 257], Vec::new(), "cids: 257 given"),
        ("an invalid CID", vec![cid.clone(), vec![1]], Vec::new(), "cid"),
        ("blocks of an invalid peer", vec![cid], vec![9; 9], "first_peer"),
    ] {
        let answer = content.read_blocks(api::ReadBlocksRequest { cids, first_peer, root: Vec::new() }).await;
        checks.record(&format!("read {what}"), refusal(answer, INVALID, "invalid_argument", message));
    }
    let answer = content.find_providers(api::FindProvidersRequest { cid: vec![0xff; 200] }).await;
    checks.record("providers of an invalid CID", refusal(answer, INVALID, "invalid_argument", "cid"));
}

async fn manage(cluster: &TestCluster, checks: &mut RefusalChecks<'_>) {
    let (mut peers, mut repin) = (cluster.api(0), cluster.repin(0));
    let drain = api::DrainPeerRequest { peer_id: vec![9; 9], draining: true };
    checks.record("drain an invalid peer", refusal(peers.drain_peer(drain).await, INVALID, "", "peer ID"));
    for change in ["loud", "raft:loud", "nothing:debug", &"x".repeat(10_000)] {
        let request = api::LogLevelsRequest { local: true, change: Some(change.to_owned()), seconds: 1 };
        checks.record(&format!("log level {change:.15}"), refusal(peers.log_levels(request).await, INVALID, "", ""));
    }
    for (what, peer_id, seconds, codes, message) in [
        ("an invalid peer", vec![9; 9], 60, INVALID, "peer_id"),
        ("a stranger", stranger(), 60, MISSING, "not a member"),
        ("a stranger for ever", stranger(), u64::MAX, INVALID, "seconds"),
    ] {
        let answer = repin.maintain(types::MaintainCall { peer_id, seconds }).await;
        checks.record(&format!("maintain {what}"), refusal(answer, codes, "", message));
    }
}

/// The cluster has no users yet, so every client on this machine may add some.
async fn change_accounts(cluster: &TestCluster, checks: &mut RefusalChecks<'_>) {
    let mut accounts = AccountsClient::new(cluster.peer(0).channel().unwrap());
    let long = "n".repeat(10_000);
    for (name, role, password, codes, message) in [
        ("", Role::Admin, "a long password", INVALID, "name"),
        ("ann:admin", Role::Admin, "a long password", INVALID, "name"),
        ("ann\n", Role::Admin, "a long password", INVALID, "name"),
        (long.as_str(), Role::Admin, "a long password", INVALID, "name"),
        ("ann", Role::Admin, "", INVALID, "password"),
        ("ann", Role::Pin, "a long password", REJECTED, "the first user must be an administrator"),
    ] {
        let request = api::AddUserRequest {
            name: name.to_owned(),
            role: role.into(),
            password: password.to_owned(),
            give_back: false,
        };
        checks.record(&format!("add {name:.9}"), refusal(accounts.add_user(request).await, codes, "", message));
    }
    for name in ["ann", long.as_str()] {
        let answer = accounts.remove_user(api::RemoveUserRequest { name: name.to_owned() }).await;
        checks.record(&format!("remove {name:.9}"), refusal(answer, MISSING, "not_found", "there is no user"));
        let answer = accounts.revoke_token(api::RevokeTokenRequest { id: name.to_owned() }).await;
        checks.record(&format!("revoke {name:.9}"), refusal(answer, MISSING, "not_found", "there is no token"));
        let token = api::CreateTokenRequest { owner: name.to_owned(), role: Role::Read.into(), ..Default::default() };
        checks.record(&format!("a token of {name:.9}"), refusal(accounts.create_token(token).await, REJECTED, "", ""));
    }
    let answer = accounts.create_session(api::CreateSessionRequest {}).await;
    checks.record("a session of nobody", refusal(answer, &[Code::Unauthenticated], "unauthenticated", ""));
}
