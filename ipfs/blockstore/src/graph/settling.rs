//! Passes changes on through the DAGs: downwards which nodes are needed and which are private, and upwards which are whole.
//!
//! A node and the counts of its neighbours always change in the same transaction. So the rows show which work remains,
//! and a later transaction finds it through the partial indexes.

use std::collections::HashMap;

use super::links::{Direction, LINKS_AT_ONCE};
use super::rows::{BlockRow, Change};
use super::writing::{Link, Summary};
use super::{NODES_PER_BLOCK, Writing, from_json};
use crate::clock::now;

/// Maximum number of nodes that change together. The SQL statements contain it as a literal.
const NODES_AT_ONCE: usize = 1024;
/// The cost of a query, in rows. It limits the time for a DAG that is one long chain.
const QUERY_COST: usize = 16;

/// What the neighbours of a node need to know about its change.
struct Changed {
    is_whole: bool,
    is_private: bool,
    block: BlockRow,
}

impl Writing {
    /// Changes about `max_rows` nodes and links in each direction, and flushes.
    ///
    /// Nothing is released before everything has been acquired, so a block that passes from one holder to another is
    /// never garbage in between. Nor is it released before its privacy is known, which garbage keeps.
    /// Each direction has its own limit, and the newest nodes are judged first, so that a
    /// large removal does not hold up new pins.
    pub async fn settle(&mut self, max_rows: usize) -> sqlx::Result<Summary> {
        let mut rows_downwards = self.spread(Change::Acquire, max_rows).await?;
        // This has a limit of its own, so that content is not hidden for long after its upload.
        let privacy_rows = self.spread(Change::Privacy, max_rows).await?;
        let has_own_privacy = rows_downwards.max(privacy_rows) < max_rows;
        rows_downwards += privacy_rows;
        let mut rows_upwards = 0;
        let mut downwards = None;
        loop {
            if let Some(change) = downwards {
                rows_downwards += self.spread(change, max_rows.saturating_sub(rows_downwards)).await?;
            }
            rows_upwards += self.spread(Change::Judge, max_rows.saturating_sub(rows_upwards)).await?;
            let summary = self.flush().await?;

            let is_due = |change: &Change| summary.is_due(*change);
            downwards = [Change::Acquire, Change::Privacy, Change::Release]
                .into_iter()
                .find(is_due)
                .filter(|_| rows_downwards < max_rows);
            let upwards = Some(Change::Judge).filter(|change| is_due(change) && rows_upwards < max_rows);
            if downwards.is_none() && upwards.is_none() {
                return Ok(Summary { has_own_privacy, ..summary });
            }
            for change in downwards.into_iter().chain(upwards) {
                self.load_due(change).await?;
            }
        }
    }

    /// Reads some of the nodes that earlier work has left.
    async fn load_due(&mut self, change: Change) -> sqlx::Result<()> {
        macro_rules! blocks_in {
            ($index:literal) => {
                concat!(
                    "SELECT json_group_array(id / 8) FROM (SELECT id FROM nodes INDEXED BY ",
                    $index,
                    " ORDER BY id DESC LIMIT 1024)"
                )
            };
        }
        let query = match change {
            Change::Acquire => blocks_in!("to_acquire WHERE refs > 0 AND NOT needed"),
            Change::Release => blocks_in!("to_release WHERE refs = 0 AND needed"),
            Change::Judge => blocks_in!("to_judge WHERE whole != (state = 2 AND lacks = 0)"),
            Change::Privacy => {
                blocks_in!("to_change_privacy WHERE needed AND refs > 0 AND private != (private_refs = refs)")
            }
        };
        let blocks: String = sqlx::query_scalar(query).fetch_one(&mut **self).await?;
        self.load(from_json::<Vec<i64>>(&blocks)?).await?;
        if self.due_nodes(change, 1).is_empty() {
            return Err(crate::database::contradiction("an index of the nodes contradicts their rows"));
        }
        Ok(())
    }

    /// Applies a change to the nodes in memory, and to those that they lead to. Returns the number of rows.
    async fn spread(&mut self, change: Change, max_rows: usize) -> sqlx::Result<usize> {
        let mut rows = 0;
        while rows < max_rows {
            let nodes = self.due_nodes(change, NODES_AT_ONCE);
            if nodes.is_empty() {
                break;
            }
            rows += QUERY_COST + self.apply(change, nodes).await?;
        }
        Ok(rows)
    }

    /// Changes the first of these nodes, whose IDs descend, as far as one query finds their links. Returns the number of
    /// rows.
    async fn apply(&mut self, change: Change, mut nodes: Vec<i64>) -> sqlx::Result<usize> {
        let direction = match change {
            Change::Acquire | Change::Release | Change::Privacy => Direction::ToChildren,
            Change::Judge => Direction::ToParents,
        };
        let mut links = self.follow(&nodes, direction, 0).await?;
        if let Some((last, _)) = links.get(LINKS_AT_ONCE - 1) {
            nodes.retain(|id| id >= last);
        }

        let mut rows = nodes.len();
        let time = now();
        let mut changed = HashMap::new();
        for id in nodes {
            self.change_node(id, |node| node.apply(change));
            match change {
                Change::Acquire => self.change_block(id / NODES_PER_BLOCK, |block| block.acquire(time)),
                Change::Release => self.change_block(id / NODES_PER_BLOCK, |block| block.holds -= 1),
                Change::Judge | Change::Privacy => {}
            }
            self.update_privacy(id / NODES_PER_BLOCK);
            let is_whole = self.node(id).is_some_and(|node| node.is_whole);
            let is_private = self.node(id).is_some_and(|node| node.is_private);
            let block = self.block(id / NODES_PER_BLOCK).unwrap_or_default();
            changed.insert(id, Changed { is_whole, is_private, block });
        }

        loop {
            rows += links.len();
            self.tell_neighbours(change, &links, &changed).await?;
            let Some((node, after)) = links.get(LINKS_AT_ONCE - 1).copied() else { return Ok(rows) };
            self.flush_if_large().await?;
            links = self.follow(&[node], direction, after).await?;
        }
    }

    async fn tell_neighbours(
        &mut self,
        change: Change,
        links: &[Link],
        changed: &HashMap<i64, Changed>,
    ) -> sqlx::Result<()> {
        self.load(Vec::from_iter(links.iter().map(|(_, neighbour)| neighbour / NODES_PER_BLOCK))).await?;
        for &(node, neighbour) in links {
            let Some(Changed { is_whole, is_private, block }) = changed.get(&node) else { continue };
            match change {
                Change::Acquire => self.change_node(neighbour, |child| child.count_ref(*is_private, 1)),
                Change::Privacy => {
                    self.change_node(neighbour, |child| child.private_refs += if *is_private { 1 } else { -1 })
                }
                Change::Release => {
                    self.change_node(neighbour, |child| child.count_ref(*is_private, -1));
                    self.change_block(neighbour / NODES_PER_BLOCK, |child| child.inherit_release(block));
                }
                Change::Judge => self.change_node(neighbour, |parent| parent.lacks += if *is_whole { -1 } else { 1 }),
            }
        }
        Ok(())
    }
}
