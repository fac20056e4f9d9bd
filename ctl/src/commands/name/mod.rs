//! The commands `ctl name …`.

mod key;
pub mod settings;
pub mod show;
pub mod waiting;

use pinfold_common::content_address::to_cid;
use pinfold_common::machine::confirmation::{Answer, Confirm, confirm};
use pinfold_common::model::names::{parse_condition, text};
use pinfold_proto::api::{NameRequest, PromoteRequest, RollbackRequest};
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
        /// Number of the version [default: cancel a pending version, or else go back by one, also after a rollback]
        #[arg(long, value_name = "VERSION", value_parser = clap::value_parser!(u64).range(1..))]
        to: Option<u64>,
        #[command(flatten)]
        waiting: Waiting,
    },
    /// Point a name to a version that `ctl publish --preview` has stored
    Promote {
        name: String,
        /// CID of the preview [default: the newest one, unless the name has moved since]
        cid: Option<String>,
        /// Fail unless the name points to this CID; `none` if it must have no version yet
        #[arg(long, value_name = "CID")]
        if_current: Option<String>,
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
        /// Unpin the previews
        #[arg(long)]
        remove_previews: bool,
        /// Time for which browsers may cache its pages, and IPFS nodes its IPNS record [default: 1m]
        #[arg(long, value_name = "DURATION", value_parser = settings::seconds)]
        ttl: Option<u32>,
        /// Give the name of a removed user to the new user who is called the same; only for administrators
        #[arg(long)]
        give_back: bool,
    },
    /// Unpin all versions of a name but the current one, and remove them from its history
    Prune {
        name: String,
        /// Also delete at once the blocks of earlier versions and edits that no pin needs. That cannot be undone
        #[arg(long)]
        purge: bool,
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
        NameCommand::Promote { name, cid, if_current, waiting } => {
            let cid =
                cid.as_deref().map(to_cid).transpose().map_err(|error| Failure::local("reading the CID", error))?;
            let cid = cid.map(|cid| cid.to_bytes()).unwrap_or_default();
            let request = PromoteRequest { name, cid, if_current: condition(if_current.as_deref())? };
            waiting.report(client, encoding, client.names().promote(request).await?.into_inner()).await
        }
        NameCommand::Set { name, settings, remove_previews, remove_domain, ttl, give_back } => {
            let existence = Existence::MustExist.into();
            let request = ConfigureName {
                existence,
                remove_domains: remove_domain,
                ttl_seconds: ttl,
                give_back,
                remove_previews,
                ..settings.request(&name)
            };
            settings.privacy.check(client).await?;
            let before = settings.privacy.name_now(client, &name).await;
            let name = client.names().configure(request).await?.into_inner();
            show::warn(&name.warnings);
            if settings.privacy.stated().is_some() {
                settings.privacy.report_on_name(client, &name, &before).await?;
            }
            show::describe(encoding, &name)
        }
        NameCommand::Prune { name, purge } => prune(client, encoding, name, purge).await,
        NameCommand::Rm { name, force } => remove(client, name, force).await,
        NameCommand::Approve { name } => approve(client, name).await,
    }
}

/// Parses the value of `--if-current`.
pub fn condition(text: Option<&str>) -> Outcome<Option<Vec<u8>>> {
    text.map(parse_condition).transpose().map_err(|error| Failure::local("reading --if-current", error))
}

async fn prune(client: &Client, encoding: Encoding, label: String, purge: bool) -> Outcome {
    let existence = Existence::MustExist.into();
    let request = ConfigureName { name: label, existence, remove_versions: true, purge, ..ConfigureName::default() };
    let name = client.names().configure(request).await?.into_inner();
    // A peer with 0.5.0 ignores the fields.
    if name.versions.len() > 1 || (purge && name.purged_index == 0) {
        return Err(Failure::local("removing the versions", "this needs release 0.6.0 or later on all peers"));
    }
    if purge {
        output::note("the peers now delete what no pin, upload or other user needs; a peer that is down does so later");
    }
    show::describe(encoding, &name)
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
