//! The commands `ctl token …`.

use std::time::Duration;

use pinfold_common::time::{Period, Timestamp};
use pinfold_proto::api;
use pinfold_proto::types::Role;
use serde_json::json;

use super::user::RoleName;
use super::user::{role_name, time};
use crate::cli::Encoding;
use crate::client::{Client, Outcome};
use crate::output;

#[derive(Clone, Debug, clap::Subcommand)]
pub enum Token {
    /// Create a token and print it. Save the token, because it cannot be shown again
    Create(TokenCreate),
    /// List your tokens, without their secrets. Administrators see those of all users
    Ls,
    /// Revoke a token on all peers
    Revoke {
        /// ID of the token, as shown by `ctl token ls`
        id: String,
    },
}

#[derive(Clone, Debug, clap::Args)]
pub struct TokenCreate {
    /// Permissions of the token, which never exceed those of its owner
    #[arg(long, required_unless_present = "publish")]
    pub role: Option<RoleName>,
    /// Allow no change except new versions of this name, as a deployment needs; repeatable
    #[arg(long, value_name = "NAME")]
    pub publish: Vec<String>,
    /// Time until the token expires, such as 12h, 30d, 6mo or 1y, or `never`
    #[arg(long, value_name = "DURATION", default_value = "90d")]
    pub expires_in: Lifetime,
    /// Description, such as the name of the program that uses the token
    #[arg(long, default_value = "", hide_default_value = true)]
    pub name: String,
    /// User on whose behalf the token acts [default: the user who creates it]
    #[arg(long, value_name = "USER")]
    pub owner: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lifetime {
    Limited(Period),
    Unlimited,
}

impl std::str::FromStr for Lifetime {
    type Err = String;

    fn from_str(text: &str) -> Result<Lifetime, String> {
        const DAY_SECONDS: u64 = 24 * 3600;
        if text == "never" {
            return Ok(Lifetime::Unlimited);
        }
        let days = text.strip_suffix('d').and_then(|days| days.parse::<u32>().ok());
        match days {
            Some(days) => Ok(Lifetime::Limited(Duration::from_secs(u64::from(days) * DAY_SECONDS).into())),
            None => Period::parse(text).map(Lifetime::Limited).map_err(|error| error.message),
        }
    }
}

/// Prints only the token to stdout, so that scripts can store it.
pub async fn create(client: &Client, encoding: Encoding, arguments: TokenCreate) -> Outcome {
    let TokenCreate { role, publish, expires_in, name, owner } = arguments;
    let expire_at_seconds = match expires_in {
        Lifetime::Unlimited => 0,
        Lifetime::Limited(period) => period.after(Timestamp::now()).map_or(i64::MAX, |end| end.seconds),
    };
    let role = role.map_or(Role::Pin, Role::from).into();
    let owner = owner.unwrap_or_default();
    let request = api::CreateTokenRequest { name, role, expire_at_seconds, owner, names: publish };
    let created = client.accounts().create_token(request).await?.into_inner();
    match encoding {
        Encoding::Json => output::print_json(&json!({"id": created.id, "token": created.secret})),
        Encoding::Text => {
            output::note(format_args!("token {}; it is shown only once:", created.id));
            output::print(&format!("{}\n", created.secret))
        }
    }
}

pub async fn ls(client: &Client, encoding: Encoding) -> Outcome {
    let tokens = client.accounts().list_tokens(api::ListTokensRequest {}).await?.into_inner().tokens;
    let mut list = output::List::new(encoding, &["ID", "NAME", "OWNER", "ROLE", "EXPIRES"]);
    for token in tokens {
        let role = role_name(token.role());
        let created = time(token.created);
        let expires = (token.expire_at_seconds != 0).then(|| Timestamp::from_seconds(token.expire_at_seconds));
        let rights =
            if token.names.is_empty() { role.to_owned() } else { format!("publish {}", token.names.join(", ")) };
        let cells = || {
            let expires = expires.map_or_else(|| "never".to_owned(), |at| at.to_string());
            Ok(vec![(&token.id).into(), (&token.name).into(), (&token.owner).into(), (&rights).into(), expires.into()])
        };
        list.add(cells, || match encoding {
            Encoding::Json => output::print_json(&json!({
                "id": token.id,
                "name": token.name,
                "owner": token.owner,
                "role": role,
                "created": created,
                "expires": expires,
                "names": token.names,
            })),
            Encoding::Text => {
                let lifetime = expires.map_or_else(|| "never expires".to_owned(), |at| format!("expires {at}"));
                output::print(&format!("{} | {} | {rights} of {} | {lifetime}\n", token.id, token.name, token.owner))
            }
        })?;
    }
    list.finish()
}

pub async fn revoke(client: &Client, id: String) -> Outcome {
    client.accounts().revoke_token(api::RevokeTokenRequest { id }).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_lifetimes_can_be_given_in_days() {
        let parse = |text: &str| text.parse::<Lifetime>().ok();
        assert_eq!(parse("30d"), Some(Lifetime::Limited(Duration::from_secs(30 * 24 * 3600).into())));
        assert_eq!(parse("12h"), Some(Lifetime::Limited(Duration::from_secs(12 * 3600).into())));
        assert_eq!(parse("1y"), Some(Lifetime::Limited(Period::parse("12mo").unwrap())));
        assert_eq!(
            (parse("never"), parse("d"), parse("-1d"), parse("")),
            (Some(Lifetime::Unlimited), None, None, None)
        );
    }
}
