//! Tests peers with several disks.

mod changes;
mod failures;
mod mix_ups;

use std::path::{Path, PathBuf};

use ctl::local::cluster::Ipfs;
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::loop_disk::LoopDisk;
use pinfold_tests::needs::Need;
use pinfold_tests::stored;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{ctl, ctl_prints, upload_to};

const LOOP: [Need; 4] = [Need::Root, Need::LoopDevice, Need::Mkfs, Need::XfsIo];

async fn start(peers: u16, grace: &str) -> TestCluster {
    let settings = vec![("repin.grace", json!(grace)), ("cluster.monitor_ping_interval", json!("1s"))];
    TestCluster::start_with(peers, Ipfs::Embedded { gateways: Vec::new() }, settings).await
}

/// A real file system.
struct Disk {
    device: LoopDisk,
    /// The folder that a peer uses there.
    folder: PathBuf,
    _image: TempDir,
}

impl Disk {
    fn new(size_mib: u64) -> Disk {
        let image = tempfile::tempdir().unwrap();
        let device = LoopDisk::new(image.path(), size_mib);
        Disk { folder: device.folder.join("pinfold"), device, _image: image }
    }

    fn mount_point(&self) -> &str {
        text(&self.device.folder)
    }
}

fn text(folder: &Path) -> &str {
    folder.to_str().unwrap()
}

/// The peer then has only these disks.
async fn give_disks(peer: &Path, disks: &[&str]) {
    for disk in disks {
        ctl_prints(peer, &["disks", "add", disk]).await;
    }
    ctl_prints(peer, &["disks", "rm", text(&peer.join("ipfs"))]).await;
}

async fn listed(peer: &Path) -> Value {
    serde_json::from_str(&ctl(peer, &["--enc=json", "disks", "ls", "--local"]).await.1).unwrap_or_default()
}

async fn until_state(peer: &Path, folder: &Path, state: &str) {
    eventually(&format!("a disk that is {state}"), || async {
        let disks = listed(peer).await["disks"].as_array().cloned().unwrap_or_default();
        disks.iter().any(|disk| disk["folder"] == text(folder) && disk["state"] == state)
    })
    .await;
}

async fn until_copy(cluster: &TestCluster, peer: usize, cid: &str, status: &str, error: &str) {
    eventually(&format!("a copy that is {status}"), || async {
        let copies: Value = cluster.rest(0).get(&format!("/pins/{cid}")).await.json();
        let copy = &copies["peer_map"][cluster.peer(peer).peer_id.to_string()];
        progress(copy.to_string()).contains(error) && copy["status"] == status
    })
    .await;
}

/// Uploads pieces until one lands on this disk. Returns its CID and its number.
async fn upload_onto(cluster: &TestCluster, holders: &[usize], disk: &Path, first_piece: u64) -> (String, u64) {
    for piece in first_piece..first_piece + 10 {
        let cid = upload_to(cluster, holders, piece).await;
        if stored::is_on_disk(disk, piece) {
            return (cid, piece);
        }
        ctl_prints(&cluster.peer(0).folder, &["pin", "rm", "--no-status", &cid]).await;
    }
    panic!("{} gets no uploads", disk.display());
}
