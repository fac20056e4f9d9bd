//! Paths into content.

use pinfold_base::content_address::Content;
use pinfold_base::ids::{Cid, parse_cid};

/// A path to content: `<cid>` or `<cid>/a/b`, also with `/ipfs/` at the start or as a URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContentPath {
    pub root: Cid,
    pub segments: Vec<String>,
}

impl std::str::FromStr for ContentPath {
    type Err = String;

    fn from_str(text: &str) -> Result<ContentPath, String> {
        let path = match Content::parse(text).map_err(|error| error.message)? {
            Content::Cid(root) => return Ok(ContentPath { root, segments: Vec::new() }),
            Content::Path(path) => path,
        };
        if path.starts_with("/ipns/") {
            return Err("IPNS names are not supported; use the CID that the name points to".to_owned());
        }
        let mut segments = path.split('/').skip(2);
        let root = parse_cid(segments.next().unwrap_or_default()).map_err(|error| error.message)?;
        let segments = segments.filter(|segment| !segment.is_empty()).map(str::to_owned).collect();
        Ok(ContentPath { root, segments })
    }
}

impl std::fmt::Display for ContentPath {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.root)?;
        self.segments.iter().try_for_each(|segment| write!(f, "/{segment}"))
    }
}

impl From<Cid> for ContentPath {
    fn from(root: Cid) -> ContentPath {
        ContentPath { root, segments: Vec::new() }
    }
}
