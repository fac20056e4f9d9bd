//! The routes of the REST API. As in IPFS Cluster, the first route that matches the path and the method is used, so
//! `GET /pins/recover` returns the status of a CID named "recover".

use http::Method;
use pinfold_proto::Permission;

use crate::api::pipeline::{NoRoute, find_route};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route<'a> {
    Id,
    Version,
    Health,
    Peers,
    AddPeer,
    RemovePeer {
        peer: &'a str,
    },
    Add,
    CreateUploadLink,
    UploadWithLink,
    ResultOfLink,
    File,
    CreateDownloadLink,
    DownloadWithLink,
    EndLinks,
    Allocations,
    Allocation {
        cid: &'a str,
    },
    StatusAll,
    Status {
        cid: &'a str,
    },
    RecoverAll,
    Recover {
        cid: &'a str,
    },
    Pin {
        cid: &'a str,
    },
    Unpin {
        cid: &'a str,
    },
    /// `path` includes the namespace, as in `/ipfs/Qm…/a`.
    PinPath {
        path: &'a str,
    },
    UnpinPath {
        path: &'a str,
    },
    Gc,
    Graph,
    Alerts,
    Findings,
    Survival,
    Bandwidth,
    MetricNames,
    Metrics {
        name: &'a str,
    },
    Token,
    Search,
    Usage,
    Names,
    Name {
        name: &'a str,
    },
    Publish {
        name: &'a str,
    },
    Rollback {
        name: &'a str,
    },
    Promote {
        name: &'a str,
    },
    ConfigureName {
        name: &'a str,
    },
    RemoveName {
        name: &'a str,
    },
    Events,
    OpenApi,
}

/// One route. The first one that matches the path and the method is used.
pub struct Entry {
    pub method: Method,
    /// Pattern of the path, in the syntax of [`find_route`].
    pub pattern: &'static str,
    /// Permission that a user needs for this route. `None` if the route needs no credentials.
    pub permission: Option<Permission>,
    /// Names of the query parameters that the route accepts. A name that ends with a dash is a prefix. The route
    /// ignores all other parameters. A test checks that `openapi.json` has the same parameters.
    pub parameters: &'static [&'static [&'static str]],
    route: for<'a> fn(&'a str) -> Route<'a>,
}

const READ: Option<Permission> = Some(Permission::Read);
const PIN: Option<Permission> = Some(Permission::Pin);
const ADMIN: Option<Permission> = Some(Permission::Admin);

/// Parameters for the options of a pin. As in IPFS Cluster, some routes validate these parameters, but do not use them.
const PIN_OPTIONS: &[&str] = &[
    "name",
    "mode",
    "max-depth",
    "replication",
    "replication-min",
    "replication-max",
    "shard-size",
    "user-allocations",
    "expire-at",
    "expire-in",
    "meta-",
    "pin-update",
    "origins",
    "private",
];
const ADD_OPTIONS: &[&str] = &[
    "layout",
    "chunker",
    "raw-leaves",
    "cid-version",
    "hash",
    "format",
    "wrap-with-directory",
    "preserve-mode",
    "preserve-mtime",
    "shard",
    "local",
    "no-pin",
    "progress",
    "stream-channels",
    "nocopy",
    "recursive",
    "hidden",
];
const LINK_TERMS: &[&str] = &[
    "max-size",
    "lifetime",
    "name",
    "replication",
    "replication-min",
    "replication-max",
    "user-allocations",
    "expire-at",
    "expire-in",
    "meta-",
    "cid-version",
    "wrap-with-directory",
    "private",
];
const CONDITIONS: &[&str] = &[
    "name",
    "name-prefix",
    "name-contains",
    "meta-",
    "status",
    "peer",
    "since",
    "until",
    "owner",
    "min-size",
    "max-size",
    "sort",
    "private",
];
const VERSION: &[&str] = &["cid", "if-current", "format", "wrap-with-directory", "message", "preview", "force"];
/// The settings of a name that can change together with a version, and the others.
const PUBLISH_SETTINGS: &[&str] =
    &["keep", "replication-min", "replication-max", "ttl", "add-domain", "site", "private"];
const NAME_SETTINGS: &[&str] = &[
    "remove-domain",
    "remove-previews",
    "follow",
    "max-size",
    "interval",
    "share",
    "filter",
    "with-names",
    "force",
    "approve",
];
const DOWNLOAD: &[&str] = &["format", "download"];
const PAGE: &[&str] = &["after", "limit"];
const LOCAL: &[&str] = &["local"];
const WAIT: &[&str] = &["wait"];

type Parameters = &'static [&'static [&'static str]];

const fn get(
    pattern: &'static str,
    permission: Option<Permission>,
    parameters: Parameters,
    route: fn(&str) -> Route<'_>,
) -> Entry {
    Entry { method: Method::GET, pattern, permission, parameters, route }
}

const fn post(
    pattern: &'static str,
    permission: Option<Permission>,
    parameters: Parameters,
    route: fn(&str) -> Route<'_>,
) -> Entry {
    Entry { method: Method::POST, pattern, permission, parameters, route }
}

const fn delete(
    pattern: &'static str,
    permission: Option<Permission>,
    parameters: Parameters,
    route: fn(&str) -> Route<'_>,
) -> Entry {
    Entry { method: Method::DELETE, pattern, permission, parameters, route }
}

pub static ROUTES: [Entry; 49] = [
    get("/id", READ, &[], |_| Route::Id),
    get("/version", READ, &[], |_| Route::Version),
    get("/health", None, &[], |_| Route::Health),
    get("/peers", READ, &[], |_| Route::Peers),
    post("/peers", ADMIN, &[], |_| Route::AddPeer),
    delete("/peers/{peer}", ADMIN, &[], |peer| Route::RemovePeer { peer }),
    post("/add", PIN, &[PIN_OPTIONS, ADD_OPTIONS], |_| Route::Add),
    post("/upload-links", PIN, &[LINK_TERMS], |_| Route::CreateUploadLink),
    post("/upload", None, &[&["upload-link"]], |_| Route::UploadWithLink),
    get("/upload", None, &[&["upload-link"]], |_| Route::ResultOfLink),
    get("/files/ipfs/{path}", READ, &[DOWNLOAD], |_| Route::File),
    get("/files/names/{path}", READ, &[DOWNLOAD], |_| Route::File),
    post("/download-links", PIN, &[&["cid", "name", "path", "lifetime"]], |_| Route::CreateDownloadLink),
    get("/download/{path}", None, &[&["download-link"], DOWNLOAD], |_| Route::DownloadWithLink),
    delete("/links", PIN, &[&["user"]], |_| Route::EndLinks),
    get("/allocations", READ, &[PAGE, &["filter", "consistent"]], |_| Route::Allocations),
    get("/allocations/{cid}", READ, &[PIN_OPTIONS, &["consistent"]], |cid| Route::Allocation { cid }),
    get("/pins", READ, &[LOCAL, PAGE, &["filter", "cids"]], |_| Route::StatusAll),
    post("/pins/recover", PIN, &[LOCAL], |_| Route::RecoverAll),
    get("/pins/{cid}", READ, &[PIN_OPTIONS, LOCAL], |cid| Route::Status { cid }),
    post("/pins/{cid}", PIN, &[PIN_OPTIONS, WAIT], |cid| Route::Pin { cid }),
    delete("/pins/{cid}", PIN, &[PIN_OPTIONS, WAIT], |cid| Route::Unpin { cid }),
    post("/pins/{cid}/recover", PIN, &[PIN_OPTIONS, LOCAL], |cid| Route::Recover { cid }),
    post("/pins/ipfs/{path}", PIN, &[PIN_OPTIONS, WAIT], |path| Route::PinPath { path }),
    post("/pins/ipns/{path}", PIN, &[PIN_OPTIONS, WAIT], |path| Route::PinPath { path }),
    post("/pins/ipld/{path}", PIN, &[PIN_OPTIONS, WAIT], |path| Route::PinPath { path }),
    delete("/pins/ipfs/{path}", PIN, &[PIN_OPTIONS, WAIT], |path| Route::UnpinPath { path }),
    delete("/pins/ipns/{path}", PIN, &[PIN_OPTIONS, WAIT], |path| Route::UnpinPath { path }),
    delete("/pins/ipld/{path}", PIN, &[PIN_OPTIONS, WAIT], |path| Route::UnpinPath { path }),
    post("/ipfs/gc", ADMIN, &[LOCAL], |_| Route::Gc),
    get("/health/graph", READ, &[], |_| Route::Graph),
    get("/health/alerts", READ, &[], |_| Route::Alerts),
    get("/health/findings", READ, &[], |_| Route::Findings),
    get("/health/survival", READ, &[&["without"]], |_| Route::Survival),
    get("/health/bandwidth", READ, &[], |_| Route::Bandwidth),
    get("/monitor/metrics", READ, &[], |_| Route::MetricNames),
    get("/monitor/metrics/{name}", READ, &[], |name| Route::Metrics { name }),
    post("/token", READ, &[], |_| Route::Token),
    get("/search", READ, &[CONDITIONS, PAGE], |_| Route::Search),
    get("/usage", READ, &[], |_| Route::Usage),
    get("/names", READ, &[], |_| Route::Names),
    get("/names/{name}", READ, &[], |name| Route::Name { name }),
    post("/names/{name}", PIN, &[VERSION, PUBLISH_SETTINGS, WAIT], |name| Route::Publish { name }),
    delete("/names/{name}", PIN, &[], |name| Route::RemoveName { name }),
    post("/names/{name}/rollback", PIN, &[&["version"], WAIT], |name| Route::Rollback { name }),
    post("/names/{name}/promote", PIN, &[&["cid", "if-current"], WAIT], |name| Route::Promote { name }),
    post("/names/{name}/settings", PIN, &[PUBLISH_SETTINGS, NAME_SETTINGS], |name| Route::ConfigureName { name }),
    get("/events", READ, &[&["after"]], |_| Route::Events),
    get("/openapi.json", READ, &[], |_| Route::OpenApi),
];

impl Entry {
    /// Whether the route has this query parameter.
    pub fn has_parameter(&self, name: &str) -> bool {
        let mut known = self.parameters.iter().copied().flatten();
        known.any(|known| name == *known || known.ends_with('-') && name.starts_with(known))
    }
}

/// Returns the route that matches a path, and its entry in the table of routes. The path must be unescaped, and
/// accepted by [`super::paths::clean`].
pub fn route<'a>(method: &Method, path: &'a str) -> Result<(Route<'a>, &'static Entry), NoRoute> {
    let (entry, value) = find_route(&ROUTES, |entry| (&entry.method, entry.pattern), method, path)?;
    Ok(((entry.route)(value), entry))
}

#[cfg(test)]
mod tests {
    use super::*;

    // guarantees: J2
    #[test]
    fn requests_lead_to_the_same_routes_as_in_ipfs_cluster() {
        use NoRoute::{NotFound, WrongMethod};
        for (request, expected) in [
            ("GET /id", Ok(Route::Id)),
            ("HEAD /id", Err(WrongMethod)),
            ("PUT /id", Err(WrongMethod)),
            ("GET /ID", Err(NotFound)),
            ("GET /", Err(NotFound)),
            ("GET /version", Ok(Route::Version)),
            ("GET /peers", Ok(Route::Peers)),
            ("POST /peers", Ok(Route::AddPeer)),
            ("DELETE /peers", Err(WrongMethod)),
            ("DELETE /peers/x", Ok(Route::RemovePeer { peer: "x" })),
            ("GET /peers/x", Err(WrongMethod)),
            ("POST /add", Ok(Route::Add)),
            ("GET /allocations", Ok(Route::Allocations)),
            ("GET /allocations/x", Ok(Route::Allocation { cid: "x" })),
            ("GET /pins", Ok(Route::StatusAll)),
            ("POST /pins", Err(WrongMethod)),
            ("POST /pins/recover", Ok(Route::RecoverAll)),
            ("GET /pins/recover", Ok(Route::Status { cid: "recover" })),
            ("POST /pins/sync", Ok(Route::Pin { cid: "sync" })),
            ("POST /pins/x/sync", Err(NotFound)),
            ("GET /pins/x", Ok(Route::Status { cid: "x" })),
            ("POST /pins/x", Ok(Route::Pin { cid: "x" })),
            ("DELETE /pins/x", Ok(Route::Unpin { cid: "x" })),
            ("POST /pins/x/recover", Ok(Route::Recover { cid: "x" })),
            ("GET /pins/x/recover", Err(WrongMethod)),
            ("POST /pins/ipfs/x", Ok(Route::PinPath { path: "/ipfs/x" })),
            ("POST /pins/ipns/x/a/b/c/d/e", Ok(Route::PinPath { path: "/ipns/x/a/b/c/d/e" })),
            ("DELETE /pins/ipld/x", Ok(Route::UnpinPath { path: "/ipld/x" })),
            ("GET /pins/ipfs/x", Err(WrongMethod)),
            ("POST /pins/other/x", Err(NotFound)),
            ("POST /ipfs/gc", Ok(Route::Gc)),
            ("GET /ipfs/gc", Err(WrongMethod)),
            ("GET /health", Ok(Route::Health)),
            ("GET /health/graph", Ok(Route::Graph)),
            ("GET /health/alerts", Ok(Route::Alerts)),
            ("GET /health/bandwidth", Ok(Route::Bandwidth)),
            ("GET /monitor/metrics", Ok(Route::MetricNames)),
            ("GET /monitor/metrics/ping", Ok(Route::Metrics { name: "ping" })),
            ("GET /monitor", Err(NotFound)),
            ("POST /token", Ok(Route::Token)),
            ("GET /token", Err(WrongMethod)),
            ("GET /search", Ok(Route::Search)),
            ("GET /events", Ok(Route::Events)),
            ("GET /openapi.json", Ok(Route::OpenApi)),
            ("GET /nope", Err(NotFound)),
            ("GET /id/x", Err(NotFound)),
            ("GET /allocations/x/y/z/a/b", Err(NotFound)),
        ] {
            let (method, path) = request.split_once(' ').unwrap();
            let found = route(&method.parse().unwrap(), path).map(|(route, _)| route);
            assert_eq!(found, expected, "{request}");
        }
    }
}
