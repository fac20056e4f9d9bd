//! Connects the names of the cluster to the outside: [`publisher`] sends their IPNS records, and [`checker`] looks up the
//! names that they follow. Both run on every peer that can, so that no peer has to take over from another.

pub mod checker;
pub mod publisher;

use std::time::Duration;

use ipfs_network::names::{Failure, Names};
use pinfold_common::ids::shorten;
use pinfold_common::rpc::channel::call;
use pinfold_common::{Error, Result};
use pinfold_proto::consensus::ChangeNameCall;
use pinfold_proto::consensus::change_name_call::Change;
use pinfold_proto::consensus::names_client::NamesClient;
use pinfold_proto::types::Resolution;
use tonic::transport::Channel;

const REPORT_DEADLINE: Duration = Duration::from_secs(30);
/// Number of names that are published or checked at the same time.
const PARALLEL_NAMES: usize = 8;
/// Interval at which the names are searched for work.
const TICK: Duration = Duration::from_millis(250);

/// Resolves a path that begins with `/ipns/` to one that begins with `/ipfs/`.
pub async fn look_up(names: &Names, path: &str) -> Result<Resolution> {
    Ok(look_up_with_record(names, path).await?.0)
}

/// Also returns the record of the signer, which is empty if there is none.
async fn look_up_with_record(names: &Names, path: &str) -> Result<(Resolution, Vec<u8>)> {
    let rest = path
        .strip_prefix("/ipns/")
        .ok_or_else(|| Error::invalid(format!("{:?} does not begin with /ipns/", shorten(path))))?;
    let mut segments = rest.split('/').filter(|segment| !segment.is_empty());
    let named = names.resolve(segments.next().unwrap_or_default()).await.map_err(error_of)?;
    let below = named.path.iter().map(String::as_str).chain(segments);
    let path = below.fold(format!("/ipfs/{}", named.cid), |path, name| format!("{path}/{name}"));
    Ok(match named.signer {
        Some((key, record)) => {
            (Resolution { path, signer: key.to_bytes(), sequence: record.sequence }, record.bytes.clone())
        }
        None => (Resolution { path, ..Resolution::default() }, Vec::new()),
    })
}

pub fn error_of(failure: Failure) -> Error {
    match failure.status {
        http::StatusCode::NOT_FOUND => Error::not_found(failure.message),
        _ => Error::unavailable(failure.message),
    }
}

async fn report(consensus: &Channel, change: Change) -> Result<()> {
    let request = ChangeNameCall { requester: None, change: Some(change), ..ChangeNameCall::default() };
    call("report about a name", REPORT_DEADLINE, NamesClient::new(consensus.clone()).change(request)).await?;
    Ok(())
}
