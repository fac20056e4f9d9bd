//! The answer to "is it well?", with which `ctl health` begins.

use std::fmt::Write as _;

use pinfold_doctor::{Finding, is_well, survival};
use pinfold_proto::types::SurvivalReply;

use crate::output::one_line;

/// The problems, what the cluster would survive, and then the advice.
pub fn text(findings: &[Finding], survival: Option<&SurvivalReply>) -> String {
    let mut text = if is_well(findings) { "All is well.\n" } else { "Needs attention:\n" }.to_owned();
    for finding in findings.iter().filter(|finding| finding.severity.needs_action()) {
        let _ = writeln!(text, "  - {}\n    {}", one_line(&finding.what), one_line(&finding.action));
    }
    let statements = survival.map(survival::statements).unwrap_or_default();
    let width = statements.iter().map(|statement| statement.condition.chars().count()).max().unwrap_or(0);
    for statement in statements {
        let _ = writeln!(text, "{:<width$}   {}", one_line(&statement.condition), one_line(&statement.consequence));
    }
    for finding in findings.iter().filter(|finding| !finding.severity.needs_action()) {
        let _ = writeln!(text, "Note: {}", one_line(&finding.what));
    }
    text
}

#[cfg(test)]
mod tests {
    use pinfold_doctor::Severity;
    use pinfold_proto::types::outage::Scope;
    use pinfold_proto::types::{Outage, Placed};

    use super::*;

    #[test]
    fn problems_come_first_with_their_cure_and_advice_is_well() {
        let outage = |scope: Scope, name: &str, changes_stop| Outage {
            scope: scope.into(),
            name: name.to_owned(),
            changes_stop,
            ..Outage::default()
        };
        let outages = vec![
            outage(Scope::Machine, "a", false),
            outage(Scope::Machine, "b", false),
            outage(Scope::Zone, "room-a", true),
        ];
        let survival = SurvivalReply { peers: vec![Placed::default(); 3], outages, at_most: false };
        let advice = Finding::new(Severity::Advice, "voters", "Two voters.", "", "");
        let expected = "All is well.\n\
                        If one machine fails   all content stays readable, and changes go on\n\
                        If room-a fails        all content stays readable; changes stop until it returns\n\
                        Note: Two voters.\n";
        assert_eq!(text(&[advice], Some(&survival)), expected);
        let paused = Finding::new(Severity::Risk, "paused", "Repairs are paused.", "", "Run `ctl repin resume`.");
        assert_eq!(text(&[paused], None), "Needs attention:\n  - Repairs are paused.\n    Run `ctl repin resume`.\n");
    }
}
