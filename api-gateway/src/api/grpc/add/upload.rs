//! Implements the method `pinfold.api.v1.Add.Upload`.

use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt as _};
use ipfs_unixfs::{Block, MAX_UPLOAD_ROOTS, check_bounds};
use pinfold_common::ids::{cid_from_bytes, peers_to_bytes};
use pinfold_common::{Error, Result};
use pinfold_proto::api::upload_reply::Reply;
use pinfold_proto::api::{self, upload_request};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::{Status, Streaming};

use super::messages::{STALL_DEADLINE, done, params};
use crate::auth::User;
use crate::operations::Operations;
use crate::operations::add::{AddParams, BlockUpload, Notice, Part, Uploaded};

const MAX_KEY_BYTES: usize = 64;
/// Maximum time between two replies.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(3);
const QUEUED_NOTICES: usize = 16;

pub type Replies = BoxStream<'static, Result<api::UploadReply, Status>>;

pub async fn run(operations: Operations, user: User, mut requests: Streaming<api::UploadRequest>) -> Result<Replies> {
    let Some(upload_request::Part::Start(start)) = next(&mut requests).await? else {
        return Err(Error::invalid("the first message must be start"));
    };
    if start.key.len() > MAX_KEY_BYTES {
        return Err(Error::invalid(format!("key: at most {MAX_KEY_BYTES} bytes are allowed")));
    }
    let mut params = params(start.options.unwrap_or_default())?;
    if !start.restored.is_empty() {
        params = AddParams::for_restore(
            start.restored,
            params.placing.user_allocations,
            params.placing.expected_bytes,
            start.merge,
        )?;
    }
    let request = BlockUpload { params, key: start.key, publish: start.publish, folder_name: start.folder_name };
    let parts = stream::try_unfold(requests, |mut requests| async move {
        next(&mut requests).await?.map(|found| Ok((part(found)?, requests))).transpose()
    });

    let (sender, notices) = mpsc::channel(QUEUED_NOTICES);
    // The task outlives the call, so that it can pass on the blocks that have arrived before an interruption.
    let work = tokio::spawn(async move { operations.upload_blocks(&user, request, parts.boxed(), sender).await });
    let replies = stream::unfold(Some((notices, work)), |state| async move {
        let (mut notices, mut work) = state?;
        let next = async {
            match notices.recv().await {
                Some(notice) => Ok(notice),
                None => Err((&mut work).await.unwrap_or_else(|error| Err(Error::internal(format!("upload: {error}"))))),
            }
        };
        let reply = match timeout(KEEP_ALIVE_INTERVAL, next).await {
            Ok(Ok(notice)) => Some(reply_of_notice(notice)),
            Ok(Err(result)) => return Some((result.map(last_reply).map_err(Status::from), None)),
            Err(_) => None,
        };
        Some((Ok(api::UploadReply { reply }), Some((notices, work))))
    });
    Ok(replies.boxed())
}

async fn next(requests: &mut Streaming<api::UploadRequest>) -> Result<Option<upload_request::Part>> {
    loop {
        let silent = |_| Error::unavailable(format!("read the upload: no data received for {STALL_DEADLINE:?}"));
        let request = timeout(STALL_DEADLINE, requests.message()).await.map_err(silent)?;
        match request.map_err(|status| Error::invalid(format!("read the upload: {}", status.message())))? {
            Some(api::UploadRequest { part: None }) => {}
            request => return Ok(request.and_then(|request| request.part)),
        }
    }
}

fn part(part: upload_request::Part) -> Result<Part> {
    let block = |block: api::UploadBlock| {
        let cid = cid_from_bytes(&block.cid)?;
        check_bounds(&cid, &block.data).map_err(|error| Error::invalid(error.to_string()))?;
        Ok(Block { cid, data: block.data })
    };
    let root = |root: api::UploadRoot| Ok((cid_from_bytes(&root.cid)?, root.file_name));
    match part {
        upload_request::Part::Start(_) => Err(Error::invalid("start: allowed only in the first message")),
        upload_request::Part::Offer(offer) => Ok(Part::Offer(offer)),
        upload_request::Part::Blocks(sent) => {
            sent.blocks.into_iter().map(block).collect::<Result<_>>().map(Part::Blocks)
        }
        upload_request::Part::End(end) if (1..=MAX_UPLOAD_ROOTS).contains(&end.roots.len()) => {
            end.roots.into_iter().map(root).collect::<Result<_>>().map(Part::End)
        }
        upload_request::Part::End(_) => Err(Error::invalid(format!("roots: there must be 1 to {MAX_UPLOAD_ROOTS}"))),
    }
}

fn reply_of_notice(notice: Notice) -> Reply {
    match notice {
        Notice::Started(opened) => Reply::Started(api::UploadStarted {
            allocations: peers_to_bytes(&opened.holders),
            can_continue: opened.can_continue,
            is_continued: opened.is_continued,
        }),
        Notice::Wanted(wanted) => Reply::Wanted(wanted),
    }
}

fn last_reply(uploaded: Uploaded) -> api::UploadReply {
    let reply = match uploaded {
        Uploaded::Pinned(pinned) => Reply::Done(done(*pinned)),
        Uploaded::Published(name) => Reply::Published(*name),
    };
    api::UploadReply { reply: Some(reply) }
}
