//! Reads the list of a shared link. The cluster fetches it as a followed name, which exists only for that time.

use std::fs::File;
use std::io::{Read as _, Seek as _, Write as _};
use std::time::{Duration, Instant};

use futures::{StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::EntityKind;
use ipfs_unixfs::content::{load, read_file};
use pinfold_client::download::ClusterBlocks;
use pinfold_common::formats::shared_list::{Entry, MAX_LIST_BYTES, Reader, hash, not_a_list};
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::names::{current, parse_followed};
use pinfold_common::model::pin::PinMode;
use pinfold_common::{Error, Result};
use pinfold_proto::api::NameRequest;
use pinfold_proto::types::{ConfigureName, Following, Name};

use super::Found;
use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::commands::name::waiting::Waiting;
use crate::output;

/// Time for which a failed look-up is repeated. A new peer first has to find the network.
const RETRY_TIME: Duration = Duration::from_secs(30);
const LOOK_UP_DEADLINE: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const INTERVAL_SECONDS: u32 = 5;
/// About a thousand lines.
const PAGE_BYTES: u64 = 64 * 1024;

/// A list that has been read in full, in a temporary file.
pub struct SharedList {
    file: File,
    reader: Reader,
}

fn failed(error: impl ToString) -> Failure {
    Failure::local("reading the list", error)
}

impl SharedList {
    pub async fn fetch(client: &Client, encoding: Encoding, link: &str) -> Outcome<SharedList> {
        let path = parse_followed(link).map_err(|error| Failure::local("reading the link", error))?;
        let label = format!("import-{:016x}", hash(&[path.as_bytes()]));
        let remove = async || client.names().remove(NameRequest { name: label.clone() }).await;
        // An interrupted run leaves the name behind, with a list that may be outdated.
        let _ = remove().await;

        output::note("looking for the list");
        let following = Following {
            path,
            max_size_bytes: MAX_LIST_BYTES,
            interval_seconds: INTERVAL_SECONDS,
            ..Following::default()
        };
        let request = ConfigureName { name: label.clone(), following: Some(following), ..ConfigureName::default() };
        client.names().configure(request).await?;
        let saved =
            async { save(client, current(&stored(client, encoding, &label).await?)).await.map_err(failed) }.await;
        if remove().await.is_err() {
            output::note(format_args!("warning: the name {label} is left over; remove it with `ctl name rm {label}`"));
        }
        Ok(SharedList { file: saved?, reader: Reader::default() })
    }

    pub fn next_page(&mut self) -> Outcome<Option<Vec<Found>>> {
        let mut bytes = Vec::new();
        if (&self.file).take(PAGE_BYTES).read_to_end(&mut bytes).map_err(failed)? == 0 {
            return Ok(None);
        }
        let found = |entry: Entry| Found {
            cid: entry.cid.to_string(),
            name: entry.name,
            mode: if entry.is_direct { PinMode::Direct } else { PinMode::Recursive },
            ..Found::default()
        };
        Ok(Some(self.reader.feed(&bytes).map_err(failed)?.into_iter().map(found).collect()))
    }
}

/// Returns the name when it has a version.
async fn stored(client: &Client, encoding: Encoding, label: &str) -> Outcome<Name> {
    let started = Instant::now();
    loop {
        let name = client.names().get(NameRequest { name: label.to_owned() }).await?.into_inner();
        if !name.versions.is_empty() {
            return Ok(name);
        }
        if let Some(pending) = name.pending.clone() {
            let waiting = Waiting { no_wait: false, wait_timeout: Duration::ZERO };
            return waiting.until_moved(client, encoding, name, &pending).await.map_err(|failure| match failure {
                Failure::Api(error) => failed(format!("{}. Is a mirror running?", cause(&error))),
                other => other,
            });
        }
        let problem = name.following.unwrap_or_default().problem;
        if started.elapsed() >= if problem.is_empty() { LOOK_UP_DEADLINE } else { RETRY_TIME } {
            let problem = if problem.is_empty() { "no peer has looked it up" } else { &problem };
            let advice = "check the link, that a mirror is running, and that ipfs.embedded.network is not off";
            return Err(Failure::local("looking for the list", format!("{problem}; {advice}")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Leaves out the advice about the name, which is about to be removed.
fn cause(error: &Error) -> &str {
    error.message.split(". The version").next().unwrap_or_default()
}

/// Fails unless the whole content is a list, so that nothing is imported from a damaged one.
async fn save(client: &Client, cid: &[u8]) -> Result<File> {
    let unwritable = |error: std::io::Error| Error::internal(format!("write a temporary file: {error}"));
    let blocks = ClusterBlocks::new(client);
    let node = match load(&blocks, &cid_from_bytes(cid)?).await?.kind {
        EntityKind::File(node) if node.size_bytes() <= MAX_LIST_BYTES => node,
        _ => return Err(not_a_list()),
    };
    let mut file = tempfile::tempfile().map_err(unwritable)?;
    let mut reader = Reader::default();
    let mut pieces = read_file(blocks, &node, 0..node.size_bytes()).boxed();
    while let Some(piece) = pieces.try_next().await? {
        reader.feed(&piece)?;
        file.write_all(&piece).map_err(unwritable)?;
    }
    reader.finish()?;
    file.rewind().map_err(unwritable)?;
    Ok(file)
}
