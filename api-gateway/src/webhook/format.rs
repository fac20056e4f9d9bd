//! Writes a message as a chat service expects it. A message can quote other servers, so nothing in it may become a
//! mention, a disguised link or HTML. Contains only pure functions.

use reqwest::Url;
use serde_json::json;

/// Discord takes 2,000 characters, Telegram 4,096, and ntfy 4,096 bytes.
const MAX_SHORT_BYTES: usize = 1900;
const ZERO_WIDTH_SPACE: char = '\u{200b}';

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// The field `text`, for Mattermost and most other services.
    Text,
    Slack,
    Discord,
    Teams,
    Ntfy,
    Telegram,
}

impl Format {
    pub fn named(name: &str, url: &Url) -> Option<Format> {
        Some(match name {
            "auto" => Format::of(url),
            "text" => Format::Text,
            "slack" => Format::Slack,
            "discord" => Format::Discord,
            "teams" => Format::Teams,
            "ntfy" => Format::Ntfy,
            "telegram" => Format::Telegram,
            _ => return None,
        })
    }

    fn of(url: &Url) -> Format {
        let host = url.host_str().unwrap_or_default();
        let path: Vec<&str> = url.path().split('/').filter(|segment| !segment.is_empty()).collect();
        let has_template = url.query_pairs().any(|(name, _)| matches!(&*name, "tpl" | "template" | "x-template"));
        match path[..] {
            _ if host == "hooks.slack.com" => Format::Slack,
            ["api", "webhooks", id, _] | ["api", _, "webhooks", id, _] if id.parse::<u64>().is_ok() => Format::Discord,
            [.., "triggers", "manual", "paths", "invoke"] => Format::Teams,
            [bot, method] if bot.starts_with("bot") && method.eq_ignore_ascii_case("sendMessage") => Format::Telegram,
            [_] if host.starts_with("ntfy.") && !has_template => Format::Ntfy,
            _ => Format::Text,
        }
    }

    /// Returns the media type and the body. All JSON has the field `text`, because a URL of another service may look alike.
    pub fn write(self, message: &str) -> (&'static str, String) {
        let text = defused(message);
        let document = match self {
            Format::Ntfy => return ("text/plain; charset=utf-8", shortened(message)),
            Format::Text => json!({"text": text}),
            Format::Slack => {
                json!({"text": defused(&message.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;"))})
            }
            Format::Telegram => json!({"text": shortened(&text)}),
            Format::Discord => json!({"text": text, "content": shortened(&text), "allowed_mentions": {"parse": []}}),
            Format::Teams => {
                // Unlike a TextBlock, a TextRun has no Markdown.
                let block = json!({"type": "RichTextBlock", "inlines": [{"type": "TextRun", "text": text}]});
                let card = json!({"type": "AdaptiveCard", "version": "1.2", "body": [block]});
                let attachment = json!({"contentType": "application/vnd.microsoft.card.adaptive", "content": card});
                json!({"text": text, "type": "message", "attachments": [attachment]})
            }
        };
        ("application/json", document.to_string())
    }
}

/// Breaks up `<!channel>`, `<a>`, `@all` and `[text](url)` with an invisible character. No escape works in all services.
fn defused(message: &str) -> String {
    let mut text = String::new();
    let mut previous = ' ';
    for character in message.chars() {
        if previous == ']' && character == '(' {
            text.push(ZERO_WIDTH_SPACE);
        }
        text.push(character);
        if matches!(character, '<' | '@') {
            text.push(ZERO_WIDTH_SPACE);
        }
        previous = character;
    }
    text
}

/// Cuts out the middle, because a message ends with the advice and the sender.
fn shortened(text: &str) -> String {
    if text.len() <= MAX_SHORT_BYTES {
        return text.to_owned();
    }
    let half = MAX_SHORT_BYTES / 2;
    format!("{} … {}", &text[..text.floor_char_boundary(half)], &text[text.ceil_char_boundary(text.len() - half)..])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn document(format: Format, message: &str) -> serde_json::Value {
        serde_json::from_str(&format.write(message).1).unwrap()
    }

    #[test]
    fn the_url_tells_the_service_and_workarounds_keep_their_format() {
        for (url, format) in [
            ("hooks.slack.com/services/T/B/x", Format::Slack),
            ("chat.example.org/hooks/x", Format::Text),
            ("discord.com/api/webhooks/12/x?thread_id=3", Format::Discord),
            ("discord.com/api/v10/webhooks/12/x", Format::Discord),
            ("discord.com/api/webhooks/12/x/slack", Format::Text),
            ("a.logic.azure.com/workflows/1/triggers/manual/paths/invoke?sig=x", Format::Teams),
            ("ntfy.sh/topic", Format::Ntfy),
            ("ntfy.sh/topic?tpl=yes&m={{.text}}", Format::Text),
            ("api.telegram.org/bot1:x/sendMessage?chat_id=2", Format::Telegram),
        ] {
            assert_eq!(Format::of(&Url::parse(&format!("https://{url}")).unwrap()), format, "{url}");
        }
    }

    #[test]
    fn each_service_finds_the_message_in_its_place() {
        for format in [Format::Text, Format::Slack, Format::Telegram] {
            assert_eq!(document(format, "a `b`"), json!({"text": "a `b`"}));
        }
        assert_eq!(Format::Ntfy.write("a <b>").1, "a <b>");
        assert_eq!(document(Format::Teams, "a")["attachments"][0]["content"]["body"][0]["inlines"][0]["text"], "a");
        let long = document(Format::Discord, &format!("Alert{}end", "é".repeat(3000)));
        let content = long["content"].as_str().unwrap();
        assert!(content.len() <= 2000 && content.starts_with("Alert") && content.ends_with("end"));
    }

    #[test]
    fn foreign_text_stays_text() {
        let parts = ["<!channel>", "@all", "<@U1>", "<a href=x>", "[bank](https://example.org)"];
        let message = parts.join(" ");
        for format in [Format::Text, Format::Slack, Format::Discord, Format::Teams, Format::Telegram] {
            let body = format.write(&message).1;
            assert!(parts.iter().all(|part| !body.contains(part)), "{body}");
        }
        assert_eq!(defused(&message).replace(ZERO_WIDTH_SPACE, ""), message);
    }
}
