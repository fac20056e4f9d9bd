//! Generates tests/requirements.md from the guarantees in tests/guarantees.txt and the marks on the tests. A test is
//! either a function in a source file, or a script that `make test-full` or `make chaos` runs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use pinfold_tests::sources::root;

const CATALOGUE: &str = "tests/guarantees.txt";
const PAGE: &str = "tests/requirements.md";
const TIERS: &str = "tests/tiers.txt";
/// The notes behind tests that `make test-full` does not run.
const ONLY_IN_CHAOS: &str = " (only in `make chaos`)";
const ONLY_IN_UPGRADE: &str = " (only in `make test-upgrade`)";
/// If this environment variable is set, the test below writes the page before it compares it.
const UPDATE: &str = "UPDATE_DOCS";
/// Folders that tools generate.
const GENERATED: [&str; 4] = ["target", "node_modules", "venv", "corpus"];

const INTRODUCTION: &str = "\
# Guarantees and their tests

What Pinfold guarantees, and the tests that check it. [Fault tests](faults.md) describes those below `tests/chaos`. To
run a test, pass its name to make:

```
make test-full ONLY=any_peer_can_remove_any_peer_including_itself
```

Each guarantee has a test that runs in CI, or that [allowed-skips.txt](allowed-skips.txt) lists.

This page is generated; do not edit it. The guarantees are in [guarantees.txt](guarantees.txt). An ID never changes,
and missing numbers are not in use. A test names the guarantees that it checks in a mark: `// guarantees: A2, A3` above
`#[test]`, or `# guarantees: B1` in a script. After a change to either, run:

```
UPDATE_DOCS=1 make test ONLY=promises
```
";

/// A comment that says which guarantees a test checks.
struct Mark {
    /// The file and the line, for messages.
    position: String,
    ids: Vec<String>,
    /// The test as the page shows it. `None` if the mark is not on a test that runs.
    test: Option<String>,
}

/// All Rust files and shell scripts in a folder and its subfolders, except for hidden and generated ones.
fn sources(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with('.') || GENERATED.contains(&name.as_str()) {
            continue;
        }
        let path = entry.path();
        if entry.file_type().unwrap().is_dir() {
            found.extend(sources(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs" || extension == "sh") {
            found.push(path);
        }
    }
    found
}

/// The marks in a file. `tiers` is the text of [`TIERS`].
fn marks(file: &str, text: &str, tiers: &str) -> Vec<Mark> {
    let is_script = Path::new(file).extension().is_some_and(|extension| extension == "sh");
    let prefix = if is_script { "# guarantees:" } else { "// guarantees:" };
    let lines: Vec<&str> = text.lines().map(str::trim).collect();
    let mark = |(at, line): (usize, &&str)| {
        let ids = line.strip_prefix(prefix)?.split(',').map(|id| id.trim().to_owned()).collect();
        let test = if is_script { test_script(file, tiers) } else { test_function(file, &lines[at + 1..]) };
        Some(Mark { position: format!("{file}:{}", at + 1), ids, test })
    };
    lines.iter().enumerate().filter_map(mark).collect()
}

/// The script as the page shows it, if `make test-full` or `make chaos` runs it.
fn test_script(script: &str, tiers: &str) -> Option<String> {
    let is_in = |heading: &str| {
        let section = tiers.lines().skip_while(|line| *line != heading).skip(1);
        section.take_while(|line| !line.starts_with('[')).any(|line| line == script)
    };
    if is_in("[full]") {
        return Some(format!("`{script}`"));
    }
    is_in("[chaos]").then(|| format!("`{script}`{ONLY_IN_CHAOS}"))
}

/// The test function with which these lines start. An ignored one counts only if another target runs it.
fn test_function(file: &str, lines: &[&str]) -> Option<String> {
    let (attributes, rest) = lines.split_at(lines.iter().position(|line| !line.starts_with("#["))?);
    let has = |prefix: &str| attributes.iter().any(|line| line.starts_with(prefix));
    let (name, _) = rest[0].trim_start_matches("async ").strip_prefix("fn ")?.split_once('(')?;
    if !has("#[test]") && !has("#[tokio::test") {
        return None;
    }
    if has("#[ignore") {
        let is_run_by = |target: &str| attributes.iter().any(|line| line.contains(target));
        let note = if is_run_by("make chaos") {
            ONLY_IN_CHAOS
        } else if is_run_by("make test-upgrade") {
            ONLY_IN_UPGRADE
        } else {
            return None;
        };
        return Some(format!("`{file}::{name}`{note}"));
    }
    Some(format!("`{file}::{name}`"))
}

/// The ID of the guarantee that starts on this line of the catalogue.
fn guarantee_id(line: &str) -> Option<&str> {
    Some(line.strip_prefix("- **")?.split_once("**")?.0)
}

/// Returns the catalogue from its first heading on, with the tests below each guarantee, or else all errors.
fn list(catalogue: &str, marks: &[Mark]) -> Result<String, Vec<String>> {
    let mut errors = Vec::new();
    let mut tests: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let lines: Vec<&str> = catalogue.lines().skip_while(|line| !line.starts_with("## ")).collect();
    for id in lines.iter().copied().filter_map(guarantee_id) {
        if tests.insert(id, BTreeSet::new()).is_some() {
            errors.push(format!("{id} is listed twice"));
        }
    }
    for Mark { position, ids, test } in marks {
        if test.is_none() {
            errors.push(format!("{position}: the mark is not on a test that runs"));
        }
        for id in ids {
            match tests.get_mut(id.as_str()) {
                Some(known) => known.extend(test.as_deref()),
                None => errors.push(format!("{position}: unknown guarantee `{id}`")),
            }
        }
    }
    for (id, known) in &tests {
        if known.iter().all(|test| test.ends_with(ONLY_IN_CHAOS) || test.ends_with(ONLY_IN_UPGRADE)) {
            errors.push(format!("{id} has no test in `make test-full`"));
        }
    }
    if !errors.is_empty() {
        return Err(errors);
    }

    let mut page = Vec::new();
    for item in lines.chunk_by(|_, next| next.starts_with(' ')) {
        page.extend(item.iter().map(|line| (*line).to_owned()));
        if let Some(id) = guarantee_id(item[0]) {
            page.extend(tests[id].iter().map(|test| format!("  - {test}")));
        }
    }
    Ok(page.join("\n"))
}

#[test]
fn every_guarantee_is_listed_with_its_tests() {
    let root = root();
    let read = |file: &Path| fs::read_to_string(root.join(file)).unwrap();
    let tiers = read(Path::new(TIERS));
    let found: Vec<Mark> = sources(&root)
        .iter()
        .flat_map(|path| marks(&path.strip_prefix(&root).unwrap().to_string_lossy(), &read(path), &tiers))
        .collect();
    let expected = match list(&read(Path::new(CATALOGUE)), &found) {
        Ok(guarantees) => format!("{INTRODUCTION}\n{guarantees}\n"),
        Err(errors) => panic!("the marks do not match {CATALOGUE}:\n{}", errors.join("\n")),
    };
    if std::env::var_os(UPDATE).is_some() {
        fs::write(root.join(PAGE), &expected).unwrap();
    }
    assert!(
        read(Path::new(PAGE)) == expected,
        "{PAGE} is out of date; to write it again, run\n  {UPDATE}=1 make test ONLY=promises"
    );
}

#[test]
fn a_mark_counts_only_on_a_test_that_runs() {
    let tiers = "[full]\ntests/compose.sh\ntests/deploy/systemd.sh\n[manual]\ntests/old.sh";
    let counts = |file: &str, text: &str| marks(file, text, tiers)[0].test.is_some();
    assert!(counts("a.rs", "// guarantees: A1\n#[cfg(unix)]\n#[tokio::test]\nasync fn holds() {}"));
    assert!(!counts("a.rs", "// guarantees: A1\n#[cfg(test)]\nfn helper() {}"));
    assert!(!counts("a.rs", "// guarantees: A1\n#[test]\n#[ignore]\nfn holds() {}"));
    assert!(counts("tests/chaos/a.rs", "// guarantees: A1\n#[test]\n#[ignore = \"make chaos\"]\nfn holds() {}"));
    assert!(!counts("a.rs", "// guarantees: A1"));
    assert!(counts("tests/compose.sh", "# guarantees: A1"));
    assert!(counts("tests/deploy/systemd.sh", "# guarantees: A1"));
    assert!(!counts("tests/old.sh", "# guarantees: A1"));
}

#[test]
fn repeated_unknown_and_untested_guarantees_are_reported() {
    let catalogue = "## Pins\n- **A1** One.\n- **A1** Two.\n- **A2** Three.";
    let text = "// guarantees: A1, B1\n#[test]\nfn holds() {}\n// guarantees: A2\nfn helper() {}";
    let expected = [
        "A1 is listed twice",
        "a.rs:1: unknown guarantee `B1`",
        "a.rs:4: the mark is not on a test that runs",
        "A2 has no test in `make test-full`",
    ];
    assert_eq!(list(catalogue, &marks("a.rs", text, "")).unwrap_err(), expected);
}

#[test]
fn a_guarantee_needs_a_test_that_ci_runs() {
    let text = "// guarantees: A1\n#[test]\n#[ignore = \"make chaos\"]\nfn holds() {}";
    let errors = list("## Pins\n- **A1** One.", &marks("a.rs", text, "")).unwrap_err();
    assert_eq!(errors, ["A1 has no test in `make test-full`"]);
    let script = marks("a.sh", "# guarantees: A1", "[chaos]\na.sh");
    assert_eq!(list("## Pins\n- **A1** One.", &script).unwrap_err(), errors);
}
