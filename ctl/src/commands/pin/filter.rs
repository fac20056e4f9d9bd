//! The values of `--filter` in `ctl pin ls` and `ctl status`. Besides the conditions that all commands for many pins
//! take, these two take keywords from `ipfs-cluster-ctl`: types of pins, and statuses.

use pinfold_common::model::pin_filter::Condition;

use crate::client::{Failure, Outcome};
use crate::output;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FilterArg {
    /// Keywords, separated by commas. The command checks them.
    Keywords(String),
    Condition(Condition),
}

impl std::str::FromStr for FilterArg {
    type Err = String;

    fn from_str(text: &str) -> Result<FilterArg, String> {
        if text.contains('=') {
            return text.parse().map(FilterArg::Condition);
        }
        Ok(FilterArg::Keywords(text.to_owned()))
    }
}

/// All values of `--filter`. A pin must match one of the keywords, and every condition.
#[derive(Debug)]
pub struct Filters {
    /// Separated by commas.
    pub keywords: String,
    pub conditions: Vec<Condition>,
}

impl Filters {
    pub fn of(values: Vec<FilterArg>) -> Filters {
        let mut keywords = Vec::new();
        let mut conditions = Vec::new();
        for value in values {
            match value {
                FilterArg::Keywords(text) => keywords.push(text),
                FilterArg::Condition(condition) => conditions.push(condition),
            }
        }
        Filters { keywords: keywords.join(","), conditions }
    }

    /// Refuses conditions, for a command that has been given CIDs.
    pub fn refuse_conditions(&self) -> Outcome {
        if self.conditions.is_empty() {
            return Ok(());
        }
        Err(Failure::local("choosing pins", "specify either a CID or --filter FIELD=PATTERN, but not both"))
    }
}

/// The error for a value without `=` that the command does not know.
pub fn invalid() -> Failure {
    let hint = if output::is_original() { "" } else { "; write name=PATTERN, or see --help for the other values" };
    Failure::local("parsing filter flag", format!("invalid filter name{hint}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_with_an_equals_sign_is_a_condition_and_others_are_keywords() {
        let values = ["error,queued", "name=a,b*", "pinned"].map(|text| text.parse::<FilterArg>().unwrap());
        let filters = Filters::of(values.to_vec());
        assert_eq!(filters.keywords, "error,queued,pinned");
        assert_eq!(filters.conditions, [Condition::Name("a,b*".to_owned())]);
        assert!("size=3".parse::<FilterArg>().unwrap_err().contains("neither name"));
    }
}
