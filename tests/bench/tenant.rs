//! Measures the lists and searches of a tenant who has a few of very many pins.

use std::time::Instant;

use ctl::local::cluster::Cluster;
use pinfold_proto::api;
use pinfold_proto::types::Role;
use pinfold_test_http::Request;

use crate::report::{Report, median};
use crate::rest::{BenchError, fresh_cid};
use crate::search::wait_for_index;
use crate::users::{BASIC, add_user};

const PINS: u64 = 100;
const ROUNDS: usize = 21;
/// bob:bob-password
const TENANT: &str = "Basic Ym9iOmJvYi1wYXNzd29yZA==";

/// Afterwards, the cluster needs credentials.
pub async fn run(report: &mut Report, cluster: &Cluster) -> Result<(), BenchError> {
    report.section(&format!("A tenant with {PINS} pins"));
    let address = &cluster.peers[0].api;
    wait_for_index(address).await?;
    add_tenant(cluster).await?;
    let send = async |line: &str| {
        let reply = Request::line(line).header("Authorization", TENANT).send(address).await?;
        if reply.status >= 300 {
            return Err(BenchError::from(format!("{line}: {}", reply.text())));
        }
        Ok(())
    };
    for number in 0..PINS {
        send(&format!("POST /pins/{}?name=Photos-{number}&meta-team=3", fresh_cid((1 << 41) + number))).await?;
    }

    for (name, path) in [
        ("list", "/allocations"),
        ("status", "/pins"),
        ("newest", "/search"),
        ("name", "/search?name-contains=photos"),
        ("metadata", "/search?meta-team=3"),
        ("failed", "/search?status=error"),
        ("usage", "/usage"),
    ] {
        let mut times = Vec::new();
        for _ in 0..ROUNDS {
            let started = Instant::now();
            send(&format!("GET {path}")).await?;
            times.push(started.elapsed().as_secs_f64() * 1e3);
        }
        let time = median(times);
        report.figure(&format!("tenant.{name}"), &format!("GET {path}"), time, "ms");
    }
    Ok(())
}

async fn add_tenant(cluster: &Cluster) -> Result<(), BenchError> {
    add_user(cluster).await?;
    let user = api::AddUserRequest {
        name: "bob".to_owned(),
        password: "bob-password".to_owned(),
        role: Role::Tenant.into(),
        give_back: false,
    };
    let mut request = tonic::Request::new(user);
    request.metadata_mut().insert("authorization", BASIC.parse()?);
    api::accounts_client::AccountsClient::new(cluster.peers[0].channel()?).add_user(request).await?;
    Ok(())
}
