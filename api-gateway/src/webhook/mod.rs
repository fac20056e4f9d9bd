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

    pub async fn post(&self, text: &str) -> Result<()> {
        let failed = |error: reqwest::Error| {
            Error::unavailable(format!("cannot post to {KEY}: {}", root_cause(&error.without_url())))
        };
        // A redirect would turn the request into a GET without the message.
        let client = http_client::builder().redirect(Policy::none()).timeout(POST_DEADLINE).build().map_err(failed)?;
        let (media_type, body) = self.format.write(&format!("{text} (Pinfold on {})", self.sender));
        let request = client.post(self.url.clone()).header(CONTENT_TYPE, media_type).body(body);
        let status = request.send().await.map_err(failed)?.status();
        if !status.is_success() {
            return Err(Error::unavailable(format!("the server of {KEY} answered {status}")));
        }
        Ok(())
    }
}
