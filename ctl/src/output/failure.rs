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
    // Many messages name a command or an option themselves.
    let has_next_step = text.contains('`') || text.contains(" --");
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
    let says_try_again = error.message.contains("try again");
    Some(match error.code {
        Code::InvalidArgument => "Correct the request. --help describes the arguments of the command.",
        Code::NotFound if error.message.contains("pinset") => "`ctl pin ls` lists the pins.",
        Code::NotFound | Code::Rejected => return None,
        Code::NotEnoughPeers => {
            "Ask for fewer copies with --replication, or see which peers are ready: `ctl peers ls`."
        }
        Code::Unauthenticated => "Log in with --token or --basic-auth.",
        Code::PermissionDenied => "An administrator can do this, or give you the permission.",
        Code::Unavailable if says_try_again => "If it lasts, run `ctl doctor`.",
        Code::Unavailable => "Try again in a moment. If it lasts, run `ctl doctor`.",
        Code::OutcomeUnknown => {
            "If the command changes something, that may have happened. `ctl doctor` looks for the cause."
        }
        Code::Exhausted if says_try_again => return None,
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
        let text = unreachable("connect to 127.0.0.1:9094: Connection refused");
        assert!(text.starts_with("Error: cannot connect to 127.0.0.1:9094") && text.contains("`ctl up`"), "{text}");
    }

    #[test]
    fn an_error_says_only_once_to_try_again() {
        let endings =
            ["", "; try again", "; try again later", "; try again in a moment", "; try again, or ask another peer"];
        for ending in endings {
            for code in [Code::Exhausted, Code::Unavailable] {
                let text = refused(&Error::new(code, format!("the peer is busy{ending}")));
                assert_eq!(text.to_lowercase().matches("try again").count(), 1, "{text}");
                assert_eq!(text.contains("`ctl doctor`"), code == Code::Unavailable, "{text}");
            }
        }
    }
}
