//! Finds and cancels the uploads that are unfinished or have no pin, for several commands.

use pinfold_common::Code;
use pinfold_common::model::pin_filter::{Condition, selects};
use pinfold_common::model::reservation::{charged_bytes, id_text, label};
use pinfold_proto::api::{CancelUploadRequest, ListUploadsRequest};
use pinfold_proto::types::{Pin, Reservation};

use crate::client::{Client, Failure, Outcome};
use crate::output::{self, one_line, size_text};

/// Passes each upload to `visit`, the oldest first.
pub async fn list(client: &Client, visit: impl FnMut(Reservation) -> Outcome) -> Outcome {
    visit_pages(client, ListUploadsRequest::default(), visit).await
}

async fn visit_pages(
    client: &Client,
    mut request: ListUploadsRequest,
    mut visit: impl FnMut(Reservation) -> Outcome,
) -> Outcome {
    loop {
        let page = client.add().list_uploads(request).await?.into_inner();
        page.reservations.into_iter().try_for_each(&mut visit)?;
        request.after = page.next;
        if request.after.is_none() {
            return Ok(());
        }
    }
}

pub async fn cancel(client: &Client, id: u64) -> Outcome {
    let upload = client.add().cancel_upload(CancelUploadRequest { id }).await?.into_inner();
    let size = size_text(charged_bytes(&upload));
    output::note(format_args!("cancelled the upload {} ({}, {size})", id_text(id), one_line(label(&upload))));
    Ok(())
}

/// The uploads of the owners that match all conditions, which must be about owners. Includes those that would return
/// with a former peer.
pub async fn matching(client: &Client, conditions: &[Condition]) -> Outcome<Vec<Reservation>> {
    let mut uploads = Vec::new();
    let select = |upload: Reservation| {
        if selects(conditions, &Pin { owners: vec![upload.owner.clone()], ..Pin::default() }) {
            uploads.push(upload);
        }
        Ok(())
    };
    visit_pages(client, ListUploadsRequest { after: None, with_departed: true }, select).await?;
    Ok(uploads)
}

/// Ignores the uploads that have ended meanwhile.
pub async fn cancel_all(client: &Client, uploads: &[Reservation]) -> Outcome {
    for upload in uploads {
        match cancel(client, upload.id).await {
            Err(Failure::Api(error)) if error.code == Code::NotFound => {}
            cancelled => cancelled?,
        }
    }
    Ok(())
}
