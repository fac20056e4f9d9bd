//! The commands that need only a target, and no cluster: `ctl backup ls`, `pins`, `verify` and `prune`.

use std::io::IsTerminal as _;

use pinfold_backup::{Keep, Manifest, Progress, Retention, Snapshot};
use pinfold_common::machine::confirmation::{Answer, Confirm, confirm};
use serde_json::json;

use super::lookup::Versions;
use super::{Choice, UNKNOWN_GAPS, failed, gap_pins, note_kept_blocks, note_unfinished, open, versions_for, with_bar};
use crate::cli::Encoding;
use crate::client::{Failure, Outcome};
use crate::output::{self, count, size_text};

/// Number of characters of a cluster ID that a listing shows.
const SHORT_ID_CHARS: usize = 8;

pub async fn ls(encoding: Encoding, target: &str) -> Outcome {
    let (manifests, damaged) = pinfold_backup::snapshots(&open(target).await?).await.map_err(failed)?;
    for file in &damaged {
        output::note(format_args!("{file} is damaged or cannot be read"));
    }
    for manifest in manifests.iter().rev() {
        match encoding {
            Encoding::Json => output::print_json(manifest)?,
            Encoding::Text => output::print(&manifest_line(manifest))?,
        }
    }
    Ok(())
}

fn manifest_line(manifest: &Manifest) -> String {
    let state = if manifest.is_complete() {
        "complete".to_owned()
    } else {
        format!("lacks {}", count(manifest.missing_blocks, "block"))
    };
    let keys = match (manifest.names, manifest.with_keys) {
        (0, _) => String::new(),
        (names, true) => format!(" | {} | with keys", count(names, "name")),
        (names, false) => format!(" | {} | without keys", count(names, "name")),
    };
    let cluster: String = manifest.cluster_id.chars().take(SHORT_ID_CHARS).collect();
    let pins = count(manifest.pins, "pin");
    let size = size_text(manifest.size);
    format!("{} | {pins} | {size} | {state} | cluster {cluster}{keys}\n", manifest.name)
}

pub async fn pins(encoding: Encoding, choice: &Choice) -> Outcome {
    let (target, manifest) = choice.open().await?;
    let mut snapshot = Snapshot::fetch(&target, manifest).await.map_err(failed)?;
    let mut list = output::Pins::new(encoding);
    let versions = Versions::of(&snapshot);
    for pin in snapshot.pins().map_err(failed)? {
        let pin = pin.map_err(failed)?;
        let of_pin = versions.with_cid(&pin.cid);
        list.add_as_versions(pin.into(), of_pin)?;
    }
    list.finish()
}

pub async fn verify(encoding: Encoding, choice: &Choice, repair: bool) -> Outcome {
    let (target, manifest) = choice.open().await?;
    let name = manifest.name.clone();
    let pins = manifest.pins;
    let progress = Progress::default();
    let verifying = pinfold_backup::verify(&target, manifest.clone(), repair, &progress);
    let verified = with_bar(encoding, None, &progress, verifying).await.map_err(failed)?;

    let is_undecided = verified.withheld_blocks > 0 && verified.damaged.is_empty() && verified.missing.blocks == 0;
    let state = if verified.is_complete() {
        "complete"
    } else if is_undecided {
        "NOT VERIFIED"
    } else {
        "NOT COMPLETE"
    };
    match encoding {
        Encoding::Json => output::print_json(&json!({
            "name": name, "complete": verified.is_complete(), "pins": pins, "blocks": verified.blocks,
            "size": verified.bytes, "missing_blocks": verified.missing.blocks,
            "incomplete_pins": gap_pins(&verified.missing), "damaged": verified.damaged,
            "withheld_blocks": verified.withheld_blocks,
        }))?,
        Encoding::Text => output::print(&format!(
            "{name} | {state} | {} | {} read, {}\n",
            count(pins, "pin"),
            count(verified.blocks, "intact block"),
            size_text(verified.bytes)
        ))?,
    }
    let versions = versions_for([&verified.missing, &verified.unfinished], &target, &manifest).await;
    note_unfinished(&verified.unfinished, &versions);
    if verified.missing.blocks > 0 {
        output::note(format_args!("missing: {}", versions.gaps_text(&verified.missing)));
    }
    if verified.missing.blocks > 0 && !verified.knows_its_gaps {
        output::note(UNKNOWN_GAPS);
    }
    for (file, blocks) in &verified.damaged {
        output::note(format_args!("{file}: {}", count(*blocks, "damaged block")));
    }
    for file in &verified.replaced {
        output::note(format_args!("{file} is damaged, but its spare is intact; check the disk"));
    }
    for error in verified.unreadable.values() {
        output::note(error);
    }

    if verified.is_complete() {
        return Ok(());
    }
    if is_undecided {
        let why = format!("the server does not hand out {}", count(verified.withheld_blocks, "block"));
        return Err(Failure::local("verifying the backup", why));
    }
    let first = if verified.damaged.is_empty() || repair { "" } else { "repeat this command with --repair, and then " };
    Err(Failure::local(
        "verifying the backup",
        format_args!("to mend it from the cluster, {first}run `ctl backup push {target}`"),
    ))
}

pub async fn prune(encoding: Encoding, target: &str, keep: Keep) -> Outcome {
    if keep.last.is_none() && (keep.weekly.is_some() || keep.monthly.is_some()) {
        return Err(Failure::local(
            "pruning",
            "--keep-weekly and --keep-monthly need --keep; without it, all backups stay",
        ));
    }
    let target = open(target).await?;
    let progress = Progress::default();
    let retention = Retention { keep, cluster_id: None, thorough: true };
    let (manifests, _) = pinfold_backup::snapshots(&target).await.map_err(failed)?;
    if let Some(with_keys) = retention.loses_keys(&manifests) {
        output::note(format_args!(
            "warning: this deletes {}, the only backup with the keys of the names; `ctl backup push --with-keys {target}` \
             makes another one",
            with_keys.name
        ));
        // A script goes on.
        let asking = Confirm::of(!std::io::stdin().is_terminal());
        if confirm(asking, "Continue? [y/n]:", &mut std::io::stdin().lock())? == Answer::No {
            return Ok(());
        }
    }
    let pruning = pinfold_backup::prune(&target, &retention, &progress);
    let pruned = with_bar(encoding, None, &progress, pruning).await.map_err(failed)?;
    note_kept_blocks(&pruned);
    match encoding {
        Encoding::Json => output::print_json(&json!({"expired": pruned.backups, "freed": pruned.freed_bytes})),
        Encoding::Text => output::print(&format!(
            "removed {}, and freed {}\n",
            count(pruned.backups, "backup"),
            size_text(pruned.freed_bytes)
        )),
    }
}
