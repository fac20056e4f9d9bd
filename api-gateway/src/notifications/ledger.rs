//! Decides which messages a peer owes to the webhook. Pure: the caller passes in the time.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

/// A peer that becomes the speaker also posts what has ended this recently, because the last speaker may have failed
/// before it could.
const HANDOVER_SECONDS: i64 = 120;
/// Maximum number of messages that wait for the webhook. Beyond it, the oldest ones are dropped.
const MAX_WAITING: usize = 1000;

/// Where problems are learnt from. If a source does not answer, its problems neither begin nor end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Source {
    Alerts,
    Pins,
    Backups,
    Leader,
}

/// The descriptions of problems, by a key that stays the same while a problem lasts.
pub type Problems = BTreeMap<String, String>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    text: String,
    /// Whether this peer has queued the message about its beginning.
    is_told: bool,
    ended_at: Option<i64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger {
    entries: BTreeMap<Source, BTreeMap<String, Entry>>,
    /// The messages that the webhook has not accepted yet, oldest first.
    pub waiting: VecDeque<String>,
}

impl Ledger {
    /// Records all problems that a source has now.
    pub fn observe(&mut self, source: Source, problems: Problems, now: i64) {
        let entries = self.entries.entry(source).or_default();
        for (_, entry) in entries.iter_mut().filter(|(key, _)| !problems.contains_key(*key)) {
            entry.ended_at.get_or_insert(now);
        }
        for (key, text) in problems {
            entries.entry(key).or_insert(Entry { text, is_told: false, ended_at: None }).ended_at = None;
        }
    }

    /// Queues the messages that are due. Only the speaker posts beginnings, but every peer posts the end of what it has
    /// posted.
    pub fn queue(&mut self, is_speaker: bool, now: i64) {
        for entries in self.entries.values_mut() {
            entries.retain(|_, entry| {
                if is_speaker && !entry.is_told {
                    self.waiting.push_back(format!("Alert: {}", entry.text));
                    entry.is_told = true;
                }
                let Some(ended_at) = entry.ended_at else { return true };
                if entry.is_told {
                    self.waiting.push_back(format!("Resolved: {}", entry.text));
                }
                !entry.is_told && now - ended_at <= HANDOVER_SECONDS
            });
        }
        let excess = self.waiting.len().saturating_sub(MAX_WAITING);
        self.waiting.drain(..excess);
    }

    /// Whether this peer knows a problem of this source.
    pub fn follows(&self, source: Source) -> bool {
        self.entries.get(&source).is_some_and(|entries| !entries.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(ledger: &mut Ledger, problems: &[&str], is_speaker: bool, now: i64) -> Vec<String> {
        let problems = problems.iter().map(|text| ((*text).to_owned(), (*text).to_owned()));
        ledger.observe(Source::Alerts, problems.collect(), now);
        ledger.queue(is_speaker, now);
        ledger.waiting.drain(..).collect()
    }

    #[test]
    fn a_peer_posts_the_end_of_what_it_has_posted_even_if_it_no_longer_speaks() {
        let mut ledger = Ledger::default();
        assert_eq!(step(&mut ledger, &["a"], true, 0), ["Alert: a"]);
        assert_eq!(step(&mut ledger, &["a"], true, 1), [""; 0]);
        let mut ledger = serde_json::from_str(&serde_json::to_string(&ledger).unwrap()).unwrap();
        assert_eq!(step(&mut ledger, &["b"], false, 2), ["Resolved: a"]);
    }

    #[test]
    fn a_new_speaker_posts_what_lasts_and_what_has_just_ended() {
        let mut ledger = Ledger::default();
        assert_eq!(step(&mut ledger, &["lasting", "old", "recent"], false, 0), [""; 0]);
        assert_eq!(step(&mut ledger, &["lasting", "recent"], false, 1), [""; 0]);
        assert_eq!(step(&mut ledger, &["lasting"], false, 200), [""; 0]);
        assert_eq!(step(&mut ledger, &["lasting"], true, 210), ["Alert: lasting", "Alert: recent", "Resolved: recent"]);
    }

    #[test]
    fn the_newest_messages_wait_for_a_webhook_that_is_down() {
        let mut ledger = Ledger::default();
        let problems = (0..=MAX_WAITING).map(|number| (format!("{number:04}"), number.to_string()));
        ledger.observe(Source::Alerts, problems.collect(), 0);
        ledger.queue(true, 0);
        assert_eq!((ledger.waiting.len(), ledger.waiting[0].as_str()), (MAX_WAITING, "Alert: 1"));
    }
}
