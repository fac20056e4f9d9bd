//! Looks at the health without being asked: reports this peer's troubles to the others, and gives the verdict about the
//! cluster to the metrics and the webhook.

mod troubles;
mod verdict;

pub use troubles::report_troubles;
pub use verdict::follow_verdict;
