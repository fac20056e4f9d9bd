//! Connects to the peer that the global options name.

use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pinfold_client::tls::Trust;
pub use pinfold_client::{Client, Failure, Outcome};
use pinfold_client::{Credentials, Settings};
use pinfold_common::address::host_port;
use pinfold_common::config::{Args, FILE_NAME, File, PEER_OF_UP, in_effect};
use pinfold_common::machine::admin_socket;
use pinfold_common::security::identity::Identity;
use pinfold_common::security::password;
use pinfold_proto::api::IdRequest;

use crate::cli::{DEFAULT_HOST, Global};

const API_ADDRESS: &str = "api.restapi.http_listen_multiaddress";

impl Global {
    pub async fn connect(&self) -> Outcome<Client> {
        let client = Client::connect(Settings { credentials: credentials(self)?, ..settings(self)? }).await?;
        if let Some(folder) = self.chosen_peer() {
            check_identity(&client, &folder).await?;
        }
        Ok(client)
    }

    /// The URL of the API of the peer to which `client` is connected.
    pub async fn api_url(&self, client: &Client) -> Outcome<String> {
        let settings = settings(self)?;
        let of_socket =
            local_peers(self).first().filter(|_| client.host == "localhost").map(|folder| configured_hosts(folder));
        let hosts = of_socket.and_then(Result::ok).unwrap_or_else(|| settings.hosts.clone());
        let host = hosts.iter().find(|host| host.contains(&client.host)).or(hosts.first());
        settings
            .url_of(host.ok_or_else(|| Failure::local("finding the address of the API", "name it with --url"))?)
            .await
    }

    /// The folder of the peer that `--config` chooses. That of `ctl up` stands for its first peer.
    fn chosen_peer(&self) -> Option<PathBuf> {
        let folder = self.config.clone().filter(|_| !self.given.host && self.host == [DEFAULT_HOST])?;
        let first = folder.join("peer0");
        Some(if !folder.join(FILE_NAME).exists() && first.join(FILE_NAME).exists() { first } else { folder })
    }
}

/// Another peer may listen at the configured address while this one is stopped.
async fn check_identity(client: &Client, folder: &Path) -> Outcome {
    if admin_socket::connect(folder).await.is_ok() {
        return Ok(());
    }
    let Ok(own) = Identity::load(folder) else { return Ok(()) };
    match client.cluster().id(IdRequest {}).await {
        Ok(other) if other.get_ref().id != own.peer_id.to_bytes() => Err(Failure::local(
            "finding the peer of --config",
            format_args!("the peer in {} does not run; another peer has its address", folder.display()),
        )),
        // The command reports a refusal itself.
        Ok(_) | Err(_) => Ok(()),
    }
}

/// If a request has failed because the peer requires TLS, returns an error that suggests `--https`.
pub async fn explain(global: &Global, failure: Failure) -> Failure {
    match settings(global) {
        Ok(settings) => settings.explain(failure).await,
        Err(_) => failure,
    }
}

/// Has no credentials, because reading them may ask for a password.
fn settings(global: &Global) -> Outcome<Settings> {
    let trust = match &global.ca_cert {
        Some(path) => Some(Trust::File(path.clone())),
        None if global.no_check_certificate => Some(Trust::Everything),
        None => global.https.then_some(Trust::PublicAuthorities),
    };
    // If a local peer does not listen at the default address, another one may, and that one is meant.
    let (folders, fallback_folders) =
        local_peers(global).into_iter().partition(|folder| global.config.is_some() || has_default_port(folder));
    Ok(Settings {
        hosts: hosts(global)?,
        trust,
        credentials: Credentials::default(),
        timeout: (global.timeout > 0).then(|| Duration::from_secs(global.timeout)),
        folders,
        fallback_folders,
    })
}

/// `--config` must not lead to another peer that listens at the default address.
fn hosts(global: &Global) -> Outcome<Vec<String>> {
    let Some(folder) = &global.chosen_peer() else {
        return Ok(global.host.clone());
    };
    match configured_hosts(folder) {
        Ok(hosts) => Ok(hosts),
        Err(_) if admin_socket::path(folder).exists() && folder.join(FILE_NAME).exists() && !global.uses_tls() => {
            Ok(Vec::new())
        }
        Err(error) if global.given.config => Err(Failure::local("finding the peer of --config", error)),
        // The variable is often set for a peer that is not on this machine, or that belongs to another user.
        Err(_) => Ok(global.host.clone()),
    }
}

/// The addresses with which the peer was started, or else those of its configuration.
fn configured_hosts(folder: &Path) -> pinfold_common::Result<Vec<String>> {
    let (mut file, _) = File::load_valid_part(&Args { folder: Some(folder.to_owned()), ..Args::default() })?;
    if let Some(started) = in_effect::load(folder).remove(API_ADDRESS) {
        file = file.try_with(API_ADDRESS, started.value)?;
    }
    let addresses = file.multiaddrs(API_ADDRESS)?;
    let local = |address: String| match address.parse::<SocketAddr>() {
        Ok(SocketAddr::V4(any)) if any.ip().is_unspecified() => format!("127.0.0.1:{}", any.port()),
        Ok(SocketAddr::V6(any)) if any.ip().is_unspecified() => format!("[::1]:{}", any.port()),
        Ok(_) | Err(_) => address,
    };
    Ok(addresses.iter().filter_map(|address| host_port(address).ok()).map(local).collect())
}

/// A token takes precedence over a password. A missing password is read from the terminal. Empty values are ignored,
/// because a Compose file may set the environment variables to an empty value.
fn credentials(global: &Global) -> Outcome<Credentials> {
    // A token that was read from a file can have its byte order mark and its line end.
    let token = global.token.as_deref().map(|token| token.trim_start_matches('\u{feff}').trim());
    if let Some(token) = token.filter(|token| !token.is_empty()) {
        return Credentials::token(token);
    }
    let Some(given) = global.basic_auth.as_deref().filter(|given| !given.is_empty()) else {
        return Ok(Credentials::default());
    };
    if let Some((user, password)) = given.split_once(':') {
        return Credentials::password(user, password);
    }
    let password = password::read_existing(given).map_err(|error| Failure::local("reading --basic-auth", error))?;
    Credentials::password(given, &password)
}

/// The folders of the peers whose sockets may serve in place of the default address. Empty if the options name an
/// address, or say how to use TLS.
fn local_peers(global: &Global) -> Vec<PathBuf> {
    if global.host != [DEFAULT_HOST] || global.uses_tls() {
        return Vec::new();
    }
    if let Some(folder) = &global.config {
        return vec![folder.clone()];
    }
    // Anybody may have created this folder, and would get the credentials.
    let is_own = |folder: &PathBuf| folder.metadata().is_ok_and(|it| it.uid() == rustix::process::geteuid().as_raw());
    let of_up = Some(PathBuf::from(PEER_OF_UP)).filter(is_own);
    let folders = Args::default().or_installed().folder().into_iter().chain(of_up);
    folders.filter(|folder| admin_socket::path(folder).exists()).collect()
}

fn has_default_port(folder: &Path) -> bool {
    let listening = in_effect::load(folder).remove(API_ADDRESS);
    listening.is_some_and(|setting| setting.value.to_string().contains("/tcp/9094\""))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::commands::Cli;

    #[test]
    fn empty_credentials_are_ignored() {
        let cli = Cli::parse_from(["ctl", "--token", "", "--basic-auth", "", "id"]);
        assert!(credentials(&cli.global).unwrap().is_anonymous());
    }
}
