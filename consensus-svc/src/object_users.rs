//! Gives each user of pin objects a request of their own, in the pins of releases that have only counted the objects.

use pinfold_proto::types::Pin;

use crate::cluster::Cluster;
use crate::pinset::{owners, versions};
use crate::store::{Facts, Result};

/// Returns `None` if the pin needs no change, or if a member could not store it.
pub async fn attributed(cluster: &Cluster, facts: &Facts, pin: &Pin) -> Result<Option<Pin>> {
    let is_supported = || versions::check_members(&facts.settings, &facts.peers, versions::OWN_REQUESTS).is_ok();
    if !owners::has_unattributed_objects(pin) || !is_supported() {
        return Ok(None);
    }
    Ok(owners::attributed(pin, cluster.state.objects_by_user(&pin.cid).await?))
}
