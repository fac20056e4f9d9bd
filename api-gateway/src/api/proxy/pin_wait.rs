//! Lets `pin/add` and `pin/update` wait for their content, and reports the progress as Kubo does.

use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt as _};
use pinfold_common::formats::json::to_go_json;
use pinfold_common::model::pin::PinRequest;
use pinfold_common::{Error, Result};
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::Call;
use crate::operations::Fetched;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Pins that are being fetched, one after the other. Dropping this takes the unfinished pin back.
pub(super) struct Fetching {
    task: JoinHandle<Result<()>>,
    progress: watch::Receiver<Fetched>,
}

impl Call<'_> {
    pub(super) fn start_fetching(&self, requests: Vec<PinRequest>) -> Fetching {
        let operations = self.operations.clone();
        let user = self.user.clone();
        let deadline = self.deadline;
        let (sender, progress) = watch::channel(Fetched::default());
        let task = tokio::spawn(async move {
            for request in requests {
                sender.send_replace(Fetched::default());
                operations.pin_and_fetch(&user, request, deadline, &sender).await?;
            }
            Ok(())
        });
        Fetching { task, progress }
    }
}

impl Fetching {
    pub async fn end(&mut self) -> Result<()> {
        (&mut self.task).await.map_err(|error| Error::internal(format!("pin: {error}")))?
    }

    /// The lines with the progress, followed by `last` if all pins succeed.
    pub fn lines(self, last: Bytes) -> BoxStream<'static, Result<Bytes>> {
        let lines = stream::unfold(Some((self, last)), |state| async move {
            let (mut fetching, last) = state?;
            if let Ok(outcome) = tokio::time::timeout(PROGRESS_INTERVAL, fetching.end()).await {
                return Some((outcome.map(|()| last), None));
            }
            let Fetched { blocks, bytes } = *fetching.progress.borrow();
            let line = if blocks == 0 { json!({}) } else { json!({ "Progress": blocks, "Bytes": bytes }) };
            Some((Ok(to_go_json(&line).into()), Some((fetching, last))))
        });
        lines.boxed()
    }
}
