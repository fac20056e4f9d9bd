//! The audit log: one line for each change, with the user, the operation, its object and the result. The lines have the
//! log target `audit`, so that operators can filter them. Names are quoted and escaped, because clients choose them.

use std::fmt::{self, Display};

use pinfold_common::{Result, ids};

use crate::auth::User;

/// Writes the result of a change. Without authentication, there is no user to name, and the line has the level `debug`.
pub fn record<T>(user: &User, operation: &'static str, object: &dyn Display, result: &Result<T>) {
    let result = match result {
        Ok(_) => "ok",
        Err(error) => error.message.as_str(),
    };
    write(user, operation, object, result);
}

/// Records the start of a change that streams its results.
pub fn started(user: &User, operation: &'static str, object: &dyn Display) {
    write(user, operation, object, "started");
}

fn write(user: &User, operation: &'static str, object: &dyn Display, result: &str) {
    match user {
        User::Anyone | User::Outsider | User::Nobody => {
            tracing::debug!(target: "audit", operation, object = ?object.to_string(), ?result);
        }
        User::Named(login) => {
            let client = login.client().map(tracing::field::display);
            tracing::info!(target: "audit", user = ?user.name(), operation, object = ?object.to_string(), ?result, client);
        }
    }
}

/// The object of a change that concerns the whole cluster or the contacted peer.
pub const WHOLE: &str = "";

/// Formats binary CIDs, separated by spaces.
pub struct CidList<'a>(pub &'a [Vec<u8>]);

impl Display for CidList<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, bytes) in self.0.iter().enumerate() {
            let space = if at == 0 { "" } else { " " };
            match ids::cid_from_bytes(bytes) {
                Ok(cid) => write!(f, "{space}{cid}")?,
                Err(_) => write!(f, "{space}invalid")?,
            }
        }
        Ok(())
    }
}

pub fn peer_name(peer_id: &[u8]) -> String {
    ids::peer_from_bytes(peer_id).map_or_else(|_| "invalid".to_owned(), |peer| peer.to_string())
}
