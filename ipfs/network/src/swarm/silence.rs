//! Measures for how long the other end of a pipe has sent nothing.

use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

use futures::AsyncRead as _;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::socket::{Pipe, reading_with};

#[derive(Clone)]
pub struct Silence(Arc<Mutex<Instant>>);

impl Silence {
    pub fn of(pipe: Pipe) -> (Silence, Pipe) {
        let silence = Silence(Arc::new(Mutex::new(Instant::now())));
        let last_read = silence.0.clone();
        let watched = reading_with(pipe, move |pipe, context, bytes| {
            let count = ready!(pipe.poll_read(context, bytes))?;
            *last_read.lock() = Instant::now();
            Poll::Ready(Ok(count))
        });
        (silence, watched)
    }

    pub fn duration(&self) -> Duration {
        self.0.lock().elapsed()
    }
}
