//! Measures accepted pins per second with and without authentication. Two clusters are measured in turns, so that
//! changes in the machine's speed affect both results.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use ctl::local::cluster::Cluster;
use pinfold_proto::api;
use pinfold_proto::types::Role;

use crate::clusters::start_with;
use crate::load::Http;
use crate::report::{Report, median};
use crate::rest::{BenchError, pin_over};

pub const CLIENTS: usize = 64;
const ROUNDS: usize = 5;
/// Minimum ratio of the rates with and without authentication.
const GOAL: f64 = 0.9;
/// ann:ann-password
pub const BASIC: &str = "Basic YW5uOmFubi1wYXNzd29yZA==";

pub async fn run(report: &mut Report, folder: &Path, seconds: u64) -> Result<(), BenchError> {
    report.section(&format!("Users: POST /pins/{{cid}}, 1 peer, {CLIENTS} clients"));
    let open = start_with(folder.join("open"), 1, Vec::new()).await?;
    let closed = start_with(folder.join("closed"), 1, Vec::new()).await?;
    let token = add_user(&closed).await?;
    let counter = Arc::new(AtomicU64::new(rand::random::<u32>().into()));
    let mut rates = [Vec::new(), Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        for (at, (cluster, authorization)) in
            [(&open, None), (&closed, Some(BASIC.to_owned())), (&closed, Some(format!("Bearer {token}")))]
                .into_iter()
                .enumerate()
        {
            rates[at].push(accepted_pins(cluster, authorization, seconds, &counter).await);
        }
    }
    let [without, password, token] = rates.map(median);
    report.figure("users.none", "without authentication", without, "pins/s");
    for (name, what, rate) in [("users.password", "with a password", password), ("users.token", "with a token", token)]
    {
        report.figure(name, what, rate, "pins/s");
        let ratio = rate / without;
        report.goal(
            &format!("at least {GOAL} x the rate without authentication"),
            ratio >= GOAL,
            &format!("{ratio:.3}"),
        );
    }
    open.stop().await;
    closed.stop().await;
    Ok(())
}

/// Adds a user with a token, and returns the token.
pub async fn add_user(cluster: &Cluster) -> Result<String, BenchError> {
    let mut accounts = api::accounts_client::AccountsClient::new(cluster.peers[0].channel()?);
    let (name, password) = ("ann".to_owned(), "ann-password".to_owned());
    accounts.add_user(api::AddUserRequest { name, password, ..api::AddUserRequest::default() }).await?;
    let mut request =
        tonic::Request::new(api::CreateTokenRequest { role: Role::Pin.into(), ..api::CreateTokenRequest::default() });
    request.metadata_mut().insert("authorization", BASIC.parse()?);
    Ok(accounts.create_token(request).await?.into_inner().secret)
}

/// Lets several clients pin new CIDs. Returns the number of accepted pins per second.
pub async fn accepted_pins(
    cluster: &Cluster,
    authorization: Option<String>,
    seconds: u64,
    counter: &Arc<AtomicU64>,
) -> f64 {
    let http = || Http::with_authorization(&cluster.peers[0].api, authorization.clone());
    let connections = (0..CLIENTS).map(|_| http()).collect();
    pin_over(connections, Duration::from_secs(seconds), counter).await.rate()
}
