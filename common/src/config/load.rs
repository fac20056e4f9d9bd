//! Loads and validates `service.json` and the environment variables. If `source` is set, the configuration is fetched
//! from that URL, and the rest of the file is ignored.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use serde_json::{Map, Value};

use super::keys::{IGNORED_SECTIONS, KEYS, Key, SECTION_ALIASES, SECTIONS, Use, environment_name};
use super::repeated::{self, Repeated};
use super::secrets::displayed_url;
use super::tree::{ensure_object, find, insert};
use super::values::{from_text, typed};
use crate::error::root_cause;
use crate::files::check_private;
use crate::{Error, Result, http_client, text};

pub const FILE_NAME: &str = "service.json";

/// Timeout for fetching a remote configuration.
const SOURCE_DEADLINE: Duration = Duration::from_secs(30);
/// Maximum size of a remote configuration.
const SOURCE_MAX_BYTES: usize = 1 << 20;

/// `CLUSTER_…` variables that are not configuration keys.
const OTHER_VARIABLES: &[&str] = &["CLUSTER_ID", "CLUSTER_PRIVATEKEY", "CLUSTER_CREDENTIALS"];

const ALLOWED_ORIGINS: [&str; 2] = ["api.restapi.cors_allowed_origins", "api.pinsvcapi.cors_allowed_origins"];

/// A loaded configuration, together with its problems.
#[derive(Debug)]
pub struct LoadedConfig {
    /// The valid values that are set explicitly. Old names of keys are replaced with the current ones.
    pub tree: Value,
    /// Maps each key whose value comes from an environment variable to the name of that variable.
    pub variables: BTreeMap<&'static str, String>,
    /// Settings that have no effect.
    pub ignored: Vec<Ignored>,
    pub repeated: Vec<Repeated>,
    /// Settings that are invalid. Each message names the key.
    pub problems: Vec<Error>,
}

/// A setting that has no effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ignored {
    /// The key, section or environment variable, as the user has written it.
    pub name: String,
    /// Why the setting has no effect, and what to use instead.
    pub why: String,
}

/// Loads the configuration from `folder` and applies the environment variables. Invalid UTF-8 in a variable is replaced
/// with U+FFFD.
pub fn read(folder: &Path, environment: impl Iterator<Item = (OsString, OsString)>) -> Result<LoadedConfig> {
    let path = folder.join(FILE_NAME);
    let mut text = text::read_to_string(&path).map_err(|error| match error.kind() {
        // Use `Error::invalid` for problems that a restart cannot solve: supervisors then do not restart the service.
        std::io::ErrorKind::NotFound => Error::invalid(format!(
            "{}: file not found; create it with `ctl --config {} init`",
            path.display(),
            folder.display()
        )),
        std::io::ErrorKind::InvalidData => Error::invalid(format!("{}: {error}", path.display())),
        std::io::ErrorKind::PermissionDenied => Error::invalid(format!("read {}: {error}", path.display())),
        _ => Error::internal(format!("read {}: {error}", path.display())),
    })?;
    let mut name = path.display().to_string();
    let mut tree = parse(&name, &text)?;
    let mut problems = Vec::new();
    if find(&tree, "cluster.secret").and_then(Value::as_str).is_some_and(|secret| !secret.is_empty()) {
        problems.extend(check_private(&path).err());
    }
    let utf8 = |bytes: OsString| bytes.to_string_lossy().into_owned();
    let environment: Vec<(String, String)> = environment.map(|(name, value)| (utf8(name), utf8(value))).collect();
    let variable = environment.iter().find(|(name, _)| name == "CLUSTER_SOURCE").map(|(_, url)| url.as_str());
    let source = variable.or_else(|| find(&tree, "source")?.as_str()).unwrap_or_default().to_owned();
    if !source.is_empty() {
        name = displayed_url(&source);
        text = fetch(&source)?;
        tree = parse(&name, &text)?;
        if find(&tree, "source").is_some() {
            return Err(Error::invalid(format!(
                "{name}: source: a remote configuration must not have a source itself"
            )));
        }
    }
    let mut config = LoadedConfig {
        tree: Value::Object(Map::new()),
        variables: BTreeMap::new(),
        ignored: Vec::new(),
        repeated: Vec::new(),
        problems,
    };
    config.add_tree(&name, &tree);
    config.add_environment(environment);
    config.note_settings_without_effect();
    config.note_repeated_keys(&name, &text);
    Ok(config)
}

/// Whether a value of `cors_allowed_origins` contains `*`.
fn allows_every_origin(origins: &Value) -> bool {
    let is_star = |origin: &Value| origin == "*";
    is_star(origins) || origins.as_array().is_some_and(|list| list.iter().any(is_star))
}

fn parse(name: &str, text: &str) -> Result<Value> {
    let tree: Value =
        serde_json::from_str(text).map_err(|error| Error::invalid(format!("{name}: not valid JSON: {error}")))?;
    if tree.is_object() { Ok(tree) } else { Err(Error::invalid(format!("{name}: must be a JSON object"))) }
}

/// Fetches a remote configuration. Uses its own thread, because the caller may already be within a Tokio runtime.
fn fetch(url: &str) -> Result<String> {
    let displayed = displayed_url(url);
    if !url.starts_with("http://") && !url.starts_with("https://") {
        return Err(Error::invalid(format!("source: {displayed:?} is not an http or https URL")));
    }
    let get = async {
        let mut response = http_client::builder().timeout(SOURCE_DEADLINE).build()?.get(url).send().await?;
        let mut body = Vec::new();
        while body.len() <= SOURCE_MAX_BYTES
            && let Some(chunk) = response.chunk().await?
        {
            body.extend_from_slice(&chunk);
        }
        Ok::<_, reqwest::Error>((response.status(), body))
    };
    let failed = |error: &dyn std::fmt::Display| Error::unavailable(format!("source: fetch {displayed}: {error}"));
    let (status, body) = std::thread::scope(|scope| {
        let worker = scope.spawn(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.map_err(|error| failed(&error))?.block_on(get).map_err(|error| failed(&root_cause(&error)))
        });
        worker.join().unwrap_or_else(|_| Err(failed(&"the thread panicked")))
    })?;
    if status.as_u16() >= 300 {
        return Err(failed(&format!("the server responded with status {status}")));
    }
    if body.len() > SOURCE_MAX_BYTES {
        return Err(failed(&format!("larger than {SOURCE_MAX_BYTES} bytes")));
    }
    text::decode(&body).map_err(|error| failed(&error))
}

impl LoadedConfig {
    fn add_tree(&mut self, name: &str, tree: &Value) {
        self.add_section(name, "", tree);
        if find(tree, "consensus.crdt").is_some() && find(tree, "consensus.raft").is_none() {
            self.problems.push(Error::invalid(format!(
                "{name}: consensus.crdt: CRDT is not supported; export the pinset with \
                 `ipfs-cluster-service state export`, replace this section with \"raft\": {{}}, and import the pinset"
            )));
        }
    }

    /// Adds the valid values of a section and of all its subsections.
    fn add_section(&mut self, name: &str, prefix: &str, tree: &Value) {
        let Value::Object(entries) = tree else { return };
        for (field, value) in entries {
            let written = if prefix.is_empty() { field.clone() } else { format!("{prefix}.{field}") };
            let path = canonical(&written);
            if let Some((_, why)) = IGNORED_SECTIONS.iter().find(|(section, _)| *section == path) {
                self.ignore(written, *why);
            } else if SECTIONS.iter().any(|section| section.path == path) {
                match value {
                    Value::Object(_) => {
                        ensure_object(&mut self.tree, &path);
                        self.add_section(name, &written, value);
                    }
                    Value::Null => {}
                    _ => self.problems.push(Error::invalid(format!("{name}: {written}: expected an object"))),
                }
            } else if let Some(key) = Key::find(&path) {
                let target = match key.usage {
                    Use::Ignored => {
                        self.ignore(written, key.description());
                        continue;
                    }
                    Use::Alias(of) => of,
                    Use::Shown | Use::Hidden => key.path,
                };
                match typed(key, value.clone()) {
                    Ok(value) => insert(&mut self.tree, target, value),
                    Err(error) => self.problems.push(error.context(name)),
                }
            } else {
                let unknown = format!("{name}: {written}: no such key{}", suggestion(&path));
                self.problems.push(Error::invalid(unknown));
            }
        }
    }

    fn add_environment(&mut self, environment: Vec<(String, String)>) {
        for (name, text) in environment {
            if !name.starts_with("CLUSTER_") || OTHER_VARIABLES.contains(&name.as_str()) {
                continue;
            }
            let Some(key) = KEYS.iter().find(|key| environment_name(key.path) == name) else {
                self.ignore(name, "Pinfold has no such variable.");
                continue;
            };
            if key.is_unset_by(&text) {
                continue;
            }
            let target = match key.usage {
                Use::Ignored => {
                    self.ignore(name, key.description());
                    continue;
                }
                Use::Alias(of) => of,
                Use::Shown | Use::Hidden => key.path,
            };
            match from_text(key, &text) {
                Ok(value) => {
                    insert(&mut self.tree, target, value);
                    self.variables.insert(target, name);
                }
                Err(error) => self.problems.push(error.context(name)),
            }
        }
    }

    fn ignore(&mut self, name: impl Into<String>, why: impl Into<String>) {
        self.ignored.push(Ignored { name: name.into(), why: why.into() });
    }

    /// A repeated key is a problem only if a protection is lost. Otherwise, the peer starts with the last value.
    fn note_repeated_keys(&mut self, name: &str, text: &str) {
        self.repeated = repeated::keys(name, text, &self.tree);
        for repeated in &self.repeated {
            if let Some(key) = &repeated.dropped_protection {
                self.problems.push(Error::invalid(format!("{repeated}, so {key} would be dropped; merge the two")));
            }
        }
    }

    fn note_settings_without_effect(&mut self) {
        for key in ALLOWED_ORIGINS {
            if find(&self.tree, key).is_some_and(allows_every_origin) {
                let why = "\"*\" has no effect in Pinfold, so web pages of other origins cannot read the API. List the \
                           allowed origins, or use \"http://*\" and \"https://*\" to allow all";
                self.ignore(key, why);
            }
        }
    }
}

/// Replaces the old name of a section with the current one.
fn canonical(written: &str) -> String {
    for (old, new) in SECTION_ALIASES {
        if written == *old {
            return (*new).to_owned();
        }
        if let Some(rest) = written.strip_prefix(old).and_then(|rest| rest.strip_prefix('.')) {
            return format!("{new}.{rest}");
        }
    }
    written.to_owned()
}

fn suggestion(path: &str) -> String {
    closest_name(path).map(|known| format!("; did you mean {known}?")).unwrap_or_default()
}

/// The known key or section that is most similar to a misspelt one.
pub fn closest_name(path: &str) -> Option<&'static str> {
    let all = KEYS.iter().map(|key| key.path).chain(SECTIONS.iter().map(|section| section.path));
    let (distance, known) = all.map(|known| (strsim::damerau_levenshtein(known, path), known)).min()?;
    (distance <= path.len() / 3 + 1).then_some(known)
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStringExt as _;

    use super::*;
    use crate::files::{PRIVATE, write_atomically};

    fn load(text: &str, environment: &[(&str, &str)]) -> Result<Value> {
        let LoadedConfig { tree, problems, .. } = checked(text, environment)?;
        problems.into_iter().next().map_or(Ok(tree), Err)
    }

    fn checked(text: &str, environment: &[(&str, &str)]) -> Result<LoadedConfig> {
        let folder = tempfile::tempdir().unwrap();
        write_atomically(&folder.path().join(FILE_NAME), text.as_bytes(), PRIVATE).unwrap();
        read(folder.path(), environment.iter().map(|(name, value)| (OsString::from(name), OsString::from(value))))
    }

    #[test]
    fn a_configuration_of_ipfs_cluster_is_accepted() {
        let sample = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/testdata/original/service.json");
        let config = checked(&std::fs::read_to_string(sample).unwrap(), &[]).unwrap();
        let LoadedConfig { tree, ignored, problems, .. } = config;
        assert!(problems.is_empty(), "{problems:?}");
        assert_eq!(find(&tree, "cluster.peername").unwrap(), "p0");
        assert_eq!(find(&tree, "api.ipfsproxy.http_listen_multiaddress").unwrap(), "/ip4/127.0.0.1/tcp/29095");
        assert!(find(&tree, "cluster.connection_manager").is_none());
        for key in ALLOWED_ORIGINS {
            assert!(ignored.iter().any(|ignored| ignored.name == key), "{key} in {ignored:?}");
        }
    }

    #[test]
    fn errors_name_the_invalid_key() {
        for (text, expected) in [
            (r#"{"cluster":{"replication_factr_min":1}}"#, "did you mean cluster.replication_factor_min?"),
            (r#"{"cluster":{"monitor_ping_interval":"5"}}"#, "cluster.monitor_ping_interval: invalid duration"),
            (r#"{"cluster":{"monitor_ping_interval":5}}"#, "cluster.monitor_ping_interval: expected a duration"),
            (r#"{"cluster":{"replication_factor_min":"x"}}"#, "cluster.replication_factor_min: expected an integer"),
            (r#"{"cluster":{"peer_addresses":["/ip4/x"]}}"#, "cluster.peer_addresses"),
            (r#"{"cluster":[]}"#, "cluster: expected an object"),
            (r#"{"consensus":{"crdt":{}}}"#, "consensus.crdt: CRDT is not supported"),
            (r#"{"cluster":"#, "not valid JSON"),
            (r#"[]"#, "must be a JSON object"),
        ] {
            let error = load(text, &[]).unwrap_err();
            assert!(error.message.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn errors_do_not_repeat_secrets() {
        for (text, variable) in [
            (r#"{"cluster":{"secret":["hunter2"]}}"#, None),
            (r#"{"api":{"restapi":{"basic_auth_credentials":{"ann":"hunter2","bob":5}}}}"#, None),
            ("{}", Some(("CLUSTER_RESTAPI_BASICAUTHCREDENTIALS", "ann=hunter2"))),
        ] {
            let error = load(text, variable.as_slice()).unwrap_err();
            assert!(error.message.contains("expected") && !error.message.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn a_source_in_the_environment_overrides_the_file() {
        let text = r#"{"source":"http://127.0.0.1:1/other"}"#;
        let variable = |url| [("CLUSTER_SOURCE", url)];
        let error = load(text, &variable("http://ann:hunter2@127.0.0.1:1/?key=hunter2")).unwrap_err();
        assert!(error.message.contains("fetch http://hidden@127.0.0.1:1/?hidden: "), "{error}");
        assert!(!error.message.contains("hunter2"), "{error}");
        load(text, &variable("")).unwrap();
    }

    #[test]
    fn a_file_in_an_unknown_encoding_is_an_invalid_configuration() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join(FILE_NAME), b"{\"cluster\":{\"peername\":\"\xcf\xf0\xe8\xe2\xe5\xf2\"}}")
            .unwrap();
        let error = read(folder.path(), std::iter::empty()).unwrap_err();
        assert_eq!(error.code, crate::Code::InvalidArgument);
        assert!(error.message.contains(FILE_NAME), "{error}");
    }

    #[test]
    fn variables_that_are_not_utf8_do_no_harm() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join(FILE_NAME), "{}").unwrap();
        let invalid = OsString::from_vec(b"M\xfcller".to_vec());
        let variables = ["LESS", "CLUSTER_PEERNAME"].map(|name| (OsString::from(name), invalid.clone()));
        let config = read(folder.path(), variables.into_iter()).unwrap();
        assert_eq!(find(&config.tree, "cluster.peername").unwrap(), "M\u{fffd}ller");
    }

    #[test]
    fn every_problem_is_reported_and_the_other_settings_apply() {
        let text = r#"{"cluster":{"peernme":"p","peername":"q","secret":5},"informer":[],"consensus":{"raft":{}}}"#;
        let config = checked(text, &[("CLUSTER_REPIN_GRACE", "soon"), ("CLUSTER_REPIN_STOPFRACTION", "1")]).unwrap();
        let messages: Vec<&str> = config.problems.iter().map(|problem| problem.message.as_str()).collect();
        let expected = ["cluster.peernme: no such key", "cluster.secret: ", "informer: ", "CLUSTER_REPIN_GRACE: "];
        assert_eq!(messages.len(), expected.len(), "{messages:?}");
        assert!(messages.iter().zip(expected).all(|(message, part)| message.contains(part)), "{messages:?}");
        assert_eq!(find(&config.tree, "cluster.peername").unwrap(), "q");
        assert_eq!(config.variables["repin.stop_fraction"], "CLUSTER_REPIN_STOPFRACTION");
    }

    /// An API is off if its list of listen addresses is empty.
    #[test]
    fn an_empty_variable_is_an_empty_list() {
        let variable = ("CLUSTER_PINSVCAPI_HTTPLISTENMULTIADDRESS", "");
        let config = checked(r#"{"cluster":{"peername":"p"}}"#, &[variable]).unwrap();
        assert!(config.problems.is_empty(), "{:?}", config.problems);
        assert_eq!(find(&config.tree, "api.pinsvcapi.http_listen_multiaddress").unwrap(), &serde_json::json!([]));
    }

    #[test]
    fn every_setting_without_effect_is_listed_with_the_reason() {
        let ignored = |text, environment| checked(text, environment).unwrap().ignored;
        assert!(ignored(r#"{"cluster":{"peername":"p"},"api":{"pinsvcapi":null}}"#, &[]).is_empty());
        let found = ignored(
            r#"{"cluster":{"mdns_interval":"10s","pubsub":{}},"api":{"pinsvcapi":{},"ipfsproxy":{"node_https":false}}}"#,
            &[("CLUSTER_MDNSINTERVAL", "10s"), ("CLUSTER_NONSENSE", "1")],
        );
        let names: Vec<&str> = found.iter().map(|ignored| ignored.name.as_str()).collect();
        let expected = [
            "cluster.mdns_interval",
            "cluster.pubsub",
            "api.ipfsproxy.node_https",
            "CLUSTER_MDNSINTERVAL",
            "CLUSTER_NONSENSE",
        ];
        assert_eq!(names, expected);
        assert!(found.iter().all(|ignored| !ignored.why.is_empty()), "{found:?}");
        assert!(found[0].why.contains("ctl peers invite"), "{found:?}");
    }

    // guarantees: C15, J3
    #[test]
    fn the_environment_overrides_the_file_and_old_key_names_work() {
        let tree = load(
            r#"{"cluster":{"monitoring_ping_interval":"7s"},"monitor":{"monbasic":{"check_interval":"3s"}}}"#,
            &[
                ("CLUSTER_REPLICATIONFACTORMIN", "2"),
                ("CLUSTER_RESTAPI_BASICAUTHCREDENTIALS", "user:pass"),
                ("CLUSTER_RESTAPI_HTTPLISTENMULTIADDRESS", "/ip4/127.0.0.1/tcp/1,/ip4/127.0.0.1/tcp/2"),
            ],
        )
        .unwrap();
        assert_eq!(find(&tree, "cluster.monitor_ping_interval").unwrap(), "7s");
        assert_eq!(find(&tree, "monitor.pubsubmon.check_interval").unwrap(), "3s");
        assert_eq!(find(&tree, "cluster.replication_factor_min").unwrap(), 2);
        assert_eq!(find(&tree, "api.restapi.basic_auth_credentials.user").unwrap(), "pass");
        assert_eq!(find(&tree, "api.restapi.http_listen_multiaddress").unwrap().as_array().unwrap().len(), 2);
        let error = load("{}", &[("CLUSTER_REPLICATIONFACTORMIN", "two")]).unwrap_err();
        assert!(error.message.contains("CLUSTER_REPLICATIONFACTORMIN: cluster.replication_factor_min"), "{error}");
    }

    /// Uses the settings that the documentation of IPFS Cluster recommends for production, some of them under older
    /// names.
    // guarantees: C1, C10, J3
    #[test]
    fn production_settings_of_ipfs_cluster_are_accepted() {
        let text = r#"{
            "cluster": {
                "state_sync_interval": "1h", "ipfs_sync_interval": "1h", "monitoring_ping_interval": "1m",
                "disable_repinning": true, "leave_on_shutdown": true,
                "replication_factor_min": 2, "replication_factor_max": 3
            },
            "consensus": { "raft": {
                "wait_for_leader_timeout": "1m", "commit_retries": 5, "commit_retry_delay": "1s",
                "snapshot_interval": "10m", "snapshot_threshold": 100000, "backups_rotate": 10
            } },
            "api": { "restapi": { "read_timeout": "30s", "read_header_timeout": "5s", "write_timeout": "1m" } },
            "ipfs_connector": { "ipfshttp": { "pin_method": "refs" } },
            "pin_tracker": { "maptracker": { "max_pin_queue_size": 50000, "concurrent_pins": 15 } },
            "monitor": { "monbasic": { "check_interval": "1m" } },
            "informer": { "disk": { "metric_ttl": "5m" } }
        }"#;
        let LoadedConfig { tree, ignored, problems, .. } = checked(text, &[]).unwrap();
        assert!(problems.is_empty(), "{problems:?}");
        assert_eq!(find(&tree, "cluster.monitor_ping_interval").unwrap(), "1m");
        assert_eq!(find(&tree, "pin_tracker.stateless.concurrent_pins").unwrap(), 15);
        assert_eq!(find(&tree, "monitor.pubsubmon.check_interval").unwrap(), "1m");
        let mut names: Vec<&str> = ignored.iter().map(|setting| setting.name.as_str()).collect();
        names.sort_unstable();
        let without_effect =
            ["cluster.ipfs_sync_interval", "cluster.state_sync_interval", "ipfs_connector.ipfshttp.pin_method"];
        assert_eq!(names, without_effect);
    }
}
