//! `ctl name key …`: moves the IPNS key of a name into and out of the cluster.

use std::path::PathBuf;

use pinfold_common::confirmation::{Answer, Confirm, confirm};
use pinfold_common::files::{PRIVATE, read_small, write_once};
use pinfold_common::names::{key, text};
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
    let (name, key, force) = match command {
        Key::Export { name, file } => {
            let key = client.names().export_key(NameRequest { name }).await?.into_inner().key;
            return write_once(&file, &key, PRIVATE)
                .map_err(|error| Failure::local(format!("writing {}", file.display()), error));
        }
        Key::Import { name, file, force } => {
            let failed = |error: &dyn std::fmt::Display| Failure::local(format!("reading {}", file.display()), error);
            let bytes = read_small(&file, 2 * key::MAX_BYTES as u64)
                .map_err(|error| failed(&error))?
                .ok_or_else(|| failed(&"no such file"))?;
            (name, key::from_file(bytes).map_err(|error| failed(&error))?, force)
        }
        Key::Renew { name, force } => (name, Vec::new(), force),
    };
    let old = match client.names().get(NameRequest { name: name.clone() }).await {
        Err(status) if status.code() == tonic::Code::NotFound && !key.is_empty() => None,
        found => Some(found?.into_inner()),
    };
    let new_id = key::id(&key).ok().map(|id| id.to_bytes());
    if let Some(link) = old.filter(|old| old.has_key && Some(&old.id) != new_id.as_ref()).as_ref().and_then(text::link)
    {
        let question = format!("The key of {link} will be deleted for good. Continue? [y/n]:");
        if confirm(Confirm::of(force), &question, &mut std::io::stdin().lock())? == Answer::No {
            return Ok(());
        }
    }
    let name = client
        .names()
        .configure(ConfigureName { name, key: Some(key), ..ConfigureName::default() })
        .await?
        .into_inner();
    match encoding {
        Encoding::Json => output::print_json(&text::to_json(&name)),
        Encoding::Text => output::print(&format!("{}\n", text::link(&name).unwrap_or_default())),
    }
}
