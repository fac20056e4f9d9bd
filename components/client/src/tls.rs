//! TLS connections to the API of a peer. tonic's own TLS support rejects most self-signed certificates.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::Uri;
use tower::Service;

/// Maximum time to find out whether a server uses TLS.
const PROBE_DEADLINE: Duration = Duration::from_secs(5);
const HTTPS_PORT: u16 = 443;
const HTTP1: &[u8] = b"http/1.1";

/// Which certificates a client accepts.
#[derive(Clone, Debug)]
pub enum Trust {
    /// Certificates that a public certificate authority has signed, or one that the system trusts.
    PublicAuthorities,
    /// Certificates in a PEM file, and certificates that an authority in this file has signed.
    File(PathBuf),
    /// Any certificate. An attacker on the network could then steal the credentials.
    Everything,
}

/// Why a server cannot be used over TLS.
#[derive(Debug, thiserror::Error)]
#[doc(hidden)]
pub enum Error {
    #[error("this address does not use TLS; omit --https")]
    PlainHttp,
    /// Contains the cause. Empty if the only problem is that an unknown authority has signed the certificate.
    #[error("its certificate is not trusted{0}; to trust it, pass it with --ca-cert")]
    Certificate(String),
    #[error("{0}")]
    Connection(io::Error),
}

/// Connects to servers whose certificates are trusted.
#[derive(Clone)]
#[doc(hidden)]
pub struct Connector(TlsConnector);

impl Connector {
    pub fn new(trust: Trust) -> Result<Connector, String> {
        let provider = pinfold_base::http_client::crypto_provider();
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?;
        let listed = match trust {
            Trust::PublicAuthorities => {
                let authorities = pinfold_base::http_client::authorities();
                return Ok(Connector::from(builder.with_root_certificates(authorities).with_no_client_auth()));
            }
            Trust::File(path) => Some(Listed::load(&path, provider.clone())?),
            Trust::Everything => None,
        };
        let verifier = Arc::new(Verifier { listed, provider });
        Ok(Connector::from(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth()))
    }

    /// Connects to the host and port of a URI.
    async fn connect(&self, server: &Uri) -> Result<TlsStream<TcpStream>, Error> {
        let host = server.host().unwrap_or_default().trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(|error| Error::Connection(io::Error::other(error)))?;
        let connecting = async {
            let tcp = TcpStream::connect((host, server.port_u16().unwrap_or(HTTPS_PORT))).await?;
            tcp.set_nodelay(true)?;
            self.0.connect(name, tcp).await
        };
        connecting.await.map_err(|error: io::Error| {
            match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
                Some(rustls::Error::InvalidMessage(_)) => Error::PlainHttp,
                Some(rustls::Error::InvalidCertificate(
                    CertificateError::UnknownIssuer | CertificateError::Other(_),
                )) => Error::Certificate(String::new()),
                Some(rustls::Error::InvalidCertificate(cause)) => Error::Certificate(format!(" ({cause})")),
                Some(_) | None => Error::Connection(error),
            }
        })
    }

    pub(crate) fn for_http1(&self) -> ClientConfig {
        let mut config = ClientConfig::clone(self.0.config());
        config.alpn_protocols = vec![HTTP1.to_vec()];
        config
    }

    /// Returns the connector in the form that tonic needs.
    pub fn into_service(
        self,
    ) -> impl Service<Uri, Response = TokioIo<TlsStream<TcpStream>>, Error = Error, Future: Send> + Send + 'static {
        tower::service_fn(move |server: Uri| {
            let connector = self.clone();
            async move { connector.connect(&server).await.map(TokioIo::new) }
        })
    }
}

impl From<ClientConfig> for Connector {
    fn from(mut config: ClientConfig) -> Connector {
        // A proxy without HTTP/2 would otherwise refuse the handshake.
        config.alpn_protocols = vec![b"h2".to_vec(), HTTP1.to_vec()];
        Connector(TlsConnector::from(Arc::new(config)))
    }
}

/// Whether a server, given as `host:port`, uses TLS.
#[doc(hidden)]
pub async fn is_used_by(authority: &str) -> bool {
    let (Ok(server), Ok(connector)) =
        (format!("https://{authority}").parse::<Uri>(), Connector::new(Trust::Everything))
    else {
        return false;
    };
    tokio::time::timeout(PROBE_DEADLINE, connector.connect(&server)).await.is_ok_and(|connected| connected.is_ok())
}

/// Accepts only the listed certificates, or every certificate if there is no list.
#[derive(Debug)]
struct Verifier {
    listed: Option<Listed>,
    provider: Arc<CryptoProvider>,
}

/// The certificates in a file.
#[derive(Debug)]
struct Listed {
    certificates: Vec<CertificateDer<'static>>,
    as_authorities: Arc<WebPkiServerVerifier>,
}

impl Listed {
    fn load(path: &Path, provider: Arc<CryptoProvider>) -> Result<Listed, String> {
        let unusable = |error: &dyn std::fmt::Display| format!("{}: {error}", path.display());
        let pem = pinfold_base::text::read_to_string(path).map_err(|error| unusable(&error))?;
        let certificates: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes())
            .collect::<Result<_, _>>()
            .map_err(|error| unusable(&error))?;
        let mut authorities = RootCertStore::empty();
        authorities.add_parsable_certificates(certificates.iter().cloned());
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(authorities), provider).build();
        let as_authorities = verifier.map_err(|_| unusable(&"contains no certificate"))?;
        Ok(Listed { certificates, as_authorities })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match &self.listed {
            Some(listed) if !listed.certificates.iter().any(|certificate| certificate == end_entity) => {
                listed.as_authorities.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
            }
            // The handshake proves that the server has the key of the certificate. The names and dates in the
            // certificate are not checked, because the user has chosen to trust it.
            Some(_) | None => Ok(ServerCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
