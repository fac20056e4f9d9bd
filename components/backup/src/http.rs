//! Lets `object_store` use the HTTP client of Pinfold, with its certificate authorities and proxy settings.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http_body_util::BodyExt as _;
use md5::{Digest as _, Md5};
use object_store::ClientOptions;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use pinfold_common::http_client;

const CONNECT_DEADLINE: Duration = Duration::from_secs(10);
/// Timeout of a whole request. A pack needs this long at about 30 kB/s.
const REQUEST_DEADLINE: Duration = Duration::from_secs(600);
/// Number of failed connections after which a server that has never answered counts as a wrong address.
const FIRST_ATTEMPTS: usize = 10;
/// The headers of Object Lock, without `x-amz-`. They are also the keys under which `object_store` lists their values.
pub const RETAINED_UNTIL: &str = "object-lock-retain-until-date";
pub const LEGAL_HOLD: &str = "object-lock-legal-hold";

#[derive(Clone, Debug)]
pub struct Connector {
    pub credential: Arc<AwsCredential>,
    pub region: String,
}

#[derive(Debug)]
struct Service {
    client: reqwest::Client,
    connector: Connector,
    has_answered: AtomicBool,
    failures: AtomicUsize,
}

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        let builder = http_client::http1_only(http_client::builder()).redirect(reqwest::redirect::Policy::none());
        let client = builder.connect_timeout(CONNECT_DEADLINE).timeout(REQUEST_DEADLINE).build();
        let client = client.map_err(|error| object_store::Error::Generic { store: "S3", source: error.into() })?;
        Ok(HttpClient::new(Service {
            client,
            connector: self.clone(),
            has_answered: AtomicBool::new(false),
            failures: AtomicUsize::new(0),
        }))
    }
}

#[async_trait::async_trait]
impl HttpService for Service {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if request.method() == http::Method::PUT {
            add_checksum(&mut request).await?;
            self.connector.sign_again(&mut request)?;
        }
        let request = reqwest::Request::try_from(request.map(reqwest::Body::wrap)).map_err(classify)?;
        let mut response: http::Response<reqwest::Body> =
            self.client.execute(request).await.map_err(|error| self.unanswered(error))?.into();
        self.has_answered.store(true, Ordering::Relaxed);
        self.connector.check_region(&response)?;
        show_object_lock(response.headers_mut());
        Ok(response.map(|body| HttpResponseBody::new(body.map_err(classify))))
    }
}

impl Service {
    fn unanswered(&self, error: reqwest::Error) -> HttpError {
        let failures = self.failures.fetch_add(1, Ordering::Relaxed) + 1;
        if failures >= FIRST_ATTEMPTS && !self.has_answered.load(Ordering::Relaxed) {
            return final_error(pinfold_common::error::root_cause(&error).to_string());
        }
        classify(error)
    }
}

/// Passes the headers of Object Lock on as metadata, because `object_store` drops all others.
fn show_object_lock(headers: &mut http::HeaderMap) {
    for key in [RETAINED_UNTIL, LEGAL_HOLD] {
        if let Some(value) = headers.get(format!("x-amz-{key}")).cloned()
            && let Ok(name) = http::HeaderName::try_from(format!("x-amz-meta-{key}"))
        {
            headers.insert(name, value);
        }
    }
}

/// An error after which `object_store` does not try again.
fn final_error(message: String) -> HttpError {
    HttpError::new(HttpErrorKind::Unknown, std::io::Error::other(message))
}

impl Connector {
    /// Amazon names the right region in a header, which `object_store` drops.
    fn check_region<B>(&self, response: &http::Response<B>) -> Result<(), HttpError> {
        let is_misdirected = response.status().is_redirection() || response.status() == http::StatusCode::BAD_REQUEST;
        match response.headers().get("x-amz-bucket-region").and_then(|region| region.to_str().ok()) {
            Some(region) if is_misdirected && region != self.region => {
                Err(final_error(format!("the bucket is not in {}; set AWS_REGION={region}", self.region)))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Amazon refuses a checksum that the signature does not cover.
    fn sign_again(&self, request: &mut HttpRequest) -> Result<(), HttpError> {
        let body_hash = request.headers().get("x-amz-content-sha256").and_then(|hash| hex::decode(hash).ok());
        request.headers_mut().remove(http::header::AUTHORIZATION);
        let authorizer =
            AwsAuthorizer::new(&self.credential, "s3", &self.region).with_sign_payload(body_hash.is_some());
        authorizer
            .try_authorize(request, body_hash.as_deref())
            .map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))
    }
}

/// A bucket with Object Lock refuses an upload without a checksum. `Content-MD5` is the one that every server knows.
async fn add_checksum(request: &mut HttpRequest) -> Result<(), HttpError> {
    let mut body = request.body().clone();
    let mut hash = Md5::new();
    while let Some(frame) = body.frame().await {
        if let Some(data) = frame?.data_ref() {
            hash.update(data);
        }
    }
    let checksum = http::HeaderValue::try_from(STANDARD.encode(hash.finalize()));
    request
        .headers_mut()
        .insert("content-md5", checksum.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?);
    Ok(())
}

/// The kind decides whether `object_store` tries again.
fn classify(error: reqwest::Error) -> HttpError {
    let kind = if error.is_connect() {
        HttpErrorKind::Connect
    } else if error.is_timeout() {
        HttpErrorKind::Timeout
    } else {
        HttpErrorKind::Interrupted
    };
    HttpError::new(kind, std::io::Error::other(pinfold_common::error::root_cause(&error).to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_upload_has_a_signed_checksum() {
        let credential = AwsCredential { key_id: "id".to_owned(), secret_key: "key".to_owned(), token: None };
        let connector = Connector { credential: Arc::new(credential), region: "us-east-1".to_owned() };
        let body = object_store::PutPayload::from_iter([bytes::Bytes::from("a"), bytes::Bytes::from("bc")]);
        let mut request = http::Request::put("http://localhost/bucket/file").body(body.into()).unwrap();
        add_checksum(&mut request).await.unwrap();
        connector.sign_again(&mut request).unwrap();
        // The hash of "abc" in RFC 1321.
        assert_eq!(request.headers()["content-md5"], "kAFQmDzST7DWlj99KOF/cg==");
        assert!(request.headers()["authorization"].to_str().unwrap().contains("SignedHeaders=content-md5;host;"));
    }
}
