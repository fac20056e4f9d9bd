//! Text for terminals: the characters with which untrusted text could manipulate one, and words for a shell.

/// Whether a character can hide or forge text on a terminal: control characters, including line breaks, and characters
/// that reverse the direction of text.
pub fn is_harmful(letter: char) -> bool {
    letter.is_control() || matches!(letter, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Quotes a text for a shell, if that is necessary.
pub fn shell_word(text: &str) -> String {
    let is_plain = |character: char| character.is_alphanumeric() || "/:._-".contains(character);
    if !text.is_empty() && text.chars().all(is_plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', "'\\''"))
    }
}
