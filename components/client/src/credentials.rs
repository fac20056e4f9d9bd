//! Logs in: adds a token or a password to each request.

use base64::Engine as _;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;

use crate::failure::{Failure, Outcome};

/// Who makes the requests. The default is nobody, which is enough for a cluster without users.
#[derive(Clone, Default)]
pub struct Credentials(Option<MetadataValue<Ascii>>);

impl Credentials {
    /// A token from `ctl token create`.
    pub fn token(token: &str) -> Outcome<Credentials> {
        Credentials::of_header(&format!("Bearer {token}"))
    }

    pub fn password(user: &str, password: &str) -> Outcome<Credentials> {
        let pair = base64::engine::general_purpose::STANDARD.encode(format!("{user}:{password}"));
        Credentials::of_header(&format!("Basic {pair}"))
    }

    pub fn is_anonymous(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn header(&self) -> Option<&[u8]> {
        self.0.as_ref().map(MetadataValue::as_encoded_bytes)
    }

    fn of_header(value: &str) -> Outcome<Credentials> {
        let value = value.parse().map_err(|error| Failure::local("reading the credentials", error))?;
        Ok(Credentials(Some(value)))
    }
}

impl Interceptor for Credentials {
    fn call(&mut self, mut request: tonic::Request<()>) -> Result<tonic::Request<()>, tonic::Status> {
        if let Some(value) = &self.0 {
            request.metadata_mut().insert("authorization", value.clone());
        }
        Ok(request)
    }
}
