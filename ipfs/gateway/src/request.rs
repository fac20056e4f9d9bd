//! Reads a request, and passes it to the module that responds to it.

use http::request::Parts;
use http::{HeaderMap, Method, StatusCode};
use pinfold_base::ids::parse_cid;
use pinfold_base::query::Query;
use pinfold_base::shutdown::Shutdown;

use super::absence::NeededBlocks;
use super::address::{HostKind, Namespace, Resource, Route, Target, Trust, route, without_final_dot, without_port};
use super::call::{Call, Hosting, filename, header, redirect};
use super::etag::Freshness;
use super::format::{Format, content_location, negotiate};
use super::reply::{Failure, Reply};
use super::routing::{self, RoutingRequest};
use super::{Shared, pages, site, tar, trustless, web};
use crate::{AnyBlockSource, Search};

/// Answers a request with the method `OPTIONS`. Only a site has its own answer.
pub async fn preflight(shared: &Shared, head: &Parts, disconnect: Shutdown) -> Reply {
    if host_kind(shared, &without_final_dot(host(head))) == HostKind::Website
        && let Ok(reply) = answer(shared, head, disconnect).await
        && reply.status_code() == StatusCode::NO_CONTENT
    {
        return reply;
    }
    Reply::preflight()
}

fn host_kind(shared: &Shared, host: &str) -> HostKind {
    if shared.names.is_site(&without_port(host).to_ascii_lowercase()) { HostKind::Website } else { HostKind::Gateway }
}

pub async fn answer(shared: &Shared, head: &Parts, disconnect: Shutdown) -> Result<Reply, Failure> {
    let path = head.uri.path();
    let query = head.uri.query();
    let host = &without_final_dot(host(head));
    let host_kind = host_kind(shared, host);

    let parameters = Query::parse(query);
    let accept = header(&head.headers, "accept");
    let requested = negotiate(&parameters, accept);
    let is_verifiable = requested.format.is_some_and(Format::is_verifiable);
    let trust = if is_verifiable { Trust::Verifying } else { Trust::Trusting };

    let target = Target { host, host_kind, trust, scheme: scheme(shared, head), path, query };
    let resource = match route(&target, &shared.config.subdomain_hosts) {
        Route::Content(resource) => resource,
        Route::Redirect { to, status } => return redirect(&to, status),
        Route::Routing(path) => {
            let request = RoutingRequest { path: &path, query: &parameters, accept, host, scheme: target.scheme };
            return routing::answer(shared, &request).await;
        }
        Route::Home => return Ok(Reply::html(StatusCode::OK, pages::home_page())),
        Route::Invalid(reason) => return Err(Failure::invalid(reason)),
        Route::NotFound => return Err(Failure::new(StatusCode::NOT_FOUND, "not found; content is at /ipfs/<cid>")),
    };
    refuse_broad_worker(&head.headers, &resource)?;
    // Blocked names are not resolved.
    shared.denylist.check_path(resource.namespace, &resource.root, &resource.segments)?;

    let (root, base, freshness, hosting) = match resource.namespace {
        Namespace::Ipfs => {
            let cid = parse_cid(&resource.root).map_err(|error| Failure::invalid(error.message))?;
            (cid, Vec::new(), Freshness::Immutable, Hosting::Specification)
        }
        Namespace::Ipns if requested.format == Some(Format::IpnsRecord) => {
            return trustless::name_record(shared, &head.headers, &resource, filename(&parameters)).await;
        }
        Namespace::Ipns => {
            let named = shared.names.resolve(&resource.root).await?;
            let hosting = match named.own {
                Some(own) if own.is_site && named.path.is_empty() => Hosting::Site,
                Some(_) => Hosting::Name,
                None => Hosting::Specification,
            };
            (named.cid, named.path.into_iter().map(Into::into).collect(), Freshness::Named(named.ttl), hosting)
        }
    };

    let is_cached_only = header(&head.headers, "cache-control").contains("only-if-cached");
    let memory = shared.memory.reader(disconnect);
    let blocks = if is_cached_only {
        shared.node.blocks(root, Search::OwnDisk, memory)
    } else {
        let blocks = shared.node.blocks(root, Search::AllSources, memory);
        AnyBlockSource::new(NeededBlocks { blocks, node: shared.node.clone(), root })
    };
    let blocks = shared.denylist.filter(blocks);
    let call = Call {
        headers: &head.headers,
        host: self::host(head),
        query: parameters,
        resource,
        root,
        base,
        hosting,
        freshness,
        requested,
        blocks,
        raw_path: path,
        raw_query: query,
    };

    call.check_path(shared, &call.resource.segments)?;
    if head.method == Method::OPTIONS {
        return if hosting == Hosting::Site { site::preflight(shared, &call).await } else { Ok(Reply::preflight()) };
    }
    match dispatch(shared, &call).await {
        Err(failure) if is_cached_only && failure.status == StatusCode::NOT_FOUND => {
            Err(Failure { status: StatusCode::PRECONDITION_FAILED, ..failure })
        }
        other => other,
    }
}

async fn dispatch(shared: &Shared, call: &Call<'_>) -> Result<Reply, Failure> {
    // An application may use the parameter `format` too, and no page of a site may lose its headers by it.
    let is_page = call.hosting == Hosting::Site && !call.requested.format.is_some_and(Format::is_verifiable);
    let reply = match call.requested.format {
        _ if is_page => site::answer(shared, call).await?,
        Some(Format::Car) => trustless::car(&shared.denylist, call).await?,
        Some(Format::Raw) => trustless::block(shared, call).await?,
        Some(Format::Tar) => {
            let resolved = call.resolve(&shared.denylist).await?;
            tar::archive(call, &resolved, resolved.cid.to_string()).await?
        }
        Some(Format::IpnsRecord) => {
            return Err(Failure::invalid("format=ipns-record: only paths that begin with /ipns/ have a record"));
        }
        None | Some(Format::DagJson | Format::DagCbor | Format::Json | Format::Cbor) => {
            web::answer(shared, call).await?
        }
    };
    let mut reply = reply.with("x-ipfs-path", &call.resource.content_path());
    if call.hosting != Hosting::Specification {
        reply = reply.varying_by("Accept-Encoding");
        // Without the header, browsers would keep a permanent redirect beyond the next version.
        if !reply.has_header("cache-control") {
            reply = call.cached(reply);
        }
    }
    // Caches would guess a lifetime from the age of the file, and keep an old file for months.
    if reply.has_header("last-modified") && !reply.has_header("cache-control") {
        reply = reply.with("cache-control", "no-cache");
    }
    // A website is not the document that the URL with the parameter `format` would name.
    let is_document = !call.requested.is_for_website()
        || call.requested.format.is_some_and(|format| reply.has_type(format.media_type()));
    if call.requested.is_from_header
        && is_document
        && !is_page
        && let Some(format) = call.requested.format
    {
        return Ok(reply.with("content-location", &content_location(call.raw_path, call.raw_query, format)));
    }
    Ok(reply)
}

/// The host that the client used, even if a reverse proxy has replaced the header `Host`.
fn host(head: &Parts) -> &str {
    let forwarded = header(&head.headers, "x-forwarded-host");
    if !forwarded.is_empty() {
        return forwarded;
    }
    match head.uri.authority() {
        Some(authority) => authority.as_str(),
        None => header(&head.headers, "host"),
    }
}

fn scheme(shared: &Shared, head: &Parts) -> &'static str {
    match header(&head.headers, "x-forwarded-proto") {
        "https" => "https",
        "" if shared.config.has_tls => "https",
        _ => "http",
    }
}

/// Refuses a service worker that is registered for `/ipfs/<cid>` without a final slash, because it would also control
/// other content.
fn refuse_broad_worker(headers: &HeaderMap, resource: &Resource) -> Result<(), Failure> {
    let is_broad = !resource.has_own_origin() && resource.segments.is_empty() && !resource.has_slash;
    if is_broad && header(headers, "service-worker") == "script" {
        return Err(Failure::invalid("navigator.serviceWorker: registration is not allowed for this scope"));
    }
    Ok(())
}
