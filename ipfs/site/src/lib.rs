//! Websites in UnixFS folders. The gateway serves a site by the same code that checks it before it is published.
//!
//! [`pages`] finds the file for a path, [`redirects`] and [`headers`] read the rules of a site, and [`check`] reports
//! what would not work.

pub mod check;
pub mod headers;
pub mod pages;
pub mod redirects;
mod rule_file;
#[cfg(test)]
mod tests;

pub use rule_file::{LineProblem, RuleFileError, read_rule_file};
