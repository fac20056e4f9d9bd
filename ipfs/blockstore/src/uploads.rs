//! Remembers when the running uploads began, so that garbage collection keeps their blocks. This includes blocks that
//! were already on disk, because they may belong to a pin that is removed before the upload ends.

use std::collections::HashMap;

use parking_lot::Mutex;

use super::index::now;

#[derive(Debug, Default)]
pub struct Uploads(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    last_id: u64,
    /// When each running upload began, in Unix seconds.
    running: HashMap<u64, i64>,
}

impl Uploads {
    /// Registers an upload until the result is dropped. Call this before it stores its first block.
    pub fn begin(&self) -> RunningUpload<'_> {
        let mut table = self.0.lock();
        table.last_id += 1;
        let id = table.last_id;
        table.running.insert(id, now());
        RunningUpload { uploads: self, id }
    }

    /// When the oldest running upload began; `i64::MAX` if none is running.
    pub fn since(&self) -> i64 {
        self.0.lock().running.values().copied().min().unwrap_or(i64::MAX)
    }
}

#[derive(Debug)]
pub struct RunningUpload<'a> {
    uploads: &'a Uploads,
    id: u64,
}

impl Drop for RunningUpload<'_> {
    fn drop(&mut self) {
        self.uploads.0.lock().running.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upload_is_remembered_until_it_ends() {
        let uploads = Uploads::default();
        let upload = uploads.begin();
        drop(uploads.begin());
        assert!(uploads.since() <= now());
        drop(upload);
        assert_eq!(uploads.since(), i64::MAX);
    }
}
