//! Builds the responses of the Pinning Service API.

use std::collections::BTreeMap;

use axum::body::Body;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Response, StatusCode};
use pinfold_common::formats::json::to_go_json;
use pinfold_common::formats::pin_object;
use pinfold_common::model::progress::Progress;
use pinfold_common::{Code, Error, Result, ids};
use serde::Serialize;

use crate::operations::{ObjectList, ObjectStatus};

/// Key in the `info` object of a response. Its value says what an incomplete pin is waiting for.
const STATUS_DETAILS: &str = "status_details";

#[derive(Serialize)]
struct PinStatusJson<'a> {
    requestid: String,
    status: &'static str,
    created: String,
    pin: PinJson<'a>,
    delegates: &'a [String],
    info: BTreeMap<&'static str, &'a str>,
}

#[derive(Serialize)]
struct PinJson<'a> {
    cid: String,
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    origins: Vec<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    meta: BTreeMap<&'a str, &'a str>,
}

#[derive(Serialize)]
struct PinResultsJson<'a> {
    count: u64,
    results: Vec<PinStatusJson<'a>>,
}

#[derive(Serialize)]
struct FailureJson<'a> {
    error: FailureDetailsJson<'a>,
}

#[derive(Serialize)]
struct FailureDetailsJson<'a> {
    reason: String,
    details: &'a str,
}

impl<'a> TryFrom<&'a ObjectStatus> for PinStatusJson<'a> {
    type Error = Error;

    fn try_from(status: &'a ObjectStatus) -> Result<PinStatusJson<'a>> {
        let ObjectStatus { object, copies, delegates } = status;
        let explanation = Some(copies.explanation.as_str()).filter(|text| !text.is_empty());
        Ok(PinStatusJson {
            requestid: pin_object::id_text(object.id),
            status: name_of(copies.progress),
            created: pin_object::created(object.id).to_string(),
            pin: PinJson {
                cid: ids::cid_from_bytes(&object.cid)?.to_string(),
                name: &object.name,
                origins: pin_object::origin_texts(&object.origins)?,
                meta: object.meta.iter().map(|entry| (entry.key.as_str(), entry.value.as_str())).collect(),
            },
            delegates,
            info: explanation.map(|text| (STATUS_DETAILS, text)).into_iter().collect(),
        })
    }
}

/// Returns the value of `status` for the progress of a pin.
pub fn name_of(progress: Progress) -> &'static str {
    match progress {
        Progress::Queued => "queued",
        Progress::Pinning => "pinning",
        Progress::Pinned => "pinned",
        Progress::Failed => "failed",
    }
}

pub fn empty(status: StatusCode) -> Response<Body> {
    let mut answer = Response::new(Body::empty());
    *answer.status_mut() = status;
    answer
}

pub fn json(status: StatusCode, value: &impl Serialize) -> Response<Body> {
    let mut answer = Response::new(Body::from(to_go_json(value)));
    *answer.status_mut() = status;
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    answer
}

pub fn status(code: StatusCode, object: &ObjectStatus) -> Result<Response<Body>> {
    Ok(json(code, &PinStatusJson::try_from(object)?))
}

pub fn list(list: &ObjectList) -> Result<Response<Body>> {
    let results = list.results.iter().map(PinStatusJson::try_from).collect::<Result<_>>()?;
    Ok(json(StatusCode::OK, &PinResultsJson { count: list.count, results }))
}

pub fn error(error: &Error) -> Response<Body> {
    let status = match error.code {
        Code::InvalidArgument => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::Rejected => StatusCode::CONFLICT,
        Code::NotEnoughPeers | Code::UnknownMember | Code::Unavailable | Code::Exhausted => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        Code::OutcomeUnknown => StatusCode::GATEWAY_TIMEOUT,
        Code::OverQuota => {
            let error = FailureDetailsJson { reason: "INSUFFICIENT_FUNDS".to_owned(), details: &error.message };
            return json(StatusCode::CONFLICT, &FailureJson { error });
        }
        Code::StorageFull => StatusCode::INSUFFICIENT_STORAGE,
        Code::Removed | Code::Incompatible | Code::Internal => StatusCode::INTERNAL_SERVER_ERROR,
    };
    failure(status, &error.message)
}

/// Builds an error response. Its machine-readable `reason` is the name of the HTTP status, such as `NOT_FOUND`.
pub fn failure(status: StatusCode, details: &str) -> Response<Body> {
    let reason = status.canonical_reason().unwrap_or("Error").to_uppercase().replace(' ', "_");
    json(status, &FailureJson { error: FailureDetailsJson { reason, details } })
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;
    use pinfold_proto::types::{KeyValue, PinObject};

    use super::*;
    use crate::cluster::fanout::Copies;

    async fn text(answer: Response<Body>) -> String {
        String::from_utf8(answer.into_body().collect().await.unwrap().to_bytes().to_vec()).unwrap()
    }

    #[tokio::test]
    async fn responses_have_the_form_of_the_specification() {
        let object = PinObject {
            id: 1_790_000_000_123,
            cid: ids::parse_cid("bafkqaaa").unwrap().to_bytes(),
            name: "photos".to_owned(),
            meta: vec![KeyValue { key: "app".to_owned(), value: "x".to_owned() }],
            ..PinObject::default()
        };
        let copies = Copies { progress: Progress::Queued, explanation: "p1 does not answer".to_owned() };
        let results = vec![ObjectStatus { object, copies, delegates: vec!["/p2p/x".to_owned()] }];
        let expected = concat!(
            r#"{"count":7,"results":[{"requestid":"000001a0c4506c7b","status":"queued","#,
            r#""created":"2026-09-21T14:13:20.123Z","pin":{"cid":"bafkqaaa","name":"photos","meta":{"app":"x"}},"#,
            r#""delegates":["/p2p/x"],"info":{"status_details":"p1 does not answer"}}]}"#,
            "\n"
        );
        assert_eq!(text(list(&ObjectList { count: 7, results }).unwrap()).await, expected);
        let missing = error(&Error::not_found("no such pin"));
        assert_eq!(missing.status(), StatusCode::NOT_FOUND);
        assert_eq!(text(missing).await, "{\"error\":{\"reason\":\"NOT_FOUND\",\"details\":\"no such pin\"}}\n");
    }
}
