//! Purges the versions that a name has given up. The peers find the roots within its bursts by themselves.

use pinfold_common::Result;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::names::holder;
use pinfold_proto::consensus::UnpinCall;
use pinfold_proto::consensus::removals_call::Selection;
use pinfold_proto::types::Name;

use super::Operations;
use super::add::compare_holds;
use crate::auth::User;

impl Operations {
    /// The leader has just allowed this user to purge the name.
    pub(super) async fn purge_versions(&self, user: &User, name: &Name) -> Result<()> {
        let of_name = holder(name).user;
        let mut before = 0;
        loop {
            let page = self.removals(user, Selection::Before(before), Some(&name.owner)).await?;
            let versions = page.removals.into_iter().filter(|removal| removal.owner == of_name && !removal.purged);
            for pin in versions.filter_map(|removal| removal.pin) {
                let owner = Some(name.owner.clone());
                let call =
                    UnpinCall { purge: true, owner: owner.clone(), removed_owner: owner, ..UnpinCall::default() };
                self.unpin_with(user, &cid_from_bytes(&pin.cid)?, call).await?;
            }
            if page.next == 0 {
                break;
            }
            before = page.next;
        }
        compare_holds(self.cluster.as_ref()).await;
        Ok(())
    }
}
