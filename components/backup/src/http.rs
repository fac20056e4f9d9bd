//! Lets `object_store` use the HTTP client of Pinfold, with its certificate authorities and proxy settings.

use std::time::Duration;

use http_body_util::BodyExt as _;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use pinfold_common::http_client;

const CONNECT_DEADLINE: Duration = Duration::from_secs(10);
/// Timeout of a whole request. A pack needs this long at about 30 kB/s.
const REQUEST_DEADLINE: Duration = Duration::from_secs(600);

#[derive(Debug)]
pub struct Connector;

#[derive(Debug)]
struct Service(reqwest::Client);

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        let builder = http_client::builder().http1_only().redirect(reqwest::redirect::Policy::none());
        let client = builder.connect_timeout(CONNECT_DEADLINE).timeout(REQUEST_DEADLINE).build();
        let client = client.map_err(|error| object_store::Error::Generic { store: "S3", source: error.into() })?;
        Ok(HttpClient::new(Service(client)))
    }
}

#[async_trait::async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let request = reqwest::Request::try_from(request.map(reqwest::Body::wrap)).map_err(classify)?;
        let response: http::Response<reqwest::Body> = self.0.execute(request).await.map_err(classify)?.into();
        Ok(response.map(|body| HttpResponseBody::new(body.map_err(classify))))
    }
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
