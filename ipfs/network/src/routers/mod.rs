//! Asks delegated routers who provides a CID on the public IPFS network, and where the providers can be reached over
//! HTTP (<https://specs.ipfs.tech/routing/http-routing-v1/>).

mod checked_dns;
mod provider;
mod records;
pub(crate) mod router;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use http::{StatusCode, header};
use pinfold_base::ids::{parse_peer_id, shorten};
use pinfold_base::{Cid, Error, Result, http_client};
use reqwest::Client;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::FetchError;
use crate::swarm::{Contact, Trust};

use checked_dns::CheckedDns;
pub use provider::gateway_url;
use provider::is_permitted;
pub use records::{Layout, Records};
use router::{Router, failure};

pub use reqwest::Url;

/// Names of the settings, for messages.
pub const ROUTERS: &str = "ipfs.routers";
pub const ALLOW_PRIVATE: &str = "ipfs.allow_private_providers";
const CONNECT_DEADLINE: Duration = Duration::from_secs(5);
/// Interval at which a look-up checks whether its routers have asked for a pause.
const PAUSE_INTERVAL: Duration = Duration::from_millis(100);
/// Number of providers after which routers may end an answer.
const CUT_PROVIDERS: usize = 100;

/// Maximum number of bytes that are read from one answer.
const MAX_ANSWER_BYTES: usize = 16 * 1024 * 1024;
/// Maximum numbers of gateways and of libp2p nodes that are taken from one answer.
const MAX_GATEWAYS: usize = 16;
const MAX_NODES: usize = CUT_PROVIDERS;
/// Accepted formats of an answer. NDJSON is preferred, because routers can send each provider as soon as they find it.
const ACCEPT: &str = "application/x-ndjson, application/json;q=0.9";
const LINES: &str = "application/x-ndjson";

/// The configured routers. Clones share their connections.
#[derive(Clone, Debug)]
pub struct Routers(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    routers: Vec<Router>,
    /// Which addresses of providers are used.
    trust: Trust,
    /// HTTP client for providers. Anybody can announce a provider, so private addresses are blocked by default.
    to_providers: Client,
    /// The host of the proxy for HTTPS.
    proxy: Option<String>,
}

/// The answer of one router.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answer {
    /// Host name of the router.
    pub router: String,
    /// Number of providers that the router has named.
    pub providers: usize,
    /// Number of providers that can be reached over HTTP.
    pub over_http: usize,
    /// Number of providers that are ignored, because they have private addresses.
    pub ignored: usize,
    /// URLs of the providers' gateways.
    pub gateways: Vec<Url>,
    /// The first providers that may speak bitswap. Their addresses have not been checked against the configuration.
    pub nodes: Vec<Contact>,
    /// Why the router sent no answer or an incomplete one.
    pub problem: Option<String>,
    /// Whether the problem is that the router limits the rate of requests.
    pub is_busy: bool,
    pub has_ended: bool,
}

/// The answers that the routers have sent so far.
#[derive(Clone, Debug, Default)]
pub struct Answers {
    pub routers: Vec<Answer>,
    /// Only set in a [result](LookUp::complete).
    pub is_complete: bool,
}

/// A running look-up. Dropping its last clone cancels the requests.
#[derive(Clone)]
pub struct LookUp {
    routers: Routers,
    answers: watch::Receiver<Answers>,
    _asking: Arc<AbortOnDropHandle<()>>,
}

impl Routers {
    /// Returns `None` if `urls` is empty.
    pub fn new(urls: &[String], trust: Trust) -> Result<Option<Routers>> {
        if urls.is_empty() {
            return Ok(None);
        }
        Routers::with_urls(urls, trust).map(Some)
    }

    /// For a node that learns of providers only from the DHT.
    pub fn none(trust: Trust) -> Result<Routers> {
        Routers::with_urls(&[], trust)
    }

    fn with_urls(urls: &[String], trust: Trust) -> Result<Routers> {
        let failed = |error| Error::internal(format!("{ROUTERS}: {error}"));
        // Routers may have private addresses.
        let to_routers = http_client::builder().redirect(http_client::safe_redirects());
        let client = to_routers.connect_timeout(CONNECT_DEADLINE).build().map_err(failed)?;
        let dns = CheckedDns { trust, proxy: http_client::https_proxy_host() };
        let to_providers = http_client::for_strangers().connect_timeout(CONNECT_DEADLINE).dns_resolver(Arc::new(dns));
        Ok(Routers(Arc::new(Inner {
            routers: urls.iter().map(|url| Ok(Router::new(parse(url)?, client.clone()))).collect::<Result<_>>()?,
            trust,
            to_providers: to_providers.build().map_err(failed)?,
            proxy: http_client::https_proxy_host(),
        })))
    }

    pub(crate) fn all(&self) -> &[Router] {
        &self.0.routers
    }

    /// Whether the gateway of a provider may be contacted. Names are checked when they are resolved.
    pub(crate) fn permits(&self, gateway: &Url) -> bool {
        self.0.permits(gateway)
    }

    /// The client for requests to providers. It connects to private addresses only if the configuration allows it.
    pub fn provider_client(&self) -> &Client {
        &self.0.to_providers
    }

    /// Asks all routers at the same time who provides a CID.
    pub fn find(&self, cid: &Cid) -> LookUp {
        let inner = self.0.clone();
        let cid = Cid::new_v1(cid.codec(), *cid.hash());
        let named = |router: &Router| Answer { router: router.host().to_owned(), ..Answer::default() };
        let routers = inner.routers.iter().map(named).collect();
        let (progress, answers) = watch::channel(Answers { routers, is_complete: false });
        let asking = tokio::spawn(async move {
            let routers = inner.routers.iter().enumerate();
            join_all(routers.map(|(at, router)| inner.ask(router, &cid, Progress { all: &progress, at }))).await;
        });
        LookUp { routers: self.clone(), answers, _asking: Arc::new(AbortOnDropHandle::new(asking)) }
    }
}

fn parse(text: &str) -> Result<Url> {
    let invalid = |why: &dyn fmt::Display| Error::invalid(format!("{ROUTERS}: {:?}: {why}", shorten(text)));
    let url = Url::parse(text).map_err(|error| invalid(&error))?;
    if !matches!(url.scheme(), "http" | "https") || url.host_str().is_none() {
        return Err(invalid(&"must begin with http:// or https://"));
    }
    Ok(url)
}

/// Records the answer of one router in `all`, at the index `at`.
#[derive(Clone, Copy)]
struct Progress<'a> {
    all: &'a watch::Sender<Answers>,
    at: usize,
}

/// Which providers a router is asked for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Filter {
    None,
    OnlyHttp,
}

impl Progress<'_> {
    /// Whether the router may know more providers than it has named.
    fn is_cut(&self) -> bool {
        self.all.borrow().routers.get(self.at).is_some_and(|answer| answer.providers >= CUT_PROVIDERS)
    }

    /// Routers often name a provider without addresses, which the DHT may know.
    fn add_node(&self, id: Option<&str>, addresses: &[String]) {
        let Some(peer) = id.and_then(|id| parse_peer_id(id).ok()) else { return };
        let node = Contact::new(peer, addresses.iter().filter_map(|address| address.parse().ok()), Trust::AlsoPrivate);
        let is_only_http = !addresses.is_empty() && addresses.iter().all(|address| gateway_url(address).is_some());
        self.change(|answer| {
            if !is_only_http && answer.nodes.len() < MAX_NODES {
                answer.nodes.push(node);
            }
        });
    }

    fn gateways(&self) -> usize {
        self.all.borrow().routers.get(self.at).map_or(0, |answer| answer.gateways.len())
    }

    fn change(&self, change: impl FnOnce(&mut Answer)) {
        self.all.send_modify(|answers| {
            if let Some(answer) = answers.routers.get_mut(self.at) {
                change(answer);
            }
        });
    }
}

impl Inner {
    fn permits(&self, gateway: &Url) -> bool {
        is_permitted(gateway, self.trust)
            && (self.trust == Trust::AlsoPrivate || gateway.host_str() != self.proxy.as_deref())
    }

    async fn ask(&self, router: &Router, cid: &Cid, progress: Progress<'_>) {
        let _permit = router.look_ups.acquire().await;
        // The first request has no filter, so that users learn about providers that exist but cannot be used.
        let mut asked = self.read(router, cid, Filter::None, progress).await;
        if progress.is_cut() && progress.gateways() < MAX_GATEWAYS {
            asked = self.read(router, cid, Filter::OnlyHttp, progress).await;
        }
        if let Err(problem) = &asked {
            tracing::debug!(router = router.host(), %cid, %problem, "a delegated router did not answer");
        }
        progress.change(|answer| {
            answer.is_busy = matches!(asked, Err(FetchError::Busy(_)));
            answer.problem = asked.err().map(|problem| problem.to_string());
            answer.has_ended = true;
        });
    }

    /// Providers are recorded as they arrive.
    async fn read(&self, router: &Router, cid: &Cid, filter: Filter, progress: Progress<'_>) -> crate::Result<()> {
        let mut url = router.url(&format!("providers/{cid}"));
        if filter == Filter::OnlyHttp {
            url.query_pairs_mut().append_pair("filter-addrs", "http,https");
        }
        let mut response = router.send(|client| client.get(url.clone()).header(header::ACCEPT, ACCEPT)).await?;
        match response.status() {
            StatusCode::OK => {}
            // Older routers use this status if they know no provider.
            StatusCode::NOT_FOUND => return Ok(()),
            status => return Err(FetchError::Down(format!("answered {status}"))),
        }

        let media_type = response.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let is_stream = media_type.is_some_and(|value| value.starts_with(LINES));
        let mut records = Records::new(if is_stream { Layout::Lines } else { Layout::Document });
        let mut bytes = 0;
        while let Some(piece) = response.chunk().await.map_err(failure)? {
            for record in records.read(&piece) {
                let addresses = record.addresses.as_deref().unwrap_or_default();
                if record.may_speak_bitswap() {
                    progress.add_node(record.id.as_deref(), addresses);
                }
                let urls: Vec<Url> = addresses.iter().filter_map(|address| gateway_url(address)).collect();
                self.add_provider(urls, filter, progress);
            }
            bytes += piece.len();
            if bytes > MAX_ANSWER_BYTES || progress.gateways() >= MAX_GATEWAYS {
                break;
            }
        }
        Ok(())
    }

    /// Counts a provider, and records those of its gateways that can be used.
    fn add_provider(&self, urls: Vec<Url>, filter: Filter, progress: Progress<'_>) {
        let is_over_http = !urls.is_empty();
        let mut usable: Vec<Url> = urls.into_iter().filter(|url| self.permits(url)).collect();
        progress.change(|answer| {
            let is_ignored = is_over_http && usable.is_empty();
            usable.retain(|url| !answer.gateways.contains(url));
            // The second answer repeats providers of the first one.
            if filter == Filter::None || !usable.is_empty() {
                answer.providers += 1;
                answer.over_http += usize::from(is_over_http);
                answer.ignored += usize::from(is_ignored);
            }
            answer.gateways.extend(usable);
            answer.gateways.truncate(MAX_GATEWAYS);
        });
    }
}

impl LookUp {
    /// The nodes that the routers have named so far.
    pub(crate) fn nodes(&self) -> Vec<Contact> {
        self.answers.borrow().routers.iter().flat_map(|answer| answer.nodes.clone()).collect()
    }

    /// The gateways that the routers have named so far.
    pub(crate) fn gateways(&self) -> Vec<Url> {
        self.answers.borrow().routers.iter().flat_map(|answer| answer.gateways.clone()).collect()
    }

    /// Whether the look-up has a result, or only waits for the end of a pause.
    pub(crate) fn is_worth_keeping(&self) -> bool {
        let has_providers = self.answers.borrow().routers.iter().any(|answer| answer.providers > 0);
        has_providers || self.result().is_some()
    }

    /// Whether all routers have answered or failed. The pause of a router is neither.
    pub(crate) fn is_complete(&self) -> bool {
        self.answers.borrow().routers.iter().all(|answer| answer.has_ended)
    }

    /// The answers, unless a router is still being asked. One that has asked for a pause holds nobody up. It counts as busy,
    /// and the answers as incomplete.
    pub(crate) fn result(&self) -> Option<Answers> {
        let mut answers = self.answers.borrow().clone();
        answers.is_complete = answers.routers.iter().all(|answer| answer.has_ended);
        for (answer, router) in answers.routers.iter_mut().zip(self.routers.all()) {
            if !answer.has_ended {
                answer.problem = Some(router.pause()?);
                answer.is_busy = true;
            }
        }
        Some(answers)
    }

    /// Waits until there may be a new provider or a result.
    pub(crate) async fn changed(&mut self) {
        // The beginning of a pause is no change of the answers.
        if let Ok(Err(_)) = timeout(PAUSE_INTERVAL, self.answers.changed()).await {
            sleep(PAUSE_INTERVAL).await;
        }
    }

    /// Waits until all routers have answered, or have asked for a pause.
    pub async fn complete(mut self) -> Answers {
        loop {
            if let Some(answers) = self.result() {
                return answers;
            }
            self.changed().await;
        }
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Answer { router, providers, over_http, ignored, problem, .. } = self;
        match (problem, providers, over_http) {
            (Some(problem), 0, _) => return write!(f, "{router}: {problem}"),
            (None, 0, _) => return write!(f, "{router} named no providers"),
            (_, _, 0) => write!(f, "{router} named {providers}, none of them over HTTP")?,
            (_, _, _) => write!(f, "{router} named {providers}, {over_http} of them over HTTP")?,
        }
        if *ignored > 0 {
            write!(f, " ({ignored} ignored because of private addresses; to use them, set {ALLOW_PRIVATE})")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn invalid_routers_are_named_and_an_empty_list_prevents_look_ups() {
        let read = |urls: &[String]| Routers::new(urls, Trust::OnlyPublic);
        assert!(read(&[]).unwrap().is_none());
        for bad in ["nonsense", "ftp://a.example", "http://"] {
            let error = read(&[bad.to_owned()]).unwrap_err();
            assert!(error.message.starts_with(ROUTERS), "{error}");
        }
    }

    #[test]
    fn the_number_of_gateways_is_limited_even_if_one_provider_names_them_all() {
        let routers = Routers::new(&["http://router.example".to_owned()], Trust::AlsoPrivate).unwrap().unwrap();
        let all = watch::Sender::new(Answers { routers: vec![Answer::default()], is_complete: false });
        let urls = (1..=1000).map(|port| parse(&format!("http://a.example:{port}/")).unwrap()).collect();
        routers.0.add_provider(urls, Filter::None, Progress { all: &all, at: 0 });
        assert_eq!(all.borrow().routers[0].gateways.len(), MAX_GATEWAYS);
    }

    #[test]
    fn an_answer_says_what_was_found() {
        let answer = |providers, over_http, ignored, problem: Option<&str>| {
            let (router, problem) = ("cid.contact".to_owned(), problem.map(str::to_owned));
            Answer { router, providers, over_http, ignored, problem, ..Answer::default() }.to_string()
        };
        assert_eq!(answer(0, 0, 0, None), "cid.contact named no providers");
        assert_eq!(answer(3, 0, 0, None), "cid.contact named 3, none of them over HTTP");
        assert_eq!(answer(3, 2, 0, Some("too slow")), "cid.contact named 3, 2 of them over HTTP");
        assert_eq!(answer(0, 0, 0, Some("answered 500")), "cid.contact: answered 500");
        let ignored = answer(3, 1, 1, None);
        assert!(ignored.contains("1 of them over HTTP (1 ignored") && ignored.ends_with(&format!("{ALLOW_PRIVATE})")));
    }
}
