//! The peer that the package and `ctl install systemd` set up, and advice that runs there as printed.

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};

use crate::machine::terminal::shell_word;
use crate::{Error, Result};

pub const FOLDER: &str = "/var/lib/pinfold";
/// The file from which systemd takes the environment of the installed peer.
pub const VARIABLES_FILE: &str = "/etc/default/pinfold";
const MAX_FILE_BYTES: u64 = 1024 * 1024;

pub fn is_installed(folder: &Path) -> bool {
    let installed = Path::new(FOLDER);
    folder == installed || folder.canonicalize().is_ok_and(|real| installed.canonicalize().is_ok_and(|it| it == real))
}

/// The folder of the installed peer, if the caller may read its configuration.
pub fn find() -> Option<PathBuf> {
    let folder = PathBuf::from(FOLDER);
    std::fs::File::open(folder.join("service.json")).is_ok().then_some(folder)
}

/// The variables with which systemd starts the peer in this folder. Empty if the caller may not read them.
pub fn variables(folder: &Path) -> Vec<(String, String)> {
    if !is_installed(folder) {
        return Vec::new();
    }
    let text = crate::text::read(Path::new(VARIABLES_FILE), MAX_FILE_BYTES).ok().flatten();
    parse_variables(&text.unwrap_or_default())
}

/// Reads the format of systemd's `EnvironmentFile=`. Of a variable that is set twice, the last value counts.
fn parse_variables(text: &str) -> Vec<(String, String)> {
    let mut variables: Vec<(String, String)> = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let (line, following) = rest.split_once('\n').unwrap_or((rest, ""));
        rest = match line.find('=').filter(|_| !line.starts_with(['#', ';'])) {
            Some(equals) => {
                let name = line[..equals].trim_end();
                let mut characters = rest[equals + 1..].chars();
                let value = read_value(&mut characters);
                variables.retain(|(earlier, _)| earlier != name);
                variables.push((name.to_owned(), value));
                characters.as_str()
            }
            None => following,
        }
        .trim_start();
    }
    variables
}

/// Reads up to the end of a value. Quotes count only at its beginning, and directly after a quoted part.
fn read_value(characters: &mut std::str::Chars<'_>) -> String {
    let mut value = String::new();
    let mut is_unquoted = false;
    // The length without the spaces at the end of the line.
    let mut length = 0;
    while let Some(character) = characters.next() {
        match character {
            '\n' => break,
            ' ' | '\t' | '\r' => {
                value.extend(is_unquoted.then_some(character));
                continue;
            }
            '\'' if !is_unquoted => value.extend(characters.take_while(|quoted| *quoted != '\'')),
            '"' if !is_unquoted => read_double_quoted(characters, &mut value),
            '\\' => {
                is_unquoted = true;
                value.extend(characters.next().filter(|escaped| *escaped != '\n'));
            }
            _ => {
                is_unquoted = true;
                value.push(character);
            }
        }
        length = value.len();
    }
    value.truncate(length);
    value
}

fn read_double_quoted(characters: &mut std::str::Chars<'_>, value: &mut String) {
    while let Some(character) = characters.next() {
        match character {
            '"' => return,
            '\\' => match characters.next() {
                Some('\n') | None => {}
                Some(escaped @ ('"' | '\\' | '`' | '$')) => value.push(escaped),
                Some(other) => value.extend(['\\', other]),
            },
            _ => value.push(character),
        }
    }
}

/// Names the folder whose state a command is about to replace, although nobody has chosen it. The command must then ask,
/// even with `--force`.
pub fn announce_found(folder: &Path) -> Result<()> {
    if !std::io::stdin().is_terminal() {
        return Err(Error::invalid(format!(
            "nothing was changed: without a terminal, name the peer's folder with --config {}",
            folder.display()
        )));
    }
    eprintln!("This changes the installed peer in {}.", folder.display());
    Ok(())
}

/// Adds the option that selects the peer in this folder to a command.
pub fn with_config(command: &str, folder: &Path) -> String {
    let folder = std::path::absolute(folder).unwrap_or_else(|_| folder.to_owned());
    format!("{command} --config {}", shell_word(&folder.to_string_lossy()))
}

/// A command line that runs `command` on the stopped peer. It also stops and starts an installed peer.
pub fn while_stopped(command: &str, folder: &Path) -> String {
    let command = with_config(command, folder);
    if is_installed(folder) {
        format!("systemctl stop pinfold && {command} && systemctl start pinfold")
    } else {
        command
    }
}

pub fn start_command(folder: &Path) -> String {
    if is_installed(folder) { "systemctl start pinfold".to_owned() } else { with_config("ctl daemon", folder) }
}

/// Says how the peer in this folder becomes a member again.
pub fn rejoin_advice(folder: &Path) -> String {
    format!("run `ctl peers invite` on a member, and `{}` with that invitation here", with_config("ctl rejoin", folder))
}

/// Says why a new peer on a used data disk does not create a cluster, and what to do.
pub fn used_disk_advice(folder: &Path) -> String {
    format!(
        "the data disk has the content of an earlier cluster, so this peer creates no new one. To return to that cluster, \
         run `ctl peers invite --replace <old peer>` on a member, and start this peer with the invitation. If that cluster \
         is gone, run `{}`",
        with_config("ctl init --found", folder)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_read_as_systemd_reads_them() {
        let text = "# A=comment\n ; B=comment\nno value\n\nPLAIN = two words \r\nTWICE=1\nEMPTY=\n\
                    DOUBLE=\"--zone \\\"a\\\" \\n\"\nSINGLE='a\\\n#b' \"c\"\nINNER=it's#1\nLONG=a\\\nb\nTWICE=2";
        let expected = [
            ("PLAIN", "two words"),
            ("EMPTY", ""),
            ("DOUBLE", "--zone \"a\" \\n"),
            ("SINGLE", "a\\\n#bc"),
            ("INNER", "it's#1"),
            ("LONG", "ab"),
            ("TWICE", "2"),
        ];
        assert_eq!(parse_variables(text), expected.map(|(name, value)| (name.to_owned(), value.to_owned())));
    }

    #[test]
    fn advice_names_the_folder_and_stops_an_installed_peer() {
        assert_eq!(
            while_stopped("consensus-svc state recover", Path::new(FOLDER)),
            "systemctl stop pinfold && consensus-svc state recover --config /var/lib/pinfold && systemctl start pinfold"
        );
        assert_eq!(start_command(Path::new("/srv/my peer")), "ctl daemon --config '/srv/my peer'");
    }
}
