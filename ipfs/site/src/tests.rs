use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use ipfs_unixfs::content::BlockSource;
use ipfs_unixfs::{Attributes, Block, CidFormat, DirectoryEntries, FileBuilder, Layout, Node, Verified, symlink};
use pinfold_base::{Cid, Error, Result};

use crate::check::{Findings, Serving, check};
use crate::pages::{choose, find_page, segments};
use crate::redirects::{Action, Dialect, Matching, Redirects};

#[derive(Clone)]
struct Memory(Arc<HashMap<Cid, Block>>);

impl BlockSource for Memory {
    async fn blocks(&self, cids: Vec<Cid>) -> Result<Vec<Verified>> {
        let block = self.0.get(&cids[0]).ok_or_else(|| Error::not_found("no such block"))?;
        Ok(vec![Verified::check(block.cid, block.data.clone())?])
    }
}

/// Content that begins with `->` is a link. A path that ends with a slash is an empty folder.
fn build(entries: &[(&str, &str)], blocks: &mut Vec<Block>) -> Node {
    let mut nodes: BTreeMap<&str, Node> = BTreeMap::new();
    let mut below: BTreeMap<&str, Vec<(&str, &str)>> = BTreeMap::new();
    for (path, content) in entries.iter().filter(|(path, _)| !path.is_empty()) {
        if let Some((name, rest)) = path.split_once('/') {
            below.entry(name).or_default().push((rest, content));
            continue;
        }
        let node = if let Some(target) = content.strip_prefix("->") {
            let (block, node) = symlink(CidFormat::V1, target.as_bytes(), Attributes::default());
            blocks.push(block);
            node
        } else {
            let mut file = FileBuilder::new(CidFormat::V1, Layout::Balanced, Attributes::default());
            file.push(content.to_string().into(), blocks);
            file.finish(blocks)
        };
        nodes.insert(path, node);
    }
    nodes.extend(below.into_iter().map(|(name, entries)| (name, build(&entries, blocks))));
    let mut folder = DirectoryEntries::default();
    for (name, node) in nodes {
        folder.push(name, &node.cid.to_bytes(), node.dag_bytes);
    }
    let (own, mut nodes): (Vec<_>, Vec<_>) =
        folder.into_blocks(CidFormat::V1, Attributes::default()).map(Result::unwrap).unzip();
    blocks.extend(own);
    nodes.pop().unwrap()
}

fn site(entries: &[(&str, &str)]) -> (Memory, Cid) {
    let mut blocks = Vec::new();
    let root = build(entries, &mut blocks).cid;
    (Memory(Arc::new(blocks.into_iter().map(|block| (block.cid, block)).collect())), root)
}

async fn findings(entries: &[(&str, &str)], serving: Serving) -> Findings {
    let (source, root) = site(entries);
    let mut findings = Findings::default();
    check(&source, root, serving, &mut findings).await.unwrap();
    findings
}

#[tokio::test]
async fn pages_are_found_without_their_extension_and_through_links() {
    let (source, root) = site(&[
        ("index.html", ""),
        ("about.html", ""),
        ("about/team.html", ""),
        ("both.html", ""),
        ("both/index.html", ""),
        ("v2/index.html", ""),
        ("v2/style.css", "->../latest/./real.css"),
        ("v2/real.css", ""),
        ("latest", "->v2/"),
        ("files/a.txt", ""),
    ]);
    for (path, expected) in [
        ("/", Some(("index.html", true))),
        ("/about", Some(("about.html", false))),
        ("/about/", Some(("about.html", false))),
        ("/about/team", Some(("about/team.html", false))),
        ("/both", Some(("both.html", false))),
        ("/both/", Some(("both/index.html", true))),
        ("/latest", Some(("v2/index.html", true))),
        ("/latest/style.css", Some(("v2/real.css", false))),
        ("/files/", None),
        ("/index.html/a", None),
        ("/../index.html", None),
    ] {
        let page = find_page(&source, root, &segments(path), path.ends_with('/')).await.unwrap();
        let found = page.map(|page| (String::from_utf8(bstr::join("/", &page.entry.path)).unwrap(), page.has_slash));
        assert_eq!(found, expected.map(|(file, has_slash)| (file.to_owned(), has_slash)), "{path}");
    }
}

#[tokio::test]
async fn what_cannot_work_is_a_fault() {
    let large = "#".repeat(70_000);
    for (path, content, fault) in [
        ("_redirects", "\n/old /new 301!", "_redirects, line 2: unsupported redirect status \"301!\""),
        ("_redirects", "/api/* https://example.com/:splat 200", "line 1: \"https://example.com/:splat\" is a URL"),
        ("_redirects", "/* /app.html 200", "line 1: the site has no page \"/app.html\""),
        ("_redirects", &large, "_redirects: file size cannot exceed"),
        ("_headers", "X-Frame-Options: DENY", "_headers, line 1: a header needs a path"),
        ("a/main.css", "->../../shared.css", "\"a/main.css\" to \"../../shared.css\" leads out of the site"),
        ("a/main.css", "->/index.html", "leads out of the site"),
        ("a/main.css", "->other.css", "leads to nothing"),
        ("a/main.css", "->main.css", "too many links"),
    ] {
        let found = findings(&[("index.html", ""), (path, content)], Serving::Site).await;
        assert!(found.faults.len() == 1 && found.faults[0].contains(fault), "{found:?}");
    }
}

#[tokio::test]
async fn a_sound_site_has_no_findings_unless_it_is_served_as_plain_content() {
    let entries =
        [("index.html", ""), ("a/up", "->.."), ("_redirects", "/* /index 200"), ("_headers", "/*\n Expires: 0")];
    let found = findings(&entries, Serving::Site).await;
    assert!(found.faults.is_empty() && found.remarks.is_empty() && !found.is_empty, "{found:?}");
    let found = findings(&entries, Serving::Plain).await;
    assert!(found.faults[0].contains("served as text") && found.remarks[0].contains("_headers has no effect"));
}

#[tokio::test]
async fn folders_without_files_are_empty() {
    assert!(findings(&[], Serving::Site).await.is_empty);
    assert!(findings(&[("assets/js/", "")], Serving::Plain).await.is_empty);
    assert!(findings(&[("_redirects", ""), (".well-known/a", "")], Serving::Site).await.is_empty);
    let found = findings(&[("dist/index.html", "")], Serving::Site).await;
    assert!(!found.is_empty && found.remarks == ["the top folder has no index.html"]);
}

/// Where the rules redirect a path of a site whose only page is `/docs/v2`.
async fn redirected(rules: &str, path: &str, matching: Matching) -> Option<String> {
    let matches = Redirects::parse(rules, Dialect::Kubo).find_widely("own.example:8080", path, None, matching).unwrap();
    match choose(matches, |path| std::future::ready(path == ["docs", "v2"])).await? {
        Action::Redirect { to, .. } => Some(to),
        Action::Serve { .. } => None,
    }
}

#[tokio::test]
async fn wider_matches_replace_only_a_404() {
    for (rule, path, to, is_for_all_names) in [
        ("/news/* /blog/:splat", "/news", "/blog/", true),
        ("/docs/* /docs/v2/:splat", "/docs", "/docs/v2/", true),
        ("/* https://other.example/:splat", "/", "https://other.example/", true),
        ("/caf%C3%A9/a%20b /c", "/café/a b", "/c", false),
        ("/old-* /new/:splat", "/old-a/b", "/new/a/b", false),
    ] {
        assert_eq!(redirected(rule, path, Matching::Exact).await, None);
        assert_eq!(redirected(rule, path, Matching::EmptySplat).await.is_some(), is_for_all_names, "{rule}");
        assert_eq!(redirected(&format!("{rule}\n/* /404.html 404"), path, Matching::Netlify).await.unwrap(), to);
    }
    assert_eq!(redirected("/news/* /a\n/news /b", "/news", Matching::Netlify).await.unwrap(), "/b");
}

#[tokio::test]
async fn a_wider_match_never_leads_into_a_loop() {
    for rules in ["/a/* /a/", "/a/* /a?b#c", "/a* https://OWN.example/%61", "/a/* /b\n/b /a", "/a* /ab:splat"] {
        assert_eq!(redirected(rules, "/a", Matching::Netlify).await, None, "{rules}");
    }
}
