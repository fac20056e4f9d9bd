//! A node of a sharded directory, which is a HAMT (hash array mapped trie). The name of each link begins with an index
//! in hexadecimal digits. If the name consists only of this index, the link leads to another node. Otherwise, it leads
//! to an entry of the directory.

use pinfold_base::Cid;

use super::link::Link;
use super::murmur3::murmur3_x64_64;
use super::verified::InvalidBlock;

/// Multihash code of murmur3-x64-64.
pub const MURMUR3: u64 = 0x22;
const DEFAULT_FANOUT: u64 = 256;
const MAX_FANOUT: u64 = 1024;

#[derive(Clone, Debug)]
pub struct Shard {
    links: Vec<Link>,
    /// Number of bits of a name's hash that select a child.
    bits: u32,
    /// Number of characters of an index.
    digits: usize,
}

/// A link of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Child {
    Entry(Link),
    Shard(Cid),
}

impl Shard {
    pub fn new(
        cid: &Cid,
        links: Vec<Link>,
        fanout: Option<u64>,
        hash_type: Option<u64>,
    ) -> Result<Shard, InvalidBlock> {
        let fanout = fanout.unwrap_or(DEFAULT_FANOUT);
        if !fanout.is_power_of_two() || !(8..=MAX_FANOUT).contains(&fanout) {
            return Err(InvalidBlock::new(
                cid,
                format!("the sharded directory has an unsupported fan-out of {fanout}"),
            ));
        }
        if hash_type.is_some_and(|hash| hash != MURMUR3) {
            return Err(InvalidBlock::new(cid, "the sharded directory uses an unknown hash function"));
        }
        Ok(Shard { links, bits: fanout.ilog2(), digits: format!("{:X}", fanout - 1).len() })
    }

    /// Returns the child that leads to the entry `name`. `depth` is the number of shards above this one.
    pub fn find(&self, name: impl AsRef<[u8]>, depth: u32) -> Option<Child> {
        let name = name.as_ref();
        let skipped = depth * self.bits;
        if skipped + self.bits > u64::BITS {
            return None;
        }
        let index = (murmur3_x64_64(name) << skipped) >> (u64::BITS - self.bits);
        let index = format!("{index:0digits$X}", digits = self.digits);
        let matches = |link: &&Link| match link.name.strip_prefix(index.as_bytes()) {
            Some(rest) => rest.is_empty() || rest == name,
            None => false,
        };
        self.links.iter().find(matches).and_then(|link| self.child(link))
    }

    /// All children, in the order of the links. Links without an index are ignored.
    pub fn children(&self) -> impl Iterator<Item = Child> {
        self.links.iter().filter_map(|link| self.child(link))
    }

    pub(crate) fn fanout(&self) -> usize {
        1 << self.bits
    }

    /// Each child with its index and its size, or `None` for a link without an index.
    pub(crate) fn indexed_children(&self) -> impl Iterator<Item = Option<(usize, Child, u64)>> {
        self.links.iter().map(|link| {
            let digits = std::str::from_utf8(link.name.get(..self.digits)?).ok()?;
            let index = usize::from_str_radix(digits, 16).ok().filter(|index| *index < self.fanout())?;
            Some((index, self.child(link)?, link.dag_bytes))
        })
    }

    fn child(&self, link: &Link) -> Option<Child> {
        if link.name.len() < self.digits {
            return None;
        }
        let name = link.name.slice(self.digits..);
        Some(if name.is_empty() { Child::Shard(link.cid) } else { Child::Entry(Link { name, ..link.clone() }) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_not_deeper_than_the_hash_of_a_name() {
        let cid = Cid::new_v1(0x70, multihash::Multihash::wrap(0, b"x").unwrap());
        let links = (0..256).map(|index| Link { name: format!("{index:02X}").into(), cid, dag_bytes: 0 }).collect();
        let endless = Shard::new(&cid, links, Some(256), Some(MURMUR3)).unwrap();
        assert_eq!(endless.find("name", 7), Some(Child::Shard(cid)));
        assert_eq!(endless.find("name", 8), None);
        for fanout in [0, 1, 100, 4096, u64::MAX] {
            assert!(Shard::new(&cid, Vec::new(), Some(fanout), None).is_err(), "{fanout}");
        }
    }
}
