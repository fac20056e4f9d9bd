//! Tells a user from earlier users of the same name. Contains only pure functions.
//!
//! An account is its name together with the time of its creation. Records have only the name, so these rules apply:
//!
//! - A request in the pinset belongs to the account that has the name now, or to nobody.
//! - A record outside of the pinset, such as a removal or a line of an export, belongs to the account of its time.
//! - Whatever would give the record of one account to another one asks [`check_handover`] first.

use std::collections::BTreeSet;

use pinfold_proto::types::{Accounts, Role, Time};

use crate::{Error, Result};

/// Whether a record of this Unix time, which has the name of an account, belongs to that account. The leader never
/// creates an account in the second of an earlier user's removal.
pub fn belongs_to(created: Option<Time>, record_seconds: i64) -> bool {
    created.is_none_or(|created| created.seconds <= record_seconds)
}

/// Whether a removed user of this name may have left pins or removals.
pub fn has_namesake(accounts: &Accounts, name: &str) -> bool {
    accounts.removed_users.iter().any(|user| user.name == name)
}

/// The Unix time from which the records with this name belong to the same account as one of the time `seconds`. It is 0 if
/// the name has had no other account.
pub fn owned_since(accounts: &Accounts, name: &str, seconds: i64) -> i64 {
    if !has_namesake(accounts, name) {
        return 0;
    }
    let namesakes = accounts.users.iter().chain(&accounts.removed_users).filter(|user| user.name == name);
    namesakes.filter_map(|user| Some(user.created?.seconds)).filter(|created| *created <= seconds).max().unwrap_or(0)
}

/// Fails unless the operator has confirmed all `heirs`: the names and roles of the accounts that would get the pins of
/// earlier users. Administrators need no confirmation, because they can read and change all pins anyway.
pub fn check_handover<'a>(heirs: impl IntoIterator<Item = (&'a str, Role)>, give_back: &[String]) -> Result<()> {
    let heirs: BTreeSet<&str> =
        heirs.into_iter().filter(|(_, role)| *role != Role::Admin).map(|(name, _)| name).collect();
    if heirs.iter().all(|heir| give_back.iter().any(|confirmed| confirmed == heir)) {
        return Ok(());
    }
    let names = Vec::from_iter(heirs).join(",");
    Err(Error::rejected(format!(
        "pins of an earlier user would go to a new account with the same name ({names}); if that is the same person, \
         add --give-back={names}. Otherwise, give the new account another name"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_account_has_the_records_from_the_second_of_its_creation_on() {
        let created = Some(Time { seconds: 10, nanos: 900 });
        assert_eq!([9, 10, 11].map(|seconds| belongs_to(created, seconds)), [false, true, true]);
    }

    #[test]
    fn every_heir_except_administrators_needs_a_confirmation() {
        let heirs = [("ann", Role::Admin), ("bob", Role::Pin), ("eve", Role::Tenant)];
        let refused = check_handover(heirs, &["bob".to_owned()]).unwrap_err();
        assert!(refused.message.contains("--give-back=bob,eve."), "{refused}");
        assert_eq!(check_handover(heirs, &["eve".to_owned(), "bob".to_owned()]), Ok(()));
    }
}
