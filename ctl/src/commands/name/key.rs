//! `ctl name key …`: moves the IPNS key of a name into and out of the cluster.

use std::path::{Path, PathBuf};

use pinfold_common::files::{PRIVATE, read_small, write_once};
use pinfold_common::machine::confirmation::{Answer, Confirm, confirm};
use pinfold_common::model::names::{key, text};
use pinfold_proto::api::NameRequest;
use pinfold_proto::types::ConfigureName;

use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::output;

#[derive(Clone, Debug, clap::Subcommand)]
pub enum Key {
    /// Save the private key of a name in a file that `ipfs key import` can read. Protect it like a password
    Export { name: String, file: PathBuf },
    /// Give a name the key in a file of `ipfs key export`. The name is created if it does not exist
    Import {
        name: String,
        file: PathBuf,
        /// Replace an existing key without asking
        #[arg(short, long)]
        force: bool,
    },
    /// Give a name a new key, and thus a new IPNS name
    Renew {
        name: String,
        /// Replace an existing key without asking
        #[arg(short, long)]
        force: bool,
    },
}

pub async fn run(client: &Client, encoding: Encoding, command: Key) -> Outcome {
    match command {
        Key::Export { name, file } => export(client, name, &file).await,
        Key::Import { name, file, force } => {
            replace(client, encoding, name, read_key(&file)?, Confirm::of(force)).await
        }
        Key::Renew { name, force } => replace(client, encoding, name, Vec::new(), Confirm::of(force)).await,
    }
}

async fn export(client: &Client, name: String, file: &Path) -> Outcome {
    let key = client.names().export_key(NameRequest { name }).await?.into_inner().key;
    write_once(file, &key, PRIVATE).map_err(|error| Failure::local(format!("writing {}", file.display()), error))
}

fn read_key(file: &Path) -> Outcome<Vec<u8>> {
    let failed = |error: &dyn std::fmt::Display| Failure::local(format!("reading {}", file.display()), error);
    let bytes = read_small(file, 2 * key::MAX_BYTES as u64).map_err(|error| failed(&error))?;
    let bytes = bytes.ok_or_else(|| failed(&"no such file"))?;
    key::from_file(bytes).map_err(|error| failed(&error))
}

/// Gives a name this key. If `key` is empty, the cluster creates a new one.
async fn replace(client: &Client, encoding: Encoding, name: String, key: Vec<u8>, asking: Confirm) -> Outcome {
    let old = match client.names().get(NameRequest { name: name.clone() }).await {
        Err(status) if status.code() == tonic::Code::NotFound && !key.is_empty() => None,
        found => Some(found?.into_inner()),
    };
    let new_id = key::id(&key).ok().map(|id| id.to_bytes());
    if let Some(old) = old
        && old.has_key
        && !old.is_only_listed
        && Some(&old.id) != new_id.as_ref()
        && let Some(link) = text::link(&old)
    {
        let question = format!("The key of {link} will be deleted for good. Continue? [y/n]:");
        if confirm(asking, &question, &mut std::io::stdin().lock())? == Answer::No {
            return Ok(());
        }
    }

    let request = ConfigureName { name, key: Some(key), ..ConfigureName::default() };
    let name = client.names().configure(request).await?.into_inner();
    super::show::warn(&text::warnings(&name));
    match encoding {
        Encoding::Json => output::print_json(&text::to_json(&name)),
        Encoding::Text => output::print(&format!("{}\n", text::link(&name).unwrap_or_default())),
    }
}
