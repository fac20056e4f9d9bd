//! The table of all configuration keys. It includes the keys of IPFS Cluster that have no effect here, so that existing
//! configurations are accepted. docs/reference/configuration.md is generated from it.

use super::Use::{Alias, Hidden, Ignored, Shown};
use super::{Key, Kind, Section};

const fn section(path: &'static str, about: &'static str) -> Section {
    Section { path, about, if_missing: "" }
}

const fn optional(path: &'static str, about: &'static str, if_missing: &'static str) -> Section {
    Section { path, about, if_missing }
}

/// All supported sections.
pub const SECTIONS: &[Section] = &[
    section("cluster", "The peer and its cluster."),
    section("consensus", "The replicated pinset."),
    section("consensus.raft", "Raft, which replicates the pinset. Use the same timeouts on all peers."),
    section("backup", "Scheduled backups of the pinset and of the content."),
    section("services", "Addresses of the four services."),
    section("services.consensus", "Addresses of `consensus-svc`."),
    section("services.monitor", "Addresses of `monitor-svc`."),
    section("services.connector", "Addresses of `ipfs-connector`."),
    section("services.gateway", "Addresses of `api-gateway`. Its listen addresses are in the `api` sections."),
    section(
        "tls",
        "Automatic TLS certificates for public ports. See [Certificates](../guides/public-gateway.md#certificates).",
    ),
    section("api", "The public APIs."),
    section("api.restapi", "The port of the REST and gRPC APIs."),
    optional("api.pinsvcapi", "The port of the Pinning Service API.", "this API is off"),
    section("api.ipfsproxy", "The IPFS proxy, for applications written for Kubo. See [IPFS proxy](ipfs-proxy.md)."),
    section("ipfs", "The IPFS node of this peer."),
    section("ipfs.embedded", "The embedded IPFS node. Used if `ipfs.backend` is `embedded`."),
    section("ipfs.gateway", "The IPFS gateway of the embedded node."),
    section("ipfs_connector", "The connection to the IPFS node."),
    section("ipfs_connector.ipfshttp", "The connection to Kubo, and timeouts for all IPFS nodes."),
    section("pin_tracker", "Pins on the IPFS node of this peer."),
    section("pin_tracker.stateless", "The queue of pins on this peer. Also accepted as `pin_tracker.maptracker`."),
    section("monitor", "Failure detection."),
    section("monitor.pubsubmon", "Checks of all peers. Also accepted as `monitor.monbasic`."),
    section("allocator", "How the cluster selects peers for new pins."),
    optional("allocator.balanced", "How the cluster selects peers for new pins.", "only free space counts"),
    section("informer", "Metrics that the peer publishes about itself. At least one subsection is required."),
    optional("informer.disk", "Free or used disk space.", "the peer does not publish its disk space"),
    optional("informer.tags", "Tags, such as the region of the peer.", "the peer publishes no tags"),
    optional("informer.pinqueue", "Number of queued pins on the peer.", "the peer does not publish its queue"),
    optional("informer.numpin", "Number of pins on the peer.", "the peer does not publish its number of pins"),
    section(
        "repin",
        "When and how fast the cluster replaces the copies of failed peers. The settings of the leader apply.",
    ),
    section("logging", "Logs of the services. See [Logs](../guides/monitoring.md#logs)."),
    section("observations", "Metrics and traces."),
    section("observations.metrics", "Metrics for Prometheus."),
    section("observations.tracing", "Traces for OpenTelemetry."),
];

/// Sections of IPFS Cluster that have no effect in Pinfold, each with the reason and what to use instead.
pub const IGNORED_SECTIONS: &[(&str, &str)] = &[
    ("cluster.connection_manager", "Peers keep one connection to each other, so there is nothing to limit."),
    (
        "cluster.resource_manager",
        "The limits of each service are fixed. To limit its memory, use systemd or the container runtime.",
    ),
    ("cluster.pubsub", "Peers send metrics directly to each other, without PubSub."),
    ("consensus.crdt", "Only Raft is supported. Use `consensus.raft`."),
    ("datastore", "The pinset is always stored in SQLite, in the folder `consensus.raft.data_folder`."),
    ("state", "This section has no effect in IPFS Cluster either."),
];

/// Old and new names of sections.
pub const SECTION_ALIASES: &[(&str, &str)] =
    &[("monitor.monbasic", "monitor.pubsubmon"), ("pin_tracker.maptracker", "pin_tracker.stateless")];

/// The comment above a key is its description in the documentation. Below the comment are the path of the key, its
/// type, its default as JSON, and its use.
macro_rules! keys {
    ($($(#[doc = $line:literal])+ $path:literal, $kind:ident, $default:expr, $usage:expr;)*) => {
        &[$(Key {
            path: $path,
            kind: Kind::$kind,
            default: $default,
            usage: $usage,
            description: concat!($($line),+),
        }),*]
    };
}

pub const KEYS: &[Key] = keys! {
    /// URL of the configuration. The peer fetches it at each start and ignores the rest of this file.
    "source", Text, "\"\"", Hidden;

    /// Display name of the peer. If empty, the host name is used.
    "cluster.peername", Text, "\"\"", Shown;
    /// Name of the machine on which this peer runs. The cluster spreads copies and votes across machines. If empty,
    /// peers that announce the same host count as one machine. Set it if peers run in containers.
    "cluster.machine", Text, "\"\"", Hidden;
    /// Secret of 64 hexadecimal digits that all peers of the cluster share. Anyone who knows it can join the cluster.
    "cluster.secret", Text, "\"\"", Shown;
    /// Leave the cluster at each normal shutdown, after other peers have copied the pins of this peer.
    "cluster.leave_on_shutdown", Bool, "false", Shown;
    /// Maximum time to leave the cluster on shutdown. If this time is not enough, the peer remains a member.
    "cluster.leave_timeout", Duration, "\"5m0s\"", Hidden;
    /// Listen address of `consensus-svc` in configurations of IPFS Cluster. `services.consensus` takes precedence.
    "cluster.listen_multiaddress", Multiaddrs, "[]", Hidden;
    /// Address at which other peers reach `consensus-svc`. By default, its host also applies to `monitor-svc` and
    /// `ipfs-connector`.
    "cluster.announce_multiaddress", Multiaddrs, "[]", Hidden;
    /// A peer announces exactly one address for each service. Set it with `cluster.announce_multiaddress`.
    "cluster.no_announce_multiaddress", Texts, "[]", Ignored;
    /// Peers connect directly to each other, without relays.
    "cluster.enable_relay_hop", Bool, "true", Ignored;
    /// The time to connect to a peer is always limited to a few seconds.
    "cluster.dial_peer_timeout", Duration, "\"3s\"", Ignored;
    /// Expired pins are removed within seconds, without a scan of the pinset.
    "cluster.state_sync_interval", Duration, "\"5m0s\"", Ignored;
    /// Use `cluster.pin_recover_interval`.
    "cluster.ipfs_sync_interval", Duration, "\"130s\"", Ignored;
    /// Interval at which the peer compares the pinset with the pins of its IPFS node. Missing pins are pinned again.
    "cluster.pin_recover_interval", Duration, "\"12m0s\"", Shown;
    /// Default minimum number of copies of a pin. -1 means a copy on every peer.
    "cluster.replication_factor_min", Int, "-1", Shown;
    /// Default maximum number of copies of a pin. -1 means a copy on every peer.
    "cluster.replication_factor_max", Int, "-1", Shown;
    /// Interval between pings to the other peers. A peer is suspected to have failed if none of its pings arrives for
    /// twice this time.
    "cluster.monitor_ping_interval", Duration, "\"15s\"", Shown;
    /// Old name of `cluster.monitor_ping_interval`.
    "cluster.monitoring_ping_interval", Duration, "\"15s\"", Alias("cluster.monitor_ping_interval");
    /// A peer learns immediately that it was removed from the cluster, without regular checks.
    "cluster.peer_watch_interval", Duration, "\"5s\"", Ignored;
    /// Peers do not search for each other in the local network. To add a peer, use `ctl peers invite`.
    "cluster.mdns_interval", Duration, "\"10s\"", Ignored;
    /// Every member of the cluster is trusted.
    "cluster.pin_only_on_trusted_peers", Bool, "false", Ignored;
    /// Every member of the cluster is trusted.
    "cluster.pin_only_on_untrusted_peers", Bool, "false", Ignored;
    /// Do not replace the copies of failed peers.
    "cluster.disable_repinning", Bool, "false", Shown;
    /// New content and new names are private, unless the request or its user's setting says otherwise.
    "cluster.private_by_default", Bool, "false", Hidden;
    /// Whether this peer is a witness, which votes but stores no content. `ctl join --witness` sets this key, and you
    /// cannot change it later.
    "cluster.witness", Bool, "false", Hidden;
    /// Refuse all requests to this peer that would change the pinset.
    "cluster.follower_mode", Bool, "false", Hidden;
    /// File with the last known addresses of the other peers, relative to the peer's folder.
    "cluster.peerstore_file", Text, "\"peerstore\"", Hidden;
    /// Alternative addresses of other peers, each ending in `/p2p/<peer ID>`. Used if a peer does not respond at its
    /// last known address.
    "cluster.peer_addresses", Multiaddrs, "[]", Shown;
    /// The cluster itself keeps the list of its members. Use `ctl peers`.
    "cluster.peers", Texts, "[]", Ignored;
    /// Members of the cluster that this peer joins at its first start, each ending in `/p2p/<peer ID>`. `ctl daemon
    /// --bootstrap` overrides them.
    "cluster.bootstrap", Multiaddrs, "[]", Hidden;
    /// Addresses of the other peers' `consensus-svc`. A peer that has neither state nor an invitation joins their
    /// cluster. It creates a new cluster only if all these peers report that they have no cluster, or after `ctl init
    /// --found`.
    "cluster.other_peers", Multiaddrs, "[]", Hidden;
    /// The identity is in `identity.json`. This key is used only if that file does not exist.
    "cluster.id", Text, "\"\"", Ignored;
    /// The identity is in `identity.json`. This key is used only if that file does not exist.
    "cluster.private_key", Text, "\"\"", Ignored;

    /// Folder of the Raft log and the replicated state, relative to the peer's folder. If empty, `raft`.
    "consensus.raft.data_folder", Text, "\"\"", Hidden;
    /// IDs of the peers that create a new cluster together. Use the same list on all these peers. After the first
    /// start, the list is ignored.
    "consensus.raft.init_peerset", Texts, "[]", Shown;
    /// How long a request waits for the cluster to elect a leader before it fails.
    "consensus.raft.wait_for_leader_timeout", Duration, "\"15s\"", Shown;
    /// How long a connection to another peer may be silent before a request on it is retried. Transfers survive a
    /// network outage of this length.
    "consensus.raft.network_timeout", Duration, "\"10s\"", Shown;
    /// Number of retries for a change that could not be committed.
    "consensus.raft.commit_retries", Uint, "1", Shown;
    /// Pause before each retry of a change.
    "consensus.raft.commit_retry_delay", Duration, "\"200ms\"", Shown;
    /// Number of previous data folders to keep. They are named `raft.old.0`, `raft.old.1` and so on.
    "consensus.raft.backups_rotate", Uint, "6", Shown;
    /// No namespace is needed, because each data folder contains only one pinset.
    "consensus.raft.datastore_namespace", Text, "\"/r\"", Ignored;
    /// The leader sends two heartbeats in this time. If you set this key, the election timeout does not adapt to the
    /// network's round-trip time.
    "consensus.raft.heartbeat_timeout", Duration, "\"200ms\"", Hidden;
    /// A follower starts an election if it hears nothing from the leader for one to two times this duration. Unless you
    /// set this key, the peer adds 100 times the measured round-trip time, but adds at most 5 seconds.
    "consensus.raft.election_timeout", Duration, "\"300ms\"", Hidden;
    /// Changes are always sent to the other peers immediately.
    "consensus.raft.commit_timeout", Duration, "\"50ms\"", Ignored;
    /// Maximum number of log entries in a message to another peer, from 1 to 4096.
    "consensus.raft.max_append_entries", Uint, "512", Hidden;
    /// Number of log entries to keep for peers that were briefly offline. A peer that has missed more entries receives
    /// the whole state.
    "consensus.raft.trailing_logs", Uint, "100000", Hidden;
    /// Minimum time between two checkpoints, which sync the state to disk and shorten the log.
    "consensus.raft.snapshot_interval", Duration, "\"2m0s\"", Shown;
    /// Number of changes after which a checkpoint is due.
    "consensus.raft.snapshot_threshold", Uint, "8192", Shown;
    /// There is no leader lease: the leader asks a majority before each consistent read.
    "consensus.raft.leader_lease_timeout", Duration, "\"500ms\"", Ignored;
    /// Maximum number of voters, an odd number up to 15. All other peers only receive the log.
    "consensus.raft.max_voters", Uint, "7", Hidden;

    /// Folder of the backups, relative to the peer's folder.
    "backup.folder", Text, "\"backups\"", Hidden;
    /// Interval between scheduled backups. 0 disables them.
    "backup.interval", Duration, "\"24h0m0s\"", Shown;
    /// Number of scheduled backups to keep. Also the maximum number of backups that users create with `ctl backup
    /// create`.
    "backup.keep", Uint, "7", Shown;
    /// Folder or `s3://<bucket>/<prefix>` to which this peer backs up the pinset with its content. Set it on one peer.
    /// The credentials for S3 come from the environment.
    "backup.target", Text, "\"\"", Hidden;
    /// Interval between backups to `backup.target`. An alert fires when the last successful backup is older than twice
    /// this interval.
    "backup.target_interval", Duration, "\"24h0m0s\"", Hidden;
    /// Number of backups to keep in `backup.target`.
    "backup.target_keep", Uint, "7", Hidden;
    /// Number of weekly backups to keep in `backup.target`, in addition to `target_keep`. A weekly backup is the newest
    /// backup of its week.
    "backup.target_keep_weekly", Uint, "0", Hidden;
    /// Number of monthly backups to keep in `backup.target`, in addition to `target_keep`. A monthly backup is the
    /// newest backup of its month.
    "backup.target_keep_monthly", Uint, "0", Hidden;
    /// Include the private keys of names in the backups to `backup.target`. Whoever can read the target can then publish
    /// under these names.
    "backup.target_with_keys", Bool, "false", Hidden;

    /// Listen address. Other peers connect to it over mutual TLS.
    "services.consensus.listen_multiaddress", Multiaddr, "\"/ip4/0.0.0.0/tcp/9096\"", Shown;
    /// Address at which other peers reach the service. If empty, it is derived from the listen address.
    "services.consensus.announce_multiaddress", Multiaddr, "\"\"", Hidden;
    /// Address at which the service serves metrics for Prometheus. Takes precedence over
    /// `observations.metrics.prometheus_endpoint`.
    "services.consensus.metrics_multiaddress", Multiaddr, "\"/ip4/127.0.0.1/tcp/8888\"", Hidden;
    /// Listen address. Other peers connect to it over mutual TLS.
    "services.monitor.listen_multiaddress", Multiaddr, "\"/ip4/0.0.0.0/tcp/9098\"", Shown;
    /// Address at which other peers reach the service. If empty, it is derived from the listen address.
    "services.monitor.announce_multiaddress", Multiaddr, "\"\"", Hidden;
    /// Address at which the service serves metrics for Prometheus.
    "services.monitor.metrics_multiaddress", Multiaddr, "\"/ip4/127.0.0.1/tcp/8889\"", Hidden;
    /// Listen address. Other peers connect to it over mutual TLS.
    "services.connector.listen_multiaddress", Multiaddr, "\"/ip4/0.0.0.0/tcp/9099\"", Shown;
    /// Address at which other peers reach the service. If empty, it is derived from the listen address.
    "services.connector.announce_multiaddress", Multiaddr, "\"\"", Hidden;
    /// Address at which the service serves metrics for Prometheus.
    "services.connector.metrics_multiaddress", Multiaddr, "\"/ip4/127.0.0.1/tcp/8890\"", Hidden;
    /// Address at which clients reach the API. Its host name need not be listed in `api.allowed_hosts`.
    "services.gateway.announce_multiaddress", Multiaddr, "\"\"", Hidden;
    /// Address at which the service serves metrics for Prometheus.
    "services.gateway.metrics_multiaddress", Multiaddr, "\"/ip4/127.0.0.1/tcp/8891\"", Hidden;

    /// Domains for which the peer obtains and renews a certificate. The certificate applies to all ports that other
    /// machines can reach and that have no certificate of their own.
    "tls.acme_domains", Texts, "[]", Hidden;
    /// Contact address for the certificate authority. Optional.
    "tls.acme_email", Text, "\"\"", Hidden;
    /// URL of the certificate authority's ACME directory. The default is that of Let's Encrypt.
    "tls.acme_directory", Text, "\"https://acme-v02.api.letsencrypt.org/directory\"", Hidden;
    /// File with additional certificates to trust when connecting to `acme_directory`, in PEM format, relative to the
    /// peer's folder. Needed for private certificate authorities.
    "tls.acme_ca_file", Text, "\"\"", Hidden;

    /// Allow other machines to use the APIs without TLS and, while there are no users, without a password. Set it to
    /// `true` only if a proxy or a firewall protects the ports.
    "api.allow_insecure_listen", Bool, "false", Hidden;
    /// Host names under which browsers may use an API without credentials, besides `localhost` and IP addresses.
    "api.allowed_hosts", Texts, "[]", Hidden;
    /// Addresses or networks of the [reverse proxies](../guides/proxies.md) whose `X-Forwarded-…` headers the peer
    /// trusts, on all public ports. Examples: `127.0.0.1`, `10.42.0.0/16`.
    "api.trusted_proxies", Texts, "[]", Hidden;
    /// While the cluster has no users, refuse changes that a reverse proxy forwards from other machines, unless
    /// `api.allow_insecure_listen` is set. The configuration of a new peer sets this key to `true`.
    "api.refuse_forwarded_changes", Bool, "false", Hidden;

    /// Listen addresses.
    "api.restapi.http_listen_multiaddress", Multiaddrs, "\"/ip4/127.0.0.1/tcp/9094\"", Shown;
    /// File with the certificate chain in PEM format, relative to the peer's folder. If the file changes, the new
    /// certificate is loaded automatically.
    "api.restapi.ssl_cert_file", Text, "\"\"", Hidden;
    /// File with the private key of the certificate in PEM format, relative to the peer's folder.
    "api.restapi.ssl_key_file", Text, "\"\"", Hidden;
    /// Maximum time to receive a request, including its body. 0 means no limit.
    "api.restapi.read_timeout", Duration, "\"0s\"", Shown;
    /// Maximum time to receive the headers of a request. 0 means no limit.
    "api.restapi.read_header_timeout", Duration, "\"5s\"", Shown;
    /// Maximum time to send a response. 0 means no limit.
    "api.restapi.write_timeout", Duration, "\"0s\"", Shown;
    /// How long a connection without requests stays open. 0 means no limit.
    "api.restapi.idle_timeout", Duration, "\"2m0s\"", Shown;
    /// Maximum size of the headers of a request in bytes, from 4096 to 1048576.
    "api.restapi.max_header_bytes", Size, "4096", Shown;
    /// The API is not available over libp2p. Use `api.restapi.http_listen_multiaddress`.
    "api.restapi.libp2p_listen_multiaddress", Multiaddrs, "[]", Ignored;
    /// This identity is only for libp2p, over which the API is not available.
    "api.restapi.id", Text, "\"\"", Ignored;
    /// This identity is only for libp2p, over which the API is not available.
    "api.restapi.private_key", Text, "\"\"", Ignored;
    /// Names and passwords of users who are administrators of this peer only. To create users for the whole cluster,
    /// run `ctl user add`.
    "api.restapi.basic_auth_credentials", Map, "null", Shown;
    /// File for the access log in the common log format, relative to the peer's folder. If empty, no access log is
    /// written.
    "api.restapi.http_log_file", Text, "\"\"", Shown;
    /// Headers to add to each response, each with a list of values. In the environment variable, write the object as
    /// JSON.
    "api.restapi.headers", Lists, "{}", Shown;
    /// Origins whose web pages may read responses, such as `https://example.com`. `*` has no effect.
    "api.restapi.cors_allowed_origins", Texts, "[]", Shown;
    /// HTTP methods that web pages of the allowed origins may use.
    "api.restapi.cors_allowed_methods", Texts, "[\"GET\"]", Shown;
    /// Request headers that web pages of the allowed origins may set. If the list is empty, `Accept`, `Content-Type`
    /// and `X-Requested-With` are allowed.
    "api.restapi.cors_allowed_headers", Texts, "[]", Shown;
    /// Response headers that web pages of the allowed origins may read.
    "api.restapi.cors_exposed_headers", Texts,
        "[\"Content-Type\",\"X-Stream-Output\",\"X-Chunked-Output\",\"X-Content-Length\"]", Shown;
    /// Whether web pages of the allowed origins may use the credentials that the browser has stored.
    "api.restapi.cors_allow_credentials", Bool, "true", Shown;
    /// How long browsers may cache the CORS permissions. 0 means the default of the browser.
    "api.restapi.cors_max_age", Duration, "\"0s\"", Shown;

    /// Listen addresses. An empty list turns the API off.
    "api.pinsvcapi.http_listen_multiaddress", Multiaddrs, "\"/ip4/127.0.0.1/tcp/9097\"", Shown;
    /// File with the certificate chain in PEM format, relative to the peer's folder. If the file changes, the new
    /// certificate is loaded automatically.
    "api.pinsvcapi.ssl_cert_file", Text, "\"\"", Hidden;
    /// File with the private key of the certificate in PEM format, relative to the peer's folder.
    "api.pinsvcapi.ssl_key_file", Text, "\"\"", Hidden;
    /// Maximum time to receive a request, including its body. 0 means no limit.
    "api.pinsvcapi.read_timeout", Duration, "\"0s\"", Hidden;
    /// Maximum time to receive the headers of a request. 0 means no limit.
    "api.pinsvcapi.read_header_timeout", Duration, "\"5s\"", Hidden;
    /// Maximum time to send a response. 0 means no limit.
    "api.pinsvcapi.write_timeout", Duration, "\"0s\"", Hidden;
    /// How long a connection without requests stays open. 0 means no limit.
    "api.pinsvcapi.idle_timeout", Duration, "\"2m0s\"", Hidden;
    /// Maximum size of the headers of a request in bytes, from 4096 to 1048576.
    "api.pinsvcapi.max_header_bytes", Size, "4096", Hidden;
    /// The API is not available over libp2p. Use `api.pinsvcapi.http_listen_multiaddress`.
    "api.pinsvcapi.libp2p_listen_multiaddress", Multiaddrs, "[]", Ignored;
    /// This identity is only for libp2p, over which the API is not available.
    "api.pinsvcapi.id", Text, "\"\"", Ignored;
    /// This identity is only for libp2p, over which the API is not available.
    "api.pinsvcapi.private_key", Text, "\"\"", Ignored;
    /// Names and passwords of users who are administrators in this API, on this peer only. If `null`, those of
    /// `api.restapi` apply. To create users for the whole cluster, run `ctl user add`.
    "api.pinsvcapi.basic_auth_credentials", Map, "null", Hidden;
    /// File for the access log in the common log format, relative to the peer's folder. If empty, no access log is
    /// written.
    "api.pinsvcapi.http_log_file", Text, "\"\"", Hidden;
    /// Headers to add to each response, each with a list of values. In the environment variable, write the object as
    /// JSON.
    "api.pinsvcapi.headers", Lists, "{}", Hidden;
    /// Origins whose web pages may read responses, such as `https://example.com`. `*` has no effect.
    "api.pinsvcapi.cors_allowed_origins", Texts, "[]", Hidden;
    /// HTTP methods that web pages of the allowed origins may use.
    "api.pinsvcapi.cors_allowed_methods", Texts, "[\"GET\"]", Hidden;
    /// Request headers that web pages of the allowed origins may set. If the list is empty, `Accept`, `Content-Type`
    /// and `X-Requested-With` are allowed.
    "api.pinsvcapi.cors_allowed_headers", Texts, "[]", Hidden;
    /// Response headers that web pages of the allowed origins may read.
    "api.pinsvcapi.cors_exposed_headers", Texts,
        "[\"Content-Type\",\"X-Stream-Output\",\"X-Chunked-Output\",\"X-Content-Length\"]", Hidden;
    /// Whether web pages of the allowed origins may use the credentials that the browser has stored.
    "api.pinsvcapi.cors_allow_credentials", Bool, "true", Hidden;
    /// How long browsers may cache the CORS permissions. 0 means the default of the browser.
    "api.pinsvcapi.cors_max_age", Duration, "\"0s\"", Hidden;

    /// Listen addresses. An empty list turns the proxy off.
    "api.ipfsproxy.http_listen_multiaddress", Multiaddrs, "\"/ip4/127.0.0.1/tcp/9095\"", Shown;
    /// Additional calls that the proxy forwards from administrators to Kubo, such as `name/publish`, `files/*`, or `*`
    /// for all.
    "api.ipfsproxy.allowed_calls", Texts, "[]", Hidden;
    /// With `pinned`, calls such as `cat` read only what peers of this cluster have. With `any`, the embedded node fetches
    /// the rest from the IPFS network. `--as-kubo` chooses `any`.
    "api.ipfsproxy.content", Text, "\"pinned\"", Hidden;
    /// Make `pin/add` and `pin/update` respond only after the peers have fetched the content, as in Kubo. `--as-kubo`
    /// turns this on.
    "api.ipfsproxy.wait_for_pins", Bool, "false", Hidden;
    /// Make embedded nodes keep content that is added through the proxy without a pin, until somebody calls `repo/gc`
    /// or a pin finds no other room. `--as-kubo` turns this on.
    "api.ipfsproxy.keep_unpinned", Bool, "false", Hidden;
    /// File with the certificate chain in PEM format, relative to the peer's folder. If the file changes, the new
    /// certificate is loaded automatically.
    "api.ipfsproxy.ssl_cert_file", Text, "\"\"", Hidden;
    /// File with the private key of the certificate in PEM format, relative to the peer's folder.
    "api.ipfsproxy.ssl_key_file", Text, "\"\"", Hidden;
    /// Maximum time to receive a request, including its body. 0 means no limit.
    "api.ipfsproxy.read_timeout", Duration, "\"0s\"", Hidden;
    /// Maximum time to receive the headers of a request. 0 means no limit.
    "api.ipfsproxy.read_header_timeout", Duration, "\"5s\"", Hidden;
    /// Maximum time to send a response. 0 means no limit.
    "api.ipfsproxy.write_timeout", Duration, "\"0s\"", Hidden;
    /// How long a connection without requests stays open. 0 means no limit.
    "api.ipfsproxy.idle_timeout", Duration, "\"1m0s\"", Hidden;
    /// Maximum size of the headers of a request in bytes, from 4096 to 1048576.
    "api.ipfsproxy.max_header_bytes", Size, "4096", Hidden;
    /// File for the access log in the common log format, relative to the peer's folder. If empty, no access log is
    /// written.
    "api.ipfsproxy.http_log_file", Text, "\"\"", Hidden;
    /// Headers to add to each response, each with a list of values. In the environment variable, write the object as
    /// JSON.
    "api.ipfsproxy.headers", Lists, "{}", Hidden;
    /// Name of `http_listen_multiaddress` in IPFS Cluster.
    "api.ipfsproxy.listen_multiaddress", Multiaddrs, "\"/ip4/127.0.0.1/tcp/9095\"",
        Alias("api.ipfsproxy.http_listen_multiaddress");
    /// Name of `http_log_file` in IPFS Cluster.
    "api.ipfsproxy.log_file", Text, "\"\"", Alias("api.ipfsproxy.http_log_file");
    /// The proxy uses the IPFS node of the peer. Set its address with `ipfs_connector.ipfshttp.node_multiaddress`.
    "api.ipfsproxy.node_multiaddress", Multiaddr, "\"/ip4/127.0.0.1/tcp/5001\"", Ignored;
    /// To connect to the IPFS node over HTTPS, add `/https` to `ipfs_connector.ipfshttp.node_multiaddress`.
    "api.ipfsproxy.node_https", Bool, "false", Ignored;
    /// The proxy sets its own CORS headers. To let web pages use it, add their origin to
    /// `api.restapi.cors_allowed_origins`.
    "api.ipfsproxy.extract_headers_extra", Texts, "[]", Ignored;
    /// The proxy sets its own CORS headers, so it does not request any from the IPFS node.
    "api.ipfsproxy.extract_headers_path", Text, "\"/api/v0/version\"", Ignored;
    /// The proxy sets its own CORS headers, so it does not request any from the IPFS node.
    "api.ipfsproxy.extract_headers_ttl", Duration, "\"5m0s\"", Ignored;

    /// `kubo` for a separate IPFS daemon, or `embedded` for a node inside `ipfs-connector`.
    "ipfs.backend", Text, "\"kubo\"", Shown;
    /// Delegated routers. The node asks them who provides content on the public IPFS network, and where IPNS names
    /// point. If the list is empty, the node asks nobody.
    "ipfs.routers", Texts, "[\"https://delegated-ipfs.dev\",\"https://cid.contact\"]", Shown;
    /// Also fetch content from providers with private addresses. Anybody can announce a private address, and thereby make
    /// this peer send requests into your network.
    "ipfs.allow_private_providers", Bool, "false", Hidden;
    /// Folder in which the node stores its blocks and their index, relative to the peer's folder. With `disks`, it has
    /// only the index.
    "ipfs.embedded.folder", Text, "\"ipfs\"", Hidden;
    /// Folders for the blocks, one on each disk. `ctl init --data` and `ctl disks` write this list.
    "ipfs.embedded.disks", Texts, "[]", Hidden;
    /// Maximum size of all blocks. If 0, the node may use 90 % of the disk space that other files leave.
    "ipfs.embedded.storage_max_bytes", Size, "0", Hidden;
    /// Maximum size of the cache of content that readers have fetched from the IPFS network. It gets only space that
    /// nothing else needs. 0 turns it off; `--as-kubo` chooses 10 GB.
    "ipfs.embedded.cache_bytes", Size, "0", Hidden;
    /// Delete the content of removed pins after `retention`, or earlier if space is short. The IPFS gateway does not
    /// serve content of removed pins in the meantime. If `false`, run `ctl ipfs gc` to free space. `ctl init` and `ctl
    /// up` turn this on.
    "ipfs.embedded.collect_automatically", Bool, "false", Shown;
    /// How long you can restore a removed pin, and how long the node keeps content that has no pin.
    "ipfs.embedded.retention", Duration, "\"168h0m0s\"", Hidden;
    /// Trustless gateways from which the node fetches content that no peer and no provider has.
    "ipfs.embedded.gateways", Texts, "[]", Shown;
    /// Number of blocks of a pin that are fetched over HTTP at the same time.
    "ipfs.embedded.fetch_parallel", Uint, "24", Hidden;
    /// `off` uses no libp2p. `fetch` gets content from the IPFS network, but serves only the nodes of this cluster.
    /// `public` also serves and announces the public pins of all users, which cannot be undone. `ctl init` and `ctl up` choose
    /// `fetch`.
    "ipfs.embedded.network", Text, "\"off\"", Shown;
    /// TCP addresses on which the node accepts other IPFS nodes.
    "ipfs.embedded.listen_multiaddress", Multiaddrs, "[\"/ip4/0.0.0.0/tcp/4001\",\"/ip6/::/tcp/4001\"]", Shown;
    /// Addresses at which other IPFS nodes reach the node, such as `/dns4/a.example/tcp/4001`. If empty, the node
    /// announces the addresses of its machine, and the external address of a NAT router that forwards the same port.
    "ipfs.embedded.announce_multiaddress", Multiaddrs, "[]", Hidden;
    /// A public node also announces the HTTPS address of the IPFS gateway, so that browsers can fetch from it. `ctl init`
    /// and `ctl up` turn this on.
    "ipfs.embedded.announce_gateway", Bool, "false", Hidden;
    /// If a public node is unreachable from outside, it asks the local network's router to forward its port (UPnP).
    /// `ctl mirror` turns this on for a new mirror.
    "ipfs.embedded.use_upnp", Bool, "false", Hidden;
    /// If a public node is unreachable from outside, it accepts connections through two relays, and then dials each
    /// caller directly, or punches a hole. `ctl init` and `ctl up` turn this on.
    "ipfs.embedded.use_relays", Bool, "false", Hidden;
    /// Nodes that this node contacts first to join the DHT. Each address ends in `/p2p/<peer ID>`.
    "ipfs.embedded.bootstrap", Multiaddrs, "[\
        \"/dnsaddr/bootstrap.libp2p.io/p2p/QmNnooDu7bfjPFoTZYxMNLWUQJyrVwtbZg5gBMjTezGAJN\",\
        \"/dnsaddr/bootstrap.libp2p.io/p2p/QmQCU2EcMqAqQPR2i9bChDtGNJchTbq5TbXJJ16u19uLTa\",\
        \"/dnsaddr/bootstrap.libp2p.io/p2p/QmbLHAnMoJPWSCR5Zhtx6BHJX9KiKNN6tpvbUcqanj75Nb\",\
        \"/dnsaddr/bootstrap.libp2p.io/p2p/QmcZf59bWwK5XFi76CZX8cbJ4BhTzzA3gU1ZjYZcYW3dwt\",\
        \"/dnsaddr/va1.bootstrap.libp2p.io/p2p/12D3KooWKnDdG3iXw9eTFijk3EWSunZcFi54Zka4wmtqtt6rPxc8\",\
        \"/ip4/104.131.131.82/tcp/4001/p2p/QmaCpDMGvV2BGHeYERUEnRQAwe3N8SzbUtfsmvsqQLuvuJ\"]", Hidden;
    /// File with the key of a private swarm, relative to the peer's folder. If empty, a file `swarm.key` in the folder
    /// of the peer or of the node is used. A private swarm uses neither the default routers nor the default bootstrap
    /// nodes.
    "ipfs.embedded.swarm_key_file", Text, "\"\"", Hidden;
    /// What a public node announces: `roots` for only the root of each pin, `files` for the roots and all files and
    /// directories, or `blocks` for every block.
    "ipfs.embedded.announce", Text, "\"files\"", Hidden;
    /// Dial the `origins` of pins even if they have private addresses, as in a home network.
    "ipfs.embedded.allow_private_origins", Bool, "true", Hidden;
    /// Maximum number of connections to other IPFS nodes; at least 64.
    "ipfs.embedded.max_connections", Uint, "512", Hidden;
    /// Maximum bytes per second that the node sends to all nodes outside the cluster together. Applies to bitswap and,
    /// if the IPFS gateway is announced, to blocks and CAR files from it. 0 means no limit.
    "ipfs.embedded.upload_limit", Size, "0", Hidden;
    /// Like `upload_limit`, but applies while the node transfers blocks for pins, uploads or repairs.
    "ipfs.embedded.busy_upload_limit", Size, "10000000", Hidden;

    /// Listen addresses. An empty list turns the IPFS gateway off.
    "ipfs.gateway.http_listen_multiaddress", Multiaddrs, "\"/ip4/127.0.0.1/tcp/8080\"", Shown;
    /// Run this IPFS gateway even if the IPFS node is Kubo. Kubo's own IPFS gateway cannot serve the names of the
    /// cluster, and needs another port.
    "ipfs.gateway.with_kubo", Bool, "false", Hidden;
    /// `pinned` serves only content that peers of this cluster have. `any` also serves content that others provide on the
    /// IPFS network.
    "ipfs.gateway.content", Text, "\"pinned\"", Shown;
    /// Addresses at which other IPFS nodes reach the IPFS gateway, such as `/dns4/a.example/tcp/443/tls/http`. If
    /// empty, they are derived from `tls.acme_domains` or the listen addresses.
    "ipfs.gateway.announce_multiaddress", Multiaddrs, "[]", Hidden;
    /// Maximum number of bytes that the IPFS gateway fetches from outside the cluster for one response, if `content`
    /// is `any`.
    "ipfs.gateway.max_fetched_bytes", Size, "1073741824", Hidden;
    /// Host names under which each website gets a subdomain of its own, such as `<cid>.ipfs.localhost`.
    "ipfs.gateway.subdomain_hosts", Texts, "[\"localhost\"]", Shown;
    /// Websites with their own domains. Each domain has a content path such as `/ipfs/<cid>`, or `dnslink` to read the
    /// path from DNS.
    "ipfs.gateway.sites", Map, "{}", Hidden;
    /// Denylists: files in the compact denylist format that list the content to block, in the IPFS gateway and on
    /// the IPFS network. The embedded node does not fetch it for pins either. Paths are relative to the peer's folder.
    "ipfs.gateway.denylists", Texts, "[]", Hidden;
    /// File with the certificate chain in PEM format, relative to the peer's folder. If the file changes, the new
    /// certificate is loaded automatically.
    "ipfs.gateway.ssl_cert_file", Text, "\"\"", Hidden;
    /// File with the private key of the certificate in PEM format, relative to the peer's folder.
    "ipfs.gateway.ssl_key_file", Text, "\"\"", Hidden;
    /// Maximum time to receive a request, including its body. 0 means no limit.
    "ipfs.gateway.read_timeout", Duration, "\"0s\"", Hidden;
    /// Maximum time to receive the headers of a request. 0 means no limit.
    "ipfs.gateway.read_header_timeout", Duration, "\"5s\"", Hidden;
    /// Maximum time to send a response. 0 means no limit.
    "ipfs.gateway.write_timeout", Duration, "\"0s\"", Hidden;
    /// How long a connection without requests stays open. 0 means no limit.
    "ipfs.gateway.idle_timeout", Duration, "\"2m0s\"", Hidden;
    /// Maximum size of the headers of a request in bytes, from 4096 to 1048576.
    "ipfs.gateway.max_header_bytes", Size, "4096", Hidden;
    /// File for the access log in the common log format, relative to the peer's folder. If empty, no access log is
    /// written.
    "ipfs.gateway.http_log_file", Text, "\"\"", Hidden;
    /// Headers to add to each response, each with a list of values. In the environment variable, write the object as
    /// JSON.
    "ipfs.gateway.headers", Lists, "{}", Hidden;

    /// Address of Kubo's RPC API.
    "ipfs_connector.ipfshttp.node_multiaddress", Multiaddr, "\"/ip4/127.0.0.1/tcp/5001\"", Shown;
    /// Credentials for Kubo's RPC API if it has `API.Authorizations`: the `AuthSecret`, such as `bearer:<token>` or
    /// `basic:<user>:<password>`. It must allow `/api/v0`.
    "ipfs_connector.ipfshttp.auth_secret", Text, "\"\"", Hidden;
    /// Delay before the IPFS node connects to the IPFS nodes of the other peers. 0 disables these connections.
    "ipfs_connector.ipfshttp.connect_swarms_delay", Duration, "\"30s\"", Shown;
    /// Timeout of requests to Kubo that have no timeout of their own.
    "ipfs_connector.ipfshttp.ipfs_request_timeout", Duration, "\"5m0s\"", Shown;
    /// Maximum time that a pin waits for the next block. The total time of a pin is not limited.
    "ipfs_connector.ipfshttp.pin_timeout", Duration, "\"2m0s\"", Shown;
    /// Maximum time to unpin a CID.
    "ipfs_connector.ipfshttp.unpin_timeout", Duration, "\"3h0m0s\"", Shown;
    /// Maximum time of a garbage collection.
    "ipfs_connector.ipfshttp.repogc_timeout", Duration, "\"24h0m0s\"", Shown;
    /// Number of pins, uploads and garbage collections after which the peer publishes its metrics early. 0 means never.
    "ipfs_connector.ipfshttp.informer_trigger_interval", Uint, "0", Shown;
    /// Never unpin anything on the IPFS node.
    "ipfs_connector.ipfshttp.unpin_disable", Bool, "false", Hidden;
    /// Content is always pinned, which protects it from garbage collection.
    "ipfs_connector.ipfshttp.pin_method", Text, "\"pin\"", Ignored;
    /// The settings of the IPFS proxy are in the section `api.ipfsproxy`.
    "ipfs_connector.ipfshttp.proxy_listen_multiaddress", Multiaddrs, "[]", Ignored;
    /// The settings of the IPFS proxy are in the section `api.ipfsproxy`.
    "ipfs_connector.ipfshttp.proxy_read_timeout", Duration, "\"0s\"", Ignored;
    /// The settings of the IPFS proxy are in the section `api.ipfsproxy`.
    "ipfs_connector.ipfshttp.proxy_read_header_timeout", Duration, "\"5s\"", Ignored;
    /// The settings of the IPFS proxy are in the section `api.ipfsproxy`.
    "ipfs_connector.ipfshttp.proxy_write_timeout", Duration, "\"0s\"", Ignored;
    /// The settings of the IPFS proxy are in the section `api.ipfsproxy`.
    "ipfs_connector.ipfshttp.proxy_idle_timeout", Duration, "\"1m0s\"", Ignored;

    /// Maximum number of queued pins on this peer. Pins beyond this limit are retried later. 0 means no limit.
    "pin_tracker.stateless.max_pin_queue_size", Uint, "0", Hidden;
    /// Number of pins that the IPFS node fetches at the same time, up to 1024.
    "pin_tracker.stateless.concurrent_pins", Uint, "10", Shown;
    /// Pins that are older than this have a lower priority.
    "pin_tracker.stateless.priority_pin_max_age", Duration, "\"24h0m0s\"", Shown;
    /// Pins that have failed more often than this have a lower priority.
    "pin_tracker.stateless.priority_pin_max_retries", Uint, "5", Shown;
    /// Maximum number of attempts to pin a CID. 0 means no limit.
    "pin_tracker.stateless.max_pin_attempts", Uint, "64", Hidden;
    /// Delay before a failed pin is tried again. It doubles with each failure.
    "pin_tracker.stateless.first_retry_delay", Duration, "\"1m0s\"", Hidden;
    /// Maximum delay before a failed pin is tried again.
    "pin_tracker.stateless.last_retry_delay", Duration, "\"6h0m0s\"", Hidden;

    /// Webhook that is notified when a problem begins or ends. One of the running peers that have it
    /// posts, so set it on several. Keep the URL secret.
    "monitor.notify_url", Text, "\"\"", Hidden;
    /// The [service](../guides/monitoring.md#get-notified) behind the webhook: `slack`, `discord`, `teams`, `ntfy`,
    /// `telegram`, or `text` for `{"text": "…"}`. With `auto`, the URL decides.
    "monitor.notify_format", Text, "\"auto\"", Hidden;
    /// How long a problem must last before it is posted to the webhook. Applies only to problems that a restart could
    /// have caused.
    "monitor.notify_after", Duration, "\"2m0s\"", Hidden;
    /// Interval at which all peers are checked. Problems raise alerts.
    "monitor.pubsubmon.check_interval", Duration, "\"15s\"", Shown;
    /// A peer is suspected to have failed as soon as neither its pings nor its Raft messages arrive. Use `repin.grace`
    /// to set when its copies are replaced.
    "monitor.pubsubmon.failure_threshold", Number, "3.0", Ignored;

    /// Metrics that decide which peers get new pins, the most important one first. All peers must publish them.
    "allocator.balanced.allocate_by", Texts, "[\"tag:group\",\"freespace\"]", Shown;

    /// Time after which a published value expires. The peer publishes the value twice in this time.
    "informer.disk.metric_ttl", Duration, "\"30s\"", Shown;
    /// `freespace` or `reposize`.
    "informer.disk.metric_type", Text, "\"freespace\"", Shown;
    /// A peer whose disk is fuller than this fraction gets no new pins.
    "informer.disk.watermark", Number, "0.85", Hidden;
    /// Time after which a published value expires. The peer publishes the value twice in this time.
    "informer.tags.metric_ttl", Duration, "\"30s\"", Shown;
    /// Names and values of the tags. Each tag is published as the metric `tag:<name>`.
    "informer.tags.tags", Map, "{\"group\":\"default\"}", Shown;
    /// Time after which a published value expires. The peer publishes the value twice in this time.
    "informer.pinqueue.metric_ttl", Duration, "\"30s\"", Shown;
    /// The length of a peer's queue is divided by this number and rounded down. Peers with the same result count as
    /// equally busy.
    "informer.pinqueue.weight_bucket_size", Uint, "100000", Shown;
    /// Time after which a published value expires. The peer publishes the value twice in this time.
    "informer.numpin.metric_ttl", Duration, "\"10s\"", Hidden;

    /// How long a peer must be down before other peers replace its copies. The same holds for one of several disks.
    "repin.grace", Duration, "\"10m0s\"", Shown;
    /// How long an IPFS node may be down before others replace its copies. 0 means that its copies are never replaced.
    "repin.ipfs_down_after", Duration, "\"1h0m0s\"", Shown;
    /// Maximum number of pins per second that the cluster moves to other peers.
    "repin.pins_per_second", Uint, "50", Shown;
    /// Maximum number of bytes per second that the cluster copies for repairs and rebalancing; 0 for no limit.
    "repin.bytes_per_second", Size, "0", Hidden;
    /// Maximum number of pins that are copied to one peer at the same time.
    "repin.max_unconfirmed_per_peer", Uint, "1000", Hidden;
    /// Maximum size, in bytes, of all pins that are copied to one peer at the same time.
    "repin.max_unconfirmed_bytes_per_peer", Size, "107374182400", Hidden;
    /// If at least this fraction of the peers has failed, their copies are not replaced, because the network is the
    /// likely cause.
    "repin.stop_fraction", Number, "0.5", Hidden;
    /// Name of the tag that groups peers into failure domains. Peers with the same value of this tag may fail together.
    "repin.failure_domain", Text, "\"group\"", Hidden;

    /// Log level, for everything or for single components, such as `info,raft:debug`. To apply a change without a
    /// restart, send SIGHUP.
    "logging.level", Text, "\"info\"", Shown;
    /// `auto`, `color`, `nocolor` or `json`. With `auto`, logs are text on a terminal, in the journal and in files, and
    /// otherwise JSON.
    "logging.format", Text, "\"auto\"", Hidden;
    /// Folder for log files, relative to the peer's folder. If empty, the services log to standard error.
    "logging.folder", Text, "\"\"", Hidden;
    /// Size at which a log file is renamed and a new one is started. 0 means no limit.
    "logging.max_file_bytes", Size, "10000000", Hidden;
    /// Number of renamed log files to keep, for each service.
    "logging.keep", Uint, "4", Hidden;

    /// Serve metrics for Prometheus, at one address for each service.
    "observations.metrics.enable_stats", Bool, "false", Shown;
    /// Address for the metrics of `consensus-svc`. For the other services, set
    /// `services.<service>.metrics_multiaddress`.
    "observations.metrics.prometheus_endpoint", Multiaddr, "\"/ip4/127.0.0.1/tcp/8888\"", Shown;
    /// No interval is needed, because Prometheus always reads the current values.
    "observations.metrics.reporting_interval", Duration, "\"30s\"", Ignored;
    /// Send traces to a collector.
    "observations.tracing.enable_tracing", Bool, "false", Shown;
    /// Address of the trace collector. Without this setting, the [variables of OpenTelemetry](../guides/monitoring.md#traces)
    /// apply. With `https`, the collector needs a certificate that the system trusts.
    "observations.tracing.otlp_endpoint", Text, "\"http://127.0.0.1:4317\"", Hidden;
    /// `grpc` or `http/protobuf`. If empty, the environment variables of OpenTelemetry or the address of the collector
    /// determine the protocol.
    "observations.tracing.otlp_protocol", Text, "\"\"", Hidden;
    /// Jaeger supports OTLP. Use `observations.tracing.otlp_endpoint`.
    "observations.tracing.jaeger_agent_endpoint", Multiaddr, "\"/ip4/0.0.0.0/udp/6831\"", Ignored;
    /// Fraction of the requests that are traced, from 0 to 1.
    "observations.tracing.sampling_prob", Number, "0.3", Shown;
    /// Name of this peer in traces. The name of the service is appended.
    "observations.tracing.service_name", Text, "\"cluster-daemon\"", Shown;
};
