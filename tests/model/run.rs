//! Runs one history on the model and on a new cluster, and checks the cluster after each step.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::sync::Mutex;
use std::time::Duration;

use futures::FutureExt as _;
use pinfold_test_support::wait::Wait;

use crate::checks::{Rule, Violation, check_outcome, check_state};
use crate::driver::Driver;
use crate::expectations::Expectation;
use crate::model::Model;
use crate::observation::Observation;
use crate::operations::{History, Operation, Outcome, Step, User};

/// Time in which the cluster removes the blocks of a failed upload.
const CLEANUP_TIME: Duration = Duration::from_secs(60);
/// Pause between the checks of a cluster that does not agree with the model yet.
const PAUSE: Duration = Duration::from_millis(250);

/// The steps that have run, and what was wrong after them.
#[derive(Default)]
pub struct Record {
    pub entries: Vec<Entry>,
}

pub struct Entry {
    pub step: Step,
    pub outcome: Option<Outcome>,
    pub violations: Vec<Violation>,
}

impl Record {
    /// The first violation, with the steps that have led to it.
    pub fn failure(&self) -> Option<(Rule, Vec<Step>)> {
        let last = self.entries.iter().position(|entry| !entry.violations.is_empty())?;
        Some((self.entries[last].violations[0].rule, self.entries[..=last].iter().map(|entry| entry.step).collect()))
    }

    pub fn text(&self) -> String {
        let mut text = String::new();
        for Entry { step, outcome, violations } in &self.entries {
            let outcome = outcome.as_ref().map(|outcome| format!("{outcome:?}")).unwrap_or_default();
            text += &format!("  peer {}: {:?} -> {outcome:.200}\n", step.peer, step.operation);
            text.extend(violations.iter().map(|found| format!("    VIOLATION {:?}: {}\n", found.rule, found.text)));
        }
        text
    }
}

#[derive(Clone, Copy)]
pub struct Options {
    /// Time that a settled cluster has to agree with the model.
    pub patience: Duration,
    /// Number of steps with new violations after which the run ends.
    pub max_failures: usize,
}

pub async fn run(history: &History, options: Options) -> Record {
    let mut run = Run {
        driver: Driver::start(history.setup).await,
        model: Model::new(history.setup),
        options,
        record: Record::default(),
        reported: BTreeSet::new(),
        charged_bytes: BTreeMap::new(),
    };
    if let Err(panic) = AssertUnwindSafe(run.steps(&history.steps)).catch_unwind().await {
        let text = panic.downcast_ref::<String>().cloned().unwrap_or_default();
        run.report(vec![Violation { rule: Rule::Broken, text }]);
    }
    run.record
}

struct Run {
    driver: Driver,
    model: Model,
    options: Options,
    record: Record,
    /// The rules that are broken already. Later checks do not wait for them.
    reported: BTreeSet<Rule>,
    charged_bytes: BTreeMap<User, u64>,
}

impl Run {
    async fn steps(&mut self, steps: &[Step]) {
        let mut unchecked: Option<Operation> = None;
        for planned in steps {
            if let Some(peer) = self.model.prepare_for(planned.operation) {
                self.driver.bring_back(peer).await;
                unchecked = Some(Operation::TakeAway);
            }
            if let Some(previous) = unchecked.take_if(|previous| !previous.is_overtaken_by(planned.operation)) {
                self.check(previous).await;
            }
            if self.has_ended() {
                return;
            }
            let is_away = self.model.away == Some(planned.peer);
            let step = Step { peer: (planned.peer + usize::from(is_away)) % self.model.setup.peers, ..*planned };
            if self.step(step).await {
                unchecked = Some(step.operation);
            }
        }
        if let Some(peer) = self.model.away.take() {
            self.driver.bring_back(peer).await;
        }
        self.check(unchecked.unwrap_or(Operation::TakeAway)).await;
    }

    /// Returns whether the step has run.
    async fn step(&mut self, step: Step) -> bool {
        let expected = self.model.expectation(step);
        if expected == Expectation::Skip {
            return false;
        }
        self.record.entries.push(Entry { step, outcome: None, violations: Vec::new() });
        let outcome = self.driver.run(step).await;
        self.report(check_outcome(&self.model, step.operation, expected, &outcome).into_iter().collect());
        self.model.apply(step, &outcome);
        self.record.entries.last_mut().expect("this step").outcome = Some(outcome);
        true
    }

    async fn check(&mut self, after: Operation) {
        self.driver.settle().await;
        if self.model.away.is_some() {
            return;
        }
        // Each peer gets its turn to answer.
        let peer = self.record.entries.len() % self.model.setup.peers;
        let patience =
            self.options.patience + if after == Operation::AwaitCleanup { CLEANUP_TIME } else { Duration::ZERO };
        let latest = Mutex::new(Err("no answer".to_owned()));
        let agrees = || async {
            let result = Observation::take(&self.driver, peer, &self.model).await.map(|seen| {
                let violations = check_state(&self.model, &seen, &self.charged_bytes);
                (seen, violations)
            });
            let is_known =
                |violation: &Violation| violation.rule.is_ignored() || self.reported.contains(&violation.rule);
            let agrees = result.as_ref().is_ok_and(|(_, violations)| violations.iter().all(is_known));
            *latest.lock().expect("no panic") = result;
            agrees
        };
        // If the wait fails, the latest observation says why.
        let _ = Wait::new("the model").with_limit(patience).with_pause(PAUSE).until(agrees).await;
        let (seen, violations) = latest.into_inner().expect("no panic").unwrap_or_else(|error| panic!("{error}"));

        let known = std::mem::replace(&mut self.reported, violations.iter().map(|violation| violation.rule).collect());
        self.report(violations.into_iter().filter(|violation| !known.contains(&violation.rule)).collect());
        let model = self.model.clone();
        self.model.forget(|key| seen.lacks(key, &model));
        self.charged_bytes = seen.charged_bytes;
    }

    fn report(&mut self, mut violations: Vec<Violation>) {
        violations.retain(|violation| !violation.rule.is_ignored());
        match self.record.entries.last_mut() {
            Some(entry) => entry.violations.extend(violations),
            None => assert!(violations.is_empty(), "before the first step: {violations:?}"),
        }
    }

    fn has_ended(&self) -> bool {
        self.record.entries.iter().filter(|entry| !entry.violations.is_empty()).count() >= self.options.max_failures
    }
}
