//! Checks that all metrics in the source code, the alert rules and the dashboard have help texts.

use std::collections::BTreeSet;

use pinfold_tests::sources::{root, rust_files};

/// Prometheus adds these suffixes to the name of a histogram.
const HISTOGRAM_SUFFIXES: [&str; 3] = ["_bucket", "_sum", "_count"];

/// All metric names in a text: the words that begin with `pinfold_` or `cluster_`.
fn names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    words.filter(|word| word.starts_with("pinfold_") || word.starts_with("cluster_")).collect()
}

/// The names of all metrics that this source code records with `counter!`, `gauge!` and `histogram!`.
fn recorded(text: &str) -> impl Iterator<Item = &str> {
    ["counter!(", "gauge!(", "histogram!("]
        .into_iter()
        .flat_map(|call| text.split(call).skip(1))
        .filter_map(|rest| rest.trim_start().strip_prefix('"')?.split('"').next())
}

fn sources() -> Vec<(String, String)> {
    let folders = ["common", "consensus-svc", "monitor-svc", "ipfs-connector", "api-gateway"];
    let services = folders.into_iter().flat_map(|folder| rust_files(&format!("{folder}/src")));
    services.chain(["lib", "ipfs", "components"].into_iter().flat_map(rust_files)).collect()
}

/// The metrics with a help text.
fn described() -> BTreeSet<String> {
    let files = sources().into_iter().filter(|(file, _)| file.ends_with("/metric_help.rs"));
    let texts: String = files.map(|(_, text)| text).collect();
    names(&texts).into_iter().filter(|name| !name.ends_with('_')).map(str::to_owned).collect()
}

#[test]
fn every_metric_has_a_help_text() {
    let sources = sources();
    let used: BTreeSet<String> = sources.iter().flat_map(|(_, text)| recorded(text)).map(str::to_owned).collect();
    let described = described();
    let different: Vec<&String> =
        used.symmetric_difference(&described).filter(|name| *name != "pinfold_test_total").collect();
    assert!(different.is_empty(), "without a help text, or with a help text but unused: {different:?}");
    assert!(used.len() > 40, "only {} metrics found", used.len());
}

#[test]
fn alert_rules_dashboard_and_documentation_name_existing_metrics() {
    let described = described();
    for file in ["deploy/monitoring/alerts.yml", "deploy/monitoring/dashboard.json", "docs/guides/monitoring.md"] {
        let text = std::fs::read_to_string(root().join(file)).unwrap();
        let names = names(&text);
        assert!(names.len() > 5, "{file} names only {} metrics", names.len());
        for name in names {
            let base = HISTOGRAM_SUFFIXES.iter().find_map(|suffix| name.strip_suffix(suffix)).unwrap_or(name);
            // A name that ends with an underscore stands for all metrics that begin with it.
            let exists = described.contains(base)
                || described.iter().any(|known| name.ends_with('_') && known.starts_with(name));
            assert!(exists, "{file}: there is no metric {name}");
        }
    }
}
