//! The users and tokens of the public APIs, which are part of the replicated state. For each change, the leader
//! computes the new users and tokens ([`decide`]) and writes all of them to the log, because they are few. This module
//! never sees a password, only its hash.

mod decide;
mod reset;
mod stream;

use std::time::Duration;

use pinfold_common::model::identity;
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, Result};
use pinfold_proto::consensus::change_accounts_call::Change;
use pinfold_proto::consensus::{ChangeAccountsCall, ChangeAccountsReply, RemovalsCall};
use pinfold_proto::storage;
use pinfold_proto::storage::command::Command as Kind;
use rand::Rng as _;

use crate::cluster::{Cluster, Origin, Retry, unreadable};
use crate::pinset::tally::Subject;
use crate::pinset::{Outcome, Refusal, versions};
use crate::store::Facts;

pub use decide::check_name;
pub use reset::{PendingReset, carry_out_reset};
pub use stream::watch;

/// Maximum number of attempts to commit a change while other changes are being committed.
const MAX_ATTEMPTS: usize = 3;

/// Changes the users and tokens, and returns the log index of the change. A follower forwards the request to the
/// leader. The request is repeated if the leader changes.
pub async fn change(cluster: &Cluster, request: ChangeAccountsCall, origin: Origin) -> Result<u64> {
    let change = request.change.as_ref().ok_or_else(|| Error::invalid("change: missing"))?;
    // Repeating a change that has taken effect would fail, for example with "there is no token".
    let reply_if_done = |facts: &Facts| {
        let reply = ChangeAccountsReply { revision: facts.accounts.revision };
        decide::has_taken_effect(&facts.accounts, change).then_some(reply)
    };
    let as_leader = |term| async move { Ok(ChangeAccountsReply { revision: commit(cluster, term, change).await? }) };
    let reply = cluster.at_leader(origin, &request, Retry::UnlessDone(&reply_if_done), as_leader).await?;
    Ok(reply.revision)
}

async fn commit(cluster: &Cluster, term: u64, change: &Change) -> Result<u64> {
    let mut new_key = [0; 32];
    rand::rng().fill_bytes(&mut new_key);
    if let Change::AddUser(user) | Change::AddHeir(user) = change {
        outwait_removals(cluster, &user.name).await?;
    }
    for _ in 0..MAX_ATTEMPTS {
        let facts = cluster.state.facts();
        let before = facts.accounts.clone();
        // Write the session key even if it exists. The peer that asks for it may have lost it by rebuilding its state
        // from a backup, because backups do not contain the key.
        let must_write = matches!(change, Change::CreateSessionKey(_));
        let mut after = match decide::decide(&before, change.clone(), Timestamp::now(), new_key) {
            Ok(after) if after != *before || must_write => after,
            refused_or_unchanged => {
                // Another peer may have become the leader a moment ago, and may have changed the accounts.
                cluster.raft.read_index_in_term(term).await?;
                return refused_or_unchanged.map(|_| before.revision);
            }
        };
        check_inheritance(cluster, change)?;
        let orphaning = if let Change::RemoveUser(name) = change { name.clone() } else { String::new() };
        if let Some(user) = before.users.iter().find(|user| user.name == orphaning)
            && versions::all_have(&facts.peers, versions::REMOVED_USERS)
            && (has_pins(cluster, &user.name) || has_removals(cluster, &user.name, 0).await?)
        {
            decide::remember_removed(&mut after, user);
        }
        let command = storage::SetAccounts { accounts: Some(after), expected_revision: before.revision, orphaning };
        let (index, outcome) = cluster.propose(term, Kind::SetAccounts(command)).await?;
        match outcome {
            Outcome::Done => return Ok(index),
            Outcome::Refused(Refusal::AccountsChanged) => {}
            Outcome::Refused(_) | Outcome::Items(_) | Outcome::Peer(_) => {
                return Err(Error::internal("change the accounts: unexpected outcome"));
            }
        }
    }
    Err(Error::unavailable(format!("the accounts kept changing; gave up after {MAX_ATTEMPTS} attempts")))
}

/// Removals have their time in whole seconds. Those of an earlier user must be older than a new account of that name.
async fn outwait_removals(cluster: &Cluster, name: &str) -> Result<()> {
    if has_removals(cluster, name, Timestamp::now().seconds).await? {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

async fn has_removals(cluster: &Cluster, name: &str, since_seconds: i64) -> Result<bool> {
    let call = RemovalsCall { user: Some(name.to_owned()), since_seconds, ..RemovalsCall::default() };
    Ok(!cluster.state.removals(call, Timestamp::now().seconds).await.map_err(unreadable)?.removals.is_empty())
}

fn has_pins(cluster: &Cluster, name: &str) -> bool {
    cluster.state.tallies().of(&Subject::User(name.to_owned())).pins > 0
}

/// A new user would own the pins that a removed one with the same name has left.
fn check_inheritance(cluster: &Cluster, change: &Change) -> Result<()> {
    let Change::AddUser(user) = change else { return Ok(()) };
    // The first user is an administrator, even without a role.
    if cluster.state.facts().accounts.users.is_empty() || !has_pins(cluster, &user.name) {
        return Ok(());
    }
    identity::check_handover([(user.name.as_str(), user.role())], &[]).map_err(|error| {
        Error::rejected(format!("{}, or run `ctl user rm --remove-pins {}` first", error.message, user.name))
    })
}
