//! Connects to the gateway's gRPC API, and maps failures to the exit codes of `ipfs-cluster-ctl`.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use pinfold_common::channel::MAX_MESSAGE_BYTES;
use pinfold_common::error::root_cause;
use pinfold_common::server_address::{ServerAddress, Socket};
use pinfold_common::{Code, Error, password};
use pinfold_proto::api;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::admin_socket::LocalPeer;
use crate::cli::Global;
use crate::tls::{self, Connector, Trust};

const DEFAULT_PORT: u16 = 9094;
const LOCAL_HOST: &str = "127.0.0.1";
/// Maximum time to connect to one address.
const CONNECT_DEADLINE: Duration = Duration::from_secs(5);
/// If a request receives no data for this time, the client sends an HTTP/2 ping.
const PING_INTERVAL: Duration = Duration::from_secs(20);
/// Timeout for the reply to a ping. Without a reply, the request fails. The timeout is long, because on a slow
/// connection a ping waits behind the data of an upload.
const PING_DEADLINE: Duration = Duration::from_secs(60);

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// A local problem, such as a bad argument or an unreadable file. Printed to stderr; exit code 1.
    #[error("error {action}: {message}")]
    Local { action: String, message: String },
    /// The API could not be reached. Printed to stdout like an API error, with the error code 0; exit code 1.
    #[error("{0}")]
    Network(String),
    /// The API returned an error. Printed to stdout; exit code 2.
    #[error("{0}")]
    Api(Error),
    /// The connection broke during a request. Printed to stdout like an API error; exit code 2.
    #[error("{0}")]
    Broken(Error),
    /// `--wait` timed out. Exit code 62.
    #[error("error waiting for pin status: context deadline exceeded")]
    WaitTimedOut,
    /// The command has already printed its result or error, and ends with this exit code.
    #[error("exit code {0}")]
    Exit(u8),
}

pub type Outcome<T = ()> = Result<T, Failure>;

impl Failure {
    pub fn local(action: impl Into<String>, message: impl ToString) -> Failure {
        Failure::Local { action: action.into(), message: message.to_string() }
    }

    /// Whether the same request may succeed later.
    pub fn is_temporary(&self) -> bool {
        match self {
            Failure::Network(_) | Failure::Broken(_) => true,
            Failure::Api(error) => error.code.is_retryable() || error.code == Code::OutcomeUnknown,
            Failure::Local { .. } | Failure::WaitTimedOut | Failure::Exit(_) => false,
        }
    }
}

impl From<tonic::Status> for Failure {
    fn from(status: tonic::Status) -> Failure {
        // Only a local transport error has a source. A status from the server has none.
        let transport = std::error::Error::source(&status).is_some_and(|source| !source.is::<tonic::Status>());
        if transport && status.code() == tonic::Code::Unavailable {
            return Failure::Network(root_cause(&status).to_string());
        }
        if status.code() == tonic::Code::Cancelled && status.message().contains("Timeout") {
            return Failure::Network("no reply within --timeout, so the outcome is unknown".to_owned());
        }
        if transport { Failure::Broken(status.into()) } else { Failure::Api(status.into()) }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::Api(error)
    }
}

#[derive(Clone)]
pub struct Credentials(Option<MetadataValue<Ascii>>);

impl Credentials {
    /// A token takes precedence over a password. A missing password is read from the terminal. Empty values are
    /// ignored, because a Compose file may set the environment variables to an empty value.
    fn read(global: &Global) -> Outcome<Credentials> {
        // A token that was read from a file can have its byte order mark and its line end.
        let token = global
            .token
            .as_deref()
            .map(|token| token.trim_start_matches('\u{feff}').trim())
            .filter(|token| !token.is_empty());
        let pair = global.basic_auth.as_deref().filter(|pair| !pair.is_empty());
        let value = match (token, pair) {
            (Some(token), _) => format!("Bearer {token}"),
            (None, Some(pair)) => {
                let pair = match pair.contains(':') {
                    true => pair.to_owned(),
                    false => {
                        let password = password::read_existing(pair);
                        let password = password.map_err(|error| Failure::local("reading --basic-auth", error))?;
                        format!("{pair}:{password}")
                    }
                };
                format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(pair))
            }
            (None, None) => return Ok(Credentials(None)),
        };
        let value = value.parse().map_err(|error| Failure::local("reading the credentials", error))?;
        Ok(Credentials(Some(value)))
    }
}

impl Interceptor for Credentials {
    fn call(&mut self, mut request: tonic::Request<()>) -> Result<tonic::Request<()>, tonic::Status> {
        if let Some(value) = &self.0 {
            request.metadata_mut().insert("authorization", value.clone());
        }
        Ok(request)
    }
}

pub type Authorized = InterceptedService<Channel, Credentials>;

/// A connection to the API of one peer.
#[derive(Clone)]
pub struct Client {
    /// Host name or IP address of the peer's machine.
    pub host: String,
    channel: Channel,
    credentials: Credentials,
    global: Arc<Global>,
}

impl Client {
    /// Connects to the first address that responds.
    pub async fn connect(global: &Global) -> Outcome<Client> {
        Client::connect_as(Arc::new(global.clone()), Credentials::read(global)?).await
    }

    /// Returns a new connection, which may lead to another one of the addresses.
    pub async fn reconnect(&self) -> Outcome<Client> {
        Client::connect_as(self.global.clone(), self.credentials.clone()).await
    }

    async fn connect_as(global: Arc<Global>, credentials: Credentials) -> Outcome<Client> {
        let (certain, possible): (Vec<_>, Vec<_>) =
            LocalPeer::candidates(&global).into_iter().partition(|peer| peer.is_certain);
        if let Some(channel) = Client::connect_locally(&global, certain).await? {
            return Ok(Client { host: LOCAL_HOST.to_owned(), channel, credentials, global });
        }
        let mut problems = Vec::new();
        for host in &global.host {
            match Client::connect_to(&global, host).await {
                Ok((host, channel)) => return Ok(Client { host, channel, credentials, global }),
                Err(Failure::Network(problem)) => problems.push(problem),
                Err(failure) => return Err(failure),
            }
        }
        if let Some(channel) = Client::connect_locally(&global, possible).await? {
            return Ok(Client { host: LOCAL_HOST.to_owned(), channel, credentials, global });
        }
        match problems.len() {
            0 => Err(Failure::local("reading --host", "no address")),
            _ => Err(Failure::Network(problems.join("\n"))),
        }
    }

    async fn connect_locally(global: &Global, peers: Vec<LocalPeer>) -> Outcome<Option<Channel>> {
        for peer in peers {
            if let Some(channel) = peer.connect(endpoint(global, LOCAL_HOST)?).await {
                return Ok(Some(channel));
            }
        }
        Ok(None)
    }

    async fn connect_to(global: &Global, host: &str) -> Outcome<(String, Channel)> {
        let (authority, has_https) = authority(host)?;
        let invalid = |error: &dyn std::fmt::Display| Failure::local("reading --host", error);
        let endpoint = endpoint(global, &authority)?;
        let connected = if global.uses_tls() || has_https {
            let trust = match &global.ca_cert {
                Some(path) => Trust::File(path),
                None if global.no_check_certificate => Trust::Everything,
                None => Trust::PublicAuthorities,
            };
            let connector = Connector::new(trust).map_err(|error| Failure::local("setting up TLS", error))?;
            let origin = format!("https://{authority}").parse::<Uri>().map_err(|error| invalid(&error))?;
            endpoint.origin(origin).connect_with_connector(connector.into_service()).await
        } else {
            endpoint.connect().await
        };
        let channel =
            connected.map_err(|error| Failure::Network(format!("connect to {authority}: {}", reason(&error))))?;
        let host = authority.rsplit_once(':').map_or(authority.as_str(), |(host, _)| host);
        Ok((host.to_owned(), channel))
    }

    pub fn cluster(&self) -> api::cluster_client::ClusterClient<Authorized> {
        api::cluster_client::ClusterClient::with_interceptor(self.channel.clone(), self.credentials.clone())
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn pins(&self) -> api::pins_client::PinsClient<Authorized> {
        api::pins_client::PinsClient::with_interceptor(self.channel.clone(), self.credentials.clone())
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn accounts(&self) -> api::accounts_client::AccountsClient<Authorized> {
        api::accounts_client::AccountsClient::with_interceptor(self.channel.clone(), self.credentials.clone())
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn repin(&self) -> api::repin_client::RepinClient<Authorized> {
        api::repin_client::RepinClient::with_interceptor(self.channel.clone(), self.credentials.clone())
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn state(&self) -> api::state_client::StateClient<Authorized> {
        api::state_client::StateClient::with_interceptor(self.channel.clone(), self.credentials.clone())
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn content(&self) -> api::content_client::ContentClient<Authorized> {
        api::content_client::ContentClient::with_interceptor(self.channel.clone(), self.credentials.clone())
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn names(&self) -> api::names_client::NamesClient<Authorized> {
        api::names_client::NamesClient::with_interceptor(self.channel.clone(), self.credentials.clone())
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn add(&self) -> api::add_client::AddClient<Authorized> {
        api::add_client::AddClient::with_interceptor(self.channel.clone(), self.credentials.clone())
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
    }
}

fn endpoint(global: &Global, authority: &str) -> Outcome<Endpoint> {
    let endpoint = Endpoint::from_shared(format!("http://{authority}"))
        .map_err(|error| Failure::local("reading --host", error))?
        .connect_timeout(CONNECT_DEADLINE)
        .http2_keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_DEADLINE)
        .tcp_nodelay(true);
    Ok(if global.timeout > 0 { endpoint.timeout(Duration::from_secs(global.timeout)) } else { endpoint })
}

/// Converts a value of `--host` to `host:port`, and says whether it asks for TLS. The path of a URL is ignored, so that
/// the address of the web page works too.
fn authority(host: &str) -> Outcome<(String, bool)> {
    let server = ServerAddress::parse(host, DEFAULT_PORT).map_err(|error| Failure::local("reading --host", error))?;
    if server.credentials.is_some() {
        return Err(Failure::local("reading --host", "pass the password with --basic-auth"));
    }
    match server.socket {
        Socket::Tcp(authority) => Ok((authority, server.uses_tls)),
        Socket::Unix(_) => {
            Err(Failure::local("reading --host", "to use the socket of a local peer, name its folder with --config"))
        }
    }
}

/// Describes why a connection failed, and what the user can do.
fn reason(error: &tonic::transport::Error) -> String {
    let reason = root_cause(error);
    match reason.downcast_ref::<tls::Error>() {
        Some(tls::Error::PlainHttp | tls::Error::Certificate(_)) => reason.to_string(),
        Some(tls::Error::Connection(_)) | None => {
            format!("{reason}; is a peer running there? To contact another peer, use --host")
        }
    }
}

/// If a request failed because the peer requires TLS, returns an error that suggests `--https`. Returns all other
/// errors unchanged.
pub async fn explain(global: &Global, failure: Failure) -> Failure {
    if global.uses_tls() || !matches!(failure, Failure::Broken(_)) {
        return failure;
    }
    for host in &global.host {
        let Ok((authority, has_https)) = authority(host) else { continue };
        if !has_https && tls::is_used_by(&authority).await {
            return Failure::Network(format!("connect to {authority}: this address requires TLS; use --https"));
        }
    }
    failure
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::commands::Cli;

    #[test]
    fn empty_credentials_are_ignored() {
        let cli = Cli::parse_from(["ctl", "--token", "", "--basic-auth", "", "id"]);
        assert!(Credentials::read(&cli.global).unwrap().0.is_none());
    }
}
