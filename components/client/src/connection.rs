//! Connects to the gRPC API of a peer.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use pinfold_base::admin_socket;
use pinfold_base::error::root_cause;
use pinfold_base::server_address::{ServerAddress, Socket};
use pinfold_proto::MAX_MESSAGE_BYTES;
use pinfold_proto::api;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::credentials::Credentials;
use crate::failure::{Failure, Outcome};
use crate::tls::{self, Connector, Trust};
use crate::transport::{Probed, Route, Transport, Web, refusal};

const DEFAULT_PORT: u16 = 9094;
const LOCAL_HOST: &str = "127.0.0.1";
/// Maximum time to connect to one address.
const CONNECT_DEADLINE: Duration = Duration::from_secs(5);
/// Maximum time to find out whether a server takes gRPC.
const PROBE_DEADLINE: Duration = Duration::from_secs(30);
/// If a request receives no data for this time, the client sends an HTTP/2 ping.
const PING_INTERVAL: Duration = Duration::from_secs(20);
/// Timeout for the reply to a ping. Without a reply, the request fails. The timeout is long, because on a slow
/// connection a ping waits behind the data of an upload.
const PING_DEADLINE: Duration = Duration::from_secs(60);

/// Where and how to connect. The default is the peer on this machine, without TLS and without a login.
#[derive(Clone)]
pub struct Settings {
    /// Each is a host, host:port, a URL or a multiaddress. The first one that responds is used.
    pub hosts: Vec<String>,
    /// Connects over TLS. Without this, only an `https://` address does, and trusts the public authorities.
    pub trust: Option<Trust>,
    pub credentials: Credentials,
    /// Maximum duration of a request.
    pub timeout: Option<Duration>,
    /// Folders of peers on this machine, whose sockets are tried before the hosts. Their owners need no login.
    pub folders: Vec<PathBuf>,
    /// Like `folders`, but tried only if no host responds.
    pub fallback_folders: Vec<PathBuf>,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            hosts: vec![LOCAL_HOST.to_owned()],
            trust: None,
            credentials: Credentials::default(),
            timeout: None,
            folders: Vec::new(),
            fallback_folders: Vec::new(),
        }
    }
}

impl Settings {
    /// Reads `PINFOLD_HOST`, `PINFOLD_TOKEN` and `PINFOLD_CA_CERT`. An empty variable counts as not set.
    pub fn from_environment() -> Outcome<Settings> {
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.trim().is_empty());
        let mut settings = Settings::default();
        if let Some(hosts) = variable("PINFOLD_HOST") {
            settings.hosts = hosts.split(',').map(str::to_owned).collect();
        }
        if let Some(token) = variable("PINFOLD_TOKEN") {
            settings.credentials = Credentials::token(token.trim())?;
        }
        settings.trust = variable("PINFOLD_CA_CERT").map(|path| Trust::File(path.into()));
        Ok(settings)
    }

    /// If a request has failed because the peer requires TLS, returns an error that says so. Returns all other errors
    /// unchanged.
    #[doc(hidden)]
    pub async fn explain(&self, failure: Failure) -> Failure {
        if self.trust.is_some() || !matches!(failure, Failure::Broken(_)) {
            return failure;
        }
        for host in &self.hosts {
            let Ok((authority, has_https)) = authority(host) else { continue };
            if !has_https && tls::is_used_by(&authority).await {
                return needs_tls(&authority);
            }
        }
        failure
    }

    /// The URL of the API at this host, such as `https://example.org:9094`.
    #[doc(hidden)]
    pub async fn url_of(&self, host: &str) -> Outcome<String> {
        let (authority, has_https) = authority(host)?;
        let has_tls = has_https || self.trust.is_some() || tls::is_used_by(&authority).await;
        Ok(format!("{}://{authority}", if has_tls { "https" } else { "http" }))
    }

    /// Returns the host that has responded, without its port.
    async fn open(&self) -> Outcome<(String, Route)> {
        if let Some(channel) = self.open_socket(&self.folders).await? {
            return Ok((LOCAL_HOST.to_owned(), Route::Direct(channel)));
        }
        let mut problems = Vec::new();
        for host in &self.hosts {
            match self.open_host(host).await {
                Err(Failure::Network(problem)) => problems.push(problem),
                other => return other,
            }
        }
        if let Some(channel) = self.open_socket(&self.fallback_folders).await? {
            return Ok((LOCAL_HOST.to_owned(), Route::Direct(channel)));
        }
        match problems.len() {
            0 if !self.folders.is_empty() => Err(Failure::Network(
                "connect to the socket of the peer: it is stopped, or belongs to another user".to_owned(),
            )),
            0 => Err(Failure::local("reading --host", "no address")),
            _ => Err(Failure::Network(problems.join("\n"))),
        }
    }

    /// `None` if these peers are stopped, or belong to somebody else.
    async fn open_socket(&self, folders: &[PathBuf]) -> Outcome<Option<Channel>> {
        for folder in folders {
            let folder: Arc<Path> = folder.as_path().into();
            let connector = tower::service_fn(move |_: Uri| {
                let folder = folder.clone();
                async move { admin_socket::connect(&folder).await.map(TokioIo::new) }
            });
            if let Ok(channel) = self.endpoint(LOCAL_HOST)?.connect_with_connector(connector).await {
                return Ok(Some(channel));
            }
        }
        Ok(None)
    }

    async fn open_host(&self, host: &str) -> Outcome<(String, Route)> {
        let (authority, has_https) = authority(host)?;
        let endpoint = self.endpoint(&authority)?;
        let trust = self.trust.clone().or(has_https.then_some(Trust::PublicAuthorities));
        let connector =
            trust.map(Connector::new).transpose().map_err(|error| Failure::local("setting up TLS", error))?;
        let connected = match connector.clone() {
            Some(connector) => {
                let origin = format!("https://{authority}").parse::<Uri>();
                let origin = origin.map_err(|error| Failure::local("reading --host", error))?;
                endpoint.origin(origin).connect_with_connector(connector.into_service()).await
            }
            None => endpoint.connect().await,
        };
        let channel =
            connected.map_err(|error| Failure::Network(format!("connect to {authority}: {}", reason(&error))))?;
        let host = authority.rsplit_once(':').map_or(authority.as_str(), |(host, _)| host);
        let route = match self.probe(&authority, Route::Direct(channel.clone())).await? {
            Probed::Peer { has_proxy: false } => Route::Direct(channel),
            Probed::Peer { has_proxy: true } => Route::Proxied(channel),
            Probed::Other(_) | Probed::Nothing => {
                self.open_web(&authority, connector.as_ref()).await?.unwrap_or(Route::Direct(channel))
            }
        };
        Ok((host.to_owned(), route))
    }

    /// Tries gRPC-web, for a proxy that passes only HTTP/1.1. Returns `None` if nothing answers.
    async fn open_web(&self, authority: &str, connector: Option<&Connector>) -> Outcome<Option<Route>> {
        let web = Web::new(authority, connector, self.timeout).map_err(|error| Failure::local("connecting", error))?;
        let route = Route::Web(web);
        match self.probe(authority, route.clone()).await? {
            Probed::Peer { .. } => Ok(Some(route)),
            Probed::Nothing => Ok(None),
            Probed::Other(_) if connector.is_none() && tls::is_used_by(authority).await => Err(needs_tls(authority)),
            Probed::Other(status) => Err(Failure::Network(format!("connect to {authority}: {}", refusal(status)))),
        }
    }

    async fn probe(&self, authority: &str, route: Route) -> Outcome<Probed> {
        let limit = self.timeout.map_or_else(|| format!("{PROBE_DEADLINE:?}"), |_| "--timeout".to_owned());
        tokio::select! {
            // The timeout of the route itself would look like a server without gRPC.
            biased;
            () = tokio::time::sleep(self.timeout.unwrap_or(PROBE_DEADLINE)) => {
                Err(Failure::Network(format!("connect to {authority}: no reply within {limit}")))
            }
            probed = route.probe(&self.credentials) => Ok(probed),
        }
    }

    fn endpoint(&self, authority: &str) -> Outcome<Endpoint> {
        let endpoint = Endpoint::from_shared(format!("http://{authority}"))
            .map_err(|error| Failure::local("reading --host", error))?
            .connect_timeout(CONNECT_DEADLINE)
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_DEADLINE)
            .tcp_nodelay(true);
        Ok(match self.timeout {
            Some(timeout) => endpoint.timeout(timeout),
            None => endpoint,
        })
    }
}

pub type Authorized = InterceptedService<Transport, Credentials>;

/// A connection to the API of one peer, with a client for each gRPC service. Clones share the connection.
#[derive(Clone)]
pub struct Client {
    /// Host name or IP address of the peer's machine.
    pub host: String,
    transport: Transport,
    settings: Arc<Settings>,
}

impl Client {
    /// Connects to the first address that responds.
    pub async fn connect(settings: Settings) -> Outcome<Client> {
        let (host, route) = settings.open().await?;
        Ok(Client { host, transport: Transport(route), settings: Arc::new(settings) })
    }

    /// Returns a new connection, which may lead to another one of the addresses.
    pub async fn reconnect(&self) -> Outcome<Client> {
        let (host, route) = self.settings.open().await?;
        Ok(Client { host, transport: Transport(route), settings: self.settings.clone() })
    }

    /// False behind a proxy that passes only HTTP/1.1. Uploads then send all content, and cannot be continued.
    pub fn has_http2(&self) -> bool {
        !matches!(self.transport.0, Route::Web(_))
    }

    pub(crate) fn has_proxy(&self) -> bool {
        !matches!(self.transport.0, Route::Direct(_))
    }

    pub fn cluster(&self) -> api::cluster_client::ClusterClient<Authorized> {
        api::cluster_client::ClusterClient::with_interceptor(self.transport.clone(), self.settings.credentials.clone())
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn pins(&self) -> api::pins_client::PinsClient<Authorized> {
        api::pins_client::PinsClient::with_interceptor(self.transport.clone(), self.settings.credentials.clone())
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn accounts(&self) -> api::accounts_client::AccountsClient<Authorized> {
        api::accounts_client::AccountsClient::with_interceptor(
            self.transport.clone(),
            self.settings.credentials.clone(),
        )
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn repin(&self) -> api::repin_client::RepinClient<Authorized> {
        api::repin_client::RepinClient::with_interceptor(self.transport.clone(), self.settings.credentials.clone())
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn state(&self) -> api::state_client::StateClient<Authorized> {
        api::state_client::StateClient::with_interceptor(self.transport.clone(), self.settings.credentials.clone())
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn content(&self) -> api::content_client::ContentClient<Authorized> {
        api::content_client::ContentClient::with_interceptor(self.transport.clone(), self.settings.credentials.clone())
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn names(&self) -> api::names_client::NamesClient<Authorized> {
        api::names_client::NamesClient::with_interceptor(self.transport.clone(), self.settings.credentials.clone())
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn add(&self) -> api::add_client::AddClient<Authorized> {
        api::add_client::AddClient::with_interceptor(self.transport.clone(), self.settings.credentials.clone())
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
    }
}

/// Converts an address to `host:port`, and says whether it asks for TLS. The path of a URL is ignored, so that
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

fn needs_tls(authority: &str) -> Failure {
    Failure::Network(format!("connect to {authority}: this address requires TLS; use --https"))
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
