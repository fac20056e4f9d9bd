//! Checks a version before a name moves to it. What does not work stops the deployment of a site, and is a warning for
//! other names.

use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use ipfs_site::check::{Findings, Serving, check};
use ipfs_unixfs::EntityKind;
use ipfs_unixfs::content::ReadError;
use ipfs_unixfs::content::{list, load};
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::memory::ReaderMemory;
use pinfold_common::{Cid, Code, Error, Result};
use pinfold_proto::types::{Name, PublishName};
use tokio::time::timeout;

use super::Operations;
use crate::auth::User;

const SITE_DEADLINE: Duration = Duration::from_secs(300);
/// Timeout for a check that can only warn.
const WARNING_DEADLINE: Duration = Duration::from_secs(3);
/// Clients of gRPC receive an error in a header, so it must be short.
const MAX_LISTED_FAULTS: usize = 5;
const MAX_LISTED_WARNINGS: usize = 20;
/// A version with more folders does not count as empty.
const MAX_EMPTY_FOLDERS: usize = 1000;
const EMPTY: &str = "there are no files for visitors";

impl Operations {
    /// Returns the warnings about a new version, or fails if the name must not move to it.
    pub(super) async fn check_version(&self, name: &Name, request: &PublishName) -> Result<Vec<String>> {
        if !name.site {
            return self.warnings(name, &request.cid).await;
        }
        let root = cid_from_bytes(&request.cid)?;
        let mut findings = Findings::default();
        let checked = self.run_check(root, Serving::Site, SITE_DEADLINE, &mut findings).await;
        if findings.is_empty && !request.force {
            findings.faults.push(format!("{EMPTY}; to publish it all the same, add --force"));
        }
        match findings.exposure {
            Some(exposure) if request.force => findings.remarks.insert(0, exposure),
            Some(exposure) => findings.faults.insert(0, format!("{exposure}; remove both, or add --force")),
            None => {}
        }
        if !findings.faults.is_empty() {
            let faults = limited(findings.faults, MAX_LISTED_FAULTS).join("; ");
            return Err(Error::rejected(format!("nothing was published: {faults}")));
        }
        checked.map_err(|error| match error.code {
            Code::NotFound => Error::rejected(format!(
                "nothing was published: a site is checked first, but {error}; fetch it with `ctl pin add --wait {root}`"
            )),
            _ => error.context("nothing was published: check the site"),
        })?;
        Ok(limited(findings.remarks, MAX_LISTED_WARNINGS))
    }

    /// Returns what a short check finds in a version. Content that cannot be read has no warnings.
    pub async fn warnings(&self, name: &Name, version: &[u8]) -> Result<Vec<String>> {
        let serving = if name.site { Serving::Site } else { Serving::Plain };
        let mut findings = Findings::default();
        let _ = self.run_check(cid_from_bytes(version)?, serving, WARNING_DEADLINE, &mut findings).await;

        let mut warnings: Vec<String> = findings.exposure.into_iter().chain(findings.faults).collect();
        if findings.is_empty {
            warnings.push(format!("{EMPTY}, so the site is empty"));
        }
        warnings.extend(findings.remarks);
        let mut warnings = limited(warnings, MAX_LISTED_WARNINGS);
        if !name.site && !warnings.is_empty() {
            warnings.push(format!("if {} is a website, publish it with --site", name.name));
        }
        Ok(warnings)
    }

    /// Whether a version consists only of folders. False if that cannot be found out quickly.
    pub(super) async fn has_no_files(&self, root: Cid) -> bool {
        let search = async {
            let blocks = self.blocks(&User::Anyone, ReaderMemory::default())?;
            let mut pending = vec![root];
            for _ in 0..MAX_EMPTY_FOLDERS {
                let Some(cid) = pending.pop() else { return Ok::<_, Error>(true) };
                let kind @ (EntityKind::Directory(_) | EntityKind::Shard(_)) = load(&blocks, &cid).await?.kind else {
                    break;
                };
                let entries: Vec<_> = list(blocks.clone(), kind).take(MAX_EMPTY_FOLDERS).try_collect().await?;
                pending.extend(entries.into_iter().map(|entry| entry.cid));
            }
            Ok(false)
        };
        matches!(timeout(WARNING_DEADLINE, search).await, Ok(Ok(true)))
    }

    async fn run_check(&self, root: Cid, serving: Serving, deadline: Duration, findings: &mut Findings) -> Result<()> {
        let blocks = self.blocks(&User::Anyone, ReaderMemory::default())?;
        let checked: Result<Result<(), ReadError>, _> =
            timeout(deadline, check(&blocks, root, serving, findings)).await;
        Ok(checked.map_err(|_| Error::rejected(format!("it cannot be read within {deadline:?}")))??)
    }
}

fn limited(mut findings: Vec<String>, max: usize) -> Vec<String> {
    if findings.len() > max {
        let others = findings.split_off(max).len();
        findings.push(format!("and {others} more"));
    }
    findings
}
