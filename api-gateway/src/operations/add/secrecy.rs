//! The privacy of an upload. Its blocks are private while it runs, so the decision can wait for its roots.

use futures::{StreamExt as _, TryStreamExt as _, stream};
use ipfs_unixfs::codec::DAG_PB;
use ipfs_unixfs::{Block, Entity, EntityKind, Link, Verified};
use pinfold_common::Result;
use pinfold_common::ids::Cid;
use pinfold_common::model::pin::{Exposure, Privacy};
use pinfold_common::model::privacy::{exposure, has_private_request};
use pinfold_proto::types::Requester;

use super::{AddContext, AddParams, Format};

/// Number of roots whose privacy is looked up at the same time.
const PARALLEL_LOOK_UPS: usize = 16;
/// Maximum number of entries from which a wrapping folder inherits.
const MAX_WRAPPED: usize = 1000;

/// Whether an upload is known to be private before its first block.
pub(super) fn is_private(context: &AddContext, params: &AddParams) -> bool {
    if !params.saved.is_empty() {
        return params.saved.values().any(has_private_request);
    }
    params.pin.privacy.unwrap_or_else(|| default_privacy(context, params)).is_private()
}

/// The privacy of an upload if nothing else decides it.
fn default_privacy(context: &AddContext, params: &AddParams) -> Privacy {
    let user = context.requester.as_ref().map_or("", |requester| &requester.user);
    match &context.operations {
        _ if params.is_private_by_default => Privacy::Private,
        Some(operations) if params.holder.is_none() => operations.default_privacy(user),
        Some(_) | None => Privacy::Public,
    }
}

/// Whether an upload can turn out to be private.
pub(super) async fn may_be_private(context: &AddContext, params: &AddParams) -> Result<bool> {
    let may_inherit = match &context.operations {
        Some(operations) if params.pin.privacy.is_none() => operations.has_had_private().await?,
        Some(_) | None => false,
    };
    Ok(may_inherit || is_private(context, params))
}

/// Makes sure that this peer has not missed the first private content of the cluster, if the upload may inherit from it.
pub(super) async fn catch_up(context: &AddContext, params: &AddParams) -> Result<()> {
    match &context.operations {
        Some(operations) if params.pin.privacy.is_none() => operations.cluster.confirm_had_private().await.map(drop),
        Some(_) | None => Ok(()),
    }
}

/// Returns the privacy of each root. Each comes with its file name.
pub(super) async fn of_roots(
    context: &AddContext,
    params: &AddParams,
    roots: Vec<(Cid, String)>,
) -> Result<Vec<Privacy>> {
    let decisions = stream::iter(roots).map(|(root, file_name)| of_root(context, params, root, file_name));
    decisions.buffered(PARALLEL_LOOK_UPS).try_collect().await
}

/// Whether a folder that only wraps the uploaded files must be private, because one of them would be. `block` is its
/// first block, if that has been sent.
pub(super) async fn wraps_private(
    context: &AddContext,
    params: &AddParams,
    (root, file_name): (Cid, String),
    block: Option<&Block>,
) -> Result<bool> {
    let is_own_pin = params.holder.is_none() && params.saved.is_empty() && params.format == Format::Unixfs;
    if !is_own_pin || params.pin.privacy.is_some() || root.codec() != DAG_PB || !may_be_private(context, params).await?
    {
        return Ok(false);
    }
    let data = match block.filter(|block| block.cid == root) {
        Some(block) => Some(block.data.clone()),
        None => context
            .target
            .read_blocks(vec![root])
            .await
            .ok()
            .and_then(|mut blocks| blocks.pop())
            .map(Verified::into_data),
    };
    let Some(Ok(Entity { kind: EntityKind::Directory(links), .. })) = data.map(|data| Entity::decode(&root, &data))
    else {
        return Ok(false);
    };
    // A wrapper has no name, or that of its only entry.
    if !file_name.is_empty() && !matches!(&links[..], [only] if only.name == file_name) {
        return Ok(false);
    }
    let entry = |link: &Link| (link.cid, String::from_utf8_lossy(&link.name).into_owned());
    let entries = links.iter().take(MAX_WRAPPED).map(entry).collect();
    // Only the user's own content counts, because other users may have the same common files.
    let requester = context.requester.clone().map(|requester| Requester { is_tenant: true, ..requester });
    Ok(of_roots(&AddContext { requester, ..context.clone() }, params, entries).await?.contains(&Privacy::Private))
}

async fn of_root(context: &AddContext, params: &AddParams, root: Cid, file_name: String) -> Result<Privacy> {
    let Some(operations) = &context.operations else { return Ok(params.pin.privacy.unwrap_or_default()) };
    if let Some(saved) = params.saved.get(&root) {
        return Ok(Privacy::of(exposure(saved) != Exposure::All || operations.is_hidden(&root).await?));
    }
    match params.pin.privacy {
        // An upload with a link leaves an existing request as it is.
        Some(Privacy::Public) if params.link.is_some() => Ok(Privacy::of(operations.is_hidden(&root).await?)),
        Some(stated) => Ok(stated),
        None => {
            let labels = [params.pin.name.as_str(), &file_name];
            let (user, holder) = (context.requester.as_ref(), params.holder.as_ref());
            operations.privacy_of_upload(user, holder, &root, labels, default_privacy(context, params)).await
        }
    }
}
