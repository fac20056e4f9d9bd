//! Checks the two promises of docs/reference/stability.md against what earlier releases have left in
//! `tests/testdata/releases/`: their data opens whole, and their interfaces are still there.

mod client;
mod interfaces;
pub mod release;
mod samples;

use pinfold_tests::sources::root;

/// The release that has samples, but no section in the changelog and no description of its interfaces.
const FIRST_RELEASE: &str = "0.1.0";

#[test]
fn every_release_has_left_its_samples_and_its_interfaces() {
    let changelog = std::fs::read_to_string(root().join("CHANGELOG.md")).unwrap();
    let headings = changelog.lines().filter_map(|line| line.strip_prefix("## "));
    let released = headings.filter(|heading| !heading.contains("not released yet"));
    for version in released.filter_map(|heading| heading.split(' ').next()).chain([FIRST_RELEASE]) {
        let has = |file: &str| release::stored(version).join(file).is_file();
        assert!(
            has(samples::CLUSTER) && (version == FIRST_RELEASE || has(interfaces::DESCRIPTION)),
            "{version} has not been recorded; see the section Release of CONTRIBUTING.md"
        );
    }
}
