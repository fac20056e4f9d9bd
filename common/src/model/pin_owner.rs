//! The owners of pins. An owner is a user, or one of the user's names, written as `<user>:<name>`.

/// User names cannot contain it.
const SEPARATOR: char = ':';
/// Follows the name in the owner of the pins that a mirror has chosen.
pub(crate) const PART_SUFFIX: &str = ".part";
/// Maximum length of what follows the separator.
const MAX_HOLDER_BYTES: usize = 80;

pub(crate) fn of_name(user: &str, name: &str) -> String {
    format!("{user}{SEPARATOR}{name}")
}

/// The user behind an owner, whose quota the pin counts against.
pub fn payer(owner: &str) -> &str {
    owner.split_once(SEPARATOR).map_or(owner, |(user, _)| user)
}

/// The name behind an owner, if there is one.
pub fn holding_name(owner: &str) -> Option<&str> {
    owner.split_once(SEPARATOR).map(|(_, name)| name.trim_end_matches(PART_SUFFIX))
}

pub(crate) fn fits(owner: &str, max_user_bytes: usize) -> bool {
    payer(owner).len() <= max_user_bytes && owner.len() - payer(owner).len() <= MAX_HOLDER_BYTES
}
