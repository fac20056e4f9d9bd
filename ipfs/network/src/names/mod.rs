//! Resolves names to content. IPNS names are keys, whose records come from delegated routers and the DHT. Domains are
//! resolved with DNSLink or the configuration.

mod records;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hickory_resolver::proto::rr::{Name as DnsName, RData};
use http::StatusCode;
use moka::sync::Cache;
use parking_lot::RwLock;
use pinfold_base::content_address::Content;
use pinfold_base::ids::{parse_cid, parse_peer_id, peer_id_base36, shorten};
use pinfold_base::time::Timestamp;
use pinfold_base::{Cid, PeerId, domain};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use crate::dns::Dns;
use crate::ipns::Record;

pub use records::Records;

/// Maximum length of a chain of names that refer to each other.
const MAX_STEPS: usize = 8;

const DNS_DEADLINE: Duration = Duration::from_secs(5);
/// Maximum time for which an IPNS record is cached, even if the record allows a longer time.
const MAX_TTL: Duration = Duration::from_secs(300);
/// How long the failure of a look-up is cached.
const FAILURE_TTL: Duration = Duration::from_secs(10);
/// Maximum number of cached records and failures. A record has at most 10 KiB.
const MAX_CACHED: u64 = 1024;
/// Maximum number of look-ups of IPNS records that run at the same time. Further look-ups wait.
const PARALLEL_LOOK_UPS: usize = 16;
/// Maximum time for which a look-up waits before it starts.
const QUEUE_DEADLINE: Duration = Duration::from_secs(40);
/// Value in the configuration for a website whose content path is in DNS.
pub const BY_DNS: &str = "dnslink";

/// Why a name has no content, with the status that a gateway answers.
#[derive(Clone, Debug)]
pub struct Failure {
    pub status: StatusCode,
    pub message: String,
}

impl Failure {
    fn new(status: StatusCode, message: impl Into<String>) -> Failure {
        Failure { status, message: message.into() }
    }
}

pub struct Names {
    /// The content path of each domain in the configuration.
    sites: BTreeMap<String, String>,
    /// The content of the domains and of the keys, in base36, that the owner of this node publishes.
    own: RwLock<BTreeMap<String, Own>>,
    records: Records,
    dns: Dns,
    cache: Option<Cache<PeerId, CachedAnswer>>,
    look_ups: Semaphore,
}

/// A name that the owner of this node publishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Own {
    pub cid: Cid,
    pub ttl: Duration,
    /// Whether gateways serve it as static hosts serve websites.
    pub is_site: bool,
}

/// The record of a key, or the reason why there is none.
#[derive(Clone)]
struct CachedAnswer {
    answer: Result<Arc<Record>, Failure>,
    expires_at: Instant,
}

/// The content of a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Named {
    pub cid: Cid,
    /// Path from the CID to the content.
    pub path: Vec<String>,
    /// How long the answer may be cached, if known.
    pub ttl: Option<Duration>,
    /// The first key on the way to the content, with its record.
    pub signer: Option<(PeerId, Arc<Record>)>,
    /// The last name on the way, if it needed no look-up.
    pub own: Option<Own>,
}

impl Names {
    pub fn new(sites: BTreeMap<String, String>, records: Records) -> Names {
        Names {
            sites,
            own: RwLock::default(),
            records,
            dns: Dns::default(),
            cache: Some(Cache::builder().max_capacity(MAX_CACHED).time_to_live(MAX_TTL).build()),
            look_ups: Semaphore::new(PARALLEL_LOOK_UPS),
        }
    }

    /// Every look-up asks the routers and the DHT again.
    pub fn without_cache(records: Records) -> Names {
        Names { cache: None, ..Names::new(BTreeMap::new(), records) }
    }

    /// Sets the names that need no look-up. The sites of the configuration take precedence.
    pub fn set_own(&self, mut own: BTreeMap<String, Own>) {
        own.retain(|name, _| !self.sites.contains_key(name));
        *self.own.write() = own;
    }

    /// Whether this domain, in its canonical form, is that of a website.
    pub fn is_site(&self, domain: &str) -> bool {
        self.sites.contains_key(domain) || (domain.contains('.') && self.own.read().contains_key(domain))
    }

    pub async fn resolve(&self, name: &str) -> Result<Named, Failure> {
        let mut name = name.to_owned();
        let mut path = Vec::new();
        let mut ttl = None;
        let mut signer = None;
        for _ in 0..MAX_STEPS {
            let key = key_of(&name);
            let spelling = match &key {
                Some(key) => peer_id_base36(key),
                None => domain::canonical(&name),
            };
            if let Some(own) = self.own.read().get(&spelling).copied() {
                let ttl = Some(own.ttl.min(ttl.unwrap_or(Duration::MAX)));
                return Ok(Named { cid: own.cid, path, ttl, signer, own: Some(own) });
            }

            let (value, value_ttl) = match key {
                Some(key) => {
                    let record = self.record(&key).await?;
                    signer = signer.or(Some((key, record.clone())));
                    (record.value.clone(), Some(record.max_age(Timestamp::now())))
                }
                None => self.domain(&spelling).await?,
            };
            ttl = [ttl, value_ttl].into_iter().flatten().min();

            let invalid =
                || Failure::new(StatusCode::BAD_GATEWAY, format!("{name}: invalid value {:?}", shorten(&value)));
            let mut segments = value.split('/').filter(|segment| !segment.is_empty()).map(str::to_owned);
            let (namespace, root) = segments.next().zip(segments.next()).ok_or_else(invalid)?;
            path = segments.chain(path).collect();
            match namespace.as_str() {
                "ipfs" => {
                    return Ok(Named { cid: parse_cid(&root).map_err(|_| invalid())?, path, ttl, signer, own: None });
                }
                "ipns" => name = root,
                _ => return Err(invalid()),
            }
        }
        Err(Failure::new(
            StatusCode::BAD_GATEWAY,
            format!("stopped at {name}: the requested name leads through more than {MAX_STEPS} names"),
        ))
    }

    /// The path in the record of a key or a domain. It may begin with another name.
    pub async fn value_of(&self, name: &str) -> Result<String, Failure> {
        match key_of(name) {
            Some(key) => Ok(self.record(&key).await?.value.clone()),
            None => Ok(self.domain(&domain::canonical(name)).await?.0),
        }
    }

    /// The record of a key.
    pub async fn record_of(&self, name: &str) -> Result<Arc<Record>, Failure> {
        match key_of(name) {
            Some(key) => self.record(&key).await,
            None => Err(Failure::new(StatusCode::BAD_REQUEST, format!("{name} is a domain, which has no IPNS record"))),
        }
    }

    async fn record(&self, key: &PeerId) -> Result<Arc<Record>, Failure> {
        if let Some(answer) = self.cached(key) {
            return answer;
        }
        let Ok(Ok(_permit)) = timeout(QUEUE_DEADLINE, self.look_ups.acquire()).await else {
            return Err(Failure::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "too many IPNS names are being resolved; try again later",
            ));
        };
        // Another request may have looked up the same key in the meantime.
        if let Some(answer) = self.cached(key) {
            return answer;
        }

        let failure = |status, why: &str| Failure::new(status, format!("resolve {}: {why}", peer_id_base36(key)));
        let answer = match self.records.newest(key).await {
            Ok(Some(record)) => Ok(Arc::new(record)),
            Ok(None) if self.records.has_sources() => Err(failure(StatusCode::NOT_FOUND, "no router has a record")),
            Ok(None) => Err(failure(StatusCode::NOT_FOUND, "this peer uses neither routers nor the DHT")),
            Err(problem) => Err(failure(StatusCode::BAD_GATEWAY, &problem)),
        };

        let ttl = match &answer {
            Ok(record) => record.max_age(Timestamp::now()).min(MAX_TTL),
            Err(_) => FAILURE_TTL,
        };
        if let Some(cache) = &self.cache {
            cache.insert(*key, CachedAnswer { answer: answer.clone(), expires_at: Instant::now() + ttl });
        }
        answer
    }

    fn cached(&self, key: &PeerId) -> Option<Result<Arc<Record>, Failure>> {
        self.cache.as_ref()?.get(key).filter(|cached| cached.expires_at > Instant::now()).map(|cached| cached.answer)
    }

    /// The content path of a domain in its canonical form.
    async fn domain(&self, name: &str) -> Result<(String, Option<Duration>), Failure> {
        if let Some(value) = self.sites.get(name)
            && value != BY_DNS
        {
            return Ok((value.clone(), None));
        }

        let not_found = |reason: &str| Failure::new(StatusCode::NOT_FOUND, format!("resolve {name}: {reason}"));
        if !name.contains('.') {
            return Err(not_found("neither a key nor a domain"));
        }
        // Caches would keep status 404, although the record may exist.
        let failed = |why: String| Failure::new(StatusCode::BAD_GATEWAY, format!("resolve {name}: {why}"));
        let dns = self.dns.resolver().map_err(failed)?;
        // The other parsers of the library refuse underscores within a label.
        let record = DnsName::from_ascii(format!("_dnslink.{name}."));
        let lookup = timeout(DNS_DEADLINE, dns.txt_lookup(record.map_err(|_| not_found("not a domain"))?));
        let answer = match lookup.await {
            Ok(Ok(answer)) => answer,
            Ok(Err(error)) if error.is_no_records_found() => return Err(not_found("the domain has no DNSLink record")),
            Ok(Err(error)) => return Err(failed(error.to_string())),
            Err(_) => {
                return Err(Failure::new(StatusCode::GATEWAY_TIMEOUT, format!("resolve {name}: DNS does not answer")));
            }
        };

        let values = answer.answers().iter().filter_map(|record| match &record.data {
            RData::TXT(text) => {
                let text = String::from_utf8_lossy(&text.txt_data.concat()).into_owned();
                Some((dnslink_path(&text)?, Some(Duration::from_secs(record.ttl.into()))))
            }
            _ => None,
        });
        // The order of records changes, so the specification chooses the first one in alphabetical order.
        values.min().ok_or_else(|| not_found("the domain has no DNSLink record"))
    }
}

/// Returns the content path in a TXT record. `None` if the record is invalid, or belongs to another system than IPFS.
fn dnslink_path(record: &str) -> Option<String> {
    let value = record.strip_prefix("dnslink=")?.trim();
    if value.contains("://") || value.starts_with("/ipld/") {
        return None;
    }
    Some(match Content::parse(value).ok()? {
        Content::Cid(cid) => format!("/ipfs/{cid}"),
        Content::Path(path) => path,
    })
}

/// The key of an IPNS name. `None` if the name is a domain.
fn key_of(name: &str) -> Option<PeerId> {
    parse_peer_id(name).ok()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use crate::routers::Routers;
    use crate::trust::Trust;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    fn names(router: String) -> Names {
        Names::new(
            BTreeMap::new(),
            Records { routers: Routers::new(&[router], Trust::AlsoPrivate).unwrap(), network: None },
        )
    }

    #[tokio::test]
    async fn routers_are_not_asked_again_immediately_after_a_failure() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let names = names(format!("http://{}", listener.local_addr().unwrap()));
        let requests = Arc::new(AtomicUsize::new(0));
        let counted = requests.clone();
        tokio::spawn(async move {
            while let Ok((mut connection, _)) = listener.accept().await {
                counted.fetch_add(1, Ordering::SeqCst);
                assert_ne!(connection.read(&mut [0; 4096]).await.unwrap(), 0);
                let answer = b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
                connection.write_all(answer).await.unwrap();
            }
        });
        let name = PeerId::random().to_string();
        for _ in 0..3 {
            assert_eq!(names.resolve(&name).await.unwrap_err().status, StatusCode::NOT_FOUND);
        }
        assert_eq!(requests.load(Ordering::SeqCst), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn the_number_of_parallel_look_ups_is_limited() {
        let names = names("http://127.0.0.1:1".to_owned());
        let _running = names.look_ups.acquire_many(PARALLEL_LOOK_UPS as u32).await.unwrap();
        let failure = names.resolve(&PeerId::random().to_string()).await.unwrap_err();
        assert_eq!(failure.status, StatusCode::SERVICE_UNAVAILABLE, "{}", failure.message);
    }

    #[test]
    fn only_records_for_ipfs_are_dnslinks() {
        for path in ["/ipfs/bafkqaaa", "/ipfs/bafkqaaa/a", "/ipns/docs.example"] {
            assert_eq!(dnslink_path(&format!("dnslink={path}")).as_deref(), Some(path));
        }
        assert_eq!(dnslink_path("dnslink=bafkqaaa").as_deref(), Some("/ipfs/bafkqaaa"));
        for record in ["dnslink=/arweave/abc", "dnslink=/ipfs/nonsense", "dnslink=", "v=spf1 -all"] {
            assert_eq!(dnslink_path(record), None, "{record}");
        }
    }
}
