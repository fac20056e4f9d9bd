//! Formats and parses the IDs of pin objects (Pinning Service API), and their lines in state exports.

use multiaddr::Multiaddr;
use pinfold_proto::types::{KeyValue, PinObject};
use serde::Serialize;

use crate::formats::json::{PinObjectJson, append_go_json};
use crate::model::pin::{MAX_NAME_BYTES, MAX_ORIGINS, MAX_USER_BYTES, check_metadata};
use crate::time::Timestamp;
use crate::{Error, Result, address, ids};

const NANOS_PER_MILLI: i64 = 1_000_000;

/// Formats the ID of a pin object as clients see it.
pub fn id_text(id: i64) -> String {
    format!("{id:016x}")
}

/// Parses the ID of a pin object. Returns `None` for text that [`id_text`] never returns.
pub fn parse_id(text: &str) -> Option<i64> {
    let id = i64::from_str_radix(text, 16).ok().filter(|id| *id > 0)?;
    (id_text(id) == text).then_some(id)
}

/// Returns the creation time of the pin object with this ID.
pub fn created(id: i64) -> Timestamp {
    Timestamp::from_unix_nanos(id.saturating_mul(NANOS_PER_MILLI))
}

/// Returns the lowest ID of a pin object that was created at this time or later.
pub fn first_id_at(time: Timestamp) -> i64 {
    let nanos = time.unix_nanos();
    nanos.div_euclid(NANOS_PER_MILLI) + i64::from(nanos.rem_euclid(NANOS_PER_MILLI) > 0)
}

/// Returns the highest ID of a pin object that was created at this time or earlier.
pub fn last_id_at(time: Timestamp) -> i64 {
    time.unix_nanos().div_euclid(NANOS_PER_MILLI)
}

/// A line of a state export that contains a pin object.
#[derive(Serialize)]
pub struct PinObjectLine {
    pub pin_object: PinObjectJson,
}

impl PinObjectLine {
    pub fn append(into: &mut Vec<u8>, object: PinObject) -> Result<()> {
        append_go_json(into, &PinObjectLine::try_from(object)?);
        Ok(())
    }
}

impl TryFrom<PinObject> for PinObjectLine {
    type Error = Error;

    fn try_from(object: PinObject) -> Result<PinObjectLine> {
        let pin_object = PinObjectJson {
            cid: ids::cid_from_bytes(&object.cid)?.to_string(),
            created: created(object.id),
            user: object.user,
            name: object.name,
            meta: object.meta.into_iter().map(|entry| (entry.key, entry.value)).collect(),
            origins: origin_texts(&object.origins)?,
        };
        Ok(PinObjectLine { pin_object })
    }
}

pub fn origin_texts(origins: &[Vec<u8>]) -> Result<Vec<String>> {
    let text = |origin: &Vec<u8>| Multiaddr::try_from(origin.clone()).map(|address| address.to_string());
    origins.iter().map(text).collect::<Result<_, _>>().map_err(|error| Error::internal(format!("origins: {error}")))
}

impl TryFrom<PinObjectJson> for PinObject {
    type Error = Error;

    fn try_from(json: PinObjectJson) -> Result<PinObject> {
        let invalid = |what: &str| Error::invalid(format!("pin_object.{what}"));
        let id = first_id_at(json.created);
        if id <= 0 {
            return Err(invalid("created: must be after 1970"));
        }
        if json.user.len() > MAX_USER_BYTES || json.name.len() > MAX_NAME_BYTES || json.origins.len() > MAX_ORIGINS {
            return Err(invalid("user, name or origins: too long"));
        }
        check_metadata(json.meta.iter().map(|(key, value)| (key.as_str(), value.as_str())))?;
        let origins = json.origins.iter().map(|text| Ok(address::parse_multiaddr(text)?.to_vec()));
        Ok(PinObject {
            id,
            user: json.user,
            cid: ids::parse_cid(&json.cid).map_err(|error| error.context("pin_object.cid"))?.to_bytes(),
            name: json.name,
            meta: json.meta.into_iter().map(|(key, value)| KeyValue { key, value }).collect(),
            origins: origins.collect::<Result<_>>()?,
            revision: 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_and_times_convert_both_ways() {
        const ID: i64 = 1_790_000_000_123;
        assert_eq!(parse_id(&id_text(ID)), Some(ID));
        assert_eq!(first_id_at(created(ID)), ID);
        assert_eq!(created(ID).to_string(), "2026-09-21T14:13:20.123Z");
        let later = Timestamp { nanos: 123_000_001, ..created(ID) };
        assert_eq!((first_id_at(later), last_id_at(later), last_id_at(created(ID))), (ID + 1, ID, ID));
        for text in
            ["", "0", "1a0c4506c7b", "0000000000000000", "-000000000000001", "000001A0C4506C7B", "+00001a0c4506c7b"]
        {
            assert_eq!(parse_id(text), None, "{text}");
        }
    }

    #[test]
    fn an_exported_object_is_read_without_loss() {
        let object = PinObject {
            id: 1_790_000_000_123,
            user: "ann".to_owned(),
            cid: ids::parse_cid("bafkqaaa").unwrap().to_bytes(),
            name: "photos".to_owned(),
            meta: vec![KeyValue { key: "app".to_owned(), value: "x".to_owned() }],
            origins: vec![address::parse_multiaddr("/ip4/192.0.2.1/tcp/4001").unwrap().to_vec()],
            revision: 0,
        };
        let line = serde_json::to_value(PinObjectLine::try_from(object.clone()).unwrap()).unwrap();
        let json: PinObjectJson = serde_json::from_value(line["pin_object"].clone()).unwrap();
        assert_eq!(PinObject::try_from(json).unwrap(), object);
    }
}
