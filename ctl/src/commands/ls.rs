//! `ctl ls <path>`: lists the entries of a folder, or everything below it.

use std::io::{IsTerminal as _, Write as _};

use bstr::{BString, ByteSlice as _};
use futures::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use globset::{GlobBuilder, GlobMatcher};
use ipfs_unixfs::content::{Entry, EntryKind, ReadError, changes, describe, list, load, read_file};
use ipfs_unixfs::{EntityKind, Link};
use pinfold_client::download::{ClusterBlocks, explain, resolve};
use pinfold_common::{Cid, Error};
use serde::Serialize;

use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::named::ContentArg;
use crate::output;

/// Number of entries that are looked up together, and of files that are hashed in parallel.
const LOOKUPS: usize = 256;
const PARALLEL_FILES: usize = 16;

#[derive(Clone, Debug, clap::Args)]
pub struct Ls {
    /// CID or name of the folder, or a path to it, such as <cid>/photos or letters@3/1920
    pub path: ContentArg,
    /// Also list what is in the subfolders, sorted by path
    #[arg(short, long)]
    pub recursive: bool,
    /// List only entries whose name matches this pattern, such as '*.tif'. A pattern with a slash applies to the path
    #[arg(long = "match", value_name = "PATTERN", value_parser = pattern)]
    pub pattern: Option<GlobMatcher>,
    /// Read the files, and print their SHA-256 hashes for `sha256sum -c`
    #[arg(long)]
    pub sha256: bool,
}

fn pattern(text: &str) -> Result<GlobMatcher, String> {
    let glob = GlobBuilder::new(text).literal_separator(true).build();
    glob.map(|glob| glob.compile_matcher()).map_err(|error| error.to_string())
}

#[derive(Serialize)]
pub struct EntryJson {
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    cid: String,
    #[serde(rename = "type")]
    kind: &'static str,
    /// Size of a file in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    size: Option<u64>,
    /// Target of a symlink.
    #[serde(skip_serializing_if = "Option::is_none")]
    target: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sha256: Option<String>,
}

impl EntryJson {
    pub fn of(entry: &Entry) -> EntryJson {
        let (kind, size, target) = match &entry.kind {
            EntryKind::File { bytes } => ("file", Some(*bytes), None),
            EntryKind::Folder => ("folder", None, None),
            EntryKind::Symlink { target } => ("link", None, Some(target.to_string())),
            EntryKind::Other => ("other", None, None),
        };
        EntryJson { name: None, cid: entry.cid.to_string(), kind, size, target, sha256: None }
    }
}

/// Entries with their paths below the listed folder.
type Entries = BoxStream<'static, Result<(BString, Entry), ReadError>>;

pub async fn run(client: &Client, encoding: Encoding, arguments: Ls) -> Outcome {
    let path = arguments.path.resolve(client).await?;
    let blocks = ClusterBlocks::new(client);
    let (resolved, entity) = resolve(&blocks, &path).await?;
    let top = Entry::new(resolved.cid, &entity.kind);
    let entries = match top.kind {
        EntryKind::Folder if arguments.recursive => all_below(&blocks, top),
        EntryKind::Folder => entries_of(&blocks, entity.kind),
        EntryKind::File { .. } | EntryKind::Symlink { .. } => {
            let name = path.segments.last().map(String::as_str).or(arguments.path.name()).unwrap_or_default();
            stream::iter([Ok((name.into(), top))]).boxed()
        }
        EntryKind::Other => {
            return Err(Failure::local(format!("listing {path}"), "this is not a folder; use `ctl export` to save it"));
        }
    };

    let is_wanted = |(path, entry): &(BString, Entry)| {
        let has_hash = matches!(entry.kind, EntryKind::File { .. });
        std::future::ready(
            (has_hash || !arguments.sha256) && arguments.pattern.as_ref().is_none_or(|glob| matches(glob, path)),
        )
    };
    let with_hash = async |(path, entry): (BString, Entry)| {
        let hash = if arguments.sha256 { Some(sha256(&blocks, &entry.cid).await?) } else { None };
        Ok((path, entry, hash))
    };
    let mut lines = std::pin::pin!(entries.try_filter(is_wanted).map_ok(with_hash).try_buffered(PARALLEL_FILES));
    while let Some((name, entry, sha256)) = lines.try_next().await.map_err(|error| explain(&path, error))? {
        match (encoding, sha256) {
            (Encoding::Json, sha256) => {
                output::print_json(&EntryJson { name: Some(name.to_string()), sha256, ..EntryJson::of(&entry) })?;
            }
            (Encoding::Text, Some(hash)) => print_sum(&hash, &name)?,
            (Encoding::Text, None) => print(&name, &entry)?,
        }
    }
    Ok(())
}

fn matches(glob: &GlobMatcher, path: &[u8]) -> bool {
    let name = path.rsplit_str("/").next().unwrap_or_default();
    let compared = if glob.glob().glob().contains('/') { path } else { name };
    glob.is_match(compared.to_path_lossy())
}

fn all_below(blocks: &ClusterBlocks, top: Entry) -> Entries {
    let below = changes(blocks.clone(), None, Some(top)).skip(1);
    below
        .try_filter_map(async |change| Ok(change.new.map(|entry| (bstr::join("/", change.path).into(), entry))))
        .boxed()
}

fn entries_of(blocks: &ClusterBlocks, folder: EntityKind) -> Entries {
    let blocks = blocks.clone();
    let groups = list(blocks.clone(), folder).ready_chunks(LOOKUPS).then(move |links| {
        let blocks = blocks.clone();
        async move {
            let links: Vec<Link> = links.into_iter().collect::<Result<_, _>>()?;
            let entries = describe(&blocks, &links).await?;
            let named: Vec<_> =
                links.into_iter().zip(entries).map(|(link, entry)| Ok((link.name.to_vec().into(), entry))).collect();
            Ok::<_, ReadError>(stream::iter(named))
        }
    });
    groups.try_flatten().boxed()
}

async fn sha256(blocks: &ClusterBlocks, cid: &Cid) -> Result<String, ReadError> {
    let EntityKind::File(node) = load(blocks, cid).await?.kind else {
        return Err(Error::internal(format!("{cid} is no file")).into());
    };
    let mut hash = ring::digest::Context::new(&ring::digest::SHA256);
    let mut content = std::pin::pin!(read_file(blocks.clone(), &node, 0..node.size_bytes()));
    while let Some(data) = content.try_next().await? {
        hash.update(&data);
    }
    Ok(hash.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect())
}

fn print(name: &BString, entry: &Entry) -> Outcome {
    let (size, suffix) = match &entry.kind {
        EntryKind::File { bytes } => (bytes.to_string(), String::new()),
        EntryKind::Folder => ("-".to_owned(), "/".to_owned()),
        EntryKind::Symlink { target } => ("-".to_owned(), format!(" -> {}", output::one_line(&target.to_string()))),
        EntryKind::Other => ("-".to_owned(), String::new()),
    };
    output::print(&format!("{} {size:>10} {}{suffix}\n", entry.cid, output::one_line(&name.to_string())))
}

/// A line as `sha256sum` writes it. For that program, the name `-` would mean standard input.
fn sum_line(hash: &str, name: &[u8]) -> Vec<u8> {
    let name = if name == b"-" { b"./-" } else { name };
    let escaped = name.replace("\\", "\\\\").replace("\n", "\\n").replace("\r", "\\r");
    let mark = if escaped == name { "" } else { "\\" };
    [mark.as_bytes(), hash.as_bytes(), b"  ", &escaped, b"\n"].concat()
}

/// A name need not be UTF-8.
fn print_sum(hash: &str, name: &[u8]) -> Outcome {
    let line = sum_line(hash, name);
    match line.to_str() {
        Err(_) if !std::io::stdout().is_terminal() => {
            std::io::stdout().write_all(&line).map_err(|error| Failure::local("writing output", error))
        }
        Ok(_) | Err(_) => output::print(&line.to_str_lossy()),
    }
}
