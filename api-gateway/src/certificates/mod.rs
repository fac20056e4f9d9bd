//! Obtains and renews the certificate of the public ports, from a certificate authority such as Let's Encrypt. The
//! authority checks each domain by a TLS connection to port 443 of the domain. Any public port of any peer can answer.

mod answering;
mod failure;
mod hints;
mod http_client;
mod order;
mod schedule;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use pinfold_common::files::{PRIVATE, create_private_folder, write_atomically};
use pinfold_common::model::names::NamesView;
use pinfold_common::security::acme::{AcmeProblem, StoredCertificate};
use pinfold_common::shutdown::Shutdown;
use pinfold_common::time::Timestamp;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;

use failure::Failure;
use hints::Hints;

use crate::acme_config::AcmeConfig;
use crate::cluster::Cluster;

/// Read the system clock at least this often, because an operator may correct it at any time.
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// Maximum duration of one attempt to obtain a certificate.
const ATTEMPT_DEADLINE: Duration = Duration::from_secs(15 * 60);
/// Maximum time to wait until the public ports accept connections. The certificate authority connects to one of them.
const PORTS_DEADLINE: Duration = Duration::from_secs(60);
const PORTS_POLL_INTERVAL: Duration = Duration::from_millis(200);
const METRIC_INTERVAL: Duration = Duration::from_secs(60);

/// Keeps the certificate of the configured domains valid, and one for each domain of a name, until `shutdown`.
pub async fn keep_all_valid(config: AcmeConfig, cluster: Arc<Cluster>, mut names: NamesView, shutdown: Shutdown) {
    let turn = Arc::new(Mutex::new(()));
    let reporting = report_expiry_of_names(&config, names.clone());
    let of_names = async {
        let mut renewals: HashMap<String, AbortOnDropHandle<()>> = HashMap::new();
        while names.changed().await.is_ok() {
            let known = names.borrow().clone().unwrap_or_default();
            let domains: Vec<&String> =
                known.iter().flat_map(|name| &name.domains).filter(|domain| !config.domains.contains(domain)).collect();
            renewals.retain(|domain, _| domains.contains(&domain));
            remove_unused_certificates(&config, &domains);
            for domain in domains {
                renewals.entry(domain.clone()).or_insert_with(|| {
                    let own = AcmeConfig {
                        domains: vec![domain.clone()],
                        files: config.files.of_domain(domain),
                        ..config.clone()
                    };
                    AbortOnDropHandle::new(tokio::spawn(keep_valid(
                        own,
                        cluster.clone(),
                        turn.clone(),
                        shutdown.clone(),
                    )))
                });
            }
        }
    };
    tokio::join!(
        keep_valid(config.clone(), cluster.clone(), turn.clone(), shutdown.clone()),
        shutdown.race(of_names),
        shutdown.race(reporting)
    );
}

/// Publishes the earliest expiry among the certificates for the domains of names. A series for each domain would outlast
/// its name.
async fn report_expiry_of_names(config: &AcmeConfig, names: NamesView) {
    let gauge = metrics::gauge!("pinfold_gateway_certificate_expiry_timestamp_seconds", "section" => "names");
    loop {
        let known = names.borrow().clone().unwrap_or_default();
        let mut earliest = f64::INFINITY;
        for domain in known.iter().flat_map(|name| &name.domains).filter(|domain| !config.domains.contains(domain)) {
            if let Some(stored) = config.files.of_domain(domain).stored() {
                earliest = earliest.min(stored.valid_until as f64);
            }
        }
        gauge.set(earliest);
        sleep(METRIC_INTERVAL).await;
    }
}

/// Deletes the files of domains that no name has. Valid certificates stay, because a peer that catches up may not know
/// their names yet.
fn remove_unused_certificates(config: &AcmeConfig, used_domains: &[&String]) {
    for domain in config.files.domains().iter() {
        if used_domains.contains(&domain) {
            continue;
        }
        let files = config.files.of_domain(domain);
        if files.stored().is_none_or(|stored| stored.valid_until < Timestamp::now().seconds) {
            let _ = std::fs::remove_dir_all(files.folder());
        }
    }
}

/// Obtains and renews one certificate until `shutdown`. After a failure, the previous certificate stays in use. Attempts
/// take turns, because they share the account.
async fn keep_valid(config: AcmeConfig, cluster: Arc<Cluster>, turn: Arc<Mutex<()>>, shutdown: Shutdown) {
    let domains = config.domains.join(", ");
    let mut failures = 0;
    let mut hints = Hints::at_start();
    // A restart resets the pause between attempts, except for the minimum that the certificate authority requires.
    let mut problem = config.files.problem().filter(|problem| problem.domains == config.domains);
    loop {
        let stored = config.files.stored().filter(|stored| covers(stored, &config.domains));
        let now = Timestamp::now().seconds;
        let renewal = stored.as_ref().map(|stored| schedule::renewal(stored, hints.renewal));
        let due = schedule::next_attempt(renewal, problem.as_ref(), failures, now);
        if due > now {
            let valid_until = stored.as_ref().map(|stored| Timestamp::from_seconds(stored.valid_until).to_string());
            tracing::info!(domains, valid_until, "the next certificate is due at {}", Timestamp::from_seconds(due));
        }
        let attempted = async {
            wait_until_due(&config, &mut hints, stored.as_ref(), problem.as_ref(), failures).await;
            let _turn = turn.lock().await;
            attempt(&config, &cluster).await
        };
        match shutdown.race(attempted).await {
            None => return,
            Some(Ok(())) => {
                (failures, problem) = (0, None);
                hints = Hints::after_renewal();
                tracing::info!(domains, "obtained a certificate");
            }
            Some(Err(failure)) => {
                failures += 1;
                tracing::warn!(domains, failures, "{} {}", failure.what, failure.action);
                problem = Some(record(&config, failure));
            }
        }
    }
}

/// Waits until the next attempt is due.
async fn wait_until_due(
    config: &AcmeConfig,
    hints: &mut Hints,
    certificate: Option<&StoredCertificate>,
    problem: Option<&AcmeProblem>,
    failures: u32,
) {
    loop {
        hints.refresh(config).await;
        let now = Timestamp::now().seconds;
        let renewal = certificate.map(|certificate| schedule::renewal(certificate, hints.renewal));
        let due = schedule::next_attempt(renewal, problem, failures, now);
        let left = u64::try_from(due.saturating_sub(now)).unwrap_or_default();
        if left == 0 {
            return;
        }
        let next_check = Instant::now() + Duration::from_secs(left).min(CHECK_INTERVAL);
        sleep_until(next_check.min(hints.next_question)).await;
    }
}

fn covers(certificate: &StoredCertificate, domains: &[String]) -> bool {
    domains.iter().all(|domain| certificate.domains.contains(domain))
}

async fn attempt(config: &AcmeConfig, cluster: &Cluster) -> Result<(), Failure> {
    let unwritable = |error: io::Error| Failure::unwritable(config.files.folder(), &error);
    create_private_folder(config.files.folder()).map_err(unwritable)?;
    // Continue even if a port stays closed, because the certificate authority may reach another one.
    let _ = timeout(PORTS_DEADLINE, wait_for_ports(&config.ports)).await;
    let obtained = timeout(ATTEMPT_DEADLINE, order::obtain(config, cluster)).await;
    let pem = obtained.unwrap_or_else(|_| Err(Failure::too_slow(ATTEMPT_DEADLINE)))?;
    check(&pem, &config.domains)?;
    write_atomically(&config.files.certificate(), pem.as_bytes(), PRIVATE).map_err(unwritable)?;
    config.files.set_problem(None).map_err(unwritable)
}

/// Waits until all ports accept connections. They belong to several processes, which start at the same time.
async fn wait_for_ports(ports: &[String]) {
    for port in ports {
        while TcpStream::connect(port).await.is_err() {
            sleep(PORTS_POLL_INTERVAL).await;
        }
    }
}

/// Rejects a certificate that would have to be renewed immediately.
fn check(pem: &str, domains: &[String]) -> Result<(), Failure> {
    let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).ok();
    let parsed = certificate.and_then(|certificate| StoredCertificate::parse(&certificate));
    match parsed.filter(|parsed| covers(parsed, domains)) {
        None => Err(Failure::unusable()),
        Some(parsed) if schedule::renewal(&parsed, None) <= Timestamp::now().seconds => {
            Err(Failure::wrong_clock(Timestamp::from_seconds(parsed.valid_until)))
        }
        Some(_) => Ok(()),
    }
}

/// Stores the failure for `ctl doctor` and for the next start of this process.
fn record(config: &AcmeConfig, failure: Failure) -> AcmeProblem {
    let failed_at = Timestamp::now().seconds;
    let problem = AcmeProblem {
        what: failure.what,
        action: failure.action,
        domains: config.domains.clone(),
        failed_at,
        earliest_retry: failed_at + schedule::minimum_pause(failure.kind),
    };
    if let Err(error) = config.files.set_problem(Some(&problem)) {
        tracing::error!(%error, "cannot write to {}", config.files.folder().display());
    }
    problem
}
