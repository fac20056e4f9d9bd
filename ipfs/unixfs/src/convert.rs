//! Converts documents between IPLD codecs such as DAG-JSON and DAG-CBOR.

use std::collections::BTreeMap;
use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use ipld_core::ipld::Ipld;
use ipld_dagpb::PbNode;
use pinfold_base::ids::shorten;
use pinfold_base::{Cid, Error, Result};
use serde::Serialize as _;

use super::codec;
use super::document::{self, check_units, units_of_maps};

/// Converts a document from the codec `from` to the codec `to`. The result is always in canonical form, even if the two
/// codecs are the same.
pub fn convert(data: &[u8], from: u64, to: u64) -> Result<Vec<u8>> {
    let document = decode(data, from)?;
    match (from, to) {
        (codec::DAG_JOSE, codec::DAG_JOSE) => Ok(data.to_vec()),
        (codec::DAG_JOSE, _) => encode(&readable_jose(document), to),
        (_, _) => encode(&document, to),
    }
}

/// Converts DAG-JOSE to the general serialization of JOSE, which has its bytes in base64. Adds the link to the payload.
fn readable_jose(document: Ipld) -> Ipld {
    let Ipld::Map(map) = document else { return document };
    let link = match map.get("payload") {
        Some(Ipld::Bytes(payload)) => Cid::try_from(payload.as_slice()).ok(),
        Some(_) | None => None,
    };

    let mut readable = BTreeMap::new();
    for (key, value) in map {
        let converted = match (key.as_str(), value) {
            (_, Ipld::Bytes(bytes)) => Ipld::String(URL_SAFE_NO_PAD.encode(bytes)),
            ("signatures" | "recipients", Ipld::List(list)) => {
                Ipld::List(list.into_iter().map(readable_jose).collect())
            }
            (_, other) => other,
        };
        readable.insert(key, converted);
    }
    if let Some(cid) = link {
        readable.insert("link".to_owned(), Ipld::Link(cid));
    }
    Ipld::Map(readable)
}

/// Decodes a block into the values that paths can name.
pub(crate) fn to_values(data: &[u8], codec: u64) -> Result<Ipld> {
    let document = decode(data, codec)?;
    Ok(if codec == codec::DAG_JOSE { readable_jose(document) } else { document })
}

fn decode(data: &[u8], from: u64) -> Result<Ipld> {
    let invalid = |name: &str, reason: &str| Error::invalid(format!("invalid {name}: {reason}"));
    match from {
        codec::RAW => Ok(Ipld::Bytes(data.to_vec())),
        codec::DAG_PB => decode_dag_pb(data).map_err(|reason| invalid("dag-pb", &reason)),
        codec::DAG_JOSE => document::decode(data, from).map_err(|reason| invalid("dag-jose", &reason)),
        codec::DAG_CBOR | codec::CBOR => document::decode(data, from).map_err(|reason| invalid("dag-cbor", &reason)),
        codec::DAG_JSON | codec::JSON => document::decode(data, from).map_err(|reason| invalid("dag-json", &reason)),
        other => Err(Error::invalid(format!("cannot convert from the codec 0x{other:x}"))),
    }
}

fn decode_dag_pb(data: &[u8]) -> Result<Ipld, String> {
    let node = PbNode::from_bytes(Bytes::copy_from_slice(data)).map_err(|error| shorten(&error.to_string()))?;
    // Each link becomes a map with a hash, a name and a size.
    check_units(units_of_maps(node.links.len(), 3))?;
    Ok(node.into())
}

pub(crate) fn encode(document: &Ipld, to: u64) -> Result<Vec<u8>> {
    let impossible = |name: &str, error: &dyn std::fmt::Display| {
        Error::invalid(format!("the document cannot be written as {name}: {}", shorten(&error.to_string())))
    };
    match (to, document) {
        (codec::RAW, Ipld::Bytes(data)) => Ok(data.clone()),
        (codec::RAW, _) => Err(impossible("raw", &"it is not a sequence of bytes")),
        (codec::DAG_PB, _) => ipld_dagpb::from_ipld(document).map_err(|error| impossible("dag-pb", &error)),
        (codec::DAG_CBOR | codec::CBOR, _) => {
            serde_ipld_dagcbor::to_vec(document).map_err(|error| impossible("dag-cbor", &error))
        }
        (codec::DAG_JSON | codec::JSON, _) => {
            let mut json = serde_json::Serializer::with_formatter(Vec::new(), CanonicalFloats);
            document
                .serialize(serde_ipld_dagjson::Serializer::new(&mut json))
                .map_err(|error| impossible("dag-json", &error))?;
            Ok(json.into_inner())
        }
        (other, _) => Err(Error::invalid(format!("cannot convert to the codec 0x{other:x}"))),
    }
}

/// Writes numbers as JavaScript and Go do, so that documents get the same CIDs.
struct CanonicalFloats;

impl serde_json::ser::Formatter for CanonicalFloats {
    fn write_f64<W: io::Write + ?Sized>(&mut self, writer: &mut W, value: f64) -> io::Result<()> {
        // Without an exponent, a larger number would look like an integer that cannot be read back.
        match value.abs() {
            0.0 | 1e-6..9.2e18 => write!(writer, "{value}"),
            ..1.0 => write!(writer, "{value:e}"),
            _ => writer.write_all(format!("{value:e}").replace('e', "e+").as_bytes()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CID: &str = "QmZULkCELmmk5XNfCgTnCyFgAVxBRBXyDHGGMVoLFLiXEN";

    #[test]
    fn documents_keep_their_links_in_every_codec_and_become_canonical() {
        let json = format!("{{ \"b\": 1, \"a\": {{\"/\": \"{CID}\"}} }}");
        let cbor = convert(json.as_bytes(), codec::DAG_JSON, codec::DAG_CBOR).unwrap();
        let back = convert(&cbor, codec::DAG_CBOR, codec::DAG_JSON).unwrap();
        assert_eq!(String::from_utf8(back).unwrap(), format!("{{\"a\":{{\"/\":\"{CID}\"}},\"b\":1}}"));

        let node = format!(
            "{{\"Data\":{{\"/\":{{\"bytes\":\"CAE\"}}}},\"Links\":[{{\"Hash\":{{\"/\":\"{CID}\"}},\"Name\":\"a.txt\",\"Tsize\":14}}]}}"
        );
        let block = convert(node.as_bytes(), codec::DAG_JSON, codec::DAG_PB).unwrap();
        assert_eq!(String::from_utf8(convert(&block, codec::DAG_PB, codec::DAG_JSON).unwrap()).unwrap(), node);

        for (data, from, to) in [
            ("{\"a\":1}", codec::DAG_JSON, codec::DAG_PB),
            ("{\"a\":1}", codec::DAG_JSON, codec::RAW),
            ("{\"a\":", codec::DAG_JSON, codec::DAG_CBOR),
            ("{}", codec::DAG_JSON, 0x99),
        ] {
            assert!(convert(data.as_bytes(), from, to).is_err(), "{data} to 0x{to:x}");
        }
    }

    #[test]
    fn a_node_with_too_many_links_is_refused() {
        // Each link has the CID `bafkqaaa`.
        let node = [0x12_u8, 6, 0x0a, 4, 1, 0x55, 0, 0].repeat(200_000);
        let error = convert(&node, codec::DAG_PB, codec::DAG_JSON).unwrap_err();
        assert_eq!(error.message, "invalid dag-pb: the document has too many values");
    }

    #[test]
    fn errors_do_not_repeat_the_document() {
        let long = format!("[{{\"a\":\"{}\"}}]", "x".repeat(10_000));
        let unknown_link = format!("{{\"/\":\"{}\"}}", "x".repeat(10_000));
        for (data, to) in [(long, codec::DAG_PB), (unknown_link, codec::DAG_CBOR)] {
            let error = convert(data.as_bytes(), codec::DAG_JSON, to).unwrap_err();
            assert!(error.message.len() < 200, "{error}");
        }
    }

    #[test]
    fn numbers_are_never_rounded() {
        let through_cbor = |json: &str| {
            let cbor = convert(json.as_bytes(), codec::DAG_JSON, codec::DAG_CBOR)?;
            convert(&cbor, codec::DAG_CBOR, codec::DAG_JSON).map(|json| String::from_utf8(json).unwrap())
        };
        let exact = r#"[18446744073709551615,-9223372036854775808,0.9999999999999999,"-11959030306112471732"]"#;
        assert_eq!(through_cbor(exact).unwrap(), exact);
        for json in ["-11959030306112471732", r#"{"a\"":[18446744073709551616]}"#] {
            assert!(through_cbor(json).unwrap_err().message.contains("more than 64 bits"), "{json}");
        }
        let smallest = convert(b"\x3b\xff\xff\xff\xff\xff\xff\xff\xff", codec::DAG_CBOR, codec::DAG_JSON);
        assert_eq!(smallest.unwrap(), b"-18446744073709551616");
    }

    #[test]
    fn a_long_list_of_small_maps_is_converted() {
        let json = format!("[{}1]", "{\"a\":1},".repeat(60_000));
        assert_eq!(convert(json.as_bytes(), codec::DAG_JSON, codec::DAG_JSON).unwrap(), json.as_bytes());
    }
}
