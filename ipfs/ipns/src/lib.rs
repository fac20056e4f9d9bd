//! Signs and verifies IPNS records (<https://specs.ipfs.tech/ipns/ipns-record/>). Such a record says to which content a key
//! refers, and is signed by the owner of the key. This module does no I/O.

use std::time::Duration;

use ipld_core::ipld::Ipld;
use libp2p_identity::{Keypair, PublicKey};
use pinfold_base::PeerId;
use pinfold_base::ids::{IDENTITY, cid_from_bytes};
use pinfold_base::time::Timestamp;
use prost::Message as _;

/// Maximum size of a record, as in the specification.
pub const MAX_BYTES: usize = 10 * 1024;
const SIGNED_PREFIX: &[u8] = b"ipns-signature:";
/// Validity type of records that are valid until an expiry time. There is no other type.
const EXPIRY: i128 = 0;

#[derive(Clone, PartialEq, prost::Message)]
struct Entry {
    #[prost(bytes = "vec", optional, tag = "1")]
    value: Option<Vec<u8>>,
    #[prost(bytes = "vec", optional, tag = "2")]
    signature_v1: Option<Vec<u8>>,
    #[prost(int32, optional, tag = "3")]
    validity_type: Option<i32>,
    #[prost(bytes = "vec", optional, tag = "4")]
    validity: Option<Vec<u8>>,
    #[prost(uint64, optional, tag = "5")]
    sequence: Option<u64>,
    #[prost(uint64, optional, tag = "6")]
    ttl: Option<u64>,
    #[prost(bytes = "vec", optional, tag = "7")]
    public_key: Option<Vec<u8>>,
    #[prost(bytes = "vec", optional, tag = "8")]
    signature_v2: Option<Vec<u8>>,
    /// The signed values, in dag-cbor.
    #[prost(bytes = "vec", optional, tag = "9")]
    data: Option<Vec<u8>>,
}

/// A verified record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// A content path, such as `/ipfs/<cid>`.
    pub value: String,
    pub sequence: u64,
    /// How long the record may be used without asking for a new one.
    pub ttl: Duration,
    pub expiry: Timestamp,
    /// The record as it was received.
    pub bytes: Vec<u8>,
}

impl Record {
    /// The record has signatures of both versions, because old software knows only the first one.
    pub fn sign(
        key: &Keypair,
        value: String,
        sequence: u64,
        ttl: Duration,
        expiry: Timestamp,
    ) -> Result<Record, String> {
        let validity = expiry.to_string().into_bytes();
        let ttl_nanos = u64::try_from(ttl.as_nanos()).unwrap_or(u64::MAX);
        let data = ipld_core::ipld!({
            "Value": value.as_bytes().to_vec(), "Validity": validity.clone(), "ValidityType": EXPIRY, "Sequence": sequence,
            "TTL": ttl_nanos,
        });
        let data = serde_ipld_dagcbor::to_vec(&data).map_err(|error| error.to_string())?;

        let sign = |parts: &[&[u8]]| key.sign(&parts.concat()).map(Some).map_err(|error| error.to_string());
        let is_in_name = public_key(&key.public().to_peer_id(), None).is_ok();
        let entry = Entry {
            signature_v1: sign(&[value.as_bytes(), &validity, b"EOL"])?,
            signature_v2: sign(&[SIGNED_PREFIX, &data])?,
            value: Some(value.as_bytes().to_vec()),
            validity_type: Some(0),
            validity: Some(validity),
            sequence: Some(sequence),
            ttl: Some(ttl_nanos),
            public_key: (!is_in_name).then(|| key.public().encode_protobuf()),
            data: Some(data),
        };
        Ok(Record { value, sequence, ttl, expiry, bytes: entry.encode_to_vec() })
    }

    /// Of two records for one name, the one with the higher rank counts.
    pub fn rank(&self) -> (u64, Timestamp) {
        (self.sequence, self.expiry)
    }

    pub fn verify(name: &PeerId, bytes: Vec<u8>, now: Timestamp) -> Result<Record, String> {
        if bytes.len() > MAX_BYTES {
            return Err(format!("the record has {} bytes, at most {MAX_BYTES} are allowed", bytes.len()));
        }
        let entry = Entry::decode(bytes.as_slice()).map_err(|error| format!("not a record: {error}"))?;
        let (Some(signature), Some(data)) = (&entry.signature_v2, &entry.data) else {
            return Err("no signature of version 2".to_owned());
        };
        let signed = [SIGNED_PREFIX, data].concat();
        if !public_key(name, entry.public_key.as_deref())?.verify(&signed, signature) {
            return Err("the signature is wrong".to_owned());
        }

        let values = Values::decode(data)?;
        if entry.signature_v1.is_some() || entry.value.is_some() {
            values.check_copies(&entry)?;
        }
        let expiry = std::str::from_utf8(&values.validity).map_err(|_| "the expiry time is not text".to_owned())?;
        let expiry = Timestamp::parse(expiry).map_err(|error| format!("invalid expiry time: {error}"))?;
        if expiry <= now {
            return Err(format!("expired at {expiry}"));
        }

        // Early records have a binary CID instead of a path.
        let value = match cid_from_bytes(&values.value) {
            Ok(cid) => format!("/ipfs/{cid}"),
            Err(_) => String::from_utf8(values.value).map_err(|_| "the value is not text".to_owned())?,
        };
        Ok(Record { value, sequence: values.sequence, ttl: Duration::from_nanos(values.ttl_nanos), expiry, bytes })
    }

    /// How long the record may be cached from `now` on: its TTL, but not beyond its expiry.
    pub fn max_age(&self, now: Timestamp) -> Duration {
        let left = u64::try_from(self.expiry.seconds.saturating_sub(now.seconds + 1)).unwrap_or(0);
        self.ttl.min(Duration::from_secs(left))
    }
}

/// Returns the public key of an IPNS name. Short keys are part of the name, and all others are in the record.
fn public_key(name: &PeerId, in_record: Option<&[u8]>) -> Result<PublicKey, String> {
    let in_name = multihash::Multihash::<64>::from_bytes(&name.to_bytes()).ok().filter(|hash| hash.code() == IDENTITY);
    let encoded = match (in_record, &in_name) {
        (Some(key), _) if !key.is_empty() => key,
        (_, Some(hash)) => hash.digest(),
        (_, None) => return Err("the record lacks the public key".to_owned()),
    };
    let key = PublicKey::try_decode_protobuf(encoded).map_err(|error| format!("invalid public key: {error}"))?;
    if key.to_peer_id() == *name { Ok(key) } else { Err("the public key belongs to another name".to_owned()) }
}

/// The signed part of a record.
struct Values {
    value: Vec<u8>,
    validity: Vec<u8>,
    sequence: u64,
    ttl_nanos: u64,
}

impl Values {
    fn decode(data: &[u8]) -> Result<Values, String> {
        let invalid = |what: &str| format!("invalid {what} in the signed data");
        let Ok(Ipld::Map(mut map)) = serde_ipld_dagcbor::from_slice(data) else { return Err(invalid("map")) };
        let mut bytes = |key: &str| match map.remove(key) {
            Some(Ipld::Bytes(value)) => Ok(value),
            Some(_) | None => Err(invalid(key)),
        };
        let value = bytes("Value")?;
        let validity = bytes("Validity")?;
        let number = |key: &str| match map.get(key) {
            Some(Ipld::Integer(number)) => Ok(*number),
            Some(_) | None => Err(invalid(key)),
        };
        if number("ValidityType")? != EXPIRY {
            return Err(invalid("ValidityType"));
        }
        let unsigned = |key: &str| u64::try_from(number(key)?).map_err(|_| invalid(key));
        Ok(Values { value, validity, sequence: unsigned("Sequence")?, ttl_nanos: unsigned("TTL")? })
    }

    /// Checks that the unsigned copies of the values equal the signed values, because old software reads these copies.
    fn check_copies(&self, entry: &Entry) -> Result<(), String> {
        let is_equal = entry.value.as_deref().unwrap_or_default() == self.value
            && entry.validity.as_deref().unwrap_or_default() == self.validity
            && i128::from(entry.validity_type.unwrap_or_default()) == EXPIRY
            && entry.sequence.unwrap_or_default() == self.sequence
            && entry.ttl.unwrap_or_default() == self.ttl_nanos;
        if is_equal { Ok(()) } else { Err("the signed values differ from their unsigned copies".to_owned()) }
    }
}

#[cfg(test)]
mod tests {
    use ipld_core::ipld;

    use super::*;

    const NOW: Timestamp = Timestamp::from_seconds(1_800_000_000);

    fn entry(key: &Keypair, expiry: &str) -> Entry {
        let data = ipld!({
            "Value": b"/ipfs/bafkqaaa".to_vec(), "Validity": expiry.as_bytes().to_vec(), "ValidityType": 0, "Sequence": 3,
            "TTL": 60_000_000_000_u64,
        });
        let data = serde_ipld_dagcbor::to_vec(&data).unwrap();
        let signature = key.sign(&[SIGNED_PREFIX, &data].concat()).unwrap();
        Entry { signature_v2: Some(signature), data: Some(data), ..Entry::default() }
    }

    #[test]
    fn signed_records_are_valid_with_short_and_long_keys() {
        for key in [Keypair::generate_ed25519(), Keypair::generate_ecdsa()] {
            let expiry = Timestamp::from_seconds(NOW.seconds + 10);
            let record =
                Record::sign(&key, "/ipfs/bafkqaaa".to_owned(), 1 << 41, Duration::from_secs(60), expiry).unwrap();
            assert_eq!(Record::verify(&key.public().to_peer_id(), record.bytes.clone(), NOW), Ok(record));
        }
    }

    #[test]
    fn only_a_valid_record_of_the_key_is_accepted() {
        let (key, other) = (Keypair::generate_ed25519(), Keypair::generate_ed25519());
        let name = key.public().to_peer_id();
        let check = |entry: &Entry| Record::verify(&name, entry.encode_to_vec(), NOW);
        let good = entry(&key, "2100-01-01T00:00:00Z");
        let record = check(&good).unwrap();
        assert_eq!((record.value.as_str(), record.ttl.as_secs()), ("/ipfs/bafkqaaa", 60));
        let copied = |value: &str| Entry {
            value: Some(value.as_bytes().to_vec()),
            validity: Some(b"2100-01-01T00:00:00Z".to_vec()),
            sequence: Some(3),
            ttl: Some(60_000_000_000),
            ..good.clone()
        };
        assert!(check(&copied("/ipfs/bafkqaaa")).is_ok());
        for (bad, reason) in [
            (entry(&key, "2000-01-01T00:00:00Z"), "expired"),
            (entry(&other, "2100-01-01T00:00:00Z"), "signature is wrong"),
            (Entry { public_key: Some(other.public().encode_protobuf()), ..good.clone() }, "another name"),
            (copied("/ipfs/other"), "differ"),
            (Entry { signature_v2: None, ..good.clone() }, "no signature"),
        ] {
            let error = check(&bad).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
