//! `ctl doctor --network`: prints each step of the peer's trial of the IPFS network as soon as it has ended.

use std::time::Duration;

use pinfold_common::content_address::to_cid;
use pinfold_common::time::Timestamp;
use pinfold_proto::types::network_step::Outcome as StepOutcome;
use pinfold_proto::types::{NetworkStep, NetworkTrialCall};
use serde_json::json;
use tokio::time::timeout;

use crate::cli::{Encoding, Global};
use crate::client::{Failure, Outcome};
use crate::output;

/// Timeout for the next step. The peer ends each step after two minutes.
const STEP_DEADLINE: Duration = Duration::from_secs(150);

pub async fn run(global: &Global, cid: Option<&str>) -> Outcome {
    let cid = cid.map(to_cid).transpose().map_err(|error| Failure::local("reading --cid", error))?;
    let request = NetworkTrialCall { cid: cid.map(|cid| cid.to_bytes()).unwrap_or_default() };
    let mut incoming = global.connect().await?.cluster().try_network(request).await?.into_inner();
    let is_text = global.encoding() == Encoding::Text;
    if is_text {
        let now = Timestamp { nanos: 0, ..Timestamp::now() };
        output::print(&format!("Trial of the IPFS network, {now}\n\n"))?;
    }

    let silent = |_| Failure::local("trying the network", format!("the peer has sent nothing for {STEP_DEADLINE:?}"));
    let mut steps = Vec::new();
    while let Some(step) = timeout(STEP_DEADLINE, incoming.message()).await.map_err(silent)?? {
        if is_text {
            output::print(&line(&step))?;
        }
        steps.push(step);
    }

    if is_text {
        output::print(&format!("\n{}\n", summary(&steps)))?;
    } else {
        output::print_json(&json!({"steps": steps.iter().map(json).collect::<Vec<_>>()}))?;
    }
    if names_with(&steps, StepOutcome::Failed).is_empty() { Ok(()) } else { Err(Failure::Exit(1)) }
}

fn label(outcome: StepOutcome) -> &'static str {
    match outcome {
        StepOutcome::Unspecified => "unknown",
        StepOutcome::Ok => "ok",
        StepOutcome::Limited => "limited",
        StepOutcome::Failed => "failed",
        StepOutcome::Skipped => "skipped",
    }
}

fn seconds(step: &NetworkStep) -> f64 {
    Duration::from_millis(step.milliseconds).as_secs_f64()
}

fn line(step: &NetworkStep) -> String {
    let outcome = label(step.outcome()).to_uppercase();
    let name = output::one_line(&step.name);
    format!("{outcome:<8} {name:<9} {:>5.1} s  {}\n", seconds(step), output::one_line(&step.detail))
}

fn json(step: &NetworkStep) -> serde_json::Value {
    json!({"name": step.name, "outcome": label(step.outcome()), "seconds": seconds(step), "detail": step.detail})
}

fn names_with(steps: &[NetworkStep], outcome: StepOutcome) -> Vec<&str> {
    steps.iter().filter(|step| step.outcome() == outcome).map(|step| step.name.as_str()).collect()
}

fn summary(steps: &[NetworkStep]) -> String {
    let mut parts = Vec::new();
    for outcome in [StepOutcome::Failed, StepOutcome::Limited, StepOutcome::Skipped] {
        let names = names_with(steps, outcome);
        if !names.is_empty() {
            parts.push(format!("{}: {}", label(outcome), names.join(", ")));
        }
    }
    if parts.is_empty() {
        return "All steps have passed.".to_owned();
    }
    let passed = names_with(steps, StepOutcome::Ok).len();
    format!("{passed} of {} steps have passed; {}.", steps.len(), output::one_line(&parts.join("; ")))
}
