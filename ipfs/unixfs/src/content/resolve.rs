//! Resolves paths through directories, including sharded ones, and through dag-cbor and dag-json blocks.

use pinfold_base::Cid;

use super::ReadError;
use super::source::{BlockSource, read_block};
use crate::path::{Continuation, decode_value, follow, follow_value};

/// Maximum number of segments of a path.
pub const MAX_SEGMENTS: usize = 256;

/// The result of following a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolved {
    pub cid: Cid,
    /// The root, followed by the target of each link on the path. The last one is `cid`. Inner nodes of sharded
    /// directories are omitted.
    pub roots: Vec<Cid>,
    /// All blocks that prove the path, without `cid` itself.
    pub proof: Vec<Cid>,
    /// The last segments of the path, if they lead to a value inside a dag-cbor or dag-json block instead of a link.
    pub remainder: Vec<String>,
}

/// Follows `path` from `root`. Fails with [`ReadError::NoSuchLink`] if the path does not exist.
pub async fn resolve<S: BlockSource, N: AsRef<[u8]>>(source: &S, root: Cid, path: &[N]) -> Result<Resolved, ReadError> {
    resolve_as(Reading::Files, source, root, path).await
}

/// How a path is followed through dag-pb blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reading {
    /// By the names of their entries.
    Files,
    /// By their fields, as in `Links/0/Hash`.
    Documents,
}

pub async fn resolve_as<S: BlockSource, N: AsRef<[u8]>>(
    reading: Reading,
    source: &S,
    root: Cid,
    path: &[N],
) -> Result<Resolved, ReadError> {
    if path.len() > MAX_SEGMENTS {
        return Err(ReadError::Unsupported(format!(
            "a path of {} segments, at most {MAX_SEGMENTS} allowed",
            path.len()
        )));
    }
    let mut resolved = Resolved { cid: root, roots: vec![root], proof: Vec::new(), remainder: Vec::new() };
    let text = |name: &N| String::from_utf8_lossy(name.as_ref()).into_owned();
    let mut path = path;
    let mut depth = 0;
    while let Some(name) = path.first() {
        let current = read_block(source, &resolved.cid).await?;
        let continuation = match reading {
            Reading::Files => follow(&current, path, depth)?,
            Reading::Documents => follow_value(decode_value(&current)?, path)?,
        };
        match continuation {
            Continuation::Link { cid, segments } => {
                resolved.proof.push(resolved.cid);
                resolved.cid = cid;
                resolved.roots.push(cid);
                path = &path[segments..];
                depth = 0;
            }
            Continuation::Shard(cid) => {
                resolved.proof.push(resolved.cid);
                resolved.cid = cid;
                depth += 1;
            }
            Continuation::Inside => {
                resolved.remainder = path.iter().map(text).collect();
                return Ok(resolved);
            }
            Continuation::Missing => {
                let cid = resolved.roots.last().copied().unwrap_or(root);
                return Err(ReadError::NoSuchLink { cid: Box::new(cid), name: text(name) });
            }
        }
    }
    Ok(resolved)
}
