//! Stores a new version of a name. The blocks that it shares with the current version need not be sent again: it goes to
//! the same peers, and the name waits until they have found all blocks.

use futures::{Stream, TryStreamExt as _};
use ipfs_unixfs::{Block, Profile};
use pinfold_common::ids::peers_from_bytes;
use pinfold_common::model::names::{current, holder};
use pinfold_common::model::pin::PinOptions;
use pinfold_common::model::pin::Privacy;
use pinfold_common::{Cid, Error, Result};
use pinfold_proto::consensus::Consistency;
use pinfold_proto::types::{Kept, Name};
use tokio::sync::mpsc;

use super::upload::{Dag, Upload};
use super::{AddContext, AddParams, Placing, Shape};
use crate::cluster::Cluster;

pub enum Piece {
    Block(Block),
    /// Ends the version.
    Root(Cid),
}

/// The options for the upload of a version. Its leaves are raw blocks, so that its blocks can be listed cheaply.
pub async fn params(cluster: &Cluster, name: &Name) -> Result<AddParams> {
    let previous = match current(name) {
        [] => None,
        cid => cluster.get(cid.to_vec(), Consistency::Local).await?.pin,
    };
    let previous = previous.unwrap_or_default();
    let pin = PinOptions {
        name: name.name.clone(),
        replication_factor_min: name.replication_factor_min,
        replication_factor_max: name.replication_factor_max,
        privacy: name.private.then_some(Privacy::Private),
        ..PinOptions::default()
    };
    Ok(AddParams {
        pin,
        shape: Shape { profile: Profile::V1Of2025, chunker: Profile::V1Of2025.chunker("")?, ..Shape::default() },
        // The root may be a version already. Its copies change only when the leader accepts the deployment.
        kept: Kept { replication_factor_min: true, replication_factor_max: true, ..Kept::default() },
        holder: Some(holder(name)),
        placing: Placing {
            preferred_peers: peers_from_bytes(&previous.allocations)?,
            present_bytes: previous.size_bytes,
            ..Placing::default()
        },
        ..AddParams::default()
    })
}

/// Stores the blocks, and pins the root if there were any. Returns the root.
pub async fn store(context: &AddContext, params: &AddParams, pieces: impl Stream<Item = Result<Piece>>) -> Result<Cid> {
    // Nobody has to read the events, because there are none.
    let mut upload = Upload::new(context, params, mpsc::channel(1).0);
    let mut pieces = std::pin::pin!(pieces);
    while let Some(piece) = pieces.try_next().await? {
        match piece {
            Piece::Block(block) => upload.put(block).await?,
            Piece::Root(root) if upload.allocations().is_empty() => return Ok(root),
            Piece::Root(root) => return upload.finish(vec![root], Dag::Unknown).await.map(|done| done.root),
        }
    }
    Err(Error::invalid("the upload has ended without a root, so nothing was published"))
}
