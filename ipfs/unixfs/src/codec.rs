//! Multicodec codes of the supported formats.

/// Bytes without links.
pub const RAW: u64 = 0x55;
pub const DAG_PB: u64 = 0x70;
pub const DAG_CBOR: u64 = 0x71;
pub const DAG_JSON: u64 = 0x0129;
/// Signed or encrypted data in CBOR. A signed payload may be a link.
pub const DAG_JOSE: u64 = 0x85;
/// An object of Git.
pub const GIT_RAW: u64 = 0x78;
/// CBOR without links.
pub const CBOR: u64 = 0x51;
/// JSON without links.
pub const JSON: u64 = 0x0200;

/// Returns the code of the codec with this name, such as `dag-pb`.
pub fn of_name(name: &str) -> Option<u64> {
    let known = [
        ("raw", RAW),
        ("dag-pb", DAG_PB),
        ("dag-cbor", DAG_CBOR),
        ("dag-json", DAG_JSON),
        ("dag-jose", DAG_JOSE),
        ("git-raw", GIT_RAW),
        ("cbor", CBOR),
        ("json", JSON),
    ];
    known.into_iter().find(|(known, _)| *known == name).map(|(_, code)| code)
}
