//! Websites in UnixFS folders. The gateway serves a site by the same code that checks it before it is published.
//!
//! [`redirects`] reads the file `_redirects`.

pub mod redirects;
mod rule_file;

pub use rule_file::{LineProblem, MAX_RULE_FILE_BYTES, RuleFileError, read_rule_file};
