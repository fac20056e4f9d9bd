//! The OpenAPI description of the REST API. A test compares it with the table of routes.

use http::StatusCode;

use super::respond::{self, Answer};

const DESCRIPTION: &str = include_str!("openapi.json");

pub fn document() -> Answer {
    respond::document(StatusCode::OK, DESCRIPTION)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::description::{Route, assert_complete};
    use crate::api::rest::routes::ROUTES;

    // guarantees: N4
    #[test]
    fn every_route_is_described_with_its_parameters_and_its_role() {
        let routes = ROUTES.iter().map(|entry| Route {
            method: entry.method.clone(),
            pattern: entry.pattern,
            permission: entry.permission,
            parameters: entry.parameters.concat(),
        });
        assert_complete(DESCRIPTION, &routes.collect::<Vec<Route>>());
    }
}
