//! Reads `tests/tiers.txt`, which explains its own format, and checks it against the tests.

use std::fmt;
use std::num::NonZeroUsize;

use clap::ValueEnum;

use crate::Result;
use crate::catalogue::{Kind, Test};

pub const FILE: &str = "tests/tiers.txt";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Tier {
    Quick,
    Core,
    Full,
    Chaos,
    Upgrade,
}

impl Tier {
    /// Whether `make test-full` runs this tier. Each test without `#[ignore]` is in exactly one regular tier.
    fn is_regular(self) -> bool {
        self <= Tier::Full
    }

    /// Whether `make test` runs this tier, so that its tests must work on every machine.
    pub fn runs_everywhere(self) -> bool {
        self <= Tier::Core
    }
}

impl fmt::Display for Tier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// Tests of which only `width` may run at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lane {
    /// The line of the heading, which identifies the lane.
    line: usize,
    pub width: NonZeroUsize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Section {
    Tier(Tier),
    Manual,
    Lane(Lane),
}

impl Section {
    fn parse(heading: &str, line: usize) -> Option<Section> {
        if let Some(width) = heading.strip_suffix(" at a time") {
            return Some(Section::Lane(Lane { line, width: width.parse().ok()? }));
        }
        if heading == "manual" {
            return Some(Section::Manual);
        }
        Tier::from_str(heading, false).ok().map(Section::Tier)
    }

    fn is_regular(self) -> bool {
        matches!(self, Section::Tier(tier) if tier.is_regular())
    }
}

struct Rule {
    section: Section,
    /// The name of a test, a module or a suite.
    prefix: String,
}

impl Rule {
    fn matches(&self, test: &Test) -> bool {
        test.name.strip_prefix(&self.prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
    }
}

pub struct Tiers(Vec<Rule>);

impl Tiers {
    pub fn parse(text: &str) -> Result<Tiers> {
        let mut rules: Vec<Rule> = Vec::new();
        let mut current = None;
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            let invalid = |problem: &str| format!("{FILE}:{number}: {line} {problem}");
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            if let Some(heading) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
                current = Some(Section::parse(heading, number).ok_or_else(|| invalid("is not a known heading"))?);
                continue;
            }
            let section = current.ok_or_else(|| invalid("stands before the first heading"))?;
            if section.is_regular() && rules.iter().any(|rule| rule.section.is_regular() && rule.prefix == line) {
                return Err(invalid("has a tier already").into());
            }
            rules.push(Rule { section, prefix: line.to_owned() });
        }
        Ok(Tiers(rules))
    }

    /// Fails if a test belongs to no tier, or a line names no test.
    pub fn check(&self, tests: &[Test]) -> Result<()> {
        let mut problems = Vec::new();
        for test in tests {
            let is_listed_apart = self.lists(Section::Manual, test)
                || self.contains(Tier::Chaos, test)
                || self.contains(Tier::Upgrade, test);
            if test.is_ignored {
                if !is_listed_apart {
                    problems.push(format!("{} has #[ignore], but is not in [chaos], [upgrade] or [manual]", test.name));
                }
            } else if self.regular_section(test).is_none() && !(is_listed_apart && test.kind == Kind::Script) {
                problems.push(format!("{} is not in [quick], [core] or [full]", test.name));
            }
        }
        let unused = self.0.iter().filter(|rule| !tests.iter().any(|test| rule.matches(test)));
        problems.extend(unused.map(|rule| format!("{} names no test", rule.prefix)));
        if problems.is_empty() {
            return Ok(());
        }
        Err(format!("update {FILE}:\n  {}", problems.join("\n  ")).into())
    }

    pub fn contains(&self, tier: Tier, test: &Test) -> bool {
        if tier.is_regular() {
            !test.is_ignored && self.regular_section(test) == Some(Section::Tier(tier))
        } else {
            self.lists(Section::Tier(tier), test)
        }
    }

    pub fn lane(&self, test: &Test) -> Option<Lane> {
        self.0.iter().filter(|rule| rule.matches(test)).find_map(|rule| match rule.section {
            Section::Lane(lane) => Some(lane),
            Section::Tier(_) | Section::Manual => None,
        })
    }

    fn lists(&self, section: Section, test: &Test) -> bool {
        self.0.iter().any(|rule| rule.section == section && rule.matches(test))
    }

    fn regular_section(&self, test: &Test) -> Option<Section> {
        let matching = self.0.iter().filter(|rule| rule.section.is_regular() && rule.matches(test));
        matching.max_by_key(|rule| rule.prefix.len()).map(|rule| rule.section)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test(name: &str) -> Test {
        Test {
            name: name.to_owned(),
            kind: Kind::Unit,
            is_ignored: false,
            program: "".into(),
            arguments: Vec::new(),
            folder: "".into(),
        }
    }

    #[test]
    fn the_longest_match_of_whole_names_decides() {
        let tiers = Tiers::parse("[full]\nctl::pin\n[quick]\nctl\nctl::pin::fast\n[chaos]\nctl::pin").unwrap();
        let of = |test: Test| -> Vec<Tier> {
            Tier::value_variants().iter().copied().filter(|tier| tiers.contains(*tier, &test)).collect()
        };
        assert_eq!(of(test("ctl::pins::slow")), [Tier::Quick]);
        assert_eq!(of(test("ctl::pin::slow")), [Tier::Full, Tier::Chaos]);
        assert_eq!(of(test("ctl::pin::fast")), [Tier::Quick, Tier::Chaos]);
        assert_eq!(of(Test { is_ignored: true, ..test("ctl::pin::slow") }), [Tier::Chaos]);
    }

    #[test]
    fn tests_that_would_never_run_and_outdated_lines_are_reported() {
        let tiers = Tiers::parse("[quick]\nctl\nrenamed\n[manual]\nnew").unwrap();
        let tests = [Test { is_ignored: true, ..test("ctl::hidden") }, test("new::test")];
        let error = tiers.check(&tests).unwrap_err().to_string();
        for problem in ["ctl::hidden has #[ignore]", "new::test is not in [quick]", "renamed names no test"] {
            assert!(error.contains(problem), "{error}");
        }
    }

    #[test]
    fn invalid_lines_are_named() {
        for (text, problem) in [
            ("ctl", ":1: ctl stands before"),
            ("[0 at a time]", "not a known heading"),
            ("[quick]\nctl\n[full]\nctl", ":4: ctl has a tier already"),
        ] {
            let error = Tiers::parse(text).err().unwrap().to_string();
            assert!(error.contains(problem), "{error}");
        }
    }
}
