//! What the files `_redirects` and `_headers` have in common.

use std::fmt;

use bytes::Bytes;
use futures::TryStreamExt as _;
use ipfs_unixfs::EntityKind;
use ipfs_unixfs::content::{BlockSource, ReadError, read_file};

/// Maximum size of a file with rules, as in the specification of `_redirects`.
const MAX_RULE_FILE_BYTES: u64 = 64 * 1024;

/// What is wrong with a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LineProblem {
    /// Counts from 1.
    pub line: usize,
    pub why: String,
}

impl fmt::Display for LineProblem {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "line {}: {}", self.line, self.why)
    }
}

#[derive(Debug)]
pub enum RuleFileError {
    /// The file is too large, or no text.
    Unusable(String),
    Read(ReadError),
}

pub async fn read_rule_file<S: BlockSource>(source: &S, kind: &EntityKind) -> Result<String, RuleFileError> {
    let EntityKind::File(node) = kind else {
        return Err(RuleFileError::Unusable("must be a file".to_owned()));
    };
    if node.size_bytes() > MAX_RULE_FILE_BYTES {
        return Err(RuleFileError::Unusable(format!("file size cannot exceed {MAX_RULE_FILE_BYTES} bytes")));
    }
    let pieces = read_file(source.clone(), node, 0..node.size_bytes()).try_collect::<Vec<Bytes>>();
    let bytes = pieces.await.map_err(RuleFileError::Read)?.concat();
    pinfold_base::text::decode(&bytes).map_err(|error| RuleFileError::Unusable(error.to_string()))
}

/// Returns the lines that are neither empty nor comments, with their numbers.
pub(crate) fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}
