//! Decides when to post to the webhook, and when to give up a message that it refuses. Pure: the caller posts.

use std::time::Duration;

use pinfold_common::backoff::Backoff;

use crate::webhook::Failure;

/// Pause between two messages. Slack accepts one message per second.
pub const PAUSE: Duration = Duration::from_secs(1);
const MIN_RETRY_DELAY: Duration = Duration::from_secs(2);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(120);
/// Longest pause that a server can ask for.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);
/// Shows whether the server refuses one message or all.
const NOTICE: &str = "The webhook has refused a message. `ctl health` shows all problems.";

/// The progress with the oldest waiting message.
#[derive(Debug, Default)]
pub struct Delivery {
    stage: Stage,
    failures: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Message,
    Notice,
    /// The server has accepted the notice. It may have recovered just then, so the message gets a last attempt.
    LastAttempt,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Next {
    /// Whether the message leaves the queue.
    pub is_done: bool,
    pub pause: Duration,
}

impl Delivery {
    /// What to post now.
    pub fn text<'a>(&self, message: &'a str) -> &'a str {
        if self.stage == Stage::Notice { NOTICE } else { message }
    }

    pub fn record(&mut self, result: &Result<(), Failure>) -> Next {
        let is_refused = result.as_ref().is_err_and(|failure| failure.is_refusal);
        match (self.stage, result) {
            (Stage::Message | Stage::LastAttempt, Ok(())) => self.finish(),
            (Stage::LastAttempt, Err(_)) if is_refused => self.finish(),
            (Stage::Notice, Ok(())) => self.go_to(Stage::LastAttempt),
            (Stage::Message, Err(_)) if is_refused && self.failures > 0 => self.go_to(Stage::Notice),
            (Stage::Message | Stage::Notice | Stage::LastAttempt, Err(failure)) => {
                if is_refused {
                    self.stage = Stage::Message;
                }
                self.failures += 1;
                let own = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY).after(self.failures);
                Next { is_done: false, pause: own.max(failure.retry_after.unwrap_or_default().min(MAX_RETRY_AFTER)) }
            }
        }
    }

    fn go_to(&mut self, stage: Stage) -> Next {
        self.stage = stage;
        Next { is_done: false, pause: PAUSE }
    }

    fn finish(&mut self) -> Next {
        *self = Delivery::default();
        Next { is_done: true, pause: PAUSE }
    }
}

#[cfg(test)]
mod tests {
    use pinfold_common::Error;

    use super::*;

    /// Returns what a server accepts of two messages. `accepts` gets the number of the request and its text.
    fn arrivals(accepts: impl Fn(usize, &str) -> bool) -> Vec<&'static str> {
        let mut delivery = Delivery::default();
        let mut waiting = &["first", "second"][..];
        let mut arrived = Vec::new();
        for request in 0..100 {
            let Some(message) = waiting.first() else { break };
            let text = delivery.text(message);
            let mut result = Err(Failure { error: Error::rejected(""), is_refusal: true, retry_after: None });
            if accepts(request, text) {
                arrived.push(text);
                result = Ok(());
            }
            if delivery.record(&result).is_done {
                waiting = &waiting[1..];
            }
        }
        arrived
    }

    #[test]
    fn a_refused_message_blocks_no_others() {
        assert_eq!(arrivals(|_, text| text != "first"), [NOTICE, "second"]);
    }

    #[test]
    fn a_server_that_refuses_everything_for_a_while_loses_nothing() {
        for refusals in 0..20 {
            assert!(arrivals(|request, _| request >= refusals).ends_with(&["first", "second"]), "{refusals}");
        }
    }

    #[test]
    fn the_server_can_ask_for_a_pause() {
        for (asked, pause) in [(30, 30), (0, 2), (u64::MAX, 3600)] {
            let retry_after = Some(Duration::from_secs(asked));
            let busy = Err(Failure { error: Error::unavailable(""), is_refusal: false, retry_after });
            assert_eq!(Delivery::default().record(&busy), Next { is_done: false, pause: Duration::from_secs(pause) });
        }
    }
}
