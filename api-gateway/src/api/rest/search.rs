//! Handles `GET /search`.

use http::StatusCode;
use pinfold_common::formats::json::FoundPinWriter;
use pinfold_common::ids::parse_peer_id;
use pinfold_common::model::status::Filter;
use pinfold_common::size::parse_size;
use pinfold_common::time::{OfDay, parse_time};
use pinfold_common::{Error, Result};
use pinfold_proto::api::search_request::Order;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::types::KeyValue;

use super::Call;
use super::respond::{self, Answer};
use crate::api::pin_options::metadata;
use crate::api::pin_options::privacy;
use crate::operations::{NameMatch, SearchPage, SearchQuery};

impl Call<'_> {
    pub(super) async fn search(&self) -> Result<Answer> {
        let page = SearchPage { after: self.query.get("after").to_owned(), limit: self.query.count("limit")? };
        let reply = self.rest.operations.search(&self.user, &self.search_query()?, page).await?;
        let mut writer = FoundPinWriter::default();
        let mut body = b"{\"pins\":[".to_vec();
        for (at, pin) in reply.pins.iter().enumerate() {
            if at > 0 {
                body.push(b',');
            }
            writer.append(&mut body, pin)?;
        }
        let next = if reply.next.is_empty() { serde_json::Value::Null } else { reply.next.into() };
        body.extend_from_slice(format!("],\"next\":{next}}}\n").as_bytes());
        Ok(respond::mark_stale(respond::document(StatusCode::OK, body), reply.stale))
    }

    fn search_query(&self) -> Result<SearchQuery> {
        let text = |parameter: &str| self.query.get(parameter).to_owned();
        let peer = match self.query.get("peer") {
            "" => None,
            text => Some(parse_peer_id(text).map_err(|error| error.context("parameter peer invalid"))?.to_bytes()),
        };
        Ok(SearchQuery {
            names: NameMatch::all(text("name"), text("name-prefix"), text("name-contains")),
            metadata: metadata(&self.query)?.into_iter().map(|(key, value)| KeyValue { key, value }).collect(),
            statuses: Filter::parse(self.query.get("status"))
                .map_err(|_| Error::invalid("parameter status invalid: unknown status"))?,
            peer: peer.map(PeerBytes::from),
            cids: None,
            privacy: privacy(&self.query)?,
            has_private_request: false,
            private_only_on: None,
            viewer: Default::default(),
            since: self.time("since", OfDay::Start)?,
            until: self.time("until", OfDay::End)?,
            owner: Some(text("owner")).filter(|owner| !owner.is_empty()),
            min_bytes: self.size("min-size")?,
            max_bytes: self.size("max-size")?,
            order: match self.query.get("sort") {
                "" | "time" => Order::Newest,
                "size" => Order::Largest,
                "owner" => Order::Owner,
                _ => return Err(Error::invalid("parameter sort invalid: choose time, size or owner")),
            },
        })
    }

    fn size(&self, parameter: &str) -> Result<Option<u64>> {
        let text = self.query.get(parameter);
        if text.is_empty() {
            return Ok(None);
        }
        parse_size(text).map(Some).map_err(|error| error.context(format!("parameter {parameter} invalid")))
    }

    fn time(&self, parameter: &str, of_day: OfDay) -> Result<Option<i64>> {
        let text = self.query.get(parameter);
        if text.is_empty() {
            return Ok(None);
        }
        let time = parse_time(text, of_day).map_err(|error| error.context(format!("parameter {parameter} invalid")))?;
        Ok(Some(time.seconds))
    }
}
