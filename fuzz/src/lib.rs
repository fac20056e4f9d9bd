//! Code shared by the fuzz targets.

pub mod gateway;
pub mod grpc;
pub mod peer;
pub mod upload;

use std::future::Future;
use std::sync::LazyLock;

#[cfg(feature = "fuzzer")]
pub use libfuzzer_sys::fuzz_target;
use tokio::runtime::{Builder, Runtime};

/// Lets Clippy check a target without the fuzzer.
#[cfg(not(feature = "fuzzer"))]
#[macro_export]
macro_rules! fuzz_target {
    ($target:expr) => {
        const _: fn(&[u8]) = $target;
    };
}

/// Runs a future to completion on a simulated clock, which skips all waiting times.
pub fn run<T>(future: impl Future<Output = T>) -> T {
    thread_local! {
        static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
            Builder::new_current_thread().enable_all().start_paused(true).build().expect("a runtime")
        });
    }
    RUNTIME.with(|runtime| runtime.block_on(future))
}
