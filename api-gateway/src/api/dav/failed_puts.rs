//! Keeps a failed `PUT` from costing the file that it was to replace. rclone follows it with a `DELETE`, to clean up the
//! partial file that other servers leave. Here, that would remove the intact earlier file.

use std::time::Duration;

use hashlink::LinkedHashMap;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Time after a failure within which a `DELETE` counts as its clean-up.
const CLEAN_UP_TIME: Duration = Duration::from_secs(30);
const MAX_PUTS: usize = 1024;

/// A user, and the path of a URL.
pub type Key = (String, String);

/// When each `PUT` has failed. One that runs has no time; its client may have given up without this peer noticing.
#[derive(Default)]
pub struct FailedPuts(Mutex<LinkedHashMap<Key, Option<Instant>>>);

/// A `PUT`, which has failed if this is dropped.
pub struct Attempt<'a> {
    puts: &'a FailedPuts,
    key: Key,
}

impl FailedPuts {
    pub fn begin(&self, key: Key) -> Attempt<'_> {
        let mut puts = self.0.lock();
        puts.insert(key.clone(), None);
        if puts.len() > MAX_PUTS {
            puts.pop_front();
        }
        Attempt { puts: self, key }
    }

    /// Whether a `DELETE` follows a failure. That is so only for the first one.
    pub fn take(&self, key: &Key) -> bool {
        self.0.lock().remove(key).is_some_and(|failed_at| failed_at.is_none_or(|at| at.elapsed() < CLEAN_UP_TIME))
    }
}

impl Attempt<'_> {
    pub fn succeed(self) {
        self.puts.0.lock().remove(&self.key);
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if let Some(failed_at) = self.puts.0.lock().get_mut(&self.key) {
            *failed_at = Some(Instant::now());
        }
    }
}
