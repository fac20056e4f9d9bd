//! Generates docs/reference/configuration.md and its appendix, docs/reference/ignored-settings.md.

use std::fmt::Write as _;
use std::path::Path;

use super::{IGNORED_SECTIONS, KEYS, Key, SECTION_ALIASES, SECTIONS, Section, Use, environment_name};

const FOLDER: &str = "../docs/reference";
/// If this environment variable is set, the test below writes the pages before it compares them.
const UPDATE: &str = "UPDATE_DOCS";

/// The keys with which the page begins, each with its purpose.
const OFTEN_CHANGED: &[(&str, &str)] = &[
    ("cluster.peername", "The peer's name in lists and commands; if empty, the host name"),
    ("cluster.replication_factor_min", "Number of copies below which a pin is repaired"),
    ("cluster.replication_factor_max", "Number of copies that a pin gets"),
    ("cluster.private_by_default", "Whether reading new content needs a login"),
    ("cluster.announce_multiaddress", "Address at which other peers reach this peer"),
    ("repin.grace", "How long a peer may be down before its copies are replaced"),
    ("repin.bytes_per_second", "Speed of repairs; 0 for no limit"),
    ("ipfs.embedded.storage_max_bytes", "Space for content; 0 for 90 % of what other files leave"),
    ("ipfs.embedded.retention", "How long the content of a removed pin stays"),
    ("ipfs.embedded.network", "Role on the IPFS network; only `public` serves other nodes"),
    ("ipfs.embedded.upload_limit", "Bytes per second for other IPFS nodes; 0 for no limit"),
    ("ipfs.gateway.http_listen_multiaddress", "Address of the IPFS gateway"),
    ("api.restapi.http_listen_multiaddress", "Address of the API and the web page"),
    ("api.restapi.ssl_cert_file", "Your own certificate for the API, with `ssl_key_file`"),
    ("api.restapi.cors_allowed_origins", "Web pages that may use the API"),
    ("api.trusted_proxies", "Addresses of your reverse proxies"),
    ("tls.acme_domains", "Domains that get an automatic certificate"),
    ("backup.target", "Folder or S3 bucket for a daily backup; if empty, content has no backup"),
    ("backup.target_with_keys", "Whether these backups have the IPNS keys of names"),
    ("monitor.notify_url", "Webhook that gets the alerts"),
    ("logging.level", "How much the services log"),
    ("observations.metrics.enable_stats", "Whether Prometheus can read metrics"),
];

/// The values, as JSON, that `ctl up` and `ctl init --ipfs embedded --replication 2` write in place of the defaults.
const NEW_PEER: &[(&str, &str)] = &[
    ("cluster.replication_factor_min", "2"),
    ("cluster.replication_factor_max", "2"),
    ("api.refuse_forwarded_changes", "true"),
    ("ipfs.backend", "\"embedded\""),
    ("ipfs.embedded.collect_automatically", "true"),
    ("ipfs.embedded.network", "\"fetch\""),
    ("ipfs.embedded.announce_gateway", "true"),
    ("ipfs.embedded.use_relays", "true"),
];

const INTRODUCTION: &str = "\
# Configuration

```
ctl config set repin.grace 30m # change a setting
ctl config show                # all settings of this peer, and where each one comes from
ctl config show repin          # only one section or key, with explanations
ctl config check               # whether the configuration is valid, and which settings have no effect
```

The settings of a peer are in `service.json` in its folder (`~/.ipfs-cluster`, or the folder given with `--config`).
`ctl init` creates the file. A change takes effect when the peer restarts.

## Settings that people change

The values are those of a [new peer](#new-peers). Each key links to its section.

| Key | New peer | What it sets |
|---|---|---|
";

const RULES: &str = "
`ctl config set replication 3` sets both numbers of copies, and `ctl config set zone attic` sets the peer's
[zone](replication.md#zones).

## New peers

The *default* of a key applies if `service.json` leaves the key out, and [never changes](stability.md#defaults). A new peer
gets better values for some keys. On this page, a *new peer* is a peer that `ctl up` or
`ctl init --ipfs embedded --replication 2` has created. Without these options, `ctl init` creates a peer that needs Kubo, and
that keeps a copy of every pin on every peer.

The peers of `ctl up` share one machine. They also get ports of their own, log files, and shorter delays for pings and
retries.

## The file

- An unknown key is an error.
- A key that appears twice in one object makes `ctl config check` fail. A peer uses the last value and logs a
  warning. If ignoring the earlier value would remove credentials or TLS, the peer refuses to start.
- Environment variables override the file. In a variable, separate the items of a list by commas, and write an object as
  `name:value,name:value`.
- [Values](input.md#values) are written like `1h30m`, `30d`, `10GB`, `/ip4/10.0.0.1/tcp/9096` or `10.0.0.1:9096`.
- Configurations of IPFS Cluster are accepted. An [appendix](ignored-settings.md) lists their settings that have no effect.

If `source` (`CLUSTER_SOURCE`) is set to an `http` or `https` URL, the peer fetches its configuration from there at each
start, and ignores the rest of the file.

The rest of this page lists all keys, by section.
";

const APPENDIX: &str = "\
# Settings without effect

Pinfold accepts these settings of IPFS Cluster, but ignores them. Each service lists them in its log at startup.
[Configuration](configuration.md) has the settings that have an effect.

| Setting | Why, and what to use instead |
|---|---|
";

fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    for (path, purpose) in OFTEN_CHANGED {
        let key = Key::find(path).unwrap_or_else(|| panic!("{path} is no key"));
        let anchor = key.split().0.replace('.', "");
        let value = cell(new_value(key).unwrap_or(key.default));
        let _ = writeln!(page, "| [`{path}`](#{anchor}) | {value} | {purpose} |");
    }
    page.push_str(RULES);
    for section in SECTIONS {
        add_section(&mut page, section);
    }
    page
}

fn new_value(key: &Key) -> Option<&'static str> {
    NEW_PEER.iter().find(|(path, _)| *path == key.path).map(|(_, value)| *value)
}

fn cell(json: &str) -> String {
    if json == "\"\"" { String::new() } else { format!("`{json}`") }
}

fn appendix() -> String {
    let mut page = APPENDIX.to_owned();
    let mut rows: Vec<(&str, String)> =
        IGNORED_SECTIONS.iter().map(|(section, why)| (*section, (*why).to_owned())).collect();
    let ignored = KEYS.iter().filter(|key| key.usage == Use::Ignored);
    rows.extend(ignored.map(|key| (key.path, key.description().to_owned())));
    rows.sort();
    for (setting, why) in rows {
        let _ = writeln!(page, "| `{setting}` | {why} |");
    }
    page
}

fn add_section(page: &mut String, section: &Section) {
    let is_listed = |key: &&Key| key.split().0 == section.path && matches!(key.usage, Use::Shown | Use::Hidden);
    let keys: Vec<&Key> = KEYS.iter().filter(is_listed).collect();
    if keys.is_empty() {
        return;
    }
    let _ = write!(page, "\n## {}\n\n{}", section.path, section.about);
    if !section.if_missing.is_empty() {
        let _ = write!(page, " Without this section, {}.", section.if_missing);
    }
    page.push_str("\n\n| Key | Type | Default | Effect | Variable |\n|---|---|---|---|---|\n");
    for key in keys {
        let name = key.split().1;
        let default = match new_value(key) {
            Some(value) => format!("{}; [new peer](#new-peers): {}", cell(key.default), cell(value)),
            None => cell(key.default),
        };
        let kind = key.kind.name();
        let effect = key.description();
        let variable = environment_name(key.path);
        let _ = writeln!(page, "| `{name}` | {kind} | {default} | {effect} | `{variable}` |");
    }
}

#[test]
fn the_documentation_lists_every_key() {
    for (name, expected) in [("configuration.md", page()), ("ignored-settings.md", appendix())] {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(FOLDER).join(name);
        if std::env::var_os(UPDATE).is_some() {
            std::fs::write(&path, &expected).unwrap();
        }
        let found = std::fs::read_to_string(&path).unwrap_or_default();
        assert!(
            found == expected,
            "{name} is out of date; to write it again, run\n  \
             {UPDATE}=1 cargo test -p pinfold-common the_documentation_lists_every_key"
        );
    }
}

#[test]
fn descriptions_are_sentences() {
    let texts = KEYS.iter().map(|key| (key.path, key.description()));
    let texts = texts.chain(SECTIONS.iter().map(|section| (section.path, section.about)));
    for (path, text) in texts.chain(IGNORED_SECTIONS.iter().copied()) {
        assert!(text.ends_with('.') && text.len() < 250 && !text.contains('|'), "{path}: {text:?}");
    }
    assert!(
        SECTION_ALIASES
            .iter()
            .all(|(old, new)| { SECTIONS.iter().any(|section| section.path == *new && section.about.contains(old)) })
    );
}
