//! Reports what takes up the space of the cluster.

use std::time::Duration;

use pinfold_common::Result;
use pinfold_common::rpc::channel::call;
use pinfold_proto::api::search_request::Order;
use pinfold_proto::types::{UsageCall, UsageReply, UserUsage};

use super::{Operations, Permission, SearchPage, SearchQuery};
use crate::auth::User;
use crate::cluster::READ_DEADLINE;

const LARGEST_PINS: u64 = 10;
/// The report does not wait longer for the search index, which knows the largest pins.
const INDEX_DEADLINE: Duration = Duration::from_secs(3);

impl Operations {
    pub async fn usage(&self, user: &User) -> Result<UsageReply> {
        let viewer = user.require_own(Permission::Read)?;
        let query = SearchQuery { order: Order::Largest, min_bytes: Some(1), ..SearchQuery::default() };
        let largest = self.search(user, &query, SearchPage { after: String::new(), limit: LARGEST_PINS });
        let mut space = self.cluster.space();
        let usage = call("read the usage", READ_DEADLINE, space.usage(UsageCall {}));
        let (usage, largest) = tokio::join!(usage, tokio::time::timeout(INDEX_DEADLINE, largest));
        let mut usage = usage?;
        let largest = match largest {
            Ok(Ok(reply)) => reply.pins,
            Ok(Err(_)) | Err(_) => Vec::new(),
        };
        usage.largest = largest.into_iter().filter_map(|found| found.pin).collect();

        if let Some(tenant) = viewer.tenant() {
            return Ok(of_tenant(usage, tenant));
        }
        // Other users can see the owners of pins, but only administrators can list the users.
        let is_private = |other: &UserUsage| !user.is_admin() && other.name != user.name();
        usage.users.retain(|other| other.pins > 0 || !is_private(other));
        for other in usage.users.iter_mut().filter(|other| is_private(other)) {
            other.quota_bytes = None;
            other.max_pins = None;
        }
        Ok(usage)
    }
}

fn of_tenant(usage: UsageReply, tenant: &str) -> UsageReply {
    let own = usage.users.into_iter().find(|user| user.name == tenant);
    let own = own.unwrap_or_else(|| UserUsage { name: tenant.to_owned(), ..UserUsage::default() });
    UsageReply {
        pins: own.pins,
        unmeasured: own.unmeasured,
        content_bytes: own.content_bytes,
        copy_bytes: own.charged_bytes.saturating_sub(own.unpinned_bytes),
        users: vec![own],
        peers: Vec::new(),
        largest: usage.largest,
        growth: None,
    }
}
