//! `ctl user rm --remove-pins`. The account goes first, so that the user can add nothing meanwhile. After a failure, the
//! same command continues.

use pinfold_common::Code;
use pinfold_common::machine::confirmation::{Answer, Confirm, confirm};
use pinfold_common::model::pin_filter::Condition;
use pinfold_common::time::Timestamp;
use pinfold_proto::{api, types};

use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::commands::pin::bulk::{Bulk, Run, Unpinning};
use crate::commands::pin::rm::Selected;
use crate::output::{self, count};

pub async fn with_pins(client: &Client, encoding: Encoding, user: String, asking: Confirm) -> Outcome {
    if user.is_empty() || user.contains('*') {
        return Err(Failure::local("removing the user", format_args!("{user:?} is not the name of a user")));
    }
    let keys = names_of(client, &user).await?.iter().filter(|name| name.has_key).count();
    if keys > 0 {
        let question = format!("{} of {user} will be deleted for good. Continue? [y/n]:", count(keys, "IPNS key"));
        if confirm(asking, &question, &mut std::io::stdin().lock())? == Answer::No {
            return Ok(());
        }
    }

    let started = Timestamp::now().truncated();
    let request = api::RemoveUserRequest { name: user.clone() };
    let unknown = match client.accounts().remove_user(request).await.map_err(Failure::from) {
        Ok(_) => None,
        Err(Failure::Api(error)) if error.code == Code::NotFound => Some(error),
        Err(failure) => return Err(failure),
    };
    let names = names_of(client, &user).await?;
    let pins = Selected::find(client, &[Condition::Owner(user.clone())]).await?;
    if let Some(error) = unknown.filter(|_| names.is_empty() && pins.count() == 0) {
        return Err(Failure::Api(error));
    }

    for name in names {
        client.names().remove(api::NameRequest { name: name.name.clone() }).await?;
        output::note(format_args!("removed the name {}", name.name));
    }
    let mut bulk = Bulk::new(client, encoding, Run::Real, "removed");
    let work = pins.remove(Unpinning { purge: false, with_objects: true }, &mut bulk).await;
    bulk.finish(work)?;
    output::note(format_args!("to bring the pins back, run `ctl pin restore --filter owner={user} --since {started}`"));
    Ok(())
}

async fn names_of(client: &Client, user: &str) -> Outcome<Vec<types::Name>> {
    let mut names = client.names().list(api::ListNamesRequest { with_trees: true }).await?.into_inner().names;
    names.retain(|name| name.owner == user);
    Ok(names)
}
