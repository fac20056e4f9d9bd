//! Keeps open pages up to date: renders a page again when something may have changed, and sends the new content as a
//! server-sent event. Browsers do not poll.

use std::convert::Infallible;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::Response;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use pinfold_common::query::{Plus, Query, unescape};
use pinfold_common::{Error, Result};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::layout::Pace;
use super::respond::Answer;
use super::text::sentence;
use super::visitor::Visitor;
use super::{Web, routes};

/// Minimum interval between two updates.
const INTERVAL: Duration = Duration::from_millis(500);
/// Maximum interval between two messages, so that browsers and proxies can detect a broken connection.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// Maximum duration of a stream. The browser then reconnects, and its credentials are checked again.
const MAX_DURATION: Duration = Duration::from_secs(300);
/// The first message. It tells browsers to reconnect half a second after a connection has ended.
const RETRY: &str = "retry: 500\n\n";
/// A message without content, which only shows that the connection works.
const EMPTY: &[u8] = b":\n\n";

/// Streams the updates of the page with this address.
pub fn follow(web: Arc<Web>, visitor: Visitor, address: &str) -> Result<Answer> {
    let (path, query) = address.split_once('?').unwrap_or((address, ""));
    let path = unescape(path, Plus::IsPlus).unwrap_or_default().into_owned();
    if routes::page(&path).is_none() {
        return Err(Error::not_found("page: there is no such page"));
    }
    let shutdown = web.shutdown.clone();
    let now = Instant::now();
    let updates = Updates {
        web,
        visitor,
        path,
        query: query.to_owned(),
        pace: None,
        changes: None,
        last: None,
        sent_at: now,
        opened_at: now,
    };
    let events = stream::unfold(updates, move |mut updates| {
        let stopping = shutdown.clone();
        async move {
            let event = stopping.race(updates.next()).await.flatten()?;
            Some((event, updates))
        }
    });
    let start = stream::iter([Bytes::from_static(RETRY.as_bytes())]);
    let mut answer = Response::new(Body::from_stream(start.chain(events).map(Ok::<_, Infallible>)));
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    answer.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    Ok(answer)
}

struct Updates {
    web: Arc<Web>,
    visitor: Visitor,
    path: String,
    query: String,
    /// `None` before the first event.
    pace: Option<Pace>,
    /// Notifies of changes in the index. `None` if the page does not depend on the index, or the index is not open.
    changes: Option<watch::Receiver<i64>>,
    /// A hash of the last event. The event itself would need much more memory.
    last: Option<u64>,
    sent_at: Instant,
    opened_at: Instant,
}

impl Updates {
    /// Waits until the content of the page changes, and returns the new content as an event. Returns `None` at the end
    /// of the stream.
    async fn next(&mut self) -> Option<Bytes> {
        while self.opened_at.elapsed() < MAX_DURATION {
            self.wait().await;
            if self.pace == Some(Pace::Never) {
                // The content does not change any more, and rendering it again can be expensive.
                return Some(Bytes::from_static(EMPTY));
            }
            let event = self.render().await;
            let hash = Some(hash_of(&event));
            if hash != self.last {
                (self.sent_at, self.last) = (Instant::now(), hash);
                return Some(event.into());
            }
            if self.sent_at.elapsed() >= KEEP_ALIVE {
                self.sent_at = Instant::now();
                return Some(Bytes::from_static(EMPTY));
            }
        }
        None
    }

    /// Waits until something may have changed.
    async fn wait(&mut self) {
        let Some(pace) = self.pace else { return };
        sleep(INTERVAL).await;
        match pace {
            Pace::Always => {}
            Pace::WithPins => {
                let Some(changes) = &mut self.changes else { return };
                let changed = timeout(KEEP_ALIVE, changes.changed()).await;
                if matches!(changed, Ok(Err(_))) {
                    // The index has been closed, and another one will be opened.
                    self.changes = None;
                }
            }
            Pace::Never => sleep(KEEP_ALIVE).await,
        }
    }

    async fn render(&mut self) -> String {
        if self.pace == Some(Pace::WithPins) && self.changes.is_none() {
            self.changes = self.web.operations.changes(&self.visitor.user).await.ok();
        }
        if let Some(changes) = &mut self.changes {
            // Mark all changes so far as seen, because the new content will include them.
            changes.borrow_and_update();
        }
        let Some(page) = routes::page(&self.path) else { return String::new() };
        let query = Query::parse(Some(&self.query));
        match self.web.render(&self.visitor, page, &query).await {
            Ok(content) => {
                self.pace = Some(content.pace);
                let data = json!({ "title": content.title, "content": content.markup.into_string() });
                format!("data: {data}\n\n")
            }
            Err(error) => {
                self.pace = Some(Pace::Always);
                format!("event: problem\ndata: {}\n\n", json!(sentence(&error.message)))
            }
        }
    }
}

fn hash_of(text: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    hasher.finish()
}
