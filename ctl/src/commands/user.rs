//! The commands `ctl user …`.

use pinfold_common::password;
use pinfold_common::time::Timestamp;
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
    /// Everything
    Admin,
}

impl From<RoleName> for Role {
    fn from(role: RoleName) -> Role {
        match role {
            RoleName::Read => Role::Read,
            RoleName::Pin => Role::Pin,
            RoleName::Admin => Role::Admin,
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
    /// List all users
    Ls,
    /// Remove a user and revoke the user's tokens. The user's pins stay
    Rm {
        /// Name of the user
        name: String,
    },
}

#[derive(Clone, Debug, clap::Args)]
pub struct UserAdd {
    /// User name, which may contain letters, digits, and the characters . _ @ -
    pub name: String,
    /// Permissions of the user. Required for all but the first user, who is always an administrator
    #[arg(long)]
    pub role: Option<RoleName>,
}

pub async fn add(client: &Client, arguments: UserAdd) -> Outcome {
    let UserAdd { name, role } = arguments;
    let role = role.map_or(Role::Unspecified, Into::into).into();
    let password = read_password(&name)?;
    let request = api::AddUserRequest { name: name.clone(), role, password };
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
    let mut list = output::List::new(encoding, &["NAME", "ROLE", "CREATED"]);
    for user in users {
        let (role, created) = (role_name(user.role()), time(user.created));
        let cells = || Ok(vec![(&user.name).into(), role.into(), created.into()]);
        list.add(cells, || match encoding {
            Encoding::Json => output::print_json(&json!({"name": user.name, "role": role, "created": created})),
            Encoding::Text => output::print(&format!("{} | {role} | created {created}\n", user.name)),
        })?;
    }
    list.finish()
}

pub async fn rm(client: &Client, name: String) -> Outcome {
    client.accounts().remove_user(api::RemoveUserRequest { name }).await?;
    Ok(())
}

pub fn role_name(role: Role) -> &'static str {
    match role {
        Role::Unspecified => "unknown",
        Role::Read => "read",
        Role::Pin => "pin",
        Role::Admin => "admin",
    }
}

pub fn time(time: Option<types::Time>) -> Timestamp {
    time.map(Timestamp::from).unwrap_or_default().truncated()
}
