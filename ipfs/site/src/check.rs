//! Finds what would go wrong if a folder were served as a website.

use bstr::{BString, ByteSlice as _};
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::content::{BlockSource, EntryKind, MAX_SEGMENTS, ReadError, describe, list, load};
use ipfs_unixfs::{EntityKind, Link};
use pinfold_base::Cid;
use pinfold_base::ids::shorten;

use crate::headers::{self, Headers};
use crate::pages::{DeadEnd, INDEX, find_page, follow, is_folder, segments};
use crate::redirects::{self, Dialect, Matching, Redirects, Rule, Segment};
use crate::rule_file::{LineProblem, RuleFileError, read_rule_file};

/// Maximum number of files, folders and links in a site, and of bytes in their paths.
const MAX_SITE_ENTRIES: usize = 1_000_000;
const MAX_PATHS_BYTES: usize = 256 * 1024 * 1024;
/// Other content may be a collection of any size, so only this many of its entries are examined.
const MAX_PLAIN_ENTRIES: usize = 2000;
/// The check ends when it has found this many faults.
const MAX_FAULTS: usize = 100;
const PARALLEL_FOLDERS: usize = 8;
const ENTRIES_AT_ONCE: usize = 256;
/// Maximum number of characters of a path that a finding quotes.
const MAX_QUOTED_CHARS: usize = 100;

/// How a gateway serves the content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Serving {
    /// As static hosts do.
    Site,
    /// As the specifications of IPFS gateways say.
    Plain,
}

#[derive(Debug, Default)]
pub struct Findings {
    /// What does not work.
    pub faults: Vec<String>,
    /// What works, but not as its author may expect.
    pub remarks: Vec<String>,
    /// The content has nothing for visitors: at most folders, rules and hidden files.
    pub is_empty: bool,
    /// Set if the author expects a password to protect the content.
    pub exposure: Option<String>,
}

/// Adds to `findings`, which thus has the results so far if a block cannot be read or the time is over.
pub async fn check<S: BlockSource>(
    source: &S,
    root: Cid,
    serving: Serving,
    findings: &mut Findings,
) -> Result<(), ReadError> {
    let mut check = Check { source, root, serving, findings };
    match load(source, &root).await?.kind {
        kind if is_folder(&kind) => {}
        EntityKind::File(file) => {
            check.findings.is_empty = file.size_bytes() == 0;
            return Ok(());
        }
        _ if serving == Serving::Plain => return Ok(()),
        _ => {
            check.findings.faults.push("the content is neither a folder nor a file".to_owned());
            return Ok(());
        }
    }
    check.redirects().await?;
    check.headers().await?;
    check.entries().await?;
    if serving == Serving::Site && !check.findings.is_empty && find_page(source, root, &[], true).await?.is_none() {
        findings.remarks.push(format!("the top folder has no {INDEX}"));
    }
    Ok(())
}

struct Check<'a, S> {
    source: &'a S,
    root: Cid,
    serving: Serving,
    findings: &'a mut Findings,
}

/// The path of an entry, with slashes.
type Path = BString;

fn quoted(path: &[u8]) -> String {
    let text = path.to_str_lossy();
    let end = text.char_indices().nth(MAX_QUOTED_CHARS).map_or(text.len(), |(at, _)| at);
    format!("{:?}{}", &text[..end], if end < text.len() { "…" } else { "" })
}

impl<S: BlockSource> Check<'_, S> {
    /// Returns `None` if the file is missing or unusable.
    async fn rule_file(&mut self, name: &str) -> Result<Option<String>, ReadError> {
        let Ok(entry) = follow(self.source, self.root, &[name.into()]).await? else { return Ok(None) };
        match read_rule_file(self.source, &entry.kind).await {
            Ok(text) => return Ok(Some(text)),
            Err(RuleFileError::Unusable(why)) => self.findings.faults.push(format!("{name}: {why}")),
            Err(RuleFileError::Read(error)) => return Err(error),
        }
        Ok(None)
    }

    async fn redirects(&mut self) -> Result<(), ReadError> {
        let Some(text) = self.rule_file(redirects::FILE_NAME).await? else { return Ok(()) };
        let file = Redirects::parse(&text, Dialect::Kubo);
        let describe = |problem: &LineProblem| format!("{}, {problem}", redirects::FILE_NAME);
        self.findings.faults.extend(file.problems.iter().map(describe));
        if self.serving == Serving::Plain && !file.problems.is_empty() {
            self.findings
                .remarks
                .push("until _redirects is corrected, every path that is no file answers 500".to_owned());
        }
        // A rule for all paths leaves no 404 that a wider match could replace.
        let covers_all = file.rules.iter().any(|rule| rule.from == [Segment::Splat] && rule.status != 404);
        let matching = if self.serving == Serving::Site && !covers_all { Matching::Netlify } else { Matching::Exact };
        for rule in &file.rules {
            let line = rule.line;
            if let Some(why) = self.fault_of_target(rule).await? {
                self.findings.faults.push(describe(&LineProblem { line, why }));
            }
            if let Some(why) = remark_on_pattern(rule, matching) {
                self.findings.remarks.push(describe(&LineProblem { line, why }));
            }
        }
        Ok(())
    }

    async fn fault_of_target(&self, rule: &Rule) -> Result<Option<String>, ReadError> {
        if rule.is_redirect() {
            return Ok(None);
        }
        let path = match rule.served_path() {
            Ok(path) if path.contains(':') => return Ok(None),
            Ok(path) => path,
            Err(why) => return Ok(Some(why)),
        };
        let page = find_page(self.source, self.root, &segments(path), path.ends_with('/')).await?;
        Ok(page.is_none().then(|| format!("the site has no page {}", quoted(path.as_bytes()))))
    }

    async fn headers(&mut self) -> Result<(), ReadError> {
        let name = headers::FILE_NAME;
        let Some(text) = self.rule_file(name).await? else { return Ok(()) };
        let file = Headers::parse(&text);
        self.findings.exposure = file.password_line.map(|line| {
            format!(
                "{name}, line {line}: Basic-Auth protects nothing on IPFS, so everybody can read these pages, and the \
                 password in this file"
            )
        });
        if self.serving == Serving::Plain {
            self.findings.remarks.push(format!("{name} has no effect, because the name is no site"));
            return Ok(());
        }
        self.findings.faults.extend(file.problems.iter().map(|problem| format!("{name}, {problem}")));
        self.findings.remarks.extend(file.left_out.iter().map(|problem| format!("{name}, {problem}")));
        Ok(())
    }

    /// Visits all entries, the upper ones first.
    async fn entries(&mut self) -> Result<(), ReadError> {
        let max_entries = if self.serving == Serving::Site { MAX_SITE_ENTRIES } else { MAX_PLAIN_ENTRIES };
        let mut count = 0;
        let mut paths_bytes = 0;
        let mut has_file = false;
        let mut folders = vec![(Path::default(), self.root)];
        while !folders.is_empty() {
            let source = self.source.clone();
            let listings = stream::iter(std::mem::take(&mut folders))
                .map(move |(path, cid)| entries_of(source.clone(), path, cid).boxed());
            let mut entries = listings.flatten_unordered(PARALLEL_FOLDERS).boxed();
            while let Some((path, cid, kind)) = entries.try_next().await? {
                count += 1;
                paths_bytes += path.len();
                let is_too_deep = path.split_str("/").count() > MAX_SEGMENTS;
                if count > max_entries || paths_bytes > MAX_PATHS_BYTES || is_too_deep {
                    self.give_up();
                    return Ok(());
                }
                let is_rule_file = path == redirects::FILE_NAME || path == headers::FILE_NAME;
                has_file |= kind != EntryKind::Folder && !is_rule_file && !path.starts_with(b".");
                match kind {
                    EntryKind::Folder => folders.push((path, cid)),
                    EntryKind::Symlink { target } => self.link(&path, &target).await?,
                    EntryKind::File { .. } | EntryKind::Other => {}
                }
                if self.findings.faults.len() >= MAX_FAULTS {
                    return Ok(());
                }
            }
        }
        self.findings.is_empty = !has_file;
        Ok(())
    }

    fn give_up(&mut self) {
        if self.serving == Serving::Site {
            let why = format!("a site can have {MAX_SITE_ENTRIES} files and folders, {MAX_SEGMENTS} levels deep");
            self.findings.faults.push(why);
        }
    }

    async fn link(&mut self, path: &Path, target: &BString) -> Result<(), ReadError> {
        let segments: Vec<BString> = path.split_str("/").map(Into::into).collect();
        let why = match self.serving {
            Serving::Plain => "is served as text, and not followed",
            Serving::Site => match follow(self.source, self.root, &segments).await? {
                Ok(_) => return Ok(()),
                Err(DeadEnd::Outside) => "leads out of the site; put a copy in its place",
                Err(DeadEnd::Missing) => "leads to nothing",
                Err(DeadEnd::TooManyLinks) => "leads through too many links",
            },
        };
        self.findings.faults.push(format!("the link {} to {} {why}", quoted(path), quoted(target)));
        Ok(())
    }
}

fn entries_of<S: BlockSource>(
    source: S,
    folder: Path,
    cid: Cid,
) -> impl futures::Stream<Item = Result<(Path, Cid, EntryKind), ReadError>> + Send {
    let lister = source.clone();
    let links = stream::once(async move { Ok::<_, ReadError>(list(lister.clone(), load(&lister, &cid).await?.kind)) });
    let described = links.try_flatten().try_chunks(ENTRIES_AT_ONCE).map_err(|error| error.1).and_then(move |links| {
        let source = source.clone();
        async move {
            let entries = describe(&source, &links).await?;
            Ok(stream::iter(links.into_iter().zip(entries).map(Ok::<_, ReadError>)))
        }
    });
    described.try_flatten().map_ok(move |(Link { name, .. }, entry)| {
        let separator: &[u8] = if folder.is_empty() { b"" } else { b"/" };
        ([folder.as_slice(), separator, &name].concat().into(), entry.cid, entry.kind)
    })
}

/// Finds patterns that mean something else on Netlify.
fn remark_on_pattern(rule: &Rule, matching: Matching) -> Option<String> {
    let is_plain = matching != Matching::Netlify;
    rule.from.iter().find_map(|segment| match segment {
        Segment::Text(text) if is_plain && text.ends_with('*') => {
            Some(format!("the asterisk in {:?} is an ordinary character; a wildcard follows a slash", shorten(text)))
        }
        Segment::Text(text) if text.contains('?') || (is_plain && text.contains('%')) => {
            Some(format!("{:?} is compared with a path that has neither escapes nor a query", shorten(text)))
        }
        Segment::Text(_) | Segment::Placeholder(_) | Segment::Splat => None,
    })
}
