//! `ctl secret rotate`: starts a change of the cluster secret and shows the progress until it is complete. The cluster
//! completes the change even if this command is interrupted.

use std::time::{Duration, Instant};

use pinfold_common::{Code, ids};
use pinfold_proto::types::rotate_secret_reply::Phase;
use pinfold_proto::types::{RotateSecretCall, RotateSecretReply};

use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::output;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long to retry while the cluster is unavailable, for example during a leader election.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, clap::Subcommand)]
pub enum Secret {
    /// Replace the cluster secret on all peers while the cluster runs.
    ///
    /// Anyone who has the secret can join the cluster. If you no longer trust a peer, remove it with `ctl peers rm`,
    /// and then change the secret. All earlier invitations end.
    ///
    /// If this command is interrupted, the cluster continues the change. Run the command again to see the progress. The
    /// change ends only when every peer has the new secret, so start, replace or remove peers that are offline. Until then, the
    /// old secret stays valid.
    ///
    /// Each peer saves the new secret in its service.json. If a peer gets its secret from the environment variable
    /// CLUSTER_SECRET instead, the command fails and names that peer. The old secret then stays in use.
    Rotate,
}

pub async fn rotate(client: &Client, encoding: Encoding) -> Outcome {
    let mut request = RotateSecretCall { start: true };
    let mut shown = None;
    let mut last_reply = Instant::now();
    loop {
        match client.cluster().rotate_secret(request).await {
            Ok(reply) => {
                let reply = reply.into_inner();
                request.start = false;
                last_reply = Instant::now();
                let is_complete = reply.phase() == Phase::Complete;
                if shown.as_ref() != Some(&reply) {
                    print(encoding, &reply)?;
                    shown = Some(reply);
                }
                if is_complete {
                    return Ok(());
                }
            }
            Err(status) => match Failure::from(status) {
                Failure::Api(error) if error.code == Code::Unavailable && last_reply.elapsed() < RETRY_TIMEOUT => {
                    output::note(format_args!("{}; retrying", error.message));
                }
                failure => return Err(failure),
            },
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn print(encoding: Encoding, reply: &RotateSecretReply) -> Outcome {
    match encoding {
        Encoding::Text => output::print(&text(reply)),
        Encoding::Json => {
            let phase = match reply.phase() {
                Phase::Unspecified => "none",
                Phase::Distributing => "distributing",
                Phase::Switching => "switching",
                Phase::Complete => "complete",
            };
            let delays = reply.delays.iter().map(|delay| {
                let peer = ids::peer_from_bytes(&delay.peer_id)?.to_string();
                Ok(serde_json::json!({"peer": peer, "peername": delay.peername, "reason": delay.reason}))
            });
            let delays: Vec<serde_json::Value> = delays.collect::<Outcome<_>>()?;
            output::print_json(&serde_json::json!({"phase": phase, "waits_for": delays, "left_out": reply.left_out}))
        }
    }
}

fn text(reply: &RotateSecretReply) -> String {
    let mut text = match reply.phase() {
        Phase::Unspecified => "The cluster secret was never changed.\n",
        Phase::Distributing => "1/3 Sending the new secret to all peers\n",
        Phase::Switching => "2/3 All peers have the new secret and begin to use it\n",
        Phase::Complete => {
            "3/3 All peers use the new secret, and the old one is no longer accepted. New peers need the new secret: see \
             cluster.secret in the service.json of any peer.\n"
        }
    }
    .to_owned();
    for name in reply.left_out.iter().filter(|_| reply.phase() == Phase::Complete) {
        text.push_str(&format!(
            "    except {name}, which was silent and is being replaced or removed; it can return only with `ctl rejoin`\n"
        ));
    }
    for delay in &reply.delays {
        text.push_str(&format!("    waiting for {}: {}\n", delay.peername, delay.reason));
    }
    if !reply.delays.is_empty() {
        text.push_str(
            "    If a peer is gone for good, run `ctl peers invite --replace` or `ctl peers rm` with its name.\n",
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use pinfold_proto::types::SecretDelay;

    use super::*;

    #[test]
    fn the_progress_names_the_peers_that_delay_it() {
        let delay = SecretDelay { peername: "peer2".into(), reason: "no connection".into(), ..SecretDelay::default() };
        let reply = RotateSecretReply { phase: Phase::Distributing.into(), delays: vec![delay], left_out: Vec::new() };
        let text = text(&reply);
        assert!(text.starts_with("1/3 ") && text.contains("waiting for peer2: no connection\n"), "{text}");
    }
}
