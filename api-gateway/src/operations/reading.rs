//! Reads content by its path, as programs that were written for Kubo expect it.

use std::sync::Arc;
use std::time::Duration;

use ipfs_unixfs::Verified;
use ipfs_unixfs::content::{BlockSource, ReadError, Reading, Resolved, resolve, resolve_as};
use parking_lot::Mutex;
use pinfold_common::backoff::Backoff;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::memory::ReaderMemory;
use pinfold_common::model::names::{self, current, text};
use pinfold_common::rpc::channel::{call, explain, traced};
use pinfold_common::{Cid, Code, Error, Result};
use pinfold_proto::connector::{ReadCall, ResolveNameCall};
use pinfold_proto::types::Name;

use super::ipfs_path::{clean_path, content_path};
use super::privacy;
use super::{ClusterBlocks, Operations, Permission};
use crate::auth::User;
use crate::cluster::RESOLVE_DEADLINE;

/// Timeout for some blocks from the embedded node. It has shorter timeouts for each block.
const NODE_DEADLINE: Duration = Duration::from_secs(150);
const SEARCH_PAUSES: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(10));
const FETCHING_ADVICE: &str = "to fetch from the IPFS network, set api.ipfsproxy.content to any, as --as-kubo does";

/// Where, and for how long, a reader looks for a block.
#[derive(Clone, Copy, Debug)]
pub struct Search {
    /// The embedded node reads the blocks, in the same way as for the IPFS gateway.
    pub fetches: bool,
    /// Neither ask the IPFS network, nor wait for a pin.
    pub is_offline: bool,
    /// The caller ends the read in time, so a search on the IPFS network is repeated until then.
    pub has_timeout: bool,
}

/// How a name is resolved that does not belong to this cluster.
#[derive(Clone, Copy, Debug, Default)]
pub struct NameLookUp {
    /// Fail instead.
    pub is_offline: bool,
    /// The result may begin with another name.
    pub is_one_step: bool,
    /// Use no cached record.
    pub is_fresh: bool,
}

/// Reads one path after the other. All clones have the same current path.
#[derive(Clone)]
pub struct PathReader {
    operations: Operations,
    user: User,
    search: Search,
    cluster: ClusterBlocks,
    current: Arc<Mutex<Option<Origin>>>,
}

/// What the blocks belong to that are being read.
#[derive(Clone)]
struct Origin {
    root: Cid,
    /// The path of the client, and the same without a name.
    paths: Vec<String>,
}

impl Operations {
    pub fn path_reader(&self, user: &User, memory: ReaderMemory, search: Search) -> Result<PathReader> {
        let cluster = self.blocks(user, memory)?;
        Ok(PathReader { operations: self.clone(), user: user.clone(), search, cluster, current: Arc::default() })
    }

    /// Replaces `/ipns/<name>` at the start of a clean path by what the name points to. Only for Kubo's API, in
    /// which the ID of the node is a name too.
    pub async fn without_name(&self, user: &User, path: &str, how: NameLookUp) -> Result<String> {
        let Some(rest) = path.strip_prefix("/ipns/") else { return Ok(path.to_owned()) };
        user.require_own(Permission::Read)?;
        let (given, below) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let link = names::parse_followed(&format!("/ipns/{given}"))?;
        let name = link.trim_start_matches("/ipns/").to_owned();

        // What a public name of this cluster points to is no secret.
        let is_visible = |own: &Name| !own.private || privacy::name(&user.viewer(), own.clone()).is_some();
        let is_meant =
            |own: &Name| (text::link(own).as_ref() == Some(&link) || own.domains.contains(&name)) && is_visible(own);
        if let Some(own) = self.all_names().await?.iter().find(|own| !own.versions.is_empty() && is_meant(own)) {
            return Ok(format!("/ipfs/{}{below}", text::cid(current(own))));
        }
        if self.stands_for_default_key(&name).await {
            return Ok(format!("/ipfs/{}{below}", self.default_target(user).await?));
        }
        if how.is_offline {
            return Err(Error::not_found(format!(
                "could not resolve name: {name} is no name of this cluster (offline)"
            )));
        }
        let request = ResolveNameCall { name, one_step: how.is_one_step, fresh: how.is_fresh };
        let mut outside = self.cluster.streams().outside();
        // Clients of Kubo recognise this error by its beginning.
        let reply = call("resolve the name", RESOLVE_DEADLINE, outside.resolve_name(request)).await;
        Ok(reply.map_err(|error| error.context("could not resolve name"))?.path + below)
    }
}

impl PathReader {
    /// Follows a path, which becomes the current one.
    pub async fn follow(&self, path: &str) -> Result<Resolved> {
        let given = clean_path(path)?;
        let how = NameLookUp { is_offline: self.search.is_offline, ..NameLookUp::default() };
        let immutable = self.operations.without_name(&self.user, &given, how).await?;
        let (root, segments) = content_path(&immutable)?;
        let may_name_fields = given.starts_with("/ipld/");
        *self.current.lock() = Some(Origin { root, paths: vec![given, immutable] });
        match resolve(self, root, &segments).await {
            Err(ReadError::NoSuchLink { .. }) if may_name_fields => {
                Ok(resolve_as(Reading::Documents, self, root, &segments).await?)
            }
            resolved => Ok(resolved?),
        }
    }

    pub fn is_offline(&self) -> bool {
        self.search.is_offline
    }

    pub fn offline(self) -> PathReader {
        PathReader { search: Search { is_offline: true, ..self.search }, ..self }
    }

    async fn read_once(&self, origin: &Origin, cids: &[Cid]) -> Result<Vec<Verified>> {
        if !self.search.fetches {
            return self.cluster.below(origin.root).blocks(cids.to_vec()).await;
        }
        let reading = tokio::time::timeout(NODE_DEADLINE, self.read_through_node(origin, cids));
        reading.await.map_err(|_| Error::unavailable("read blocks: the embedded node does not answer"))?
    }

    async fn read_through_node(&self, origin: &Origin, cids: &[Cid]) -> Result<Vec<Verified>> {
        let request = ReadCall {
            cids: cids.iter().map(Cid::to_bytes).collect(),
            root: origin.root.to_bytes(),
            paths: origin.paths.clone(),
            offline: self.search.is_offline,
            // The cache is charged to nobody.
            fills_cache: self.user.viewer().tenant().is_none(),
        };
        let mut outside = self.operations.cluster.streams().outside();
        let mut replies = outside.read(traced(request)).await.map_err(explain)?.into_inner();
        let mut blocks = Vec::new();
        while let Some(reply) = replies.message().await.map_err(explain)? {
            blocks.push(Verified::unchanged(cid_from_bytes(&reply.cid)?, self.memory().hold(reply.data)));
        }
        Ok(blocks)
    }

    async fn read_patiently(&self, origin: &Origin, cids: &[Cid]) -> Result<Vec<Verified>> {
        let awaited = self.operations.awaited(&self.user, origin.root, Duration::MAX);
        let goes_on = self.search.fetches && self.search.has_timeout;
        let mut pauses = SEARCH_PAUSES;
        loop {
            match self.operations.cluster.arrivals.read(&awaited, || self.read_once(origin, cids)).await {
                Err(error) if goes_on && is_lacking(&error) => tokio::time::sleep(pauses.pause()).await,
                outcome => return outcome,
            }
        }
    }

    fn describe(&self, error: Error, block: &Cid) -> Error {
        let Search { fetches, is_offline, .. } = self.search;
        if error.code == Code::NotFound && is_offline {
            // Kubo's client for Go tells an absent block from a failure by this text.
            Error::not_found(format!("block was not found locally (offline): ipld: could not find {block}"))
        } else if error.code == Code::NotFound && !fetches {
            Error::not_found(format!("{error}; {FETCHING_ADVICE}"))
        } else if fetches && is_lacking(&error) && self.user.viewer().tenant().is_some() {
            // The reason may name peers and their addresses.
            Error::new(error.code, format!("block {block}: neither a peer nor the IPFS network has sent it"))
        } else {
            error
        }
    }
}

fn is_lacking(error: &Error) -> bool {
    matches!(error.code, Code::NotFound | Code::Unavailable | Code::OutcomeUnknown)
}

impl BlockSource for PathReader {
    async fn blocks(&self, cids: Vec<Cid>) -> Result<Vec<Verified>> {
        let Some(first) = cids.first().copied() else { return Ok(Vec::new()) };
        if let Some(empty) = Verified::empty(&first) {
            return Ok(vec![empty]);
        }
        let origin = self.current.lock().get_or_insert(Origin { root: first, paths: Vec::new() }).clone();
        let outcome = if self.search.is_offline {
            self.read_once(&origin, &cids).await
        } else {
            self.read_patiently(&origin, &cids).await
        };
        outcome.map_err(|error| self.describe(error, &first))
    }

    fn memory(&self) -> ReaderMemory {
        self.cluster.memory()
    }
}
