//! Gives each user of pin objects a request of their own, in the pins of releases that have only counted the objects.

use pinfold_proto::types::Pin;

use crate::cluster::Cluster;
use crate::pinset::owners;
use crate::store::Result;

/// Returns `None` if the pin needs no change.
pub async fn attributed(cluster: &Cluster, pin: &Pin) -> Result<Option<Pin>> {
    if !owners::has_unattributed_objects(pin) {
        return Ok(None);
    }
    Ok(owners::attributed(pin, cluster.state.objects_by_user(&pin.cid).await?))
}
