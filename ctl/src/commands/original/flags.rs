//! Parses arguments like the programs of IPFS Cluster: `--name x`, `-name=x` and `--wait=false` are all valid, and
//! flags may follow arguments. clap does not support this.

use std::collections::BTreeMap;
use std::time::Duration;

use pinfold_common::query::parse_bool;
use pinfold_common::time::parse_duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Switch,
    Text,
    Integer,
    Duration,
}

#[derive(Debug)]
pub struct Flag {
    /// Name of the flag, followed by its aliases.
    pub names: &'static [&'static str],
    pub kind: Kind,
    pub about: &'static str,
}

pub const fn flag(names: &'static [&'static str], kind: Kind, about: &'static str) -> Flag {
    Flag { names, kind, about }
}

/// Where flags are accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    /// Flags are accepted only before the name of the command.
    Before,
    Anywhere,
}

/// The parsed flags and arguments of a command.
#[derive(Debug, Default)]
pub struct Given {
    flags: BTreeMap<&'static str, Vec<String>>,
    pub arguments: Vec<String>,
}

/// Parses arguments. Errors have the same text as those of Go's flag library.
pub fn parse(flags: &'static [Flag], words: &[String], position: Position) -> Result<Given, String> {
    let mut given = Given::default();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let is_flag = word.len() > 1 && word.starts_with('-');
        if word == "--" || !is_flag {
            given.arguments.extend((word != "--").then(|| word.clone()));
            if word == "--" || position == Position::Before {
                given.arguments.extend(words.cloned());
                return Ok(given);
            }
            continue;
        }
        let name = word.strip_prefix("--").unwrap_or(&word[1..]);
        let (name, value) = name.split_once('=').map_or((name, None), |(name, value)| (name, Some(value.to_owned())));
        let flag = flags.iter().find(|flag| flag.names.contains(&name));
        let flag = flag.ok_or_else(|| format!("flag provided but not defined: -{name}"))?;
        let value = match (value, flag.kind) {
            (Some(value), _) => value,
            (None, Kind::Switch) => "true".to_owned(),
            (None, Kind::Text | Kind::Integer | Kind::Duration) => {
                words.next().cloned().ok_or_else(|| format!("flag needs an argument: -{name}"))?
            }
        };
        if !is_valid(flag.kind, &value) {
            return Err(format!("invalid value {value:?} for flag -{name}: parse error"));
        }
        given.flags.entry(flag.names[0]).or_default().push(value);
    }
    Ok(given)
}

fn is_valid(kind: Kind, value: &str) -> bool {
    match kind {
        Kind::Switch => parse_bool(value).is_some(),
        Kind::Text => true,
        Kind::Integer => value.parse::<i32>().is_ok(),
        Kind::Duration => parse_duration(value).is_ok(),
    }
}

/// If a flag is repeated, the last value counts.
impl Given {
    pub fn text(&self, name: &str) -> Option<&str> {
        self.flags.get(name)?.last().map(String::as_str)
    }

    /// All values of a flag that can be repeated.
    pub fn texts(&self, name: &str) -> &[String] {
        self.flags.get(name).map_or(&[], Vec::as_slice)
    }

    pub fn is_on(&self, name: &str) -> bool {
        self.text(name).and_then(parse_bool).unwrap_or(false)
    }

    pub fn integer(&self, name: &str) -> Option<i32> {
        self.text(name)?.parse().ok()
    }

    pub fn duration(&self, name: &str) -> Option<Duration> {
        parse_duration(self.text(name)?).ok()
    }

    /// Returns the argument at this position, or an empty string if there are fewer arguments.
    pub fn argument(&self, at: usize) -> &str {
        self.arguments.get(at).map_or("", String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    static FLAGS: [Flag; 4] = [
        flag(&["replication-min", "rmin"], Kind::Integer, ""),
        flag(&["name", "n"], Kind::Text, ""),
        flag(&["wait", "w"], Kind::Switch, ""),
        flag(&["wait-timeout", "wt"], Kind::Duration, ""),
    ];

    fn words(text: &str) -> Vec<String> {
        text.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn flags_have_one_or_two_dashes_and_any_position() {
        for text in
            ["-rmin -1 --wait Qm1 -n x", "Qm1 --replication-min=-1 -w=true --name=x", "-w Qm1 --rmin -1 -n=y -n x"]
        {
            let given = parse(&FLAGS, &words(text), Position::Anywhere).unwrap();
            assert_eq!(given.arguments, ["Qm1"], "{text}");
            assert_eq!((given.integer("replication-min"), given.text("name")), (Some(-1), Some("x")), "{text}");
            assert!(given.is_on("wait") && given.duration("wait-timeout").is_none());
        }
        let negated = parse(&FLAGS, &words("--wait=false -n - -- -w"), Position::Anywhere).unwrap();
        assert!(!negated.is_on("wait"));
        assert_eq!((negated.text("name"), &negated.arguments), (Some("-"), &words("-w")));
        let global = parse(&FLAGS, &words("-n x pin add -w"), Position::Before).unwrap();
        assert_eq!(global.arguments, ["pin", "add", "-w"]);
    }

    #[test]
    fn errors_name_the_flag() {
        for (text, expected) in [
            ("--nope", "flag provided but not defined: -nope"),
            ("Qm1 -n", "flag needs an argument: -n"),
            ("--rmin x", "invalid value \"x\" for flag -rmin: parse error"),
            ("-wt 5", "invalid value \"5\" for flag -wt: parse error"),
        ] {
            assert_eq!(parse(&FLAGS, &words(text), Position::Anywhere).unwrap_err(), expected);
        }
    }
}
