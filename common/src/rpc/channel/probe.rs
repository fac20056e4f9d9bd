//! Finds out whether a port is open, and which peer is behind it.

use std::io;

use rustls::CertificateError;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::{CONNECT_DEADLINE, Channels, close};
use crate::security::tls::{ServiceKind, peer_of_certificate, server_name_of_any_peer};
use crate::{PeerId, Result};

/// Why a service cannot be reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Closed {
    pub why: String,
    /// Whether the same happens if the service is not running. A firewall that drops packets is the other case.
    pub may_be_stopped: bool,
}

impl Channels {
    /// Unlike [`Channels::test_connection`], accepts a service that has opened its port and is still starting.
    pub async fn probe(&self, service: ServiceKind, peer: &PeerId, host_port: &str) -> Result<(), Closed> {
        let tcp = match timeout(CONNECT_DEADLINE, TcpStream::connect(host_port)).await {
            Ok(Ok(tcp)) => tcp,
            Ok(Err(error)) => {
                let is_blocked =
                    matches!(error.kind(), io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable);
                return Err(Closed { why: error.to_string(), may_be_stopped: !is_blocked });
            }
            Err(_) => {
                return Err(Closed { why: format!("no answer within {CONNECT_DEADLINE:?}"), may_be_stopped: false });
            }
        };
        let target = self.target(service, peer, host_port);
        match timeout(CONNECT_DEADLINE, target.verify(tcp, host_port, &self.tls)).await {
            Ok(Ok(stream)) => close(stream).await,
            Ok(Err(error)) => return Err(Closed { why: error.message, may_be_stopped: true }),
            Err(_) => {}
        }
        Ok(())
    }

    /// Returns the peer whose consensus service is at this address. It has the cluster secret, but may be no member.
    pub async fn discover(&self, host_port: &str) -> Result<PeerId> {
        let target = self.target(ServiceKind::Consensus, &self.own(), host_port);
        let name = server_name_of_any_peer(ServiceKind::Consensus)?;
        let connecting = async {
            let tcp = TcpStream::connect(host_port).await?;
            TlsConnector::from(self.tls.client()).connect(name, tcp).await
        };
        let stream = match timeout(CONNECT_DEADLINE, connecting).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) if has_other_name(&error) => {
                return Err(target.unavailable("this is another service, or a release before 0.5.0"));
            }
            Ok(Err(error)) => return Err(target.explain(&error)),
            Err(_) => return Err(target.unavailable(format!("no connection within {CONNECT_DEADLINE:?}"))),
        };
        let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
        let peer = certificate.map(peer_of_certificate);
        close(stream).await;
        peer.unwrap_or_else(|| Err(target.unavailable("the server has no certificate")))
    }
}

fn has_other_name(error: &io::Error) -> bool {
    matches!(
        error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()),
        Some(rustls::Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }
        ))
    )
}
