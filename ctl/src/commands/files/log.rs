//! `ctl files log`: the versions of a name in which one path has changed.

use ipfs_unixfs::content::{ReadError, resolve};
use pinfold_client::download::ClusterBlocks;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Code, Error};
use pinfold_proto::api::NameRequest;
use pinfold_proto::types::NameVersion;
use serde::Serialize;

use super::Place;
use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::output;

#[derive(Serialize)]
struct Line {
    version: u64,
    time: Option<Timestamp>,
    user: String,
    /// `added`, `changed` or `removed`, or `present` in the oldest version that can be read.
    change: &'static str,
    cid: Option<String>,
}

pub async fn run(client: &Client, encoding: Encoding, place: &Place) -> Outcome {
    let name = client.names().get(NameRequest { name: place.name.clone() }).await?.into_inner();
    let path: Vec<&str> = place.path.split('/').filter(|part| !part.is_empty()).collect();
    let mut lines = Vec::new();
    let mut unread = 0;
    // `None` until a version has been read.
    let mut before: Option<Option<Cid>> = None;
    for version in name.versions.iter().rev() {
        let found = match resolve(&ClusterBlocks::new(client), cid_from_bytes(&version.cid)?, &path).await {
            Ok(resolved) => Some(resolved.cid),
            Err(ReadError::NoSuchLink { .. }) => None,
            Err(ReadError::Source(error)) if error.code == Code::NotFound && !version.kept => {
                unread += 1;
                continue;
            }
            Err(error) => return Err(Failure::Api(error.into())),
        };
        let change = match (before.replace(found), found) {
            (None, Some(_)) if version.number > 1 => "present",
            (None | Some(None), Some(_)) => "added",
            (Some(Some(old)), Some(new)) if old != new => "changed",
            (Some(Some(_)), None) => "removed",
            _ => continue,
        };
        lines.push(line(version, change, found));
    }
    lines.reverse();

    if unread > 0 {
        output::note(format_args!("left out, because they are no longer stored: {unread} of the versions"));
    }
    if lines.is_empty() {
        return Err(Failure::Api(Error::not_found(format!("no version of {} has {:?}", name.name, place.path))));
    }
    if encoding == Encoding::Json {
        return output::print_all_json(&lines);
    }
    lines.iter().try_for_each(|Line { version, time, change, cid, .. }| {
        let time = time.map(|time| time.to_string()).unwrap_or_default();
        let text = format!("{}@{version:<3} {time}  {change:<7}  {}", name.name, cid.as_deref().unwrap_or_default());
        output::print(&format!("{}\n", text.trim_end()))
    })
}

fn line(version: &NameVersion, change: &'static str, cid: Option<Cid>) -> Line {
    Line {
        version: version.number,
        time: version.time.map(|time| Timestamp::from(time).truncated()),
        user: version.user.clone(),
        change,
        cid: cid.map(|cid| cid.to_string()),
    }
}
