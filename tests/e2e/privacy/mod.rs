//! Private content. `network::private_content` asks for it as other IPFS nodes do.

mod downloads;
mod first;
mod late_holder;
mod requests;

use cid::Cid;
use multihash_codetable::{Code, MultihashDigest as _};
use pinfold_test_http::{Reply, Request};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::stored::{self, PIECE_ARGUMENTS};

const RAW: u64 = 0x55;
/// Requests to the IPFS gateway, each with a header.
const FORMS: [(&str, &str, &str); 9] = [
    ("GET /ipfs/{cid}", "Accept", "*/*"),
    ("HEAD /ipfs/{cid}", "Accept", "*/*"),
    ("GET /ipfs/{cid}/inner", "Accept", "text/html"),
    ("GET /ipfs/{cid}", "Cache-Control", "only-if-cached"),
    ("GET /ipfs/{cid}?format=raw", "Range", "bytes=0-9"),
    ("GET /ipfs/{cid}?format=car", "Accept", "*/*"),
    ("GET /ipfs/{cid}?format=tar", "Accept", "*/*"),
    ("GET /", "Host", "{cid}.ipfs.localhost"),
    ("GET /routing/v1/providers/{cid}", "Accept", "application/json"),
];

pub fn piece_cid(piece: u64) -> String {
    Cid::new_v1(RAW, Code::Sha2_256.digest(&stored::file(&[piece]))).to_string()
}

/// Adds a file of these pieces in a cluster without users, and waits for its copies.
pub async fn add(cluster: &TestCluster, pieces: &[u64], options: &[&str]) -> String {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), stored::file(pieces)).unwrap();
    let command = ["add", "-Q", "--wait", "--cid-version=1", file.path().to_str().unwrap()];
    cluster.ctl_prints(0, &[&command[..], &PIECE_ARGUMENTS, options].concat()).await.trim().to_owned()
}

async fn ask_gateway(cluster: &TestCluster, peer: usize, request: Request) -> Reply {
    request.send(&cluster.port(peer, "ipfs.gateway")).await.unwrap()
}

pub async fn is_served(cluster: &TestCluster, cid: &str) -> bool {
    let mut statuses = Vec::new();
    for peer in 0..cluster.len() {
        statuses.push(ask_gateway(cluster, peer, Request::line(&format!("GET /ipfs/{cid}?format=raw"))).await.status);
    }
    assert!(statuses.iter().all(|status| *status == statuses[0]), "{cid}: {statuses:?}");
    statuses[0] == 200
}

/// The gateway of each peer must answer as it does for CIDs that nobody has.
pub async fn assert_hidden(cluster: &TestCluster, cids: &[String]) {
    for peer in 0..cluster.len() {
        for (line, header, value) in FORMS {
            let answer = async |cid: &str| {
                let request = Request::line(&line.replace("{cid}", cid)).header(header, &value.replace("{cid}", cid));
                let reply = ask_gateway(cluster, peer, request.header("X-Forwarded-Proto", "http")).await;
                let mut headers: Vec<String> = reply.headers.keys().map(ToString::to_string).collect();
                headers.sort();
                (reply.status, headers, reply.text().replace(cid, "{cid}"))
            };
            for cid in cids {
                let absent = Cid::new_v1(cid.parse::<Cid>().unwrap().codec(), Code::Sha2_256.digest(cid.as_bytes()));
                assert_eq!(answer(cid).await, answer(&absent.to_string()).await, "{line} for {cid} at peer {peer}");
            }
        }
    }
}
