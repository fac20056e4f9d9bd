//! Targets in S3: their names, the settings in the environment, and the errors of their servers.

use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AwsCredential};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{BackoffConfig, ObjectStore, RetryConfig};
use pinfold_common::ids::shorten;
use pinfold_common::{Error, Result};
use reqwest::Url;

const SCHEME: &str = "s3://";
/// A request that keeps failing is given up after this time.
const RETRY_TIME: Duration = Duration::from_secs(60);
/// Longest pause between two attempts.
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// The parts of `s3://<bucket>/<prefix>`.
pub struct Address<'a> {
    bucket: &'a str,
    prefix: &'a str,
}

pub struct Connection {
    pub store: Arc<dyn ObjectStore>,
    /// The place that 0.3.0 used for this name, if it is another one. It escaped some characters in a prefix.
    pub escaped_store: Option<Arc<dyn ObjectStore>>,
    /// Texts that must not appear in errors.
    pub secrets: Vec<String>,
}

impl Address<'_> {
    pub fn parse(text: &str) -> Result<Address<'_>> {
        let rest = text.strip_prefix(SCHEME).unwrap_or_default();
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_bucket = is_word(bucket);
        if text.contains('?') || (text.contains('@') && !is_bucket) {
            return Err(Error::invalid(
                "the target must not contain credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            ));
        }
        // Ceph writes the bucket of a tenant as `tenant:bucket`.
        if !bucket.split(':').all(is_word) {
            return Err(Error::invalid(format!(
                "{:?} is neither a folder nor s3://<bucket>/<prefix>; AWS_ENDPOINT_URL names the server",
                shorten(text)
            )));
        }
        Ok(Address { bucket, prefix })
    }

    /// The settings come only from the environment, so that the secrets are in no file of a peer.
    pub fn connect(&self, environment: impl Fn(&str) -> Option<String>) -> Result<Connection> {
        let variable = |names: &[&str]| first_variable(&environment, names);
        let (Some(id), Some(key)) = (variable(&["AWS_ACCESS_KEY_ID"])?, variable(&["AWS_SECRET_ACCESS_KEY"])?) else {
            return Err(Error::invalid(
                "a target in S3 needs the variables AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            ));
        };
        let region = variable(&["AWS_REGION", "AWS_DEFAULT_REGION"])?.unwrap_or_else(|| "us-east-1".to_owned());
        let endpoint = variable(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"])?;
        // At Amazon, the region is part of the host name.
        if endpoint.is_none() && !is_word(&region) {
            return Err(Error::invalid("AWS_REGION must be like eu-central-1"));
        }
        let style = variable(&["AWS_VIRTUAL_HOSTED_STYLE_REQUEST"])?.unwrap_or_default().to_lowercase();
        let is_virtual_hosted = matches!(style.as_str(), "true" | "1" | "yes" | "on");

        let token = variable(&["AWS_SESSION_TOKEN"])?;
        let secrets = [id.clone(), key.clone()].into_iter().chain(token.clone()).collect();
        let credential = Arc::new(AwsCredential { key_id: id, secret_key: key, token });
        let mut builder = AmazonS3Builder::new()
            .with_http_connector(crate::http::Connector { credential: credential.clone(), region: region.clone() })
            .with_retry(RetryConfig {
                retry_timeout: RETRY_TIME,
                max_retries: usize::MAX,
                backoff: BackoffConfig { max_backoff: MAX_PAUSE, ..BackoffConfig::default() },
            })
            .with_bucket_name(self.bucket)
            .with_disable_bulk_delete(true)
            .with_virtual_hosted_style_request(is_virtual_hosted)
            .with_access_key_id(&credential.key_id)
            .with_secret_access_key(&credential.secret_key)
            .with_region(region);
        if let Some(token) = &credential.token {
            builder = builder.with_token(token);
        }
        if is_virtual_hosted && !is_word(self.bucket) {
            return Err(Error::invalid(format!("the bucket {} cannot be part of a host name", self.bucket)));
        }
        if let Some(endpoint) = endpoint {
            let mut url = parse_endpoint(&endpoint)?;
            if is_virtual_hosted {
                self.put_bucket_into_host(&mut url)?;
            }
            builder = builder.with_endpoint(url.as_str().trim_end_matches('/')).with_allow_http(true);
        }

        let bucket = builder.build().map_err(|error| Error::invalid(format!("bucket {}: {error}", self.bucket)))?;
        let below = |prefix: Path| -> Arc<dyn ObjectStore> { Arc::new(PrefixStore::new(bucket.clone(), prefix)) };
        let escaped = Path::from(self.prefix);
        // A prefix such as `a//b` or `a/..` cannot be used as it is.
        let typed = Path::parse(self.prefix).unwrap_or_else(|_| escaped.clone());
        let escaped_store = if escaped == typed { None } else { Some(below(escaped)) };
        Ok(Connection { store: below(typed), escaped_store, secrets })
    }

    /// The host may begin with the bucket already.
    fn put_bucket_into_host(&self, url: &mut Url) -> Result<()> {
        let Some(domain) = url.domain() else {
            return Err(Error::invalid("with AWS_VIRTUAL_HOSTED_STYLE_REQUEST, AWS_ENDPOINT_URL needs a host name"));
        };
        let prefix = format!("{}.", self.bucket);
        if domain.starts_with(&prefix) {
            return Ok(());
        }
        let host = prefix + domain;
        url.set_host(Some(&host)).map_err(|error| Error::invalid(format!("{host} is no host name: {error}")))
    }
}

/// Whether a text can be part of a host name or a path without escaping.
fn is_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

/// Returns the first of these variables that has a value. A value from a file often ends in a line end.
fn first_variable(environment: impl Fn(&str) -> Option<String>, names: &[&str]) -> Result<Option<String>> {
    for name in names {
        let value = environment(name).unwrap_or_default();
        let value = value.trim_start_matches('\u{feff}').trim_matches(['\r', '\n']);
        // A secret key may have any other character, because it is never sent.
        let value = if *name == "AWS_SECRET_ACCESS_KEY" { value } else { value.trim() };
        if value.contains(char::is_control) {
            return Err(Error::invalid(format!("{name} contains a line end or another control character")));
        }
        if !value.is_empty() {
            return Ok(Some(value.to_owned()));
        }
    }
    Ok(None)
}

fn parse_endpoint(text: &str) -> Result<Url> {
    let is_usable = |url: &Url| {
        matches!(url.scheme(), "http" | "https")
            && url.username().is_empty()
            && url.as_str().parse::<http::Uri>().is_ok()
    };
    let url = Url::parse(text).ok().filter(is_usable);
    url.ok_or_else(|| Error::invalid("AWS_ENDPOINT_URL must be like https://s3.example.org, without credentials"))
}

pub fn is_archived(error: &object_store::Error) -> bool {
    error.to_string().contains("<Code>InvalidObjectState</Code>")
}

pub fn is_busy(error: &object_store::Error) -> bool {
    let text = error.to_string();
    text.contains("503 Service Unavailable") || text.contains("429 Too Many Requests")
}

/// Replaces an error that ends in the XML document of a server by the sentence in that document.
pub fn explain(error: &str) -> String {
    let element = |name: &str| {
        let (_, rest) = error.split_once(&format!("<{name}>"))?;
        let (text, _) = rest.split_once(&format!("</{name}>"))?;
        let entities =
            [("&quot;", "\""), ("&apos;", "'"), ("&#39;", "'"), ("&lt;", "<"), ("&gt;", ">"), ("&amp;", "&")];
        Some(entities.iter().fold(text.trim().to_owned(), |text, (entity, plain)| text.replace(entity, plain)))
    };
    if let Some(region) = element("Region").filter(|_| error.contains("AuthorizationHeaderMalformed")) {
        return format!("the bucket is in another region; set AWS_REGION={region}");
    }
    match (element("Code"), element("Message")) {
        (Some(code), Some(message)) if !message.is_empty() => format!("the server answers: {message} ({code})"),
        (Some(code), _) => format!("the server answers: {code}"),
        (None, _) => error.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connect(target: &str, name: &str, value: &str) -> Result<Connection> {
        let variables = [(name, value), ("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "key")];
        let environment =
            |wanted: &str| variables.iter().find(|(name, _)| *name == wanted).map(|(_, value)| (*value).to_owned());
        Address::parse(target)?.connect(environment)
    }

    #[test]
    fn a_line_end_after_a_variable_is_ignored_and_one_inside_is_refused() {
        assert_eq!(connect("s3://bucket", "AWS_ACCESS_KEY_ID", "tester\r\n").unwrap().secrets, ["tester", "key"]);
        assert_eq!(connect("s3://bucket", "AWS_SECRET_ACCESS_KEY", "secret\n").unwrap().secrets, ["id", "secret"]);
        for name in ["AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN", "AWS_REGION", "AWS_ENDPOINT_URL"] {
            let refused = connect("s3://bucket", name, "two\nlines").err().unwrap();
            assert!(refused.message.starts_with(name) && !refused.message.contains("two"), "{refused}");
        }
    }

    #[test]
    fn a_name_that_is_no_bucket_is_refused_without_its_secrets() {
        for target in ["s3://", "s3://my backups/a", "s3://bücket", "https://example.org/bucket"] {
            assert!(Address::parse(target).err().unwrap().message.contains("s3://<bucket>/<prefix>"), "{target}");
        }
        for target in ["s3://id:hunter2@bucket", "s3://id:hunter2/x@bucket", "s3://bucket?key=hunter2"] {
            let refused = Address::parse(target).err().unwrap().message;
            assert!(refused.contains("credentials") && !refused.contains("hunter2"), "{refused}");
        }
        for target in ["s3://Old_Bucket.1", "s3://tenant:bucket/x", "s3://bucket/ann@example.org"] {
            assert!(Address::parse(target).is_ok(), "{target}");
        }
    }

    #[test]
    fn the_bucket_comes_into_the_host_name_once() {
        for endpoint in ["https://s3.example.org/", "https://bucket.s3.example.org/"] {
            let mut url = Url::parse(endpoint).unwrap();
            Address::parse("s3://bucket/x").unwrap().put_bucket_into_host(&mut url).unwrap();
            assert_eq!(url.as_str(), "https://bucket.s3.example.org/");
        }
    }

    #[test]
    fn an_error_of_a_server_becomes_a_sentence() {
        let error = "Generic S3 error: 404 Not Found: <?xml version=\"1.0\"?>\n<Error><Code>NoSuchBucket</Code>\
                     <Message>Bucket &apos;a&apos; does not exist</Message><RequestId>1</RequestId></Error>";
        assert_eq!(explain(error), "the server answers: Bucket 'a' does not exist (NoSuchBucket)");
        assert_eq!(explain("connection refused"), "connection refused");
    }
}
