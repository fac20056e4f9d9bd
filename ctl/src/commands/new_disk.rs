//! `ctl new-disk`: says that a data folder or a backup target is empty because its disk is new.

use std::path::Path;

use pinfold_common::config::File;
use pinfold_common::machine::owner;
use pinfold_common::model::content_backups::place_name;
use pinfold_proto::api::NewDiskRequest;
use serde_json::json;

use super::config::{self, DATA_FOLDER};
use crate::cli::{Encoding, Global};
use crate::client::{Client, Failure, Outcome};
use crate::output;

#[derive(Clone, Debug, clap::Args)]
pub struct NewDisk {
    /// The folder of the contacted peer's blocks (ipfs.embedded.folder), or a target of backups
    pub place: String,
}

pub async fn run(global: &Global, client: &Client, arguments: NewDisk) -> Outcome {
    let place = place_name(&arguments.place);
    give_to_peer(global, &place)?;
    let reply = client.cluster().new_disk(NewDiskRequest { place: place.clone() }).await?.into_inner();
    match global.encoding() {
        Encoding::Json => output::print_json(&json!({
            "place": place, "data_folder": reply.data_folder, "backup_target": reply.backup_target,
        })),
        Encoding::Text if reply.data_folder => output::print(&format!(
            "the peer begins a new block store in {place}, and refills it from the other peers\n"
        )),
        Encoding::Text => output::print(&format!("the next backup may begin anew in {place}\n")),
    }
}

/// A new file system belongs to root. If root names an empty place of the local peer, the peer's user gets it.
fn give_to_peer(global: &Global, place: &str) -> Outcome {
    let Some(args) = config::args_of_local_peer(global)? else { return Ok(()) };
    let Ok((file, _)) = File::load_valid_part(&args) else { return Ok(()) };
    let Some((user, group)) = owner::other_than_root(file.folder()) else { return Ok(()) };
    let is_configured = |key: &str| {
        let value = file.string(key).unwrap_or_default();
        !value.is_empty() && place_name(&file.folder().join(value).to_string_lossy()) == place
    };
    let mut entries = std::fs::read_dir(place).into_iter().flatten().flatten();
    if !(is_configured(DATA_FOLDER) || is_configured("backup.target"))
        || entries.any(|entry| entry.file_name() != "lost+found")
    {
        return Ok(());
    }
    let given =
        create_parents(Path::new(place)).and_then(|()| pinfold_common::files::create_private_folder(Path::new(place)));
    given
        .and_then(|()| std::os::unix::fs::chown(place, Some(user), Some(group)))
        .map_err(|error| Failure::local(format!("giving {place} to the peer"), error))
}

/// These folders stay those of root, so the peer's user needs the permission to enter them.
fn create_parents(place: &Path) -> std::io::Result<()> {
    place.parent().map_or(Ok(()), std::fs::create_dir_all)
}
