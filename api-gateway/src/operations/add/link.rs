//! Upload links. The holder of a link can make one upload in the name of its issuer.
//!
//! The first attempt that arrives completely decides the content. A later one with the same content gets the same answer,
//! because the first answer may have been lost.

use std::collections::HashMap;
use std::future::ready;
use std::sync::{Arc, Weak};

use futures::{Stream, StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use pinfold_common::ids::{cid_from_bytes, peers_from_bytes};
use pinfold_common::model::pin::{MAX_USER_ALLOCATIONS, PinOptions};
use pinfold_common::model::reservation::PIN_OF_LINK_REMOVED;

use pinfold_common::shutdown::Shutdown;
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Code, Error, Result};
use pinfold_proto::Permission;
use pinfold_proto::api::{CreateUploadLinkRequest, UploadLink};

use pinfold_proto::consensus::UseLinkCall;
use pinfold_proto::types::UsedLink;
use tokio::sync::mpsc;

use super::hash_only::HashOnly;
use super::{AddContext, AddParams, Input, Placing, Shape, Target, add};
use crate::auth::User;
use crate::auth::links::{self, Claims, Issuer, Link};

use crate::operations::{Operations, audit};

pub const PATH: &str = "/upload";
/// The access log leaves out the value of this parameter.
pub const PARAMETER: &str = "upload-link";
/// Begins the message for an upload above the maximum size.
pub const TOO_LARGE: &str = "the upload is larger than its link allows";
/// What the paths and the headers of an upload may add to its maximum size.
const MAX_OVERHEAD_BYTES: u64 = 4 << 20;
/// Maximum total size of the text fields of a form.
const MAX_FIELDS_BYTES: u64 = 1 << 20;
/// Approximate size of a link in a folder, without its name.
const ENTRY_BYTES: usize = 64;
const DESCRIBED_ID_BYTES: usize = 6;
const DEFAULT_LIFETIME_SECONDS: u64 = 3600;
const MAX_LIFETIME_SECONDS: u64 = 7 * 24 * 3600;

/// The running attempt of each link at this gateway.
#[derive(Clone, Default)]
pub struct Attempts(Arc<Mutex<HashMap<Vec<u8>, Weak<Shutdown>>>>);

impl Attempts {
    /// Stops the earlier attempt, whose connection may be dead. The result is triggered by the next one.
    fn begin(&self, link: &[u8]) -> Arc<Shutdown> {
        let attempt = Arc::new(Shutdown::new());
        let mut all = self.0.lock();
        all.retain(|_, attempt| attempt.strong_count() > 0);
        if let Some(earlier) = all.insert(link.to_vec(), Arc::downgrade(&attempt)).and_then(|weak| weak.upgrade()) {
            earlier.trigger();
        }
        attempt
    }
}

impl Operations {
    pub async fn create_upload_link(&self, user: &User, terms: CreateUploadLinkRequest) -> Result<UploadLink> {
        user.require_own(Permission::Pin)?;
        let params = params_of(&terms)?;
        let expire_at_seconds = Timestamp::now().seconds + lifetime_of(&terms)?;
        if !params.pin.expire_at.is_unset() && params.pin.expire_at.seconds <= expire_at_seconds {
            return Err(Error::invalid("the pin would expire before the link; shorten the lifetime of the link"));
        }
        // The holder could do nothing about options that the cluster refuses.
        super::placement::choose_peers(&self.upload_context(user), &params, &[]).await?;

        let directory = self.link_directory().await?;
        let lineage = self.lineage().await?;
        let issuer = Issuer::of(user, &directory);
        let generation = directory.link_generation(user.name());
        let text = links::seal(&directory, &Claims { terms, expire_at_seconds, lineage, issuer, generation });
        audit::record(user, "create an upload link", &params.pin.name, &text);
        let text = text?;
        Ok(UploadLink { path: format!("{PATH}?{PARAMETER}={text}"), expire_at_seconds })
    }

    /// Returns the root. `request_bytes` is 0 if the size of the request is unknown.
    pub async fn upload_with_link(
        &self,
        link: &Link,
        request_bytes: u64,
        input: impl Stream<Item = Result<Input>> + Send + Unpin,
    ) -> Result<Cid> {
        link.user.require_own(Permission::Pin).map_err(for_holder)?;
        let max_bytes = link.claims.terms.max_bytes;
        if request_bytes > max_bytes.saturating_add(MAX_OVERHEAD_BYTES + MAX_FIELDS_BYTES) {
            return Err(too_large(max_bytes));
        }
        let attempt = self.link_attempts.begin(&link.id);
        let uploading = self.store_for_link(link, request_bytes, limited(only_files(input), max_bytes));
        let replaced = || Err(Error::invalid("another upload with the same link has begun"));
        let uploaded = attempt.race(uploading).await.unwrap_or_else(replaced);
        let root = uploaded.as_ref().map(Cid::to_string).unwrap_or_default();
        audit::record(&link.user, "add with an upload link", &root, &uploaded);
        uploaded.map_err(for_holder)
    }

    /// The root of the upload that a link has made, if any.
    pub async fn result_of_link(&self, link: &Link) -> Result<Option<Cid>> {
        let used = self.uploads.target.use_link(identity_of(link)).await.map_err(for_holder)?;
        used.is_pinned.then(|| cid_from_bytes(&used.root)).transpose()
    }

    /// An attempt whose connection or gateway is dead would take up the quota that its successor needs.
    async fn cancel_attempts(&self, user: &User, description: &str) -> Result<()> {
        for upload in self.unfinished_uploads(user).await? {
            if upload.description == description
                && let Err(error) = self.cancel_upload(user, upload.id).await
                && error.code != Code::NotFound
            {
                return Err(error);
            }
        }
        Ok(())
    }

    async fn store_for_link(
        &self,
        link: &Link,
        request_bytes: u64,
        input: impl Stream<Item = Result<Input>> + Send + Unpin,
    ) -> Result<Cid> {
        let identity = identity_of(link);
        let mut params = params_of(&link.claims.terms)?;
        params.placing.expected_bytes = request_bytes;
        params.description = format!("upload link {}", hex::encode(&link.id[..DESCRIBED_ID_BYTES]));
        let context = self.upload_context(&link.user);

        let earlier = context.target.use_link(identity.clone()).await?;
        // The first attempt may have failed after its pin, because its destinations had lost the blocks.
        if earlier.is_pinned && !self.lacks_content(&link.user, &cid_from_bytes(&earlier.root)?).await {
            // The issuer may have removed the pin since, and it must not come back.
            let context = AddContext { target: Arc::new(HashOnly), operations: None, ..context };
            let root = add_silently(&context, AddParams { no_pin: true, ..params }, input).await?;
            return check_same(&earlier.root, &root).map(|()| root);
        }
        if context.has_quota(link.user.name()) {
            self.cancel_attempts(&link.user, &params.description).await?;
        }
        let root = match add_silently(&context, AddParams { link: Some(identity.clone()), ..params }, input).await {
            // The content is that of the first attempt, whose pin the issuer has removed during this one.
            Err(error) if error.code == Code::Rejected && error.message.contains(PIN_OF_LINK_REMOVED) => {
                return cid_from_bytes(&context.target.use_link(identity).await?.root);
            }
            added => added?,
        };
        // The log entry of the pin has recorded this already, unless a member runs 0.5.0.
        context.target.use_link(UseLinkCall { root: root.to_bytes(), is_pinned: true, ..identity }).await?;
        Ok(root)
    }
}

fn identity_of(link: &Link) -> UseLinkCall {
    let Claims { expire_at_seconds, lineage, .. } = link.claims;
    UseLinkCall { id: link.id.clone(), expire_at_seconds, lineage, ..UseLinkCall::default() }
}

pub(super) fn as_used(link: &UseLinkCall) -> UsedLink {
    UsedLink { id: link.id.clone(), expire_at_seconds: link.expire_at_seconds }
}

/// Binds a link to the root of its upload. `others` are further roots.
pub(super) async fn claim(target: &dyn Target, link: &UseLinkCall, root: &Cid, others: &[Cid]) -> Result<()> {
    if !others.is_empty() {
        return Err(Error::invalid("this upload link takes one file or one folder"));
    }
    check_same(&target.use_link(UseLinkCall { root: root.to_bytes(), ..link.clone() }).await?.root, root)
}

fn check_same(recorded: &[u8], root: &Cid) -> Result<()> {
    if recorded != root.to_bytes() {
        return Err(Error::new(Code::PermissionDenied, "the upload link has been used; ask for a new one"));
    }
    Ok(())
}

async fn add_silently(
    context: &AddContext,
    params: AddParams,
    input: impl Stream<Item = Result<Input>> + Send + Unpin,
) -> Result<Cid> {
    let (output, mut events) = mpsc::channel(1);
    let discarding = async { while events.recv().await.is_some() {} };
    Ok(tokio::join!(add(context, params, input, output), discarding).0?.root)
}

fn lifetime_of(terms: &CreateUploadLinkRequest) -> Result<i64> {
    match terms.lifetime_seconds {
        0 => Ok(DEFAULT_LIFETIME_SECONDS.cast_signed()),
        seconds @ 1..=MAX_LIFETIME_SECONDS => Ok(seconds.cast_signed()),
        _ => Err(Error::invalid("the lifetime of an upload link is at most 7 days")),
    }
}

fn params_of(terms: &CreateUploadLinkRequest) -> Result<AddParams> {
    if terms.max_bytes == 0 {
        return Err(Error::invalid("an upload link needs a maximum size above 0"));
    }
    if terms.user_allocations.len() > MAX_USER_ALLOCATIONS {
        return Err(Error::invalid(format!("user_allocations: more than {MAX_USER_ALLOCATIONS}")));
    }
    let shape =
        Shape { cid_version: terms.cid_version, wrap_with_directory: terms.wrap_with_directory, ..Shape::default() };
    shape.cid_format()?;
    Ok(AddParams {
        shape,
        pin: PinOptions::try_from(terms.pin.clone().unwrap_or_default())?,
        placing: Placing { user_allocations: peers_from_bytes(&terms.user_allocations)?, ..Placing::default() },
        ..AddParams::default()
    })
}

fn too_large(max_bytes: u64) -> Error {
    Error::invalid(format!("{TOO_LARGE}: {max_bytes} bytes"))
}

fn limited(
    input: impl Stream<Item = Result<Input>> + Unpin,
    max_bytes: u64,
) -> impl Stream<Item = Result<Input>> + Unpin {
    let size_of_path = |path: &[u8]| path.len() + ENTRY_BYTES * path.split(|byte| *byte == b'/').count();
    let mut data_bytes = 0;
    let mut path_bytes = 0;
    input.map(move |input| {
        let input = input?;
        match &input {
            Input::Data(data) => data_bytes += data.len() as u64,
            Input::Directory { path, .. } | Input::File { path, .. } => path_bytes += size_of_path(path) as u64,
            Input::Symlink { path, target, .. } => {
                path_bytes += size_of_path(path) as u64;
                data_bytes += target.len() as u64;
            }
            Input::EndOfFile => {}
        }
        let fits = data_bytes + path_bytes.saturating_sub(MAX_OVERHEAD_BYTES) <= max_bytes;
        if fits { Ok(input) } else { Err(too_large(max_bytes)) }
    })
}

/// Leaves out the parts of a form that have no file name: its text fields, and inputs in which no file was chosen.
fn only_files(input: impl Stream<Item = Result<Input>> + Unpin) -> impl Stream<Item = Result<Input>> + Unpin {
    let mut has_name = true;
    let mut field_bytes = 0;
    input.try_filter_map(move |input| {
        let bytes = match &input {
            Input::Directory { path, .. } | Input::File { path, .. } | Input::Symlink { path, .. } => {
                has_name = !path.is_empty();
                ENTRY_BYTES
            }
            Input::Data(data) => data.len(),
            Input::EndOfFile => 0,
        };
        if has_name {
            return ready(Ok(Some(input)));
        }
        field_bytes += bytes as u64;
        if field_bytes > MAX_FIELDS_BYTES {
            return ready(Err(Error::invalid(format!("{TOO_LARGE}: {MAX_FIELDS_BYTES} bytes of text fields"))));
        }
        ready(Ok(None))
    })
}

/// The holder of a link is a stranger, and must learn nothing about its issuer or the peers.
fn for_holder(error: Error) -> Error {
    if matches!(error.code, Code::InvalidArgument | Code::PermissionDenied) {
        return error;
    }
    tracing::warn!(%error, "an upload with a link has failed");
    if matches!(error.code, Code::OverQuota | Code::StorageFull) {
        return Error::new(error.code, "there is no space for the upload");
    }
    if error.code == Code::Rejected {
        return Error::rejected("the upload was cancelled, or its content is stored on other terms already");
    }
    Error::new(error.code, "the upload could not be stored; try again with the same link")
}
