//! Determines whether a peer is ready, from the reply of its monitor-svc.

use pinfold_proto::monitor::VerdictsReply;

/// Returns the reason why the peer is not ready, if there is one.
pub fn monitor_problem(reply: &VerdictsReply) -> Option<&str> {
    match reply {
        VerdictsReply { unreachable, .. } if !unreachable.is_empty() => Some(unreachable),
        VerdictsReply { warming_up: true, .. } => Some("warming up"),
        _ => None,
    }
}
