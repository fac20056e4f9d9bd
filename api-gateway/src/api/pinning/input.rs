//! Parses and validates requests to the Pinning Service API. The limits come from the specification of that API.

use std::collections::{BTreeMap, BTreeSet};

use axum::body::Body;
use http_body_util::{BodyExt as _, Limited};
use pinfold_common::formats::pin_object;
use pinfold_common::ids::{parse_cid, shorten};
use pinfold_common::model::pin::{PinOptions, PinRequest, check_metadata};
use pinfold_common::model::progress::Progress;
use pinfold_common::query::Query;
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, Result, address};
use pinfold_proto::consensus::{CidFilter, FindObjectsCall, NameMatch};
use pinfold_proto::types::KeyValue;
use serde::Deserialize;

use super::output::name_of;

use crate::operations::ListObjects;

/// Maximum size of a request body. The largest valid pin is smaller, even if all of its characters are escaped.
const MAX_BODY_BYTES: usize = 256 << 10;
const MAX_NAME_CHARS: usize = 255;
const MAX_META_ENTRIES: usize = 1000;
const MAX_ORIGINS: usize = 20;
/// Kubo sends all of its addresses, whatever the specification says.
const MAX_GIVEN_ORIGINS: usize = 500;
const MAX_CIDS: usize = 10;
const DEFAULT_LIMIT: u64 = 10;
const MAX_LIMIT: u64 = 1000;

#[derive(Deserialize)]
struct PinJson {
    cid: String,
    name: Option<String>,
    origins: Option<Vec<String>>,
    meta: Option<BTreeMap<String, String>>,
}

/// Parses the pin in a request body.
pub async fn pin(body: Body) -> Result<PinRequest> {
    let bytes = Limited::new(body, MAX_BODY_BYTES).collect().await;
    let bytes = bytes.map_err(|error| Error::invalid(format!("the body cannot be read: {error}")))?.to_bytes();
    pin_of(&bytes)
}

/// The lower, the more likely an address leads to its node. All IPFS nodes speak TCP.
fn origin_rank(origin: &multiaddr::Multiaddr) -> (bool, bool, bool) {
    let is_over_udp = origin.iter().any(|part| matches!(part, multiaddr::Protocol::Udp(_)));
    (is_over_udp, !address::has_public_host(&origin.to_string()), address::is_local(origin))
}

fn pin_of(bytes: &[u8]) -> Result<PinRequest> {
    // Shorten the error, because it may quote a long value from the body.
    let invalid =
        |error: serde_json::Error| Error::invalid(format!("the body is not a pin: {}", shorten(&error.to_string())));
    // Parse a map first: for a struct, serde would also accept a JSON array.
    let object: serde_json::Map<String, serde_json::Value> = serde_json::from_slice(bytes).map_err(invalid)?;
    let json: PinJson = serde_json::from_value(object.into()).map_err(invalid)?;
    let name = json.name.unwrap_or_default();
    check_name(&name)?;
    let metadata = json.meta.unwrap_or_default();
    check_meta(&metadata)?;
    let texts = json.origins.unwrap_or_default();
    if texts.len() > MAX_GIVEN_ORIGINS {
        return Err(Error::invalid(format!("origins: {} given, at most {MAX_GIVEN_ORIGINS} allowed", texts.len())));
    }
    if texts.iter().collect::<BTreeSet<_>>().len() < texts.len() {
        return Err(Error::invalid("origins: an address is given twice"));
    }
    let mut origins = Vec::with_capacity(texts.len());
    for text in &texts {
        let origin = address::parse_multiaddr(text).map_err(|error| error.context("origins"))?;
        if address::peer_of(&origin).is_none() {
            return Err(Error::invalid(format!("origins: {} does not end in /p2p/ and a peer ID", shorten(text))));
        }
        origins.push(origin);
    }
    if origins.len() > MAX_ORIGINS {
        origins.sort_by_cached_key(origin_rank);
        origins.truncate(MAX_ORIGINS);
    }
    let cid = parse_cid(&json.cid).map_err(|error| error.context("cid"))?;
    let request = PinRequest::new(cid);
    Ok(PinRequest { options: PinOptions { name, metadata, origins, ..request.options }, ..request })
}

fn check_name(name: &str) -> Result<()> {
    if name.chars().count() > MAX_NAME_CHARS {
        return Err(Error::invalid(format!("name: longer than {MAX_NAME_CHARS} characters")));
    }
    check_text("name", name)
}

fn check_meta(meta: &BTreeMap<String, String>) -> Result<()> {
    if meta.len() > MAX_META_ENTRIES {
        return Err(Error::invalid(format!("meta: {} entries, at most {MAX_META_ENTRIES} allowed", meta.len())));
    }
    meta.iter().flat_map(|(key, value)| [key, value]).try_for_each(|text| check_text("meta", text))?;
    check_metadata(meta.iter().map(|(key, value)| (key.as_str(), value.as_str())))
}

/// Rejects NUL characters, because SQLite's text functions ignore everything after them.
fn check_text(field: &str, text: &str) -> Result<()> {
    if text.contains('\0') { Err(Error::invalid(format!("{field}: contains a NUL character"))) } else { Ok(()) }
}

/// Parses the query string of `GET /pins`. Without a filter, the list contains only objects whose pins are complete.
/// With a filter by CID, name or metadata, it contains matching objects in every state.
pub fn list(query: &Query) -> Result<ListObjects> {
    let cids: BTreeSet<Vec<u8>> = parts(query, "cid")
        .map(|text| Ok(parse_cid(text).map_err(|error| error.context("cid"))?.to_bytes()))
        .collect::<Result<_>>()?;
    if cids.len() > MAX_CIDS {
        return Err(Error::invalid(format!("cid: {} given, at most {MAX_CIDS} allowed", cids.len())));
    }
    let name = query.get("name").to_owned();
    check_name(&name)?;
    let meta = meta(query)?;
    check_meta(&meta)?;
    let limit = match query.get("limit") {
        "" => DEFAULT_LIMIT,
        _ => query.count("limit")?,
    };
    if !(1..=MAX_LIMIT).contains(&limit) {
        return Err(Error::invalid(format!("limit: {limit} is not between 1 and {MAX_LIMIT}")));
    }
    let has_filter = !cids.is_empty() || !name.is_empty() || !meta.is_empty();
    let mut progress: Vec<Progress> = parts(query, "status").map(progress).collect::<Result<_>>()?;
    if progress.is_empty() {
        progress = if has_filter { Progress::ALL.to_vec() } else { vec![Progress::Pinned] };
    }
    let filter = FindObjectsCall {
        before: time(query, "before")?.map_or(0, |time| pin_object::first_id_at(time).max(1)),
        after: time(query, "after")?.map_or(0, |time| pin_object::last_id_at(time).max(0)),
        cid_filter: if cids.is_empty() { CidFilter::Any } else { CidFilter::Only }.into(),
        cids: cids.into_iter().collect(),
        name,
        r#match: name_match(query.get("match"))? as i32,
        meta: meta.into_iter().map(|(key, value)| KeyValue { key, value }).collect(),
        limit: limit as u32,
        ..FindObjectsCall::default()
    };
    Ok(ListObjects { filter, progress })
}

/// Returns the elements of a list, which clients write as `cid=a,b`, `cid=a&cid=b` or `cid[]=a&cid[]=b`.
fn parts<'a>(query: &'a Query, name: &'a str) -> impl Iterator<Item = &'a str> {
    let lists = query.pairs().filter(move |(key, _)| key.split('[').next() == Some(name));
    lists.flat_map(|(_, list)| list.split(',')).map(str::trim).filter(|part| !part.is_empty())
}

/// Returns the metadata to look for, which clients write as `meta={"app":"x"}`, `meta[app]=x` or `meta.app=x`.
fn meta(query: &Query) -> Result<BTreeMap<String, String>> {
    let mut meta = BTreeMap::new();
    for (name, value) in query.pairs() {
        let entries: BTreeMap<String, String> = match name.strip_prefix("meta") {
            Some("") if !value.is_empty() => serde_json::from_str(value)
                .map_err(|error| Error::invalid(format!("meta: {}", shorten(&error.to_string()))))?,
            Some("") | None => continue,
            Some(rest) => {
                let key = rest.strip_prefix('[').and_then(|key| key.strip_suffix(']')).or(rest.strip_prefix('.'));
                // Without this filter, the client would get pins that it has not asked for, and might delete them.
                let key = key.ok_or_else(|| Error::invalid(format!("{}: write meta[key]=value", shorten(name))))?;
                BTreeMap::from([(key.to_owned(), value.to_owned())])
            }
        };
        for (key, value) in entries {
            if meta.insert(key.clone(), value.clone()).is_some_and(|other| other != value) {
                return Err(Error::invalid(format!("meta: {:?} is given with two values", shorten(&key))));
            }
        }
    }
    Ok(meta)
}

fn progress(name: &str) -> Result<Progress> {
    let found = Progress::ALL.into_iter().find(|progress| name_of(*progress) == name);
    found.ok_or_else(|| Error::invalid(format!("status: {:?} is not queued, pinning, pinned or failed", shorten(name))))
}

fn name_match(text: &str) -> Result<NameMatch> {
    match text {
        "" | "exact" => Ok(NameMatch::Exact),
        "iexact" => Ok(NameMatch::ExactIgnoreCase),
        "partial" => Ok(NameMatch::Partial),
        "ipartial" => Ok(NameMatch::PartialIgnoreCase),
        other => Err(Error::invalid(format!("match: {:?} is not exact, iexact, partial or ipartial", shorten(other)))),
    }
}

fn time(query: &Query, name: &str) -> Result<Option<Timestamp>> {
    match query.get(name) {
        "" => Ok(None),
        text => Timestamp::parse(text).map(Some).map_err(|error| Error::invalid(format!("{name}: {error}"))),
    }
}

#[cfg(test)]
mod tests {
    use pinfold_common::Code;

    use super::*;

    const PEER: &str = "12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN";

    fn listed(query: &str) -> Result<ListObjects> {
        list(&Query::parse(Some(query)))
    }

    #[test]
    fn a_pin_may_have_a_name_metadata_and_origins() {
        let origin = format!("/ip4/203.0.113.7/tcp/4001/p2p/{PEER}");
        let body = format!(r#"{{"cid":"bafkqaaa","name":"a","origins":["{origin}"],"meta":{{"k":"v"}},"more":1}}"#);
        let options = pin_of(body.as_bytes()).unwrap().options;
        assert_eq!(
            (options.name.as_str(), options.origins[0].to_string(), &*options.metadata["k"]),
            ("a", origin, "v")
        );
        assert!(pin_of(br#"{"cid":"bafkqaaa","name":null,"origins":null,"meta":null}"#).is_ok());
        let long = "\u{e9}".repeat(MAX_NAME_CHARS);
        assert!(pin_of(format!(r#"{{"cid":"bafkqaaa","name":"{long}"}}"#).as_bytes()).is_ok());
    }

    #[test]
    fn of_too_many_origins_the_most_useful_are_kept() {
        let peer = pinfold_common::PeerId::random();
        let mut origins: Vec<String> =
            (1..30).map(|host| format!("/ip4/11.0.0.{host}/udp/1/quic-v1/p2p/{peer}")).collect();
        origins.extend(["127.0.0.1", "10.0.0.1", "11.0.0.1"].map(|ip| format!("/ip4/{ip}/tcp/1/p2p/{peer}")));
        let body = serde_json::json!({"cid": "bafkqaaa", "origins": origins}).to_string();
        let kept = pin_of(body.as_bytes()).unwrap().options.origins;
        assert_eq!(kept.len(), MAX_ORIGINS);
        assert!(kept[..3].iter().map(ToString::to_string).eq(origins.into_iter().rev().take(3)));
    }

    #[test]
    fn invalid_requests_name_the_field() {
        let many = "\"x\",".repeat(MAX_GIVEN_ORIGINS) + "\"x\"";
        for (body, field) in [
            ("", "the body"),
            ("[\"bafkqaaa\"]", "the body"),
            ("{}", "the body"),
            (r#"{"cid":"x"}"#, "cid"),
            (r#"{"cid":"bafkqaaa","meta":{"k":1}}"#, "the body"),
            (r#"{"cid":"bafkqaaa","name":"a\u0000b"}"#, "name"),
            (r#"{"cid":"bafkqaaa","origins":["/ip4/203.0.113.7/tcp/4001"]}"#, "origins"),
            (format!(r#"{{"cid":"bafkqaaa","origins":[{many}]}}"#).as_str(), "origins"),
            (format!(r#"{{"cid":"bafkqaaa","name":"{}"}}"#, "n".repeat(256)).as_str(), "name"),
        ] {
            let error = pin_of(body.as_bytes()).unwrap_err();
            assert!(error.code == Code::InvalidArgument && error.message.starts_with(field), "{body}: {error}");
        }
        let cids = (0..11).map(|number| format!("bafkqaai{}", "abcdefghijk".chars().nth(number).unwrap()));
        let cids = format!("cid={}", cids.collect::<Vec<_>>().join(","));
        for query in ["limit=0", "limit=1001", "status=done", "match=x", "before=now", "meta=[]", "cid=x", &cids] {
            assert!(listed(query).is_err(), "{query}");
        }
    }

    #[test]
    fn errors_do_not_repeat_long_values() {
        let long = "x".repeat(10_000);
        for body in [format!("\"{long}\""), format!(r#"{{"cid":"bafkqaaa","meta":"{long}"}}"#)] {
            assert!(pin_of(body.as_bytes()).unwrap_err().message.len() < 200, "{body:.40}");
        }
        for name in ["status", "match", "meta", "before", "cid"] {
            let error = listed(&format!("{name}=%22{long}%22")).map(drop).unwrap_err();
            assert!(error.message.len() < 200, "{name}");
        }
    }

    #[test]
    fn lists_contain_only_pinned_objects_unless_something_is_sought() {
        assert_eq!(listed("").unwrap().progress, [Progress::Pinned]);
        assert_eq!(listed("before=2026-01-02T03:04:05Z").unwrap().progress, [Progress::Pinned]);
        for query in ["name=a", "cid=bafkqaaa", "meta=%7B%22k%22:%22v%22%7D"] {
            assert_eq!(listed(query).unwrap().progress.len(), 4, "{query}");
        }
        assert_eq!(listed("name=a&status=failed,queued").unwrap().progress, [Progress::Failed, Progress::Queued]);
    }

    /// An object that was created exactly at the given time matches neither `before` nor `after`.
    #[test]
    fn time_limits_are_exclusive() {
        let created = pin_object::created(1_790_000_000_123);
        let filter = listed(&format!("before={created}&after={created}")).unwrap().filter;
        assert_eq!((filter.before, filter.after), (1_790_000_000_123, 1_790_000_000_123));
    }

    #[test]
    fn filters_count_in_every_form_that_clients_write() {
        let parsed = |text: &str| list(&Query::parse(Some(text))).map(|list| (list.filter, list.progress));
        let expected = parsed(r#"meta={"app":"x","b":"y"}&status=queued,failed&cid=bafkqaaa"#).unwrap();
        for text in [
            "meta[app]=x&meta%5Bb%5D=y&status=queued&status=failed&cid[]=bafkqaaa",
            r#"meta.app=x&meta={"b":"y"}&status[0]=queued&status[1]=failed&cid=bafkqaaa"#,
        ] {
            assert_eq!(parsed(text).unwrap(), expected, "{text}");
        }
        for text in ["metadata[app]=x", "meta[app=x", "meta[app]=x&meta[app]=y"] {
            assert!(parsed(text).is_err(), "{text}");
        }
    }
}
