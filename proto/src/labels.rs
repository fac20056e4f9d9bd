//! The forms of the labels of names.

/// Maximum length of a name, which is that of a DNS label.
pub const MAX_NAME_BYTES: usize = 63;
/// Begins the label of a tree, which therefore is no DNS label.
pub const TREE: char = '_';

pub fn is_label(text: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&text.len())
        && text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
        && !text.starts_with('-')
        && !text.ends_with('-')
}

/// Whether this is the label of a name that has a user's mutable files.
pub fn is_tree(label: &str) -> bool {
    label.strip_prefix(TREE).is_some_and(|user| user.is_empty() || is_label(user.strip_prefix(TREE).unwrap_or(user)))
}
