//! The examples with which the help of each command ends.

use clap::Command;

/// A command gets the first example that begins with its name. A command with subcommands thus gets the example of the
/// one that is listed first.
const EXAMPLES: &[&str] = &[
    "ctl add --recursive --replication 2 --wait photos",
    "ctl approve --all",
    "ctl backup push /mnt/backup --keep 7",
    "ctl backup create",
    "ctl backup ls /mnt/backup",
    "ctl backup pins /mnt/backup",
    "ctl backup prune /mnt/backup --keep 7 --keep-monthly 12",
    "ctl backup restore /mnt/backup <cid> --to restored",
    "ctl backup verify /mnt/backup",
    "ctl cat <cid>/notes.txt",
    "ctl completions bash",
    "ctl config set cluster.peername attic-1",
    "ctl config get cluster.peername",
    "ctl config show repin",
    "ctl config check",
    "ctl daemon",
    "ctl debug bundle --output report.tar.gz",
    "ctl diff letters@3 letters",
    "ctl doctor",
    "ctl export <cid> --output photos.car",
    "ctl files put new.jpg photos/2026/",
    "ctl files cp photos@3/notes.txt photos/",
    "ctl files mv photos/2026/a.jpg photos/best/",
    "ctl files rm photos/old.jpg",
    "ctl files mkdir photos/2026",
    "ctl files log photos/notes.txt",
    "ctl get <cid> --output photos",
    "ctl link photos/2026 --expire-in 7d",
    "ctl health --without second,third",
    "ctl health alerts --test",
    "ctl health graph --file cluster.dot",
    "ctl health metrics freespace",
    "ctl health ready",
    "ctl id",
    "ctl import kubo /ip4/127.0.0.1/tcp/5001 --dry-run",
    "ctl import mirror <link> --replication 2",
    "ctl import service https://pins.example.org/psa --token-file token.txt",
    "ctl init --ipfs embedded --replication 2 --zone attic --data /mnt/disk --capacity 2TB",
    "ctl install systemd --dry-run",
    "ctl ipfs gc",
    "ctl ipfs peering",
    "ctl ipfs scrub --wait",
    "ctl join --ipfs embedded --zone cellar <invitation>",
    "ctl log level debug --for 10m",
    "ctl ls --recursive <cid>",
    "ctl man-pages /usr/local/share/man/man1",
    "ctl migrate --dry-run",
    "ctl mirror <link> --space 200GB",
    "ctl name ls",
    "ctl name approve <name>",
    "ctl name history blog",
    "ctl name key export blog blog.key",
    "ctl name key import blog blog.key",
    "ctl name key renew blog",
    "ctl name promote blog",
    "ctl name prune photos --purge",
    "ctl name rm blog",
    "ctl name rollback blog --to 3",
    "ctl name set blog --keep 10",
    "ctl new-disk /mnt/disk/ipfs",
    "ctl disks ls",
    "ctl disks add /mnt/c",
    "ctl disks rm /mnt/a",
    "ctl disks move-index /ssd/pinfold",
    "ctl disks drop-inherited",
    "ctl peers ls",
    "ctl peers add <peer-id> /ip4/192.0.2.7/tcp/9096",
    "ctl peers connect 192.0.2.7 192.0.2.8",
    "ctl peers digest",
    "ctl peers drain attic-1",
    "ctl peers invitations --withdraw attic-1",
    "ctl peers invite",
    "ctl peers maintenance attic-1 --for 2h",
    "ctl peers rm attic-1",
    "ctl peers undrain attic-1",
    "ctl pin add <cid> --name photos --replication 2 --expire-in 10y",
    "ctl pin explain <cid>",
    "ctl pin follow /ipns/example.org --max-size 10GB",
    "ctl pin ls --filter 'name=backup-*'",
    "ctl pin move <cid> --to attic-1,cellar-1",
    "ctl pin restore --filter 'name=backup-*' --since 2h",
    "ctl pin rm --filter 'name=backup-*' --dry-run",
    "ctl pin set --filter 'name=backup-*' --replication 3",
    "ctl pin update <cid> <new-cid>",
    "ctl pin verify <cid>",
    "ctl publish blog ./public --site",
    "ctl rebalance --dry-run",
    "ctl recover <cid>",
    "ctl rejoin <invitation>",
    "ctl repin status",
    "ctl repin ls",
    "ctl repin pause",
    "ctl repin rate --bytes 50MB",
    "ctl repin resume",
    "ctl secret rotate",
    "ctl share archive --filter 'meta.public=yes'",
    "ctl state export --file pins.json",
    "ctl status --filter error --filter 'name=backup-*'",
    "ctl token create --role pin --name uploads --expires-in 6mo",
    "ctl token ls",
    "ctl token revoke 3f9a0c51d2e7",
    "ctl up --peers 3",
    "ctl uploads link --max-size 20MB --lifetime 10m --url https://pins.example.org",
    "ctl uploads ls",
    "ctl uploads rm 3f9a0c51d2e7b844",
    "ctl usage",
    "ctl user add ann --role admin",
    "ctl user ls",
    "ctl user passwd ann",
    "ctl user rm bob",
    "ctl user set bob --quota 50GB",
    "ctl version",
    "ctl watch",
    "ctl workers",
    "ctl workers pause scrub --for 2h",
    "ctl workers resume scrub",
    "ctl workers start scrub",
    "ctl workers throttle scrub 25%",
];

/// Appends an example to the help of every command of the program.
pub fn with_examples(program: Command) -> Command {
    program.mut_subcommands(|command| with_example(command, "ctl"))
}

/// `parent` is the command line up to this command, such as `ctl pin`.
fn with_example(command: Command, parent: &str) -> Command {
    let path = format!("{parent} {}", command.get_name());
    let complete = command.mut_subcommands(|subcommand| with_example(subcommand, &path));
    let Some(example) = example_of(&path) else { return complete };
    let earlier = complete.get_after_help().map(|text| format!("{text}\n\n")).unwrap_or_default();
    complete.after_help(format!("{earlier}Example:\n  {example}"))
}

fn example_of(path: &str) -> Option<&'static str> {
    let is_end_of_word = |rest: &str| rest.is_empty() || rest.starts_with(' ');
    EXAMPLES.iter().copied().find(|example| example.strip_prefix(path).is_some_and(is_end_of_word))
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;
    use crate::commands::Cli;
    use crate::commands::help::tests::printed;

    const CID: &str = "QmYwAPJzv5CZsnA625s3Xf2nemtYgPpHdWEz79ojWnPbdG";
    const PEER: &str = "12D3KooWR6QWBXs5eLoors348Mv6ky8GgupjGV6X8XbbE6hLRoP6";

    /// Returns all visible commands below `command`, such as `ctl pin` and `ctl pin add`.
    fn paths_below(command: &Command, path: &str) -> Vec<String> {
        let mut paths = Vec::new();
        for subcommand in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
            let own = format!("{path} {}", subcommand.get_name());
            paths.extend(paths_below(subcommand, &own));
            paths.push(own);
        }
        paths
    }

    /// Returns the arguments that a shell passes for an example, with values for the placeholders.
    fn arguments(example: &str) -> Vec<OsString> {
        let line = example.replace("<cid>", CID).replace("<new-cid>", CID).replace("<peer-id>", PEER);
        line.replace(['\'', '<', '>'], "").split(' ').map(OsString::from).collect()
    }

    #[test]
    fn the_help_of_every_command_ends_with_an_example_that_selects_it() {
        for path in paths_below(&Cli::definition(), "ctl") {
            let example = example_of(&path).unwrap_or_else(|| panic!("`{path}` has no example"));
            for flag in ["-h", "--help"] {
                // The width of the terminal determines the line breaks.
                let help = printed(&format!("{path} {flag}")).split_whitespace().collect::<Vec<_>>().join(" ");
                assert!(help.ends_with(&format!("Example: {example}")), "{help}");
            }

            Cli::parse_arguments(arguments(example)).unwrap_or_else(|error| panic!("{example}: {error}"));
            let matches = Cli::definition().try_get_matches_from(arguments(example)).unwrap();
            let mut selected = &matches;
            for name in path.split(' ').skip(1) {
                assert_eq!(selected.subcommand_name(), Some(name), "{example}");
                selected = selected.subcommand_matches(name).unwrap();
            }
        }
    }

    #[test]
    fn every_example_is_shown() {
        let paths = paths_below(&Cli::definition(), "ctl");
        for example in EXAMPLES {
            assert!(paths.iter().any(|path| example_of(path) == Some(*example)), "{example}");
        }
    }
}
