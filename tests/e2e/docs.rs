//! Checks that all links in the documentation work, and that all pages that the source code mentions exist.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use pinfold_tests::sources::{root, rust_files};

/// All Markdown files in a folder and its subfolders, except for hidden folders and those that tools generate.
fn pages(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    entries
        .flat_map(|path| match path.extension() {
            _ if is_generated(&path) => Vec::new(),
            _ if path.is_dir() => pages(&path),
            Some(extension) if extension == "md" => vec![path],
            Some(_) | None => Vec::new(),
        })
        .collect()
}

fn is_generated(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with('.') || ["target", "node_modules", "corpus"].contains(&name.as_ref())
}

/// The anchors that GitHub creates for the headings of a page.
fn anchors(text: &str) -> BTreeSet<String> {
    let headings = text.lines().filter(|line| line.starts_with('#')).map(|line| line.trim_start_matches('#').trim());
    headings
        .map(|heading| {
            let kept =
                heading.to_lowercase().replace(|letter: char| !letter.is_alphanumeric() && !" -_".contains(letter), "");
            kept.replace(' ', "-")
        })
        .collect()
}

/// The targets of all links, which have the form `[text](target)`.
fn links(text: &str) -> impl Iterator<Item = &str> {
    text.split("](").skip(1).filter_map(|rest| rest.split(')').next())
}

// guarantees: A1
#[test]
fn every_link_in_the_documentation_resolves() {
    let mut broken = Vec::new();
    let mut count = 0;
    for page in pages(&root()) {
        let text = std::fs::read_to_string(&page).unwrap();
        for link in links(&text).filter(|link| !link.contains("://")) {
            count += 1;
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if path.is_empty() { page.clone() } else { page.parent().unwrap().join(path) };
            if !target.exists() {
                broken.push(format!("{}: {link}: no such file", page.display()));
            } else if !anchor.is_empty() && !anchors(&std::fs::read_to_string(&target).unwrap()).contains(anchor) {
                broken.push(format!("{}: {link}: no such heading", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
    assert!(count > 30, "only {count} links found");
}

#[test]
fn source_code_names_only_pages_that_exist() {
    let folders = [
        "lib",
        "ipfs",
        "common",
        "components",
        "consensus-svc",
        "monitor-svc",
        "ipfs-connector",
        "api-gateway",
        "ctl",
        "tests",
    ];
    let mut missing = BTreeSet::new();
    for (file, text) in folders.into_iter().flat_map(rust_files) {
        for rest in text.split("docs/").skip(1) {
            let name: String =
                rest.chars().take_while(|letter| letter.is_alphanumeric() || "-_/.".contains(*letter)).collect();
            let name = name.trim_end_matches('.');
            if name.ends_with(".md") && !root().join("docs").join(name).exists() {
                missing.insert(format!("{file}: docs/{name}"));
            }
        }
    }
    assert!(missing.is_empty(), "{missing:?}");
}
