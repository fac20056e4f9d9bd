//! Describes the requests behind a pin, for `ctl pin explain`.

use std::collections::BTreeMap;

use pinfold_common::model::phrases::{owner, user_name};
use pinfold_common::model::request::{self, Depth};
use pinfold_common::model::requests::Requests;
use pinfold_common::time::Timestamp;
use pinfold_proto::types::Pin;
use serde::Serialize;

use crate::output::{self, count, one_line};

/// Maximum number of requests in the text. JSON has all.
const MAX_SHOWN: usize = 20;

/// The oldest first.
#[derive(Debug, Default, Serialize)]
#[serde(transparent)]
pub struct RequestList(Vec<Request>);

#[derive(Debug, Serialize)]
struct Request {
    owner: String,
    /// Number of pin objects that the request consists of.
    objects: u64,
    name: String,
    metadata: BTreeMap<String, String>,
    replication_factor_min: i32,
    replication_factor_max: i32,
    mode: &'static str,
    expire_at: Option<Timestamp>,
}

impl RequestList {
    pub fn of(pin: &Pin) -> RequestList {
        RequestList(Requests::of(pin).0.into_iter().map(Request::from).collect())
    }

    /// Empty for the request of a single owner, which the summary of the pin describes.
    pub fn text(&self) -> String {
        if self.0.len() < 2 && self.0.iter().all(|request| request.objects == 0) {
            return String::new();
        }
        let mut text = "\nRequests, the oldest first:\n".to_owned();
        for request in self.0.iter().take(MAX_SHOWN) {
            text += &format!("  {}\n", one_line(&request.text()));
        }
        if self.0.len() > MAX_SHOWN {
            text += &format!("  and {} more; see --enc json\n", self.0.len() - MAX_SHOWN);
        }
        text
    }
}

impl From<request::Request> for Request {
    fn from(request: request::Request) -> Request {
        Request {
            owner: request.owner.as_str().to_owned(),
            objects: request.objects(),
            name: request.labels.name,
            metadata: request.labels.metadata.into_iter().map(|entry| (entry.key, entry.value)).collect(),
            replication_factor_min: request.needs.copies.min_factor(),
            replication_factor_max: request.needs.copies.max_factor(),
            mode: if request.needs.depth == Depth::Direct { "direct" } else { "recursive" },
            expire_at: request.needs.expiry.seconds().map(Timestamp::from_seconds),
        }
    }
}

impl Request {
    fn text(&self) -> String {
        let mut parts = Vec::new();
        if !self.name.is_empty() {
            parts.push(format!("{:?}", self.name));
        }
        if self.objects > 0 {
            parts.push(count(self.objects, "pin object"));
        }
        parts.push(output::copies(self.replication_factor_min, self.replication_factor_max));
        parts.push(self.mode.to_owned());
        parts.extend(self.expire_at.map(|at| format!("expires {at}")));
        let who = if self.owner.is_empty() { user_name("").to_owned() } else { owner(&self.owner) };
        format!("{who}: {}", parts.join(", "))
    }
}
