//! Judges a copy that is not complete, by its number of failed attempts and the reason of the last one. This module does
//! no I/O.

use pinfold_proto::types::Reason;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Nothing says that the content is missing: there was no attempt yet, or the node was at fault.
    Pending,
    /// The content could not be fetched.
    Failed,
    /// The node has lost or damaged a part of the content.
    Damaged,
}

pub fn condition(attempts: u32, reason: Reason) -> Condition {
    match reason {
        Reason::Damaged => Condition::Damaged,
        Reason::None | Reason::NoProviders | Reason::Stalled | Reason::Refused | Reason::OverQuota if attempts > 0 => {
            Condition::Failed
        }
        Reason::None
        | Reason::NoProviders
        | Reason::Stalled
        | Reason::Refused
        | Reason::NodeDown
        | Reason::NodeTimeout
        | Reason::DiskFull
        | Reason::OverQuota
        | Reason::QueueFull => Condition::Pending,
    }
}

/// Whether another peer may be able to make a copy although this one cannot.
pub fn is_stuck(attempts: u32, reason: Reason) -> bool {
    attempts > 0 && [Reason::Damaged, Reason::DiskFull].contains(&reason)
}
