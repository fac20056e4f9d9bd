//! Decides which program answers a call to the IPFS proxy, and which permission the call needs. Pure functions.

use pinfold_proto::Permission;

use crate::config::NodeKind;

/// A call that the IPFS proxy can answer without Kubo.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    Add,
    BlockGet,
    BlockPut,
    BlockRm,
    BlockStat,
    Cat,
    DagExport,
    DagGet,
    DagImport,
    DagPut,
    DagResolve,
    DagStat,
    DiagHealthy,
    DiagSys,
    FilesCp,
    FilesFlush,
    FilesLs,
    FilesMkdir,
    FilesMv,
    FilesRead,
    FilesRm,
    FilesStat,
    FilesWrite,
    Get,
    Id,
    KeyGen,
    KeyImport,
    KeyList,
    KeyRename,
    KeyRm,
    Ls,
    NamePublish,
    NameResolve,
    PinAdd,
    PinLs,
    PinRm,
    PinUpdate,
    PinVerify,
    ProvideOnce,
    Refs,
    RepoGc,
    RepoStat,
    RepoVersion,
    Resolve,
    RoutingFindprovs,
    RoutingProvide,
    StatsBw,
    SwarmConnect,
    SwarmPeers,
    Version,
}

impl Command {
    /// Whether the body of the request has the content to store.
    pub fn is_upload(self) -> bool {
        use Command::{Add, BlockPut, DagImport, DagPut, FilesWrite, KeyImport};
        [Add, BlockPut, DagImport, DagPut, FilesWrite, KeyImport].contains(&self)
    }

    /// Whether Kubo reads any number of arguments from standard input. Its other calls read one argument there at most.
    pub fn takes_list(self) -> bool {
        use Command::{Cat, DagStat, KeyRm, Ls, PinAdd, PinRm, ProvideOnce, Refs, RoutingProvide, SwarmConnect};
        [Cat, DagStat, KeyRm, Ls, PinAdd, PinRm, ProvideOnce, Refs, RoutingProvide, SwarmConnect].contains(&self)
    }

    /// Whether the response is content instead of JSON.
    pub fn returns_content(self) -> bool {
        use Command::{BlockGet, Cat, DagExport, DagGet, FilesRead, Get};
        [BlockGet, Cat, DagExport, DagGet, FilesRead, Get].contains(&self)
    }
}

pub struct Entry {
    /// The path below `/api/v0/`.
    pub name: &'static str,
    pub permission: Permission,
    scope: Scope,
    pub(super) command: Command,
}

/// Whether a call concerns the whole cluster or a single node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    /// Calls about the pins and the content of the whole cluster.
    Cluster,
    /// Calls that any IPFS node can answer. If this peer has a Kubo node, the proxy forwards them to Kubo.
    Node,
    /// Calls that the proxy answers only for an embedded node. With Kubo, they concern its own keys, blocks and machine.
    Embedded,
}

const fn cluster(name: &'static str, permission: Permission, command: Command) -> Entry {
    Entry { name, permission, scope: Scope::Cluster, command }
}

const fn node(name: &'static str, command: Command) -> Entry {
    Entry { name, permission: Permission::Read, scope: Scope::Node, command }
}

const fn embedded(name: &'static str, permission: Permission, command: Command) -> Entry {
    Entry { name, permission, scope: Scope::Embedded, command }
}

pub static CALLS: [Entry; 51] = [
    cluster("add", Permission::Pin, Command::Add),
    cluster("block/put", Permission::Pin, Command::BlockPut),
    cluster("dag/import", Permission::Pin, Command::DagImport),
    cluster("dag/put", Permission::Pin, Command::DagPut),
    cluster("pin/add", Permission::Pin, Command::PinAdd),
    cluster("pin/ls", Permission::Read, Command::PinLs),
    cluster("pin/rm", Permission::Pin, Command::PinRm),
    cluster("pin/update", Permission::Pin, Command::PinUpdate),
    cluster("pin/verify", Permission::Read, Command::PinVerify),
    cluster("repo/gc", Permission::Admin, Command::RepoGc),
    cluster("repo/stat", Permission::Read, Command::RepoStat),
    embedded("block/rm", Permission::Admin, Command::BlockRm),
    embedded("diag/healthy", Permission::Read, Command::DiagHealthy),
    embedded("diag/sys", Permission::Read, Command::DiagSys),
    embedded("files/cp", Permission::Pin, Command::FilesCp),
    embedded("files/flush", Permission::Read, Command::FilesFlush),
    embedded("files/ls", Permission::Read, Command::FilesLs),
    embedded("files/mkdir", Permission::Pin, Command::FilesMkdir),
    embedded("files/mv", Permission::Pin, Command::FilesMv),
    embedded("files/read", Permission::Read, Command::FilesRead),
    embedded("files/rm", Permission::Pin, Command::FilesRm),
    embedded("files/write", Permission::Pin, Command::FilesWrite),
    embedded("key/gen", Permission::Pin, Command::KeyGen),
    embedded("key/import", Permission::Pin, Command::KeyImport),
    embedded("key/list", Permission::Read, Command::KeyList),
    embedded("key/ls", Permission::Read, Command::KeyList),
    embedded("key/rename", Permission::Pin, Command::KeyRename),
    embedded("key/rm", Permission::Pin, Command::KeyRm),
    embedded("name/publish", Permission::Pin, Command::NamePublish),
    embedded("name/resolve", Permission::Read, Command::NameResolve),
    embedded("provide/once", Permission::Pin, Command::ProvideOnce),
    embedded("routing/provide", Permission::Pin, Command::RoutingProvide),
    node("block/get", Command::BlockGet),
    node("block/stat", Command::BlockStat),
    node("cat", Command::Cat),
    node("dag/export", Command::DagExport),
    node("dag/get", Command::DagGet),
    node("dag/resolve", Command::DagResolve),
    node("dag/stat", Command::DagStat),
    node("files/stat", Command::FilesStat),
    node("get", Command::Get),
    node("id", Command::Id),
    node("ls", Command::Ls),
    node("refs", Command::Refs),
    node("repo/version", Command::RepoVersion),
    node("resolve", Command::Resolve),
    node("routing/findprovs", Command::RoutingFindprovs),
    node("stats/bw", Command::StatsBw),
    Entry { permission: Permission::Admin, ..node("swarm/connect", Command::SwarmConnect) },
    node("swarm/peers", Command::SwarmPeers),
    node("version", Command::Version),
];

/// Read-only calls that the proxy forwards to Kubo. Embedded nodes have only those that are in [`CALLS`] too.
pub const KUBO_READS: [&str; 20] = [
    "bitswap/ledger",
    "bitswap/stat",
    "bitswap/wantlist",
    "cid/base32",
    "cid/bases",
    "cid/codecs",
    "cid/format",
    "cid/hashes",
    "commands",
    "files/ls",
    "files/read",
    "name/resolve",
    "refs/local",
    "routing/findpeer",
    "routing/get",
    "stats/bitswap",
    "stats/repo",
    "swarm/addrs",
    "swarm/addrs/listen",
    "swarm/addrs/local",
];

/// Calls that make Kubo dial an address that the client names. They could probe the ports of other machines, so only
/// administrators may use them.
const KUBO_DIALS: [&str; 1] = ["ping"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// The IPFS proxy answers the call itself.
    Own(Command),
    /// The call is forwarded to this peer's Kubo node.
    Kubo,
}

/// Why the IPFS proxy refuses a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    NeedsKubo,
    NotAllowed,
}

/// Decides which program answers a call, and which permission the call needs.
pub fn route(name: &str, kind: NodeKind, allowed: &[String]) -> Result<(Route, Permission), Refused> {
    let has_kubo = kind == NodeKind::Kubo;
    let applies = |entry: &Entry| !has_kubo || entry.scope != Scope::Embedded;
    if let Some(entry) = CALLS.iter().find(|entry| entry.name == name && applies(entry)) {
        let route = if has_kubo && entry.scope == Scope::Node { Route::Kubo } else { Route::Own(entry.command) };
        return Ok((route, entry.permission));
    }
    match kind {
        NodeKind::Embedded => Err(Refused::NeedsKubo),
        NodeKind::Kubo if KUBO_READS.contains(&name) => Ok((Route::Kubo, Permission::Read)),
        NodeKind::Kubo if KUBO_DIALS.contains(&name) => Ok((Route::Kubo, Permission::Admin)),
        NodeKind::Kubo if allowed.iter().any(|pattern| matches(pattern, name)) => Ok((Route::Kubo, Permission::Admin)),
        NodeKind::Kubo => Err(Refused::NotAllowed),
    }
}

/// What to use in place of a call that needs Kubo.
pub fn alternative(name: &str) -> Option<&'static str> {
    match name.split('/').next()? {
        "files" => Some("files/mkdir and files/write take a mode and a time, and files/write a CID version"),
        "pubsub" => Some("use a Kubo node for pubsub, or GET /events of the REST API to follow the pins"),
        "config" => Some("use `ctl config` on the machine of the peer"),
        "bootstrap" => Some("set ipfs.embedded.bootstrap with `ctl config set`, or use swarm/connect"),
        _ if name == "key/export" => Some("use `ctl name key export`"),
        _ => None,
    }
}

/// Whether a call matches an entry of `allowed_calls`. A `*` at the end of the entry matches any text.
fn matches(pattern: &str, name: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(start) => name.starts_with(start),
        None => name == pattern,
    }
}

/// Splits a path such as `pin/add/Qm…` into the call and its argument. Old clients put the argument into the path.
pub fn split_argument(path: &str) -> (&str, Option<&str>) {
    let old = ["pin/add", "pin/ls", "pin/rm"].into_iter().find_map(|name| {
        let argument = path.strip_prefix(name)?.strip_prefix('/')?;
        (!argument.is_empty() && !argument.contains('/')).then_some((name, Some(argument)))
    });
    old.unwrap_or((path, None))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubo_answers_reading_calls_and_gets_no_others_unless_they_are_allowed() {
        let allowed = ["files/*".to_owned(), "name/publish".to_owned()];
        for (name, expected) in [
            ("cat", Ok((Route::Kubo, Permission::Read))),
            ("files/read", Ok((Route::Kubo, Permission::Read))),
            ("files/write", Ok((Route::Kubo, Permission::Admin))),
            ("name/publish", Ok((Route::Kubo, Permission::Admin))),
            ("add", Ok((Route::Own(Command::Add), Permission::Pin))),
            ("repo/gc", Ok((Route::Own(Command::RepoGc), Permission::Admin))),
            ("files", Err(Refused::NotAllowed)),
            ("config", Err(Refused::NotAllowed)),
            ("shutdown", Err(Refused::NotAllowed)),
            ("block/rm", Err(Refused::NotAllowed)),
            ("CAT", Err(Refused::NotAllowed)),
        ] {
            assert_eq!(route(name, NodeKind::Kubo, &allowed), expected, "{name}");
        }
        let everything = ["*".to_owned()];
        assert_eq!(route("config", NodeKind::Kubo, &everything), Ok((Route::Kubo, Permission::Admin)));
        assert_eq!(route("pin/rm", NodeKind::Kubo, &everything), Ok((Route::Own(Command::PinRm), Permission::Pin)));
    }

    #[test]
    fn with_an_embedded_node_the_proxy_answers_all_its_calls_itself() {
        for entry in &CALLS {
            let route = route(entry.name, NodeKind::Embedded, &[]);
            assert_eq!(route, Ok((Route::Own(entry.command), entry.permission)), "{}", entry.name);
        }
        assert_eq!(route("files/chcid", NodeKind::Embedded, &["*".to_owned()]), Err(Refused::NeedsKubo));
    }

    #[test]
    fn old_clients_may_put_the_argument_into_the_path() {
        assert_eq!(split_argument("pin/add/Qm"), ("pin/add", Some("Qm")));
        for path in ["pin/add", "pin/add/", "pin/add/a/b", "pin/remote/add", "cat/Qm"] {
            assert_eq!(split_argument(path), (path, None));
        }
    }

    #[test]
    fn readers_cannot_change_the_names_of_an_embedded_node() {
        let needed = |call| route(call, NodeKind::Embedded, &[]).map(|(_, permission)| permission);
        assert_eq!(["key/gen", "name/publish"].map(needed), [Ok(Permission::Pin), Ok(Permission::Pin)]);
        assert_eq!(["key/list", "name/resolve"].map(needed), [Ok(Permission::Read), Ok(Permission::Read)]);
    }
}
