//! Obtains a certificate: orders it, proves control over each domain with the challenge TLS-ALPN-01 (RFC 8737), and
//! downloads it.

use std::path::Path;
use std::time::Duration;

use instant_acme::{
    Account, AccountBuilder, AccountCredentials, AuthorizationStatus, Authorizations, CertificateIdentifier,
    ChallengeType, Identifier, NewAccount, NewOrder, Order, OrderStatus, RetryPolicy,
};
use pinfold_common::files::{PRIVATE, write_atomically};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use tokio::time::{Instant, sleep};

use super::answering::Answering;
use super::failure::{Failure, Kind};
use super::http_client::AcmeClient;
use crate::acme_config::AcmeConfig;
use crate::cluster::Cluster;

/// Maximum time for the certificate authority to check a domain. Peers keep a challenge for longer.
const CHECK_DEADLINE: Duration = Duration::from_secs(120);
const CHECK_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time for the certificate authority to process an order.
const PROCESSING: RetryPolicy = RetryPolicy::new().timeout(Duration::from_secs(120));
/// Maximum number of orders in one attempt. The library gives an order up after three rejected nonces in a row.
const MAX_ORDERS: usize = 4;

/// Obtains a certificate. Returns the private key and the certificate chain in PEM format.
pub async fn obtain(config: &AcmeConfig, cluster: &Cluster) -> Result<String, Failure> {
    with_repeats(&config.files.account(), || order(config, cluster)).await
}

/// Repeats an order at once if its failure says nothing about the domains.
async fn with_repeats<F>(account_file: &Path, mut order: impl FnMut() -> F) -> Result<String, Failure>
where
    F: Future<Output = Result<String, Failure>>,
{
    for _ in 1..MAX_ORDERS {
        match order().await {
            Err(failure) if failure.kind == Kind::StaleNonce => {}
            // If the certificate authority has been reinstalled, it does not know the old account. The next order
            // creates a new account.
            Err(failure) if failure.kind == Kind::UnknownAccount && std::fs::remove_file(account_file).is_ok() => {}
            result => return result,
        }
    }
    order().await
}

async fn order(config: &AcmeConfig, cluster: &Cluster) -> Result<String, Failure> {
    let failed = |error: instant_acme::Error| Failure::of(&error, &config.directory);
    let account = account(config).await?;
    let mut order = new_order(&account, config).await.map_err(failed)?;
    for index in 0..order.state().authorizations.len() {
        prove_control(&mut order, index, config, cluster).await?;
    }
    if order.poll_ready(&PROCESSING).await.map_err(failed)? != OrderStatus::Ready {
        return Err(Failure::unusable());
    }
    let key = order.finalize().await.map_err(failed)?;
    let certificates = order.poll_certificate(&PROCESSING).await.map_err(failed)?;
    Ok(format!("{key}{certificates}"))
}

/// Names the certificate that the new one replaces, because Let's Encrypt exempts advised renewals from its limits.
async fn new_order(account: &Account, config: &AcmeConfig) -> Result<Order, instant_acme::Error> {
    let names: Vec<Identifier> = config.domains.iter().cloned().map(Identifier::Dns).collect();
    // An authority refuses this for a certificate of another account, and for one that has been replaced before.
    if let Some(old) = stored_identifier(config)
        && let Ok(order) = account.new_order(&NewOrder::new(&names).replaces(old)).await
    {
        return Ok(order);
    }
    account.new_order(&NewOrder::new(&names)).await
}

/// The name by which the authority knows the stored certificate.
pub fn stored_identifier(config: &AcmeConfig) -> Option<CertificateIdentifier<'static>> {
    let certificate = CertificateDer::from_pem_file(config.files.certificate()).ok()?;
    CertificateIdentifier::try_from(&certificate).ok()
}

fn account_builder(config: &AcmeConfig) -> Result<AccountBuilder, Failure> {
    let client = AcmeClient::new(config.ca_file.as_deref());
    let client = client.map_err(|cause| Failure::unreachable(&config.directory, &cause))?;
    Ok(Account::builder_with_http(Box::new(client)))
}

pub async fn existing_account(config: &AcmeConfig) -> Result<Option<Account>, Failure> {
    let Some(credentials) = stored_account(&config.files.account()) else { return Ok(None) };
    let opened = account_builder(config)?.from_credentials(credentials).await;
    opened.map(Some).map_err(|error| Failure::of(&error, &config.directory))
}

/// Opens the account of this peer, or creates it.
async fn account(config: &AcmeConfig) -> Result<Account, Failure> {
    if let Some(account) = existing_account(config).await? {
        return Ok(account);
    }
    let failed = |error: instant_acme::Error| Failure::of(&error, &config.directory);
    let builder = account_builder(config)?;
    let path = config.files.account();
    let contact = config.email.as_ref().map(|email| format!("mailto:{email}"));
    let contact: Vec<&str> = contact.iter().map(String::as_str).collect();
    let new = NewAccount { contact: &contact, terms_of_service_agreed: true, only_return_existing: false };
    let (account, credentials) = builder.create(&new, config.directory.clone(), None).await.map_err(failed)?;
    let unwritable = |error: std::io::Error| Failure::unwritable(config.files.folder(), &error);
    let text = serde_json::to_vec(&credentials).map_err(|error| unwritable(error.into()))?;
    write_atomically(&path, &text, PRIVATE).map_err(unwritable)?;
    Ok(account)
}

/// Reads the account of this peer. Returns `None` if the file is missing or damaged. The caller then creates a new
/// account.
fn stored_account(path: &Path) -> Option<AccountCredentials> {
    serde_json::from_slice(&std::fs::read(path).ok()?).ok()
}

/// Lets the certificate authority check one domain, unless the result of a recent check is still valid.
async fn prove_control(order: &mut Order, index: usize, config: &AcmeConfig, cluster: &Cluster) -> Result<(), Failure> {
    let failed = |error: instant_acme::Error| Failure::of(&error, &config.directory);
    let mut all = order.authorizations();
    skip(&mut all, index).await;
    let Some(found) = all.next().await else { return Ok(()) };
    let mut authorization = found.map_err(failed)?;
    if authorization.status == AuthorizationStatus::Valid {
        return Ok(());
    }
    let domain = authorization.identifier().to_string();
    let mut challenge =
        authorization.challenge(ChallengeType::TlsAlpn01).ok_or_else(|| Failure::no_challenge(&domain))?;

    let answering = Answering { cluster, challenges: config.files.challenges(), domain };
    let digest = challenge.key_authorization().digest().as_ref().to_vec();
    answering.begin(&digest).await.map_err(|error| Failure::unwritable(config.files.folder(), &error))?;
    let checked = match challenge.set_ready().await {
        Ok(()) => wait_for_check(order, index, config).await,
        Err(error) => Err(failed(error)),
    };
    answering.end().await;
    checked
}

async fn wait_for_check(order: &mut Order, index: usize, config: &AcmeConfig) -> Result<(), Failure> {
    let failed = |error: instant_acme::Error| Failure::of(&error, &config.directory);
    let deadline = Instant::now() + CHECK_DEADLINE;
    loop {
        let mut all = order.authorizations();
        skip(&mut all, index).await;
        let Some(found) = all.next().await else { return Ok(()) };
        let mut authorization = found.map_err(failed)?;
        let state = authorization.refresh().await.map_err(failed)?;
        match state.status {
            AuthorizationStatus::Valid => return Ok(()),
            AuthorizationStatus::Pending if Instant::now() < deadline => {}
            AuthorizationStatus::Pending => return Err(Failure::too_slow(CHECK_DEADLINE)),
            AuthorizationStatus::Invalid
            | AuthorizationStatus::Revoked
            | AuthorizationStatus::Expired
            | AuthorizationStatus::Deactivated => {
                let domain = state.identifier().to_string();
                let problem = state.challenges.iter().find_map(|challenge| challenge.error.as_ref());
                return Err(match problem {
                    Some(problem) => Failure::of_problem(problem, Some(&domain)),
                    None => Failure::unusable(),
                });
            }
        }
        sleep(CHECK_POLL_INTERVAL).await;
    }
}

/// Skips the first `count` authorizations, which are already in memory. The library cannot select an authorization
/// directly.
async fn skip(all: &mut Authorizations<'_>, count: usize) {
    for _ in 0..count {
        all.next().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_order_is_repeated_after_rejected_nonces_but_not_after_a_refusal() {
        for (kind, failures, expected) in
            [("badNonce", 2, (true, 3)), ("badNonce", 99, (false, MAX_ORDERS)), ("rateLimited", 1, (false, 1))]
        {
            let problem = serde_json::json!({"type": format!("urn:ietf:params:acme:error:{kind}")});
            let failure = Failure::of_problem(&serde_json::from_value(problem).unwrap(), None);
            let mut orders = 0;
            let result = with_repeats(Path::new(""), || {
                orders += 1;
                std::future::ready(if orders <= failures { Err(failure.clone()) } else { Ok(String::new()) })
            });
            assert_eq!((result.await.is_ok(), orders), expected, "{kind}");
        }
    }
}
