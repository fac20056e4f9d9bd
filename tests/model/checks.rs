//! The invariants, which compare a settled cluster with the model. A refused request leaves the model as it was, and a
//! tenant's request leaves the model of other tenants as it was, so the same comparisons show any change to these.

use std::collections::BTreeMap;

use crate::expectations::Expectation;
use crate::files::{Block, File};
use crate::model::{Key, Model, Progress};
use crate::observation::Observation;
use crate::operations::{Name, Operation, Outcome, User};

#[derive(Clone, Debug)]
pub struct Violation {
    pub rule: Rule,
    pub text: String,
}

/// A broken rule, with what it concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// What was acknowledged, and has not ended, reads back.
    Lost(Block),
    NotServed(Block),
    /// Strangers get no block that only private requests and uploads lead to.
    Exposed(Block),
    /// What was removed, cancelled or refused is not served, unless something else keeps it.
    StillServed(Block),
    /// What was purged or collected is gone, unless something else keeps it.
    StillStored(Block),
    ChargedTooMuch(User),
    ChargedTooLittle(User),
    BeyondMargin(User),
    WrongPin(File),
    WrongUpload(File),
    WrongName(Name),
    WronglyRefused,
    WronglyAccepted,
    /// The cluster has not settled, or has given an answer that is never right.
    Broken,
}

impl Rule {
    /// Whether `PINFOLD_MODEL_IGNORE` names this rule, to look for further faults behind a known one.
    pub fn is_ignored(self) -> bool {
        let ignored = std::env::var("PINFOLD_MODEL_IGNORE").unwrap_or_default();
        ignored.split_whitespace().any(|name| format!("{self:?}").starts_with(name))
    }
}

pub fn check_outcome(
    model: &Model,
    operation: Operation,
    expected: Expectation,
    outcome: &Outcome,
) -> Option<Violation> {
    let (rule, text) = match (outcome, operation) {
        (Outcome::Refused(reason), _) if expected == Expectation::Success => {
            (Rule::WronglyRefused, reason.replace('\n', " "))
        }
        (Outcome::Done | Outcome::MovedTo(_), _) if expected == Expectation::Refusal => {
            (Rule::WronglyAccepted, "the request must be refused".to_owned())
        }
        (Outcome::MovedTo(file), Operation::Rollback { name, .. }) => {
            let versions = &model.pinset.names[&name].versions;
            let earlier = &versions[..versions.len() - 1];
            if earlier.last() == Some(file) || (expected == Expectation::Either && earlier.contains(file)) {
                return None;
            }
            (Rule::WrongName(name), format!("the rollback leads to {file:?}, after the versions {versions:?}"))
        }
        _ => return None,
    };
    Some(Violation { rule, text })
}

/// `earlier` has the charges at the previous check.
pub fn check_state(model: &Model, seen: &Observation, earlier: &BTreeMap<User, u64>) -> Vec<Violation> {
    let mut found = Vec::new();
    let mut report = |rule: Rule, text: String| found.push(Violation { rule, text });
    check_blocks(model, seen, &mut report);
    check_charges(model, seen, earlier, &mut report);
    check_requests(model, seen, &mut report);
    for (user, file) in &seen.uploads {
        if !model.uploads.keys().any(|(owner, content)| owner.user == *user && content.file == *file) {
            report(Rule::WrongUpload(*file), format!("{user:?} still has an upload without a pin"));
        }
    }
    for name in Name::ALL {
        let expected = model.pinset.names.get(&name).and_then(|site| site.versions.last());
        if seen.names.get(&name) != expected {
            report(Rule::WrongName(name), format!("points to {:?} instead of {expected:?}", seen.names.get(&name)));
        }
    }
    found
}

fn check_blocks(model: &Model, seen: &Observation, report: &mut impl FnMut(Rule, String)) {
    let must_be_readable = model.present();
    let must_be_served = model.must_be_public();
    let may_be_public = model.may_be_public();
    let may_be_served = model.may_be_served();
    let may_be_stored = model.may_be_stored();
    for block in Block::watched() {
        if must_be_readable.contains(&block) && !seen.readable.contains(&block) {
            report(Rule::Lost(block), "no peer has it".to_owned());
        } else if must_be_served.contains(&block) && !seen.served.contains(&block) {
            report(Rule::NotServed(block), "the gateway does not serve it".to_owned());
        } else if seen.served.contains(&block) && !may_be_served.contains(&block) {
            report(Rule::StillServed(block), "the gateway serves it, but nothing keeps it".to_owned());
        } else if seen.served.contains(&block) && !may_be_public.contains(&block) {
            report(Rule::Exposed(block), "the gateway serves it, but it is private".to_owned());
        } else if seen.readable.contains(&block) && !may_be_stored.contains(&block) {
            report(Rule::StillStored(block), "it should have been deleted".to_owned());
        }
    }
}

fn check_charges(
    model: &Model,
    seen: &Observation,
    earlier: &BTreeMap<User, u64>,
    report: &mut impl FnMut(Rule, String),
) {
    for (user, account) in &model.pinset.accounts {
        let charged = seen.charged_bytes.get(user).copied().unwrap_or_default();
        let expected = model.charge_bytes(account.identity);
        if !expected.contains(&charged) {
            let rule =
                if charged > *expected.end() { Rule::ChargedTooMuch(*user) } else { Rule::ChargedTooLittle(*user) };
            report(rule, format!("{charged} bytes instead of {expected:?}"));
        }
        let has_grown = earlier.get(user).is_some_and(|earlier| charged > *earlier);
        if has_grown && account.quota_bytes.is_some_and(|quota| charged > quota + model.margin_bytes()) {
            report(Rule::BeyondMargin(*user), format!("{charged} bytes with the quota {:?}", account.quota_bytes));
        }
    }
}

fn check_requests(model: &Model, seen: &Observation, report: &mut impl FnMut(Rule, String)) {
    for (key, request) in model.requests() {
        if request.is_certain && seen.lacks(key, model) {
            report(Rule::WrongPin(key.file), format!("{key:?} is not listed"));
        }
    }
    for (&(user, name, file), mode) in &seen.requests {
        let request = model.identity(user).and_then(|owner| model.pinset.requests.get(&Key { owner, name, file }));
        match request {
            None => report(Rule::WrongPin(file), format!("{user:?} lists it, with the name {name:?}")),
            Some(request) => {
                // A user sees the strongest mode of the own pin and versions.
                let is_only =
                    model.requests().filter(|(key, _)| key.owner.user == user && key.file == file).count() == 1;
                if is_only && request.has_reached(Progress::Readable) && request.mode != *mode {
                    report(Rule::WrongPin(file), format!("the pin of {user:?} has become {mode:?}"));
                }
            }
        }
    }
    for file in &seen.pinned {
        if model.requests().all(|(key, _)| key.file != *file) {
            report(Rule::WrongPin(*file), "it is pinned, but nobody has a request".to_owned());
        }
    }
}
