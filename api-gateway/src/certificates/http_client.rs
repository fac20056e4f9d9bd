//! HTTP client for the ACME library, which obtains certificates.

use std::convert::Infallible;
use std::path::Path;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Limited};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use pinfold_common::{http_client, text};
use reqwest::Client;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;

const DEADLINE: Duration = Duration::from_secs(30);
const MAX_ANSWER_BYTES: usize = 1024 * 1024;

pub struct AcmeClient(Client);

impl AcmeClient {
    /// Creates a client that trusts the public certificate authorities and those in `ca_file`.
    pub fn new(ca_file: Option<&Path>) -> Result<AcmeClient, String> {
        let mut authorities = http_client::authorities();
        if let Some(path) = ca_file {
            let unusable = |error: &dyn std::fmt::Display| format!("read {}: {error}", path.display());
            let pem = text::read_to_string(path).map_err(|error| unusable(&error))?;
            for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()) {
                authorities.add(certificate.map_err(|error| unusable(&error))?).map_err(|error| unusable(&error))?;
            }
        }
        let builder = http_client::trusting(http_client::builder().timeout(DEADLINE), authorities);
        builder.build().map(AcmeClient).map_err(|error| error.to_string())
    }
}

impl HttpClient for AcmeClient {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let client = self.0.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let body = body.collect().await.unwrap_or_else(|never: Infallible| match never {}).to_bytes();
            let request = reqwest::Request::try_from(Request::from_parts(head, body)).map_err(other)?;
            let answer = Response::from(client.execute(request).await.map_err(other)?);
            let (parts, body) = answer.into_parts();
            let body = Limited::new(body, MAX_ANSWER_BYTES).collect().await.map_err(Error::Other)?.to_bytes();
            Ok(BytesResponse { parts, body: Box::new(body) })
        })
    }
}

fn other(error: reqwest::Error) -> Error {
    Error::Other(Box::new(error))
}
