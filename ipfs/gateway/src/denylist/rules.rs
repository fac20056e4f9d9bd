//! The rules of a denylist. If several rules match, the last one applies, because rules that begin with `!` are
//! exceptions to earlier rules. This module does no I/O, except through the reader that the caller passes in.

use std::collections::{BTreeMap, HashMap};
use std::io::{BufRead, Read as _};

use cid::multibase::Base;
use multihash_codetable::{Code, MultihashDigest as _};
use pinfold_base::ids::{parse_cid, parse_peer_id, shorten};
use pinfold_base::query::{Plus, unescape};
use pinfold_base::{Cid, content_address};

use super::super::address::Namespace;

/// Maximum length of a line, as in the specification.
const MAX_LINE_BYTES: u64 = 2 * 1024 * 1024;
/// Maximum length of the header, as in the specification.
const MAX_HEADER_BYTES: usize = 1024 * 1024;
const SHA2_256: u64 = 0x12;
const SHA2_256_BYTES: usize = 32;
/// Characters that surround a CID or a URL which was copied from a table.
const AROUND_ADDRESS: [char; 3] = ['"', ',', ';'];

#[derive(Debug, Default)]
pub struct Rules {
    /// The rules for each multihash or DNS name, in the order of the list.
    paths: HashMap<Subject, Vec<PathRule>>,
    /// The first 128 bits of the hashes of blocked paths, by hash function. [`Rules::sort`] sorts each list.
    hashes: BTreeMap<u64, Vec<u128>>,
}

#[derive(Debug, PartialEq, Eq, Hash)]
enum Subject {
    Multihash(Box<[u8]>),
    Name(String),
}

#[derive(Debug)]
struct PathRule {
    /// The path, without a slash at its start.
    path: String,
    kind: Match,
    effect: Effect,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Match {
    Exact,
    Prefix,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    Block,
    Allow,
}

/// The lines of a denylist that are not valid rules.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Ignored {
    pub count: usize,
    /// The number and the text of the first of them.
    pub first: Option<(usize, String)>,
}

/// Tells a rule from a line of a header.
fn is_rule(line: &str) -> bool {
    let item = line.split_whitespace().next().unwrap_or_default().trim_start_matches('!');
    item.starts_with('/') || content_address::Content::parse(item.trim_matches(AROUND_ADDRESS)).is_ok()
}

/// The paths that a line means if its path contains spaces: the whole line, and the line without a comment and without
/// hints such as `reason:DMCA`.
fn readings_with_spaces(line: &str) -> Vec<&str> {
    let mut path = line.split_once(" #").map_or(line, |(path, _)| path.trim_end());
    while let Some((before, last)) = path.rsplit_once(char::is_whitespace)
        && last.contains([':', '='])
    {
        path = before.trim_end();
    }
    let mut readings = vec![line, path];
    readings.dedup();
    readings.retain(|reading| reading.contains(char::is_whitespace));
    readings
}

/// The lines of a list up to the point at which it is clear whether the list has a header.
struct Start {
    lines: Vec<String>,
    /// Whether the last of the lines is `---`. A list without such a line has no header.
    is_header: bool,
    is_whole_list: bool,
}

fn read_start(list: &mut impl BufRead) -> Result<Start, String> {
    let mut lines = Vec::new();
    let mut bytes = 0;
    while let Some(line) = read_line(list)? {
        let is_header = line.trim_end() == "---";
        bytes += line.len();
        lines.push(line);
        if is_header || bytes > MAX_HEADER_BYTES {
            return Ok(Start { lines, is_header, is_whole_list: false });
        }
    }
    Ok(Start { lines, is_header: false, is_whole_list: true })
}

/// Returns `None` at the end of the list.
fn read_line(list: &mut impl BufRead) -> Result<Option<String>, String> {
    let mut line = String::new();
    list.by_ref().take(MAX_LINE_BYTES).read_line(&mut line).map_err(|error| error.to_string())?;
    Ok(if line.is_empty() { None } else { Some(line) })
}

impl Rules {
    /// Adds the rules of a list. Invalid lines are skipped.
    pub fn read(&mut self, mut lines: impl BufRead) -> Result<Ignored, String> {
        let mut ignored = Ignored::default();
        let start = read_start(&mut lines)?;
        if start.is_header {
            check_version(&start.lines)?;
        }
        for (number, line) in (1..).zip(&start.lines) {
            // If two lists have been joined, the rules of the first one come before the header of the second.
            if !start.is_header || is_rule(line) {
                self.add(number, line, &mut ignored);
            }
        }
        if start.is_whole_list {
            return Ok(ignored);
        }

        let mut number = start.lines.len();
        while let Some(line) = read_line(&mut lines)? {
            number += 1;
            self.add(number, &line, &mut ignored);
        }
        Ok(ignored)
    }

    fn add(&mut self, number: usize, line: &str, ignored: &mut Ignored) {
        let Some(rule) = line.split_whitespace().next().filter(|rule| !rule.starts_with('#')) else { return };
        let (effect, item) = match rule.strip_prefix('!') {
            Some(item) => (Effect::Allow, item),
            None => (Effect::Block, rule),
        };
        if self.add_item(item, effect).is_none() {
            ignored.count += 1;
            ignored.first.get_or_insert_with(|| (number, shorten(line.trim())));
            return;
        }
        // The format ends a rule at a space, but people copy paths as they are. It is safer to block too much.
        if effect == Effect::Block && item.contains('/') && !item.starts_with("//") {
            for reading in readings_with_spaces(line.trim()) {
                if self.add_item(reading, effect).is_none() {
                    self.add_item(&reading.replace('%', "%25"), effect);
                }
            }
        }
    }

    /// Returns `None` if the item is not a valid rule.
    fn add_item(&mut self, item: &str, effect: Effect) -> Option<()> {
        match item.strip_prefix("//") {
            Some(hash) => self.add_hash(hash, effect),
            None if item.starts_with('/') => self.add_path(item, effect),
            // Complaints name content by its CID or its URL.
            None => content_address::to_path(item.trim_matches(AROUND_ADDRESS))
                .ok()
                .and_then(|path| self.add_path(&path.replace('%', "%25"), effect)),
        }
    }

    fn add_hash(&mut self, text: &str, effect: Effect) -> Option<()> {
        let (code, digest) = match hex::decode(text) {
            Ok(digest) if digest.len() == SHA2_256_BYTES => (SHA2_256, digest),
            Ok(_) | Err(_) => {
                let bytes = Base::Base58Btc.decode(text).ok()?;
                let hash = multihash::Multihash::<64>::from_bytes(&bytes).ok()?;
                (hash.code(), hash.digest().to_vec())
            }
        };
        Code::try_from(code).ok()?;
        let key = first_bits(&digest)?;
        let hashes = self.hashes.entry(code).or_default();
        match effect {
            Effect::Block => hashes.push(key),
            Effect::Allow => hashes.retain(|hash| *hash != key),
        }
        Some(())
    }

    fn add_path(&mut self, item: &str, effect: Effect) -> Option<()> {
        let (namespace, rest) = if let Some(rest) = item.strip_prefix("/ipfs/") {
            (Namespace::Ipfs, rest)
        } else {
            (Namespace::Ipns, item.strip_prefix("/ipns/")?)
        };
        let (root, path) = rest.split_once('/').unwrap_or((rest, ""));
        let subject = subject(namespace, root)?;
        let path = unescape(path, Plus::IsPlus)?;
        let (path, kind) = match path.strip_suffix('*') {
            Some(prefix) => (prefix.trim_end_matches('/'), Match::Prefix),
            None => (path.trim_end_matches('/'), Match::Exact),
        };
        let rule = PathRule { path: path.to_owned(), kind, effect };
        self.paths.entry(subject).or_default().push(rule);
        Some(())
    }

    /// Sorts the hashes. Must be called after the last list has been read.
    pub fn sort(&mut self) {
        for hashes in self.hashes.values_mut() {
            hashes.sort_unstable();
            hashes.dedup();
            hashes.shrink_to_fit();
        }
    }

    /// Whether the path is blocked. `path` has no leading or trailing slash.
    pub fn blocks_path(&self, namespace: Namespace, root: &str, path: &str) -> bool {
        if self.is_empty() {
            return false;
        }
        let Some(subject) = subject(namespace, root) else { return false };
        let matches = |rule: &&PathRule| match rule.kind {
            Match::Exact => rule.path == path,
            Match::Prefix => path.starts_with(&rule.path),
        };
        if let Some(rule) = self.paths.get(&subject).and_then(|rules| rules.iter().rev().find(matches)) {
            return rule.effect == Effect::Block;
        }

        if self.hashes.is_empty() {
            return false;
        }
        let separator = if path.is_empty() { "" } else { "/" };
        let (modern, legacy) = match (&subject, parse_cid(root)) {
            (Subject::Multihash(hash), Ok(cid)) => {
                (format!("{}{separator}{path}", Base::Base58Btc.encode(hash)), format!("{}/{path}", base32(&cid)))
            }
            (Subject::Multihash(hash), Err(_)) => (Base::Base58Btc.encode(hash), format!("{root}/{path}")),
            (Subject::Name(name), _) => (format!("/ipns/{name}{separator}{path}"), format!("{name}/{path}")),
        };
        self.has_hash(&modern) || self.has_hash(&legacy)
    }

    pub fn blocks_cid(&self, cid: &Cid) -> bool {
        !self.is_empty() && self.blocks_path(Namespace::Ipfs, &base32(cid), "")
    }

    fn is_empty(&self) -> bool {
        self.paths.is_empty() && self.hashes.is_empty()
    }

    fn has_hash(&self, text: &str) -> bool {
        self.hashes.iter().any(|(code, hashes)| {
            let digest = Code::try_from(*code).ok().and_then(|code| first_bits(code.digest(text.as_bytes()).digest()));
            digest.is_some_and(|digest| hashes.binary_search(&digest).is_ok())
        })
    }
}

fn base32(cid: &Cid) -> String {
    Cid::new_v1(cid.codec(), *cid.hash()).to_string()
}

fn first_bits(digest: &[u8]) -> Option<u128> {
    digest.first_chunk().map(|bytes| u128::from_be_bytes(*bytes))
}

/// Returns the content to which a rule applies. CIDs with the same multihash refer to the same content.
fn subject(namespace: Namespace, root: &str) -> Option<Subject> {
    if let Ok(cid) = parse_cid(root) {
        return Some(Subject::Multihash(cid.hash().to_bytes().into()));
    }
    match namespace {
        Namespace::Ipfs => None,
        Namespace::Ipns => Some(match parse_peer_id(root) {
            Ok(peer) => Subject::Multihash(peer.to_bytes().into()),
            Err(_) => Subject::Name(pinfold_base::domain::canonical(root)),
        }),
    }
}

fn check_version(header: &[String]) -> Result<(), String> {
    let version = header.iter().find_map(|line| line.strip_prefix("version:")).map_or("1", str::trim);
    if version == "1" { Ok(()) } else { Err(format!("unsupported version {version:?} of the denylist format")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The examples of the specification.
    const LIST: &str = "version: 1\nname: example\nhints:\n  a: b\n---\n# comment\n\
        /ipfs/bafybeihvvulpp4evxj7x7armbqcyg6uezzuig6jp3lktpbovlqfkuqeuoq hint=x\n\
        /ipfs/QmUboz9UsQBDeS6Tug1U8jgoFkgYxyYood9NDyVURAY9pK/blocked*\n\
        !/ipfs/QmUboz9UsQBDeS6Tug1U8jgoFkgYxyYood9NDyVURAY9pK/blocked/not\n\
        /ipns/domain.example\n/ipns/domain2.example/path\n\
        //QmX9dhRcQcKUw3Ws8485T5a9dtjrSCQaUAHnG4iK9i4ceM\n//gW813G35CnLsy7gRYYHuf63hrz71U1xoLFDVeV7actx6oX\n\
        //d9d295bde21f422d471a90f2a37ec53049fdf3e5fa3ee2e8f20e10003da429e7\n\
        //3f8b9febd851873b3774b937cce126910699ceac56e72e64b866f8e258d09572\n/nonsense\n";

    fn rules(list: &str) -> (Rules, Ignored) {
        let mut rules = Rules::default();
        let ignored = rules.read(list.as_bytes()).unwrap();
        rules.sort();
        (rules, ignored)
    }

    // guarantees: K5
    #[test]
    fn the_examples_of_the_specification_are_blocked() {
        let (rules, ignored) = rules(LIST);
        assert_eq!(ignored, Ignored { count: 1, first: Some((16, "/nonsense".to_owned())) });
        let blocks = |path: &str| {
            let mut parts = path.splitn(3, '/');
            let namespace = if parts.next() == Some("ipfs") { Namespace::Ipfs } else { Namespace::Ipns };
            let (root, path) = (parts.next().unwrap(), parts.next().unwrap_or_default());
            rules.blocks_path(namespace, root, path)
        };
        for blocked in [
            "ipfs/bafybeihvvulpp4evxj7x7armbqcyg6uezzuig6jp3lktpbovlqfkuqeuoq",
            "ipfs/QmUboz9UsQBDeS6Tug1U8jgoFkgYxyYood9NDyVURAY9pK/blocked/x",
            "ipns/domain.example",
            "ipns/DOMAIN2.example/path",
            "ipfs/bafybeidjwik6im54nrpfg7osdvmx7zojl5oaxqel5cmsz46iuelwf5acja",
            "ipfs/QmVTF1yEejXd9iMgoRTFDxBv7HAz9kuZcQNBzHrceuK9HR",
            "ipfs/bafyb4ieqht3b2rssdmc7sjv2cy2gfdilxkfh7623nvndziyqnawkmo266a/path",
            "ipfs/bafybeiefwqslmf6zyyrxodaxx4vwqircuxpza5ri45ws3y5a62ypxti42e",
            "ipfs/bafybeiefwqslmf6zyyrxodaxx4vwqircuxpza5ri45ws3y5a62ypxti42e/path",
        ] {
            assert!(blocks(blocked), "{blocked}");
        }
        for allowed in [
            "ipfs/bafybeihvvulpp4evxj7x7armbqcyg6uezzuig6jp3lktpbovlqfkuqeuoq/path",
            "ipfs/QmUboz9UsQBDeS6Tug1U8jgoFkgYxyYood9NDyVURAY9pK/blocked/not",
            "ipfs/QmUboz9UsQBDeS6Tug1U8jgoFkgYxyYood9NDyVURAY9pK",
            "ipns/domain2.example",
            "ipfs/bafyb4ieqht3b2rssdmc7sjv2cy2gfdilxkfh7623nvndziyqnawkmo266a/path2",
        ] {
            assert!(!blocks(allowed), "{allowed}");
        }
        let cid = parse_cid("QmVTF1yEejXd9iMgoRTFDxBv7HAz9kuZcQNBzHrceuK9HR").unwrap();
        assert!(rules.blocks_cid(&cid) && !Rules::default().blocks_cid(&cid));
    }

    #[test]
    fn a_path_with_unescaped_spaces_is_blocked() {
        for (line, path) in [
            ("/ipns/a.example/my file.pdf", "my file.pdf"),
            ("/ipns/a.example/my  file.pdf reason:DMCA # reported twice", "my  file.pdf"),
            ("/ipns/a.example/issue #1 at 10:30", "issue #1 at 10:30"),
            ("/ipns/a.example/sale of 50% off.pdf", "sale of 50% off.pdf"),
            ("/ipns/a.example/old photos/*", "old photos/a.jpg"),
            ("https://example.org/ipns/a.example/my file.pdf", "my file.pdf"),
            ("/ipns/a.example/a.pdf reported by mail", "a.pdf"),
        ] {
            let (rules, ignored) = rules(line);
            assert!(rules.blocks_path(Namespace::Ipns, "a.example", path), "{line}");
            assert!(!rules.blocks_path(Namespace::Ipns, "a.example", "other") && ignored.count == 0, "{line}");
        }
    }

    #[test]
    fn a_list_needs_no_header() {
        let (rules, ignored) = rules("/ipns/a.example\n");
        assert!(rules.blocks_path(Namespace::Ipns, "a.example", "") && ignored.count == 0);
        assert!(Rules::default().read("version: 2\n---\n".as_bytes()).unwrap_err().contains("version"));
    }

    #[test]
    fn cids_and_urls_before_a_header_are_rules() {
        let cids = ["QmVTF1yEejXd9iMgoRTFDxBv7HAz9kuZcQNBzHrceuK9HR", "QmUboz9UsQBDeS6Tug1U8jgoFkgYxyYood9NDyVURAY9pK"];
        let list = format!("{}\nhttps://example.org/ipfs/{}\nversion: 1\nname: joined\n---\n", cids[0], cids[1]);
        let (rules, ignored) = rules(&list);
        assert!(cids.iter().all(|cid| rules.blocks_path(Namespace::Ipfs, cid, "")) && ignored.count == 0);
    }
}
