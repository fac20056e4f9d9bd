//! The command `ctl config check`. Each service checks its own settings, because only that service knows which values
//! are valid.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::Duration;

use pinfold_common::config::{File, Ignored};
use pinfold_common::program::service::WARNING;
use serde_json::json;
use tokio::process::Command;

use super::{args, folder};
use crate::cli::{Encoding, Global};
use crate::client::{Failure, Outcome};
use crate::local::peer::SERVICES;
use crate::local::{LocalError, Programs};
use crate::output;

/// Maximum time for a service to check its settings. The service may have to fetch the configuration from another
/// machine.
const CHECK_DEADLINE: Duration = Duration::from_secs(60);

pub async fn run(global: &Global) -> Outcome {
    let args = args(global);
    let folder = folder(global)?;
    let Findings { mut problems, warnings } = findings(&Programs::find(), &folder, &[])
        .await
        .map_err(|error| Failure::local("checking the configuration", error))?;
    let file = File::load_valid_part(&args).ok().map(|(file, _)| file);
    let mut ignored = file.as_ref().map(|file| file.ignored().to_vec()).unwrap_or_default();
    let warnings = warnings.iter().filter_map(|warning| warning.split_once(": "));
    ignored.extend(warnings.map(|(name, why)| Ignored { name: name.to_owned(), why: why.to_owned() }));
    // A peer starts in spite of these problems, so the services do not report them.
    let repeated = file.iter().flat_map(File::repeated).filter(|repeated| repeated.dropped_protection.is_none());
    problems.extend(repeated.map(|repeated| format!("{repeated}; merge the two")));
    match global.encoding() {
        Encoding::Json => {
            let ignored: Vec<_> =
                ignored.iter().map(|ignored| json!({"name": ignored.name, "why": ignored.why})).collect();
            output::print_json(&json!({"problems": problems, "without_effect": ignored}))?;
        }
        Encoding::Text => {
            for problem in &problems {
                output::print(&format!("{problem}\n"))?;
            }
            if !ignored.is_empty() {
                output::print("Settings without effect:\n")?;
            }
            for ignored in &ignored {
                output::print(&format!("  {}: {}\n", ignored.name, ignored.why.replace('`', "")))?;
            }
            match problems.len() {
                0 => output::print(&format!("The configuration in {} is valid.\n", folder.display()))?,
                number => output::note(format_args!("{} in {}", output::count(number, "problem"), folder.display())),
            }
        }
    }
    if problems.is_empty() { Ok(()) } else { Err(Failure::Exit(1)) }
}

/// Returns all problems in the configuration that would prevent a service of the peer from starting.
pub async fn problems(programs: &Programs, folder: &std::path::Path) -> Result<Vec<String>, LocalError> {
    problems_with(programs, folder, &[]).await
}

/// Like [`problems`], with further environment variables.
pub async fn problems_with(
    programs: &Programs,
    folder: &std::path::Path,
    variables: &[(String, String)],
) -> Result<Vec<String>, LocalError> {
    Ok(findings(programs, folder, variables).await?.problems)
}

struct Findings {
    problems: Vec<String>,
    /// Settings that are partly without effect. Each begins with its key.
    warnings: BTreeSet<String>,
}

async fn findings(
    programs: &Programs,
    folder: &std::path::Path,
    variables: &[(String, String)],
) -> Result<Findings, LocalError> {
    let mut problems = Vec::new();
    let mut warnings = BTreeSet::new();
    for service in SERVICES {
        let mut command = Command::new(programs.path(service.name())?);
        command.arg("--config").arg(folder).arg("--check-config").stdin(Stdio::null()).kill_on_drop(true);
        command.envs(variables.iter().cloned());
        let ended = tokio::time::timeout(CHECK_DEADLINE, command.output()).await;
        let output = ended
            .map_err(|_| LocalError::new(format!("{service} --check-config: no result within {CHECK_DEADLINE:?}")))?
            .map_err(|error| LocalError::new(format!("{service} --check-config: {error}")))?;
        let found = String::from_utf8_lossy(&output.stdout);
        // Several services may report the same problem.
        for problem in found.lines() {
            if !problems.iter().any(|known| known == problem) {
                problems.push(problem.to_owned());
            }
        }
        let error = String::from_utf8_lossy(&output.stderr);
        warnings.extend(error.lines().filter_map(|line| line.strip_prefix(WARNING)).map(str::to_owned));
        if !output.status.success() && found.is_empty() {
            return Err(LocalError::new(format!("{service} --check-config: {}", error.trim())));
        }
    }
    Ok(Findings { problems, warnings })
}
