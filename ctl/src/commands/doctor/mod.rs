//! `ctl doctor`: finds problems with a peer and its cluster, and explains how to solve them.
//!
//! For a peer on this machine, the command uses the peer's certificate instead of API credentials, and also works if
//! the peer is stopped. With `--host`, the command asks the running peer at that address to examine itself.

mod network;

use std::fmt::Write as _;
use std::path::Path;

use pinfold_common::config::{Args, FILE_NAME, File};
use pinfold_doctor::{Doctor, Finding, Place, Report, Severity, is_well};
use pinfold_proto::api;
use serde_json::json;

use super::config::{self, check};
use crate::cli::{Encoding, Global};
use crate::client::{Client, Failure, Outcome};
use crate::local::{self, Programs};
use crate::output;

#[derive(Clone, Debug, clap::Args)]
pub struct Examine {
    /// Instead, try the IPFS network with the running peer: join the DHT, fetch a well-known CID, and check whether others
    /// can dial and find the peer. The output suits a bug report, and nothing of yours is published
    #[arg(long)]
    network: bool,
    /// The CID that --network fetches instead. Routers and other nodes learn it
    #[arg(long, requires = "network")]
    cid: Option<String>,
}

pub async fn run(global: &Global, arguments: Examine) -> Outcome {
    if arguments.network {
        return network::run(global, arguments.cid.as_deref()).await;
    }
    let report = match config::args_of_local_peer(global)? {
        Some(args) => examine(&args).await?,
        None => ask(&global.connect().await?).await?,
    };
    match global.encoding() {
        Encoding::Text => output::print(&text(&report))?,
        Encoding::Json => output::print_json(&json(&report))?,
    }
    if is_well(&report.findings) { Ok(()) } else { Err(Failure::Exit(1)) }
}

/// Examines the local peer, which may be running or stopped.
pub async fn examine(args: &Args) -> Outcome<Report> {
    let failed = |error: pinfold_common::Error| Failure::local("examining the peer", error);
    let folder = args.folder().map_err(failed)?;
    let problems = check::problems(&Programs::find(), &folder).await;
    let problems = problems.map_err(|error| Failure::local("checking the configuration", error))?;
    let mut findings: Vec<Finding> = problems.iter().map(|problem| misconfigured(problem, &folder)).collect();
    let mut report = match doctor(args) {
        Ok(doctor) => doctor.examine().await.map_err(failed)?,
        // Without a valid secret and identity, `ctl` cannot connect to any service. The findings already say what is
        // invalid.
        Err(_) if !findings.is_empty() => Report::default(),
        Err(error) => return Err(failed(error)),
    };
    findings.append(&mut report.findings);
    Ok(Report { findings, ..report })
}

/// Ignore invalid settings: the peer may have started before they were added, and still be running.
fn doctor(args: &Args) -> pinfold_common::Result<Doctor> {
    let (file, _) = File::load_valid_part(args)?;
    let channels = local::channels(&file)?;
    Ok(Doctor::new(file, channels, Place::Ctl))
}

fn misconfigured(problem: &str, folder: &Path) -> Finding {
    Finding::new(
        Severity::Failure,
        "configuration",
        format!("The configuration is invalid: {problem}."),
        "The peer does not start with this configuration.",
        format!("Correct {}. `ctl config show <key>` explains a setting.", folder.join(FILE_NAME).display()),
    )
    .with_command("ctl config check")
}

async fn ask(client: &Client) -> Outcome<Report> {
    let reply = client.cluster().diagnose(api::DiagnoseRequest {}).await?.into_inner();
    Ok(Report { findings: reply.findings.into_iter().map(Finding::from).collect(), peers: reply.peers })
}

pub fn text(report: &Report) -> String {
    let mut text = String::new();
    for finding in &report.findings {
        let label = finding.severity.name().to_uppercase();
        let what = output::one_line(&finding.what);
        let why = output::one_line(&finding.why);
        let action = &finding.action;
        let _ = writeln!(text, "{label:<8} {what}\n         {why}\n         -> {action}\n");
    }
    let peers = match report.peers.as_slice() {
        [] => "this peer".to_owned(),
        peers => peers.join(", "),
    };
    let counts: Vec<String> = Severity::ALL
        .into_iter()
        .filter_map(|severity| {
            let count = report.findings.iter().filter(|finding| finding.severity == severity).count();
            let noun = match severity {
                Severity::Advice => return (count > 0).then(|| format!("advice: {count}")),
                Severity::Failure | Severity::Risk => severity.name(),
            };
            (count > 0).then(|| output::count(count, noun))
        })
        .collect();
    let result = if counts.is_empty() { "no problems found".to_owned() } else { counts.join(", ") };
    let _ = writeln!(text, "Examined {}: {result}", output::one_line(&peers));
    text
}

pub fn json(report: &Report) -> serde_json::Value {
    json!({"findings": report.findings.iter().map(Finding::to_json).collect::<Vec<_>>(), "examined": report.peers})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_says_what_is_wrong_why_it_matters_and_what_to_do() {
        let finding = |severity, what| Finding::new(severity, "test", what, "It matters.", "Act.");
        let findings = vec![finding(Severity::Failure, "A is broken."), finding(Severity::Advice, "B is small.")];
        let report = Report { findings, peers: vec!["a".to_owned(), "b".to_owned()] };
        let expected = "FAILURE  A is broken.\n         It matters.\n         -> Act.\n\n\
                        ADVICE   B is small.\n         It matters.\n         -> Act.\n\n\
                        Examined a, b: 1 failure, advice: 1\n";
        assert_eq!(text(&report), expected);
        assert_eq!(text(&Report { findings: Vec::new(), ..report }), "Examined a, b: no problems found\n");
    }
}
