//! Decodes DAG-CBOR and DAG-JSON documents, and limits the memory that they need.

use std::convert::Infallible;
use std::fmt::{self, Display};

use cbor4ii::core::dec;
use ipld_core::ipld::Ipld;
use pinfold_base::ids::shorten;
use serde::de::{Deserialize, DeserializeOwned, Deserializer, MapAccess, SeqAccess, Visitor};

use super::codec;

/// Maximum size of a decoded document, in units of about 128 bytes. A decoded value can need more than a hundred times
/// as much memory as the encoded one.
const MAX_UNITS: usize = 1024 * 1024;
/// Memory that a map needs in addition to its keys and values.
const MAP_UNITS: usize = 12;
/// Maximum nesting of lists and maps. Decoding needs stack space for each level.
const MAX_DEPTH: usize = 256;

/// Decodes a document in DAG-CBOR or DAG-JSON. Any other codec counts as DAG-CBOR.
pub fn decode(data: &[u8], codec: u64) -> Result<Ipld, String> {
    match codec {
        codec::DAG_JSON | codec::JSON => {
            check_integers(data)?;
            check_depth(data)?;
            limited(from_json(data), || from_json(data))
        }
        _ => limited(from_cbor(data), || from_cbor(data)),
    }
}

fn from_json<T: DeserializeOwned>(data: &[u8]) -> serde_json::Result<T> {
    let mut json = serde_json::Deserializer::from_slice(data);
    json.disable_recursion_limit();
    let value = T::deserialize(serde_ipld_dagjson::Deserializer::new(&mut json))?;
    json.end()?;
    Ok(value)
}

fn from_cbor<T: DeserializeOwned>(data: &[u8]) -> Result<T, serde_ipld_dagcbor::DecodeError<Infallible>> {
    // The decoder takes two steps for each level.
    let mut cbor =
        serde_ipld_dagcbor::de::Deserializer::from_reader(CborReader { data, steps_left: 2 * MAX_DEPTH + 2 });
    let value = T::deserialize(&mut cbor)?;
    cbor.end()?;
    Ok(value)
}

/// Like the library's reader, but with [`MAX_DEPTH`].
struct CborReader<'a> {
    data: &'a [u8],
    steps_left: usize,
}

impl<'a> dec::Read<'a> for CborReader<'a> {
    type Error = Infallible;

    fn fill<'b>(&'b mut self, bytes: usize) -> Result<dec::Reference<'a, 'b>, Infallible> {
        Ok(dec::Reference::Long(&self.data[..bytes.min(self.data.len())]))
    }

    fn advance(&mut self, bytes: usize) {
        self.data = &self.data[bytes.min(self.data.len())..];
    }

    fn step_in(&mut self) -> bool {
        if self.steps_left == 0 {
            return false;
        }
        self.steps_left -= 1;
        true
    }

    fn step_out(&mut self) {
        self.steps_left += 1;
    }
}

fn check_depth(json: &[u8]) -> Result<(), String> {
    let mut depth = 0_usize;
    for token in json_tokens(json) {
        match token {
            b"[" | b"{" if depth == MAX_DEPTH => return Err(format!("more than {MAX_DEPTH} levels of nesting")),
            b"[" | b"{" => depth += 1,
            b"]" | b"}" => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    Ok(())
}

/// Refuses integers that the JSON parser would round to floating-point numbers.
fn check_integers(json: &[u8]) -> Result<(), String> {
    let is_integer = |token: &&[u8]| token.strip_prefix(b"-").unwrap_or(token).iter().all(u8::is_ascii_digit);
    let mut integers = json_tokens(json).filter(is_integer).map(String::from_utf8_lossy);
    match integers.find(|text| text.parse::<i64>().is_err() && text.parse::<u64>().is_err()) {
        Some(text) => Err(format!("the integer {} has more than 64 bits; write it as a string", shorten(&text))),
        None => Ok(()),
    }
}

/// Splits JSON into strings with their quotes, numbers, words and punctuation marks.
pub fn json_tokens(mut json: &[u8]) -> impl Iterator<Item = &[u8]> {
    let is_separator = |byte: &u8| byte.is_ascii_whitespace() || b"{}[]:,\"".contains(byte);
    std::iter::from_fn(move || {
        json = json.trim_ascii_start();
        let length = match json.first()? {
            b'"' => string_length(json),
            first if is_separator(first) => Some(1),
            _ => json.iter().position(is_separator),
        };
        json.split_off(..length.unwrap_or(json.len()))
    })
}

/// Returns the length of the string at the start of `json`, with its quotes. `None` if the string does not end.
fn string_length(json: &[u8]) -> Option<usize> {
    let mut is_escaped = false;
    for (at, byte) in json.iter().enumerate().skip(1) {
        if is_escaped {
            is_escaped = false;
        } else if *byte == b'\\' {
            is_escaped = true;
        } else if *byte == b'"' {
            return Some(at + 1);
        }
    }
    None
}

fn limited<T, E: Display>(size: Result<Size, E>, decode: impl FnOnce() -> Result<T, E>) -> Result<T, String> {
    let failed = |error: E| shorten(&error.to_string());
    let Size(units) = size.map_err(failed)?;
    check_units(units)?;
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
