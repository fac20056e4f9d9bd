//! Formats numbers, sizes and times so that they are easy to read. The exact values appear on hover. Pure functions.

use maud::{Html, html};
pub use pinfold_common::model::phrases::count;
use pinfold_common::model::phrases::relative_text;
pub use pinfold_common::size::number_text as number;
use pinfold_common::size::size_text;
use pinfold_common::time::Timestamp;

/// Number of characters at both ends of a shortened CID.
const CID_START: usize = 12;
const CID_END: usize = 6;

pub fn size(bytes: u64) -> Html {
    html! { span title={ (number(bytes)) " bytes" } { (size_text(bytes)) } }
}

/// Shows the text between backticks as code.
pub fn with_code(text: &str) -> Html {
    html! {
        @for (at, part) in text.split('`').enumerate() {
            @if at % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

/// A time relative to now, such as "4 minutes ago", or a dash if the time is not set.
pub fn time(at: Timestamp, now: Timestamp) -> Html {
    if at.is_unset() {
        return html! { "–" };
    }
    let exact = at.truncated().to_string();
    let title = exact.replace('T', " ").replace('Z', " UTC");
    html! { time datetime=(exact) title=(title) { (relative(at, now)) } }
}

/// Describes a time relative to now. Times within the last minute are "just now", because open pages would otherwise
/// change every second.
pub fn relative(at: Timestamp, now: Timestamp) -> String {
    match at.seconds.saturating_sub(now.seconds) {
        -59..=0 => "just now".to_owned(),
        offset => relative_text(offset.saturating_mul(1000)),
    }
}

/// A duration, such as "4 minutes".
pub fn duration(seconds: u64) -> String {
    match seconds {
        0..60 => "less than a minute".to_owned(),
        60..5400 => count((seconds + 30) / 60, "minute"),
        5400..129_600 => count((seconds + 1800) / 3600, "hour"),
        _ => count((seconds + 43_200) / 86_400, "day"),
    }
}

/// The beginning and the end of a long ID.
pub fn short(id: &str) -> String {
    match (id.get(..CID_START), id.len().checked_sub(CID_END).and_then(|at| id.get(at..))) {
        (Some(start), Some(end)) if id.len() > CID_START + CID_END + 1 => format!("{start}…{end}"),
        _ => id.to_owned(),
    }
}

/// Turns an error message into a sentence.
pub fn sentence(message: &str) -> String {
    let end = if message.ends_with(['.', '?', '!']) { "" } else { "." };
    format!("{}{end}", capitalized(message))
}

pub fn capitalized(text: &str) -> String {
    let mut letters = text.chars();
    let first: String = letters.next().into_iter().flat_map(char::to_uppercase).collect();
    format!("{first}{}", letters.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_separators_and_agree_with_their_nouns() {
        assert_eq!([number(0), number(999), number(1_048_202)], ["0", "999", "1,048,202"]);
        assert_eq!([count(1, "copy"), count(1204, "copy")], ["1 copy", "1,204 copies"]);
        assert_eq!(size(3_100_000).into_string(), "<span title=\"3,100,000 bytes\">3.1 MB</span>");
    }

    #[test]
    fn times_are_relative_with_the_exact_one_on_hover() {
        let now = Timestamp::parse("2026-01-02T03:04:05Z").unwrap();
        let at = |seconds: i64| Timestamp::from_seconds(now.seconds + seconds);
        assert_eq!([relative(at(-5), now), relative(at(-240), now)], ["just now", "4 minutes ago"]);
        assert_eq!(relative(at(86_400), now), "1 day from now");
        assert!(time(at(0), now).into_string().contains("title=\"2026-01-02 03:04:05 UTC\""));
        assert_eq!(time(Timestamp::default(), now).into_string(), "–");
        assert_eq!([duration(5), duration(200), duration(7200)], ["less than a minute", "3 minutes", "2 hours"]);
    }

    #[test]
    fn long_ids_are_shortened_and_messages_become_sentences() {
        assert_eq!(short("bafkqaaa"), "bafkqaaa");
        assert_eq!(short("bafybeihkeumupxlovpprzakylupewgxeyff"), "bafybeihkeum…gxeyff");
        assert_eq!([sentence("no leader"), sentence("Why?"), sentence("")], ["No leader.", "Why?", "."]);
    }
}
