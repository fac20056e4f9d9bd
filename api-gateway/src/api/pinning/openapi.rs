//! The OpenAPI description of the Pinning Service API. A test compares it with the table of routes.

use axum::body::Body;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Response, StatusCode};

use super::output;

const DESCRIPTION: &str = include_str!("openapi.json");

pub fn document() -> Response<Body> {
    let mut answer = output::empty(StatusCode::OK);
    *answer.body_mut() = Body::from(DESCRIPTION);
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    answer
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::description::{Route, assert_complete};
    use crate::api::pinning::routes::ROUTES;

    // guarantees: N4
    #[test]
    fn every_route_is_described_with_its_parameters_and_its_role() {
        let routes = ROUTES.iter().map(|entry| Route {
            method: entry.method.clone(),
            pattern: entry.pattern,
            permission: entry.permission,
            parameters: entry.parameters.to_vec(),
        });
        assert_complete(DESCRIPTION, &routes.collect::<Vec<Route>>());
    }
}
