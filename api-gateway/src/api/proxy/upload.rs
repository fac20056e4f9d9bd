//! Reads uploads of blocks and IPLD documents. Unlike the files of the call `add`, they are not converted to UnixFS.

use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use http::HeaderMap;
use ipfs_unixfs::MAX_BLOCK_BYTES;
use pinfold_common::{Error, Result};
use tokio::sync::{Mutex, mpsc};

use crate::api::multipart::{self, Escaping};
use crate::operations::add::{Budget, Input, Reservation};

/// Maximum number of received pieces of a file that wait to be processed.
const QUEUE_SIZE: usize = 4;

type Inputs = Arc<Mutex<mpsc::Receiver<Result<Input>>>>;

/// The files of an upload, which are received one after the other.
pub struct Files {
    inputs: Inputs,
    budget: Budget,
}

impl Files {
    /// Starts to read an upload. The background task ends when the client stops sending, or soon after this value is
    /// dropped.
    pub fn read(headers: &HeaderMap, body: Body, budget: Budget) -> Result<Files> {
        let boundary = multipart::boundary(headers)?;
        let (sender, inputs) = mpsc::channel(QUEUE_SIZE);
        tokio::spawn(multipart::feed(body, boundary, Escaping::Kubo, sender));
        Ok(Files { inputs: Arc::new(Mutex::new(inputs)), budget })
    }

    /// Passes the files to `process`, one after another, and streams what it returns. The stream ends after the first
    /// error.
    pub fn process<F>(self, process: impl FnMut(File) -> F + Send + 'static) -> BoxStream<'static, Result<Bytes>>
    where
        F: Future<Output = Result<Bytes>> + Send + 'static,
    {
        let results = stream::unfold(Some((self, process)), |state| async move {
            let (mut files, mut process) = state?;
            let result = match files.next().await {
                Ok(Some(file)) => process(file).await,
                Ok(None) => return None,
                Err(error) => Err(error),
            };
            match result {
                Ok(text) => Some((Ok(text), Some((files, process)))),
                Err(error) => Some((Err(error), None)),
            }
        });
        results.boxed()
    }

    /// Returns the content of the first file, or `None` if it is larger than `max_bytes`. Empty if there is no file.
    pub async fn first_content(mut self, max_bytes: usize) -> Result<Option<Bytes>> {
        match self.next().await? {
            Some(file) => file.content_up_to(max_bytes).await,
            None => Ok(Some(Bytes::new())),
        }
    }

    /// Streams the content of the first file.
    pub async fn first_stream(mut self) -> Result<BoxStream<'static, Result<Bytes>>> {
        self.next().await?.ok_or_else(|| Error::invalid("file argument 'data' is required"))?;
        let data = stream::try_unfold(self.inputs, |inputs| async move {
            let next = inputs.lock().await.recv().await.transpose()?;
            match next {
                Some(Input::Data(data)) => Ok(Some((data, inputs))),
                Some(Input::EndOfFile) => Ok(None),
                Some(Input::Directory { .. } | Input::File { .. } | Input::Symlink { .. }) | None => {
                    Err(Error::invalid("the upload ended in the middle of a file"))
                }
            }
        });
        Ok(data.boxed())
    }

    /// Waits for the start of the next file. Returns `None` at the end of the upload.
    async fn next(&mut self) -> Result<Option<File>> {
        match self.inputs.lock().await.recv().await.transpose()? {
            Some(Input::File { .. }) => {
                Ok(Some(File { inputs: self.inputs.clone(), memory: self.budget.reservation() }))
            }
            Some(Input::Directory { .. } | Input::Symlink { .. } | Input::Data(_) | Input::EndOfFile) => {
                Err(Error::invalid("the upload contains a directory or a symlink, but only files are allowed"))
            }
            None => Ok(None),
        }
    }
}

/// One file of an upload. Read it completely before you wait for the next one.
pub struct File {
    inputs: Inputs,
    memory: Reservation,
}

impl File {
    /// Returns the content of a file. Fails if the file is larger than a block.
    pub async fn content(self) -> Result<Bytes> {
        self.content_up_to(MAX_BLOCK_BYTES).await?.ok_or_else(|| {
            Error::invalid(format!("produced block is over 2MiB: the file has more than {MAX_BLOCK_BYTES} bytes"))
        })
    }

    /// Returns `None` if the file is larger. The content counts towards the memory limit of uploads until the last
    /// reference to it is dropped.
    async fn content_up_to(self, max_bytes: usize) -> Result<Option<Bytes>> {
        let File { inputs, mut memory } = self;
        let mut inputs = inputs.lock().await;
        let mut content = Vec::new();
        loop {
            match inputs.recv().await.transpose()? {
                Some(Input::Data(data)) => {
                    let size = content.len() + data.len();
                    if size > max_bytes {
                        return Ok(None);
                    }
                    if size > content.capacity() {
                        let capacity = size.max(2 * content.capacity()).min(max_bytes);
                        memory.resize(capacity).await?;
                        content.reserve_exact(capacity - content.len());
                    }
                    content.extend_from_slice(&data);
                }
                Some(Input::EndOfFile) => return Ok(Some(memory.for_data(content.into()))),
                Some(Input::Directory { .. } | Input::File { .. } | Input::Symlink { .. }) | None => {
                    return Err(Error::invalid("the upload ended in the middle of a file"));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use http::HeaderValue;
    use http::header::CONTENT_TYPE;
    use pinfold_common::Code;

    use super::*;
    use crate::operations::add::MemoryLimits;

    /// Uploads a file that is as large as a block, and returns its content.
    async fn content(budget: Budget) -> Result<Bytes> {
        let head = "Content-Disposition: form-data; name=\"file\"; filename=\"a\"";
        let body = format!("--B\r\n{head}\r\n\r\n{}\r\n--B--\r\n", "x".repeat(MAX_BLOCK_BYTES));
        let media_type = HeaderValue::from_static("multipart/form-data; boundary=B");
        let headers = HeaderMap::from_iter([(CONTENT_TYPE, media_type)]);
        let mut files = Files::read(&headers, Body::from(body), budget)?;
        files.next().await?.unwrap().content().await
    }

    // guarantees: S10
    #[tokio::test]
    async fn the_content_of_a_file_counts_as_memory_of_uploads_until_it_is_dropped() {
        let wait = Duration::from_millis(50);
        let limits = MemoryLimits { total_bytes: MAX_BLOCK_BYTES, wait, ..MemoryLimits::default() };
        let budget = Budget::new(limits);
        let first = content(budget.of_next_upload()).await.unwrap();
        assert_eq!(first.len(), MAX_BLOCK_BYTES);
        assert_eq!(content(budget.of_next_upload()).await.unwrap_err().code, Code::Exhausted);
        drop(first);
        content(budget.of_next_upload()).await.unwrap();
    }
}
