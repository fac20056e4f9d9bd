//! Content that the gateway refuses to serve. The lists are files in the compact denylist format
//! (<https://specs.ipfs.tech/compact-denylist-format/>), which are read again when they change.

mod rules;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bstr::{BString, ByteSlice as _};
use http::StatusCode;
use ipfs_unixfs::Verified;
use ipfs_unixfs::content::BlockSource;
use parking_lot::RwLock;
use pinfold_base::memory::ReaderMemory;
use pinfold_base::shutdown::Shutdown;
use pinfold_base::text;
use pinfold_base::{Cid, Code, Error, Result};

use super::address::Namespace;
use super::reply::Failure;
use crate::AnyBlockSource;
pub use rules::Rules;

/// Interval at which the files are checked for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const KEY: &str = "ipfs.gateway.denylists";

#[derive(Clone, Default)]
pub struct Denylist {
    files: Vec<PathBuf>,
    rules: Arc<RwLock<Arc<Rules>>>,
}

impl Denylist {
    pub async fn load(files: Vec<PathBuf>) -> Result<Denylist> {
        let rules = read(files.clone()).await?;
        Ok(Denylist { files, rules: Arc::new(RwLock::new(Arc::new(rules))) })
    }

    /// Reads the files again when they change, until `shutdown`.
    pub async fn watch(self, shutdown: Shutdown) {
        let mut seen = versions(&self.files);
        while !self.files.is_empty() && shutdown.race(tokio::time::sleep(CHECK_INTERVAL)).await.is_some() {
            let current = versions(&self.files);
            if current == seen {
                continue;
            }
            seen = current;
            match read(self.files.clone()).await {
                Ok(rules) => *self.rules.write() = Arc::new(rules),
                Err(error) => {
                    tracing::error!(%error, "cannot reload the denylists; the previous rules stay in use")
                }
            }
        }
    }

    pub fn blocks(&self, cid: &Cid) -> bool {
        self.rules.read().blocks_cid(cid)
    }

    /// Refuses a blocked path below `root`, which is a CID or an IPNS name.
    pub(crate) fn check_path(&self, namespace: Namespace, root: &str, path: &[BString]) -> Result<(), Failure> {
        let rules = self.rules.read().clone();
        refuse_if(rules.blocks_path(namespace, root, &bstr::join("/", path).to_str_lossy()))
    }

    /// The same for a path such as `/ipfs/<cid>/a`.
    pub fn check_content_path(&self, path: &str) -> Result<()> {
        let mut segments = path.split('/').filter(|segment| !segment.is_empty());
        let namespace = if segments.next() == Some("ipns") { Namespace::Ipns } else { Namespace::Ipfs };
        let root = segments.next().unwrap_or_default();
        let below: Vec<BString> = segments.map(BString::from).collect();
        self.check_path(namespace, root, &below).map_err(|failure| Error::new(Code::PermissionDenied, failure.message))
    }

    /// Returns a source that refuses blocked blocks.
    pub fn filter(&self, blocks: AnyBlockSource) -> AllowedBlocks {
        AllowedBlocks { blocks, rules: self.rules.read().clone() }
    }

    /// Fails if one of the CIDs is blocked, even if the path itself is not.
    pub(crate) fn check_cids(&self, cids: &[Cid]) -> Result<(), Failure> {
        let rules = self.rules.read().clone();
        refuse_if(cids.iter().any(|cid| rules.blocks_cid(cid)))
    }
}

/// The blocks that a request may read. Archives and CAR files contain everything below a path, so each block must be
/// checked.
#[derive(Clone)]
pub struct AllowedBlocks {
    blocks: AnyBlockSource,
    rules: Arc<Rules>,
}

impl BlockSource for AllowedBlocks {
    async fn blocks(&self, mut cids: Vec<Cid>) -> Result<Vec<Verified>> {
        let allowed = cids.iter().take_while(|cid| !self.rules.blocks_cid(cid)).count();
        refuse_if(allowed == 0).map_err(|failure| Error::new(Code::PermissionDenied, failure.message))?;
        cids.truncate(allowed);
        self.blocks.blocks(cids).await
    }

    fn memory(&self) -> ReaderMemory {
        self.blocks.memory()
    }
}

fn refuse_if(is_blocked: bool) -> Result<(), Failure> {
    if is_blocked {
        metrics::counter!("pinfold_ipfs_gateway_blocked_total").increment(1);
        return Err(Failure::new(StatusCode::GONE, "this content is on a denylist of the gateway"));
    }
    Ok(())
}

/// The size and modification time of each file.
fn versions(files: &[PathBuf]) -> Vec<Option<(u64, SystemTime)>> {
    let version = |path: &PathBuf| {
        let metadata = std::fs::metadata(path).ok()?;
        Some((metadata.len(), metadata.modified().ok()?))
    };
    files.iter().map(version).collect()
}

async fn read(files: Vec<PathBuf>) -> Result<Rules> {
    let reading = tokio::task::spawn_blocking(move || {
        let mut rules = Rules::default();
        for path in &files {
            let ignored = read_file(path, &mut rules)?;
            tracing::info!(path = %path.display(), "loaded a denylist");
            if let Some(warning) = ignored {
                tracing::warn!("{warning}");
            }
        }
        rules.sort();
        Ok(rules)
    });
    reading.await.unwrap_or_else(|error| Err(Error::internal(format!("{KEY}: {error}"))))
}

/// Fails if the gateway would refuse one of the files. Returns a warning for each file with lines that block nothing.
pub fn check_denylists(files: &[PathBuf]) -> Result<Vec<String>> {
    let mut warnings = Vec::new();
    for path in files {
        if let Some(warning) = read_file(path, &mut Rules::default())? {
            warnings.push(warning);
        }
    }
    Ok(warnings)
}

/// Returns a warning if lines were ignored.
fn read_file(path: &Path, rules: &mut Rules) -> Result<Option<String>> {
    let name = format!("{KEY}: {}", path.display());
    let invalid = |error: String| Error::invalid(format!("{name}: {error}"));
    let file = File::open(path).map_err(|error| invalid(error.to_string()))?;
    let ignored = rules.read(text::Reader::new(file)).map_err(invalid)?;

    let Some((line, text)) = ignored.first else { return Ok(None) };
    let others = match ignored.count - 1 {
        0 => String::new(),
        more => format!("; neither are {more} more lines"),
    };
    Ok(Some(format!("{name}: line {line} blocks nothing, because {text:?} is not a rule like /ipfs/<cid>{others}")))
}
