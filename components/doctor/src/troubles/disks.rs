//! Finds problems of single disks of a peer that has several. Contains only pure functions.

use pinfold_common::machine::terminal::shell_word;
use pinfold_common::model::content_backups::new_disk_command;
use pinfold_common::size::size_text;
use pinfold_proto::connector::NodeSettingsReply;
use pinfold_proto::types::data_disk::State;
use pinfold_proto::types::{DataDisk, DiskIndex};

use crate::finding::{Finding, Severity, sentence};

/// The disk of the index is reported if less than this part of it is free, and less than this size.
const INDEX_SPARE_DIVISOR: u64 = 10;
const INDEX_SPARE_BYTES: u64 = 2 << 30;

pub fn findings(name: &str, node: &NodeSettingsReply) -> Vec<Finding> {
    let of_disk =
        |disk: &DataDisk| Some(failure(name, disk).or_else(|| stuck_removal(name, disk))?.with_subject(&disk.folder));
    let of_index = node.index.iter().flat_map(|index| [index_space(name, index), index_move(name, index)]).flatten();
    node.disks.iter().filter_map(of_disk).chain(of_index).collect()
}

fn failure(name: &str, disk: &DataDisk) -> Option<Finding> {
    let DataDisk { folder, cause, .. } = disk;
    let what = match disk.state() {
        State::Unknown | State::Working => return None,
        State::ReadOnly => format!("takes no writes: {cause}"),
        State::Failed => format!("has failed: {cause}"),
        State::Hanging => "hangs".to_owned(),
        State::Absent => "is absent".to_owned(),
        State::Foreign => format!("cannot be used: {cause}"),
    };
    let what = format!("On {name}, the disk with {folder} {what}.");
    let effect = match disk.state() {
        _ if disk.used_bytes == 0 => "It needs nothing from this one.".to_owned(),
        State::ReadOnly if disk.obstacle.is_empty() => "It copies the blocks of this one to them.".to_owned(),
        State::ReadOnly => format!("It cannot copy all blocks of this one to them: {}", sentence(&disk.obstacle)),
        _ if disk.grace_left_seconds > 0 => {
            "After repin.grace, it fetches the blocks of this one from other peers.".to_owned()
        }
        State::Unknown | State::Working | State::Failed | State::Hanging | State::Absent | State::Foreign => {
            "It fetches the blocks of this one from other peers. Pins that do not fit move to other peers.".to_owned()
        }
    };
    let why = format!("The peer goes on with its other disks. {effect}");

    let (replace, remove) = (new_disk_command(folder), format!("ctl disks rm {}", shell_word(folder)));
    let finding = if matches!(disk.state(), State::Absent | State::Foreign) {
        let action = format!(
            "Mount the right disk; the peer then uses it by itself. For a new disk, run `{replace}` on {name}. To do without it, run `{remove}` there."
        );
        Finding::new(Severity::Failure, "absent-disk", what, why, action)
    } else {
        let action = format!(
            "Look for the cause with `dmesg` on {name}. The peer uses the disk again when it works. If it is broken, run \
             `{remove}` there, which says when it can be pulled, and add a new one with `ctl disks add`."
        );
        Finding::new(Severity::Failure, "failed-disk", what, why, action)
    };
    Some(finding.with_command("ctl disks ls"))
}

fn stuck_removal(name: &str, disk: &DataDisk) -> Option<Finding> {
    let finding = Finding::new(
        Severity::Risk,
        "disk-removal",
        format!("On {name}, the disk with {} cannot be emptied: {}.", disk.folder, disk.obstacle),
        "It still has blocks, so it must not be pulled.",
        format!("Remove the cause. To keep the disk, run `ctl disks add {}` on {name}.", shell_word(&disk.folder)),
    );
    (disk.is_leaving && !disk.obstacle.is_empty()).then(|| finding.with_command("ctl disks ls"))
}

fn index_space(name: &str, index: &DiskIndex) -> Option<Finding> {
    let finding = Finding::new(
        Severity::Risk,
        "index-space",
        format!("On {name}, the disk with the index, {}, has only {} left.", index.folder, size_text(index.free_bytes)),
        "When it is full, the peer stores nothing on any of its disks.",
        format!("Free space there, or run `ctl disks move-index <folder>` on {name}."),
    );
    let spare_bytes = INDEX_SPARE_BYTES.min(index.file_system_bytes / INDEX_SPARE_DIVISOR);
    (index.free_bytes < spare_bytes).then(|| finding.with_command("ctl disks ls"))
}

fn index_move(name: &str, index: &DiskIndex) -> Option<Finding> {
    let finding = Finding::new(
        Severity::Advice,
        "index-move",
        format!("On {name}, the index has stayed in {}: {}.", index.folder, index.move_error),
        "If the disk with the index fails, the peer stops storing and serving until the index is rebuilt.",
        format!("Run `ctl disks move-index <folder>` on {name}."),
    );
    (!index.move_error.is_empty()).then(|| finding.with_command("ctl disks ls"))
}
