//! A stack of CIDs that uses limited memory. When it grows too large, its lower part moves to a temporary file.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pinfold_base::Cid;
use tokio::task::spawn_blocking;

use crate::{Result, StoreError};

/// Number of CIDs that move to or from the file together (3 MB in memory).
const SEGMENT: usize = 32 * 1024;

pub struct CidStack {
    top: Vec<Cid>,
    /// Length in bytes of each segment in the file, the lowest first.
    segments: Vec<usize>,
    file: Option<Arc<File>>,
    folder: PathBuf,
}

impl CidStack {
    /// `folder` gets the temporary file.
    pub fn new(folder: &Path) -> CidStack {
        CidStack { top: Vec::new(), segments: Vec::new(), file: None, folder: folder.to_owned() }
    }

    pub async fn push(&mut self, cid: Cid) -> Result<()> {
        self.top.push(cid);
        if self.top.len() < 2 * SEGMENT {
            return Ok(());
        }

        let bytes: Vec<u8> = self.top.drain(..SEGMENT).flat_map(|cid| cid.to_bytes()).collect();
        let file = self.file.take();
        let folder = self.folder.clone();
        let offset = self.file_bytes();
        let length = bytes.len();
        let write = move || {
            let file = match file {
                Some(file) => file,
                None => Arc::new(tempfile::tempfile_in(folder)?),
            };
            file.write_all_at(&bytes, offset)?;
            Ok(file)
        };
        self.file = Some(blocking(write).await?);
        self.segments.push(length);
        Ok(())
    }

    pub async fn pop(&mut self) -> Result<Option<Cid>> {
        if self.top.is_empty()
            && let Some(length) = self.segments.pop()
            && let Some(file) = self.file.clone()
        {
            let offset = self.file_bytes();
            let read = move || {
                let mut bytes = vec![0; length];
                file.read_exact_at(&mut bytes, offset)?;
                let mut rest = bytes.as_slice();
                (0..SEGMENT).map(|_| Cid::read_bytes(&mut rest).map_err(io::Error::other)).collect()
            };
            self.top = blocking(read).await?;
        }
        Ok(self.top.pop())
    }

    fn file_bytes(&self) -> u64 {
        self.segments.iter().sum::<usize>() as u64
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T> {
    let outcome = spawn_blocking(work).await.unwrap_or_else(|error| Err(error.into()));
    outcome.map_err(|error| StoreError::of_disk("cannot use the temporary file of pending links", &error))
}

#[cfg(test)]
mod tests {
    use ipfs_unixfs::codec;

    use super::*;

    #[tokio::test]
    async fn a_large_stack_keeps_its_order_in_limited_memory() {
        let folder = tempfile::tempdir().unwrap();
        let cid = |n: usize| Cid::new_v1(codec::RAW, multihash::Multihash::wrap(0, n.to_string().as_bytes()).unwrap());
        let mut stack = CidStack::new(folder.path());
        for round in [4 * SEGMENT + 5, 2 * SEGMENT] {
            for n in 0..round {
                stack.push(cid(n)).await.unwrap();
                assert!(stack.top.len() < 2 * SEGMENT);
            }
            for n in (0..round).rev() {
                assert_eq!(stack.pop().await.unwrap(), Some(cid(n)));
            }
            assert_eq!(stack.pop().await.unwrap(), None);
        }
    }
}
