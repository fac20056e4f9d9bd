//! Brings back the users of a backup.

use std::collections::BTreeSet;

use pinfold_common::Code;
use pinfold_common::model::identity;
use pinfold_proto::api::{ListNamesRequest, ListUsersReply, ListUsersRequest, RestoreRecordsRequest, UserInfo};
use pinfold_proto::types::configure_name::Existence;
use pinfold_proto::types::{Accounts, ConfigureName, Name, Role, User};

use crate::client::{Client, Failure, Outcome};
use crate::output::{self, count};

/// Maximum number of the missing users that a note names.
const MAX_NAMED: usize = 10;

/// Fails if `--add-users` names a user that the backup lacks.
pub fn check(saved: &Accounts, wanted: &[String]) -> Outcome {
    match wanted.iter().find(|name| saved.users.iter().all(|user| user.name != **name)) {
        Some(name) => Err(Failure::local("restoring", format_args!("the backup has no user {name:?}"))),
        None => Ok(()),
    }
}

/// Fails if `--give-back` names somebody who is neither a user nor an owner of pins in the backup.
pub fn check_give_back(saved: &Accounts, owners: &BTreeSet<String>, give_back: &[String]) -> Outcome {
    let without_pins: Vec<String> = give_back.iter().filter(|name| !owners.contains(*name)).cloned().collect();
    check(saved, &without_pins)
}

/// Fails if pins of the backup would go to an account that is not the one in the backup. `owners` are the users who own
/// these pins. Also fails if `wanted` brings back an account that would get the pins of a removed namesake.
pub async fn check_handover(
    client: &Client,
    saved: &Accounts,
    owners: &BTreeSet<String>,
    wanted: Option<&[String]>,
    give_back: &[String],
) -> Outcome {
    if saved.users.is_empty() {
        return Ok(());
    }
    let is_saved = |user: &UserInfo| saved.users.iter().any(|old| old.name == user.name && old.created == user.created);
    let ListUsersReply { users: present, removed } =
        client.accounts().list_users(ListUsersRequest {}).await?.into_inner();
    let would_inherit = |user: &&User| {
        let is_added = is_wanted(wanted, user) && present.iter().all(|other| other.name != user.name);
        let has_namesake = removed.iter().any(|other| other.name == user.name && !is_saved(other));
        is_added && has_namesake && user.role() != Role::Admin && !give_back.contains(&user.name)
    };
    if let Some(User { name, .. }) = saved.users.iter().find(would_inherit) {
        let why = format_args!(
            "nothing was restored, because {name} would get the pins and removals of another, removed account with the \
             same name; if that is the same person, add --give-back={name}. Otherwise, name only the other users in \
             --add-users"
        );
        return Err(Failure::local("restoring", why));
    }
    let heirs = present.iter().filter(|user| owners.contains(&user.name) && !is_saved(user));
    identity::check_handover(heirs.map(|user| (user.name.as_str(), user.role())), give_back)
        .map_err(|error| Failure::local("restoring", format_args!("nothing was restored, because {error}")))
}

/// `wanted` is the value of `--add-users`, in which no name stands for all.
fn is_wanted(wanted: Option<&[String]>, user: &User) -> bool {
    wanted.is_some_and(|names| names.is_empty() || names.contains(&user.name))
}

/// Returns the number of restored users.
pub async fn restore(client: &Client, saved: Accounts, wanted: Option<&[String]>) -> Outcome<usize> {
    let mut missing = missing(client, &saved.users).await?;
    if missing.is_empty() {
        return Ok(0);
    }
    let number = saved.users.len();
    let request = RestoreRecordsRequest { accounts: Some(saved), ..RestoreRecordsRequest::default() };
    match client.state().restore_records(request).await.map_err(Failure::from) {
        Ok(_) => {
            let users = count(number, "user");
            output::note(format_args!("restored {users} and their tokens; every request now needs credentials"));
            return Ok(number);
        }
        // The cluster has users.
        Err(Failure::Api(error)) if error.code == Code::Rejected => {}
        Err(failure) => return Err(failure),
    }

    let Some(wanted) = wanted else {
        let names: Vec<&str> = missing.iter().take(MAX_NAMED).map(|user| user.name.as_str()).collect();
        output::note(format_args!(
            "the cluster has users already, but lacks {} of the backup, such as {}; --add-users adds them",
            count(missing.len(), "user"),
            names.join(", ")
        ));
        return Ok(0);
    };
    missing.retain(|user| wanted.is_empty() || wanted.contains(&user.name));
    add(client, missing).await
}

/// Returns the users of the backup that the cluster will still lack after [`restore`]. An account that was created anew
/// under the same name may belong to another person. That does not matter for administrators, who can use all keys.
pub async fn left_out(client: &Client, saved: &Accounts, wanted: Option<&[String]>) -> Outcome<Vec<User>> {
    if saved.users.is_empty() {
        return Ok(Vec::new());
    }
    let present = client.accounts().list_users(ListUsersRequest {}).await?.into_inner().users;
    let is_left_out = |user: &&User| match present.iter().find(|other| other.name == user.name) {
        Some(namesake) => namesake.created != user.created && namesake.role() != Role::Admin,
        None => !present.is_empty() && !is_wanted(wanted, user),
    };
    Ok(saved.users.iter().filter(is_left_out).cloned().collect())
}

/// Hands over the names that these users owned in the backup, and that the cluster has kept as orphans.
pub async fn give_back_names(client: &Client, saved: &[Name], users: &[String]) -> Outcome {
    if users.is_empty() {
        return Ok(());
    }
    let was_owned = |name: &Name| {
        saved.iter().any(|old| old.name == name.name && old.owner == name.owner && old.id == name.id && !old.orphaned)
    };
    for name in client.names().list(ListNamesRequest { with_trees: true }).await?.into_inner().names {
        if name.orphaned && users.contains(&name.owner) && was_owned(&name) {
            let existence = Existence::MustExist.into();
            let request = ConfigureName { name: name.name, existence, give_back: true, ..ConfigureName::default() };
            client.names().configure(request).await?;
        }
    }
    Ok(())
}

/// Prints the command that hands over each orphaned name, if the cluster has a user with the name of its former owner.
pub async fn note_orphans(client: &Client, saved: &[User]) -> Outcome {
    if saved.is_empty() {
        return Ok(());
    }
    let missing = missing(client, saved).await?;
    let is_present =
        |name: &str| saved.iter().any(|user| user.name == name) && missing.iter().all(|user| user.name != name);
    for name in client.names().list(ListNamesRequest { with_trees: true }).await?.into_inner().names {
        if name.orphaned && is_present(&name.owner) {
            let Name { name: label, owner, .. } = name;
            output::note(format_args!(
                "{owner} cannot publish {label} or use its key until you run `ctl name set {label} --give-back`"
            ));
        }
    }
    Ok(())
}

async fn add(client: &Client, users: Vec<User>) -> Outcome<usize> {
    let request = RestoreRecordsRequest { users: users.clone(), ..RestoreRecordsRequest::default() };
    client.state().restore_records(request).await?;
    output::note(format_args!("added {} with their passwords, but without their tokens", count(users.len(), "user")));
    note_orphans(client, &users).await?;
    Ok(users.len())
}

async fn missing(client: &Client, saved: &[User]) -> Outcome<Vec<User>> {
    if saved.is_empty() {
        return Ok(Vec::new());
    }
    let present = client.accounts().list_users(ListUsersRequest {}).await?.into_inner().users;
    Ok(saved.iter().filter(|user| present.iter().all(|other| other.name != user.name)).cloned().collect())
}
