//! Decides in which format a response is sent, from the query parameter `format` and the header `Accept`. This module
//! does no I/O.

use ipfs_unixfs::codec;
use ipfs_unixfs::content::{ByteRange, Duplicates, Scope};
use pinfold_base::ids::shorten;
use pinfold_base::query::Query;

/// A format that a client can request. Without such a request, the gateway responds like an ordinary web server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// The data of one block.
    Raw,
    Car,
    Tar,
    DagJson,
    DagCbor,
    Json,
    Cbor,
    IpnsRecord,
}

const FORMATS: [Format; 8] = [
    Format::Raw,
    Format::Car,
    Format::Tar,
    Format::DagJson,
    Format::DagCbor,
    Format::Json,
    Format::Cbor,
    Format::IpnsRecord,
];

impl Format {
    /// The value of the parameter `format`.
    pub const fn name(self) -> &'static str {
        match self {
            Format::Raw => "raw",
            Format::Car => "car",
            Format::Tar => "tar",
            Format::DagJson => "dag-json",
            Format::DagCbor => "dag-cbor",
            Format::Json => "json",
            Format::Cbor => "cbor",
            Format::IpnsRecord => "ipns-record",
        }
    }

    pub const fn media_type(self) -> &'static str {
        match self {
            Format::Raw => "application/vnd.ipld.raw",
            Format::Car => "application/vnd.ipld.car",
            Format::Tar => "application/x-tar",
            Format::DagJson => "application/vnd.ipld.dag-json",
            Format::DagCbor => "application/vnd.ipld.dag-cbor",
            Format::Json => "application/json",
            Format::Cbor => "application/cbor",
            Format::IpnsRecord => "application/vnd.ipfs.ipns-record",
        }
    }

    /// Whether a client can verify a response in this format.
    pub const fn is_verifiable(self) -> bool {
        match self {
            Format::Raw | Format::Car | Format::IpnsRecord => true,
            Format::Tar | Format::DagJson | Format::DagCbor | Format::Json | Format::Cbor => false,
        }
    }

    /// The format of documents with this codec.
    pub const fn of_codec(codec: u64) -> Option<Format> {
        match codec {
            codec::DAG_JSON => Some(Format::DagJson),
            codec::DAG_CBOR => Some(Format::DagCbor),
            codec::JSON => Some(Format::Json),
            codec::CBOR => Some(Format::Cbor),
            _ => None,
        }
    }

    /// Whether a document with this codec can be sent unchanged in this format. dag-json is also JSON, and dag-cbor is
    /// also CBOR.
    pub const fn accepts(self, codec: u64) -> bool {
        match self {
            Format::Raw | Format::Car => true,
            Format::DagJson => codec == codec::DAG_JSON,
            Format::DagCbor => codec == codec::DAG_CBOR,
            Format::Json => matches!(codec, codec::JSON | codec::DAG_JSON),
            Format::Cbor => matches!(codec, codec::CBOR | codec::DAG_CBOR),
            Format::Tar | Format::IpnsRecord => false,
        }
    }
}

/// What a client asked for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestedFormat {
    pub format: Option<Format>,
    /// Parameters of the media type, such as `order=dfs`.
    parameters: Parameters,
    /// Whether the format comes from the header `Accept`. In this case, caches need the header `Content-Location`.
    pub is_from_header: bool,
}

/// Determines the requested format. The query parameter takes precedence over the header.
pub fn negotiate(query: &Query<'_>, accept: &str) -> RequestedFormat {
    let preferred = preferred(accept);
    // Websites have parameters of their own, as in `photo.jpg?format=webp`, so an unknown format is ignored.
    let from_query = FORMATS.into_iter().find(|format| format.name() == query.get("format"));
    match (from_query, preferred) {
        (Some(format), preferred) => {
            let parameters = preferred.filter(|(other, _)| *other == format).map(|(_, parameters)| parameters);
            RequestedFormat { format: Some(format), parameters: parameters.unwrap_or_default(), is_from_header: false }
        }
        (None, Some((format, parameters))) => {
            RequestedFormat { format: Some(format), parameters, is_from_header: true }
        }
        (None, None) => RequestedFormat::default(),
    }
}

impl RequestedFormat {
    /// Whether the client takes a website as it is. HTTP libraries accept JSON by default, whatever they request.
    pub fn is_for_website(&self) -> bool {
        self.format.is_none() || (self.is_from_header && matches!(self.format, Some(Format::Json | Format::Cbor)))
    }
}

/// Parameters of a media type, as pairs of name and value.
type Parameters = Vec<(String, String)>;

/// Returns the [`Format`] that the client prefers, with the parameters of its media type.
fn preferred(accept: &str) -> Option<(Format, Parameters)> {
    let mut best = None;
    let mut best_weight = 0.0;
    for range in accept.split(',') {
        let mut parts = range.split(';').map(str::trim);
        let media_type = parts.next().unwrap_or_default();
        let Some(format) = FORMATS.into_iter().find(|format| format.media_type().eq_ignore_ascii_case(media_type))
        else {
            continue;
        };
        let parameters: Parameters = parts
            .filter_map(|part| part.split_once('='))
            .map(|(name, value)| (name.trim().to_ascii_lowercase(), value.trim().trim_matches('"').to_owned()))
            .collect();
        let weight = parameters.iter().find(|(name, _)| name == "q").and_then(|(_, value)| value.parse().ok());
        let weight = weight.unwrap_or(1.0_f32);
        if weight > best_weight {
            best_weight = weight;
            best = Some((format, parameters));
        }
    }
    best
}

/// Which blocks a CAR file contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CarOptions {
    pub scope: Scope,
    pub duplicates: Duplicates,
}

impl CarOptions {
    pub fn parse(query: &Query<'_>, requested: &RequestedFormat) -> Result<CarOptions, String> {
        let parameter = |name: &str| match query.get(&format!("car-{name}")) {
            "" => requested.parameters.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value),
            value => value,
        };
        match parameter("version") {
            "" | "1" => {}
            other => return Err(format!("unsupported CAR version {:?}, only 1 is supported", shorten(other))),
        }
        match parameter("order") {
            "" | "dfs" | "unk" => {}
            other => {
                return Err(format!(
                    "unsupported order of blocks {:?}, only dfs and unk are supported",
                    shorten(other)
                ));
            }
        }
        let duplicates = match parameter("dups") {
            "" | "n" => Duplicates::Omit,
            "y" => Duplicates::Send,
            other => return Err(format!("dups: {:?} is neither y nor n", shorten(other))),
        };

        let range = match query.get("entity-bytes") {
            "" => None,
            text => Some(
                byte_range(text).ok_or_else(|| format!("entity-bytes: {:?} is not a range like 0:*", shorten(text)))?,
            ),
        };
        let scope = match (query.get("dag-scope"), range) {
            ("block", _) => Scope::Block,
            ("entity", range) => Scope::Entity(range.unwrap_or(ByteRange::ALL)),
            ("", Some(range)) => Scope::Entity(range),
            ("" | "all", _) => Scope::All,
            (other, _) => return Err(format!("dag-scope: {:?} is not block, entity or all", shorten(other))),
        };
        Ok(CarOptions { scope, duplicates })
    }

    pub fn media_type(self) -> &'static str {
        match self.duplicates {
            Duplicates::Send => "application/vnd.ipld.car; version=1; order=dfs; dups=y",
            Duplicates::Omit => "application/vnd.ipld.car; version=1; order=dfs; dups=n",
        }
    }

    /// Returns the part of the `ETag` that distinguishes different CAR files of the same CID. Empty if the file has the
    /// whole DAG.
    pub fn tag(self) -> String {
        let scope = match self.scope {
            Scope::All => String::new(),
            Scope::Block => ".block".to_owned(),
            Scope::Entity(ByteRange { first, last }) => {
                let last = last.map_or("*".to_owned(), |last| last.to_string());
                format!(".entity.{first}:{last}")
            }
        };
        match self.duplicates {
            Duplicates::Send => format!("{scope}.dups"),
            Duplicates::Omit => scope,
        }
    }
}

/// Parses a range of bytes, such as `0:99`. In `0:*`, the asterisk stands for the end of the file.
fn byte_range(text: &str) -> Option<ByteRange> {
    let (first, last) = text.split_once(':')?;
    let last = match last {
        "*" => None,
        last => Some(last.parse().ok()?),
    };
    let first = first.parse().ok()?;
    let is_reversed = last.is_some_and(|last: i64| (first < 0) == (last < 0) && last < first);
    (!is_reversed).then_some(ByteRange { first, last })
}

/// Returns the value of the header `Content-Location`: the path and query of the request, with the chosen format in the
/// parameter `format`.
pub fn content_location(path: &str, query: Option<&str>, format: Format) -> String {
    let others = query.unwrap_or_default().split('&').filter(|pair| !pair.is_empty() && !pair.starts_with("format="));
    let parameters: Vec<&str> = others.collect();
    let separator = if parameters.is_empty() { "" } else { "&" };
    format!("{path}?{}{separator}format={}", parameters.join("&"), format.name())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requested(query: &str, accept: &str) -> RequestedFormat {
        negotiate(&Query::parse(Some(query)), accept)
    }

    fn car(query: &str, accept: &str) -> Result<CarOptions, String> {
        CarOptions::parse(&Query::parse(Some(query)), &requested(query, accept))
    }

    #[test]
    fn the_query_parameter_is_stronger_than_the_header() {
        let format = |query, accept| requested(query, accept).format;
        assert_eq!(format("", "text/html, */*"), None);
        assert_eq!(format("", "text/html, application/vnd.ipld.raw"), Some(Format::Raw));
        assert_eq!(format("format=car", "application/vnd.ipld.raw"), Some(Format::Car));
        assert_eq!(format("", "application/json;q=0.5, application/cbor;q=0.9"), Some(Format::Cbor));
        assert_eq!(format("", "application/json;q=0"), None);
        assert_eq!(format("format=webp", ""), None);
    }

    #[test]
    fn parameters_of_a_car_file_come_from_both() {
        let whole = CarOptions { scope: Scope::All, duplicates: Duplicates::Omit };
        assert_eq!(car("format=car", ""), Ok(whole));
        assert_eq!(car("", "application/vnd.ipld.car; order=unk; dups=n").unwrap(), whole);
        let both = car("format=car&car-dups=y", "application/vnd.ipld.car; dups=n").unwrap();
        assert_eq!(both.duplicates, Duplicates::Send);
        let range = |text: &str| car(&format!("entity-bytes={text}"), "").map(|requested| requested.scope);
        assert_eq!(range("-5:*"), Ok(Scope::Entity(ByteRange { first: -5, last: None })));
        assert_eq!(range("512:-256"), Ok(Scope::Entity(ByteRange { first: 512, last: Some(-256) })));
        for bad in ["x", "1", "5:4", "-4:-5", ":", "1:2:3"] {
            assert!(range(bad).is_err(), "{bad}");
        }
        for bad in ["car-order=bfs", "car-version=2", "car-dups=maybe", "dag-scope=none"] {
            assert!(car(bad, "").is_err(), "{bad}");
        }
    }

    #[test]
    fn caches_learn_the_format() {
        assert_eq!(content_location("/ipfs/x", None, Format::Raw), "/ipfs/x?format=raw");
        let location = content_location("/ipfs/x", Some("format=raw&dag-scope=all"), Format::Car);
        assert_eq!(location, "/ipfs/x?dag-scope=all&format=car");
    }
}
