//! Shows the findings of the verdict. Pure functions.

use maud::{Html, html};
use pinfold_common::model::alert::REPIN;
use pinfold_doctor::{Finding, Severity};

use super::routes::ROOT;
use super::text::with_code;

pub fn card(findings: &[Finding]) -> Html {
    let (problems, notes): (Vec<&Finding>, Vec<&Finding>) =
        findings.iter().partition(|finding| finding.severity.needs_action());
    html! {
        section.card aria-labelledby="attention" {
            h2 id="attention" { "Needs your attention" }
            @if problems.is_empty() { p.soft { "Nothing." } }
            @for finding in problems { (remark(finding)) }
        }
        @if !notes.is_empty() {
            section.card aria-labelledby="notes" {
                h2 id="notes" { "Good to know" }
                @for finding in notes { (remark(finding)) }
            }
        }
    }
}

fn remark(finding: &Finding) -> Html {
    let class = match finding.severity {
        Severity::Failure => "remark failure",
        Severity::Risk => "remark",
        Severity::Advice => "remark note",
    };
    html! {
        p class=(class) data-kind=(finding.kind) {
            strong { (finding.what) } " " (with_code(&finding.why)) " " (with_code(&finding.action))
            @if let Some((path, label)) = link(finding) { " " a href={ (ROOT) (path) } { (label) } }
        }
    }
}

/// The page on which the visitor can do more: its path below [`ROOT`], and the text of the link.
fn link(finding: &Finding) -> Option<(&'static str, &'static str)> {
    match finding.kind.as_str() {
        "lost" => Some(("pins?show=lost", "Show lost pins")),
        "unavailable" => Some(("pins?show=unavailable", "Show these pins")),
        "under-replicated" | "repairing" => Some(("pins?show=few", "Show these pins")),
        "unrepairable" | "missing-peers" => Some(("peers", "Add a peer")),
        "approval" | "paused" => Some(("activity", "Review")),
        "alert" if finding.subject == REPIN => Some(("activity", "Review")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_is_text_with_its_command_as_code_and_advice_needs_no_attention() {
        let lost = Finding::new(Severity::Failure, "lost", "<b> is lost.", "It matters.", "Run `ctl <x>`.");
        let advice = Finding::new(Severity::Advice, "voters", "Two voters.", "", "");
        let page = card(&[lost, advice.clone()]).into_string();
        assert!(
            page.contains("<strong>&lt;b&gt; is lost.</strong> It matters. Run <code>ctl &lt;x&gt;</code>."),
            "{page}"
        );
        assert!(page.contains("pins?show=lost") && !page.contains("Nothing."), "{page}");
        let page = card(&[advice]).into_string();
        assert!(page.contains("Nothing.") && page.contains("Two voters."), "{page}");
    }
}
