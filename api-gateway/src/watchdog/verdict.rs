//! Judges the cluster regularly, for the metrics and the webhook.

use std::collections::BTreeMap;
use std::time::Duration;

use pinfold_common::Result;
use pinfold_common::shutdown::Shutdown;
use pinfold_doctor::{Doctor, Verdict, judge};
use tokio::time::{Instant, sleep};

use crate::jobs::notifications::Notifier;

const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_secs(15);
/// Number of verdicts within `monitor.notify_after`, as far as the limits of the interval allow.
const VERDICTS_PER_DELAY: u32 = 8;
/// The pause after a verdict is at least this many times as long as the verdict took. With failed peers, counting reads
/// many pins.
const REST_FACTOR: u32 = 3;

/// The number of findings for each kind and severity that has ever appeared.
type Counts = BTreeMap<(String, &'static str), u32>;

pub async fn follow_verdict(
    doctor: Doctor,
    notifier: Option<Notifier>,
    notify_after: Duration,
    shutdown: Shutdown,
) -> Result<()> {
    let interval = (notify_after / VERDICTS_PER_DELAY).clamp(MIN_INTERVAL, MAX_INTERVAL);
    shutdown.race(keep_judging(&doctor, notifier, interval)).await.unwrap_or(Ok(()))
}

async fn keep_judging(doctor: &Doctor, mut notifier: Option<Notifier>, longest: Duration) -> Result<()> {
    let mut counts = Counts::new();
    let mut interval = MIN_INTERVAL;
    loop {
        let started = Instant::now();
        let facts = doctor.facts().await?;
        let rest = started.elapsed() * REST_FACTOR;
        let verdict = judge(&facts);
        publish(&verdict, &mut counts);
        if let Some(notifier) = &mut notifier {
            notifier.notify(&verdict, facts.alerts.as_deref().unwrap_or_default()).await;
        }
        sleep(interval.max(rest)).await;
        // The first verdicts describe only the start of the peer.
        interval = longest.min(interval * 2);
    }
}

fn publish(verdict: &Verdict, counts: &mut Counts) {
    counts.values_mut().for_each(|count| *count = 0);
    for (_, finding) in &verdict.findings {
        *counts.entry((finding.kind.clone(), finding.severity.name())).or_default() += 1;
    }
    for ((kind, severity), count) in counts.iter() {
        metrics::gauge!("pinfold_gateway_findings", "kind" => kind.clone(), "severity" => *severity).set(*count);
    }
    metrics::gauge!("pinfold_gateway_well").set(u8::from(verdict.is_well()));
}
