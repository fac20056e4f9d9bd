//! Reads what a user is charged for pins while the versions of a name succeed each other.

use pinfold_common::Result;
use pinfold_common::model::factors::Factors;
use pinfold_common::model::names::holder;
use pinfold_common::model::pin::known_size;
use pinfold_common::model::request::Request;
use pinfold_common::model::requests::Requests;
use pinfold_common::model::reservation::is_for_blocks;
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::Name;

use crate::cluster::{Cluster, unreadable};
use crate::coordinator::quotas::{Freed, limited, outgoing_of, outgoing_versions, over_quota_with};
use crate::pinset::reservations;
use crate::pinset::tally::{Subject, charged_bytes, charges, counted_copies};

/// The charge for the pins of a user, without the versions that the next one of `name` releases. `name` may be empty.
pub(super) async fn beside_version(cluster: &Cluster, user: &str, name: &str) -> Result<u64> {
    let facts = cluster.state.facts();
    let owner = facts.names.get(name).map(|name| holder(name).user).unwrap_or_default();
    let versions = outgoing_versions(&facts.names, &owner, CidBytes::EMPTY);
    let freed = freed(cluster, versions, user, |request| request.owner.is(&owner)).await?;
    let storing = facts.peers.storing().count() as u64;
    Ok(charged_bytes(cluster.state.tallies().of(&Subject::User(user.to_owned())), storing).saturating_sub(freed))
}

/// How much less a user is charged for these pins when the owners leave that satisfy `is_leaving`.
pub(super) async fn freed(
    cluster: &Cluster,
    cids: Vec<CidBytes>,
    user: &str,
    is_leaving: impl Fn(&Request) -> bool,
) -> Result<u64> {
    if cids.is_empty() {
        return Ok(0);
    }
    let pins = cluster.state.get_many(&cids).await.map_err(unreadable)?;
    let object_users = cluster.state.object_users(pins.values().collect()).await.map_err(unreadable)?;
    let storing = cluster.state.facts().peers.storing().count() as u64;
    let freed = pins.values().map(|pin| Freed::of(pin, user, &is_leaving, object_users.of(pin), storing).bytes);
    Ok(freed.fold(0, u64::saturating_add))
}

/// Fails if the owner of a name cannot afford the version `cid`, which `name` has already. Its pin is admitted as the
/// successor of an older version. That does not hold for a preview or an empty version, or if the name is to keep more
/// versions.
pub async fn check_version(cluster: &Cluster, name: &Name, cid: &CidBytes) -> Result<()> {
    let facts = cluster.state.facts();
    let Some(quota) = limited(&facts.accounts, &name.owner).and_then(|user| user.quota_bytes) else { return Ok(()) };
    let storing = facts.peers.storing().count() as u64;
    let owner = holder(name).user;
    let freed = freed(cluster, outgoing_of(name, cid), &name.owner, |request| request.owner.is(&owner)).await?;
    let charged = charged_bytes(cluster.state.tallies().of(&Subject::User(name.owner.clone())), storing);

    // A version of unknown size is metered while it is fetched.
    let Some(pin) = cluster.state.get(cid).await.map_err(unreadable)? else { return Ok(()) };
    let copies = Factors::new(name.replication_factor_min, name.replication_factor_max, cluster.config.factors)?.max;
    let object_users = cluster.state.object_users(vec![&pin]).await.map_err(unreadable)?;
    let present = charges(&pin, &Requests::without_labels(&pin), object_users.of(&pin)).remove(&name.owner);
    let present = present.map_or(0, |own| charged_bytes(own.tally(&pin), storing));
    let needed = known_size(&pin).unwrap_or(0).saturating_mul(counted_copies(copies, storing)).max(present);
    let uploads: Vec<_> = reservations::of_user(&facts.reservations, &name.owner)
        .filter(|other| !is_for_blocks(other) && other.name != name.name)
        .collect();
    let used = charged
        .saturating_sub(freed)
        .saturating_sub(present)
        .saturating_add(reservations::sum(uploads.iter().copied()));
    if used.saturating_add(needed) > quota {
        return Err(over_quota_with(&name.owner, quota, used, needed, uploads));
    }
    Ok(())
}
