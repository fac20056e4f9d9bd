//! Names and describes the disks of a peer. Contains only pure functions.

use std::path::Path;

use pinfold_proto::types::DataDisk;
use pinfold_proto::types::data_disk::State;

use crate::ids::shorten;
use crate::model::phrases::relative_text;
use crate::size::size_text;
use crate::{Error, Result, disk_label};

/// Why a node with several disks is not ready.
pub const NO_WORKING_DISK: &str = "none of its disks works; see `ctl disks ls`";
/// The folder of the index in that of a peer with several disks, unless the operator chooses another one.
pub const INDEX_FOLDER: &str = "index";

/// Finds a disk by its ID or its folder. If two have had the same folder, that means the one that does not work.
pub fn find<'a>(disks: &'a [DataDisk], name: &str) -> Result<&'a DataDisk> {
    let by_id = disks.iter().find(|disk| disk.id == name && !name.is_empty());
    let in_folder = |folder: &Path| {
        let there = disks.iter().filter(|disk| Path::new(&disk.folder) == folder);
        there.min_by_key(|disk| disk.state() == State::Working)
    };
    let found = by_id.or_else(|| disk_label::variants(Path::new(name)).iter().find_map(|folder| in_folder(folder)));
    found.ok_or_else(|| Error::not_found(format!("the peer has no disk {:?}; see `ctl disks ls`", shorten(name))))
}

pub fn is_readable(disk: &DataDisk) -> bool {
    matches!(disk.state(), State::Working | State::ReadOnly)
}

/// The other folders on the file system of a disk. They fail together with it.
pub fn siblings<'a>(disks: &'a [DataDisk], disk: &DataDisk) -> Vec<&'a DataDisk> {
    let first =
        |disk: &DataDisk| if disk.shares_with.is_empty() { disk.folder.clone() } else { disk.shares_with.clone() };
    let is_sibling = |other: &&DataDisk| other.id != disk.id && is_readable(other) && first(other) == first(disk);
    disks.iter().filter(|_| is_readable(disk)).filter(is_sibling).collect()
}

/// The state without the removal, as programs get it.
pub fn state_name(state: State) -> &'static str {
    match state {
        State::Unknown => "unknown",
        State::Working => "working",
        State::ReadOnly => "read-only",
        State::Failed => "failed",
        State::Hanging => "hanging",
        State::Absent => "absent",
        State::Foreign => "foreign",
    }
}

/// The state for people.
pub fn state_text(disk: &DataDisk) -> &'static str {
    if disk.is_leaving && disk.state() == State::Working { "leaving" } else { state_name(disk.state()) }
}

/// What else people should know about a disk. May be empty.
pub fn remarks(disk: &DataDisk) -> String {
    let mut remarks = vec![disk.cause.clone(), disk.obstacle.clone()];
    if disk.grace_left_seconds > 0 && disk.used_bytes > 0 {
        let when = relative_text(disk.grace_left_seconds.saturating_mul(1000).cast_signed());
        remarks.push(format!("its blocks are fetched again {when}"));
    } else if !is_readable(disk) && disk.used_bytes > 0 {
        remarks.push(format!("{} are not replaced yet, with garbage", size_text(disk.used_bytes)));
    }
    if !disk.shares_with.is_empty() {
        remarks.push(format!("shares its space with {}", disk.shares_with));
    }
    remarks.retain(|remark| !remark.is_empty());
    remarks.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_found_by_its_id_or_its_mount_point() {
        let disk = |id: &str, folder: &str, state: State| DataDisk {
            id: id.to_owned(),
            folder: folder.to_owned(),
            state: state.into(),
            ..DataDisk::default()
        };
        let disks = [
            disk("1", "/mnt/a/pinfold", State::Working),
            disk("2", "/mnt/b", State::Working),
            disk("3", "/mnt/b", State::Absent),
        ];
        let found = ["/mnt/a/", "/mnt/a/pinfold", "/mnt/b", "2", "/mnt", ""]
            .map(|name| find(&disks, name).ok().map(|disk| &disk.id[..]));
        assert_eq!(found, [Some("1"), Some("1"), Some("3"), Some("2"), None, None]);
    }
}
