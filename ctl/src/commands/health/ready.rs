//! The command `ctl health ready`.

use pinfold_common::config::File;
use pinfold_common::time::Timestamp;
use pinfold_proto::api::{HealthReply, HealthRequest};
use pinfold_proto::types::Backup;
use serde_json::json;

use crate::cli::{Encoding, Global};
use crate::client::{Failure, Outcome};
use crate::commands::config;
use crate::local::{LocalError, peer};
use crate::output;

/// Ends with exit code 1 if a service is not ready, so that scripts can wait for readiness.
pub async fn run(global: &Global) -> Outcome {
    let health = match ask_api(global).await {
        Ok(health) => health,
        Err(failure @ Failure::Local { .. }) => return Err(failure),
        // Ask the services directly, because a container's health check has no credentials, and does not know whether
        // the API uses TLS.
        Err(failure) => ask_local_services(global).await?.ok_or(failure)?,
    };
    match global.encoding() {
        Encoding::Text => {
            for service in &health.services {
                let state = match (service.ready, service.reason.as_str()) {
                    (true, "") => "ready".to_owned(),
                    (true, notice) => format!("ready; {notice}"),
                    (false, reason) => format!("not ready: {reason}"),
                };
                output::print(&format!("{:<15} {state}\n", service.name))?;
            }
            let backup = match &health.last_backup {
                Some(backup) => {
                    let age_ms = i64::try_from(age_seconds(backup).saturating_mul(1000)).unwrap_or(i64::MAX);
                    format!("{} ({})", output::relative_text(-age_ms), backup.name)
                }
                None => "none".to_owned(),
            };
            output::print(&format!("{:<15} {backup}\n", "last backup"))?;
        }
        Encoding::Json => {
            let services = health
                .services
                .iter()
                .map(|service| json!({"name": service.name, "ready": service.ready, "reason": service.reason}));
            let services: Vec<_> = services.collect();
            let backup = health
                .last_backup
                .as_ref()
                .map(|backup| json!({"name": backup.name, "age_seconds": age_seconds(backup), "pins": backup.pins}));
            output::print_json(&json!({"ready": health.ready, "services": services, "last_backup": backup}))?;
        }
    }
    if health.ready { Ok(()) } else { Err(Failure::Exit(1)) }
}

async fn ask_api(global: &Global) -> Outcome<HealthReply> {
    Ok(global.connect().await?.cluster().health(HealthRequest {}).await?.into_inner())
}

/// Asks the services of the local peer with the peer's own certificate. Returns `None` if the command is for another
/// peer, or if this user cannot read the peer's configuration and key.
async fn ask_local_services(global: &Global) -> Outcome<Option<HealthReply>> {
    let Some(args) = config::args_of_local_peer(global)? else { return Ok(None) };
    let services = File::load(&args).map_err(LocalError::from).and_then(|file| peer::services_of(&file));
    match services {
        Ok(services) => Ok(Some(services.health().await)),
        Err(_) => Ok(None),
    }
}

fn age_seconds(backup: &Backup) -> u64 {
    let created = backup.created.map_or(0, |at| at.seconds);
    u64::try_from(Timestamp::now().seconds.saturating_sub(created)).unwrap_or(0)
}
