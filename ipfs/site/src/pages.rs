//! Finds the file for a path, as static hosts do: `/about` is `about.html` or `about/index.html`, and links within the
//! site are followed.

use bstr::{BString, ByteSlice as _};
use ipfs_unixfs::content::{BlockSource, MAX_SEGMENTS, ReadError, load, resolve};
use ipfs_unixfs::{Attributes, Entity, EntityKind, FileNode};
use pinfold_base::Cid;

use crate::redirects::{Action, Matches};

pub const INDEX: &str = "index.html";
/// The page for paths that do not exist.
pub const NOT_FOUND_PAGE: &str = "404.html";
/// Maximum number of links on one path.
const MAX_LINKS: usize = 8;
/// Maximum length of the target of a link, as on Linux.
const MAX_TARGET_BYTES: usize = 4096;

/// Something in a site that is no link.
#[derive(Debug)]
pub struct Entry {
    /// Its own path, which has no links.
    pub path: Vec<BString>,
    /// The root of the site, and the CID of each segment of `path`.
    pub roots: Vec<Cid>,
    pub cid: Cid,
    pub kind: EntityKind,
    pub attributes: Attributes,
}

/// Why a path leads nowhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeadEnd {
    Missing,
    Outside,
    TooManyLinks,
}

/// The file for a path.
#[derive(Debug)]
pub struct Page {
    pub entry: Entry,
    pub file: FileNode,
    /// The path under which the file was found. Its last segment determines the media type.
    pub asked: Vec<BString>,
    /// Whether the URL of the page ends with a slash. Its relative links depend on that.
    pub has_slash: bool,
}

/// Follows a path, and the links on it.
pub async fn follow<S: BlockSource>(
    source: &S,
    root: Cid,
    path: &[BString],
) -> Result<Result<Entry, DeadEnd>, ReadError> {
    let mut remaining: Vec<BString> = path.iter().rev().cloned().collect();
    let mut path: Vec<BString> = Vec::new();
    let mut roots = vec![root];
    let mut links = 0;
    loop {
        let cid = roots.last().copied().unwrap_or(root);
        let Entity { kind, attributes } = load(source, &cid).await?;
        if let EntityKind::Symlink { target } = &kind {
            links += 1;
            if links > MAX_LINKS || target.len() > MAX_TARGET_BYTES {
                return Ok(Err(DeadEnd::TooManyLinks));
            }
            if target.starts_with(b"/") {
                return Ok(Err(DeadEnd::Outside));
            }
            remaining.extend(target.rsplit_str("/").map(BString::from));
            remaining.push("..".into());
        }
        if remaining.len() + path.len() > MAX_SEGMENTS {
            return Ok(Err(DeadEnd::Missing));
        }

        let Some(name) = remaining.pop() else { return Ok(Ok(Entry { path, roots, cid, kind, attributes })) };
        match name.as_slice() {
            b"" | b"." => {}
            b".." if path.is_empty() => return Ok(Err(DeadEnd::Outside)),
            b".." => {
                path.pop();
                roots.pop();
            }
            _ if !is_folder(&kind) => return Ok(Err(DeadEnd::Missing)),
            _ => match resolve(source, cid, &[&name]).await {
                Ok(found) => {
                    path.push(name);
                    roots.push(found.cid);
                }
                Err(ReadError::NoSuchLink { .. }) => return Ok(Err(DeadEnd::Missing)),
                Err(error) => return Err(error),
            },
        }
    }
}

pub(crate) fn is_folder(kind: &EntityKind) -> bool {
    matches!(kind, EntityKind::Directory(_) | EntityKind::Shard(_))
}

/// Finds the page for the path of a URL. If there is both `about.html` and `about/index.html`, the slash decides.
pub async fn find_page<S: BlockSource>(
    source: &S,
    root: Cid,
    path: &[BString],
    has_slash: bool,
) -> Result<Option<Page>, ReadError> {
    let mut candidates = vec![([path, &[INDEX.into()]].concat(), true)];
    if let Some((name, folder)) = path.split_last() {
        let with_extension = [folder, &[[name.as_slice(), b".html"].concat().into()]].concat();
        candidates.insert(usize::from(has_slash), (with_extension, false));
    }
    candidates.insert(0, (path.to_vec(), has_slash));

    for (asked, has_slash) in candidates {
        if let Ok(entry) = follow(source, root, &asked).await?
            && let EntityKind::File(file) = entry.kind.clone()
        {
            return Ok(Some(Page { entry, file, asked, has_slash }));
        }
    }
    Ok(None)
}

/// Chooses the wider match, unless it leads into a loop. `exists` says whether a path has a page.
pub async fn choose<F>(matches: Matches, exists: impl Fn(Vec<BString>) -> F) -> Option<Action>
where
    F: Future<Output = bool>,
{
    let Some(paths) = matches.loop_paths else { return matches.wider.or(matches.exact) };
    for path in paths {
        if exists(segments(&path)).await {
            return matches.wider;
        }
    }
    matches.exact
}

/// Splits an unescaped path, such as the target of a rule.
pub fn segments(path: &str) -> Vec<BString> {
    path.split('/').filter(|part| !matches!(*part, "" | ".")).map(Into::into).collect()
}
