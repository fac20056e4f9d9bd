//! The Tokio runtime of a service.

use std::future::Future;

use tokio::runtime::Builder;

use crate::{Error, Result};

/// Returns the number of worker threads: half the number of processors. With more threads, requests would be slower,
/// because tasks would move between threads more often.
fn worker_threads(processors: usize) -> usize {
    (processors / 2).max(1)
}

/// Runs `work` to completion on a new runtime.
pub fn run<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> Result<T> {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let mut builder = match worker_threads(processors) {
        1 => Builder::new_current_thread(),
        threads => {
            let mut builder = Builder::new_multi_thread();
            builder.worker_threads(threads);
            builder
        }
    };
    let failed = |error: &dyn std::fmt::Display| Error::internal(format!("run: {error}"));
    crate::idle::start();
    let runtime = builder.enable_all().build().map_err(|error| failed(&error))?;
    // Spawn `work`, so that it runs on a worker thread. Waking the thread that called `block_on` is more expensive.
    runtime.block_on(runtime.spawn(work)).map_err(|error| failed(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_uses_half_of_the_processors() {
        assert_eq!([1, 2, 3, 4, 16].map(worker_threads), [1, 1, 1, 2, 8]);
    }
}
