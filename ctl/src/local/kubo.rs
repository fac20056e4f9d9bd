//! Runs a Kubo daemon for a local peer (`--ipfs kubo`). The daemon listens on loopback and uses no bootstrap peers,
//! mDNS or DHT, because ipfs-connector connects the daemons to each other.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::process::Command;

use super::service::{Log, ProcessSpec};
use super::{LocalError, Result, on_path};

/// Maximum duration of one `ipfs` command.
const COMMAND_DEADLINE: Duration = Duration::from_secs(60);

/// Finds the `ipfs` program.
pub fn program() -> Result<PathBuf> {
    on_path("ipfs")
        .ok_or_else(|| LocalError::new("--ipfs kubo: `ipfs` is not on the PATH: install Kubo, or use --ipfs embedded"))
}

/// Where a daemon listens.
pub struct Addresses {
    pub rpc_port: u16,
    pub swarm_port: u16,
    /// Multiaddresses of the IPFS gateway. Empty if there is no gateway.
    pub gateway: Vec<String>,
}

/// Creates the repository if it does not exist, and writes the settings of a local peer to its configuration.
pub async fn init(program: &Path, repo: &Path, addresses: &Addresses) -> Result<()> {
    if !repo.join("config").is_file() {
        run(program, repo, &["init", "--profile=test"]).await?;
    }
    let swarm = format!(r#"["/ip4/127.0.0.1/tcp/{}"]"#, addresses.swarm_port);
    let gateway = serde_json::Value::from(addresses.gateway.as_slice()).to_string();
    let settings: [(&str, &str, bool); 9] = [
        ("Addresses.API", &format!("/ip4/127.0.0.1/tcp/{}", addresses.rpc_port), false),
        ("Addresses.Gateway", &gateway, true),
        ("Addresses.Swarm", &swarm, true),
        ("Bootstrap", "[]", true),
        ("Discovery.MDNS.Enabled", "false", true),
        ("Routing.Type", "none", false),
        ("AutoTLS.Enabled", "false", true),
        ("AutoConf.Enabled", "false", true),
        ("Swarm.DisableNatPortMap", "true", true),
    ];
    for (key, value, is_json) in settings {
        let mut arguments = vec!["config"];
        if is_json {
            arguments.push("--json");
        }
        arguments.extend([key, value]);
        run(program, repo, &arguments).await?;
    }
    // With AutoConf disabled, Kubo refuses the default value "auto" of these keys.
    for key in ["DNS.Resolvers", "Routing.DelegatedRouters", "Ipns.DelegatedPublishers"] {
        let empty = if key == "DNS.Resolvers" { "{}" } else { "[]" };
        run(program, repo, &["config", "--json", key, empty]).await?;
    }
    Ok(())
}

/// Turns off the cache that keeps Kubo from overwriting a damaged block.
pub async fn disable_key_cache(program: &Path, repo: &Path) -> Result<()> {
    run(program, repo, &["config", "--json", "Datastore.BlockKeyCacheSize", "0"]).await
}

async fn run(program: &Path, repo: &Path, arguments: &[&str]) -> Result<()> {
    let command = Command::new(program).args(arguments).env("IPFS_PATH", repo).kill_on_drop(true).output();
    let what = || format!("ipfs {}", arguments.join(" "));
    let output = tokio::time::timeout(COMMAND_DEADLINE, command)
        .await
        .map_err(|_| LocalError::new(format!("{} did not finish within {COMMAND_DEADLINE:?}", what())))?
        .map_err(|error| LocalError::new(format!("{} could not be run: {error}", what())))?;
    if output.status.success() {
        return Ok(());
    }
    Err(LocalError::new(format!("{} failed: {}", what(), String::from_utf8_lossy(&output.stderr).trim())))
}

/// The command that starts the daemon.
pub fn process_spec(name: &str, program: &Path, repo: &Path, log: PathBuf) -> ProcessSpec {
    ProcessSpec {
        name: name.to_owned(),
        program: program.to_owned(),
        arguments: vec!["daemon".to_owned(), "--migrate=true".to_owned()],
        environment: vec![("IPFS_PATH".to_owned(), repo.display().to_string())],
        log: Log::Captured(log),
    }
}
