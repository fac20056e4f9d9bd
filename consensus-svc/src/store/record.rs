//! Log entries and their encoding, `pinfold.storage.v1.Entry`. The encoding is the same on disk and on the network.

use std::sync::Arc;

use bytes::Bytes;
use pinfold_proto::storage;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};

use super::error::{Error, Result};
use crate::pinset::Halt;

/// The index of an entry and the leader that proposed it. IDs are ordered by leader and then by index, as in Raft.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogId {
    pub term: u64,
    pub node: u64,
    pub index: u64,
}

impl LogId {
    pub fn to_proto(self) -> storage::LogId {
        storage::LogId { leader: Some(storage::LeaderId { term: self.term, node: self.node }), index: self.index }
    }

    pub fn from_proto(id: &storage::LogId) -> LogId {
        let leader = id.leader.unwrap_or_default();
        LogId { term: leader.term, node: leader.node, index: id.index }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vote {
    pub term: u64,
    pub node: u64,
    pub committed: bool,
}

impl Vote {
    pub fn to_proto(self) -> storage::Vote {
        let leader = Some(storage::LeaderId { term: self.term, node: self.node });
        storage::Vote { leader, committed: self.committed }
    }

    pub fn from_proto(vote: &storage::Vote) -> Vote {
        let leader = vote.leader.unwrap_or_default();
        Vote { term: leader.term, node: leader.node, committed: vote.committed }
    }
}

/// The latest membership, and the ID of the log entry that contains it. Empty if there has been no such entry yet.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Membership {
    pub log_id: Option<LogId>,
    pub membership: Arc<storage::Membership>,
}

impl Membership {
    /// Whether a single peer can commit entries without the others.
    pub fn has_single_voter(&self) -> bool {
        self.membership.configs.iter().all(|set| set.ids.len() <= 1)
    }
}

/// A command together with its encoding. It is encoded only once, for the disk, the network and the state machine.
#[derive(Debug)]
pub struct Proposal {
    pub command: storage::Command,
    encoded: Bytes,
    /// Whether the encoded command has fields that this release does not know. `command` lacks them.
    pub has_unknown_fields: bool,
}

impl Proposal {
    pub fn new(command: storage::Command) -> Proposal {
        let encoded = command.encode_to_vec().into();
        Proposal { command, encoded, has_unknown_fields: false }
    }

    fn decode(encoded: Bytes) -> Result<Proposal> {
        let command = storage::Command::decode(encoded.clone()).map_err(|error| damaged("command", &error))?;
        // The decoder drops unknown fields, so the size changes if there are any.
        let has_unknown_fields = command.encoded_len() != encoded.len();
        Ok(Proposal { command, encoded, has_unknown_fields })
    }

    pub fn size_bytes(&self) -> usize {
        self.encoded.len()
    }
}

#[derive(Clone, Debug)]
pub enum Payload {
    /// An entry without contents, which a new leader writes first.
    Blank,
    Command(Arc<Proposal>),
    Membership(Arc<storage::Membership>),
}

/// One entry of the log.
#[derive(Clone, Debug)]
pub struct Record {
    pub id: LogId,
    pub payload: Payload,
}

/// The same message as `storage.v1.Entry`, but the command stays encoded. A test checks that both have the same
/// encoding.
#[derive(Clone, PartialEq, Message)]
struct RawEntry {
    #[prost(message, optional, tag = "1")]
    log_id: Option<storage::LogId>,
    #[prost(oneof = "RawPayload", tags = "2, 3, 4")]
    payload: Option<RawPayload>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum RawPayload {
    #[prost(message, tag = "2")]
    Blank(storage::Blank),
    #[prost(bytes = "bytes", tag = "3")]
    Command(Bytes),
    #[prost(message, tag = "4")]
    Membership(storage::Membership),
}

/// The same message as `storage.v1.EntryGroup`, but the entries stay encoded.
#[derive(Clone, PartialEq, Message)]
struct RawGroup {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    entries: Vec<Bytes>,
}

impl Record {
    /// Encoded size of the command.
    pub fn size_bytes(&self) -> usize {
        match &self.payload {
            Payload::Command(proposal) => proposal.size_bytes(),
            Payload::Blank | Payload::Membership(_) => 0,
        }
    }

    /// Encodes the entry as `storage.v1.Entry`.
    pub fn encode(&self) -> Bytes {
        let payload = match &self.payload {
            Payload::Blank => RawPayload::Blank(storage::Blank {}),
            Payload::Command(proposal) => RawPayload::Command(proposal.encoded.clone()),
            Payload::Membership(membership) => RawPayload::Membership(membership.as_ref().clone()),
        };
        RawEntry { log_id: Some(self.id.to_proto()), payload: Some(payload) }.encode_to_vec().into()
    }

    pub fn decode(encoded: Bytes) -> Result<Record> {
        let raw = RawEntry::decode(encoded).map_err(|error| damaged("entry", &error))?;
        let log_id = raw.log_id.ok_or_else(|| Error::damaged("a log entry has no ID"))?;
        let payload = match raw.payload {
            Some(RawPayload::Blank(_)) => Payload::Blank,
            Some(RawPayload::Command(command)) => Payload::Command(Arc::new(Proposal::decode(command)?)),
            Some(RawPayload::Membership(membership)) => Payload::Membership(Arc::new(membership)),
            None => return Err(Halt::UnknownCommand { index: log_id.index }.into()),
        };
        Ok(Record { id: LogId::from_proto(&log_id), payload })
    }
}

fn damaged(what: &str, error: &prost::DecodeError) -> Error {
    Error::damaged(format!("decode a log {what}: {error}"))
}

/// Joins encoded entries into one `storage.v1.EntryGroup`.
#[derive(Debug, Default)]
pub struct GroupBuilder {
    pub first: u64,
    pub last: u64,
    pub bytes: Vec<u8>,
}

impl GroupBuilder {
    pub fn starting_at(first: u64) -> GroupBuilder {
        GroupBuilder { first, last: first, bytes: Vec::new() }
    }

    pub fn push(&mut self, index: u64, entry: &Bytes) {
        let length = entry.len() as u64;
        self.bytes.reserve(1 + encoded_len_varint(length) + entry.len());
        encode_key(1, WireType::LengthDelimited, &mut self.bytes);
        encode_varint(length, &mut self.bytes);
        self.bytes.extend_from_slice(entry);
        self.last = index;
    }
}

/// Splits a group into its encoded entries.
pub fn split_group(group: Bytes) -> Result<Vec<Bytes>> {
    Ok(RawGroup::decode(group).map_err(|error| damaged("group", &error))?.entries)
}

#[cfg(test)]
mod tests {
    use super::*;
    use pinfold_proto::storage::{command, entry};

    fn command() -> storage::Command {
        let unpin = storage::Unpin {
            cid: vec![1, 2, 3],
            expected_revision: 7,
            request_key: b"k".to_vec(),
            ..Default::default()
        };
        let unpins = storage::UnpinMany { unpins: vec![unpin] };
        storage::Command { command: Some(command::Command::UnpinMany(unpins)), ..Default::default() }
    }

    /// Compares the handwritten encoding with that of the generated messages.
    #[test]
    fn records_are_storage_v1_entries() {
        let membership = storage::Membership {
            configs: vec![storage::NodeSet { ids: vec![1, 2] }],
            nodes: vec![storage::Node { id: 1, peer_id: vec![9], address: "a:1".into() }],
        };
        let payloads = [
            (Payload::Blank, entry::Payload::Blank(storage::Blank {})),
            (Payload::Command(Arc::new(Proposal::new(command()))), entry::Payload::Command(command())),
            (Payload::Membership(Arc::new(membership.clone())), entry::Payload::Membership(membership)),
        ];
        let mut group = GroupBuilder::starting_at(4);
        let mut expected = storage::EntryGroup::default();
        for (index, (payload, proto)) in (4..).zip(payloads) {
            let id = LogId { term: 3, node: 1 << 63, index };
            let record = Record { id, payload };
            let entry = storage::Entry { log_id: Some(id.to_proto()), payload: Some(proto) };
            assert_eq!(record.encode(), entry.encode_to_vec());
            let back = Record::decode(record.encode()).unwrap();
            assert_eq!((back.id, back.encode()), (id, record.encode()));
            group.push(index, &record.encode());
            expected.entries.push(entry);
        }
        assert_eq!((group.first, group.last), (4, 6));
        assert_eq!(group.bytes, expected.encode_to_vec());
        assert_eq!(split_group(group.bytes.into()).unwrap().len(), 3);
    }

    #[test]
    fn an_entry_of_a_later_version_is_not_damage() {
        let id = LogId { term: 1, node: 1, index: 1 };
        let entry = storage::Entry { log_id: Some(id.to_proto()), payload: None };
        assert!(matches!(Record::decode(entry.encode_to_vec().into()), Err(Error::Halt(Halt::UnknownCommand { .. }))));
        assert!(matches!(Record::decode(Bytes::from_static(&[0xff, 0xff])), Err(Error::Damaged(_))));
    }

    /// An entry with unknown fields is stored and sent with all of them, so that it can be applied after an upgrade.
    #[test]
    fn unknown_fields_of_a_command_are_noticed_and_kept() {
        let known = command().encode_to_vec();
        assert!(!Proposal::decode(known.clone().into()).unwrap().has_unknown_fields);
        // Field 900 with the value 1.
        let later: Bytes = [&known[..], &[0xa0, 0x38, 1]].concat().into();
        let proposal = Proposal::decode(later.clone()).unwrap();
        assert!(proposal.has_unknown_fields && proposal.command == command());
        let record = Record { id: LogId::default(), payload: Payload::Command(Arc::new(proposal)) };
        let Payload::Command(back) = Record::decode(record.encode()).unwrap().payload else { panic!("not a command") };
        assert!(back.has_unknown_fields && back.encoded == later);
    }
}
