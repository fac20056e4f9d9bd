//! Finds the files that the API's port serves, and issues and checks download links.

use std::sync::Arc;

use ipfs_gateway::AnyBlockSource;
use ipfs_unixfs::Verified;
use ipfs_unixfs::content::{BlockSource, ReadError, resolve};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use pinfold_common::ids::{Cid, cid_from_bytes};
use pinfold_common::memory::ReaderMemory;
use pinfold_common::model::names::{current, has_open_burst, pinned};
use pinfold_common::model::pin::{Privacy, label};
use pinfold_common::model::requests::Requests;
use pinfold_common::rpc::channel::call;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::time::Timestamp;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::Permission;
use pinfold_proto::api::create_download_link_request::Top;
use pinfold_proto::api::{CreateDownloadLinkRequest, DownloadLink};
use pinfold_proto::consensus::change_accounts_call::Change;
use pinfold_proto::consensus::change_name_call::Change as NameChange;
use pinfold_proto::consensus::{Consistency, PositionCall};
use pinfold_proto::types::Name;

use super::{ClusterBlocks, Operations, audit};
use crate::auth::links::{self, DownloadClaims, Issuer, Link};
use crate::auth::{Directory, User};
use crate::cluster::READ_DEADLINE;

pub const DOWNLOAD_PATH: &str = "/download";
/// The access log leaves out the value of this parameter.
pub const DOWNLOAD_PARAMETER: &str = "download-link";
const DAY_SECONDS: u64 = 24 * 3600;
const DEFAULT_LIFETIME_SECONDS: u64 = 7 * DAY_SECONDS;
const MAX_LIFETIME_SECONDS: u64 = 366 * DAY_SECONDS;
const MAX_FILE_NAME_BYTES: usize = 255;
const ONLY_OWNER: &str = "only the owner of the content and administrators can make a link to it";
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_');

/// A file or a folder, and where its blocks come from.
pub struct FileSource {
    pub cid: Cid,
    pub blocks: AnyBlockSource,
}

/// Does not tell its reader which peers there are.
#[derive(Clone)]
struct DiscreetBlocks(ClusterBlocks);

impl BlockSource for DiscreetBlocks {
    async fn blocks(&self, cids: Vec<Cid>) -> Result<Vec<Verified>> {
        self.0.blocks(cids).await.map_err(|error| {
            tracing::debug!(%error, "cannot read a block for a download link");
            Error::unavailable("the content is out of reach at the moment")
        })
    }

    fn memory(&self) -> ReaderMemory {
        self.0.memory()
    }
}

impl Operations {
    /// `disconnect` is triggered if the client reads too slowly while memory is short.
    pub fn file_source(&self, user: &User, cid: Cid, disconnect: Shutdown) -> Result<FileSource> {
        let blocks = self.blocks(user, self.download_memory.reader(disconnect))?;
        Ok(FileSource { cid, blocks: AnyBlockSource::new(blocks) })
    }

    /// The CID of the current version of a name.
    pub async fn current_version(&self, user: &User, label: &str) -> Result<Cid> {
        current_cid(&self.name(user, label).await?)
    }

    /// The accounts, with the key that seals links.
    pub(super) async fn link_directory(&self) -> Result<Arc<Directory>> {
        if self.accounts.current().is_none_or(|directory| directory.session_key.is_none()) {
            self.change_accounts(Change::CreateSessionKey(true)).await?;
        }
        self.accounts.current().ok_or_else(|| Error::unavailable("the key for links is not known yet"))
    }

    pub(super) async fn lineage(&self) -> Result<u64> {
        let request = PositionCall { consistency: Consistency::Local.into() };
        Ok(call("identify the state", READ_DEADLINE, self.cluster.pins().position(request)).await?.lineage)
    }

    pub async fn create_download_link(&self, user: &User, request: CreateDownloadLinkRequest) -> Result<DownloadLink> {
        user.require_own(Permission::Pin)?;
        let link = self.issue_download_link(user, request).await;
        let object = link.as_ref().map(|link| pinfold_common::model::names::text::cid(&link.cid)).unwrap_or_default();
        audit::record(user, "create a download link", &object, &link);
        link
    }

    async fn issue_download_link(&self, user: &User, request: CreateDownloadLinkRequest) -> Result<DownloadLink> {
        let lifetime_seconds = match request.lifetime_seconds {
            0 => DEFAULT_LIFETIME_SECONDS,
            seconds @ 1..=MAX_LIFETIME_SECONDS => seconds,
            _ => return Err(Error::invalid("the lifetime of a download link is at most 366 days")),
        };
        let (mut claims, top_name) = match request.top.ok_or_else(|| Error::invalid("name a pin or a name"))? {
            Top::Cid(cid) => self.claims_for_pin(user, &cid_from_bytes(&cid)?).await?,
            Top::Name(label) => (self.claims_for_name(user, &label, &request.path).await?, label),
        };
        if !user.is_admin() && claims.owner != user.name() {
            return Err(Error::new(Code::PermissionDenied, ONLY_OWNER));
        }

        let directory = self.link_directory().await?;
        claims.cid = self.find_below(user, &claims.root, &request.path).await?.to_bytes();
        claims.expire_at_seconds = Timestamp::now().seconds + lifetime_seconds.cast_signed();
        claims.lineage = self.lineage().await?;
        claims.issuer = Issuer::of(user, &directory).map(Issuer::without_session);
        claims.generation = directory.link_generation(user.name());
        let text = links::seal(&directory, &claims)?;
        let name = request.path.last().map_or(top_name, |last| String::from_utf8_lossy(last).into_owned());
        let path =
            format!("{DOWNLOAD_PATH}/{}?{DOWNLOAD_PARAMETER}={text}", utf8_percent_encode(&file_name(&name), ESCAPED));
        Ok(DownloadLink { path, expire_at_seconds: claims.expire_at_seconds, cid: claims.cid })
    }

    /// Also returns the file name of the pin. The link depends on the user's own request, if there is one.
    async fn claims_for_pin(&self, user: &User, cid: &Cid) -> Result<(DownloadClaims, String)> {
        let pin = crate::cluster::found(self.get(user, cid, Consistency::Local).await?)?;
        let requests = Requests::without_labels(&pin);
        let mut recursive = requests.0.iter().filter(|request| !request.is_direct() || ipfs_unixfs::is_leaf(cid));
        let own = recursive.clone().find(|request| request.owner.payer() == user.name());
        let request = own.or_else(|| recursive.next());
        let request =
            request.ok_or_else(|| Error::rejected("this pin keeps only one block, and not the whole content"))?;
        let owner = request.owner.payer().to_owned();
        let name = if pin.file_name.is_empty() { label(&pin) } else { &pin.file_name };
        Ok((DownloadClaims { root: cid.to_bytes(), owner, ..DownloadClaims::default() }, name.to_owned()))
    }

    async fn claims_for_name(&self, user: &User, label: &str, path: &[Vec<u8>]) -> Result<DownloadClaims> {
        let mut name = self.name(user, label).await?;
        if !user.is_admin() && (name.orphaned || name.owner != user.name()) {
            return Err(Error::new(Code::PermissionDenied, ONLY_OWNER));
        }
        // Otherwise, the next edit would replace the version on which the link depends.
        if has_open_burst(&name, Timestamp::now()) {
            self.find_below(user, current(&name), path).await?;
            let change = NameChange::CloseBurst(label.to_owned());
            name = self.cluster.change_name(user.requester(), change, Privacy::Public).await?;
        }
        Ok(DownloadClaims {
            root: current_cid(&name)?.to_bytes(),
            name: name.name,
            path: path.to_vec(),
            owner: name.owner,
            ..DownloadClaims::default()
        })
    }

    async fn find_below(&self, user: &User, root: &[u8], path: &[Vec<u8>]) -> Result<Cid> {
        let blocks = self.blocks(user, ReaderMemory::default())?;
        let resolved = match resolve(&blocks, cid_from_bytes(root)?, path).await {
            Err(error @ ReadError::NoSuchLink { .. }) => return Err(Error::not_found(error.to_string())),
            resolved => resolved?,
        };
        if !resolved.remainder.is_empty() {
            return Err(Error::invalid("the path ends inside a document"));
        }
        Ok(resolved.cid)
    }

    /// Fails if the link has ended. Its holder learns neither why, nor anything about the cluster.
    pub async fn source_of_link(&self, link: &Link<DownloadClaims>, disconnect: Shutdown) -> Result<FileSource> {
        let Link { claims, user, .. } = link;
        if claims.expire_at_seconds <= Timestamp::now().seconds {
            return Err(links::refused::<DownloadClaims>("has expired"));
        }
        match self.is_still_shared(link).await {
            Ok(true) => {}
            Err(error) if error.code != Code::NotFound => {
                tracing::debug!(%error, "cannot check a download link");
                return Err(Error::unavailable("the download link cannot be checked at the moment; try again"));
            }
            Ok(false) | Err(_) => return Err(links::refused::<DownloadClaims>("has ended")),
        }
        let blocks = self.blocks(user, self.download_memory.reader(disconnect))?;
        Ok(FileSource { cid: cid_from_bytes(&claims.cid)?, blocks: AnyBlockSource::new(DiscreetBlocks(blocks)) })
    }

    async fn is_still_shared(&self, Link { claims, user, .. }: &Link<DownloadClaims>) -> Result<bool> {
        if claims.lineage != self.lineage().await? || (!user.is_admin() && claims.owner != user.name()) {
            return Ok(false);
        }
        if claims.name.is_empty() {
            let root = cid_from_bytes(&claims.root)?;
            let pin = self.cluster.get(claims.root.clone(), Consistency::Local).await?.pin;
            let requests = pin.as_ref().map(Requests::without_labels).unwrap_or_default();
            return Ok(requests.of_user(&claims.owner).any(|own| !own.is_direct() || ipfs_unixfs::is_leaf(&root)));
        }
        let name = self.name(user, &claims.name).await?;
        if name.owner != claims.owner || name.versions.is_empty() {
            return Ok(false);
        }
        if pinned(&name).any(|version| version.as_slice() == claims.root) {
            return Ok(true);
        }
        Ok(self.find_below(user, current(&name), &claims.path).await?.to_bytes() == claims.cid)
    }

    /// Ends all links of a user. `None` stands for the caller.
    pub async fn end_links(&self, user: &User, named: Option<String>) -> Result<()> {
        user.require_own(Permission::Pin)?;
        let name = named.unwrap_or_else(|| user.name().to_owned());
        if name != user.name() {
            user.require(Permission::Admin)?;
            if self.accounts.list()?.users.iter().all(|known| known.name != name) {
                return Err(Error::not_found(format!("there is no user {name:?}")));
            }
        }
        let ended = self.change_accounts(Change::EndLinks(name.clone())).await;
        audit::record(user, "end all links", &name, &ended);
        ended
    }
}

fn current_cid(name: &Name) -> Result<Cid> {
    match current(name) {
        [] => Err(Error::not_found(format!("the name {} has no version yet", name.name))),
        cid => cid_from_bytes(cid),
    }
}

/// Makes one segment of a path out of a name.
fn file_name(name: &str) -> String {
    let name = name[..name.floor_char_boundary(MAX_FILE_NAME_BYTES)].replace(['/', '\\'], "_");
    if matches!(name.as_str(), "" | "." | "..") { "download".to_owned() } else { name }
}
