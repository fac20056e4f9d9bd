//! `ctl new-disk`: says that a data folder or a backup target is empty because its disk is new.

use pinfold_common::content_backups::place_name;
use pinfold_proto::api::NewDiskRequest;
use serde_json::json;

use crate::cli::Encoding;
use crate::client::{Client, Outcome};
use crate::output;

#[derive(Clone, Debug, clap::Args)]
pub struct NewDisk {
    /// The folder of the contacted peer's blocks (ipfs.embedded.folder), or a target of backups
    pub place: String,
}

pub async fn run(client: &Client, encoding: Encoding, arguments: NewDisk) -> Outcome {
    let place = place_name(&arguments.place);
    let reply = client.cluster().new_disk(NewDiskRequest { place: place.clone() }).await?.into_inner();
    match encoding {
        Encoding::Json => output::print_json(&json!({
            "place": place, "data_folder": reply.data_folder, "backup_target": reply.backup_target,
        })),
        Encoding::Text if reply.data_folder => output::print(&format!(
            "the peer begins a new block store in {place}, and refills it from the other peers\n"
        )),
        Encoding::Text => output::print(&format!("the next backup may begin anew in {place}\n")),
    }
}
