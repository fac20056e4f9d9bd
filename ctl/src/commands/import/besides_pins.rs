//! What a Kubo node has besides its pins: mutable files (MFS) and IPNS keys.

use serde::Deserialize;

use super::kubo::Kubo;
use crate::client::{Failure, Outcome};
use crate::output::{self, one_line, size_text};

const MAX_SHOWN_KEYS: usize = 10;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Root {
    hash: String,
    cumulative_size: u64,
    /// The number of its links.
    blocks: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Keys {
    keys: Vec<Key>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Key {
    name: String,
}

/// `None` if there are no mutable files.
async fn root_of_files(kubo: &Kubo) -> Result<Option<Root>, String> {
    Ok(Some(kubo.rpc.json::<Root>("files/stat?arg=/").await?).filter(|root| root.blocks > 0))
}

/// Lets the root of the mutable files be imported like a pin.
pub async fn include_files(kubo: &mut Kubo) -> Outcome {
    let root = root_of_files(kubo).await.map_err(|error| Failure::local("reading the mutable files of Kubo", error))?;
    match root {
        Some(root) => kubo.add_files(root.hash),
        None => output::note("the node has no mutable files"),
    }
    Ok(())
}

/// Describes what the import leaves behind.
pub async fn left_behind(kubo: &Kubo, includes_files: bool) -> Vec<String> {
    let files = if includes_files { None } else { note_on_files(kubo).await };
    files.into_iter().chain(note_on_keys(kubo).await).collect()
}

async fn note_on_files(kubo: &Kubo) -> Option<String> {
    let amount = match root_of_files(kubo).await {
        Ok(root) => size_text(root?.cumulative_size),
        Err(error) => format!("size unknown: {}", one_line(&error)),
    };
    Some(format!(
        "Not imported: the mutable files ({amount}), in which IPFS Desktop keeps everything. Add --files to pin them, \
         or --into-files to go on changing them."
    ))
}

async fn note_on_keys(kubo: &Kubo) -> Option<String> {
    let names = match kubo.rpc.json::<Keys>("key/list").await {
        Ok(Keys { keys }) => {
            let mut names: Vec<String> = keys.iter().map(|key| one_line(&key.name)).collect();
            if names.len() > MAX_SHOWN_KEYS {
                let more = names.split_off(MAX_SHOWN_KEYS).len();
                names.push(format!("{more} more"));
            }
            Some(names.join(", ")).filter(|names| !names.is_empty())?
        }
        Err(error) => format!("names unknown: {}", one_line(&error)),
    };
    Some(format!(
        "Not imported: the IPNS keys ({names}). For each, run `ipfs key export <key>` on that machine, then \
         `ipfs --api /ip4/<peer>/tcp/9095 key import <key> <key>.key`, and publish again. To export `self`, stop Kubo and \
         rename it with `ipfs key rotate -o <key>`."
    ))
}
