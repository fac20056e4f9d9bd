//! Describes the commands and options of all five programs by their help texts.

use super::{Facts, REQUIRES};
use crate::compatibility::release::Release;

const PROGRAMS: [&str; 5] = ["ctl", "consensus-svc", "monitor-svc", "ipfs-connector", "api-gateway"];
/// Options that no help text shows, each with a valid value.
const HIDDEN: [&str; 7] = [
    "ctl init --consensus raft",
    "ctl add --rmin 1",
    "ctl add --rmax 1",
    "ctl pin add --rmin 1",
    "ctl pin add --rmax 1",
    "consensus-svc state import --rmin 1",
    "consensus-svc state import --rmax 1",
];
/// The section in which older releases repeat the same options for every command of `ctl`.
const GLOBAL_OPTIONS: &str = "Global options";
/// Maximum indentation of the first line of an option. Its further lines are indented more.
const OPTION_INDENT: usize = 6;

/// A command, an argument or an option in a help text.
struct Entry<'a> {
    section: &'a str,
    /// Such as `-n, --name <NAME>`.
    head: &'a str,
    /// The lines of the explanation.
    lines: Vec<&'a str>,
}

pub async fn describe(release: &Release) -> Facts {
    let help = async |command: &str| {
        // `ctl --help` is only an overview. Releases without `help all` have the details there.
        if command == "ctl" {
            let output = release.output("ctl", &["help", "all"], "").await;
            if output.status.success() {
                return Some(String::from_utf8(output.stdout).unwrap());
            }
        }
        let words: Vec<&str> = command.split(' ').chain(["--help"]).collect();
        let output = release.output(words[0], &words[1..], "").await;
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    };
    let mut facts = Facts::new();
    let mut left = PROGRAMS.map(str::to_owned).to_vec();
    while let Some(command) = left.pop() {
        let text = help(&command).await.unwrap_or_else(|| panic!("{command} has no help"));
        let subject = format!("command {command}");
        facts.extend(required_options(&text).map(|option| format!("{subject}{REQUIRES}{option}")));
        let mut position = 0;
        for entry in entries(&text) {
            match entry.section {
                "Commands" if entry.head == "help" => {}
                "Commands" => {
                    left.push(format!("{command} {}", entry.head));
                    facts.extend(entry.notes("alias").iter().map(|alias| format!("{subject} {alias}")));
                }
                "Arguments" => {
                    position += 1;
                    add_argument(&mut facts, &subject, position, &entry);
                }
                GLOBAL_OPTIONS if command.contains(' ') => {}
                _ => add_option(&mut facts, &subject, &entry),
            }
        }
        facts.insert(subject);
    }
    for command in HIDDEN {
        facts.extend(help(command).await.map(|_| format!("command {command}")));
    }
    facts
}

fn add_argument(facts: &mut Facts, subject: &str, position: usize, entry: &Entry<'_>) {
    let name = format!("{subject}: argument {position}");
    if entry.head.starts_with('<') {
        facts.insert(format!("{subject}{REQUIRES}argument {position}"));
    }
    if entry.head.ends_with("...") {
        facts.insert(format!("{name} is repeatable"));
    }
    add_values(facts, &name, entry);
    facts.insert(name);
}

fn add_option(facts: &mut Facts, subject: &str, entry: &Entry<'_>) {
    let aliases = entry.notes("alias");
    let names: Vec<&str> = entry.head.split([',', ' ', '[', '=']).filter(|word| word.starts_with('-')).collect();
    let Some(main) = names.last().filter(|name| !["--help", "--version"].contains(name)) else { return };
    // An option whose value is optional can be used as before.
    let value = if entry.head.contains('<') && !entry.head.contains("[=") { " <value>" } else { "" };
    for name in names.iter().copied().chain(aliases.iter().map(String::as_str)) {
        let meaning = if name == *main { String::new() } else { format!(" means {main}") };
        facts.insert(format!("{subject}: {name}{value}{meaning}"));
    }
    add_values(facts, &format!("{subject}: {main}"), entry);
}

fn add_values(facts: &mut Facts, name: &str, entry: &Entry<'_>) {
    let explained = entry.lines.iter().filter_map(|line| Some(line.strip_prefix("- ")?.split(':').next()?.to_owned()));
    facts.extend(explained.chain(entry.notes("possible values")).map(|value| format!("{name} can be {value}")));
    facts.extend(entry.notes("env").iter().map(|variable| format!("{name} reads {}", variable.trim_end_matches('='))));
    // A default of several words is an explanation, whose wording may change.
    if let [default] = entry.notes("default").as_slice()
        && !default.contains(' ')
    {
        facts.insert(format!("{name} defaults to {default}"));
    }
}

impl Entry<'_> {
    /// Returns the items of a note such as `[aliases: a, b]`. `label` is the beginning of its label.
    fn notes(&self, label: &str) -> Vec<String> {
        let text = self.lines.join(" ");
        let notes = text.split('[').skip(1).filter_map(|rest| rest.split_once(']')?.0.split_once(": "));
        let found = notes.filter(|(own, _)| own.starts_with(label));
        found.flat_map(|(_, items)| items.split(", ").map(str::to_owned)).collect()
    }
}

/// Returns the options in the line `Usage: …`, which lists only the required ones.
fn required_options(help: &str) -> impl Iterator<Item = &str> {
    let usage = help.lines().find(|line| line.starts_with("Usage: ")).expect("a usage line");
    usage.split(' ').filter(|word| word.starts_with("--"))
}

fn entries(help: &str) -> Vec<Entry<'_>> {
    let (mut found, mut section) = (Vec::<Entry<'_>>::new(), "");
    for line in help.lines().skip_while(|line| !line.starts_with("Usage: ")).filter(|line| !line.trim().is_empty()) {
        let text = line.trim();
        let indent = line.len() - line.trim_start().len();
        let is_head = match section {
            "Commands" | "Arguments" => indent == 2,
            _ => indent <= OPTION_INDENT && text.starts_with('-'),
        };
        if indent == 0 {
            section = text.strip_suffix(':').unwrap_or_default();
        } else if is_head && !section.is_empty() {
            let (head, rest) = text.split_once("  ").unwrap_or((text, ""));
            found.push(Entry { section, head, lines: vec![rest.trim()] });
        } else if let Some(entry) = found.last_mut().filter(|entry| entry.section == section) {
            entry.lines.push(text);
        }
    }
    found
}
