//! The options of Kubo's calls, and how Kubo reads them. Every option is obeyed, is refused, or cannot change the
//! result. Pure functions.

use std::collections::BTreeMap;

use pinfold_common::ids::shorten;
use pinfold_common::query::{Query, parse_bool};
use pinfold_common::{Error, Result};

use super::calls::Command;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Bool,
    Integer,
    Text,
    /// Text that may be given several times.
    Texts,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Handling {
    /// The handler of the call reads the option.
    Obeyed,
    /// The option is for Kubo's command line, or changes only how Kubo works internally.
    WithoutEffect,
    /// The option is refused, unless it is false or empty.
    Refused,
}

#[derive(Clone, Copy, Debug)]
struct Definition {
    /// The name, followed by its other spellings.
    names: &'static [&'static str],
    kind: Kind,
    handling: Handling,
}

use Handling::{Obeyed, Refused, WithoutEffect};
use Kind::{Bool, Integer, Text, Texts};

macro_rules! options {
    ($($($name:literal)|+ $kind:ident $handling:ident),* $(,)?) => {
        &[$(Definition { names: &[$($name),+], kind: $kind, handling: $handling }),*]
    };
}

const GLOBAL: &[Definition] = options![
    "cid-base" Text Obeyed, "upgrade-cidv0-in-output" Bool Obeyed, "encoding" | "enc" Text Obeyed,
    "timeout" Text Obeyed, "offline" Bool Obeyed, "local" | "L" Bool Obeyed,
    "api" Text WithoutEffect, "api-auth" Text WithoutEffect, "config" | "c" Text WithoutEffect,
    "config-file" Text WithoutEffect, "debug" | "D" Bool WithoutEffect, "repo-dir" Text WithoutEffect,
    "stream-channels" Bool WithoutEffect,
];

const ADD: &[Definition] = options![
    "chunker" | "s" Text Obeyed, "cid-version" Integer Obeyed, "empty-dirs" | "E" Bool Obeyed, "hash" Text Obeyed,
    "max-directory-links" Integer Obeyed, "max-file-links" Integer Obeyed, "max-hamt-fanout" Integer Obeyed,
    "mode" Integer Obeyed, "mtime" Integer Obeyed, "mtime-nsecs" Integer Obeyed, "only-hash" | "n" Bool Obeyed,
    "pin" Bool Obeyed, "pin-name" Text Obeyed, "preserve-mode" Bool Obeyed, "preserve-mtime" Bool Obeyed,
    "progress" | "p" Bool Obeyed, "raw-leaves" Bool Obeyed, "silent" Bool Obeyed, "trickle" | "t" Bool Obeyed,
    "to-files" Text Obeyed, "wrap-with-directory" | "w" Bool Obeyed,
    "inline" Bool Refused, "nocopy" Bool Refused,
    "dereference-args" Bool WithoutEffect, "dereference-symlinks" Bool WithoutEffect, "fscache" Bool WithoutEffect,
    "hidden" | "H" Bool WithoutEffect, "ignore" Texts WithoutEffect, "ignore-rules-path" Text WithoutEffect,
    "inline-limit" Integer WithoutEffect, "quiet" | "q" Bool WithoutEffect, "quieter" | "Q" Bool WithoutEffect,
    "recursive" | "r" Bool WithoutEffect, "stdin-name" Text WithoutEffect,
];

/// Options that tell Kubo when to announce content.
const PROVIDING: &[Definition] = options![
    "fast-provide-dag" Bool WithoutEffect, "fast-provide-root" Bool WithoutEffect, "fast-provide-wait" Bool WithoutEffect,
];

const fn of_command(command: Command) -> &'static [Definition] {
    match command {
        Command::Add => ADD,
        Command::BlockGet | Command::BlockStat | Command::DagResolve | Command::DiagHealthy | Command::DiagSys => &[],
        // No IPFS node could fetch a block above the limit, so `allow-big-block` does not lift it.
        Command::BlockPut => options![
            "cid-codec" Text Obeyed, "format" | "f" Text Obeyed, "mhlen" Integer Obeyed, "mhtype" Text Obeyed,
            "pin" Bool Obeyed, "pin-name" Text Obeyed, "allow-big-block" Bool WithoutEffect,
        ],
        Command::BlockRm => options!["force" | "f" Bool Obeyed, "quiet" | "q" Bool Obeyed],
        Command::Cat => options![
            "length" | "l" Integer Obeyed, "offset" | "o" Integer Obeyed, "progress" | "p" Bool WithoutEffect,
        ],
        Command::DagExport => options!["local-only" Bool Refused, "progress" | "p" Bool WithoutEffect],
        Command::DagGet => options!["output-codec" Text Obeyed],
        Command::DagImport => options![
            "local-only" Bool Obeyed, "pin-roots" Bool Obeyed, "stats" Bool Obeyed,
            "allow-big-block" Bool WithoutEffect, "silent" Bool WithoutEffect,
        ],
        Command::DagPut => options![
            "hash" Text Obeyed, "input-codec" Text Obeyed, "pin" Bool Obeyed, "pin-name" Text Obeyed,
            "store-codec" Text Obeyed, "allow-big-block" Bool WithoutEffect,
        ],
        Command::DagStat => options!["progress" | "p" Bool WithoutEffect],
        // Each change of the mutable files is safe when it returns, so there is nothing to flush.
        Command::FilesCp => {
            options!["force" Bool Obeyed, "parents" | "p" Bool Obeyed, "flush" | "f" Bool WithoutEffect]
        }
        Command::FilesFlush | Command::FilesMv => options!["flush" | "f" Bool WithoutEffect],
        Command::FilesLs => {
            options!["long" | "l" Bool Obeyed, "flush" | "f" Bool WithoutEffect, "U" Bool WithoutEffect]
        }
        // All folders that edits write have the CID version of the root.
        Command::FilesMkdir => options![
            "mode" Integer Obeyed, "mtime" Integer Obeyed, "mtime-nsecs" Integer Obeyed, "parents" | "p" Bool Obeyed,
            "cid-version" | "cid-ver" Integer WithoutEffect, "flush" | "f" Bool WithoutEffect, "hash" Text WithoutEffect,
        ],
        Command::FilesRead => {
            options!["count" | "n" Integer Obeyed, "offset" | "o" Integer Obeyed, "flush" | "f" Bool WithoutEffect]
        }
        Command::FilesRm => {
            options!["force" Bool Obeyed, "recursive" | "r" Bool Obeyed, "flush" | "f" Bool WithoutEffect]
        }
        Command::FilesWrite => options![
            "cid-version" | "cid-ver" Integer Obeyed, "count" | "n" Integer Obeyed, "create" | "e" Bool Obeyed,
            "hash" Text Obeyed, "mode" Integer Obeyed, "mtime" Integer Obeyed, "mtime-nsecs" Integer Obeyed,
            "offset" | "o" Integer Obeyed, "parents" | "p" Bool Obeyed, "raw-leaves" Bool Obeyed,
            "truncate" | "t" Bool Obeyed, "flush" | "f" Bool WithoutEffect,
        ],
        Command::FilesStat => options![
            "with-local" Bool Obeyed, "flush" | "f" Bool WithoutEffect, "format" Text WithoutEffect,
            "hash" Bool WithoutEffect, "size" Bool WithoutEffect,
        ],
        Command::Get => options![
            "archive" | "a" Bool Obeyed, "compress" | "C" Bool Obeyed, "compression-level" | "l" Integer Obeyed,
            "output" | "o" Text WithoutEffect, "progress" | "p" Bool WithoutEffect,
        ],
        Command::Id => options!["peerid-base" Text Obeyed, "format" | "f" Text WithoutEffect],
        Command::KeyGen => {
            options!["ipns-base" Text Obeyed, "type" | "t" Text Obeyed, "size" | "s" Integer WithoutEffect]
        }
        // The format of a key is recognised by its content.
        Command::KeyImport => options![
            "ipns-base" Text Obeyed, "allow-any-key-type" Bool WithoutEffect, "format" | "f" Text WithoutEffect,
        ],
        Command::KeyRename => options!["force" | "f" Bool Obeyed, "ipns-base" Text Obeyed],
        Command::KeyList | Command::KeyRm => options!["ipns-base" Text Obeyed, "l" Bool WithoutEffect],
        // The cluster renews its records for as long as the name exists, and they always have both signatures.
        Command::NamePublish => options![
            "ipns-base" Text Obeyed, "key" | "k" Text Obeyed, "ttl" Text Obeyed, "sequence" Integer Refused,
            "allow-delegated" Bool WithoutEffect, "allow-offline" Bool WithoutEffect, "lifetime" | "t" Text WithoutEffect,
            "quieter" | "Q" Bool WithoutEffect, "resolve" Bool Obeyed, "v1compat" Bool WithoutEffect,
        ],
        Command::NameResolve => options![
            "recursive" | "r" Bool Obeyed, "dht-record-count" | "dhtrc" Integer WithoutEffect,
            "dht-timeout" | "dhtt" Text WithoutEffect, "nocache" | "n" Bool WithoutEffect, "stream" | "s" Bool WithoutEffect,
        ],
        Command::Ls => options![
            "resolve-type" Bool Obeyed, "size" Bool Obeyed, "stream" | "s" Bool Obeyed,
            "headers" | "v" Bool WithoutEffect, "human" | "H" Bool WithoutEffect, "long" | "l" Bool WithoutEffect,
            "sort-size" | "S" Bool WithoutEffect,
        ],
        Command::PinAdd => {
            options!["name" | "n" Text Obeyed, "recursive" | "r" Bool Obeyed, "progress" Bool Obeyed]
        }
        Command::PinLs => options![
            "name" | "n" Text Obeyed, "names" Bool Obeyed, "stream" | "s" Bool Obeyed, "type" | "t" Text Obeyed,
            "quiet" | "q" Bool WithoutEffect,
        ],
        Command::PinRm => options!["recursive" | "r" Bool Obeyed],
        Command::PinUpdate => options!["unpin" Bool Obeyed],
        Command::PinVerify => options!["verbose" Bool Obeyed, "quiet" | "q" Bool Obeyed],
        Command::ProvideOnce => options!["recursive" | "r" Bool Obeyed],
        Command::Refs => options![
            "edges" | "e" Bool Obeyed, "format" Text Obeyed, "max-depth" Integer Obeyed, "recursive" | "r" Bool Obeyed,
            "unique" | "u" Bool Obeyed,
        ],
        Command::RepoGc => {
            options!["silent" Bool Obeyed, "stream-errors" Bool Obeyed, "quiet" | "q" Bool WithoutEffect]
        }
        Command::RepoStat => options!["size-only" | "s" Bool Obeyed, "human" | "H" Bool WithoutEffect],
        Command::RepoVersion => options!["quiet" | "q" Bool WithoutEffect],
        Command::Resolve => options![
            "dht-record-count" | "dhtrc" Integer WithoutEffect, "dht-timeout" | "dhtt" Text WithoutEffect,
            "recursive" | "r" Bool Obeyed,
        ],
        Command::RoutingFindprovs => options!["num-providers" | "n" Integer Obeyed, "verbose" | "v" Bool WithoutEffect],
        Command::RoutingProvide => options!["recursive" | "r" Bool Obeyed, "verbose" | "v" Bool WithoutEffect],
        Command::StatsBw => options![
            "peer" | "p" Text Refused, "poll" Bool Refused, "proto" | "t" Text Refused,
            "interval" | "i" Text WithoutEffect,
        ],
        Command::SwarmConnect => &[],
        Command::SwarmPeers => options![
            "direction" Bool Obeyed, "latency" Bool Obeyed, "verbose" | "v" Bool Obeyed,
            "identify" Bool Obeyed, "streams" Bool Refused,
        ],
        Command::Version => options![
            "all" Bool WithoutEffect, "commit" Bool WithoutEffect, "number" | "n" Bool WithoutEffect,
            "repo" Bool WithoutEffect,
        ],
    }
}

fn definition(command: Command, name: &str) -> Option<&'static Definition> {
    of_command(command).iter().chain(GLOBAL).chain(PROVIDING).find(|definition| definition.names.contains(&name))
}

/// Returns the query with Kubo's options under their long names, Booleans as `true` or `false`, and decimal integers.
/// Other parameters stay as they are: they may be options of the cluster, and Kubo ignores unknown ones too.
pub fn normalize(command: Command, query: &Query<'_>) -> Result<Query<'static>> {
    let mut options = BTreeMap::new();
    let mut others = Vec::new();
    for (spelling, text) in query.pairs() {
        let Some(Definition { names, kind, handling }) = definition(command, spelling) else {
            others.push((spelling.to_owned(), text.to_owned()));
            continue;
        };
        let name = names[0];
        let invalid =
            |what: &str| Error::invalid(format!("parameter {name} invalid: {:?} is not {what}", shorten(text)));
        let value = match (kind, text) {
            (Bool, "") => "true".to_owned(),
            (Bool, _) => parse_bool(&text.to_ascii_lowercase()).ok_or_else(|| invalid("true or false"))?.to_string(),
            (Integer, "") => continue,
            (Integer, _) => parse_integer(text).ok_or_else(|| invalid("an integer"))?.to_string(),
            (Text | Texts, _) => text.to_owned(),
        };
        match handling {
            Obeyed => {
                let earlier = options.insert(name, value.clone());
                if earlier.is_some_and(|earlier| earlier != value) {
                    return Err(Error::invalid(format!("parameter {name} is given with two values")));
                }
            }
            Refused => {
                let is_off = value.is_empty() || (*kind == Bool && value == "false");
                if !is_off {
                    return Err(Error::invalid(format!("parameter {name}: not supported by the cluster")));
                }
            }
            WithoutEffect => {}
        }
    }
    Ok(Query::of_pairs(options.into_iter().map(|(name, value)| (name.to_owned(), value)).chain(others)))
}

/// Parses an integer like Go, in which `0644` is octal and `0x10` is hexadecimal.
fn parse_integer(text: &str) -> Option<i64> {
    let (sign, digits) = match text.strip_prefix('-') {
        Some(digits) => (-1, digits),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    let digits = digits.to_ascii_lowercase();
    let prefixes = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8), ("", 10)];
    let mut forms = prefixes.iter().filter_map(|(prefix, radix)| Some((digits.strip_prefix(prefix)?, *radix)));
    let (digits, radix) = forms.find(|(digits, _)| !digits.is_empty())?;
    let magnitude = u64::from_str_radix(digits, radix).ok()?;
    i64::try_from(sign * i128::from(magnitude)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::proxy::calls::CALLS;
    use crate::tests::daemon;

    fn normalized(command: Command, query: &str) -> Result<String> {
        let query = normalize(command, &Query::parse(Some(query)))?;
        Ok(query.pairs().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join("&"))
    }

    #[test]
    fn options_are_read_as_kubo_reads_them() {
        let query = "n&w=tRuE&pin=0&nocopy=False&q=1&mode=0644&mtime=-0x10&cid-version=0&replication=2&only-hash=t";
        let expected =
            "cid-version=0&mode=420&mtime=-16&only-hash=true&pin=false&wrap-with-directory=true&replication=2";
        assert_eq!(normalized(Command::Add, query).unwrap(), expected);
        assert_eq!(normalized(Command::PinAdd, "arg=a&n=b&arg=c").unwrap(), "name=b&arg=a&arg=c");
        for query in ["nocopy", "inline=True", "n=true&only-hash=false", "pin=yes", "mode=09"] {
            assert!(normalized(Command::Add, query).is_err(), "{query}");
        }
    }

    /// A new option of Kubo must be examined before the proxy may ignore it.
    #[test]
    fn every_option_of_kubo_is_obeyed_or_refused_or_has_no_effect() {
        if !daemon::is_here() {
            return;
        }
        let listed = std::process::Command::new("ipfs").args(["commands", "--flags"]).output().unwrap().stdout;
        let (mut known, mut unknown) = (0, Vec::new());
        for spelling in String::from_utf8(listed).unwrap().lines().flat_map(|line| line.split(" / ")) {
            let Some((command, option)) = spelling.trim_start_matches("ipfs ").split_once(" -") else { continue };
            let Some(entry) = CALLS.iter().find(|entry| entry.name == command.replace(' ', "/")) else { continue };
            match definition(entry.command, option.trim_start_matches('-')) {
                Some(_) => known += 1,
                None => unknown.push(spelling.to_owned()),
            }
        }
        assert!(known > 100 && unknown.is_empty(), "{known} {unknown:?}");
    }
}
