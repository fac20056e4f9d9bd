//! `ctl new-disk`: says that a data folder or a backup target is empty because its disk is new.

use std::path::{Path, PathBuf};

use pinfold_common::config::File;
use pinfold_common::disk_label;
use pinfold_common::machine::owner;
use pinfold_common::model::content_backups::place_name;
use pinfold_proto::api::NewDiskRequest;
use serde_json::json;

use super::config::{self, DATA_FOLDER, DISKS};
use crate::cli::{Encoding, Global};
use crate::client::{Client, Failure, Outcome};
use crate::output;

#[derive(Clone, Debug, clap::Args)]
pub struct NewDisk {
    /// A folder of the contacted peer's blocks or of their index, or a target of backups
    pub place: String,
}

pub async fn run(global: &Global, client: &Client, arguments: NewDisk) -> Outcome {
    let place = place_name(&arguments.place);
    if let Some(folder) = configured(global, &place)? {
        give_to_peer(global, &folder)?;
    }
    let reply = client.cluster().new_disk(NewDiskRequest { place: place.clone() }).await?.into_inner();
    match global.encoding() {
        Encoding::Json => output::print_json(&json!({
            "place": place, "data_folder": reply.data_folder, "backup_target": reply.backup_target,
        })),
        Encoding::Text if !reply.effect.is_empty() => output::print(&format!("{}\n", reply.effect)),
        Encoding::Text if reply.data_folder => output::print(&format!(
            "the peer begins a new block store in {place}, and refills it from the other peers\n"
        )),
        Encoding::Text => output::print(&format!("the next backup may begin anew in {place}\n")),
    }
}

/// The folder in the settings of the local peer that a place means.
fn configured(global: &Global, place: &str) -> Outcome<Option<PathBuf>> {
    let Some(args) = config::args_of_local_peer(global)? else { return Ok(None) };
    let Ok((file, _)) = File::load_valid_part(&args) else { return Ok(None) };
    let path_of = |value: &String| PathBuf::from(place_name(&file.folder().join(value).to_string_lossy()));
    let target = file.string("backup.target").unwrap_or_default();
    if !target.is_empty() && path_of(&target) == Path::new(place) {
        return Ok(Some(place.into()));
    }
    let mut disks = file.strings(DISKS).unwrap_or_default();
    disks.extend(file.string(DATA_FOLDER).ok().filter(|folder| !folder.is_empty()));
    Ok(disks.iter().map(path_of).find(|disk| disk_label::variants(Path::new(place)).contains(disk)))
}

/// A new file system belongs to root. If root names an empty folder for the local peer, the peer's user gets it.
pub fn give_to_peer(global: &Global, place: &Path) -> Outcome {
    let Some((user, group)) = owner::other_than_root(&config::folder(global)?) else { return Ok(()) };
    if std::fs::read_dir(place).into_iter().flatten().flatten().any(|entry| entry.file_name() != "lost+found") {
        return Ok(());
    }
    create_parents(place)
        .and_then(|()| pinfold_common::files::create_private_folder(place))
        .and_then(|()| std::os::unix::fs::chown(place, Some(user), Some(group)))
        .map_err(|error| Failure::local(format!("giving {} to the peer", place.display()), error))
}

/// These folders stay those of root, so the peer's user needs the permission to enter them.
fn create_parents(place: &Path) -> std::io::Result<()> {
    place.parent().map_or(Ok(()), std::fs::create_dir_all)
}
