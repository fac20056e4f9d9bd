//! Mutual TLS between the services of a cluster.
//!
//! The private key of the cluster's certificate authority (CA) is derived from the cluster secret. Each service can
//! therefore issue its own certificate, which contains the public key of its peer. The peer ID is computed from this
//! key, so a valid certificate proves the peer ID. The module `audience` checks what the peer may do.

mod authority;

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use parking_lot::RwLock;
use pinfold_proto::WIRE_VERSION;
use rustls::client::Resumption;
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::http_client::crypto_provider;
use crate::ids::peer_id_base36;
use crate::security::identity::Identity;
use crate::security::secret::{SecretFiles, Secrets, Version};
use crate::{Error, PeerId, Result};
use authority::Authority;

pub use crate::security::secret::ClusterSecret;

/// Suffix of the DNS names in all certificates.
const DOMAIN: &str = "pinfold.internal";
const ALPN_H2: &[u8] = b"h2";
const OID_ED25519: &str = "1.3.101.112";
const OID_RSA: &str = "1.2.840.113549.1.1.1";

/// A program of Pinfold. Each program has its own certificate.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ServiceKind {
    Consensus,
    Monitor,
    Connector,
    Gateway,
    Ctl,
}

impl ServiceKind {
    pub const ALL: [ServiceKind; 5] =
        [ServiceKind::Consensus, ServiceKind::Monitor, ServiceKind::Connector, ServiceKind::Gateway, ServiceKind::Ctl];

    /// Name of the program, and the first label of the DNS name in its certificate.
    pub const fn name(self) -> &'static str {
        match self {
            ServiceKind::Consensus => "consensus-svc",
            ServiceKind::Monitor => "monitor-svc",
            ServiceKind::Connector => "ipfs-connector",
            ServiceKind::Gateway => "api-gateway",
            ServiceKind::Ctl => "ctl",
        }
    }
}

impl fmt::Display for ServiceKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The TLS configuration of one service: its certificate and the authorities that it trusts.
///
/// Each new connection uses the secrets that are on disk at that moment. A cluster changes its secret in steps (see
/// `docs/guides/peers.md`), so all services of a peer must take each step before the next one begins.
pub struct Tls {
    identity: Identity,
    service: ServiceKind,
    wire_version: String,
    /// Files with the current cluster secrets. `None` if the secret never changes.
    files: Option<SecretFiles>,
    current: RwLock<Arc<Credentials>>,
}

/// Certificates and TLS settings that are derived from the secrets.
struct Credentials {
    secrets: Secrets,
    /// The version of `secrets.json` that was read.
    version: Option<Version>,
    /// Certificates of the trusted authorities. The first one has issued this service's certificate.
    authorities: Vec<CertificateDer<'static>>,
    /// The names of these authorities, DER-encoded.
    issuers: Vec<Issuer>,
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
}

/// The DER-encoded name of the authority that has issued a certificate. It is different for each cluster secret.
pub(crate) type Issuer = Arc<[u8]>;

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls")
            .field("own", &self.identity.peer_id.to_string())
            .field("service", &self.service)
            .finish_non_exhaustive()
    }
}

impl Tls {
    /// Creates a configuration with a secret that never changes.
    pub fn new(secret: &ClusterSecret, identity: &Identity, service: ServiceKind) -> Result<Arc<Tls>> {
        Tls::with_wire_version(WIRE_VERSION, secret, identity, service)
    }

    /// Creates a configuration that announces another wire version. For tests of mixed versions.
    pub fn with_wire_version(
        wire_version: &str,
        secret: &ClusterSecret,
        identity: &Identity,
        service: ServiceKind,
    ) -> Result<Arc<Tls>> {
        Tls::start(wire_version, secret, None, identity, service)
    }

    /// Creates the configuration of a running service. Applies changes of the cluster secret in the peer's folder.
    pub fn of_peer(
        folder: &Path,
        wire_version: &str,
        secret: &ClusterSecret,
        identity: &Identity,
        service: ServiceKind,
    ) -> Result<Arc<Tls>> {
        Tls::start(wire_version, secret, Some(SecretFiles::new(folder)), identity, service)
    }

    fn start(
        wire_version: &str,
        secret: &ClusterSecret,
        files: Option<SecretFiles>,
        identity: &Identity,
        service: ServiceKind,
    ) -> Result<Arc<Tls>> {
        let version = files.as_ref().and_then(SecretFiles::version);
        let mut secrets = Secrets::only(secret.clone());
        if let Some(files) = &files {
            secrets = files.read(&secrets)?;
        }
        let credentials = Credentials::new(secrets, version, identity, &identity.peer_id, service)?;
        Ok(Arc::new(Tls {
            identity: identity.clone(),
            service,
            wire_version: wire_version.to_owned(),
            files,
            current: RwLock::new(Arc::new(credentials)),
        }))
    }

    /// Peer ID of this process.
    pub fn own(&self) -> PeerId {
        self.identity.peer_id
    }

    /// The wire version that this process announces to others.
    pub fn wire_version(&self) -> &str {
        &self.wire_version
    }

    /// The secrets that apply to new connections.
    pub fn secrets(&self) -> Secrets {
        self.current().secrets.clone()
    }

    /// Certificate of the cluster's CA. It is the same on all peers.
    pub fn authority(&self) -> CertificateDer<'static> {
        self.current().authorities[0].clone()
    }

    pub(crate) fn server(&self) -> Arc<ServerConfig> {
        self.current().server.clone()
    }

    pub(crate) fn client(&self) -> Arc<ClientConfig> {
        self.current().client.clone()
    }

    /// Whether a certificate of this authority is still accepted.
    pub(crate) fn trusts(&self, issuer: &Issuer) -> bool {
        self.current().issuers.contains(issuer)
    }

    /// Returns the credentials for a new connection. Looking up the version of a small local file takes microseconds,
    /// so this may be called from async code.
    fn current(&self) -> Arc<Credentials> {
        let current = self.current.read().clone();
        let Some(files) = &self.files else { return current };
        let version = files.version();
        if version == current.version {
            return current;
        }
        let changed = files
            .read(&current.secrets)
            .and_then(|secrets| Credentials::new(secrets, version, &self.identity, &self.own(), self.service));
        match changed {
            Ok(credentials) => {
                let credentials = Arc::new(credentials);
                *self.current.write() = credentials.clone();
                let accepted = credentials.secrets.accepted.len();
                tracing::info!(
                    secret = credentials.secrets.used.fingerprint(),
                    accepted,
                    "the cluster secrets changed"
                );
                credentials
            }
            Err(error) => {
                tracing::error!(%error, "cannot read the changed cluster secrets; the previous ones stay valid");
                current
            }
        }
    }
}

impl Credentials {
    /// `named` is the peer whose name this service's certificate contains.
    fn new(
        secrets: Secrets,
        version: Option<Version>,
        identity: &Identity,
        named: &PeerId,
        service: ServiceKind,
    ) -> Result<Credentials> {
        let own = Authority::derive(&secrets.used)?;
        let leaf = own.issue(identity, named, service)?;
        let key = identity.private_key_der()?;
        let mut authorities = vec![own.certificate()?];
        for secret in secrets.accepted.iter().filter(|secret| **secret != secrets.used) {
            authorities.push(Authority::derive(secret)?.certificate()?);
        }
        let mut roots = RootCertStore::empty();
        let mut issuers = Vec::with_capacity(authorities.len());
        for authority in &authorities {
            roots.add(authority.clone()).map_err(|error| tls_error("trust the cluster's CA", error))?;
            issuers.push(issuer_of(authority)?);
        }
        let roots = Arc::new(roots);
        Ok(Credentials {
            secrets,
            version,
            authorities,
            issuers,
            server: server_config(roots.clone(), leaf.clone(), key.clone_key())?,
            client: client_config(roots, leaf, key)?,
        })
    }
}

/// DNS name in the certificate of a peer's service.
pub(crate) fn dns_name(service: ServiceKind, peer: &PeerId) -> String {
    format!("{}.{}.{DOMAIN}", service.name(), peer_id_base36(peer))
}

/// A second name in every certificate of a service, for clients that do not know which peer is at an address.
pub(crate) fn dns_name_of_any_peer(service: ServiceKind) -> String {
    format!("{}.{DOMAIN}", service.name())
}

pub(crate) fn server_name_of_any_peer(service: ServiceKind) -> Result<ServerName<'static>> {
    ServerName::try_from(dns_name_of_any_peer(service)).map_err(|error| tls_error("build a server name", error))
}

pub(crate) fn server_name(service: ServiceKind, peer: &PeerId) -> Result<ServerName<'static>> {
    ServerName::try_from(dns_name(service, peer)).map_err(|error| tls_error("build the server name of a peer", error))
}

/// Returns the name of the authority that has issued a certificate. For the authority's own certificate, this is its
/// own name.
pub(crate) fn issuer_of(certificate: &CertificateDer<'_>) -> Result<Issuer> {
    let (_, parsed) =
        X509Certificate::from_der(certificate).map_err(|error| tls_error("read the issuer of a certificate", error))?;
    Ok(parsed.issuer().as_raw().into())
}

/// Computes the peer ID from the key of a verified certificate.
pub(crate) fn peer_of_certificate(certificate: &CertificateDer<'_>) -> Result<PeerId> {
    let invalid = |what: &str| Error::new(crate::Code::Unauthenticated, format!("certificate: {what}"));
    let (_, parsed) = X509Certificate::from_der(certificate).map_err(|_| invalid("not X.509"))?;
    let key = parsed.public_key();
    let public: libp2p_identity::PublicKey = match key.algorithm.algorithm.to_id_string().as_str() {
        OID_ED25519 => libp2p_identity::ed25519::PublicKey::try_from_bytes(&key.subject_public_key.data)
            .map_err(|_| invalid("damaged Ed25519 key"))?
            .into(),
        OID_RSA => {
            libp2p_identity::rsa::PublicKey::try_decode_x509(key.raw).map_err(|_| invalid("damaged RSA key"))?.into()
        }
        _ => return Err(invalid("its key is neither Ed25519 nor RSA")),
    };
    Ok(public.to_peer_id())
}

fn server_config(
    roots: Arc<RootCertStore>,
    leaf: CertificateDer<'static>,
    key: PrivateKeyDer<'static>,
) -> Result<Arc<ServerConfig>> {
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, crypto_provider())
        .build()
        .map_err(|error| tls_error("configure the verification of clients", error))?;
    let mut config = ServerConfig::builder_with_provider(crypto_provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|error| tls_error("configure TLS 1.3", error))?
        .with_client_cert_verifier(verifier)
        .with_single_cert(vec![leaf], key)
        .map_err(|error| tls_error("use the certificate of this service", error))?;
    config.alpn_protocols = vec![ALPN_H2.to_vec()];
    // Session resumption would save little, because connections are few and long-lived.
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

fn client_config(
    roots: Arc<RootCertStore>,
    leaf: CertificateDer<'static>,
    key: PrivateKeyDer<'static>,
) -> Result<Arc<ClientConfig>> {
    let mut config = ClientConfig::builder_with_provider(crypto_provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|error| tls_error("configure TLS 1.3", error))?
        .with_root_certificates(roots)
        .with_client_auth_cert(vec![leaf], key)
        .map_err(|error| tls_error("use the certificate of this service", error))?;
    config.alpn_protocols = vec![ALPN_H2.to_vec()];
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

fn tls_error(action: &str, error: impl fmt::Display) -> Error {
    Error::internal(format!("tls: {action}: {error}"))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A member that presents a certificate with the name of another peer.
    pub(crate) fn impostor(
        secret: &ClusterSecret,
        identity: &Identity,
        victim: &PeerId,
        service: ServiceKind,
    ) -> Arc<Tls> {
        let tls = Tls::new(secret, identity, service).unwrap();
        let forged = Credentials::new(Secrets::only(secret.clone()), None, identity, victim, service).unwrap();
        *tls.current.write() = Arc::new(forged);
        tls
    }

    #[test]
    fn services_with_the_same_secret_derive_the_same_ca() {
        let secret = ClusterSecret::generate();
        let copy = ClusterSecret::parse(&secret.to_hex()).unwrap();
        let first = Tls::new(&secret, &Identity::generate(), ServiceKind::Consensus).unwrap();
        let second = Tls::new(&copy, &Identity::generate(), ServiceKind::Monitor).unwrap();
        assert_eq!(first.authority(), second.authority());
        let stranger = Tls::new(&ClusterSecret::generate(), &Identity::generate(), ServiceKind::Monitor).unwrap();
        assert_ne!(first.authority(), stranger.authority());
    }
}
