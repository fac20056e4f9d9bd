//! `ctl disks`: lists the disks of the peers, and changes those of the peer on this machine.

mod listing;
pub mod loss;

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pinfold_common::model::disks;
use pinfold_common::size::size_text;
use pinfold_proto::api::{DisksRequest, PeerDisks};
use pinfold_proto::types::data_disk::State;
use pinfold_proto::types::disk_change::Change;
use pinfold_proto::types::{DataDisk, DiskChange, DiskChangeReply};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::new_disk::give_to_peer;
use crate::cli::{Encoding, Global};
use crate::client::{Client, Failure, Outcome};
use crate::{data_folder, output, progress};

const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Maximum time for which a peer may not answer while this waits, for example because it restarts.
const MAX_SILENCE: Duration = Duration::from_secs(60);
/// Maximum time for which a removal may be held up before this stops waiting. The peer tries again meanwhile.
const MAX_STANDSTILL: Duration = Duration::from_secs(25);

#[derive(Clone, Debug, clap::Subcommand)]
pub enum DisksCommand {
    /// List each disk of each peer
    Ls {
        /// Only the disks of the contacted peer
        #[arg(long)]
        local: bool,
    },
    /// Store blocks on a further disk, or cancel the removal of one.
    ///
    /// If the index is on the only data disk so far, it moves to the peer's folder.
    Add {
        /// Folder on the disk. If it has other files, its subfolder `pinfold` is used
        folder: PathBuf,
    },
    /// Move the blocks of a disk to the other ones, and say when it can be pulled.
    ///
    /// The peer goes on if this command or the peer itself is interrupted. A disk that cannot be read is given up, unless
    /// it has the only copy of a pin.
    Rm {
        /// Folder or ID of the disk
        disk: String,
        /// Give up the content that cannot be read from it, even if there is no other copy
        #[arg(long)]
        force: bool,
        /// Return once the removal has begun
        #[arg(long)]
        no_wait: bool,
    },
    /// Move the index of the blocks, for example to an SSD. The peer stores and serves nothing while it is copied
    MoveIndex {
        /// New folder of the index. If it has other files, its subfolder `pinfold` is used
        folder: PathBuf,
        /// If the old index cannot be read, rebuild it from the disks
        #[arg(long)]
        force: bool,
    },
    /// Give up the blocks that came with the disks of an earlier peer, and that no pin of this peer needs.
    ///
    /// They may be the only copies of content that the pinset lacks, or of lost pins. Until then, the peer collects no garbage.
    DropInherited,
}

pub async fn run(global: &Global, client: &Client, command: DisksCommand) -> Outcome {
    let encoding = global.encoding();
    match command {
        DisksCommand::Ls { local } => {
            listing::print(encoding, client.cluster().disks(DisksRequest { local }).await?.into_inner().peers)
        }
        DisksCommand::Add { folder } => {
            let added = change(client, Change::Add(prepare(global, client, &folder).await?), false).await?;
            let peer = wait_for_index(client, encoding).await?;
            let disk = peer.disks.iter().find(|disk| disk.id == added.id);
            if let Some(other) = disk.and_then(|disk| other_use(global, &peer, disk)) {
                output::note(format_args!("Note: this disk also has {other}. Is the right one mounted?"));
            }
            if let Some(index) = peer.index.filter(|index| !index.move_error.is_empty()) {
                output::note(format_args!("Warning: {}; see `ctl disks move-index`", index.move_error));
            }
            let free = size_text(disk.map_or(0, |disk| disk.free_bytes));
            print(encoding, &added, &format!("the peer stores blocks in {}, which has {free} free", added.folder))
        }
        DisksCommand::Rm { disk, force, no_wait } => {
            let is_id = disk.len() == 16 && disk.bytes().all(|byte| byte.is_ascii_hexdigit());
            let name = if is_id { disk } else { absolute(Path::new(&disk))? };
            let before = own_disks(client).await?;
            let advice = disks::find(&before.disks, &name).map(|disk| advice_after_removal(global, &before, disk));
            let leaving = change(client, Change::Remove(name), force).await?;
            if no_wait {
                return print(encoding, &leaving, &format!("{} is leaving; see `ctl disks ls`", leaving.folder));
            }
            let after = wait_for_removal(client, encoding, &leaving).await?;
            for disk in after.disks.iter().filter(|disk| !disks::is_readable(disk)) {
                output::note(format_args!("Warning: {} is {}; see `ctl health`", disk.folder, disks::state_text(disk)));
            }
            let advice = advice.unwrap_or_default();
            print(encoding, &leaving, &format!("the peer stores no blocks in {} any more{advice}", leaving.folder))
        }
        DisksCommand::MoveIndex { folder, force } => {
            let moving = change(client, Change::MoveIndex(prepare(global, client, &folder).await?), force).await?;
            let index = wait_for_index(client, encoding).await?.index.unwrap_or_default();
            if Path::new(&index.folder) != Path::new(&moving.folder) {
                let why =
                    if index.move_error.is_empty() { "the peer has restarted; try again" } else { &index.move_error };
                return Err(Failure::local("moving the index", why));
            }
            print(encoding, &moving, &format!("the index is in {}", moving.folder))
        }
        DisksCommand::DropInherited => {
            let reply = change(client, Change::DropInherited(true), false).await?;
            print(encoding, &reply, "the inherited blocks are garbage now; `ctl ipfs gc` frees their space")
        }
    }
}

fn advice_after_removal(global: &Global, peer: &PeerDisks, disk: &DataDisk) -> String {
    match other_use(global, peer, disk) {
        Some(other) => format!("; do not pull its disk, which also has {other}"),
        None if disk.state() == State::Working => "; you can pull its disk".to_owned(),
        None => "; you can pull its disk, but its data has not been erased".to_owned(),
    }
}

/// What else the peer needs on the file system of a disk.
fn other_use(global: &Global, peer: &PeerDisks, disk: &DataDisk) -> Option<String> {
    if !disks::is_readable(disk) {
        return None;
    }
    let device_of = |folder: &Path| folder.metadata().ok().map(|found| found.dev());
    let device = device_of(Path::new(&disk.folder));
    let own = super::config::folder(global).ok().filter(|folder| device.is_some() && device_of(folder) == device);
    let index = peer.index.as_ref().filter(|_| disk.has_index);
    own.map(|folder| format!("the peer's folder {}", folder.display()))
        .or(disks::siblings(&peer.disks, disk).first().map(|other| format!("the blocks in {}", other.folder)))
        .or(index.map(|index| format!("the index in {} (see `ctl disks move-index`)", index.folder)))
}

fn absolute(folder: &Path) -> Outcome<String> {
    let failed = |why: &dyn std::fmt::Display| Failure::local("reading the folder", why);
    let path = data_folder::absolute(folder).map_err(|error| failed(&error))?;
    path.into_os_string().into_string().map_err(|_| failed(&"the path must be UTF-8"))
}

/// Chooses the folder on a disk, and lets the user of the peer write to it. The peer checks the rest.
async fn prepare(global: &Global, client: &Client, given: &Path) -> Outcome<String> {
    let given = absolute(given)?;
    // The disk of a listed folder may be unmounted or broken, so that folder is not touched.
    if let Ok(listed) = disks::find(&own_disks(client).await?.disks, &given) {
        return Ok(listed.folder.clone());
    }
    if super::config::args_of_local_peer(global)?.is_none() {
        return Ok(given);
    }
    let folder = data_folder::choose(Path::new(&given)).map_err(|error| Failure::local("reading the folder", error))?;
    give_to_peer(global, &folder)?;
    absolute(&folder)
}

async fn change(client: &Client, change: Change, force: bool) -> Outcome<DiskChangeReply> {
    Ok(client.cluster().change_disks(DiskChange { change: Some(change), force }).await?.into_inner())
}

fn print(encoding: Encoding, reply: &DiskChangeReply, text: &str) -> Outcome {
    match encoding {
        Encoding::Json => output::print_json(&json!({ "folder": reply.folder, "id": reply.id })),
        Encoding::Text => output::print(&format!("{text}\n")),
    }
}

async fn own_disks(client: &Client) -> Outcome<PeerDisks> {
    let peers = client.cluster().disks(DisksRequest { local: true }).await?.into_inner().peers;
    Ok(peers.into_iter().next().unwrap_or_default())
}

/// Waits for an answer of a running node.
async fn poll(client: &Client) -> Outcome<PeerDisks> {
    let began = Instant::now();
    loop {
        let peer = own_disks(client).await;
        let is_moving = |peer: &PeerDisks| peer.index.as_ref().is_some_and(|index| !index.moving_to.is_empty());
        let why = match peer {
            Ok(peer) if is_moving(&peer) || peer.disks.iter().any(|disk| !disk.id.is_empty()) => return Ok(peer),
            Ok(peer) => peer.disks.first().map_or(peer.error, |disk| disk.cause.clone()),
            Err(failure) => failure.to_string(),
        };
        if began.elapsed() >= MAX_SILENCE {
            return Err(Failure::local("waiting for the peer", format!("{why}; see `ctl disks ls`")));
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn wait_for_index(client: &Client, encoding: Encoding) -> Outcome<PeerDisks> {
    let mut is_announced = false;
    loop {
        let peer = poll(client).await?;
        let Some(index) = peer.index.as_ref().filter(|index| !index.moving_to.is_empty()) else { return Ok(peer) };
        if encoding == Encoding::Text && !std::mem::replace(&mut is_announced, true) {
            output::note(format_args!("moving the index to {}", index.moving_to));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the disks that stay.
async fn wait_for_removal(client: &Client, encoding: Encoding, leaving: &DiskChangeReply) -> Outcome<PeerDisks> {
    let failed = |why: String| Err(Failure::local(format!("removing {}", leaving.folder), why));
    let bar = progress::bytes(encoding, Some(0));
    let mut moved_at = Instant::now();
    let mut left_bytes = u64::MAX;
    loop {
        let peer = poll(client).await?;
        let has_node = peer.disks.iter().any(|disk| !disk.id.is_empty());
        match peer.disks.iter().find(|disk| disk.id == leaving.id && !disk.id.is_empty()) {
            None if has_node => {
                bar.finish_and_clear();
                return Ok(peer);
            }
            None => {}
            Some(disk) if !disk.is_leaving => return failed("somebody has cancelled the removal".to_owned()),
            Some(disk) => {
                bar.set_length(bar.length().unwrap_or(0).max(disk.used_bytes));
                bar.set_position(bar.length().unwrap_or(0) - disk.used_bytes);
                let obstacle = if disks::is_readable(disk) { &disk.obstacle } else { disks::state_text(disk) };
                if std::mem::replace(&mut left_bytes, disk.used_bytes) != disk.used_bytes || obstacle.is_empty() {
                    moved_at = Instant::now();
                } else if moved_at.elapsed() >= MAX_STANDSTILL {
                    return failed(format!(
                        "not done yet ({obstacle}); do not pull the disk; the peer keeps trying, see `ctl disks ls`"
                    ));
                }
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}
