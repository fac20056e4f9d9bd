//! Finds the removed DAGs that share blocks with others, so that a purge can spare them.

use std::collections::HashSet;

use pinfold_base::{Cid, PinMode};
use serde_json::json;

use super::Store;
use crate::Result;
use crate::graph::Node;
use crate::lookup::block_id;

/// Maximum number of nodes that are followed in each direction.
const MAX_NODES: u32 = 500_000;

/// The blocks from which some garbage can be reached.
pub struct Neighbours {
    /// Their hashes. `None` if there are too many.
    hashes: Option<HashSet<Vec<u8>>>,
}

impl Neighbours {
    /// Whether the DAG below this root may contain some of that garbage.
    pub fn may_include(&self, root: &Cid) -> bool {
        let Some(hashes) = &self.hashes else { return true };
        Node::roots(root, PinMode::Recursive).iter().any(|node| hashes.contains(node.key.as_bytes()))
    }

    pub fn is_empty(&self) -> bool {
        self.hashes.as_ref().is_some_and(HashSet::is_empty)
    }
}

impl Store {
    /// Returns the blocks that lead to a block below these roots, unless a pin needs them. This reads no content.
    pub async fn sharing_garbage(&self, roots: &[Cid]) -> Result<Neighbours> {
        let roots = roots.iter().flat_map(|root| Node::roots(root, PinMode::Recursive));
        let roots: Vec<_> = roots.map(|node| json!([node.key.for_lookup(), node.codec])).collect();
        // A block can have several nodes, so the way up begins at all of them.
        let query = concat!("WITH RECURSIVE below (id) AS (
                SELECT b.id * 8 + (j.value ->> 1) FROM json_each(?1) j CROSS JOIN blocks b ON b.id = ", block_id!("j.value ->> 0"), "
                UNION SELECT child FROM below CROSS JOIN links ON parent = below.id LIMIT +?2),
            above (block) AS (
                SELECT id / 8 FROM below
                UNION SELECT parent / 8 FROM above CROSS JOIN links INDEXED BY parents ON child BETWEEN block * 8 AND block * 8 + 7
                    CROSS JOIN nodes n ON n.id = parent WHERE NOT n.needed LIMIT +?2)
            SELECT (SELECT count(*) FROM below), count(*), json_group_array(hex(hash)) FROM above CROSS JOIN blocks b ON b.id = block");
        let query = sqlx::query_as(query).bind(json!(roots).to_string()).bind(MAX_NODES);
        let work = async {
            let (below, above, hashes): (u32, u32, String) = query.fetch_one(&self.shared.database.readers).await?;
            let hashes: Vec<String> =
                serde_json::from_str(&hashes).map_err(|error| sqlx::Error::Decode(error.into()))?;
            let hashes = hashes.iter().filter_map(|hash| hex::decode(hash).ok()).collect();
            Ok(Neighbours { hashes: (below.max(above) < MAX_NODES).then_some(hashes) })
        };
        self.shared.run("look up a DAG", work).await
    }
}
