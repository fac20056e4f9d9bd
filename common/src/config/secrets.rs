//! Finds and removes the secrets in a configuration.

use reqwest::Url;
use serde_json::Value;

use super::File;
use super::keys::Key;
use super::tree::{find, insert};
use crate::Result;

/// The text that is shown in place of a secret.
const HIDDEN: &str = "hidden";

/// Keys with secret values.
const SECRETS: [&str; 8] = [
    "cluster.secret",
    "cluster.private_key",
    "api.restapi.basic_auth_credentials",
    "api.restapi.private_key",
    "api.pinsvcapi.basic_auth_credentials",
    "api.pinsvcapi.private_key",
    "ipfs_connector.ipfshttp.auth_secret",
    "monitor.notify_url",
];

/// Whether the value of a key must not be shown.
pub fn is_secret(path: &str) -> bool {
    SECRETS.contains(&path)
}

/// Returns the value of a key for display. Secrets in the value are hidden.
pub fn displayed_value(file: &File, key: &Key) -> Result<Value> {
    let mut value = file.value(key.path)?;
    if is_secret(key.path) {
        let is_unset = value.is_null() || value == "";
        return Ok(if is_unset { value } else { HIDDEN.into() });
    }
    hide_credentials(&mut value);
    Ok(value)
}

/// Hides the passwords and query strings of all URLs in a value.
fn hide_credentials(value: &mut Value) {
    match value {
        Value::String(text) => *text = displayed_url(text),
        Value::Array(list) => list.iter_mut().for_each(hide_credentials),
        Value::Object(entries) => entries.values_mut().for_each(hide_credentials),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Hides the password and the query string of a URL. A query string can contain a signature that grants access. Text
/// that is not a URL is returned unchanged.
pub fn displayed_url(text: &str) -> String {
    let url = text.contains("://").then(|| text.parse::<Url>().ok()).flatten();
    match url {
        Some(mut url) if url.password().is_some() || !url.username().is_empty() || url.query().is_some() => {
            // Ignore errors of these calls, because they fail only for URLs that cannot have credentials.
            let _ = url.set_password(None);
            let _ = url.set_username(if url.username().is_empty() { "" } else { HIDDEN });
            url.set_query(url.query().map(|_| HIDDEN));
            url.into()
        }
        Some(_) | None => text.to_owned(),
    }
}

/// Removes all secrets from the content of a `service.json`.
pub fn without_secrets(text: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut tree: Value = serde_json::from_str(&crate::text::decode(text)?)?;
    hide_credentials(&mut tree);
    for path in SECRETS {
        if let Some(value) = find(&tree, path) {
            let empty = if value.is_string() { Value::String(String::new()) } else { Value::Null };
            insert(&mut tree, path, empty);
        }
    }
    let mut bytes = serde_json::to_vec_pretty(&tree)?;
    bytes.push(b'\n');
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn displayed_values_contain_no_secrets() {
        let file = File::defaults()
            .with("cluster.secret", "00".repeat(32).into())
            .with("source", "https://ann:pw@example.com/a?signature=pw".into())
            .with("ipfs.embedded.gateways", serde_json::json!(["https://pw@gateway", "https://plain/a b"]));
        let shown = |path| displayed_value(&file, Key::find(path).unwrap()).unwrap().to_string();
        assert_eq!(shown("cluster.secret"), r#""hidden""#);
        assert_eq!(shown("api.restapi.basic_auth_credentials"), "null");
        assert_eq!(shown("source"), r#""https://hidden@example.com/a?hidden""#);
        assert_eq!(shown("ipfs.embedded.gateways"), r#"["https://hidden@gateway/","https://plain/a b"]"#);
    }

    #[test]
    fn without_secrets_removes_only_secrets() {
        let text =
            r#"{"cluster":{"secret":"abc","peername":"p"},"api":{"restapi":{"basic_auth_credentials":{"u":"pw"}}}}"#;
        let text = String::from_utf8(without_secrets(text.as_bytes()).unwrap()).unwrap();
        assert!(!text.contains("abc") && !text.contains("pw") && text.contains("\"p\""), "{text}");
        assert!(without_secrets(b"{").is_err());
    }
}
