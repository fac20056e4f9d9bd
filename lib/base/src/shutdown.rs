//! A shutdown signal that all tasks of a service share.

use std::future::Future;
use std::io::IsTerminal as _;
use std::sync::{Arc, OnceLock};

use tokio_util::sync::CancellationToken;

use crate::{Error, Result};

/// A shutdown signal. Triggering it also triggers all clones, and cannot be undone.
#[derive(Clone, Debug, Default)]
pub struct Shutdown {
    token: CancellationToken,
    /// The error that caused the shutdown. Not set if the shutdown was requested.
    failure: Arc<OnceLock<Error>>,
}

impl Shutdown {
    pub fn new() -> Shutdown {
        Shutdown::default()
    }

    pub fn trigger(&self) {
        self.token.cancel();
    }

    /// Triggers the shutdown because of an error. Only the first error is kept.
    pub fn fail(&self, error: Error) {
        let _ = self.failure.set(error);
        self.trigger();
    }

    /// Returns the error that caused the shutdown, or `Ok` if it was requested.
    pub fn outcome(&self) -> Result<()> {
        self.failure.get().cloned().map_or(Ok(()), Err)
    }

    /// Waits for a shutdown that an error has caused. Never resolves if the shutdown was requested.
    pub async fn failed(&self) -> Error {
        self.token.cancelled().await;
        match self.failure.get() {
            Some(error) => error.clone(),
            None => std::future::pending().await,
        }
    }

    pub fn is_triggered(&self) -> bool {
        self.token.is_cancelled()
    }

    /// Waits for the shutdown.
    pub fn triggered(&self) -> impl Future<Output = ()> + Send + 'static {
        let token = self.token.clone();
        async move { token.cancelled_owned().await }
    }

    /// Returns a signal for a part of the service. Triggering `self` triggers this child signal too, but not vice
    /// versa.
    pub fn child(&self) -> Shutdown {
        Shutdown { token: self.token.child_token(), failure: Arc::default() }
    }

    /// Runs `work` until it completes. Returns `None` if the shutdown is triggered before that.
    pub fn race<'a, F: Future + 'a>(&'a self, work: F) -> impl Future<Output = Option<F::Output>> + use<'a, F> {
        // Box `work`. Otherwise, the caller's future would reserve memory for it three times.
        let work = Box::pin(work);
        async move { self.token.run_until_cancelled(work).await }
    }

    /// Triggers the shutdown on SIGINT or SIGTERM. The second signal logs a warning, and the third one terminates the
    /// process at once with exit code 1.
    pub fn on_signals(&self) -> std::io::Result<()> {
        use tokio::signal::unix::{SignalKind, signal};
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let shutdown = self.clone();
        tokio::spawn(async move {
            for nth in 1.. {
                tokio::select! {
                    _ = interrupt.recv() => {}
                    _ = terminate.recv() => {}
                }
                match nth {
                    1 => shutdown.trigger(),
                    2 => tracing::warn!("still shutting down; a third signal terminates the process at once"),
                    _ => std::process::exit(1),
                }
            }
        });
        Ok(())
    }
}

/// Requests to reload the configuration (SIGHUP).
pub struct Hangups {
    signals: tokio::signal::unix::Signal,
    shutdown: Shutdown,
    /// Whether this process writes to a terminal. If so, SIGHUP can also mean that the terminal was closed.
    has_terminal: bool,
}

impl Hangups {
    pub fn new(shutdown: &Shutdown) -> std::io::Result<Hangups> {
        let signals = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup())?;
        Ok(Hangups { signals, shutdown: shutdown.clone(), has_terminal: std::io::stderr().is_terminal() })
    }

    /// Waits for the next request to reload the configuration. If the terminal was closed instead, triggers the
    /// shutdown. Returns `None` after a shutdown.
    pub async fn next(&mut self) -> Option<()> {
        self.shutdown.race(self.signals.recv()).await.flatten()?;
        if self.has_terminal && !std::io::stderr().is_terminal() {
            self.shutdown.trigger();
            return None;
        }
        Some(())
    }
}
