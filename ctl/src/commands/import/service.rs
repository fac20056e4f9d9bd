//! Lists the pins of a hosted pinning service through the IPFS Pinning Service API.

use std::collections::{BTreeMap, HashSet};
use std::path::Path;
use std::time::{Duration, Instant};

use pinfold_common::backoff::Backoff;
use pinfold_common::error::root_cause;
use pinfold_common::http_client::retry_after;
use pinfold_common::server_address::ServerAddress;
use pinfold_common::time::Timestamp;
use reqwest::header::HeaderMap;

use reqwest::{StatusCode, Url};
use serde::Deserialize;
use serde_json::Value;

use super::{Found, http};
use crate::client::{Failure, Outcome};
use crate::output;

/// Maximum number of pins on a page, according to the specification.
const PAGE_PINS: u64 = 1000;
const STATUSES: &str = "queued,pinning,pinned,failed";
/// Maximum size of a page.
const MAX_PAGE_BYTES: usize = 64 * 1024 * 1024;
const MAX_ERROR_CHARACTERS: usize = 300;
/// Number of attempts for each page.
const ATTEMPTS: u32 = 6;
/// Pause before the second attempt. Each further pause is twice as long.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// Maximum time to wait for one page while the service limits the rate of requests.
const RATE_LIMIT_DEADLINE: Duration = Duration::from_secs(15 * 60);
/// Services compare creation times with at least this precision.
const PRECISION: Duration = Duration::from_millis(1);

pub struct Service {
    client: reqwest::Client,
    url: Url,
    next: Start,
    /// IDs of the pins on the previous page. The next page may repeat some of them.
    previous: HashSet<String>,
    /// Number of pins that the service still had to list after the previous page.
    remaining: u64,
    is_complete: bool,
}

/// Creation time of the oldest pin received so far.
#[derive(Clone, Debug)]
struct Time {
    created: Timestamp,
    /// The time exactly as the service sent it.
    text: String,
}

/// Where the next page starts.
#[derive(Debug)]
enum Start {
    Newest,
    /// The next page starts with the pins that have the same creation time as the last pin received. It may repeat some
    /// pins, but misses none.
    At(Time),
    /// The next page starts with the pins that were created before this time.
    After(Time),
}

impl Start {
    /// The value of the query parameter `before`. The service lists only pins that were created earlier than this.
    fn before(&self) -> Option<String> {
        match self {
            Start::Newest => None,
            Start::At(time) => Some(time.created.checked_add(PRECISION).unwrap_or(time.created).to_string()),
            Start::After(time) => Some(time.text.clone()),
        }
    }
}

#[derive(Debug, Deserialize)]
struct Page {
    /// Number of matching pins on this page and all further pages.
    count: u64,
    results: Vec<Listed>,
}

#[derive(Debug, Deserialize)]
struct Listed {
    requestid: String,
    created: String,
    pin: Pin,
    #[serde(default)]
    delegates: Option<Vec<String>>,
}

#[derive(Debug, Deserialize)]
struct Pin {
    cid: String,
    #[serde(default)]
    name: Option<String>,
    #[serde(default)]
    origins: Option<Vec<String>>,
    /// The values should be strings, but some services also return other JSON types.
    #[serde(default)]
    meta: Option<BTreeMap<String, Value>>,
}

/// Why a page could not be fetched.
enum Problem {
    /// Another attempt may succeed. Contains the pause that the service asks for, if any.
    Temporary {
        message: String,
        pause: Option<Duration>,
    },
    /// The service has had too many requests.
    Limited {
        message: String,
        pause: Option<Duration>,
    },
    Permanent(String),
}

impl Service {
    /// Lists the pins that were created before `before`, or all pins.
    pub fn new(address: &str, token_file: Option<&Path>, before: Option<Timestamp>) -> Outcome<Service> {
        let failed = |error: &dyn std::fmt::Display| Failure::local("reading the URL", error);
        let address = if address.contains("://") { address.to_owned() } else { format!("https://{address}") };
        let server = ServerAddress::parse(&address, 0).map_err(|error| failed(&error))?;
        let url = Url::parse(&format!("{}/pins", server.url())).map_err(|error| failed(&error))?;
        let client = http::client(&server, token_file)?;
        let next = before.map_or(Start::Newest, |created| Start::After(Time { created, text: created.to_string() }));
        Ok(Service { client, url, next, previous: HashSet::new(), remaining: 0, is_complete: false })
    }

    /// Returns the next page of pins. The newest pins come first.
    pub async fn next_page(&mut self) -> Outcome<Option<Vec<Found>>> {
        while !self.is_complete {
            let page = self.fetch().await?;
            let received = page.results.len() as u64;
            let known = page.results.iter().filter(|listed| self.previous.contains(&listed.requestid)).count() as u64;
            // Some services count only the pins on the page, so only a page without new pins shows the end.
            let claims_end = page.count <= received;
            let seems_last = claims_end && received < PAGE_PINS;
            let is_complete = received == 0 || (seems_last && self.oldest(&page).is_err());
            if known == received && !is_complete {
                self.next = match &self.next {
                    Start::At(oldest) => Start::After(oldest.clone()),
                    Start::Newest | Start::After(_) if seems_last => break,
                    Start::Newest | Start::After(_) => {
                        let received = output::number_text(received);
                        let all = output::count(page.count, "pin");
                        let message = format!("the service keeps returning the same {received} of {all}");
                        return Err(self.failure(&message));
                    }
                };
                continue;
            }
            let unknown = page.count.saturating_sub(known);
            if unknown < self.remaining {
                let missing = output::count(self.remaining - unknown, "pin");
                output::note(format_args!(
                    "warning: the service did not list {missing}. They were removed in the meantime, or have the same \
                     creation time as many others; if you still need them, pin them with `ctl pin add`"
                ));
            }
            self.remaining = unknown.saturating_sub(received - known);
            self.is_complete = is_complete;
            if !is_complete {
                self.next = self.following(&page)?;
            }
            let ids = page.results.iter().map(|listed| listed.requestid.clone()).collect();
            let previous = std::mem::replace(&mut self.previous, ids);
            let new = page.results.into_iter().filter(|listed| !previous.contains(&listed.requestid));
            return Ok(Some(new.map(Found::from).collect()));
        }
        Ok(None)
    }

    /// Returns where the next page starts.
    fn following(&self, page: &Page) -> Outcome<Start> {
        let oldest = self.oldest(page)?;
        Ok(match &self.next {
            // All pins on this page have the same creation time. A page that starts at this time again would be the
            // same.
            Start::At(last) | Start::After(last) if last.created == oldest.created => Start::After(oldest),
            Start::Newest | Start::At(_) | Start::After(_) => Start::At(oldest),
        })
    }

    /// Returns the creation time of the last pin on the page. Fails if the page is not sorted by creation time, because
    /// the import would then miss pins.
    fn oldest(&self, page: &Page) -> Outcome<Time> {
        let mut last: Option<Time> = None;
        for Listed { created: text, .. } in &page.results {
            let created = Timestamp::parse(text).map_err(|error| self.failure(&format!("created: {error}")))?;
            if last.is_some_and(|newer| newer.created < created) {
                return Err(self.failure(
                    "the service does not sort its pins by creation time, so the import could miss some. For an IPFS \
                     Cluster, use `ctl migrate`",
                ));
            }
            last = Some(Time { created, text: text.clone() });
        }
        last.ok_or_else(|| self.failure("a page is empty"))
    }

    async fn fetch(&self) -> Outcome<Page> {
        let mut backoff = Backoff::new(FIRST_PAUSE, MAX_PAUSE);
        let mut failures = 0;
        let deadline = Instant::now() + RATE_LIMIT_DEADLINE;
        loop {
            let (message, pause) = match self.fetch_once().await {
                Ok(page) => return Ok(page),
                Err(Problem::Temporary { message, pause }) if failures + 1 < ATTEMPTS => {
                    failures += 1;
                    (message, pause.unwrap_or(backoff.pause()).min(MAX_PAUSE))
                }
                Err(Problem::Limited { message, pause })
                    if pause.unwrap_or_default() < deadline.saturating_duration_since(Instant::now()) =>
                {
                    (message, pause.unwrap_or(backoff.pause()).max(FIRST_PAUSE))
                }
                Err(
                    Problem::Temporary { message, .. } | Problem::Limited { message, .. } | Problem::Permanent(message),
                ) => return Err(self.failure(&message)),
            };
            output::note(format_args!("{message}; trying again in {} s", pause.as_secs()));
            tokio::time::sleep(pause).await;
        }
    }

    async fn fetch_once(&self) -> Result<Page, Problem> {
        let broken =
            |error: reqwest::Error| Problem::Temporary { message: root_cause(&error).to_string(), pause: None };
        let limit = PAGE_PINS.to_string();
        let mut query = vec![("status", STATUSES), ("limit", &limit)];
        let before = self.next.before();
        query.extend(before.as_deref().map(|before| ("before", before)));
        let mut answer = self.client.get(self.url.clone()).query(&query).send().await.map_err(broken)?;
        let status = answer.status();
        let pause = retry_after(answer.headers()).or_else(|| until_reset(answer.headers()));
        let mut body = Vec::new();
        while let Some(piece) = answer.chunk().await.map_err(broken)? {
            if body.len() + piece.len() > MAX_PAGE_BYTES {
                return Err(Problem::Permanent(format!("a page is larger than {MAX_PAGE_BYTES} bytes")));
            }
            body.extend_from_slice(&piece);
        }
        if status.is_success() {
            return serde_json::from_slice(&body)
                .map_err(|error| Problem::Permanent(format!("this is not a Pinning Service API: {error}")));
        }
        let message = format!("the service answered {status}: {}", explanation(&body));
        if status == StatusCode::TOO_MANY_REQUESTS {
            Err(Problem::Limited { message, pause })
        } else if status.is_server_error() {
            Err(Problem::Temporary { message, pause })
        } else {
            Err(Problem::Permanent(message))
        }
    }

    fn failure(&self, message: &str) -> Failure {
        let mut message = message.to_owned();
        if let Some(before) = self.next.before() {
            message.push_str(". All pins received before this error are imported; ");
            message.push_str(&format!("to continue, run the command again with --before {before}"));
        }
        Failure::local(format!("listing {}", self.url), message)
    }
}

/// Returns the time until a rate limit ends. Services give either that, or a Unix time, in seconds.
fn until_reset(headers: &HeaderMap) -> Option<Duration> {
    const EARLIEST_UNIX_TIME: u64 = 1_000_000_000;
    let value = headers.get("x-ratelimit-reset").or_else(|| headers.get("ratelimit-reset"))?;
    let number: u64 = value.to_str().ok()?.trim().parse().ok()?;
    if number < EARLIEST_UNIX_TIME {
        return Some(Duration::from_secs(number));
    }
    let now = Timestamp::now().seconds.cast_unsigned();
    Some(Duration::from_secs(number.saturating_sub(now)))
}

/// Returns the reason and the details of an error. If the body has another format, returns its beginning.
fn explanation(body: &[u8]) -> String {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let explained = serde_json::from_slice::<Value>(body).ok().and_then(|answer| {
        let error = answer.get("error")?;
        Some(format!("{} {}", text(error.get("reason")?), error.get("details").map(text).unwrap_or_default()))
    });
    let explained = explained.unwrap_or_else(|| String::from_utf8_lossy(body).into_owned());
    explained.trim().chars().take(MAX_ERROR_CHARACTERS).collect()
}

impl From<Listed> for Found {
    fn from(listed: Listed) -> Found {
        let text = |value: Value| match value {
            Value::String(text) => text,
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => value.to_string(),
        };
        let Pin { cid, name, origins, meta } = listed.pin;
        Found {
            cid,
            name: name.unwrap_or_default(),
            metadata: meta.unwrap_or_default().into_iter().map(|(key, value)| (key, text(value))).collect(),
            // Put the delegates first. They belong to the service, which has the content, while the origins may have
            // deleted it.
            origins: listed.delegates.into_iter().chain(origins).flatten().collect(),
            ..Found::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(times: &[&str]) -> Page {
        let result =
            |created: &&str| serde_json::json!({"requestid": created, "created": created, "pin": {"cid": "x"}});
        let results: Vec<Value> = times.iter().map(result).collect();
        serde_json::from_value(serde_json::json!({"count": 99, "results": results})).unwrap()
    }

    // guarantees: M2
    #[test]
    fn the_next_page_includes_pins_that_were_created_together_with_the_last_one() {
        let mut service = Service::new("https://pins.example/api/", None, None).unwrap();
        assert_eq!(service.url.as_str(), "https://pins.example/api/pins");
        let sorted = page(&["2026-01-03T00:00:00.123456Z", "2026-01-02T01:00:00+01:00"]);
        service.next = service.following(&sorted).unwrap();
        assert_eq!(service.next.before().unwrap(), "2026-01-02T00:00:00.001Z");
        // If the next page has only pins with the same creation time, the import continues with older ones.
        service.next = service.following(&sorted).unwrap();
        assert_eq!(service.next.before().unwrap(), "2026-01-02T01:00:00+01:00");
        let unsorted = page(&["2026-01-02T00:00:00Z", "2026-01-03T00:00:00Z"]);
        assert!(service.following(&unsorted).unwrap_err().to_string().contains("ctl migrate"));
        assert!(Service::new("ftp://pins.example", None, None).is_err());
    }

    #[test]
    fn pins_are_taken_over_with_unusual_metadata_and_all_addresses() {
        let listed: Listed = serde_json::from_value(serde_json::json!({
            "requestid": "1", "status": "pinned", "created": "2026-01-02T00:00:00Z", "info": null,
            "pin": {"cid": "bafkqaaa", "name": "a", "origins": ["o"], "meta": {"n": 1, "s": "t"}},
            "delegates": ["d"],
        }))
        .unwrap();
        let found = Found::from(listed);
        assert_eq!((found.name.as_str(), found.origins), ("a", vec!["d".to_owned(), "o".to_owned()]));
        assert_eq!(found.metadata, [("n", "1"), ("s", "t")].map(|(key, value)| (key.into(), value.into())).into());
    }

    #[test]
    fn errors_of_the_service_are_quoted() {
        let standard = br#"{"error":{"reason":"UNAUTHORIZED","details":"no token"}}"#;
        assert_eq!(explanation(standard), "UNAUTHORIZED no token");
        assert_eq!(explanation(b"<h1>down</h1>"), "<h1>down</h1>");
    }

    #[test]
    fn the_end_of_a_rate_limit_may_be_a_duration_or_a_time() {
        let seconds = |value: i64| {
            until_reset(&HeaderMap::from_iter([("x-ratelimit-reset".parse().unwrap(), value.into())]))
                .unwrap()
                .as_secs()
        };
        assert_eq!(seconds(40), 40);
        assert!((30..=40).contains(&seconds(Timestamp::now().seconds + 40)));
    }
}
