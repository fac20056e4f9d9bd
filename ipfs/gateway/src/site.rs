//! Serves a name that is a site, as static hosts do. Unlike other content, a site lists no folders, and a rule that
//! cannot be read is skipped.

use std::sync::Arc;

use bstr::{BString, ByteSlice as _};
use http::StatusCode;
use ipfs_site::headers::{self, Headers, Scope};
use ipfs_site::pages::{NOT_FOUND_PAGE, Page, choose, find_page, follow, segments};
use ipfs_site::redirects::{self, Action, Dialect, Matching, Redirects};
use ipfs_site::{RuleFileError, read_rule_file};
use moka::sync::Cache;
use pinfold_base::Cid;

use super::call::{Call, add_slash, redirect};
use super::file::{self, File};
use super::reply::{Failure, Reply};
use super::{Shared, etag};

/// Maximum number of versions whose rules are kept.
const MAX_CACHED_RULES: u64 = 128;

/// The rules of the versions that are being served, by their roots.
pub struct RuleCache(Cache<Cid, Arc<Rules>>);

struct Rules {
    redirects: Redirects,
    headers: Headers,
}

impl RuleCache {
    pub fn new() -> RuleCache {
        RuleCache(Cache::new(MAX_CACHED_RULES))
    }

    /// Rules speak of paths from the root of an origin, so none apply below `/ipns/`.
    async fn of(&self, call: &Call<'_>) -> Result<Option<Arc<Rules>>, Failure> {
        if !call.resource.has_own_origin() {
            return Ok(None);
        }
        if let Some(rules) = self.0.get(&call.root) {
            return Ok(Some(rules));
        }
        let rules = Arc::new(Rules {
            redirects: Redirects::parse(&rule_text(call, redirects::FILE_NAME).await?, Dialect::Kubo),
            headers: Headers::parse(&rule_text(call, headers::FILE_NAME).await?),
        });
        self.0.insert(call.root, rules.clone());
        Ok(Some(rules))
    }
}

/// The text is empty if the file is missing or unusable.
async fn rule_text(call: &Call<'_>, name: &str) -> Result<String, Failure> {
    let Ok(entry) = follow(&call.blocks, call.root, &[name.into()]).await? else { return Ok(String::new()) };
    match read_rule_file(&call.blocks, &entry.kind).await {
        Ok(text) => Ok(text),
        Err(RuleFileError::Unusable(_)) => Ok(String::new()),
        Err(RuleFileError::Read(error)) => Err(error.into()),
    }
}

pub async fn answer(shared: &Shared, call: &Call<'_>) -> Result<Reply, Failure> {
    let rules = shared.rules.of(call).await?;
    let mut paths = vec![call.resource.path()];
    let reply = match find_page(&call.blocks, call.root, &call.resource.segments, call.resource.has_slash).await? {
        Some(page) if page.has_slash == call.resource.has_slash => {
            paths.push(format!("/{}", bstr::join("/", &page.asked).as_bstr()));
            send(shared, call, page, StatusCode::OK).await?
        }
        Some(page) if page.has_slash => add_slash(call)?,
        Some(_) => redirect(&format!("{}{}", call.resource.url(), call.query_suffix()), 301)?,
        None => missing(shared, call, rules.as_deref()).await?,
    };
    Ok(with_headers(&paths, reply, rules.as_deref()))
}

/// Adds the headers of the site to the answer to a preflight request.
pub async fn preflight(shared: &Shared, call: &Call<'_>) -> Result<Reply, Failure> {
    Ok(with_headers(&[call.resource.path()], Reply::preflight(), shared.rules.of(call).await?.as_deref()))
}

fn with_headers(paths: &[String], mut reply: Reply, rules: Option<&Rules>) -> Reply {
    let Some(rules) = rules else { return reply };
    let has_content =
        matches!(reply.status_code(), StatusCode::OK | StatusCode::PARTIAL_CONTENT | StatusCode::NOT_MODIFIED);
    for header in rules.headers.of(paths) {
        if has_content || header.scope == Scope::All {
            reply = reply.with(header.name, &header.value);
        }
    }
    reply
}

async fn missing(shared: &Shared, call: &Call<'_>, rules: Option<&Rules>) -> Result<Reply, Failure> {
    let mut action = None;
    if let Some(rules) = rules {
        let matches = rules.redirects.find_widely(call.host, &call.resource.path(), call.raw_query, Matching::Netlify);
        let matches =
            matches.map_err(|why| Failure::new(StatusCode::INTERNAL_SERVER_ERROR, format!("_redirects: {why}")))?;
        let exists = |path: Vec<BString>| async move {
            matches!(find_page(&call.blocks, call.root, &path, true).await, Ok(Some(_)))
        };
        action = choose(matches, exists).await;
    }
    match action {
        Some(Action::Redirect { to, status }) => return redirect(&to, status),
        Some(Action::Serve { path, status }) => {
            if let Some(page) = find_page(&call.blocks, call.root, &segments(&path), path.ends_with('/')).await? {
                return send(shared, call, page, StatusCode::from_u16(status).unwrap_or(StatusCode::OK)).await;
            }
        }
        None => {}
    }
    match find_page(&call.blocks, call.root, &[NOT_FOUND_PAGE.into()], false).await? {
        Some(page) => send(shared, call, page, StatusCode::NOT_FOUND).await,
        None => Err(Failure::new(StatusCode::NOT_FOUND, "this site has no such page")),
    }
}

async fn send(shared: &Shared, call: &Call<'_>, page: Page, status: StatusCode) -> Result<Reply, Failure> {
    call.check_path(shared, &page.asked)?;
    call.check_path(shared, &page.entry.path)?;
    shared.denylist.check_cids(&page.entry.roots)?;

    let tag = etag::content(&page.entry.cid, None);
    if status == StatusCode::OK
        && let Some(reply) = call.not_modified(std::slice::from_ref(&tag))
    {
        return Ok(reply);
    }
    let roots: Vec<String> = page.entry.roots.iter().map(Cid::to_string).collect();
    let reply = Reply::new(status).with("etag", &tag).with("x-ipfs-roots", &roots.join(","));
    let name = page.asked.last().map(|name: &BString| name.to_str_lossy().into_owned());
    let file = File { cid: page.entry.cid, node: page.file, mtime: page.entry.attributes.mtime, name };
    file::send(Some(&shared.compressor), call, reply, file).await
}
