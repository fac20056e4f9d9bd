//! Calls every route, gRPC method and call of the IPFS proxy as a tenant. Each must be listed here, so that whoever adds
//! one decides what a tenant may see of it.

use pinfold_proto::types::Role;
use pinfold_proto::{PERMISSIONS, Permission, api};
use prost::Message as _;

use super::roles::{Access, access, basic, call, grpc_access, path_for, start_with_users};
use super::{CID, Gateway, send};
use crate::api::{CALLS, KUBO_READS, PINNING_ROUTES, ROUTES};

const TENANT: &str = "tenant";

/// What a tenant may use, and what it may not although its role would be enough. Entries end at a comma.
struct Table {
    open: &'static str,
    closed: &'static str,
}

const REST: Table = Table {
    open:
        "GET /version, GET /health, GET /openapi.json, POST /token, POST /add, GET /allocations, GET /allocations/{cid},
        GET /pins, POST /pins/recover, GET /pins/{cid}, POST /pins/{cid}, DELETE /pins/{cid}, POST /pins/{cid}/recover,
        POST /pins/ipfs/{path}, POST /pins/ipns/{path}, POST /pins/ipld/{path}, DELETE /pins/ipfs/{path},
        DELETE /pins/ipns/{path}, DELETE /pins/ipld/{path}, GET /search, GET /usage, GET /events, GET /names,
        GET /names/{name}, POST /names/{name}, DELETE /names/{name}, POST /names/{name}/rollback,
        POST /names/{name}/promote, POST /upload-links, POST /upload, GET /upload,
        POST /names/{name}/settings, GET /health/bandwidth, GET /files/ipfs/{path}, GET /files/names/{path},
        POST /download-links, GET /download/{path}, DELETE /links",
    closed: "GET /id, GET /peers, GET /health/graph, GET /health/alerts, GET /monitor/metrics,
        GET /health/findings, GET /health/survival,
        GET /monitor/metrics/{name}",
};

const PINNING: Table = Table {
    open: "GET /pins, POST /pins, GET /pins/{requestid}, POST /pins/{requestid}, DELETE /pins/{requestid}, POST /token,
        GET /health, GET /openapi.json",
    closed: "",
};

const PROXY: Table = Table {
    open: "add, block/put, dag/import, dag/put, pin/add, pin/ls, pin/rm, pin/update, pin/verify, key/gen, key/list, key/ls,
        name/publish, name/resolve, block/get, block/stat, cat, dag/export, dag/get, dag/resolve, dag/stat, files/stat,
        get, ls, refs, repo/version, resolve, version, key/import, key/rename, key/rm, routing/provide, provide/once,
        files/cp, files/flush, files/ls, files/mkdir, files/mv, files/read, files/rm, files/write",
    closed: "repo/stat, id, routing/findprovs, stats/bw, swarm/peers, bitswap/ledger, bitswap/stat, bitswap/wantlist,
        cid/base32, cid/bases, cid/codecs, cid/format, cid/hashes, commands, refs/local,
        routing/findpeer, routing/get, stats/bitswap, stats/repo, swarm/addrs, swarm/addrs/listen, swarm/addrs/local,
        diag/healthy, diag/sys",
};

const GRPC: Table = Table {
    open:
        "Accounts/SetPassword, Accounts/ListTokens, Accounts/CreateToken, Accounts/CreateSession, Accounts/RevokeToken,
        Add/Add, Add/Upload, Cluster/Version, Cluster/Usage, Content/ReadBlocks, Names/List, Names/Get, Names/Publish,
        Add/ListUploads, Add/CancelUpload, Add/CreateUploadLink, Names/Prepare, Names/Promote,
        Names/Upload, Names/Edit, Names/Rollback, Names/Configure, Names/Remove, Names/ExportKey, Pins/Pin, Pins/PinMany,
        Pins/PinPath, Pins/Unpin, Pins/UnpinPath, Pins/UnpinFor, Pins/Removed, Pins/Restore, Pins/Get, Pins/List,
        Pins/Status, Pins/StatusAll, Pins/Search, Pins/Named, Pins/Watch, Pins/Wait, Pins/Recover, Pins/RecoverAll,
        Pins/Verify, Pins/CheckPrivacy, Content/CreateDownloadLink, Content/EndLinks",
    closed: "Cluster/Id, Cluster/Peers, Cluster/Members, Cluster/Digest, Cluster/MetricNames, Cluster/Metrics,
        Cluster/Health, Cluster/Alerts, Cluster/TestWebhook, Cluster/Disks, Cluster/DiskLoss,
        Cluster/Summary, Cluster/Survival, Cluster/Diagnose, Cluster/Graph, Cluster/Workers,
        Content/FindProviders, Pins/Held, Repin/Status, Repin/Unsatisfied, State/ListBackups, State/Export",
};

impl Table {
    /// Returns a description if a tenant's access differs from the table.
    fn check(&self, name: &str, needed: Option<Permission>, found: Access) -> Option<String> {
        let has = |list: &str| list.split(',').any(|entry| entry.trim() == name);
        let expected = match (has(self.open), has(self.closed) || needed == Some(Permission::Admin)) {
            (true, false) => Access::Allowed,
            (false, true) => Access::Forbidden,
            _ => return Some(format!("{name} must be listed as either open or closed")),
        };
        (found != expected).then(|| format!("{name} is {found:?}"))
    }
}

async fn start() -> Gateway {
    start_with_users(&[(TENANT, Role::Tenant)]).await
}

// guarantees: S2, S17
#[tokio::test]
async fn a_tenant_can_use_only_the_listed_routes_methods_and_calls() {
    let gateway = start().await;
    let login = format!("Authorization: {}", basic(TENANT));
    let mut faults = Vec::new();

    let rest = ROUTES.iter().map(|entry| (&REST, &gateway.address, &entry.method, entry.pattern, entry.permission));
    let pinning =
        PINNING_ROUTES.iter().map(|entry| (&PINNING, &gateway.pinning, &entry.method, entry.pattern, entry.permission));
    for (table, address, method, pattern, needed) in rest.chain(pinning) {
        let reply = send(address, &format!("{method} {}\n{login}", path_for(&gateway, pattern)), "").await;
        faults.extend(table.check(&format!("{method} {pattern}"), needed, access(reply.status)));
    }

    let own = CALLS.iter().map(|entry| (entry.name, entry.permission));
    for (name, needed) in own.chain(KUBO_READS.map(|name| (name, Permission::Read))) {
        let reply = gateway.call(&format!("POST /api/v0/{name}?arg={CID}&stream-errors=true\n{login}")).await;
        faults.extend(PROXY.check(name, Some(needed), access(reply.status)));
    }

    let cid = pinfold_common::ids::parse_cid(CID).unwrap().to_bytes();
    for (path, needed) in PERMISSIONS {
        let name = path.rsplit('.').next().unwrap();
        // Other methods accept an empty message, or refuse a tenant before they read it.
        let message = match name {
            "Accounts/SetPassword" => {
                api::SetPasswordRequest { name: TENANT.to_owned(), ..Default::default() }.encode_to_vec()
            }
            "Content/FindProviders" => api::FindProvidersRequest { cid: cid.clone() }.encode_to_vec(),
            _ => Vec::new(),
        };
        let status = call(&gateway, path, TENANT, &message).await;
        faults.extend(GRPC.check(name, Some(*needed), grpc_access(status.as_deref())));
    }
    assert_eq!(faults, Vec::<String>::new());
}

#[tokio::test]
async fn a_tenant_cannot_open_the_pages_about_the_cluster() {
    let gateway = start().await;
    let session = gateway.send(&format!("POST /token\nAuthorization: {}", basic(TENANT))).await.json()["token"].take();
    let cookie = format!("Cookie: pinfold_visit=1; pinfold_session={}", session.as_str().unwrap());
    let peer = format!("peers/{}", gateway.own);
    for page in ["peers", &peer, &format!("{peer}/remove"), "peers/rebalance", "activity", "access/users/tenant"] {
        assert_eq!(gateway.send(&format!("GET /ui/{page}\n{cookie}")).await.status, 403, "{page}");
    }
    for page in ["add", "access"] {
        assert_eq!(gateway.send(&format!("GET /ui/{page}\n{cookie}")).await.status, 200, "{page}");
    }
}
