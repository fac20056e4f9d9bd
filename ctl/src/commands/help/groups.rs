//! The overview that `ctl --help` prints: the commands in groups, and a short list of the global options.

use std::fmt::Write as _;

use clap::Command;

use super::{FIRST_STEPS, GLOBAL_OPTIONS};

/// The commands that come first, each with its description.
const DAILY: [&str; 7] = ["add", "get", "ls", "pin", "status", "publish", "health"];

/// All other commands, by topic.
const GROUPS: [(&str, &[&str]); 8] = [
    ("Content", &["cat", "diff", "export", "import", "link", "watch"]),
    ("Names and lists", &["name", "files", "share", "mirror"]),
    ("Set-up", &["up", "init", "join", "rejoin", "daemon", "install", "config", "migrate"]),
    ("Peers and access", &["peers", "id", "version", "user", "token", "secret"]),
    ("Space and copies", &["usage", "disks", "uploads", "rebalance", "repin", "approve", "ipfs", "workers"]),
    ("Backups", &["backup", "state"]),
    ("Troubleshooting", &["doctor", "recover", "new-disk", "log", "debug"]),
    ("Shell", &["completions", "man-pages"]),
];

const OPTIONS: &str = "  -l, --host <HOST>        Peer to contact [default: the one on this machine]
  -c, --config <FOLDER>    Folder of the peer, if not the installed one [default: ~/.ipfs-cluster]
      --enc <FORMAT>       Output format: table, text, json or jsonl; in most commands also -o
  -t, --timeout <TIMEOUT>  Request timeout, such as 2m
      --token <TOKEN>      API token; or use --basic-auth <USER:PASSWORD>
  -s, --https              Use TLS; also --ca-cert <FILE>, --no-check-certificate
  -V, --version            Print version";

const DETAILS: &str = "`ctl help <command>` explains a command; `ctl help all` describes all of the above.";

pub fn overview(program: &Command) -> String {
    let style = program.get_styles().get_header();
    let heading = |title: &str| format!("{style}{title}:{style:#}");
    let about = |command: &Command| command.get_about().map(ToString::to_string).unwrap_or_default();

    let mut text = format!("{}\n\n{} ctl [OPTIONS] <COMMAND>\n", about(program), heading("Usage"));
    let _ = writeln!(text, "\n{}", heading("Daily commands"));
    for command in DAILY.iter().filter_map(|name| program.find_subcommand(name)) {
        let _ = writeln!(text, "  {:<9}{}", command.get_name(), about(command));
    }
    let _ = writeln!(text, "\n{}", heading("More commands"));
    for (topic, names) in GROUPS {
        let _ = writeln!(text, "  {topic:<18}{}", names.join(", "));
    }
    let _ = writeln!(text, "\n{}\n{OPTIONS}", heading(GLOBAL_OPTIONS));
    let _ = writeln!(text, "\n{DETAILS}\n{FIRST_STEPS}");
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::Cli;
    use crate::commands::help::tests::printed;

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let program = Cli::definition();
        let visible = program.get_subcommands().filter(|command| !command.is_hide_set());
        let mut commands: Vec<&str> = visible.map(Command::get_name).collect();
        let mut grouped = DAILY.to_vec();
        for (_, names) in GROUPS {
            grouped.extend_from_slice(names);
        }
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
    }

    #[test]
    fn the_overview_fits_a_screen_and_names_every_global_option() {
        let help = printed("ctl --help");
        assert_eq!(printed("ctl -h"), help);
        assert_eq!(printed("ctl help"), help);
        assert!(help.lines().count() <= 40 && help.lines().all(|line| line.chars().count() <= 100), "{help}");
        for option in Cli::definition().get_arguments().filter(|option| option.is_global_set()) {
            assert!(help.contains(&format!("--{}", option.get_long().unwrap())), "{}", option.get_id());
        }
    }
}
