//! The commands `ctl name …`.

mod key;
pub mod settings;
pub mod show;
pub mod waiting;

use pinfold_common::confirmation::{Answer, Confirm, confirm};
use pinfold_common::names::text;
use pinfold_proto::api::{NameRequest, RollbackRequest};
use pinfold_proto::types::ConfigureName;
use pinfold_proto::types::configure_name::Existence;

use self::settings::Settings;
use self::waiting::Waiting;
use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::output::{self, count};

#[derive(Clone, Debug, clap::Subcommand)]
pub enum NameCommand {
    /// List the names and where they point
    Ls,
    /// Show the settings and the versions of a name
    #[command(visible_alias = "explain")]
    History { name: String },
    /// Point a name to an earlier version again. The history gets a new entry
    Rollback {
        name: String,
        /// Number of the version [default: the one before the newest, which cancels a pending version]
        #[arg(long, value_name = "VERSION", value_parser = clap::value_parser!(u64).range(1..))]
        to: Option<u64>,
        #[command(flatten)]
        waiting: Waiting,
    },
    /// Change the settings of a name
    Set {
        name: String,
        #[command(flatten)]
        settings: Settings,
        /// Stop serving the name at this domain; repeatable
        #[arg(long, value_name = "DOMAIN")]
        remove_domain: Vec<String>,
        /// Time for which others may cache the IPNS record [default: 1m]
        #[arg(long, value_name = "DURATION", value_parser = settings::seconds)]
        ttl: Option<u32>,
        /// Give the name of a removed user to the new user who is called the same; only for administrators
        #[arg(long)]
        give_back: bool,
    },
    /// Remove a name with its IPNS key, and unpin its versions
    Rm {
        name: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        force: bool,
    },
    /// Export, import or renew the IPNS key of a name
    #[command(subcommand)]
    Key(key::Key),
    /// Let a mirror remove the pins that it has held back
    Approve { name: String },
}

pub async fn run(client: &Client, encoding: Encoding, command: NameCommand) -> Outcome {
    match command {
        NameCommand::Ls => show::ls(client, encoding).await,
        NameCommand::History { name } => show::history(client, encoding, name).await,
        NameCommand::Key(command) => key::run(client, encoding, command).await,
        NameCommand::Rollback { name, to, waiting } => {
            let name = client.names().rollback(RollbackRequest { name, version: to.unwrap_or(0) }).await?.into_inner();
            waiting.report(client, encoding, name).await
        }
        NameCommand::Set { name, settings, remove_domain, ttl, give_back } => {
            let existence = Existence::MustExist.into();
            let request = ConfigureName {
                existence,
                remove_domains: remove_domain,
                ttl_seconds: ttl,
                give_back,
                ..settings.request(&name)
            };
            show::describe(encoding, client.names().configure(request).await?.get_ref())
        }
        NameCommand::Rm { name, force } => remove(client, name, force).await,
        NameCommand::Approve { name } => approve(client, name).await,
    }
}

async fn approve(client: &Client, name: String) -> Outcome {
    let found = client.names().get(NameRequest { name: name.clone() }).await?.into_inner();
    let part = found.mirroring.and_then(|mirroring| mirroring.part).unwrap_or_default();
    if part.held_removals == 0 {
        return Err(Failure::local("approving", format_args!("{name} holds back no removals")));
    }
    let existence = Existence::MustExist.into();
    let request = ConfigureName { name, existence, approve_list: part.list, ..ConfigureName::default() };
    client.names().configure(request).await?;
    output::note(format_args!("the mirror now removes {}", count(part.held_removals, "pin")));
    Ok(())
}

async fn remove(client: &Client, name: String, force: bool) -> Outcome {
    let found = client.names().get(NameRequest { name: name.clone() }).await?.into_inner();
    // Everything but the key can be brought back.
    if found.has_key
        && let Some(link) = text::link(&found)
    {
        let question = format!(
            "The versions of {name} will be unpinned, and the key of {link} deleted for good. Continue? [y/n]:"
        );
        if confirm(Confirm::of(force), &question, &mut std::io::stdin().lock())? == Answer::No {
            return Ok(());
        }
    }
    client.names().remove(NameRequest { name: name.clone() }).await?;
    let remark = if found.mirroring.is_some() { "; the mirrored pins stay until you unpin them" } else { "" };
    output::note(format_args!("removed {name}{remark}"));
    Ok(())
}
