//! Asks a Kubo daemon for the address of its IPFS gateway, which is part of its configuration.

use std::time::Duration;

use pinfold_common::address;
use serde::Deserialize;

use super::rpc::{Call, Rpc};

const DEADLINE: Duration = Duration::from_secs(2);

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ConfigAnswer {
    value: Addresses,
}

/// The setting in Kubo's configuration is one address or a list.
#[derive(Deserialize)]
#[serde(untagged)]
enum Addresses {
    One(String),
    List(Vec<String>),
    Unset(()),
}

/// Returns the URL of the first address. `None` if the gateway is off, or if the daemon does not answer.
pub async fn ask(rpc: &Rpc) -> Option<String> {
    match rpc.ask(Call::new("config").arg("Addresses.Gateway"), DEADLINE).await {
        Ok(ConfigAnswer { value }) => url(value),
        Err(error) => {
            tracing::debug!(%error, "cannot read the gateway's address from the configuration of the IPFS node");
            None
        }
    }
}

fn url(addresses: Addresses) -> Option<String> {
    let addresses = match addresses {
        Addresses::One(address) => vec![address],
        Addresses::List(list) => list,
        Addresses::Unset(()) => Vec::new(),
    };
    let host_port =
        |text: &String| address::parse_multiaddr(text).and_then(|address| address::host_port(&address)).ok();
    addresses.iter().find_map(host_port).map(|host_port| format!("http://{host_port}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_address_a_list_and_none_are_understood() {
        for (answer, expected) in [
            (r#""/ip4/127.0.0.1/tcp/8080""#, Some("http://127.0.0.1:8080")),
            (r#"["/unix/a", "/ip6/::/tcp/80"]"#, Some("http://[::]:80")),
            ("[]", None),
            (r#""""#, None),
            ("null", None),
        ] {
            let answer: ConfigAnswer = serde_json::from_str(&format!(r#"{{"Key": "k", "Value": {answer}}}"#)).unwrap();
            assert_eq!(url(answer.value).as_deref(), expected);
        }
    }
}
