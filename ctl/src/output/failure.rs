//! Words a failed request as a sentence, followed by the next step.

use pinfold_common::{Code, Error};

/// A sentence of IPFS Cluster's message about too few peers. Pinfold's message goes on with the reasons.
const SEE_LOGS: &str = " See logs for more info.";

pub fn unreachable(message: &str) -> String {
    if !message.starts_with("connect to ") {
        return sentence(message);
    }
    let text = sentence(&format!("cannot {message}"));
    if !message.contains("Connection refused") {
        return text;
    }
    format!("{text}\n`ctl daemon` starts the peer of this machine, and `ctl up` a cluster to try Pinfold.")
}

pub fn refused(error: &Error) -> String {
    let text = sentence(&error.message.replace(SEE_LOGS, ""));
    // Many messages name a command or an option themselves, or say when to try again.
    let has_next_step = text.contains('`') || text.contains(" --") || text.ends_with("; try again later.");
    match next_step(error) {
        Some(next) if !has_next_step => format!("{text}\n{next}"),
        Some(_) | None => text,
    }
}

fn sentence(message: &str) -> String {
    let stop = if message.ends_with(['.', '?', '!']) || message.contains('\n') { "" } else { "." };
    format!("Error: {message}{stop}")
}

fn next_step(error: &Error) -> Option<&'static str> {
    Some(match error.code {
        Code::InvalidArgument => "Correct the request. --help describes the arguments of the command.",
        Code::NotFound if error.message.contains("pinset") => "`ctl pin ls` lists the pins.",
        Code::NotFound | Code::Rejected => return None,
        Code::NotEnoughPeers => {
            "Ask for fewer copies with --replication, or see which peers are ready: `ctl peers ls`."
        }
        Code::Unauthenticated => "Log in with --token or --basic-auth.",
        Code::PermissionDenied => "An administrator can do this, or give you the permission.",
        Code::Unavailable => "Try again in a moment. If it lasts, run `ctl doctor`.",
        Code::OutcomeUnknown => {
            "If the command changes something, that may have happened. `ctl doctor` looks for the cause."
        }
        Code::Exhausted => "Try again later.",
        Code::StorageFull => "Remove pins or add space. `ctl usage` shows what takes the space.",
        Code::OverQuota => "Remove pins, or ask an administrator for more. `ctl usage` shows your quota.",
        Code::UnknownMember | Code::Removed | Code::Incompatible | Code::Internal => {
            "`ctl doctor` looks for the cause."
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_has_one_next_step() {
        let full = Error::new(Code::StorageFull, "no room. See logs for more info.");
        assert!(refused(&full).starts_with("Error: no room.\nRemove pins or add space."));
        let explained = Error::unavailable("no leader; run `ctl doctor`");
        assert_eq!(refused(&explained), "Error: no leader; run `ctl doctor`.");
        let locked_out = Error::new(Code::Exhausted, "too many wrong passwords; try again later");
        assert_eq!(refused(&locked_out), "Error: too many wrong passwords; try again later.");
        let text = unreachable("connect to 127.0.0.1:9094: Connection refused");
        assert!(text.starts_with("Error: cannot connect to 127.0.0.1:9094") && text.contains("`ctl up`"), "{text}");
    }
}
