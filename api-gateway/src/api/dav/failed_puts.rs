//! Keeps a failed `PUT` from costing the file that it was to replace. rclone follows it with a `DELETE`, to clean up the
//! partial file that other servers leave. Here, that would remove the intact earlier file.

use std::collections::HashSet;
use std::time::Duration;

use hashlink::LinkedHashMap;
use parking_lot::Mutex;
use pinfold_common::time::Timestamp;
use pinfold_proto::types::{Name, NameVersion};
use tokio::time::Instant;

/// Time after a failure within which a `DELETE` counts as its clean-up.
const CLEAN_UP_TIME: Duration = Duration::from_secs(30);
const MAX_PUTS: usize = 1024;

/// A user, and the path of a URL.
pub type Key = (String, String);

pub struct FailedPuts {
    /// When each `PUT` has failed. One that runs has no time; its client may have given up without this peer noticing.
    puts: Mutex<LinkedHashMap<Key, Option<Instant>>>,
    started_at: Timestamp,
    /// The files for which [`FailedPuts::take_before_start`] has been called.
    taken: Mutex<HashSet<Key>>,
}

/// A `PUT`, which has failed if this is dropped.
pub struct Attempt<'a> {
    owner: &'a FailedPuts,
    key: Key,
}

impl FailedPuts {
    pub fn new(started_at: Timestamp) -> FailedPuts {
        FailedPuts { puts: Mutex::default(), started_at, taken: Mutex::default() }
    }

    pub fn begin(&self, key: Key) -> Attempt<'_> {
        let mut puts = self.puts.lock();
        puts.insert(key.clone(), None);
        if puts.len() > MAX_PUTS {
            puts.pop_front();
        }
        Attempt { owner: self, key }
    }

    /// Whether a `DELETE` follows a failure. That is so only for the first one.
    pub fn take(&self, key: &Key) -> bool {
        self.puts.lock().remove(key).is_some_and(|failed_at| failed_at.is_none_or(|at| at.elapsed() < CLEAN_UP_TIME))
    }

    /// Whether a `DELETE` may follow a `PUT` that the end of the previous process has interrupted. That too is so only for
    /// the first one.
    pub fn take_before_start(&self, key: Key, name: &Name) -> bool {
        let is_early = Timestamp::now().seconds.abs_diff(self.started_at.seconds) < CLEAN_UP_TIME.as_secs();
        let is_older = |version: &NameVersion| {
            let seconds = version.time.unwrap_or_default().seconds;
            version.burst.map_or(seconds, |burst| burst.begun_seconds) < self.started_at.seconds
        };
        let mut taken = self.taken.lock();
        is_early && name.versions.iter().any(is_older) && taken.len() < MAX_PUTS && taken.insert(key)
    }
}

impl Attempt<'_> {
    pub fn succeed(self) {
        self.owner.puts.lock().remove(&self.key);
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if let Some(failed_at) = self.owner.puts.lock().get_mut(&self.key) {
            *failed_at = Some(Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn soon_after_a_start_the_first_delete_in_an_older_name_is_a_clean_up() {
        let ago = |seconds| Timestamp::from_seconds(Timestamp::now().seconds - seconds);
        let takes = |started_ago, published_ago| {
            let puts = FailedPuts::new(ago(started_ago));
            let version = NameVersion { time: Some(ago(published_ago).into()), ..NameVersion::default() };
            let name = Name { versions: vec![version], ..Name::default() };
            [(); 2].map(|()| puts.take_before_start(Key::default(), &name))
        };
        assert_eq!(takes(0, 100), [true, false]);
        assert_eq!(takes(50, 100), [false, false]);
        assert_eq!(takes(5, 0), [false, false]);
    }
}
