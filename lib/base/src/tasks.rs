//! Supervises background tasks. If a task fails, the whole service shuts down, and its supervisor restarts it. Without
//! this, a service could look healthy while a part of it no longer works.

use std::future::Future;
use std::panic::AssertUnwindSafe;

use futures::FutureExt as _;

use crate::shutdown::Shutdown;
use crate::{Error, Result};

/// Return type of a supervised task: `()` or `Result<()>`.
pub trait Outcome {
    fn into_result(self) -> Result<()>;
}

impl Outcome for () {
    fn into_result(self) -> Result<()> {
        Ok(())
    }
}

impl Outcome for Result<()> {
    fn into_result(self) -> Result<()> {
        self
    }
}

/// Runs a task that must not end before `shutdown`. If it returns earlier, fails or panics, it triggers the shutdown,
/// and [`Shutdown::outcome`] returns the reason.
pub async fn essential(name: &'static str, task: impl Future<Output = impl Outcome>, shutdown: Shutdown) {
    match run(name, task).await {
        Ok(()) if shutdown.is_triggered() => {}
        Ok(()) => shutdown.fail(Error::internal(format!("{name} ended unexpectedly"))),
        Err(error) => shutdown.fail(error),
    }
}

/// Runs a task that may return before `shutdown`. If it fails or panics, it triggers the shutdown.
pub async fn finite(name: &'static str, task: impl Future<Output = impl Outcome>, shutdown: Shutdown) {
    if let Err(error) = run(name, task).await {
        shutdown.fail(error);
    }
}

async fn run(name: &'static str, task: impl Future<Output = impl Outcome>) -> Result<()> {
    // Unwind safety does not matter: after a panic the service shuts down.
    match AssertUnwindSafe(task).catch_unwind().await {
        Ok(outcome) => outcome.into_result().map_err(|error| error.context(name)),
        Err(_) => Err(Error::internal(format!("{name} panicked; see the log above"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn panics() {
        panic!("a defect")
    }

    #[tokio::test]
    async fn a_task_that_panics_fails_or_ends_early_stops_the_service() {
        let stopped = async |shutdown: Shutdown| shutdown.failed().await.message;
        let shutdown = Shutdown::new();
        tokio::spawn(essential("ping", panics(), shutdown.clone()));
        assert!(stopped(shutdown.clone()).await.starts_with("ping panicked"));
        assert!(shutdown.is_triggered() && shutdown.outcome().is_err());

        let shutdown = Shutdown::new();
        tokio::spawn(finite("found", panics(), shutdown.clone()));
        assert!(stopped(shutdown).await.starts_with("found panicked"));

        let shutdown = Shutdown::new();
        tokio::spawn(essential("ping", async {}, shutdown.clone()));
        assert_eq!(stopped(shutdown).await, "ping ended unexpectedly");

        let shutdown = Shutdown::new();
        tokio::spawn(essential("server", async { Err::<(), _>(Error::internal("no port")) }, shutdown.clone()));
        assert_eq!(stopped(shutdown).await, "server: no port");
    }

    #[tokio::test]
    async fn a_requested_shutdown_is_not_a_failure() {
        let shutdown = Shutdown::new();
        finite("found", async {}, shutdown.clone()).await;
        assert!(!shutdown.is_triggered());
        let task = tokio::spawn(essential("ping", shutdown.triggered(), shutdown.clone()));
        shutdown.trigger();
        task.await.unwrap();
        assert_eq!(shutdown.outcome(), Ok(()));
    }
}
