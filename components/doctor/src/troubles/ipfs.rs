//! Finds problems in the settings of this peer's IPFS node. Contains only pure functions.

use std::time::Duration;

use pinfold_common::model::content_backups::new_disk_command;
use pinfold_common::model::phrases::count;
use pinfold_common::model::reservation::id_text;
use pinfold_common::size::size_text;
use pinfold_common::time::Timestamp;
use pinfold_proto::connector::{GcMode, NodeSettingsReply};

use crate::finding::{Finding, Severity, in_words, list};

/// Kubo's storage limit is reported as too low if the free disk space exceeds the space left below the limit by this
/// factor.
const MUCH_LARGER: u64 = 4;
/// From this share of the storage limit on, kept uploads are in danger.
const NEARLY_FULL_PERCENT: u64 = 75;
/// Kind of the finding that an IPFS node will soon be full.
pub const INHERITED: &str = "inherited";
pub const NEARLY_FULL: &str = "nearly-full";
/// From this share of its space on, a peer is reported as nearly full.
const WARNING_PERCENT: u64 = 85;
/// Time for which an emptied block store is reported.
const EMPTIED_NOTICE_SECONDS: u64 = 7 * 24 * 3600;

/// `members` is the number of peers in the cluster, and `now` the Unix time.
pub fn settings(name: &str, node: &NodeSettingsReply, members: u64, now: i64) -> Vec<Finding> {
    [
        absent_disk(name, node),
        failed_disk(name, node),
        nearly_full(name, node),
        emptied_store(name, node, now),
        remains(name, node),
        inherited(name, node),
        garbage_collection(name, node),
        manual_collection(name, node),
        unpinned(name, node),
        unpinned_lost(name, node),
        unpinned_displaced(name, node),
        storage(name, node),
        connections(name, node, members),
    ]
    .into_iter()
    .flatten()
    .chain(super::disks::findings(name, node))
    .collect()
}

fn absent_disk(name: &str, node: &NodeSettingsReply) -> Option<Finding> {
    let folder = &node.absent_folder;
    if folder.is_empty() {
        return None;
    }
    Some(Finding::new(
        Severity::Failure,
        "absent-disk",
        format!("{folder} on {name} has held blocks, and is now empty."),
        "Its disk is probably not mounted. The peer votes, but stores nothing, so that it does not fill another disk.",
        format!(
            "Mount the disk; the peer then continues by itself. If the disk is new, run `{}` on {name}.",
            new_disk_command(folder)
        ),
    ).with_command("ctl health ready"))
}

fn failed_disk(name: &str, node: &NodeSettingsReply) -> Option<Finding> {
    if node.disk_failure.is_empty() {
        return None;
    }
    let replacing = match node.backend.as_str() {
        "kubo" => "start Kubo with a new repository",
        _ => "mount a new one in its place, and run the `ctl new-disk` command that `ctl doctor` then prints",
    };
    Some(Finding::new(
        Severity::Failure,
        "failed-disk",
        format!("On {name}, {}.", node.disk_failure),
        "The peer stores nothing, and deletes nothing. Other peers replace its copies after repin.ipfs_down_after, unless \
         it is in maintenance.",
        format!(
            "Look for the cause with `dmesg` on {name}. The peer continues by itself when the disk works again. If it is \
             broken, run `ctl peers drain` for this peer, which saves what can still be read. When `ctl health --without` \
             for this peer finds no unreadable pins, unmount the disk, {replacing}. Then run `ctl peers undrain`."
        ),
    ).with_command("dmesg"))
}

/// The cache counts as free space.
fn nearly_full(name: &str, node: &NodeSettingsReply) -> Option<Finding> {
    let on_disk =
        if node.disk_free_bytes == 0 { u64::MAX } else { node.repo_size_bytes.saturating_add(node.disk_free_bytes) };
    let capacity = node.storage_max_bytes.min(on_disk);
    let used = node.repo_size_bytes.saturating_sub(node.garbage_bytes);
    let finding = Finding::new(
        Severity::Advice,
        NEARLY_FULL,
        format!("{name} uses more than {WARNING_PERCENT} % of its space."),
        "When it is full, it gets no new pins, and cannot replace the copies of another peer.",
        "Add space, or remove pins.",
    );
    (capacity > 0 && used > capacity / 100 * WARNING_PERCENT).then(|| finding.with_command("ctl usage"))
}

fn emptied_store(name: &str, node: &NodeSettingsReply, now: i64) -> Option<Finding> {
    if node.emptied_seconds == 0 || now.abs_diff(node.emptied_seconds) > EMPTIED_NOTICE_SECONDS {
        return None;
    }
    Some(Finding::new(
        Severity::Advice,
        "emptied-store",
        format!(
            "The block store of {name} was empty at {}, although it had held blocks.",
            Timestamp::from_seconds(node.emptied_seconds)
        ),
        "The peer has begun a new store, and refills it from the other peers. Content that only it had is lost.",
        "If you did not expect this, check the disk of that peer.",
    ))
}

fn remains(name: &str, node: &NodeSettingsReply) -> Option<Finding> {
    if node.remains.is_empty() {
        return None;
    }
    Some(Finding::new(
        Severity::Advice,
        "damaged-index",
        format!("{name} has rebuilt a damaged index, and keeps what it could not read in {}.", list(&node.remains)),
        "Its disk may be failing. While a pin lacks a block, each scrub looks there again.",
        "Check the disk. When `ctl health` shows no lost pins, you can delete what is kept.",
    ))
}

fn inherited(name: &str, node: &NodeSettingsReply) -> Option<Finding> {
    let size = size_text(node.inherited_bytes);
    let finding = Finding::new(
        Severity::Advice,
        INHERITED,
        format!("{name} collects no garbage ({size}), because it has the disks of an earlier peer; see `ctl doctor`."),
        "The list of that peer's pins was lost with its index, so the garbage may contain only copies.",
        format!(
            "Pin what you want to keep. When `ctl health` shows no lost pins, run `ctl disks drop-inherited` on {name}."
        ),
    );
    (node.inherited_bytes > 0).then_some(finding)
}

fn garbage_collection(name: &str, node: &NodeSettingsReply) -> Option<Finding> {
    (node.gc_mode() == GcMode::Automatic).then(|| {
        Finding::new(
            Severity::Risk,
            "ipfs-gc",
            format!("The IPFS node of {name} collects garbage automatically."),
            "The node may remove uploaded blocks before they are pinned, so each upload must wait for its pin.",
            "Start Kubo without --enable-gc, and run `ctl ipfs gc` when you need space.",
        )
        .with_command("ipfs daemon")
    })
}

fn manual_collection(name: &str, node: &NodeSettingsReply) -> Option<Finding> {
    if !node.collects_only_on_request {
        return None;
    }
    let garbage = size_text(node.garbage_bytes);
    Some(Finding::new(
        Severity::Advice,
        "manual-collection",
        format!("{name} frees space only when somebody runs `ctl ipfs gc`."),
        format!(
            "The content of removed pins stays on its disk, and its IPFS gateway serves it. At present, that is \
             {garbage}."
        ),
        "Set ipfs.embedded.collect_automatically to true, and restart the peer. Removed content then goes after 7 days.",
    ).with_command("ctl config set ipfs.embedded.collect_automatically true"))
}

fn unpinned(name: &str, node: &NodeSettingsReply) -> Option<Finding> {
    let content = node.unpinned.filter(|content| content.kept_bytes + content.expiring_bytes > 0)?;
    let is_nearly_full =
        node.repo_size_bytes.saturating_sub(node.garbage_bytes) > node.storage_max_bytes / 100 * NEARLY_FULL_PERCENT;
    let when = match content.seconds_left {
        Some(_) if is_nearly_full && content.kept_bytes > 0 => {
            "The peer is nearly full: it will refuse uploads, and give up this content for a pin that finds no other room."
                .to_owned()
        }
        None => "It goes when somebody runs `ctl ipfs gc`.".to_owned(),
        Some(_) if content.expiring_bytes == 0 => {
            "It goes when somebody runs `ctl ipfs gc`, or when a pin finds no other room.".to_owned()
        }
        Some(seconds) => format!(
            "Its oldest part goes in {}, or earlier if space is short.",
            in_words(Duration::from_secs(seconds))
        ),
    };
    let size = size_text(content.kept_bytes + content.expiring_bytes);
    Some(Finding::new(
        Severity::Advice,
        "unpinned",
        format!("{name} has {size} that was uploaded without a pin. {when}"),
        "Such content is neither repaired nor backed up.",
        "If you need it, pin its root with `ctl pin add`. `ctl uploads ls` lists the roots.",
    ))
}

fn unpinned_lost(name: &str, node: &NodeSettingsReply) -> Option<Finding> {
    let content = node.unpinned.filter(|content| content.damaged > 0)?;
    let ending = match content.damaged_upload {
        0 => "ctl ipfs gc".to_owned(),
        id => format!("ctl uploads rm {}", id_text(id)),
    };
    Some(Finding::new(
        Severity::Risk,
        "unpinned-lost",
        format!("{name} has damaged or lost blocks of {} without a pin.", count(content.damaged, "upload")),
        "Such content is neither repaired nor backed up. Its disk may be failing.",
        format!("Find the content with `ctl uploads ls` and upload it again, or give it up with `{ending}`."),
    ))
}

fn unpinned_displaced(name: &str, node: &NodeSettingsReply) -> Option<Finding> {
    let content = node.unpinned.filter(|content| content.displaced_bytes > 0)?;
    let time = Timestamp::from_seconds(content.displaced_seconds);
    Some(Finding::new(
        Severity::Advice,
        "unpinned-displaced",
        format!("{name} has given up {} without a pin, last at {time}.", size_text(content.displaced_bytes)),
        "A pin could not get its minimum number of copies otherwise. The oldest uploads went first.",
        "Add space. If you need such content, upload it again with a pin.",
    ))
}

fn storage(name: &str, node: &NodeSettingsReply) -> Option<Finding> {
    let NodeSettingsReply { repo_size_bytes, storage_max_bytes, disk_free_bytes, .. } = *node;
    // The embedded node needs no check, because it derives its limit from the free space.
    if node.backend != "kubo" || storage_max_bytes == 0 || disk_free_bytes == 0 {
        return None;
    }
    let left = storage_max_bytes.saturating_sub(repo_size_bytes);
    let (what, why) = if left > disk_free_bytes {
        (
            format!(
                "Kubo on {name} may use {} more, but its disk has only {} left.",
                size_text(left),
                size_text(disk_free_bytes)
            ),
            "Kubo does not stop storing blocks before the disk is full.",
        )
    } else if left < disk_free_bytes / MUCH_LARGER {
        (
            format!(
                "Kubo on {name} may use only {} more, although its disk has {} left.",
                size_text(left),
                size_text(disk_free_bytes)
            ),
            "When Kubo reaches its limit, the peer gets no new pins.",
        )
    } else {
        return None;
    };
    let suggestion = (repo_size_bytes + disk_free_bytes) / 10 * 9 / 1_000_000_000;
    let action = match suggestion {
        0 => "Give Kubo a larger disk.".to_owned(),
        gigabytes => format!("On that machine, run `ipfs config Datastore.StorageMax {gigabytes}GB` and restart Kubo."),
    };
    Some(Finding::new(Severity::Advice, "ipfs-storage", what, why, action))
}

/// Checks how many connections Kubo keeps. Above its limit, Kubo may also close connections to other IPFS nodes of the
/// cluster.
fn connections(name: &str, node: &NodeSettingsReply, members: u64) -> Option<Finding> {
    let maximum = node.max_connections;
    let is_reached = node.connections >= maximum;
    if maximum == 0 || !is_reached && maximum > members * 2 {
        return None;
    }
    Some(Finding::new(
        Severity::Advice,
        "ipfs-connections",
        format!("Kubo on {name} keeps at most {maximum} connections, and has {}.", node.connections),
        "Kubo closes connections above this limit, so it finds and fetches content more slowly.",
        "On that machine, run `ipfs config --json Swarm.ConnMgr.HighWater 900` and restart Kubo. `ctl ipfs peering` \
         protects the connections between the IPFS nodes of the cluster.",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GB: u64 = 1_000_000_000;

    fn kubo() -> NodeSettingsReply {
        NodeSettingsReply {
            backend: "kubo".to_owned(),
            gc_mode: GcMode::OnRequest.into(),
            repo_size_bytes: 10 * GB,
            storage_max_bytes: 90 * GB,
            disk_free_bytes: 90 * GB,
            connections: 20,
            max_connections: 96,
            ..NodeSettingsReply::default()
        }
    }

    fn kinds(node: &NodeSettingsReply) -> Vec<String> {
        settings("a", node, 3, 0).into_iter().map(|finding| finding.kind).collect()
    }

    #[test]
    fn unsuitable_settings_of_kubo_are_found() {
        assert!(kinds(&kubo()).is_empty());
        assert_eq!(kinds(&NodeSettingsReply { gc_mode: GcMode::Automatic.into(), ..kubo() }), ["ipfs-gc"]);
        assert_eq!(kinds(&NodeSettingsReply { connections: 96, ..kubo() }), ["ipfs-connections"]);
        assert_eq!(kinds(&NodeSettingsReply { connections: 2, max_connections: 5, ..kubo() }), ["ipfs-connections"]);
        assert!(kinds(&NodeSettingsReply { max_connections: 0, ..kubo() }).is_empty());
    }

    #[test]
    fn automatic_collection_is_suggested() {
        let manual = NodeSettingsReply {
            backend: "embedded".to_owned(),
            collects_only_on_request: true,
            garbage_bytes: 3 * GB,
            ..kubo()
        };
        let found = settings("a", &manual, 3, 0);
        assert!(found[0].why.contains("3.0 GB") && found[0].action.contains("collect_automatically"), "{found:?}");
    }

    #[test]
    fn the_storage_limit_of_kubo_must_fit_the_disk() {
        let limited = |storage_max_bytes| NodeSettingsReply { storage_max_bytes, ..kubo() };
        let found = settings("a", &limited(12 * GB), 3, 0);
        assert!(found[0].what.contains("only 2.0 GB more") && found[0].action.contains("StorageMax 90GB"), "{found:?}");
        assert!(settings("a", &limited(500 * GB), 3, 0)[0].why.contains("disk is full"));
        assert!(kinds(&NodeSettingsReply { disk_free_bytes: 0, ..limited(500 * GB) }).is_empty());
        assert!(kinds(&NodeSettingsReply { backend: "embedded".to_owned(), ..limited(500 * GB) }).is_empty());
    }
}
