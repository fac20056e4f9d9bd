//! Keeps the data of responses that cannot be sent yet: a little in memory, and the rest in a temporary file.

use std::io;
use std::path::Path;
use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use pinfold_common::error::root_cause;
use pinfold_common::streamed::streamed;
use pinfold_common::{Code, Error, Result};
use tokio::fs::File;
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _, AsyncWriteExt as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::io::ReaderStream;

/// The data of a response goes to its file in pieces of this size.
const MEMORY_BYTES: usize = 64 * 1024;
/// Maximum size of all files of a port. The response to an upload of a million files has about 250 MB.
const MAX_FILES_BYTES: usize = 500_000_000;

/// The place for the waiting responses of a port. Handlers find it in the extensions of a request that has come through a
/// proxy.
#[derive(Clone, Debug)]
pub struct Spools {
    folder: Arc<Path>,
    free_bytes: Arc<Semaphore>,
}

impl Spools {
    pub(crate) fn new(folder: &Path) -> Spools {
        Spools { folder: folder.into(), free_bytes: Arc::new(Semaphore::new(MAX_FILES_BYTES)) }
    }

    pub(crate) fn start(&self) -> Spool {
        Spool { spools: self.clone(), file: None, file_bytes: 0, permits: Vec::new(), newest: Vec::new() }
    }

    /// Waits for the end of a body, so that its failure can still set the status of the response.
    pub async fn complete(&self, body: Body) -> Result<Body> {
        let mut spool = self.start();
        let mut length = 0;
        let mut pieces = body.into_data_stream();
        while let Some(piece) = pieces.next().await {
            let data = piece.map_err(|error| {
                let own = root_cause(&error).downcast_ref::<Error>().cloned();
                own.unwrap_or_else(|| Error::internal(error.to_string()))
            })?;
            length += data.len() as u64;
            spool.push(&data).await?;
        }
        Ok(streamed(spool.into_stream(), Some(length)))
    }
}

pub(crate) struct Spool {
    spools: Spools,
    file: Option<File>,
    /// The length of the data in the file. A failed write may leave more.
    file_bytes: u64,
    permits: Vec<OwnedSemaphorePermit>,
    /// What follows the content of the file.
    newest: Vec<u8>,
}

impl Spool {
    pub fn is_empty(&self) -> bool {
        self.file_bytes == 0 && self.newest.is_empty()
    }

    /// After a failure, the spool still has all its data including `data`, but must not get any more.
    pub async fn push(&mut self, data: &[u8]) -> Result<()> {
        self.newest.extend_from_slice(data);
        if self.newest.len() < MEMORY_BYTES {
            return Ok(());
        }
        let bytes = u32::try_from(self.newest.len()).unwrap_or(u32::MAX);
        let permit = self.spools.free_bytes.clone().try_acquire_many_owned(bytes).map_err(|_| {
            let why = "the responses that wait for the end of their uploads are too large; send fewer files at once";
            Error::new(Code::Exhausted, why)
        })?;
        self.permits.push(permit);
        let file = match &mut self.file {
            Some(file) => file,
            None => {
                let folder = self.spools.folder.clone();
                let created = tokio::task::spawn_blocking(|| tempfile::tempfile_in(folder)).await;
                self.file.insert(File::from_std(created.map_err(failed)?.map_err(failed)?))
            }
        };
        file.write_all(&self.newest).await.map_err(failed)?;
        file.flush().await.map_err(failed)?;
        self.file_bytes += self.newest.len() as u64;
        self.newest.clear();
        Ok(())
    }

    pub fn into_stream(self) -> BoxStream<'static, io::Result<Bytes>> {
        let Spool { file, file_bytes, permits, newest, .. } = self;
        let last = stream::once(async move {
            drop(permits);
            Ok(Bytes::from(newest))
        });
        let Some(mut file) = file else { return last.boxed() };
        let rewound = stream::once(async move {
            file.rewind().await?;
            io::Result::Ok(ReaderStream::with_capacity(file.take(file_bytes), MEMORY_BYTES))
        });
        rewound.try_flatten().chain(last).boxed()
    }
}

fn failed(error: impl std::fmt::Display) -> Error {
    Error::unavailable(format!("keep the response in a temporary file: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_long_body_comes_back_whole_and_then_frees_its_room() {
        let spools = Spools { free_bytes: Arc::new(Semaphore::new(300_000)), ..Spools::new(&std::env::temp_dir()) };
        let pieces: Vec<Vec<u8>> = (0..=255).map(|byte| vec![byte; 1000]).collect();
        let body = || Body::from_stream(stream::iter(pieces.clone()).map(Ok::<_, Error>));
        for _ in 0..2 {
            let first = spools.complete(body()).await.unwrap();
            assert_eq!(spools.complete(body()).await.unwrap_err().code, Code::Exhausted);
            assert_eq!(axum::body::to_bytes(first, usize::MAX).await.unwrap(), pieces.concat());
        }
    }
}
