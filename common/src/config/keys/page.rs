//! Generates docs/reference/configuration.md.

use std::fmt::Write as _;
use std::path::Path;

use super::{IGNORED_SECTIONS, KEYS, Key, SECTION_ALIASES, SECTIONS, Section, Use, environment_name};

const PAGE: &str = "../docs/reference/configuration.md";
/// If this environment variable is set, the test below writes the page before it compares it.
const UPDATE: &str = "UPDATE_DOCS";

const INTRODUCTION: &str = "\
# Configuration

```
ctl config show                # all settings of this peer, and where each one comes from
ctl config show repin          # only one section or key, with explanations
ctl config check               # whether the configuration is valid, and which settings have no effect
```

The settings of a peer are in `service.json` in its folder (`~/.ipfs-cluster`, or the folder given with `--config`).
`ctl init` creates the file. A change takes effect when the peer restarts.

- A missing key has its default. An unknown key is an error.
- A key that appears twice in one object makes `ctl config check` fail. A peer uses the last value and logs a
  warning. If ignoring the earlier value would remove credentials or TLS, the peer refuses to start.
- Environment variables override the file. In a variable, separate the items of a list by commas, and write an object as
  `name:value,name:value`.
- [Values](input.md#values) are written like `1h30m`, `30d`, `10GB`, `/ip4/10.0.0.1/tcp/9096` or `10.0.0.1:9096`.
- Configurations of IPFS Cluster are accepted. Some of their settings have [no effect](#settings-without-effect).

If `source` (`CLUSTER_SOURCE`) is set to an `http` or `https` URL, the peer fetches its configuration from there at each
start, and ignores the rest of the file.
";

fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    for section in SECTIONS {
        add_section(&mut page, section);
    }
    page.push_str("\n## Settings without effect\n\n");
    page.push_str("Pinfold ignores these settings of IPFS Cluster. Each service lists them in its log at startup.\n\n");
    page.push_str("| Setting | Why, and what to use instead |\n|---|---|\n");
    let mut rows: Vec<(&str, String)> =
        IGNORED_SECTIONS.iter().map(|(section, why)| (*section, (*why).to_owned())).collect();
    let ignored = KEYS.iter().filter(|key| key.usage == Use::Ignored);
    rows.extend(ignored.map(|key| (key.path, key.description().to_owned())));
    rows.sort();
    for (setting, why) in rows {
        let _ = writeln!(page, "| `{setting}` | {why} |");
    }
    page
}

fn add_section(page: &mut String, section: &Section) {
    let is_listed = |key: &&Key| key.split().0 == section.path && matches!(key.usage, Use::Shown | Use::Hidden);
    let keys: Vec<&Key> = KEYS.iter().filter(is_listed).collect();
    if keys.is_empty() {
        return;
    }
    let _ = write!(page, "\n## {}\n\n{}", section.path, section.about);
    if !section.if_missing.is_empty() {
        let _ = write!(page, " Without this section, {}.", section.if_missing);
    }
    page.push_str("\n\n| Key | Type | Default | Effect | Variable |\n|---|---|---|---|---|\n");
    for key in keys {
        let name = key.split().1;
        let default = if key.default == "\"\"" { String::new() } else { format!("`{}`", key.default) };
        let kind = key.kind.name();
        let effect = key.description();
        let variable = environment_name(key.path);
        let _ = writeln!(page, "| `{name}` | {kind} | {default} | {effect} | `{variable}` |");
    }
}

#[test]
fn the_documentation_lists_every_key() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(PAGE);
    let expected = page();
    if std::env::var_os(UPDATE).is_some() {
        std::fs::write(&path, &expected).unwrap();
    }
    let found = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        found == expected,
        "docs/reference/configuration.md is out of date; to write it again, run\n  \
         {UPDATE}=1 cargo test -p pinfold-common the_documentation_lists_every_key"
    );
}

#[test]
fn descriptions_are_sentences() {
    let texts = KEYS.iter().map(|key| (key.path, key.description()));
    let texts = texts.chain(SECTIONS.iter().map(|section| (section.path, section.about)));
    for (path, text) in texts.chain(IGNORED_SECTIONS.iter().copied()) {
        assert!(text.ends_with('.') && text.len() < 250 && !text.contains('|'), "{path}: {text:?}");
    }
    assert!(
        SECTION_ALIASES
            .iter()
            .all(|(old, new)| { SECTIONS.iter().any(|section| section.path == *new && section.about.contains(old)) })
    );
}
