//! Checks the values of settings, and converts what people write to one form: sizes to numbers, and addresses to
//! multiaddresses.

use std::net::IpAddr;

use multiaddr::Protocol;
use serde_json::Value;

use super::keys::{Key, Kind, Use};
use super::secrets::is_secret;
use crate::query::parse_switch;
use crate::server_address::ServerAddress;
use crate::{Error, Result, address, ids, size, time};

/// Checks that a value has the type of its key, and returns it in its normal form.
pub fn typed(key: &Key, value: Value) -> Result<Value> {
    let is_string = |value: &Value| value.is_string();
    let bad = |needed: &str| Err(wrong_value(key, needed, &value.to_string()));
    let named = |error: Error| error.context(key.path);
    match (key.kind, &value) {
        (Kind::Text, _) if !is_string(&value) => bad("a string"),
        (Kind::Texts, _) if !(value.is_null() || is_string(&value) || is_list(&value)) => {
            bad("a string or a list of strings")
        }
        (Kind::Duration, Value::String(text)) => time::parse_duration(text).map(|_| value.clone()).map_err(named),
        (Kind::Duration, _) => bad("a duration such as \"1m30s\""),
        (Kind::Size, Value::String(text)) => size::parse_size(text).map(Value::from).map_err(named),
        (Kind::Size, _) if value.as_u64().is_none() => bad("a non-negative integer, or a size such as \"10GB\""),
        (Kind::Int, _) if value.as_i64().is_none() => bad("an integer"),
        (Kind::Uint, _) if value.as_u64().is_none() => bad("a non-negative integer"),
        (Kind::Number, _) if value.as_f64().is_none() => bad("a number"),
        (Kind::Bool, _) if value.as_bool().is_none() => bad("true or false"),
        (Kind::Multiaddr | Kind::Multiaddrs, Value::String(text)) => multiaddress(key, text).map_err(named),
        (Kind::Multiaddrs, Value::Array(list)) if is_list(&value) => {
            list.iter().filter_map(Value::as_str).map(|text| multiaddress(key, text).map_err(named)).collect()
        }
        (Kind::Multiaddr, _) => bad("a multiaddress"),
        (Kind::Multiaddrs, _) if !value.is_null() => bad("a multiaddress or a list of multiaddresses"),
        (Kind::Map, _) if !(value.is_null() || is_object_of(&value, is_string)) => bad("an object with string values"),
        (Kind::Lists, _) if !(value.is_null() || is_object_of(&value, is_list)) => {
            bad("an object whose values are lists of strings")
        }
        (
            Kind::Text
            | Kind::Texts
            | Kind::Size
            | Kind::Int
            | Kind::Uint
            | Kind::Number
            | Kind::Bool
            | Kind::Multiaddrs
            | Kind::Map
            | Kind::Lists,
            _,
        ) => Ok(value),
    }
}

/// Converts a URL, or a host with or without a port, to a multiaddress.
fn multiaddress(key: &Key, text: &str) -> Result<Value> {
    if text.is_empty() {
        return Ok(text.into());
    }
    let port = match default_port(key) {
        Some(port) if !text.starts_with('/') => port,
        Some(_) | None => return address::parse_multiaddr(text).map(|_| text.into()),
    };

    let server = ServerAddress::parse(text, port)?;
    let converted = server.to_multiaddr()?;
    let is_listen_address = !key.path.contains("announce") && !key.path.ends_with("node_multiaddress");
    if is_listen_address {
        let host = address::host_port(&converted)?;
        let host = host.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']));
        if host != "localhost" && host.parse::<IpAddr>().is_err() {
            return Err(Error::invalid(format!(
                "{:?} is neither an IP address nor a multiaddress",
                ids::shorten(text)
            )));
        }
        if server.uses_tls {
            return Err(Error::invalid("leave out https://; a port uses TLS if it has a certificate"));
        }
    }
    Ok(converted.to_string().into())
}

/// The port in the default of a key, or in that of its listen address. `None` for addresses that need a peer ID.
fn default_port(key: &Key) -> Option<u16> {
    let section = key.split().0;
    let has_own_default = !key.path.ends_with("announce_multiaddress") && key.path != "cluster.listen_multiaddress";
    let listening = if let Use::Alias(other) = key.usage {
        other.to_owned()
    } else if has_own_default {
        key.path.to_owned()
    } else {
        match section {
            "cluster" => "services.consensus.listen_multiaddress".to_owned(),
            "services.gateway" => "api.restapi.http_listen_multiaddress".to_owned(),
            "ipfs.gateway" => "ipfs.gateway.http_listen_multiaddress".to_owned(),
            _ => format!("{section}.listen_multiaddress"),
        }
    };
    let default = address::parse_multiaddr(Key::find(&listening)?.default.trim_matches('"')).ok()?;
    default.iter().find_map(|part| if let Protocol::Tcp(port) = part { Some(port) } else { None })
}

/// Returns the error for a value of the wrong type. The message does not quote secrets, because errors are logged.
fn wrong_value(key: &Key, needed: &str, value: &str) -> Error {
    let quoted = if is_secret(key.path) { String::new() } else { format!(", not {}", ids::shorten(value)) };
    Error::invalid(format!("{}: expected {needed}{quoted}", key.path))
}

fn is_list(value: &Value) -> bool {
    value.as_array().is_some_and(|list| list.iter().all(Value::is_string))
}

fn is_object_of(value: &Value, of: impl Fn(&Value) -> bool) -> bool {
    value.as_object().is_some_and(|entries| entries.values().all(of))
}

/// Parses the text of a variable or a flag. Lists are separated by commas, and maps have the form
/// `key:value,key:value`.
pub fn from_text(key: &Key, text: &str) -> Result<Value> {
    // Files of variables that were written on Windows leave a carriage return in each value.
    let text = text.trim_end_matches('\r');
    let bad = |needed: &str| wrong_value(key, needed, &format!("{text:?}"));
    let parts = || text.split(',').map(str::trim).filter(|part| !part.is_empty());
    let value = match key.kind {
        Kind::Text | Kind::Duration | Kind::Size | Kind::Multiaddr => Value::String(text.to_owned()),
        Kind::Texts | Kind::Multiaddrs => parts().map(|part| Value::String(part.to_owned())).collect(),
        Kind::Int => text.trim().parse::<i64>().map_err(|_| bad("an integer"))?.into(),
        Kind::Uint => text.trim().parse::<u64>().map_err(|_| bad("a non-negative integer"))?.into(),
        Kind::Number => text.trim().parse::<f64>().map_err(|_| bad("a number"))?.into(),
        Kind::Bool => parse_switch(text).ok_or_else(|| bad("true or false"))?.into(),
        Kind::Map => {
            let mut entries = serde_json::Map::new();
            for part in parts() {
                let (name, value) = part.split_once(':').ok_or_else(|| bad("key:value,key:value"))?;
                entries.insert(name.to_owned(), Value::String(value.to_owned()));
            }
            Value::Object(entries)
        }
        Kind::Lists => serde_json::from_str(text).map_err(|_| bad("a JSON object whose values are lists"))?,
    };
    typed(key, value)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parsed(path: &str, text: &str) -> Result<Value> {
        from_text(Key::find(path).unwrap(), text)
    }

    #[test]
    fn values_are_read_as_people_write_them() {
        let kubo = "ipfs_connector.ipfshttp.node_multiaddress";
        let cases = [
            ("ipfs.embedded.storage_max_bytes", "10GB", json!(10_000_000_000_u64)),
            ("ipfs.embedded.storage_max_bytes", "1024\r", json!(1024)),
            ("cluster.leave_on_shutdown", "True", json!(true)),
            ("cluster.leave_on_shutdown", "off", json!(false)),
            ("cluster.pin_recover_interval", "2d", json!("2d")),
            (kubo, "ipfs", json!("/dns/ipfs/tcp/5001")),
            (kubo, "https://kubo.example", json!("/dns/kubo.example/tcp/443/https")),
            ("services.monitor.announce_multiaddress", "peer1.example", json!("/dns/peer1.example/tcp/9098")),
            (
                "api.restapi.http_listen_multiaddress",
                "0.0.0.0, [::1]:80",
                json!(["/ip4/0.0.0.0/tcp/9094", "/ip6/::1/tcp/80"]),
            ),
        ];
        for (path, text, expected) in cases {
            assert_eq!(parsed(path, text).unwrap(), expected, "{path}: {text}");
        }
    }

    #[test]
    fn an_address_is_refused_if_a_part_of_it_would_be_lost() {
        let cases = [
            ("api.restapi.http_listen_multiaddress", "https://127.0.0.1:9094"),
            ("api.restapi.http_listen_multiaddress", "everywhere"),
            ("ipfs_connector.ipfshttp.node_multiaddress", "http://bob:hunter2@kubo:5001"),
            ("cluster.peer_addresses", "10.0.0.1:9096"),
        ];
        for (path, text) in cases {
            let error = parsed(path, text).unwrap_err().message;
            assert!(error.starts_with(path) && !error.contains("hunter2"), "{error}");
        }
    }
}
