//! Gives names new versions. A deployment is rehearsed before its upload, and its version and its settings are then
//! committed together.

use std::time::Duration;

use futures::Stream;
use ipfs_unixfs::content::{ReadError, read_block};
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::memory::ReaderMemory;
use pinfold_common::model::names::{self, current, holder, text};
use pinfold_common::{Cid, Code, Error, Result, domain};
use pinfold_proto::consensus::change_name_call::Change;
use pinfold_proto::consensus::{ReadNamesCall, UnpinCall};
use pinfold_proto::types::{Name, NameVersion, PublishName, PublishSettings};
use tokio::time::{Instant, timeout_at};
use tracing::Instrument as _;

use super::add::version::{self, Piece};
use super::add::{AddParams, RunningUpload};
use super::{MAX_WAIT, Operations, Permission, audit, privacy};
use crate::auth::User;

impl Operations {
    /// Returns the name as a deployment would leave it until its version is complete. Fails if the deployment would be refused
    /// whatever its content is. Changes nothing.
    pub async fn prepare(&self, user: &User, request: &PublishName) -> Result<Name> {
        let name = self.rehearse(user, request).await?;
        Ok(privacy::name(&user.viewer(), name).unwrap_or_default())
    }

    async fn rehearse(&self, user: &User, request: &PublishName) -> Result<Name> {
        names::check_name(&request.name)?;
        user.require_publisher(&request.name)?;
        if let Some(settings) = &request.settings
            && let Err(refusal) = user.require_own(Permission::Pin)
        {
            // A token for some names can make them sites, and repeat the settings that they have.
            let name = self.cluster.name(&request.name, false).await.unwrap_or_default();
            if changes_more_than_site(settings, &name) {
                return Err(refusal);
            }
        }
        let default = self.privacy_of_deployment(user, request).await?;
        let rehearsed = self.cluster.rehearse_name(user.requester(), Change::Publish(request.clone()), default).await;
        if rehearsed.is_err() {
            audit::record(user, "publish", &request.name, &rehearsed);
        }
        rehearsed.map_err(|error| privacy::error(&user.viewer(), error))
    }

    pub async fn publish(&self, user: &User, mut request: PublishName) -> Result<Name> {
        let root = cid_from_bytes(&request.cid)?;
        let name = self.rehearse(user, &request).await?;
        let name = Name { site: names::is_site_with(&name, request.settings.as_ref()), ..name };
        let (checked, is_empty) = tokio::join!(self.check_version(&name, &request), self.has_no_files(root));
        request.is_empty = is_empty;
        if checked.is_err() {
            audit::record(user, "publish", &format!("{} {}", request.name, text::cid(&request.cid)), &checked);
        }
        let warnings = checked.map_err(|error| privacy::error(&user.viewer(), error))?;
        Ok(with_warnings(self.commit_version(user, request).await?, warnings))
    }

    /// Publishes a preview with its settings. An empty `cid` stands for the newest one, unless the name has moved since.
    pub async fn promote(&self, user: &User, label: &str, cid: &[u8], if_current: Option<Vec<u8>>) -> Result<Name> {
        let name = self.name(user, label).await?;
        let newest_number = name.versions.first().map_or(0, |version| version.number);
        let is_meant =
            |preview: &&NameVersion| if cid.is_empty() { preview.number > newest_number } else { preview.cid == cid };
        // The same request may have succeeded already.
        let promoted = name.versions.first().filter(|version| version.cid == cid);
        let Some(preview) = name.previews.iter().find(is_meant).or(promoted).cloned() else {
            let which =
                if cid.is_empty() { "no preview that is newer than its current version" } else { "no such preview" };
            return Err(Error::not_found(format!("{label} has {which}; see `ctl name history {label}`")));
        };
        let NameVersion { cid, message, settings, .. } = preview;
        // An empty preview of a site has been forced already.
        let request =
            PublishName { name: name.name, cid, if_current, message, settings, force: true, ..PublishName::default() };
        self.publish(user, request).await
    }

    async fn commit_version(&self, user: &User, mut request: PublishName) -> Result<Name> {
        user.require_publisher(&request.name)?;
        // A leader with 0.5.0 would refuse these fields. Its names are public anyway.
        if !self.uploads.target.has_records() {
            request.shape = None;
            if let Some(settings) =
                request.settings.as_mut().filter(|_| !self.default_privacy(user.name()).is_private())
            {
                settings.private.take_if(|private| !*private);
            }
        }
        let object = format!("{} {}", request.name, text::cid(&request.cid));
        let operation = if request.preview { "store a preview" } else { "publish" };
        let default = self.privacy_of_deployment(user, &request).await?;
        let changed = self.cluster.change_name(user.requester(), Change::Publish(request), default).await;
        audit::record(user, operation, &object, &changed);
        let viewer = user.viewer();
        let changed = changed.map_err(|error| privacy::error(&viewer, error))?;
        Ok(privacy::name(&viewer, changed).unwrap_or_default())
    }

    /// Publishes an earlier version again. The number 0 cancels the pending version, or else goes back by one.
    pub async fn roll_back(&self, user: &User, name: &str, number: u64) -> Result<Name> {
        let name = self.name(user, name).await?;
        names::check_published(&name)?;
        if name.versions.is_empty() {
            return Err(Error::not_found(format!(
                "{0} has no version to go back to; `ctl name rm {0}` removes it",
                name.name
            )));
        }
        let version = match number {
            0 if name.pending.is_some() => name.versions.first(),
            0 => previous(&name.versions),
            _ => name.versions.iter().find(|version| version.number == number),
        };
        let label = &name.name;
        let version = version.ok_or_else(|| {
            Error::not_found(format!("{label} has no such earlier version; see `ctl name history {label}`"))
        })?;
        if !version.kept {
            self.check_stored(user, label, version).await?;
        }
        let request = PublishName {
            name: label.clone(),
            cid: version.cid.clone(),
            if_current: name.pending.is_none().then(|| current(&name).to_vec()),
            message: version.message.clone(),
            restores: version.number,
            is_empty: version.is_empty,
            ..PublishName::default()
        };
        let rolled_back = self.commit_version(user, request).await?;
        // The version may be from a time when the name was no site.
        let warnings = if name.site { self.warnings(&name, &version.cid).await? } else { Vec::new() };
        Ok(with_warnings(rolled_back, warnings))
    }

    /// Fails if the blocks of an unpinned version have been collected, because the name would wait for them in vain.
    async fn check_stored(&self, user: &User, label: &str, version: &NameVersion) -> Result<()> {
        let root = cid_from_bytes(&version.cid)?;
        match read_block(&self.blocks(user, ReaderMemory::default())?, &root).await {
            Err(ReadError::Source(error)) if error.code == Code::NotFound => Err(Error::rejected(format!(
                "version {} of {label} is no longer stored; publish its folder again, or run `ctl publish {label} \
                 {root}` if other IPFS nodes have it",
                version.number
            ))),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Returns the options for the upload of a version. Fails early if the user may not publish.
    pub async fn version_params(&self, user: &User, request: &PublishName) -> Result<AddParams> {
        let name = self.rehearse(user, &PublishName { cid: Vec::new(), ..request.clone() }).await?;
        version::params(&self.cluster, &name).await
    }

    /// Publishes the root of an upload with [`Operations::version_params`]. If that is refused, the root is unpinned.
    /// `request` is called when the upload has ended.
    pub async fn publish_upload(
        &self,
        user: &User,
        upload: RunningUpload,
        request: impl FnOnce() -> PublishName + Send + 'static,
    ) -> Result<Name> {
        let (operations, user) = (self.clone(), user.clone());
        // A client that disconnects after its last byte must not leave a pin that the name does not list.
        let publishing = async move {
            let root = upload.root().await?;
            operations.publish_root(&user, request(), &root).await
        };
        tokio::spawn(publishing.in_current_span())
            .await
            .map_err(|error| Error::internal(format!("publish: {error}")))?
    }

    pub(super) async fn publish_root(&self, user: &User, request: PublishName, root: &Cid) -> Result<Name> {
        let label = request.name.clone();
        let published = self.publish(user, PublishName { cid: root.to_bytes(), ..request }).await;
        if !published.as_ref().is_err_and(|error| error.code == Code::OutcomeUnknown) {
            self.unpin_unneeded(user, &label, root, &published).await;
        }
        published
    }

    /// An upload pins its root for the owner of the name or, if the name does not exist yet, for the user. The leader
    /// refuses to unpin a version that a name needs.
    async fn unpin_unneeded(&self, user: &User, label: &str, root: &Cid, published: &Result<Name>) {
        let uploader = user.requester().unwrap_or_default().user;
        let mut owners = vec![uploader];
        match published {
            Ok(name) => owners.retain(|uploader| *uploader != name.owner),
            Err(_) => match self.cluster.name(label, false).await {
                // The leader unpins a released version when its time has come.
                Ok(name) if name.released.iter().any(|version| version.cid == root.to_bytes()) => return,
                name => owners.extend(name.map(|name| name.owner)),
            },
        }
        owners.dedup();
        for owner in owners {
            let requester = Some(holder(&Name { name: label.to_owned(), owner, ..Name::default() }));
            let request = UnpinCall { cid: root.to_bytes(), requester, ..UnpinCall::default() };
            if let Err(error) = self.cluster.unpin(request).await {
                tracing::debug!(%error, %root, "the root of an upload stays pinned");
            }
        }
    }

    /// Stores and publishes a version, whose blocks may be left out if the current version has them.
    pub async fn upload_version(
        &self,
        user: &User,
        request: PublishName,
        pieces: impl Stream<Item = Result<Piece>>,
    ) -> Result<Name> {
        let params = self.version_params(user, &request).await?;
        let root = version::store(&self.upload_context(user), &params, pieces).await;
        let root = root.map_err(|error| privacy::error(&user.viewer(), error))?;
        self.publish_root(user, request, &root).await
    }

    /// Waits until the pending version of a name is no longer pending, but not longer than `limit`. Fails if another
    /// version has taken its place.
    pub async fn until_moved(&self, user: &User, mut name: Name, limit: Duration) -> Result<Name> {
        let deadline = Instant::now() + limit.min(MAX_WAIT);
        let mut known_stamp = None;
        let Some(awaited) = name.pending.clone() else { return Ok(name) };
        while !names::has_moved(&name, &awaited)? && Instant::now() < deadline {
            let request = ReadNamesCall { name: name.name.clone(), known_stamp, ..ReadNamesCall::default() };
            let Ok(reply) = timeout_at(deadline, self.cluster.read_names(request)).await else { break };
            let mut reply = reply?;
            known_stamp = Some(reply.stamp);
            if let Some(changed) = reply.names.pop().and_then(|name| privacy::name(&user.viewer(), name)) {
                name = Name { warnings: name.warnings, ..changed };
            }
        }
        Ok(name)
    }
}

/// Also says whose name it is, if an administrator has changed that of somebody else.
fn with_warnings(name: Name, mut warnings: Vec<String>) -> Name {
    if name.is_foreign && !name.versions.is_empty() {
        let Name { name, owner, .. } = &name;
        warnings.insert(0, format!("the name {name} belongs to {owner}; `ctl name history {name}` lists its earlier versions, and `ctl name rollback {name}` goes back"));
    }
    Name { warnings, ..name }
}

fn changes_more_than_site(settings: &PublishSettings, name: &Name) -> bool {
    let PublishSettings {
        keep,
        replication_factor_min,
        replication_factor_max,
        ttl_seconds,
        add_domains,
        site,
        private,
    } = settings;
    keep.is_some_and(|keep| keep != name.keep)
        || replication_factor_min.is_some_and(|min| min != name.replication_factor_min)
        || replication_factor_max.is_some_and(|max| max != name.replication_factor_max)
        || ttl_seconds.is_some_and(|ttl| ttl != name.ttl_seconds)
        || add_domains.iter().any(|added| !name.domains.contains(&domain::canonical(added.trim())))
        || (*site == Some(false) && name.site)
        || private.is_some_and(|private| private != name.private && name.revision != 0)
}

/// The version to which a rollback returns. After a rollback, it is the one before the version that was brought back.
fn previous(versions: &[NameVersion]) -> Option<&NameVersion> {
    let current = versions.first()?;
    let mut origin = current;
    for version in versions {
        if version.number == origin.restores {
            origin = version;
        }
    }
    // The origin may be older than the history.
    let limit = if origin.restores == 0 { origin.number } else { origin.restores };
    versions.iter().find(|version| version.number < limit && version.cid != current.cid)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter publishes a version, and `<` rolls back. Returns the content of all versions.
    fn history(steps: &str) -> String {
        let mut versions: Vec<NameVersion> = Vec::new();
        for step in steps.bytes() {
            let (cid, restores) = match (step, previous(&versions)) {
                (b'<', Some(earlier)) => (earlier.cid.clone(), earlier.number),
                (b'<', None) => continue,
                _ => (vec![step], 0),
            };
            versions.insert(0, NameVersion { number: versions.len() as u64 + 1, cid, restores, ..Default::default() });
        }
        versions.iter().rev().map(|version| char::from(version.cid[0])).collect()
    }

    #[test]
    fn each_rollback_goes_further_back() {
        assert_eq!(history("abc<<<"), "abcba");
        assert_eq!(history("abc<d<<<"), "abcbdba", "c has been rejected");
        assert_eq!(history("aba<<"), "ababa", "publishing old content again is no rollback");
    }
}
