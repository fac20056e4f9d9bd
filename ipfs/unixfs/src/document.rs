//! Decodes DAG-CBOR and DAG-JSON documents, and limits the memory that they need.

use std::fmt::{self, Display};

use ipld_core::ipld::Ipld;
use pinfold_base::ids::shorten;
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

use super::codec;

/// Maximum size of a decoded document, in units of about 128 bytes. A decoded value can need more than a hundred times
/// as much memory as the encoded one.
const MAX_UNITS: usize = 512 * 1024;
/// Memory that a map needs in addition to its keys and values.
const MAP_UNITS: usize = 12;

/// Decodes a document in DAG-CBOR or DAG-JSON. Any other codec counts as DAG-CBOR.
pub fn decode(data: &[u8], codec: u64) -> Result<Ipld, String> {
    match codec {
        codec::DAG_JSON | codec::JSON => {
            limited(serde_ipld_dagjson::from_slice(data), || serde_ipld_dagjson::from_slice(data))
        }
        _ => limited(serde_ipld_dagcbor::from_slice(data), || serde_ipld_dagcbor::from_slice(data)),
    }
}

/// Parses JSON without special rules for links.
pub fn parse_json(data: &[u8]) -> Result<serde_json::Value, String> {
    limited(serde_json::from_slice(data), || serde_json::from_slice(data))
}

fn limited<T, E: Display>(size: Result<Size, E>, decode: impl FnOnce() -> Result<T, E>) -> Result<T, String> {
    let failed = |error: E| shorten(&error.to_string());
    check_units(size.map_err(failed)?.0)?;
    decode().map_err(failed)
}

/// Returns an error if the decoded document would need too much memory.
pub fn check_units(units: usize) -> Result<(), String> {
    if units > MAX_UNITS { Err("the document has too many values".to_owned()) } else { Ok(()) }
}

/// Returns the size of `maps` maps with `entries` entries each.
pub const fn units_of_maps(maps: usize, entries: usize) -> usize {
    maps * (MAP_UNITS + 2 * entries)
}

/// The size of a document, which is determined without decoding it.
struct Size(usize);

impl<'de> Deserialize<'de> for Size {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Size, D::Error> {
        deserializer.deserialize_any(SizeVisitor)
    }
}

struct SizeVisitor;

impl<'de> Visitor<'de> for SizeVisitor {
    type Value = Size;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a value")
    }

    fn visit_bool<E>(self, _: bool) -> Result<Size, E> {
        Ok(Size(1))
    }

    fn visit_i64<E>(self, _: i64) -> Result<Size, E> {
        Ok(Size(1))
    }

    fn visit_i128<E>(self, _: i128) -> Result<Size, E> {
        Ok(Size(1))
    }

    fn visit_u64<E>(self, _: u64) -> Result<Size, E> {
        Ok(Size(1))
    }

    fn visit_f64<E>(self, _: f64) -> Result<Size, E> {
        Ok(Size(1))
    }

    fn visit_str<E>(self, _: &str) -> Result<Size, E> {
        Ok(Size(1))
    }

    fn visit_bytes<E>(self, _: &[u8]) -> Result<Size, E> {
        Ok(Size(1))
    }

    fn visit_none<E>(self) -> Result<Size, E> {
        Ok(Size(1))
    }

    fn visit_unit<E>(self) -> Result<Size, E> {
        Ok(Size(1))
    }

    /// In both formats, links are the only newtype structs.
    fn visit_newtype_struct<D: Deserializer<'de>>(self, link: D) -> Result<Size, D::Error> {
        link.deserialize_bytes(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Size, A::Error> {
        let mut size = Size(1);
        while let Some(Size(value)) = list.next_element()? {
            size.0 += value;
        }
        Ok(size)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Size, A::Error> {
        let mut size = Size(MAP_UNITS);
        while let Some((Size(key), Size(value))) = map.next_entry()? {
            size.0 += key + value;
        }
        Ok(size)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // guarantees: S11
    #[test]
    fn documents_that_would_fill_the_memory_are_refused() {
        // The smallest values and the smallest maps, each in a block of 2 MiB.
        let zeros = [&[0x9a, 0, 0x1f, 0xff, 0][..], &vec![0; 0x1f_ff00]].concat();
        let maps = [&[0x9a, 0, 0x0a, 0, 0][..], &[0xa1, 0x60, 0xf6].repeat(0x0a_0000)].concat();
        for data in [zeros, maps] {
            assert_eq!(decode(&data, codec::DAG_CBOR).unwrap_err(), "the document has too many values");
        }
        let json = format!("[{}0]", "0,".repeat(1024 * 1024));
        assert_eq!(decode(json.as_bytes(), codec::DAG_JSON).unwrap_err(), "the document has too many values");
        assert_eq!(parse_json(json.as_bytes()).unwrap_err(), "the document has too many values");
    }

    #[test]
    fn large_documents_with_ordinary_values_are_decoded() {
        let entry = "{\"name\":\"a\",\"size\":1,\"link\":{\"/\":\"bafkqaaa\"},\"data\":{\"/\":{\"bytes\":\"AA\"}}},";
        let json = format!("[{}null]", entry.repeat(20_000));
        let document = decode(json.as_bytes(), codec::DAG_JSON).unwrap();
        let cbor = serde_ipld_dagcbor::to_vec(&document).unwrap();
        assert_eq!(decode(&cbor, codec::DAG_CBOR).unwrap(), document);
    }
}
