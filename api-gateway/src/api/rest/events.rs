//! Handles `GET /events`: sends changes of pins as server-sent events.

use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderName, HeaderValue};
use pinfold_common::formats::json::FoundPinWriter;
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::api;
use pinfold_proto::api::pin_event::Kind;

use super::Call;
use super::respond::{self, Answer};

const EVENT_STREAM: HeaderValue = HeaderValue::from_static("text/event-stream");
/// When a browser reconnects, it sends the ID of the last received event in this header.
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

impl Call<'_> {
    pub(super) async fn events(&self) -> Result<Answer> {
        let last = match self.parts.headers.get(LAST_EVENT_ID) {
            Some(value) => value.to_str().map_err(|_| Error::invalid("Last-Event-ID: not in ASCII"))?,
            None => self.query.get("after"),
        };
        let replies = match self.rest.operations.watch(&self.user, last).await {
            // Browsers reconnect after the end of a stream, but not after an error response. Therefore, send only the
            // client's position and end the stream. The client continues from there when the index can be read.
            Err(error) if error.code == Code::Unavailable && !last.is_empty() => {
                let reply = api::WatchReply { events: Vec::new(), cursor: last.to_owned() };
                stream::iter([Ok(reply)]).boxed()
            }
            replies => replies?,
        };
        // An error ends the stream. The client then reconnects, and continues after the last event.
        let text = replies.map(|reply| reply.and_then(|reply| event_text(&reply)));
        let mut answer = respond::bare(http::StatusCode::OK);
        *answer.body_mut() = Body::from_stream(text);
        answer.headers_mut().insert(CONTENT_TYPE, EVENT_STREAM);
        answer.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        Ok(answer)
    }
}

fn event_text(reply: &api::WatchReply) -> Result<Bytes> {
    let mut text = Vec::new();
    let mut writer = FoundPinWriter::default();
    for event in &reply.events {
        let kind = match event.kind() {
            Kind::Pin => "pin",
            Kind::Status => "status",
            Kind::Unpin => "unpin",
            Kind::Reset | Kind::Unspecified => "reset",
        };
        text.extend_from_slice(format!("id: {}\nevent: {kind}\ndata: ", event.cursor).as_bytes());
        match &event.pin {
            Some(pin) => {
                let changed = event.changed.iter().map(|peer| peer_from_bytes(peer).map(|peer| peer.to_string()));
                let changed = serde_json::Value::from(changed.collect::<Result<Vec<String>>>()?);
                text.extend_from_slice(format!("{{\"changed\":{changed},\"pin\":").as_bytes());
                writer.append(&mut text, pin)?;
                text.push(b'}');
            }
            None => text.extend_from_slice(b"{}"),
        }
        text.extend_from_slice(b"\n\n");
    }
    if text.is_empty() {
        // If an event has no data, a browser only stores its ID, and does not pass it to the web page.
        text.extend_from_slice(format!("id: {}\n\n", reply.cursor).as_bytes());
    }
    Ok(text.into())
}

#[cfg(test)]
mod tests {
    use pinfold_common::ids::parse_cid;
    use pinfold_proto::types;

    use super::*;

    #[test]
    fn each_event_has_its_position_and_the_data_is_a_single_line() {
        let cid = parse_cid("bafkqaaa").unwrap().to_bytes();
        let options = types::PinOptions { name: "a\nb".to_owned(), ..types::PinOptions::default() };
        let pin = types::Pin { cid, options: Some(options), ..types::Pin::default() };
        let found = api::FoundPin { pin: Some(pin), ..api::FoundPin::default() };
        let event = |kind: Kind, number: u32, pin| api::PinEvent {
            kind: kind.into(),
            cursor: format!("x-{number}"),
            pin,
            changed: Vec::new(),
        };
        let events = vec![event(Kind::Reset, 0, None), event(Kind::Status, 7, Some(found))];
        let text = event_text(&api::WatchReply { events, cursor: "x-7".to_owned() }).unwrap();
        let text = std::str::from_utf8(&text).unwrap();
        let (reset, status) = text.split_once("\n\n").unwrap();
        assert_eq!(reset, "id: x-0\nevent: reset\ndata: {}");
        let data = status.strip_prefix("id: x-7\nevent: status\ndata: ").unwrap().strip_suffix("\n\n").unwrap();
        assert_eq!(data.lines().count(), 1, "{data}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(data).unwrap()["pin"]["name"], "a\nb");
        let idle = event_text(&api::WatchReply { events: Vec::new(), cursor: "x-8".to_owned() }).unwrap();
        assert_eq!(idle, "id: x-8\n\n");
    }
}
