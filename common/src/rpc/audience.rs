//! Access control for gRPC calls between services. Each service declares in its `.proto` file who may call it (its
//! audience). [`AudienceLayer`] refuses all other callers, and callers with an incompatible wire version.
//!
//! The caller's identity is the peer ID of the key in its TLS certificate.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Either, ready};
use pinfold_proto::{AUDIENCES, Audience};
use tokio::time::Instant;
use tower::{Layer, Service};

use crate::rpc::channel::AGENT_PREFIX;
use crate::rpc::wire_version::are_compatible;
use crate::security::tls::{Issuer, Tls};
use crate::{Code, Error, PeerId};

/// Maximum time for which the request of an unknown peer waits. After a peer has joined, the services learn about it one
/// after the other, so a caller can be ahead of this service's copy of the peerset.
const CATCH_UP_DEADLINE: Duration = Duration::from_secs(1);
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The peer that sent a request. [`AudienceLayer`] adds it to the request's extensions; handlers read it with
/// [`caller`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller(pub PeerId);

/// Whether a peer is a member of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberStatus {
    Member,
    /// The peer is not in the local copy of the peerset, which may be out of date.
    Unknown,
    Removed,
}

/// Tells which peers are members. Called for every request, so implementations must not do I/O.
pub trait Members: Send + Sync + 'static {
    fn member_status(&self, peer: &PeerId) -> MemberStatus;
}

/// Returns the peer that sent a request, or an error if the request did not pass [`AudienceLayer`].
pub fn caller<T>(request: &tonic::Request<T>) -> crate::Result<PeerId> {
    request.extensions().get::<Caller>().map(|caller| caller.0).ok_or_else(unauthenticated)
}

/// The peer at the other end of a connection. Stored in the extensions of each request on this connection.
#[derive(Clone, Debug)]
pub(crate) struct ConnectedPeer {
    pub(crate) peer: PeerId,
    /// The certificate authority that issued the peer's certificate.
    pub(crate) issuer: Issuer,
}

#[derive(Clone)]
pub struct AudienceLayer {
    own: PeerId,
    tls: Arc<Tls>,
    members: Arc<dyn Members>,
}

impl AudienceLayer {
    pub fn new(tls: Arc<Tls>, members: Arc<dyn Members>) -> AudienceLayer {
        AudienceLayer { own: tls.own(), tls, members }
    }

    /// Checks the caller of a request, and adds it to the request's extensions.
    fn admit<B>(&self, request: &mut http::Request<B>) -> Result<(), Error> {
        let caller = request.extensions().get::<ConnectedPeer>().ok_or_else(unauthenticated)?;
        self.check_version(request.headers(), &caller.peer)?;
        self.check(request.uri().path(), caller)?;
        let caller = Caller(caller.peer);
        request.extensions_mut().insert(caller);
        Ok(())
    }

    /// Like [`AudienceLayer::admit`], but gives the peerset [`CATCH_UP_DEADLINE`] to learn about an unknown caller.
    async fn admit_when_known<B>(&self, request: &mut http::Request<B>) -> Result<(), Error> {
        let deadline = Instant::now() + CATCH_UP_DEADLINE;
        loop {
            tokio::time::sleep(CATCH_UP_POLL_INTERVAL).await;
            match self.admit(request) {
                Err(Error { code: Code::UnknownMember, .. }) if Instant::now() < deadline => {}
                outcome => return outcome,
            }
        }
    }

    /// Refuses callers with an incompatible wire version. The error contains both versions, so that operators see which
    /// peer is outdated.
    fn check_version(&self, headers: &http::HeaderMap, peer: &PeerId) -> Result<(), Error> {
        let agent = headers.get(http::header::USER_AGENT).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let version = agent.strip_prefix(AGENT_PREFIX).and_then(|rest| rest.split(' ').next());
        if version.is_some_and(|version| are_compatible(version, self.tls.wire_version())) {
            return Ok(());
        }
        let theirs = version.map_or_else(
            || "no wire version".to_owned(),
            |version| format!("wire version {}", crate::ids::shorten(version)),
        );
        Err(Error::new(
            Code::Incompatible,
            format!(
                "peer {peer} speaks {theirs}, and peer {} speaks wire version {}: run the same release on both",
                self.own,
                self.tls.wire_version()
            ),
        ))
    }

    /// Checks whether the caller may call `path` (`/package.Service/Method`).
    fn check(&self, path: &str, caller: &ConnectedPeer) -> Result<(), Error> {
        let ConnectedPeer { peer, issuer } = caller;
        let service = path.trim_start_matches('/').split('/').next().unwrap_or_default();
        // gRPC services from libraries, such as the health check, declare no audience. All members may call them.
        let declared = AUDIENCES.iter().find(|(name, _)| *name == service);
        match declared.map_or(Audience::Member, |(_, audience)| *audience) {
            Audience::Own if *peer == self.own => Ok(()),
            Audience::Own => Err(Error::new(
                Code::PermissionDenied,
                format!("{service} accepts only services of peer {}, but the caller is peer {peer}", self.own),
            )),
            Audience::Member if *peer == self.own => Ok(()),
            Audience::Member => match self.members.member_status(peer) {
                MemberStatus::Member => Ok(()),
                MemberStatus::Unknown => Err(Error::new(
                    Code::UnknownMember,
                    format!("peer {peer} is not in the peerset of peer {}", self.own),
                )),
                MemberStatus::Removed => {
                    Err(Error::new(Code::Removed, format!("peer {peer} was removed from this cluster")))
                }
            },
            // The Raft service itself checks which node is calling.
            Audience::Raft => Ok(()),
            // The cluster secret may have changed since the TLS handshake. Members may keep using the connection,
            // because their key proves who they are. Other peers must connect again with the new secret.
            Audience::Joining
                if self.tls.trusts(issuer) || self.members.member_status(peer) == MemberStatus::Member =>
            {
                Ok(())
            }
            Audience::Joining => {
                Err(Error::new(Code::Unauthenticated, "the cluster secret was changed; connect with the new one"))
            }
            // Public services require a user's credentials, which only the gateway checks.
            Audience::Public => Err(Error::new(
                Code::PermissionDenied,
                format!("{service} is served on the gateway's public port only"),
            )),
        }
    }
}

fn unauthenticated() -> Error {
    Error::new(Code::Unauthenticated, "the caller presented no certificate of this cluster")
}

fn refusal<R: Default>(path: &str, error: Error) -> http::Response<R> {
    metrics::counter!("pinfold_refused_requests_total", "reason" => error.code.name()).increment(1);
    tracing::debug!(path, %error, "refused a request");
    tonic::Status::from(error).into_http()
}

impl<S> Layer<S> for AudienceLayer {
    type Service = AudienceService<S>;

    fn layer(&self, inner: S) -> AudienceService<S> {
        AudienceService { layer: self.clone(), inner }
    }
}

#[derive(Clone)]
pub struct AudienceService<S> {
    layer: AudienceLayer,
    inner: S,
}

impl<S, B, R> Service<http::Request<B>> for AudienceService<S>
where
    S: Service<http::Request<B>, Response = http::Response<R>, Future: Send, Error: Send> + Clone + Send + 'static,
    B: Send + 'static,
    R: Default + Send + 'static,
{
    type Response = http::Response<R>;
    type Error = S::Error;
    type Future = Either<BoxFuture<'static, Result<http::Response<R>, S::Error>>, S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: http::Request<B>) -> Self::Future {
        match self.layer.admit(&mut request) {
            Ok(()) => Either::Right(self.inner.call(request)),
            Err(Error { code: Code::UnknownMember, .. }) => {
                // `poll_ready` has prepared this instance, not its clone.
                let next = self.clone();
                let AudienceService { layer, mut inner } = std::mem::replace(self, next);
                let waiting = async move {
                    match layer.admit_when_known(&mut request).await {
                        Ok(()) => inner.call(request).await,
                        Err(error) => Ok(refusal(request.uri().path(), error)),
                    }
                };
                Either::Left(waiting.boxed())
            }
            Err(error) => Either::Left(ready(Ok(refusal(request.uri().path(), error))).boxed()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::security::identity::Identity;
    use crate::security::tls::{ClusterSecret, ServiceKind, issuer_of};

    struct FixedMembers(Vec<(PeerId, MemberStatus)>);

    impl Members for FixedMembers {
        fn member_status(&self, peer: &PeerId) -> MemberStatus {
            self.0.iter().find(|(known, _)| known == peer).map_or(MemberStatus::Unknown, |(_, status)| *status)
        }
    }

    #[test]
    fn each_audience_admits_only_its_callers() {
        let identity = Identity::generate();
        let own = identity.peer_id;
        let [member, removed, unknown] = std::array::from_fn(|_| Identity::generate().peer_id);
        let members = FixedMembers(vec![
            (member, MemberStatus::Member),
            (removed, MemberStatus::Removed),
            (own, MemberStatus::Removed),
        ]);
        let tls = |secret| Tls::new(&secret, &identity, ServiceKind::Monitor).unwrap();
        let ours = tls(ClusterSecret::generate());
        let issuer = issuer_of(&ours.authority()).unwrap();
        let layer = AudienceLayer::new(ours, Arc::new(members));
        let code_with = |service: &str, peer: &PeerId, issuer: &Issuer| {
            let caller = ConnectedPeer { peer: *peer, issuer: issuer.clone() };
            layer.check(&format!("/{service}/Any"), &caller).err().map(|error| error.code)
        };
        let code = |service: &str, peer: &PeerId| code_with(service, peer, &issuer);
        for (service, expected) in [
            (
                "pinfold.consensus.v1.Pins",
                [None, Some(Code::PermissionDenied), Some(Code::PermissionDenied), Some(Code::PermissionDenied)],
            ),
            ("pinfold.monitor.v1.Gossip", [None, None, Some(Code::Removed), Some(Code::UnknownMember)]),
            ("grpc.health.v1.Health", [None, None, Some(Code::Removed), Some(Code::UnknownMember)]),
            ("pinfold.consensus.v1.Raft", [None; 4]),
            ("pinfold.consensus.v1.Membership", [None; 4]),
            ("pinfold.api.v1.Pins", [Some(Code::PermissionDenied); 4]),
        ] {
            let found = [own, member, removed, unknown].map(|peer| code(service, &peer));
            assert_eq!(found, expected, "{service}");
        }
        // These connections were opened before the cluster secret was changed.
        let old = issuer_of(&tls(ClusterSecret::generate()).authority()).unwrap();
        assert_eq!(code_with("pinfold.consensus.v1.Membership", &unknown, &old), Some(Code::Unauthenticated));
        assert_eq!(code_with("pinfold.consensus.v1.Membership", &removed, &old), Some(Code::Unauthenticated));
        assert_eq!(code_with("pinfold.consensus.v1.Membership", &member, &old), None);
        assert_eq!(code_with("pinfold.monitor.v1.Gossip", &member, &old), None);
    }

    #[test]
    fn the_audience_table_uses_full_service_names() {
        for name in [
            "pinfold.consensus.v1.Pins",
            "pinfold.consensus.v1.Peers",
            "pinfold.consensus.v1.Forward",
            "pinfold.monitor.v1.Monitor",
            "pinfold.connector.v1.Node",
            "pinfold.connector.v1.Tracker",
        ] {
            assert!(AUDIENCES.iter().any(|(known, _)| *known == name), "{name}");
        }
    }
}
