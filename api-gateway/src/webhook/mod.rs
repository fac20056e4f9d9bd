//! The webhook in `monitor.notify_url`, to which a peer posts messages for its operators.

mod format;

use std::time::Duration;

use pinfold_common::config::File;
use pinfold_common::error::root_cause;
use pinfold_common::{Error, Result, http_client};
use reqwest::Url;
use reqwest::header::CONTENT_TYPE;
use reqwest::redirect::Policy;

use self::format::Format;

pub const KEY: &str = "monitor.notify_url";
const FORMAT_KEY: &str = "monitor.notify_format";
const POST_DEADLINE: Duration = Duration::from_secs(15);
/// Maximum number of characters that an error quotes from the answer of the server.
const MAX_QUOTED_CHARS: usize = 200;
/// Parts of the URL with at least this length count as secrets.
const MIN_SECRET_BYTES: usize = 4;

/// Why a message has not been accepted.
#[derive(Debug)]
pub struct Failure {
    pub error: Error,
    /// Whether the cause may be this message, and not the server or the line.
    pub is_refusal: bool,
    pub retry_after: Option<Duration>,
}

/// The URL is a secret, so no error and no log contains it.
#[derive(Clone)]
pub struct Webhook {
    url: Url,
    format: Format,
    /// The name of this peer, with which each message ends.
    sender: String,
}

impl Webhook {
    /// Returns `None` if no webhook is configured.
    pub fn of(file: &File) -> Result<Option<Webhook>> {
        let text = file.string(KEY)?;
        let format_name = file.string(FORMAT_KEY)?;
        if text.trim().is_empty() {
            return Ok(None);
        }
        let url = Url::parse(text.trim()).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let url = url.ok_or_else(|| Error::invalid(format!("{KEY}: must be an http or https URL")))?;
        let format = Format::named(&format_name, &url).ok_or_else(|| {
            Error::invalid(format!("{FORMAT_KEY}: must be auto, text, slack, discord, teams, ntfy or telegram"))
        })?;
        Ok(Some(Webhook { url, format, sender: file.peername()? }))
    }

    pub async fn post(&self, text: &str) -> Result<(), Failure> {
        let failed = |error: reqwest::Error| Failure {
            error: Error::unavailable(format!("cannot post to {KEY}: {}", root_cause(&error.without_url()))),
            is_refusal: false,
            retry_after: None,
        };
        // A redirect would turn the request into a GET without the message.
        let client = http_client::builder().redirect(Policy::none()).timeout(POST_DEADLINE).build().map_err(failed)?;
        let (media_type, body) = self.format.write(&format!("{text} (Pinfold on {})", self.sender));
        let request = client.post(self.url.clone()).header(CONTENT_TYPE, media_type).body(body);
        let mut response = request.send().await.map_err(failed)?;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let retry_after = http_client::retry_after(response.headers());
        let answer = response.chunk().await.ok().flatten().unwrap_or_default();
        let message = format!("the server of {KEY} answered {status}{}", self.quote(&answer));
        let is_refusal = retry_after.is_none() && !matches!(status.as_u16(), 408 | 429 | 502..=504);
        let is_lasting = is_refusal && !status.is_server_error();
        let error = if is_lasting { Error::rejected(message) } else { Error::unavailable(message) };
        Err(Failure { error, is_refusal, retry_after })
    }

    /// Returns the beginning of an answer for an error, without any part of the URL. Pages of HTML are left out.
    fn quote(&self, answer: &[u8]) -> String {
        let mut text = String::from_utf8_lossy(answer).trim().replace(char::is_control, " ");
        if text.is_empty() || text.starts_with('<') {
            return String::new();
        }
        let values: Vec<_> = self.url.query_pairs().map(|(_, value)| value).collect();
        let path = percent_encoding::percent_decode_str(self.url.path()).decode_utf8_lossy();
        // Words stay the same however the server escapes the characters between them.
        let mut secrets: Vec<&str> = [&path, self.url.username(), self.url.password().unwrap_or_default()]
            .into_iter()
            .chain(values.iter().map(AsRef::as_ref))
            .flat_map(|part| part.split(|character: char| !character.is_ascii_alphanumeric()))
            .filter(|word| word.len() >= MIN_SECRET_BYTES)
            .collect();
        secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        for secret in secrets {
            text = text.replace(secret, "…");
        }
        format!(": {}", text.chars().take(MAX_QUOTED_CHARS).collect::<String>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_quoted_without_the_url() {
        let url = Url::parse("https://example.org/hooks/s3cr3t?chat_id=987654").unwrap();
        let webhook = Webhook { url, format: Format::Text, sender: String::new() };
        assert_eq!(webhook.quote(b"no %2Fs3cr3t\nfor chat_id 987654\n"), ": no %2F… for chat_id …");
        assert_eq!(webhook.quote(b"<html>"), "");
    }
}
