//! Prints lists item by item: as text, as JSON, or as a table.

use pinfold_common::formats::json::PinSource;
use pinfold_common::ids;
use pinfold_common::model::phrases::{owners, pin_size};
use pinfold_common::model::pin::label;
use pinfold_common::model::privacy::is_private;
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::time::Timestamp;
use pinfold_proto::types::PinOptions;
use pinfold_proto::types::departure::Phase;
use pinfold_proto::{api, types};

use super::table::{Cell, Table, Tone};
use super::{Style, count, print_peer, print_pin_as_versions, print_status, size_text, style};
use crate::cli::Encoding;
use crate::client::Outcome;

/// A list of any kind of items.
pub struct List(Option<Table>);

impl List {
    pub fn new(encoding: Encoding, titles: &'static [&'static str]) -> List {
        List((encoding == Encoding::Text && style() == Style::Tables).then(|| Table::new(titles)))
    }

    /// Adds a row with these cells to the table. If the list is not a table, calls `print` instead.
    pub fn add(&mut self, cells: impl FnOnce() -> Outcome<Vec<Cell>>, print: impl FnOnce() -> Outcome) -> Outcome {
        match &mut self.0 {
            Some(table) => table.add(cells()?),
            None => print(),
        }
    }

    /// Prints the rows of the table that have not been printed yet.
    pub fn finish(self) -> Outcome {
        self.0.map_or(Ok(()), Table::finish)
    }
}

/// A list of pins, without their status.
pub struct Pins {
    encoding: Encoding,
    list: List,
}

impl Pins {
    pub fn new(encoding: Encoding) -> Pins {
        Pins {
            encoding,
            list: List::new(encoding, &["CID", "COPIES", "SIZE", "NAME", "OWNERS", "EXPIRES (UTC)", "ADDED (UTC)"]),
        }
    }

    pub fn add(&mut self, pin: types::Pin) -> Outcome {
        self.add_as_versions(pin, &[])
    }

    /// Adds a pin that is these versions of names, such as `photos@2`.
    pub fn add_as_versions(&mut self, pin: types::Pin, versions: &[String]) -> Outcome {
        match &mut self.list.0 {
            Some(table) => table.add(pin_cells(&pin, versions)?),
            None => print_pin_as_versions(self.encoding, pin, PinSource::State, versions),
        }
    }

    pub fn finish(self) -> Outcome {
        self.list.finish()
    }
}

fn pin_cells(pin: &types::Pin, versions: &[String]) -> Outcome<Vec<Cell>> {
    let nothing = PinOptions::default();
    let options = pin.options.as_ref().unwrap_or(&nothing);
    let day = |time: Timestamp| time.to_string().split('T').next().unwrap_or_default().to_owned();
    let expires = match options.expire_at_seconds {
        0 => "never".to_owned(),
        seconds => day(Timestamp::from_seconds(seconds)),
    };
    let added = pin.timestamp.map(Timestamp::from).filter(|time| !time.is_unset()).map(day).unwrap_or_default();
    let wanted = match (options.replication_factor_min, pin.allocations.len()) {
        (-1, _) | (_, 0) => "all peers".to_owned(),
        (_, peers) => count(peers, "copy"),
    };
    let name = if versions.is_empty() { label(pin).to_owned() } else { versions.join(", ") };
    let name = if is_private(pin) { format!("[private] {name}") } else { name };
    Ok(vec![
        ids::cid_from_bytes(&pin.cid)?.into(),
        wanted.into(),
        pin_size(pin).into(),
        name.into(),
        owners(pin).into(),
        expires.into(),
        added.into(),
    ])
}

/// A list of pins with their status on each peer.
pub struct Statuses {
    encoding: Encoding,
    list: List,
}

impl Statuses {
    pub fn new(encoding: Encoding) -> Statuses {
        Statuses { encoding, list: List::new(encoding, &["CID", "COPIES", "STATUS", "NAME"]) }
    }

    pub fn add(&mut self, info: &api::GlobalPinInfo) -> Outcome {
        let encoding = self.encoding;
        self.list.add(|| status_cells(info), || print_status(encoding, info))
    }

    pub fn finish(self) -> Outcome {
        self.list.finish()
    }
}

fn status_cells(info: &api::GlobalPinInfo) -> Outcome<Vec<Cell>> {
    let with_status = info.peers.iter().map(|peer| (peer, TrackerStatus::from_proto(peer.status)));
    let concerned: Vec<_> = with_status.filter(|(_, status)| *status != TrackerStatus::Remote).collect();
    let pinned = concerned.iter().filter(|(_, status)| *status == TrackerStatus::Pinned).count();
    // Show the worst status: a failure is more important than work in progress.
    let worst = concerned.iter().max_by_key(|(_, status)| tone(*status));
    let cell = match worst {
        None => Cell::from("unpinned"),
        Some((peer, status)) => {
            let place = match tone(*status) {
                Tone::Good | Tone::Neutral => String::new(),
                Tone::Busy | Tone::Bad if peer.error.is_empty() => format!(" on {}", peer.peername),
                Tone::Busy | Tone::Bad => format!(" on {}: {}", peer.peername, peer.error),
            };
            Cell::new(format!("{status}{place}"), tone(*status))
        }
    };
    let name = if info.name.is_empty() { &info.file_name } else { &info.name };
    Ok(vec![ids::cid_from_bytes(&info.cid)?.into(), count(pinned, "copy").into(), cell, name.into()])
}

fn tone(status: TrackerStatus) -> Tone {
    match status {
        TrackerStatus::Undefined | TrackerStatus::Remote | TrackerStatus::Unpinned | TrackerStatus::Sharded => {
            Tone::Neutral
        }
        TrackerStatus::Pinned => Tone::Good,
        TrackerStatus::Pinning
        | TrackerStatus::Unpinning
        | TrackerStatus::PinQueued
        | TrackerStatus::UnpinQueued
        | TrackerStatus::UnexpectedlyUnpinned => Tone::Busy,
        TrackerStatus::ClusterError | TrackerStatus::PinError | TrackerStatus::UnpinError => Tone::Bad,
    }
}

/// A list of the cluster's peers.
pub struct Peers {
    encoding: Encoding,
    list: List,
    /// Why peers do not work. These texts are too long for a table, so they follow it.
    reasons: Vec<String>,
}

impl Peers {
    pub fn new(encoding: Encoding) -> Peers {
        Peers {
            encoding,
            list: List::new(encoding, &["ID", "NAME", "STATE", "DISK", "ZONE", "ROLE", "VERSION"]),
            reasons: Vec::new(),
        }
    }

    pub fn add(&mut self, peer: &api::PeerId) -> Outcome {
        let encoding = self.encoding;
        let ipfs_error = peer.ipfs.as_ref().map(|ipfs| ipfs.error.as_str()).unwrap_or_default();
        let reason = if peer.error.is_empty() { ipfs_error } else { &peer.error };
        if self.list.0.is_some() && !reason.is_empty() {
            self.reasons.push(format!("{}: {reason}\n", peer.peername));
        }
        self.list.add(|| peer_cells(peer), || print_peer(encoding, peer))
    }

    pub fn finish(self) -> Outcome {
        self.list.finish()?;
        super::print(&self.reasons.concat())
    }
}

fn peer_cells(peer: &api::PeerId) -> Outcome<Vec<Cell>> {
    let ipfs_error = peer.ipfs.as_ref().map(|ipfs| ipfs.error.as_str()).unwrap_or_default();
    let state = match (peer.error.as_str(), ipfs_error, &peer.departure) {
        ("", "", None) => Cell::new("ready", Tone::Good),
        ("", "", Some(departure)) if departure.removing => Cell::new("being removed", Tone::Busy),
        ("", "", Some(departure)) if departure.phase() == Phase::Drained => Cell::new("drained", Tone::Good),
        ("", "", Some(_)) => Cell::new("draining", Tone::Busy),
        ("", _, _) => Cell::new("IPFS down", Tone::Bad),
        _ => Cell::new("no answer", Tone::Bad),
    };
    let id = ids::peer_from_bytes(&peer.id)?;
    Ok(vec![
        id.into(),
        (&peer.peername).into(),
        state,
        disk_cell(peer.disk, peer.witness),
        (if peer.zone.is_empty() { "-" } else { &peer.zone }).into(),
        (&peer.role).into(),
        (&peer.version).into(),
    ])
}

pub fn disk_text(disk: Option<types::Disk>, is_witness: bool) -> String {
    let Some(disk) = disk else {
        let text = if is_witness { "witness" } else { "unknown" };
        return text.to_owned();
    };
    let full = if disk.full { ", full" } else { "" };
    format!("{} of {}{full}", size_text(disk.used_bytes), size_text(disk.capacity_bytes))
}

pub fn disk_cell(disk: Option<types::Disk>, is_witness: bool) -> Cell {
    let tone = if disk.is_some_and(|disk| disk.full) { Tone::Bad } else { Tone::Neutral };
    Cell::new(disk_text(disk, is_witness), tone)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_counted_and_failures_shown_first() {
        let peer = |name: &str, status: TrackerStatus, error: &str| api::PeerStatus {
            peername: name.to_owned(),
            status: status.to_proto().into(),
            error: error.to_owned(),
            ..api::PeerStatus::default()
        };
        let info = api::GlobalPinInfo {
            cid: ids::parse_cid("bafkqaaa").unwrap().to_bytes(),
            peers: vec![
                peer("p0", TrackerStatus::Pinned, ""),
                peer("p1", TrackerStatus::PinError, "no providers"),
                peer("p2", TrackerStatus::Pinning, ""),
                peer("p3", TrackerStatus::Remote, ""),
            ],
            ..api::GlobalPinInfo::default()
        };
        let cells = format!("{:?}", status_cells(&info).unwrap());
        assert!(cells.contains("\"1 copy\"") && cells.contains("pin_error on p1: no providers"), "{cells}");
    }
}
