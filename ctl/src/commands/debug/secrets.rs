//! Removes secrets from texts.

use std::path::Path;

use pinfold_common::config::FILE_NAME;
use pinfold_common::security::identity::{IDENTITY_FILE, PRIVATE_KEY_VARIABLE};
use pinfold_common::security::secret::{SECRET_VARIABLE, SECRETS_FILE};
use serde_json::Value;

use crate::cli::Global;

const HIDDEN: &str = "[hidden]";
/// Files of a peer that contain secrets.
const FILES: [&str; 3] = [FILE_NAME, SECRETS_FILE, IDENTITY_FILE];
/// JSON fields whose values are secret, including all nested values.
const FIELDS: [&str; 6] = ["notify_url", "secret", "auth_secret", "accepted", "private_key", "basic_auth_credentials"];
/// Environment variables with secrets.
const VARIABLES: [&str; 3] = [SECRET_VARIABLE, PRIVATE_KEY_VARIABLE, "CLUSTER_MONITOR_NOTIFYURL"];
/// Prefixes that mark a secret: an API token, a password hash or HTTP credentials.
const PREFIXES: [&str; 4] = [TOKEN_PREFIX, "$argon2", "Bearer ", "Basic "];
const TOKEN_PREFIX: &str = "pinfold_";
/// Secrets of at least this length are replaced wherever they occur. A shorter secret could be part of an ordinary
/// word.
const MIN_LENGTH: usize = 4;

/// The secrets of one peer and its operator.
pub struct Secrets(Vec<String>);

impl Secrets {
    pub fn of_peer(folder: &Path, global: &Global) -> Secrets {
        let mut found = Vec::new();
        for name in FILES {
            let text = pinfold_common::text::read_to_string(folder.join(name)).unwrap_or_default();
            if let Ok(tree) = serde_json::from_str::<Value>(&text) {
                collect(&tree, Sensitivity::Ordinary, &mut found);
            }
        }
        found.extend(VARIABLES.iter().filter_map(|name| std::env::var(name).ok()));
        // `CLUSTER_RESTAPI_BASICAUTHCREDENTIALS=user:password,user:password`
        let lists = std::env::vars_os().filter(|(name, _)| name.to_string_lossy().ends_with("_BASICAUTHCREDENTIALS"));
        let pairs: Vec<String> = lists.flat_map(|(_, value)| split(&value.to_string_lossy())).collect();
        found
            .extend(pairs.iter().chain(&global.basic_auth).filter_map(|pair| Some(pair.split_once(':')?.1.to_owned())));
        found.extend(global.token.clone());
        found.retain(|secret| secret.len() >= MIN_LENGTH);
        // Replace longer secrets first, because a secret may contain another one.
        found.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        Secrets(found)
    }

    pub fn hide(&self, text: &str) -> String {
        let text = self.0.iter().fold(text.to_owned(), |text, secret| text.replace(secret.as_str(), HIDDEN));
        PREFIXES.iter().fold(text, |text, prefix| hide_after(&text, prefix))
    }
}

fn split(list: &str) -> Vec<String> {
    list.split(',').map(str::to_owned).collect()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Sensitivity {
    Ordinary,
    /// This value is inside a field whose content is secret.
    Secret,
}

fn collect(tree: &Value, sensitivity: Sensitivity, found: &mut Vec<String>) {
    match tree {
        Value::String(text) if sensitivity == Sensitivity::Secret => found.push(text.clone()),
        Value::Array(list) => list.iter().for_each(|item| collect(item, sensitivity, found)),
        Value::Object(entries) => {
            for (name, value) in entries {
                let inside = if FIELDS.contains(&name.as_str()) { Sensitivity::Secret } else { sensitivity };
                collect(value, inside, found);
            }
        }
        Value::String(_) | Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Replaces what follows `prefix`, up to the next space or quotation mark.
fn hide_after(text: &str, prefix: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find(prefix) {
        let (before, found) = rest.split_at(at + prefix.len());
        let is_end = |letter: char| letter.is_whitespace() || matches!(letter, '"' | '\'' | '`' | '\\');
        let (word, after) = found.split_at(found.find(is_end).unwrap_or(found.len()));
        shown.push_str(before);
        shown.push_str(if prefix == TOKEN_PREFIX && !is_token(word) { word } else { HIDDEN });
        rest = after;
    }
    shown.push_str(rest);
    shown
}

/// Whether the text after [`TOKEN_PREFIX`] belongs to an API token. The names of metrics have the same prefix.
fn is_token(word: &str) -> bool {
    let is_hex = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_hexdigit());
    word.split_once('_').is_some_and(|(id, secret)| is_hex(id) && secret.get(..8).is_some_and(is_hex))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::commands::program::Cli;

    #[test]
    fn secrets_are_removed_wherever_they_appear() {
        let folder = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(folder.path().join(name), text).unwrap();
        write(
            FILE_NAME,
            r#"{"cluster":{"secret":"5ec2e7","peername":"plain"},
                            "api":{"restapi":{"basic_auth_credentials":{"ann":"hunter2"}}}}"#,
        );
        write(SECRETS_FILE, r#"{"step":1,"accepted":["01d5ec2e7"]}"#);
        write(IDENTITY_FILE, r#"{"id":"12D3","private_key":"CAESQ+/="}"#);
        let cli = Cli::parse_from(["ctl", "--basic-auth", "bob:pa55word", "debug", "bundle"]);
        let secrets = Secrets::of_peer(folder.path(), &cli.global);
        let text = "plain ann 12D3 pinfold_consensus_pins 5 pinfold_connector_disk_full";
        assert_eq!(secrets.hide(text), text);
        let token = "pinfold_0a1b2c_00112233445566778899";
        for secret in ["5ec2e7", "01d5ec2e7", "CAESQ+/=", "hunter2", "pa55word"] {
            assert_eq!(secrets.hide(&format!("<{secret}>")), "<[hidden]>");
        }
        assert_eq!(secrets.hide(&format!("token {token}, ")), "token pinfold_[hidden] ");
        let hash = r#"{"hash":"$argon2id$v=19$m=19456,t=2,p=1$c2FsdA$aGFzaA"}"#;
        assert_eq!(secrets.hide(hash), r#"{"hash":"$argon2[hidden]"}"#);
        assert_eq!(secrets.hide("Authorization: Basic YTpi"), "Authorization: Basic [hidden]");
    }
}
