//! Prints the progress of a run, and a summary at the end.

use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::path::Path;
use std::time::{Duration, Instant};

use pinfold_common::size::number_text;

use crate::attempts::SoakError;
use crate::plan::Plan;
use crate::samples::{Samples, table_row};

/// How a run has ended.
pub enum Ending {
    Passed,
    Failed(SoakError),
    /// The run was stopped by this signal.
    Stopped(&'static str),
}

pub struct Report {
    started: Instant,
    /// The last event. If a check fails, this event is the likely cause.
    event: Cell<&'static str>,
    event_ended: Cell<Instant>,
    /// For each event, how long the cluster needed to recover from it each time.
    recoveries: RefCell<Vec<(&'static str, Vec<Duration>)>>,
    /// Events that are impossible on this machine, each with the reason.
    left_out: RefCell<Vec<(&'static str, String)>>,
    pub pins_created: Cell<u64>,
    pub pins_removed: Cell<u64>,
    pub files_added: Cell<u64>,
    pub files_read: Cell<u64>,
    /// The number of acknowledged edits of the private folder.
    pub edits: Cell<u64>,
    pub alerts: Cell<usize>,
    /// The answers "All is well" that were checked against the facts.
    pub well_verdicts: Cell<u64>,
    pub other_verdicts: Cell<u64>,
    /// The longest time that a client had to wait until a pin was accepted, and the event during which this happened.
    longest_wait: Cell<(Duration, &'static str)>,
    /// Total time in which the clients created no pins, because the queues of the IPFS nodes were too long.
    pub paused: Cell<Duration>,
    pub samples: RefCell<Samples>,
}

/// Adds to a counter.
pub fn count(counter: &Cell<u64>, number: u64) {
    counter.set(counter.get() + number);
}

impl Report {
    pub fn start() -> Report {
        const START: &str = "the cluster starts";
        let now = Instant::now();
        Report {
            started: now,
            event: Cell::new(START),
            event_ended: Cell::new(now),
            recoveries: RefCell::default(),
            left_out: RefCell::default(),
            pins_created: Cell::new(0),
            pins_removed: Cell::new(0),
            files_added: Cell::new(0),
            files_read: Cell::new(0),
            edits: Cell::new(0),
            alerts: Cell::new(0),
            well_verdicts: Cell::new(0),
            other_verdicts: Cell::new(0),
            longest_wait: Cell::new((Duration::ZERO, START)),
            paused: Cell::new(Duration::ZERO),
            samples: RefCell::default(),
        }
    }

    pub fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    pub fn event(&self) -> &'static str {
        self.event.get()
    }

    /// Prints a line that begins with the time since the start of the run.
    pub fn say(&self, text: &str) {
        println!("{:>6}  {text}", clock(self.elapsed()));
    }

    pub fn leave_out(&self, event: &'static str, why: String) {
        self.say(&format!("left out: {event}, because {why}"));
        self.left_out.borrow_mut().push((event, why));
    }

    pub fn begin_event(&self, event: &'static str) {
        self.event.set(event);
        self.say(event);
    }

    pub fn end_event(&self) {
        self.event_ended.set(Instant::now());
    }

    pub fn recovered(&self) {
        let (event, took) = (self.event.get(), self.event_ended.get().elapsed());
        let mut recoveries = self.recoveries.borrow_mut();
        match recoveries.iter_mut().find(|(known, _)| *known == event) {
            Some((_, times)) => times.push(took),
            None => recoveries.push((event, vec![took])),
        }
        let pins = number_text(self.pins_created.get());
        self.say(&format!("  recovered after {} s; {pins} pins created so far", took.as_secs()));
    }

    /// Records how long a client has waited until its pins were accepted.
    pub fn waited(&self, time: Duration) {
        if time > self.longest_wait.get().0 {
            self.longest_wait.set((time, self.event.get()));
        }
    }

    /// Fails if the first peer uses more memory, open files or disk space at the end of the run than earlier. This peer
    /// is never restarted.
    pub fn check_growth(&self) -> Result<(), SoakError> {
        match self.samples.borrow().growth(self.pins_created.get()).iter().find(|growth| !growth.is_flat()) {
            Some(growth) => Err(format!("the first peer uses more and more resources: {growth}").into()),
            None => Ok(()),
        }
    }

    /// Prints the summary. If a check has failed, it mentions `folder`, which contains the files of all peers.
    pub fn print(&self, plan: Plan, ending: &Ending, folder: &Path) {
        let (verdict, alerts_verdict) = match ending {
            Ending::Passed => ("PASS", ", all of them justified"),
            Ending::Failed(_) => ("FAIL", ""),
            Ending::Stopped(_) => ("STOPPED", ""),
        };
        println!("\n{verdict} after {} minutes, seed {}\n", clock(self.elapsed()), plan.seed);
        let (created, removed) = (number_text(self.pins_created.get()), number_text(self.pins_removed.get()));
        println!("pins:    {created} created, {removed} of them removed by clients; the others expire");
        let (added, read) = (number_text(self.files_added.get()), number_text(self.files_read.get()));
        println!("files:   {added} added; {read} reads returned the right bytes");
        println!("edits:   {} in a private folder", number_text(self.edits.get()));
        println!("alerts:  {}{alerts_verdict}", self.alerts.get());
        println!(
            "health:  {} times \"All is well\", checked against the facts; {} other verdicts",
            self.well_verdicts.get(),
            self.other_verdicts.get()
        );
        let (wait, event) = self.longest_wait.get();
        println!("waits:   at most {:.1} s until pins were accepted; last event: {event}", wait.as_secs_f64());
        let paused = self.paused.get().as_secs();
        if paused > 0 {
            println!("pauses:  {paused} s without new pins, because the IPFS nodes were busy with earlier ones");
        }
        self.print_events();
        self.print_resources();
        match ending {
            Ending::Passed => {}
            Ending::Stopped(signal) => println!("\nstopped by {signal}; until then, no check had failed"),
            Ending::Failed(error) => {
                println!("\nfailed: {error}\nlast event: {}", self.event.get());
                let folder = folder.display();
                println!("the logs of all peers are in {folder}/peer*/logs; to delete all files: rm -r {folder}");
                let (minutes, pins) = (plan.duration.as_secs() / 60, plan.pins);
                let arguments = format!("--seed {} --minutes {minutes} --pins {pins}", plan.seed);
                println!("to repeat the run with the same content and choices: make soak SOAK=\"{arguments}\"");
            }
        }
    }

    fn print_events(&self) {
        println!("\n{}", event_row("event", "times", "longest recovery"));
        for (event, times) in self.recoveries.borrow().iter() {
            let longest = times.iter().max().copied().unwrap_or_default();
            println!("{}", event_row(event, times.len(), format!("{} s", longest.as_secs())));
        }
        for (event, why) in self.left_out.borrow().iter() {
            println!("left out: {event}, because {why}");
        }
    }

    fn print_resources(&self) {
        let growth = self.samples.borrow().growth(self.pins_created.get());
        if growth.is_empty() {
            println!("\nThe run was too short to tell whether memory, open files and disk space stay constant.");
            return;
        }
        println!("\n{}", table_row("first peer, never restarted", "2nd quarter", "last quarter"));
        for compared in growth {
            println!("{}{}", compared.row(), if compared.is_flat() { "" } else { "  GROWN" });
        }
    }
}

fn event_row(event: &str, times: impl Display, longest: impl Display) -> String {
    format!("{event:<42} {times:>6} {longest:>18}")
}

/// Minutes and seconds, such as "4:05".
fn clock(time: Duration) -> String {
    let seconds = time.as_secs();
    format!("{}:{:02}", seconds / 60, seconds % 60)
}
