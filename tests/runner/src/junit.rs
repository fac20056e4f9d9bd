//! Writes results as JUnit XML, which CI services read.

use crate::outcome::{Outcome, Verdict};

pub fn document(outcomes: &[Outcome]) -> String {
    let cases: String = outcomes.iter().map(case).collect();
    format!("<testsuite name=\"pinfold\" tests=\"{}\">\n{cases}</testsuite>\n", outcomes.len())
}

fn case(outcome: &Outcome) -> String {
    let name = escape(&outcome.name);
    let seconds = outcome.duration.as_secs_f64();
    let processor_seconds = outcome.processor_time.as_secs_f64();
    let property = format!(r#"<property name="processor_seconds" value="{processor_seconds:.2}"/>"#);
    let verdict = match &outcome.verdict {
        Verdict::Passed => String::new(),
        Verdict::Skipped(lacks) => format!(r#"<skipped message="{}"/>"#, escape(lacks)),
        Verdict::Failed(reason) => format!(r#"<failure message="{}"/>"#, escape(reason)),
    };
    format!("<testcase name=\"{name}\" time=\"{seconds:.2}\"><properties>{property}</properties>{verdict}</testcase>\n")
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('"', "&quot;").replace(char::is_control, " ")
}
