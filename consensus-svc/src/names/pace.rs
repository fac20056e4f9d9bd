//! Limits how often the followed names of a user are looked up, because each look-up writes to the log. Pure functions.

use pinfold_proto::types::{Accounts, Name, Role};

use crate::pinset::names::Names;
use crate::space::limits::account;

/// All followed names of a user together get one look-up in this time. Administrators have no limit.
const SECONDS_PER_LOOK_UP: u32 = 10;

/// Sets the interval that applies to a name, and whether it is looked up at all.
pub fn apply(name: &mut Name, all: &Names, accounts: &Accounts) {
    let Some(following) = &mut name.following else { return };
    let owner = account(accounts, &name.owner);
    name.paused = name.orphaned || owner.is_some_and(|owner| owner.suspended);
    if owner.is_some_and(|owner| owner.role() != Role::Admin) {
        let is_followed = |other: &Name| other.owner == name.owner && other.following.is_some() && !other.orphaned;
        let followed = all.values().filter(|other| is_followed(other)).count().max(1) as u32;
        following.interval_seconds = following.interval_seconds.max(followed * SECONDS_PER_LOOK_UP);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pinfold_proto::types::{Following, User};

    use super::*;

    #[test]
    fn the_names_of_a_user_share_their_look_ups() {
        let name = |label: &str, owner: &str, interval_seconds| Name {
            name: label.to_owned(),
            owner: owner.to_owned(),
            following: Some(Following { interval_seconds, ..Following::default() }),
            ..Name::default()
        };
        let user = |name: &str, role: Role| User { name: name.to_owned(), role: role.into(), ..User::default() };
        let users =
            vec![user("ann", Role::Admin), user("bob", Role::Pin), User { suspended: true, ..user("eve", Role::Pin) }];
        let accounts = Accounts { users, ..Accounts::default() };
        let mut names = [name("a", "ann", 1), name("b", "bob", 1), name("c", "bob", 300), name("d", "eve", 1)];
        let all: Names = names.iter().map(|name| (name.name.clone(), Arc::new(name.clone()))).collect();
        names.iter_mut().for_each(|name| apply(name, &all, &accounts));
        let paced = names.map(|name| (name.following.unwrap().interval_seconds, name.paused));
        assert_eq!(paced, [(1, false), (20, false), (300, false), (10, true)]);
    }
}
