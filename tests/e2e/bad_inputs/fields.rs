//! Tests REST requests that contain one invalid value each.

/// Test cases: request line, expected status, and start of the expected error message. `{cid}` is replaced with a CID
/// that is not pinned, and `{peer}` with the ID of a peer that is not a member.
pub const ROWS: &[(&str, u16, &str)] = &[
    // Text that is almost a CID.
    ("POST /pins/%22{cid}%22", 400, "error decoding Cid: "),
    ("POST /pins/{cid},{cid}", 400, "error decoding Cid: "),
    ("POST /pins/{cid}%3Fname=x", 400, "error decoding Cid: "),
    ("POST /pins/{cid};name=x", 400, "error decoding Cid: "),
    ("POST /pins/*", 400, "error decoding Cid: "),
    // Numbers in formats that only some programming languages accept.
    ("POST /pins/{cid}?replication-min=0x2", 400, "parameter replication-min invalid"),
    ("POST /pins/{cid}?replication-min=1_000", 400, "parameter replication-min invalid"),
    ("POST /pins/{cid}?replication-min=1e1", 400, "parameter replication-min invalid"),
    ("POST /pins/{cid}?replication-min=%201", 400, "parameter replication-min invalid"),
    ("POST /pins/{cid}?replication-min=%EF%BC%91", 400, "parameter replication-min invalid"),
    ("POST /pins/{cid}?replication-min=NaN", 400, "parameter replication-min invalid"),
    ("POST /pins/{cid}?replication-min=--1", 400, "parameter replication-min invalid"),
    ("POST /pins/{cid}?replication-min=1%00", 400, "parameter replication-min invalid"),
    ("POST /pins/{cid}?replication-min=1;replication-max=2", 400, "parameter replication-min invalid"),
    // If a parameter is repeated, only the first value counts.
    ("POST /pins/{cid}?replication-min=x&replication-min=1", 400, "parameter replication-min invalid"),
    // A parameter name may be percent-encoded.
    ("POST /pins/{cid}?%72eplication-min=x", 400, "parameter replication-min invalid"),
    // Times that do not exist or are incomplete.
    ("POST /pins/{cid}?expire-at=2027-02-29T00:00:00Z", 400, "expire-at cannot be parsed: "),
    ("POST /pins/{cid}?expire-at=2027-13-01T00:00:00Z", 400, "expire-at cannot be parsed: "),
    ("POST /pins/{cid}?expire-at=2027-01-01T24:00:00Z", 400, "expire-at cannot be parsed: "),
    ("POST /pins/{cid}?expire-at=2027-01-01T00:00:00", 400, "expire-at cannot be parsed: "),
    ("POST /pins/{cid}?expire-at=2027-01-01T00:00Z", 400, "expire-at cannot be parsed: "),
    ("POST /pins/{cid}?expire-at=Fri,%2001%20Jan%202027%2000:00:00%20GMT", 400, "expire-at cannot be parsed: "),
    ("POST /pins/{cid}?expire-at=2027-01-01T00:00:00%E2%82%AC", 400, "expire-at cannot be parsed: "),
    ("POST /pins/{cid}?expire-at=0001-01-01T00:00:01Z", 500, "pin.ExpireAt set before current time"),
    // Durations that have an unknown unit, have no number, or are out of range.
    ("POST /pins/{cid}?expire-in=1x", 400, "expire-in cannot be parsed: "),
    ("POST /pins/{cid}?expire-in=h", 400, "expire-in cannot be parsed: "),
    ("POST /pins/{cid}?expire-in=1.2.3h", 400, "expire-in cannot be parsed: "),
    ("POST /pins/{cid}?expire-in=1s99999999999999999999999999999999999h", 400, "expire-in cannot be parsed: "),
    ("POST /pins/{cid}?expire-in=0", 400, "expire-in duration too short"),
    // Multiaddresses without a valid peer ID.
    ("POST /pins/{cid}?origins=/ip4/1.2.3.4/tcp/4001/p2p/", 400, "error decoding multiaddress: "),
    ("POST /pins/{cid}?origins=/ip4/1.2.3.4/tcp/4001/p2p/{cid}", 400, "error decoding multiaddress: "),
    ("POST /pins/{cid}?origins=/ip6/::1%25eth0/tcp/1/p2p/{peer}", 400, "error decoding multiaddress: "),
    ("POST /pins/{cid}?origins=/unix/run/kubo.sock/p2p/{peer}", 400, "multiaddress does not contain peer ID: "),
    ("POST /pins/{cid}?origins=http://1.2.3.4:4001", 400, "error decoding multiaddress: "),
    ("POST /pins/{cid}?origins=,", 400, "multiaddress does not contain peer ID: "),
    ("POST /pins/{cid}?user-allocations=,", 400, "parameter user-allocations invalid: "),
    // Names that are slightly too long. Their characters take several bytes each.
    ("POST /pins/{cid}?name={513 umlauts}", 400, "parameter name invalid"),
    // Paths without a root CID, or with text before it.
    ("POST /pins/ipfs/ipfs/{cid}", 400, "error parsing path: "),
    ("POST /pins/ipfs/{cid}/{4100 letters}", 400, "error parsing path: "),
    ("POST /pins/ipns", 400, "error decoding Cid: "),
    // Lists.
    ("GET /pins?filter=pinned%7Cerror", 400, "invalid filter value"),
    ("GET /pins?limit=18446744073709551616", 400, "parameter limit invalid"),
    ("GET /pins?after={peer}", 400, "error decoding Cid: "),
    ("GET /allocations?after=%00", 400, "error decoding Cid: "),
    // Searches and events.
    ("GET /search?limit=1001", 400, "limit: 1001 pins, at most 1000 allowed"),
    ("GET /search?limit=-1", 400, "parameter limit invalid"),
    ("GET /search?after=first", 400, "parameter after invalid: "),
    ("GET /search?name={513 umlauts}", 400, "name: 1026 bytes, at most 1024 allowed"),
    ("GET /search?status=done", 400, "parameter status invalid: "),
    ("GET /search?peer={cid}", 400, "parameter peer invalid: "),
    ("GET /search?since=yesterday", 400, "parameter since invalid: "),
    ("GET /search?until=2027-02-30T00:00:00Z", 400, "parameter until invalid: "),
    ("GET /events?after=first", 400, "parameter after invalid: "),
    ("GET /events?after=1-{4100 letters}", 400, "parameter after invalid: "),
    // Peers.
    ("DELETE /peers/{peer},{peer}", 400, "error decoding Peer ID: "),
    ("DELETE /peers/%20{peer}", 400, "error decoding Peer ID: "),
    // These paths must not lead to existing routes. They would if the server decoded them twice or ignored some
    // characters.
    ("GET /%2569d", 404, "not found"),
    ("GET /id%00", 404, "not found"),
    ("GET /id%20", 404, "not found"),
    ("GET /id;x=1", 404, "not found"),
    ("GET /pins%5Crecover", 404, "not found"),
    ("GET /.git/config", 404, "not found"),
    ("GET /api/v0/config/show", 404, "not found"),
    ("POST /pinfold.consensus.v1.Raft/Vote", 404, "not found"),
];
