//! Finds the pins and holds that hold some blocks, by following the links upwards.

use std::collections::{HashMap, HashSet};

use pinfold_base::Cid;
use pinfold_base::ids::cid_from_bytes;

use super::Store;
use super::holds::FIRST_ID;
use crate::Result;
use crate::graph::{NODES_PER_BLOCK, Node, list};
use crate::lookup::{block_id, key_list};

/// Limits of a search. Of the parents of one node, it follows the newest 64.
const MAX_LINKS: usize = 200_000;
const MAX_LEVELS: usize = 512;
const NODES_AT_ONCE: usize = 1024;

/// What lies above some blocks. Holders are the positive IDs of pins and holds.
pub struct Holders {
    /// The nodes of the blocks, as far as they exist.
    nodes: Vec<Option<i64>>,
    /// The children of each parent, as in the table `links`.
    children: HashMap<i64, Vec<i64>>,
    /// The finished pins among the holders.
    pins: HashMap<i64, Cid>,
}

impl Holders {
    pub fn pins(&self) -> Vec<Cid> {
        self.pins.values().copied().collect()
    }

    pub fn holds(&self) -> Vec<u64> {
        self.children.keys().filter(|id| **id <= -FIRST_ID).map(|id| id.unsigned_abs()).collect()
    }

    /// Returns for each block whether one of these pins or holds keeps it.
    pub fn held_by(&self, pins: &HashSet<Cid>, holds: &[u64]) -> Vec<bool> {
        let is_pin = |holder| self.pins.get(&holder).is_some_and(|cid| pins.contains(cid));
        self.reached_from(|holder| is_pin(holder) || holds.contains(&holder.cast_unsigned()))
    }

    /// Whether something holds one of the blocks through another block.
    pub fn has_held_parent(&self) -> bool {
        self.nodes_below(|_| true).iter().any(|node| self.children.contains_key(node))
    }

    fn reached_from(&self, counts: impl Fn(i64) -> bool) -> Vec<bool> {
        let reached = self.nodes_below(counts);
        self.nodes.iter().map(|node| node.is_some_and(|node| reached.contains(&node))).collect()
    }

    fn nodes_below(&self, counts: impl Fn(i64) -> bool) -> HashSet<i64> {
        let mut pending: Vec<i64> = self.children.keys().copied().filter(|id| *id < 0 && counts(-id)).collect();
        let mut reached = HashSet::new();
        while let Some(parent) = pending.pop() {
            pending.extend(self.children.get(&parent).into_iter().flatten().filter(|child| reached.insert(**child)));
        }
        reached
    }
}

impl Store {
    pub async fn holders(&self, cids: &[Cid]) -> Result<Holders> {
        let nodes: Vec<Node> = cids.iter().map(Node::of).collect();
        let query = concat!(
            "SELECT json_group_array(b.id ORDER BY j.key) FROM json_each(?) j LEFT JOIN blocks b ON b.id = ",
            block_id!("j.value")
        );
        let blocks: Vec<Option<i64>> = self.query_json(query, key_list(nodes.iter().map(|node| &node.key))).await?;
        let ids = blocks.into_iter().zip(nodes).map(|(block, node)| Some(block? * NODES_PER_BLOCK + node.codec));
        self.holders_of_nodes(ids.collect()).await
    }

    async fn holders_of_nodes(&self, nodes: Vec<Option<i64>>) -> Result<Holders> {
        let query = "SELECT json_group_array(json_array(j.value,
                json((SELECT json_group_array(parent) FROM (SELECT parent FROM links INDEXED BY parents
                    WHERE child = j.value AND parent < 0 ORDER BY parent LIMIT 64))),
                json((SELECT json_group_array(parent) FROM (SELECT parent FROM links INDEXED BY parents
                    WHERE child = j.value AND parent > 0 ORDER BY parent DESC LIMIT 64)))))
            FROM json_each(?) j";
        let mut seen: HashSet<i64> = nodes.iter().flatten().copied().collect();
        let mut level: Vec<i64> = seen.iter().copied().collect();
        let mut holders = Holders { nodes, children: HashMap::new(), pins: HashMap::new() };
        let mut links = 0;
        for _ in 0..MAX_LEVELS {
            for some in std::mem::take(&mut level).chunks(NODES_AT_ONCE) {
                if links > MAX_LINKS {
                    break;
                }
                let rows: Vec<(i64, Vec<i64>, Vec<i64>)> = self.query_json(query, list(some)).await?;
                for (child, of_holders, of_nodes) in rows {
                    links += of_holders.len() + of_nodes.len();
                    level.extend(of_nodes.iter().filter(|parent| seen.insert(**parent)));
                    for parent in of_holders.into_iter().chain(of_nodes) {
                        holders.children.entry(parent).or_default().push(child);
                    }
                }
            }
        }

        let ids: Vec<i64> = holders.children.keys().filter(|id| **id < 0).map(|id| -id).collect();
        if !ids.is_empty() {
            let query = "SELECT p.id, cid FROM json_each(?) j CROSS JOIN pins p ON p.id = j.value WHERE mode > 0";
            let query = sqlx::query_as(query).bind(list(&ids)).fetch_all(&self.shared.database.readers);
            let pins: Vec<(i64, Vec<u8>)> = self.shared.run("find the holders of blocks", query).await?;
            holders.pins = pins.into_iter().filter_map(|(id, cid)| Some((id, cid_from_bytes(&cid).ok()?))).collect();
        }
        Ok(holders)
    }

    async fn query_json<T: serde::de::DeserializeOwned>(&self, query: &'static str, list: String) -> Result<T> {
        let work = async {
            let text: String = sqlx::query_scalar(query).bind(list).fetch_one(&self.shared.database.readers).await?;
            serde_json::from_str(&text).map_err(|error| sqlx::Error::Decode(error.into()))
        };
        self.shared.run("find the holders of blocks", work).await
    }
}
