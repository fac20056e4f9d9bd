//! Divides what is limited for the whole cluster among its users. Pure functions.

/// A user gets another item only if at least this many are free for each one that the user has.
const FREE_PER_OWN: usize = 4;

/// The share of a user shrinks as the cluster fills up, so that later users still get some.
pub fn has_room(own: usize, free: usize) -> bool {
    own * FREE_PER_OWN < free
}
