//! The IPFS proxy: the RPC API of Kubo, for applications that were written for Kubo. Calls that change pins or add
//! content act on the cluster. Calls that only read go to this peer's Kubo node. If this peer has an embedded node
//! instead, the proxy itself answers them with the blocks of the cluster. `docs/reference/ipfs-proxy.md` describes the
//! proxy for its users.

mod add;
mod arguments;
mod blocks;
mod calls;
mod cid_text;
mod dag;
mod files;
mod indirect;
mod ls;
mod mutable;
mod names;
mod node;
mod options;
mod paths;
mod pin_list;
mod pin_wait;
mod pins;
mod provide;
mod refs;
mod respond;
mod stat;
mod swarm;
mod upload;

#[cfg(test)]
pub use calls::{CALLS, KUBO_READS};

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use http::header::ALLOW;
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use metrics::Histogram;
use pinfold_common::ids::shorten;
use pinfold_common::memory::ReaderMemory;
use pinfold_common::query::{Plus, Query, unescape};
use pinfold_common::time::parse_duration;
use pinfold_common::{Code, Error, Result};
use pinfold_http::{CloseConnection, Handler, Spools};

use self::calls::{Command, Refused, Route};
use self::cid_text::CidText;
use self::respond::Answer;
use crate::api::pipeline::{ResponseCounters, in_span, span_of, with_access_control};
use crate::auth::{AccessControl, User};
use crate::config::NodeKind;
use crate::config::ProxyConfig;
use crate::operations::Operations;

const PREFIX: &str = "/api/v0/";
/// Time beyond its timeout in which a call may remove the pin that it could not fetch.
const TAKING_BACK_TIME: Duration = Duration::from_secs(3);

/// Handles requests to the IPFS proxy. All clones share the same state.
#[derive(Clone)]
pub struct Proxy(Arc<Shared>);

struct Shared {
    config: ProxyConfig,
    operations: Operations,
    access_control: AccessControl,
    is_traced: bool,
    /// Time from the arrival of a request to the start of its response.
    durations: Histogram,
    responses: ResponseCounters,
}

/// A call with everything that its handler needs.
struct Call<'a> {
    operations: &'a Operations,
    config: &'a ProxyConfig,
    /// When the time of the option `timeout` ends.
    deadline: Option<tokio::time::Instant>,
    user: User,
    /// Limits the memory for the content that this client reads.
    memory: ReaderMemory,
    parts: &'a Parts,
    /// The parameters, with the options of Kubo in their normal form.
    query: Query<'a>,
    cids: CidText,
    /// The values of the parameter `arg` or the argument in the path, followed by the arguments in the body.
    arguments: Vec<String>,
}

impl Proxy {
    pub fn new(config: ProxyConfig, operations: Operations, access_control: AccessControl, is_traced: bool) -> Proxy {
        let durations = metrics::histogram!("pinfold_gateway_request_seconds", "api" => "ipfs-proxy");
        let responses = ResponseCounters::new("ipfs-proxy");
        Proxy(Arc::new(Shared { config, operations, access_control, is_traced, durations, responses }))
    }
}

impl Handler for Proxy {
    fn is_health_check<B>(_: &Request<B>) -> bool {
        false
    }

    async fn handle(self, request: Request<Body>) -> Response<Body> {
        let started = Instant::now();
        let answer = if self.0.is_traced {
            let span = span_of(&request);
            in_span(span, Box::pin(self.0.answer(request))).await
        } else {
            self.0.answer(request).await
        };
        self.0.durations.record(started.elapsed());
        answer
    }
}

impl Shared {
    async fn answer(&self, request: Request<Body>) -> Answer {
        let refuse = |status: StatusCode, message: &str| {
            respond::error_with_status(&Error::new(Code::PermissionDenied, message), status)
        };
        let routed = |request, user| self.routed(request, user);
        let cors = &self.config.http.cors;
        let mut answer = with_access_control(&self.access_control, cors, request, refuse, routed).await;
        for (name, value) in &self.config.http.headers {
            answer.headers_mut().append(name.clone(), value.clone());
        }
        self.responses.count(answer.status());
        answer
    }

    async fn routed(&self, request: Request<Body>, user: User) -> Answer {
        let (parts, body) = request.into_parts();
        self.called(&parts, body, user).await.unwrap_or_else(|error| {
            tracing::debug!(method = %parts.method, path = parts.uri.path(), %error, "request failed");
            respond::error(&error)
        })
    }

    async fn called(&self, parts: &Parts, body: Body, user: User) -> Result<Answer> {
        if parts.method != Method::POST {
            let error = Error::invalid("calls of the IPFS API must use the method POST");
            let mut answer = respond::error_with_status(&error, StatusCode::METHOD_NOT_ALLOWED);
            answer.headers_mut().insert(ALLOW, HeaderValue::from_static("POST"));
            return Ok(answer);
        }
        let path = unescape(parts.uri.path(), Plus::IsPlus)
            .ok_or_else(|| Error::invalid("error parsing path: broken percent escape"))?;
        let Some(call) = path.strip_prefix(PREFIX) else {
            let error = Error::not_found(format!("this port has only the IPFS API, at {PREFIX}"));
            return Ok(respond::error_with_status(&error, StatusCode::NOT_FOUND));
        };
        let (name, argument) = calls::split_argument(call.strip_suffix('/').unwrap_or(call));
        // Kubo would show a tenant what other users have.
        let is_tenant = user.viewer().tenant().is_some();
        let is_own_call = calls::route(name, NodeKind::Embedded, &[]).is_ok();
        let node = if is_tenant && is_own_call { NodeKind::Embedded } else { self.config.node };
        let (route, permission) = match calls::route(name, node, &self.config.allowed_calls) {
            Ok(found) => found,
            Err(refused) => return Ok(refuse_call(name, refused)),
        };
        user.require_role(permission)?;
        let Route::Own(command) = route else {
            return node::forward(&self.operations, &user, parts, name, permission, body).await;
        };
        let query = options::normalize(command, &Query::parse_strictly(parts.uri.query())?)?;
        if !matches!(query.get("encoding"), "" | "json") && !command.returns_content() {
            return Err(Error::invalid("parameter encoding: the cluster supports only json"));
        }
        let arguments = match argument {
            Some(argument) => vec![argument.to_owned()],
            None => query.pairs().filter(|(key, _)| *key == "arg").map(|(_, value)| value.to_owned()).collect(),
        };
        let memory = self.config.memory.reader(CloseConnection::signal_of(&parts.extensions));
        let cids = CidText::of(&query)?;
        let limit = time_limit(&query)?;
        let deadline = limit.and_then(|limit| tokio::time::Instant::now().checked_add(limit));
        let call = Call {
            operations: &self.operations,
            config: &self.config,
            deadline,
            user,
            memory,
            parts,
            query,
            cids,
            arguments,
        };
        let takes_pin_back = self.config.waits_for_pins && [Command::PinAdd, Command::PinUpdate].contains(&command);
        let extra = if takes_pin_back { TAKING_BACK_TIME } else { Duration::ZERO };
        let answering = async {
            let mut answer = Box::pin(call.handle(command, body)).await?;
            // Behind a proxy, no progress could arrive anyway, and the reason for a broken response may get lost.
            if let Some(spools) = parts.extensions.get::<Spools>().filter(|_| command.is_upload()) {
                *answer.body_mut() = spools.complete(std::mem::take(answer.body_mut())).await?;
            }
            Ok(answer)
        };
        respond::within(limit.map(|limit| limit.saturating_add(extra)), answering).await
    }
}

impl Call<'_> {
    async fn handle(mut self, command: Command, sent: Body) -> Result<Answer> {
        let body = self.take_arguments(command, sent).await?;
        match command {
            Command::Add => self.add(body).await,
            Command::BlockGet => self.block_get().await,
            Command::BlockPut => self.block_put(body).await,
            Command::BlockRm => self.block_rm().await,
            Command::BlockStat => self.block_stat().await,
            Command::Cat => self.cat().await,
            Command::DagExport => self.dag_export().await,
            Command::DagGet => self.dag_get().await,
            Command::DagImport => self.dag_import(body).await,
            Command::DagPut => self.dag_put(body).await,
            Command::DagResolve => self.dag_resolve().await,
            Command::DagStat => self.dag_stat().await,
            Command::DiagHealthy => self.diag_healthy().await,
            Command::DiagSys => self.diag_sys().await,
            Command::FilesCp => self.files_cp().await,
            Command::FilesFlush => self.files_flush().await,
            Command::FilesLs => self.files_ls().await,
            Command::FilesMkdir => self.files_mkdir().await,
            Command::FilesMv => self.files_mv().await,
            Command::FilesRead => self.files_read().await,
            Command::FilesRm => self.files_rm().await,
            Command::FilesStat => self.files_stat().await,
            Command::FilesWrite => self.files_write(body).await,
            Command::Get => self.get().await,
            Command::Id => self.id().await,
            Command::KeyGen => self.key_gen().await,
            Command::KeyImport => self.key_import(body).await,
            Command::KeyList => self.key_list().await,
            Command::KeyRename => self.key_rename().await,
            Command::KeyRm => self.key_rm().await,
            Command::Ls => self.ls().await,
            Command::NamePublish => self.name_publish().await,
            Command::NameResolve => self.name_resolve().await,
            Command::PinAdd => self.pin_add().await,
            Command::PinLs => self.pin_ls().await,
            Command::PinRm => self.pin_rm().await,
            Command::PinUpdate => self.pin_update().await,
            Command::PinVerify => self.pin_verify().await,
            Command::ProvideOnce => self.provide_once().await,
            Command::Refs => self.refs().await,
            Command::RepoGc => self.repo_gc().await,
            Command::RepoStat => self.repo_stat().await,
            Command::RepoVersion => Ok(self.repo_version()),
            Command::Resolve => self.resolve().await,
            Command::RoutingFindprovs => self.routing_findprovs().await,
            Command::RoutingProvide => self.routing_provide().await,
            Command::StatsBw => self.stats_bw().await,
            Command::SwarmConnect => self.swarm_connect().await,
            Command::SwarmPeers => self.swarm_peers().await,
            Command::Version => Ok(self.version()),
        }
    }

    /// The arguments of a call that needs at least one.
    fn arguments(&self) -> Result<&[String]> {
        match self.arguments.as_slice() {
            [] => Err(Error::invalid("argument \"arg\" is required")),
            arguments => Ok(arguments),
        }
    }

    /// The argument of a call that needs exactly one.
    fn argument(&self) -> Result<&str> {
        match self.arguments()? {
            [argument] => Ok(argument),
            arguments => Err(Error::invalid(format!("{} arguments given, but only one is allowed", arguments.len()))),
        }
    }

    /// The value of an integer option. `None` if it is missing.
    fn integer<T: TryFrom<i64>>(&self, name: &str) -> Result<Option<T>> {
        let Ok(number) = self.query.get(name).parse::<i64>() else { return Ok(None) };
        let converted = T::try_from(number).map(Some);
        converted.map_err(|_| Error::invalid(format!("parameter {name} invalid: {number} is out of range")))
    }
}

fn refuse_call(name: &str, refused: Refused) -> Answer {
    let advice = calls::alternative(name).map(|text| format!("; {text}")).unwrap_or_default();
    let name = shorten(name);
    let (message, status) = match refused {
        Refused::NeedsKubo => (
            format!(
                "{name}: the IPFS proxy does not support this call, because this peer has an embedded IPFS node{advice}"
            ),
            StatusCode::NOT_IMPLEMENTED,
        ),
        Refused::NotAllowed => (
            format!("{name}: not allowed; to let administrators use it, add it to api.ipfsproxy.allowed_calls"),
            StatusCode::FORBIDDEN,
        ),
    };
    respond::error_with_status(&Error::new(Code::PermissionDenied, message), status)
}

fn time_limit(query: &Query<'_>) -> Result<Option<Duration>> {
    match query.get("timeout") {
        "" => Ok(None),
        text => {
            let limit = parse_duration(text).map_err(|error| error.context("parameter timeout invalid"))?;
            Ok(Some(limit).filter(|limit| !limit.is_zero()))
        }
    }
}
