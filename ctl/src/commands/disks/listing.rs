//! Prints the disks of the peers.

use pinfold_common::ids::peer_from_bytes;
use pinfold_common::model::disks::{remarks, state_name, state_text};
use pinfold_common::model::phrases::relative_text;
use pinfold_common::size::size_text;
use pinfold_common::time::Timestamp;
use pinfold_proto::api::PeerDisks;
use pinfold_proto::types::data_disk::State;
use pinfold_proto::types::{DataDisk, DiskIndex};
use serde_json::{Value, json};

use crate::cli::Encoding;
use crate::client::{Failure, Outcome};
use crate::output::{self, Cell, Table, Tone};

const TITLES: &[&str] = &["PEER", "DISK", "STATE", "SIZE", "USED", "FREE", "ERRORS", "LAST SCRUB", "DETAILS"];

/// Fails if a peer has not answered.
pub fn print(encoding: Encoding, mut peers: Vec<PeerDisks>) -> Outcome {
    peers.sort_by(|left, right| left.peername.cmp(&right.peername));
    match encoding {
        Encoding::Json => output::print_all_json(&peers.iter().map(peer_json).collect::<Outcome<Vec<_>>>()?)?,
        Encoding::Text => print_table(&peers)?,
    }
    if peers.iter().any(|peer| !peer.error.is_empty()) { Err(Failure::Exit(2)) } else { Ok(()) }
}

fn print_table(peers: &[PeerDisks]) -> Outcome {
    let mut table = Table::new(TITLES);
    for peer in peers {
        let name =
            if peer.peername.is_empty() { peer_from_bytes(&peer.peer_id)?.to_string() } else { peer.peername.clone() };
        let mut rows: Vec<Vec<Cell>> = peer.disks.iter().map(disk_row).collect();
        let is_apart = |index: &&DiskIndex| {
            peer.disks.iter().all(|disk| disk.folder != index.folder) || !index.move_error.is_empty()
        };
        rows.extend(peer.index.iter().filter(is_apart).map(index_row));
        if !peer.error.is_empty() {
            let mut row = vec!["-".into(), Cell::new("error", Tone::Bad)];
            row.extend(std::iter::repeat_with(|| "-".into()).take(TITLES.len() - 4));
            row.push((&peer.error).into());
            rows.push(row);
        }
        for row in rows {
            table.add([(&name).into()].into_iter().chain(row).collect())?;
        }
    }
    table.finish()
}

fn size_if(is_known: bool, bytes: u64) -> Cell {
    if is_known { size_text(bytes).into() } else { "-".into() }
}

fn disk_row(disk: &DataDisk) -> Vec<Cell> {
    let tone = match disk.state() {
        State::Working if disk.is_leaving => Tone::Busy,
        State::Working | State::Unknown => Tone::Neutral,
        State::ReadOnly | State::Failed | State::Hanging | State::Absent | State::Foreign => Tone::Bad,
    };
    let scrubbed = match disk.scrubbed_seconds {
        0 => "-".to_owned(),
        seconds => relative_text(seconds.saturating_sub(Timestamp::now().seconds).saturating_mul(1000).min(-1)),
    };
    vec![
        if disk.folder.is_empty() { "(Kubo)".into() } else { (&disk.folder).into() },
        Cell::new(state_text(disk), tone),
        size_if(disk.size_bytes > 0, disk.size_bytes),
        size_if(disk.state() != State::Unknown, disk.used_bytes),
        size_if(disk.size_bytes > 0, disk.free_bytes),
        disk.errors.to_string().into(),
        scrubbed.into(),
        remarks(disk).into(),
    ]
}

fn index_row(index: &DiskIndex) -> Vec<Cell> {
    let is_known = index.file_system_bytes > 0;
    let details =
        if index.moving_to.is_empty() { index.move_error.clone() } else { format!("moving to {}", index.moving_to) };
    vec![
        (&index.folder).into(),
        "index".into(),
        size_if(is_known, index.file_system_bytes),
        size_if(is_known, index.size_bytes),
        size_if(is_known, index.free_bytes),
        "-".into(),
        "-".into(),
        details.into(),
    ]
}

fn peer_json(peer: &PeerDisks) -> Outcome<Value> {
    let index = peer.index.as_ref().map(|index| {
        json!({
            "folder": index.folder,
            "size_bytes": index.size_bytes,
            "free_bytes": index.free_bytes,
            "moving_to": index.moving_to,
            "move_error": index.move_error,
        })
    });
    Ok(json!({
        "peer": peer_from_bytes(&peer.peer_id)?.to_string(),
        "peername": peer.peername,
        "disks": peer.disks.iter().map(disk_json).collect::<Vec<_>>(),
        "index": index,
        "error": peer.error,
    }))
}

pub fn disk_json(disk: &DataDisk) -> Value {
    json!({
        "id": disk.id,
        "folder": disk.folder,
        "state": state_name(disk.state()),
        "cause": disk.cause,
        "size_bytes": disk.size_bytes,
        "used_bytes": disk.used_bytes,
        "free_bytes": disk.free_bytes,
        "errors": disk.errors,
        "scrubbed": (disk.scrubbed_seconds > 0).then(|| Timestamp::from_seconds(disk.scrubbed_seconds).to_string()),
        "shares_with": disk.shares_with,
        "has_index": disk.has_index,
        "grace_left_seconds": disk.grace_left_seconds,
        "leaving": disk.is_leaving,
        "obstacle": disk.obstacle,
    })
}
