//! CORS headers. They tell browsers which web pages may read responses. [`BrowserPolicy`](super::BrowserPolicy) decides
//! which pages may make changes.

use std::str::FromStr;
use std::time::Duration;

use http::header::{ACCEPT, ACCESS_CONTROL_REQUEST_METHOD, CONTENT_TYPE};
use http::{HeaderName, HeaderValue, Method, Request};
use pinfold_common::config::File;
use pinfold_common::{Error, Result};
use tower_http::cors::{AllowHeaders, AllowMethods, AllowOrigin, CorsLayer, ExposeHeaders};

use super::browser::{matches_origin, names_a_host};

/// A value of `cors_allowed_origins` that has no effect.
const ANY_ORIGIN: &str = "*";
const X_REQUESTED_WITH: HeaderName = HeaderName::from_static("x-requested-with");

#[derive(Clone, Debug, Default)]
pub struct Cors {
    /// `cors_allowed_origins`: origins and patterns with a `*`.
    pub origins: Vec<String>,
    pub layer: CorsLayer,
}

impl Cors {
    pub fn from_file(file: &File, section: &str) -> Result<Cors> {
        let key = |name: &str| format!("{section}.cors_{name}");
        let mut origins = file.strings(&key("allowed_origins"))?;
        // Ignore `*`, because IPFS Cluster writes it to every new configuration. It does not mean that the operator
        // trusts all origins.
        origins.retain(|origin| origin != ANY_ORIGIN);
        // Allow credentials only if each origin names a host. Otherwise, any web page could read responses with the
        // password that the browser has stored.
        let allows_credentials =
            file.bool(&key("allow_credentials"))? && origins.iter().all(|origin| names_a_host(origin));
        let layer = CorsLayer::new()
            .allow_methods(allowed_methods(file, &key("allowed_methods"))?)
            .allow_headers(allowed_headers(file, &key("allowed_headers"))?)
            .expose_headers(exposed_headers(file, &key("exposed_headers"))?)
            .allow_credentials(allows_credentials);
        let layer = match file.duration(&key("max_age"))? {
            Duration::ZERO => layer,
            max_age => layer.max_age(max_age),
        };
        let patterns = origins.clone();
        let layer = layer.allow_origin(AllowOrigin::predicate(move |origin: &HeaderValue, _| {
            origin.to_str().is_ok_and(|origin| patterns.iter().any(|pattern| matches_origin(pattern, origin)))
        }));
        Ok(Cors { origins, layer })
    }

    /// Whether the request is a CORS preflight request.
    pub fn is_preflight<B>(request: &Request<B>) -> bool {
        request.method() == Method::OPTIONS && request.headers().contains_key(ACCESS_CONTROL_REQUEST_METHOD)
    }
}

fn allowed_methods(file: &File, key: &str) -> Result<AllowMethods> {
    if file.strings(key)?.iter().any(|name| name == "*") {
        return Ok(AllowMethods::mirror_request());
    }
    Ok(AllowMethods::list(parse::<Method>(file, key)?))
}

fn allowed_headers(file: &File, key: &str) -> Result<AllowHeaders> {
    let names = file.strings(key)?;
    if names.is_empty() {
        return Ok(AllowHeaders::list([ACCEPT, CONTENT_TYPE, X_REQUESTED_WITH]));
    }
    if names.iter().any(|name| name == "*") {
        return Ok(AllowHeaders::mirror_request());
    }
    Ok(AllowHeaders::list(parse::<HeaderName>(file, key)?))
}

fn exposed_headers(file: &File, key: &str) -> Result<ExposeHeaders> {
    let mut names = parse::<HeaderName>(file, key)?;
    // Add `Content-Type`, which web pages can read anyway, because `CorsLayer` panics if `*` is the only header name
    // and credentials are allowed.
    if names.iter().any(|name| name == "*") {
        names.push(CONTENT_TYPE);
    }
    Ok(ExposeHeaders::list(names))
}

fn parse<T: FromStr>(file: &File, key: &str) -> Result<Vec<T>> {
    let texts = file.strings(key)?;
    let parsed =
        texts.iter().map(|text| text.parse().map_err(|_| Error::invalid(format!("{key}: {text:?} is invalid"))));
    parsed.collect()
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http::Response;
    use serde_json::{Value, json};
    use tower::{Layer, ServiceExt, service_fn};

    use super::*;

    /// Returns the allowed origin from the response headers, and whether they allow credentials.
    async fn allowed(cors: &Cors, method: &str, origin: &str) -> Option<(String, bool)> {
        let service = service_fn(|_: Request<String>| async { Ok::<_, Infallible>(Response::new(String::new())) });
        let request = Request::builder().method(method).header("origin", origin);
        let request = request.header("access-control-request-method", "GET").body(String::new()).unwrap();
        let answer = cors.layer.layer(service).oneshot(request).await.unwrap();
        let header = answer.headers().get("access-control-allow-origin")?;
        Some((header.to_str().unwrap().to_owned(), answer.headers().contains_key("access-control-allow-credentials")))
    }

    #[tokio::test]
    async fn pages_read_answers_only_from_listed_origins() {
        let with_origins = |origins: Value| {
            let file = File::defaults().with("api.restapi.cors_allowed_origins", origins);
            Cors::from_file(&file, "api.restapi").unwrap()
        };
        let listed = with_origins(json!(["https://*.example.com", "http://app.test"]));
        let every_host = with_origins(json!(["https://*.example.com", "http://*"]));
        for method in ["GET", "OPTIONS"] {
            for closed in [Cors::from_file(&File::defaults(), "api.restapi").unwrap(), with_origins(json!(["*"]))] {
                assert_eq!(allowed(&closed, method, "http://a.test").await, None);
            }
            for origin in ["https://a.example.com", "http://app.test"] {
                assert_eq!(allowed(&listed, method, origin).await, Some((origin.to_owned(), true)));
                assert_eq!(allowed(&every_host, method, origin).await, Some((origin.to_owned(), false)));
            }
            assert_eq!(allowed(&listed, method, "https://example.com").await, None);
        }
    }

    #[tokio::test]
    async fn every_list_may_contain_a_star() {
        let defaults = File::defaults().with("api.restapi.cors_allowed_origins", json!(["http://app.test"]));
        let lists = ["cors_allowed_methods", "cors_allowed_headers", "cors_exposed_headers"];
        let file = lists.iter().fold(defaults, |file, list| file.with(&format!("api.restapi.{list}"), json!(["*"])));
        let cors = Cors::from_file(&file, "api.restapi").unwrap();
        for method in ["GET", "OPTIONS"] {
            assert_eq!(allowed(&cors, method, "http://app.test").await, Some(("http://app.test".to_owned(), true)));
        }
    }
}
