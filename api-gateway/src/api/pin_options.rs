//! Parses pin options from the query string of requests that pin or add content.

use std::collections::BTreeMap;
use std::time::Duration;

use multiaddr::{Multiaddr, Protocol};
use pinfold_common::address::parse_multiaddr;
use pinfold_common::formats::json::mode_from_name;
use pinfold_common::ids::{parse_cid, parse_peer_id, shorten};
use pinfold_common::model::pin::Privacy;
use pinfold_common::model::pin::{
    MAX_NAME_BYTES, MAX_ORIGINS, MAX_USER_ALLOCATIONS, PinMode, PinOptions, check_metadata,
};
use pinfold_common::query::Query;
use pinfold_common::time::{Period, Timestamp};
use pinfold_common::{Error, PeerId, Result};

const METADATA_PREFIX: &str = "meta-";
/// Minimum value of `expire-in`.
const MIN_EXPIRY: Duration = Duration::from_secs(1);

/// The pin options of a query.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Options {
    pub pin: PinOptions,
    pub mode: PinMode,
    pub user_allocations: Vec<PeerId>,
}

/// Parses all pin options. If several are invalid, returns the same error as IPFS Cluster.
pub fn parse(query: &Query<'_>, now: Timestamp) -> Result<Options> {
    let name = query.get("name");
    if name.len() > MAX_NAME_BYTES {
        return Err(Error::invalid(format!(
            "parameter name invalid: {} bytes, at most {MAX_NAME_BYTES} allowed",
            name.len()
        )));
    }
    let mode = mode(query)?;
    let (minimum, maximum) = match query.get("replication") {
        "" => (query.integer("replication-min")?, query.integer("replication-max")?),
        text => {
            // `replication` sets both the minimum and the maximum. As in IPFS Cluster, the error message names only
            // `replication-min`.
            let both = text.parse().map_err(|_| Error::invalid("parameter replication-min invalid"))?;
            (both, both)
        }
    };
    let shard_size_bytes = match query.get("shard-size") {
        "" => 0,
        text if text.starts_with('+') => return Err(Error::invalid("parameter shard_size is invalid")),
        text => text.parse().map_err(|_| Error::invalid("parameter shard_size is invalid"))?,
    };
    let user_allocations = user_allocations(query.get("user-allocations"))?;
    let expire_at = expire_at(query, now)?;
    let metadata = metadata(query)?;
    let pin_update =
        match query.get("pin-update") {
            "" => None,
            text => Some(parse_cid(text).map_err(|error| {
                Error::invalid(format!("error decoding update option parameter: {}", error.message))
            })?),
        };
    let origins = origins(query.get("origins"))?;
    let pin = PinOptions {
        replication_factor_min: minimum,
        replication_factor_max: maximum,
        name: name.to_owned(),
        shard_size_bytes,
        metadata,
        pin_update,
        expire_at,
        origins,
        privacy: privacy(query)?,
    };
    Ok(Options { pin, mode, user_allocations })
}

/// Parses `private`. A value that is not understood is an error, because it could make content public.
pub fn privacy(query: &Query<'_>) -> Result<Option<Privacy>> {
    match query.pairs().find(|(name, _)| *name == "private") {
        None => Ok(None),
        Some((_, "")) => Err(Error::invalid("parameter private invalid: say private=true or private=false")),
        Some(_) => Ok(Some(Privacy::of(query.flag("private", false)?))),
    }
}

/// Parses `mode` and `max-depth`. Unlike IPFS Cluster, Pinfold does not ignore `max-depth`: -1 means recursive, and 0
/// means direct. Other depths are rejected, because no IPFS node supports them.
fn mode(query: &Query<'_>) -> Result<PinMode> {
    let mode = mode_from_name(query.get("mode"));
    if query.get("max-depth").is_empty() {
        return Ok(mode);
    }
    let depth = query.integer("max-depth")?;
    if !matches!(depth, -1 | 0) {
        return Err(Error::invalid(format!("parameter max-depth invalid: {depth} is neither -1 nor 0")));
    }
    if !query.get("mode").is_empty() && mode.depth() != depth {
        return Err(Error::invalid(format!("parameter max-depth invalid: {depth} contradicts mode {}", mode.name())));
    }
    Ok(PinMode::of_depth(depth))
}

/// Rejects invalid peer IDs, which IPFS Cluster silently ignores.
fn user_allocations(text: &str) -> Result<Vec<PeerId>> {
    if text.is_empty() {
        return Ok(Vec::new());
    }
    let entries = text.split(',').count();
    if entries > MAX_USER_ALLOCATIONS {
        return Err(Error::invalid(format!(
            "parameter user-allocations invalid: {entries} peers, at most {MAX_USER_ALLOCATIONS} allowed"
        )));
    }
    let parse = |entry| {
        parse_peer_id(entry)
            .map_err(|error| Error::invalid(format!("parameter user-allocations invalid: {}", error.message)))
    };
    text.split(',').map(parse).collect()
}

fn expire_at(query: &Query<'_>, now: Timestamp) -> Result<Timestamp> {
    let at = query.get("expire-at");
    if !at.is_empty() {
        let refused =
            |why: &str| Error::invalid(format!("expire-at cannot be parsed: parsing time {:?}: {why}", shorten(at)));
        // Go rejects leap seconds.
        if at.get(16..19) == Some(":60") {
            return Err(refused("second out of range"));
        }
        return Timestamp::parse(at).map_err(|error| refused(&error));
    }
    let text = query.get("expire-in");
    if text.is_empty() {
        return Ok(Timestamp::default());
    }
    let too_short = || Error::invalid("expire-in duration too short");
    let positive = text.strip_prefix('-').unwrap_or(text);
    let period = Period::parse(positive)
        .map_err(|error| Error::invalid(format!("expire-in cannot be parsed: {}", error.message)))?;
    if positive != text || period.is_shorter_than(MIN_EXPIRY) {
        return Err(too_short());
    }
    period.after(now).ok_or_else(|| Error::invalid("expire-in cannot be parsed: too far in the future"))
}

pub fn metadata(query: &Query<'_>) -> Result<BTreeMap<String, String>> {
    let mut metadata = BTreeMap::new();
    for (name, value) in query.pairs() {
        if let Some(key) = name.strip_prefix(METADATA_PREFIX).filter(|key| !key.is_empty()) {
            // If a key is repeated, its first value counts.
            metadata.entry(key.to_owned()).or_insert_with(|| value.to_owned());
        }
    }
    check_metadata(metadata.iter().map(|(key, value)| (key.as_str(), value.as_str())))?;
    Ok(metadata)
}

fn origins(text: &str) -> Result<Vec<Multiaddr>> {
    if text.is_empty() {
        return Ok(Vec::new());
    }
    let entries = text.split(',').count();
    if entries > MAX_ORIGINS {
        return Err(Error::invalid(format!(
            "parameter origins invalid: {entries} addresses, at most {MAX_ORIGINS} allowed"
        )));
    }
    let parse = |entry: &str| {
        let address = parse_multiaddr(entry)
            .map_err(|error| Error::invalid(format!("error decoding multiaddress: {}", error.message)))?;
        if !address.iter().any(|part| matches!(part, Protocol::P2p(_))) {
            return Err(Error::invalid(format!("multiaddress does not contain peer ID: {}", shorten(entry))));
        }
        Ok(address)
    };
    text.split(',').map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: &str = "12D3KooWR6QWBXs5eLoors348Mv6ky8GgupjGV6X8XbbE6hLRoP6";
    const NOW: Timestamp = Timestamp::from_seconds(1_800_000_000);

    fn read(query: &str) -> Result<Options> {
        parse(&Query::parse(Some(query)), NOW)
    }

    #[test]
    fn the_parameters_that_the_go_client_always_sends_mean_the_defaults() {
        let query = "mode=recursive&name=&replication-max=0&replication-min=0&shard-size=0&user-allocations=";
        assert_eq!(read(query).unwrap(), Options::default());
        assert_eq!(read("").unwrap(), Options::default());
    }

    #[test]
    fn an_expiry_counts_calendar_years_and_months() {
        let expiry = |query: &str| read(query).unwrap().pin.expire_at.to_string();
        assert_eq!(NOW.to_string(), "2027-01-15T08:00:00Z");
        assert_eq!(expiry("expire-in=10y"), "2037-01-15T08:00:00Z");
        assert_eq!(expiry("expire-in=6mo"), "2027-07-15T08:00:00Z");
    }

    #[test]
    fn all_options_are_parsed() {
        let query = format!(
            "name=photos&mode=direct&replication=3&replication-min=1&shard-size=9&user-allocations={PEER}&expire-in=1h&\
             meta-kind=jpg&meta-kind=png&meta-=x&meta-empty=&pin-update=bafkqaaa&origins=/ip4/1.2.3.4/tcp/4001/p2p/{PEER}"
        );
        let options = read(&query).unwrap();
        assert_eq!((options.pin.replication_factor_min, options.pin.replication_factor_max), (3, 3));
        assert_eq!(options.pin.name, "photos");
        assert_eq!(options.mode, PinMode::Direct);
        assert_eq!(options.pin.shard_size_bytes, 9);
        assert_eq!(options.user_allocations[0].to_string(), PEER);
        assert_eq!(options.pin.expire_at.seconds, NOW.seconds + 3600);
        let metadata: Vec<_> = options.pin.metadata.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
        assert_eq!(metadata, [("empty", ""), ("kind", "jpg")]);
        assert_eq!(options.pin.pin_update.unwrap().to_string(), "bafkqaaa");
        assert_eq!(options.pin.origins.len(), 1);
        let both = read("expire-at=2030-01-02T03:04:05Z&expire-in=1h").unwrap();
        assert_eq!(both.pin.expire_at.to_string(), "2030-01-02T03:04:05Z");
        assert_eq!(read("mode=weird").unwrap().mode, PinMode::Recursive);
        assert_eq!(read("max-depth=0").unwrap().mode, PinMode::Direct);
        assert_eq!(read("max-depth=-1&mode=recursive").unwrap().mode, PinMode::Recursive);
        assert_eq!(read("replication-min=-1&replication-max=%2B2").unwrap().pin.replication_factor_max, 2);
    }

    /// Clients of IPFS Cluster rely on the exact text of these messages.
    #[test]
    fn invalid_options_have_the_error_messages_of_ipfs_cluster() {
        for (query, message) in [
            ("max-depth=5", "parameter max-depth invalid: 5 is neither -1 nor 0"),
            ("max-depth=-5", "parameter max-depth invalid: -5 is neither -1 nor 0"),
            ("max-depth=two", "parameter max-depth invalid"),
            ("max-depth=0&mode=recursive", "parameter max-depth invalid: 0 contradicts mode recursive"),
            ("max-depth=-1&mode=direct", "parameter max-depth invalid: -1 contradicts mode direct"),
            ("replication-min=x", "parameter replication-min invalid"),
            ("replication-max=1.5", "parameter replication-max invalid"),
            ("replication=many", "parameter replication-min invalid"),
            ("replication-min=2147483648", "parameter replication-min invalid"),
            ("shard-size=-1", "parameter shard_size is invalid"),
            ("expire-at=yesterday", "expire-at cannot be parsed: "),
            ("expire-at=2027-06-30T23:59:60Z", "expire-at cannot be parsed: "),
            ("expire-at=2027-01-01T00:00:00%2B99:99", "expire-at cannot be parsed: "),
            ("expire-in=soon", "expire-in cannot be parsed: "),
            ("expire-in=500ms", "expire-in duration too short"),
            ("expire-in=-1h", "expire-in duration too short"),
            ("pin-update=nope", "error decoding update option parameter: "),
            ("origins=nope", "error decoding multiaddress: "),
            ("origins=/ip4/1.2.3.4/tcp/4001", "multiaddress does not contain peer ID: "),
            ("user-allocations=abc", "parameter user-allocations invalid: "),
        ] {
            let error = read(query).unwrap_err();
            assert!(error.message.starts_with(message), "{query}: {}", error.message);
            assert_eq!(error.code.http(), 400);
        }
    }
}
