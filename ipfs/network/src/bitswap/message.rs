//! The messages of bitswap 1.1 and 1.2 (<https://specs.ipfs.tech/bitswap-protocol/>). This module does no I/O.

use bytes::Bytes;
use ipfs_unixfs::{HashFunction, Verified, check_hash_known, is_identity};
use multihash::Multihash;
use pinfold_base::Cid;
use prost::Message as _;
use prost::encoding::{decode_varint, encode_varint};

use crate::wire::{Field, fields};

pub const MAX_MESSAGE_BYTES: usize = 4 * 1024 * 1024;

/// Number of open wants that Kubo and Helia keep for each node. They drop further ones without an answer.
pub const MAX_WANTS: usize = 1024;

/// Maximum number of entries of each kind that are taken from a message. A list can cancel all wants, and make new ones.
const MAX_ENTRIES: usize = 4 * MAX_WANTS;

/// What identifies a block, whatever the version and the codec of its CID.
pub type Hash = Multihash<64>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Block,
    /// Only whether the node has the block.
    Have,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wanted {
    pub kind: Kind,
    /// Higher priorities are served first.
    pub priority: i32,
    /// Whether the node wants to be told if the block is missing.
    pub send_dont_have: bool,
}

/// A block as it arrives, without a proof of what it is.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Payload {
    /// The CID without its digest.
    #[prost(bytes = "bytes", tag = 1)]
    prefix: Bytes,
    #[prost(bytes = "bytes", tag = 2)]
    pub data: Bytes,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Message {
    /// Changes of the sender's wants. `None` cancels one.
    pub wants: Vec<(Cid, Option<Wanted>)>,
    /// Whether `wants` replaces all earlier wants.
    pub is_full: bool,
    pub blocks: Vec<Payload>,
    /// Whether the sender has these blocks.
    pub presences: Vec<(Cid, bool)>,
}

#[derive(prost::Message)]
struct Encoded {
    #[prost(message, optional, tag = 1)]
    list: Option<List>,
    #[prost(message, repeated, tag = 3)]
    blocks: Vec<Payload>,
    #[prost(message, repeated, tag = 4)]
    presences: Vec<Presence>,
}

#[derive(prost::Message)]
struct List {
    #[prost(message, repeated, tag = 1)]
    entries: Vec<Entry>,
    #[prost(bool, tag = 2)]
    is_full: bool,
}

#[derive(prost::Message)]
struct Entry {
    #[prost(bytes, tag = 1)]
    cid: Vec<u8>,
    #[prost(int32, tag = 2)]
    priority: i32,
    #[prost(bool, tag = 3)]
    is_cancel: bool,
    #[prost(bool, tag = 4)]
    is_have: bool,
    #[prost(bool, tag = 5)]
    send_dont_have: bool,
}

#[derive(prost::Message)]
struct Presence {
    #[prost(bytes, tag = 1)]
    cid: Vec<u8>,
    #[prost(bool, tag = 2)]
    is_missing: bool,
}

impl Entry {
    /// `None` if the entry cancels a want.
    fn wanted(&self) -> Option<Wanted> {
        if self.is_cancel {
            return None;
        }
        let kind = if self.is_have { Kind::Have } else { Kind::Block };
        Some(Wanted { kind, priority: self.priority, send_dont_have: self.send_dont_have })
    }
}

impl Payload {
    /// The prefix is that of the block's CID, which must be the one that was asked for.
    pub fn of(block: Verified) -> Payload {
        let cid = block.cid();
        let mut prefix = Vec::new();
        for number in [cid.version().into(), cid.codec(), cid.hash().code(), cid.hash().size().into()] {
            encode_varint(number, &mut prefix);
        }
        Payload { prefix: prefix.into(), data: block.into_data() }
    }

    /// Hashes the data with the function that the prefix names.
    pub fn hash(&self) -> Option<Hash> {
        let mut prefix = self.prefix.clone();
        let [_version, _codec, code, size] = std::array::from_fn(|_| decode_varint(&mut prefix).ok());
        let size = usize::try_from(size?).ok()?;
        let zeros = [0; 64];
        let like = Hash::wrap(code?, zeros.get(..size)?).ok()?;
        Some(HashFunction::of_hash(&like)?.digest(&self.data))
    }
}

impl Message {
    /// Leaves out entries that are invalid or too many.
    pub fn decode(bytes: Bytes) -> Message {
        let mut message = Message::default();
        for field in fields(bytes) {
            match field {
                (1, Field::Bytes(list)) => message.decode_list(list),
                (3, Field::Bytes(block)) if message.blocks.len() < MAX_ENTRIES => {
                    if let Ok(payload) = Payload::decode(block) {
                        message.blocks.push(payload);
                    }
                }
                (4, Field::Bytes(presence)) if message.presences.len() < MAX_ENTRIES => {
                    let presence = Presence::decode(presence).unwrap_or_default();
                    if let Some(cid) = cid_of(&presence.cid) {
                        message.presences.push((cid, !presence.is_missing));
                    }
                }
                _ => {}
            }
        }
        message
    }

    fn decode_list(&mut self, list: Bytes) {
        for field in fields(list) {
            match field {
                (1, Field::Bytes(entry)) if self.wants.len() < MAX_ENTRIES => {
                    let entry = Entry::decode(entry).unwrap_or_default();
                    if let Some(cid) = cid_of(&entry.cid) {
                        self.wants.push((cid, entry.wanted()));
                    }
                }
                (2, Field::Number(is_full)) => self.is_full = is_full != 0,
                _ => {}
            }
        }
    }

    /// Returns the message with its length in front.
    pub fn encode(self) -> Vec<u8> {
        let entry = |(cid, wanted): (Cid, Option<Wanted>)| Entry {
            cid: cid.to_bytes(),
            priority: wanted.map_or(0, |wanted| wanted.priority),
            is_cancel: wanted.is_none(),
            is_have: wanted.is_some_and(|wanted| wanted.kind == Kind::Have),
            send_dont_have: wanted.is_some_and(|wanted| wanted.send_dont_have),
        };
        let presence = |(cid, has): (Cid, bool)| Presence { cid: cid.to_bytes(), is_missing: !has };
        let list = List { entries: self.wants.into_iter().map(entry).collect(), is_full: self.is_full };
        let list = (list.is_full || !list.entries.is_empty()).then_some(list);
        let presences = self.presences.into_iter().map(presence).collect();
        Encoded { list, blocks: self.blocks, presences }.encode_length_delimited_to_vec()
    }
}

fn cid_of(bytes: &[u8]) -> Option<Cid> {
    Cid::try_from(bytes).ok().filter(|cid| !is_identity(cid) && check_hash_known(cid).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::block;

    fn decoded(message: Message) -> Message {
        let mut bytes = Bytes::from(message.encode());
        assert_eq!(decode_varint(&mut bytes).unwrap(), bytes.len() as u64);
        Message::decode(bytes)
    }

    #[test]
    fn messages_survive_encoding_and_blocks_are_known_by_their_hash() {
        let (one, other) = (block(1, 10), block(2, 10));
        let old = Verified::unchanged(Cid::new_v0(*one.cid().hash()).unwrap(), one.data().clone());
        let wanted = Wanted { kind: Kind::Have, priority: 7, send_dont_have: true };
        let message = Message {
            wants: vec![(*one.cid(), Some(wanted)), (*other.cid(), None)],
            is_full: true,
            blocks: vec![Payload::of(old)],
            presences: vec![(*one.cid(), true), (*other.cid(), false)],
        };
        assert_eq!(decoded(message.clone()), message);
        assert_eq!(message.blocks[0].prefix[..], [0x00, 0x70, 0x12, 0x20]);
        assert_eq!(message.blocks[0].hash(), Some(*one.cid().hash()));
    }

    #[test]
    fn the_entries_of_a_message_are_limited() {
        let message = Message {
            blocks: vec![Payload::default(); 100_000],
            wants: vec![(*block(1, 1).cid(), None); 10_000],
            ..Message::default()
        };
        let message = decoded(message);
        assert_eq!((message.blocks.len(), message.wants.len()), (MAX_ENTRIES, MAX_ENTRIES));
        assert_eq!(message.blocks[0].hash(), None);
    }
}
