//! The commands `ctl user …`.

mod removal;

use pinfold_common::machine::confirmation::Confirm;
use pinfold_common::security::password;
use pinfold_common::time::Timestamp;
use pinfold_proto::types::DefaultPrivacy;
use pinfold_proto::types::Role;
use pinfold_proto::{api, types};
use serde_json::json;

use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::output;

/// What a user or a token may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum RoleName {
    /// View pins, peers and their status, and read content
    Read,
    /// Everything that `read` allows; also add and pin content, and unpin one's own pins
    Pin,
    /// What `pin` allows, but sees only its own pins, names and usage
    Tenant,
    /// Everything
    Admin,
}

impl From<RoleName> for Role {
    fn from(role: RoleName) -> Role {
        match role {
            RoleName::Read => Role::Read,
            RoleName::Pin => Role::Pin,
            RoleName::Tenant => Role::Tenant,
            RoleName::Admin => Role::Admin,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum DefaultPrivacyName {
    Private,
    Public,
    /// As the setting `cluster.private_by_default` says
    Cluster,
}

impl From<DefaultPrivacyName> for DefaultPrivacy {
    fn from(name: DefaultPrivacyName) -> DefaultPrivacy {
        match name {
            DefaultPrivacyName::Private => DefaultPrivacy::Private,
            DefaultPrivacyName::Public => DefaultPrivacy::Public,
            DefaultPrivacyName::Cluster => DefaultPrivacy::OfCluster,
        }
    }
}

#[derive(Clone, Debug, clap::Subcommand)]
pub enum User {
    /// Add a user. The command asks for the password, or reads it from standard input if that is not a terminal
    Add(UserAdd),
    /// Change a user's password, and log the user out. Only administrators can change the passwords of other users
    Passwd {
        /// Name of the user
        name: String,
    },
    /// Change the role, the limits or the default privacy of a user, or suspend the user. No pin is removed
    Set(UserSet),
    /// List all users
    Ls,
    /// Remove a user and revoke the user's tokens. The user's uploads without a pin end. The pins stay, unless --remove-pins is set
    Rm(UserRm),
}

#[derive(Clone, Debug, clap::Args)]
pub struct UserRm {
    /// Name of the user
    pub name: String,
    /// Also remove the user's pins and names. Other users keep theirs. Also works for a user who is removed already
    #[arg(long)]
    pub remove_pins: bool,
    /// With --remove-pins: do not ask for confirmation before IPNS keys are deleted
    #[arg(short, long, requires = "remove_pins")]
    pub force: bool,
}

#[derive(Clone, Debug, clap::Args)]
pub struct UserAdd {
    /// User name, which may contain letters, digits, and the characters . _ @ -
    pub name: String,
    /// Permissions of the user. Required for all but the first user, who is always an administrator
    #[arg(long)]
    pub role: Option<RoleName>,
    /// Confirm that this is the same person as the removed user of this name, whose pins the new user gets
    #[arg(long, value_name = "USER")]
    pub give_back: Option<String>,
}

#[derive(Clone, Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("changes").required(true).multiple(true))]
pub struct UserSet {
    /// Name of the user
    pub name: String,
    /// Maximum size of the user's pins, each counted with its maximum number of copies, such as 50GB; or `none`
    #[arg(long, group = "changes", value_name = "SIZE", value_parser = |text: &str| limit(text, crate::cli::size))]
    pub quota: Option<Limit>,
    /// Maximum number of pins; or `none`
    #[arg(long, group = "changes", value_name = "N", value_parser = |text: &str| limit(text, str::parse))]
    pub max_pins: Option<Limit>,
    /// New permissions. They also limit the user's tokens
    #[arg(long, group = "changes")]
    pub role: Option<RoleName>,
    /// Refuse the user's password and tokens, and stop following the user's names. The content stays available
    #[arg(long, group = "changes")]
    pub suspend: bool,
    /// End a suspension
    #[arg(long, group = "changes", conflicts_with = "suspend")]
    pub resume: bool,
    /// What the user's new content is if a request does not say so
    #[arg(long, group = "changes")]
    pub default_privacy: Option<DefaultPrivacyName>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit(Option<u64>);

fn limit<E>(text: &str, parse: impl Fn(&str) -> Result<u64, E>) -> Result<Limit, E> {
    if text.eq_ignore_ascii_case("none") { Ok(Limit(None)) } else { parse(text).map(|most| Limit(Some(most))) }
}

pub async fn set(client: &Client, arguments: UserSet) -> Outcome {
    let UserSet { name, quota, max_pins, role, suspend, resume, default_privacy } = arguments;
    if default_privacy == Some(DefaultPrivacyName::Private) {
        client.require_privacy().await?;
    }
    if role.is_some() || suspend || resume || default_privacy.is_some() {
        let default_privacy = default_privacy.map(|name| DefaultPrivacy::from(name).into());
        let role = role.map_or(Role::Unspecified, Into::into).into();
        let suspended = (suspend || resume).then_some(suspend);
        client
            .accounts()
            .set_access(types::AccessChange { name: name.clone(), role, suspended, default_privacy })
            .await?;
    }
    if quota.is_none() && max_pins.is_none() {
        return Ok(());
    }
    let change = types::LimitsChange {
        name,
        quota_bytes: quota.and_then(|limit| limit.0),
        max_pins: max_pins.and_then(|limit| limit.0),
        clear_quota: quota == Some(Limit(None)),
        clear_max_pins: max_pins == Some(Limit(None)),
    };
    client.accounts().set_limits(change).await?;
    Ok(())
}

pub async fn add(client: &Client, arguments: UserAdd) -> Outcome {
    let UserAdd { name, role, give_back } = arguments;
    let role = role.map_or(Role::Unspecified, Into::into).into();
    let password = read_password(&name)?;
    let request =
        api::AddUserRequest { name: name.clone(), role, password, give_back: give_back.as_ref() == Some(&name) };
    let role = client.accounts().add_user(request).await?.into_inner().role();
    let role = role_name(role);
    output::note(format_args!("added {name} with the role {role}; every request to the cluster now needs credentials"));
    Ok(())
}

pub async fn passwd(client: &Client, name: String) -> Outcome {
    let password = read_password(&name)?;
    client.accounts().set_password(api::SetPasswordRequest { name, password }).await?;
    Ok(())
}

fn read_password(name: &str) -> Outcome<String> {
    password::read_new(name).map_err(|error| Failure::local("reading the password", error))
}

pub async fn ls(client: &Client, encoding: Encoding) -> Outcome {
    let users = client.accounts().list_users(api::ListUsersRequest {}).await?.into_inner().users;
    let mut list = output::List::new(encoding, &["NAME", "ROLE", "CREATED", "QUOTA", "MAX PINS"]);
    for user in users {
        let role = role_name(user.role());
        let created = time(user.created);
        let quota = user.quota_bytes.map(output::size_text);
        let max_pins = user.max_pins.map(output::number_text);
        let mut limits = String::new();
        if let Some(quota) = &quota {
            limits += &format!(" | quota {quota}");
        }
        if let Some(max_pins) = &max_pins {
            limits += &format!(" | max pins {max_pins}");
        }
        if user.suspended {
            limits += " | suspended";
        }
        let mut access = if user.suspended { format!("{role}, suspended") } else { role.to_owned() };
        let default_privacy = match user.default_privacy() {
            DefaultPrivacy::OfCluster => None,
            DefaultPrivacy::Public => Some("public"),
            DefaultPrivacy::Private => Some("private"),
        };
        if let Some(privacy) = default_privacy {
            limits += &format!(" | {privacy} by default");
            access += &format!(", {privacy} by default");
        }
        let cell = |limit: &Option<String>| limit.as_deref().unwrap_or("none").into();
        let cells = || Ok(vec![(&user.name).into(), access.into(), created.into(), cell(&quota), cell(&max_pins)]);
        list.add(cells, || match encoding {
            Encoding::Json => output::print_json(&json!({
                "name": user.name,
                "role": role,
                "created": created,
                "quota": user.quota_bytes,
                "max_pins": user.max_pins,
                "suspended": user.suspended,
                "default_privacy": default_privacy,
            })),
            Encoding::Text => output::print(&format!("{} | {role} | created {created}{limits}\n", user.name)),
        })?;
    }
    list.finish()
}

pub async fn rm(client: &Client, encoding: Encoding, arguments: UserRm) -> Outcome {
    if arguments.remove_pins {
        return removal::with_pins(client, encoding, arguments.name, Confirm::of(arguments.force)).await;
    }
    client.accounts().remove_user(api::RemoveUserRequest { name: arguments.name }).await?;
    Ok(())
}

pub fn role_name(role: Role) -> &'static str {
    match role {
        Role::Unspecified => "unknown",
        Role::Read => "read",
        Role::Pin => "pin",
        Role::Tenant => "tenant",
        Role::Admin => "admin",
    }
}

pub fn time(time: Option<types::Time>) -> Timestamp {
    time.map(Timestamp::from).unwrap_or_default().truncated()
}
