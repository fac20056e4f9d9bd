//! Asks the peer's delegated routers and the DHT whether other IPFS nodes can find content.

use std::fmt::Write as _;

use pinfold_common::{Code, Error};
use pinfold_proto::{api, types};
use serde::Serialize;

use crate::client::Client;
use crate::output::{self, count, one_line};

/// The answers of the delegated routers. Empty if the configuration of the peer lists no routers.
#[derive(Debug, Default, Serialize)]
#[serde(transparent)]
pub struct Outside(Vec<Router>);

#[derive(Debug, Serialize)]
struct Router {
    router: String,
    /// Number of providers that the router knows.
    providers: u64,
    /// Number of providers that can be reached over HTTP.
    over_http: u64,
    /// The error, if the router did not answer or its answer is incomplete.
    error: String,
}

impl Outside {
    /// Asks the routers. A failure is not fatal, because the rest of the explanation is useful without them.
    pub async fn ask(client: &Client, cid: Vec<u8>) -> Outside {
        match client.content().find_providers(api::FindProvidersRequest { cid }).await {
            Ok(reply) => Outside::from(reply.into_inner()),
            // Tenants may not ask.
            Err(status) if status.code() == tonic::Code::PermissionDenied => Outside::default(),
            // Routers must not learn of private content.
            Err(status) if Error::from(status.clone()).code == Code::Rejected => Outside::default(),
            Err(status) => {
                output::note(format_args!(
                    "cannot find out whether other IPFS nodes provide the content: {}",
                    status.message()
                ));
                Outside::default()
            }
        }
    }

    pub fn text(&self) -> String {
        let is_known = self.0.iter().any(|router| router.providers > 0);
        let is_certain = self.0.iter().all(|router| router.error.is_empty());
        let summary = match (self.0.is_empty(), is_known, is_certain) {
            (true, ..) => return String::new(),
            (false, true, _) => "Other IPFS nodes can find the content:",
            (false, false, true) => "Other IPFS nodes cannot find the content:",
            (false, false, false) => "It is unknown whether other IPFS nodes can find the content:",
        };
        let mut text = format!("\n{summary}\n");
        for router in &self.0 {
            let _ = match (router.providers, router.error.as_str()) {
                (0, "") => writeln!(text, "  {} knows no provider", router.router),
                (0, error) => writeln!(text, "  {}: {}", router.router, one_line(error)),
                (providers, _) if router.router == "DHT" => {
                    writeln!(text, "  DHT knows {}", count(providers, "provider"))
                }
                (providers, _) => {
                    let providers = count(providers, "provider");
                    writeln!(text, "  {} knows {providers}, {} over HTTP", router.router, router.over_http)
                }
            };
        }
        text
    }
}

impl From<types::Providers> for Outside {
    fn from(providers: types::Providers) -> Outside {
        let routers = providers.routers.into_iter().map(|answer| Router {
            router: answer.router,
            providers: answer.providers,
            over_http: answer.over_http,
            error: answer.error,
        });
        Outside(routers.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(answers: &[(u64, &str)]) -> String {
        let routers = answers.iter().map(|(providers, error)| types::RouterAnswer {
            router: "a.example".to_owned(),
            providers: *providers,
            over_http: 1,
            error: (*error).to_owned(),
        });
        Outside::from(types::Providers { routers: routers.collect(), nodes: Vec::new() }).text()
    }

    #[test]
    fn the_text_says_whether_and_where_the_content_is_known() {
        assert_eq!(text(&[]), "");
        let found = text(&[(0, "answered 500"), (2, "")]);
        assert!(found.contains("can find") && found.contains("a.example knows 2 providers, 1 over HTTP"), "{found}");
        assert!(text(&[(0, "")]).contains("cannot find") && text(&[(0, "")]).contains("knows no provider"));
        let unknown = text(&[(0, ""), (0, "answered 500")]);
        assert!(unknown.contains("unknown whether") && unknown.contains("a.example: answered 500"), "{unknown}");
    }
}
