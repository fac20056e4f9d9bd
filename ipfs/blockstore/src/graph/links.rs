//! Adds and removes links, and counts each of them at both of its ends.

use std::collections::{BTreeSet, HashSet};

use pinfold_base::Privacy;

use super::rows::{BlockRow, Parsed};
use super::writing::Link;
use super::{NODES_PER_BLOCK, Node, PURGED_AT, Release, Writing, from_json, list, to_json};
use crate::database::contradiction;
use crate::running_clock::RunningClock;

/// Maximum number of links that one query returns. The SQL statements contain it as a literal.
pub(super) const LINKS_AT_ONCE: usize = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    ToChildren,
    /// Without pins and holds.
    ToParents,
}

impl Writing {
    /// Returns some links of these nodes, each as the node and its neighbour. They follow the order of the nodes, and
    /// then that of the neighbours, which begin after the ID `after`.
    pub(super) async fn follow(&mut self, nodes: &[i64], direction: Direction, after: i64) -> sqlx::Result<Vec<Link>> {
        let may_have_links =
            |id: &&i64| direction == Direction::ToParents || **id < 0 || Parsed::at_first(**id) == Parsed::Unknown;
        let nodes: Vec<i64> = nodes.iter().filter(may_have_links).copied().collect();
        if nodes.iter().all(|id| self.is_new(*id)) {
            let added = match direction {
                Direction::ToChildren => &self.added.to_children,
                Direction::ToParents => &self.added.to_parents,
            };
            let links = nodes.iter().flat_map(|id| added.range((*id, after + 1)..=(*id, i64::MAX)));
            return Ok(links.take(LINKS_AT_ONCE).copied().collect());
        }
        self.write_links().await?;
        let query = match direction {
            Direction::ToChildren => {
                "SELECT json_group_array(json_array(node, child + 0)) FROM (SELECT j.value AS node, child
                    FROM json_each(?) j CROSS JOIN links l ON l.parent = j.value AND child > ? LIMIT 4096)"
            }
            Direction::ToParents => {
                "SELECT json_group_array(json_array(node, parent + 0)) FROM (SELECT j.value AS node, l.parent
                    FROM json_each(?) j CROSS JOIN links l INDEXED BY parents ON child = j.value AND l.parent > ? LIMIT 4096)"
            }
        };
        let links: String = sqlx::query_scalar(query).bind(list(&nodes)).bind(after).fetch_one(&mut **self).await?;
        from_json(&links)
    }

    /// Adds links from nodes, which are given by their IDs. Returns the IDs of the children.
    pub async fn link(&mut self, links: &[(i64, &Node)]) -> sqlx::Result<Vec<i64>> {
        // These links count as private while their parents are.
        self.link_holders(links, Privacy::Public).await
    }

    /// The same for pins and holds, which are given by their negated IDs. Links that exist keep their privacy.
    pub async fn link_holders(&mut self, links: &[(i64, &Node)], privacy: Privacy) -> sqlx::Result<Vec<i64>> {
        let children = self.node_ids(&Vec::from_iter(links.iter().map(|(_, child)| *child))).await?;
        self.add_links(links.iter().zip(&children).map(|((parent, _), child)| (*parent, *child)).collect(), privacy)
            .await?;
        Ok(children)
    }

    /// Both ends must have been read.
    async fn add_links(&mut self, mut links: BTreeSet<Link>, privacy: Privacy) -> sqlx::Result<()> {
        links.retain(|link| !self.added.to_children.contains(link));
        let may_exist = |(parent, child): &Link| !self.is_new(*parent) && !self.is_new(*child);
        for link in self.existing(links.iter().copied().filter(may_exist).collect()).await? {
            links.remove(&link);
        }
        for (parent, child) in links {
            self.added.to_children.insert((parent, child));
            if parent > 0 {
                self.added.to_parents.insert((child, parent));
            }
            self.added.unwritten.push((parent, child, privacy.is_private()));
            self.count_link((parent, child), privacy, 1);
        }
        Ok(())
    }

    /// Returns those of the links that the database has.
    async fn existing(&mut self, links: Vec<Link>) -> sqlx::Result<Vec<Link>> {
        if links.is_empty() {
            return Ok(links);
        }
        let query = "SELECT json_group_array(json_array(l.parent, child)) FROM jsonb_each(?) j
            CROSS JOIN links l ON l.parent = j.value ->> 0 AND child = j.value ->> 1";
        let existing: String = sqlx::query_scalar(query).bind(to_json(&links)).fetch_one(&mut **self).await?;
        from_json(&existing)
    }

    /// The links must exist.
    async fn remove_links(&mut self, links: &[Link]) -> sqlx::Result<()> {
        if links.is_empty() {
            return Ok(());
        }
        let ends = links.iter().flat_map(|(parent, child)| [*parent, *child]).filter(|id| *id > 0);
        self.load(Vec::from_iter(ends.map(|id| id / NODES_PER_BLOCK))).await?;
        self.write_links().await?;
        let delete = "DELETE FROM links WHERE (parent, child) IN (SELECT value ->> 0, value ->> 1 FROM jsonb_each(?))
            RETURNING parent, child, private != 0";
        let deleted: Vec<(i64, i64, bool)> =
            sqlx::query_as(delete).bind(to_json(&links)).fetch_all(&mut **self).await?;
        if deleted.len() != links.len() {
            return Err(contradiction("a link can be listed, but not found"));
        }
        for (parent, child, is_private) in deleted {
            self.added.to_children.remove(&(parent, child));
            self.added.to_parents.remove(&(child, parent));
            self.count_link((parent, child), Privacy::of(is_private), -1);
        }
        Ok(())
    }

    /// Gives all links of these holds another privacy.
    pub async fn set_privacy(&mut self, holds: &[i64], privacy: Privacy) -> sqlx::Result<()> {
        self.write_links().await?;
        let update =
            "UPDATE links SET private = ?2 WHERE parent IN (SELECT -value FROM json_each(?1)) AND private != ?2
            RETURNING child";
        let update = sqlx::query_scalar(update).bind(list(holds)).bind(privacy.is_private());
        let children: Vec<i64> = update.fetch_all(&mut **self).await?;
        for some in children.chunks(LINKS_AT_ONCE) {
            self.load(some.iter().map(|child| child / NODES_PER_BLOCK)).await?;
            for child in some {
                self.change_node(*child, |child| child.private_refs += if privacy.is_private() { 1 } else { -1 });
            }
            self.flush_if_large().await?;
        }
        Ok(())
    }

    /// `privacy` is that of a link from a pin or a hold.
    fn count_link(&mut self, (parent, child): Link, privacy: Privacy, difference: i64) {
        if parent < 0 {
            self.change_node(child, |child| child.count_ref(privacy.is_private(), difference));
        } else if let Some(parent) = self.node(parent).filter(|parent| parent.is_needed) {
            self.change_node(child, |child| child.count_ref(parent.is_private, difference));
        }
        if self.node(child).is_some_and(|child| !child.is_whole) {
            self.change_node(parent, |parent| parent.lacks += difference);
        }
    }

    /// Removes all links of these parents. `mark` gets each child's block, the number of references that the child has
    /// left, and its privacy so far.
    async fn unlink(&mut self, parents: &[i64], mark: impl Fn(&mut BlockRow, i64, Privacy)) -> sqlx::Result<()> {
        loop {
            let links = self.follow(parents, Direction::ToChildren, 0).await?;
            self.remove_links(&links).await?;
            // A block may be public although what lies below it is not.
            let private = links.iter().filter(|(_, child)| self.node(*child).is_some_and(|child| child.is_private));
            let private: HashSet<i64> = private.map(|(_, child)| child / NODES_PER_BLOCK).collect();
            for (_, child) in &links {
                let (id, refs) = (child / NODES_PER_BLOCK, self.node(*child).map_or(0, |child| child.refs));
                self.change_block(id, |block| {
                    mark(block, refs, Privacy::of(block.is_private || private.contains(&id)))
                });
            }
            if links.len() < LINKS_AT_ONCE {
                return Ok(());
            }
            self.flush_if_large().await?;
        }
    }

    /// Removes all links of pins, which are given by their positive IDs.
    pub async fn release(&mut self, pins: &[i64], why: Release, clock: &RunningClock) -> sqlx::Result<()> {
        if pins.is_empty() {
            return Ok(());
        }
        let time = match why {
            Release::Unwanted | Release::Hidden => None,
            Release::Purged => Some(PURGED_AT),
            Release::Expired | Release::Unpinned | Release::UnpinnedInPublic => Some(clock.stamp(self).await?),
        };
        let mark = |block: &mut BlockRow, _, privacy: Privacy| {
            if let Some(time) = time {
                block.released_at = time;
                block.was_public = !privacy.is_private();
                block.is_removed |= why != Release::Expired;
            }
        };
        self.unlink(&Vec::from_iter(pins.iter().map(|id| -id)), mark).await
    }

    /// The same for holds. They leave no mark on the blocks that others still need, and do not undo a purge.
    pub async fn release_holds(&mut self, holds: &[i64], why: Release, clock: &RunningClock) -> sqlx::Result<()> {
        let is_wanted = !matches!(why, Release::Unwanted | Release::Hidden);
        let time = if is_wanted { Some(clock.stamp(self).await?) } else { None };
        let mark = |block: &mut BlockRow, refs: i64, privacy: Privacy| {
            if refs <= 0 {
                if why != Release::Unwanted {
                    block.was_public = why == Release::UnpinnedInPublic || (is_wanted && !privacy.is_private());
                }
                block.released_at = time.filter(|_| block.released_at >= 0).unwrap_or(block.released_at);
                block.is_removed |= why != Release::Expired;
            }
        };
        self.unlink(&Vec::from_iter(holds.iter().map(|id| -id)), mark).await
    }

    /// The hold under which a node has last arrived.
    pub fn lease(&self, node: i64) -> Option<i64> {
        self.node(node)?.lease
    }

    /// Adds nodes that have arrived to a hold, which has links only to those that are not below another one of it.
    /// `below` are the children of these nodes.
    pub async fn add_to_hold(&mut self, hold: i64, nodes: &[i64], below: &HashSet<i64>) -> sqlx::Result<()> {
        for id in nodes {
            self.change_node(*id, |node| node.lease = Some(hold));
        }
        let mut tops: BTreeSet<i64> = nodes.iter().copied().filter(|id| !below.contains(id)).collect();
        let known: Vec<i64> = tops.iter().copied().filter(|id| !self.is_new(*id)).collect();
        if !known.is_empty() {
            let query = "SELECT json_group_array(value) FROM json_each(?) j WHERE EXISTS
                (SELECT 1 FROM links l CROSS JOIN nodes n ON n.id = l.parent WHERE l.child = j.value AND n.lease = ?)";
            let covered: String =
                sqlx::query_scalar(query).bind(list(&known)).bind(hold).fetch_one(&mut **self).await?;
            for id in from_json::<Vec<i64>>(&covered)? {
                tops.remove(&id);
            }
        }
        self.add_links(tops.into_iter().map(|id| (-hold, id)).collect(), Privacy::Private).await?;
        let covered =
            self.existing(below.iter().filter(|id| !self.is_new(**id)).map(|id| (-hold, *id)).collect()).await?;
        self.remove_links(&covered).await
    }

    /// Marks the blocks with these IDs as absent, and removes their links.
    pub async fn clear(&mut self, blocks: &[i64]) -> sqlx::Result<()> {
        self.load(blocks.iter().copied()).await?;
        let nodes: Vec<i64> = blocks.iter().flat_map(|block| self.node_ids_of(*block)).collect();
        self.unlink(&nodes, |_, _, _| {}).await?;

        self.load(blocks.iter().copied()).await?;
        for id in nodes {
            self.change_node(id, |node| {
                node.parsed = Parsed::at_first(id);
                node.lease = None;
            });
        }
        for id in blocks {
            self.change_data(*id, |block| *block = BlockRow { holds: block.holds, ..BlockRow::default() });
            self.update_privacy(*id);
        }
        Ok(())
    }
}
