//! Runs the commands of `ipfs-cluster-ctl`.

use std::ffi::OsString;

use pinfold_common::Code;
use pinfold_common::ids::{Cid, parse_cid, parse_peer_id};
use pinfold_common::model::pin::PinType;
use pinfold_common::model::status::Filter;
use pinfold_proto::api::{StatusAllRequest, StatusRequest};

use super::definition::{Action, CTL};
use super::flags::{Given, Position, parse};
use super::{add, pins, words};
use crate::cli::{DEFAULT_HOST, Encoding, Format, Global};
use crate::client::{Client, Failure, Outcome};
use crate::commands::{exit_code, health, id, ipfs, peers, pin, recover, version};
use crate::named::PinArg;
use crate::output::Stdout;
use crate::output::{self, Style};

/// Exit code for unknown commands.
const NO_SUCH_COMMAND: u8 = 3;
const CREDENTIALS: &str = "CLUSTER_CREDENTIALS";

/// Runs the program and returns its exit code.
pub async fn run(arguments: &[OsString]) -> u8 {
    output::set_style(Style::Original);
    let flags = match parse(CTL.flags, &words(arguments), Position::Before) {
        Ok(flags) => flags,
        Err(error) => return misuse(&error, &CTL.help()),
    };
    let global = match settings(&flags) {
        Ok(global) => global,
        Err(failure) => return output::report(Encoding::Text, Stdout::Results, &failure),
    };
    let result = match find(&flags) {
        Found::Help(text) => return print(&text),
        Found::Version => return print(&format!("{} version {}\n", CTL.name, pinfold_common::VERSION)),
        Found::Nothing(name) => {
            output::note(format_args!("No help topic for '{name}'"));
            return NO_SUCH_COMMAND;
        }
        Found::Command(command, rest) => match parse(command.flags, rest, Position::Anywhere) {
            Ok(given) => dispatch(command.action, &given, &global).await,
            Err(error) => return misuse(&error, &CTL.command_help(command)),
        },
    };
    exit_code(&global, Stdout::Results, result).await
}

fn print(text: &str) -> u8 {
    output::print(text).map_or(1, |()| 0)
}

fn misuse(error: &str, help: &str) -> u8 {
    let _ = output::print(&format!("Incorrect Usage: {error}\n\n{help}"));
    1
}

enum Found<'a> {
    Command(&'static super::help::Command<Action>, &'a [String]),
    Help(String),
    Version,
    Nothing(&'a str),
}

/// Finds the command whose name follows the global flags.
fn find(global: &Given) -> Found<'_> {
    let is_help = |word: &str| ["help", "h", "--help", "-help", "-h"].contains(&word);
    if global.is_on("help") {
        return Found::Help(CTL.help());
    }
    if global.is_on("version") {
        return Found::Version;
    }
    let words = global.arguments.as_slice();
    let (first, rest) = match words {
        [] => return Found::Help(CTL.help()),
        [first, rest @ ..] if is_help(first) => {
            let topic: Vec<String> = rest.iter().filter(|word| !is_help(word)).cloned().collect();
            let Some(topic) = topic.first() else { return Found::Help(CTL.help()) };
            return match (group_of(topic), command(topic)) {
                (Some(group), _) => Found::Help(CTL.group_help(group)),
                (None, Some(command)) => Found::Help(CTL.command_help(command)),
                (None, None) => Found::Nothing(rest.first().map_or("", String::as_str)),
            };
        }
        [first, rest @ ..] => (first.as_str(), rest),
    };
    let (name, rest) = match (group_of(first), rest) {
        (None, rest) => (first.to_owned(), rest),
        (Some(group), []) => return Found::Help(CTL.group_help(group)),
        (Some(group), [second, topic, ..]) if ["help", "h"].contains(&second.as_str()) => {
            let found = command(&format!("{group} {topic}"));
            return found.map_or(Found::Nothing(topic), |found| Found::Help(CTL.command_help(found)));
        }
        (Some(group), [second, ..]) if is_help(second) => return Found::Help(CTL.group_help(group)),
        (Some(group), [second, rest @ ..]) => (format!("{group} {second}"), rest),
    };
    match command(&name) {
        Some(command) if rest.iter().any(|word| ["--help", "-help", "-h"].contains(&word.as_str())) => {
            Found::Help(CTL.command_help(command))
        }
        Some(command) => Found::Command(command, rest),
        None => Found::Nothing(words.get(usize::from(name.contains(' '))).map_or("", String::as_str)),
    }
}

fn group_of(name: &str) -> Option<&'static str> {
    CTL.groups.iter().map(|(group, _)| *group).find(|group| *group == name)
}

fn command(name: &str) -> Option<&'static super::help::Command<Action>> {
    CTL.commands.iter().find(|command| command.name == name)
}

/// Converts the global flags.
fn settings(flags: &Given) -> Outcome<Global> {
    let format = match flags.text("encoding") {
        None | Some("text") => Format::Text,
        Some("json") => Format::Json,
        Some(_) => return Err(Failure::local("", "unsupported encoding")),
    };
    let basic_auth = flags.text("basic-auth").map(str::to_owned).or_else(|| std::env::var(CREDENTIALS).ok());
    // If the password is missing, use an empty one instead of asking for it, because scripts cannot answer.
    let basic_auth = basic_auth.filter(|pair| !pair.is_empty());
    let basic_auth = basic_auth.map(|pair| if pair.contains(':') { pair } else { format!("{pair}:") });
    let https = flags.is_on("https") || basic_auth.is_some() && !flags.is_on("force-http");
    if https && !flags.is_on("https") {
        output::note("using HTTPS, because there are credentials; --force-http disables it");
    }
    Ok(Global {
        host: flags.text("host").unwrap_or(DEFAULT_HOST).split(',').map(|host| host.trim().to_owned()).collect(),
        format: Some(format),
        timeout: flags.integer("timeout").and_then(|seconds| u64::try_from(seconds).ok()).unwrap_or(0),
        basic_auth,
        token: None,
        https,
        ca_cert: None,
        no_check_certificate: https && flags.is_on("no-check-certificate"),
        config: None,
        given: crate::cli::Given::default(),
    })
}

async fn dispatch(action: Action, given: &Given, global: &Global) -> Outcome {
    let encoding = global.encoding();
    let connect = || global.connect();
    let local = given.is_on("local");
    match action {
        Action::Id => id::run(&connect().await?, encoding).await,
        Action::PeersLs => peers::ls::run(&connect().await?, encoding).await,
        Action::PeersRm => {
            let peer = parse_peer_id(given.argument(0)).map_err(|error| Failure::local("parsing peer ID", error))?;
            // Like the original command, print nothing to standard output.
            let removed =
                peers::rm::run(&connect().await?, Encoding::Text, &peer, peers::rm::Mode::AfterDraining).await;
            match removed {
                Err(Failure::Api(error)) if error.code == Code::NotFound => Ok(()),
                removed => removed,
            }
        }
        Action::Add => {
            let arguments = add::arguments(given)?;
            add::run(&connect().await?, encoding, arguments, add::Output::of(given)).await
        }
        Action::PinAdd => {
            let request = pins::add_request(given)?;
            pins::submit(&connect().await?, encoding, given, request).await
        }
        Action::PinUpdate => {
            let request = pins::update_request(given)?;
            pins::submit(&connect().await?, encoding, given, request).await
        }
        Action::PinRm => pins::remove(&connect().await?, encoding, given).await,
        Action::PinLs => {
            let cid = cids(given)?.into_iter().next().map(PinArg::Cid);
            // As in `ipfs-cluster-ctl`, an unknown type selects all pins.
            let filter = given.text("filter").filter(|text| PinType::parse_filter(text).is_ok()).unwrap_or("all");
            let arguments = pin::ls::PinLs {
                removed: false,
                cid,
                filter: vec![pin::filter::FilterArg::Keywords(filter.to_owned())],
                conditions: pin::conditions::Conditions::default(),
                sort: Default::default(),
            };
            pin::ls::run(&connect().await?, encoding, arguments).await
        }
        Action::Status => {
            let cids = cids(given)?;
            // As in `ipfs-cluster-ctl`, the filter has no effect if there are CIDs.
            let names = given.text("filter").filter(|_| cids.is_empty()).unwrap_or_default();
            let invalid = |_| Failure::local("parsing filter flag", "invalid filter name");
            let filter = Filter::parse(names).map_err(invalid)?;
            status(&connect().await?, encoding, &cids, filter, local).await
        }
        Action::Recover => {
            let cid = cids(given)?.into_iter().next().map(PinArg::Cid);
            recover::run(&connect().await?, encoding, recover::Recover { cid, local }).await
        }
        Action::Version => version::run(&connect().await?, encoding).await,
        Action::HealthGraph => {
            let file = given.text("file").filter(|path| !path.is_empty()).map(Into::into);
            let arguments = health::graph::HealthGraph { file, all_ipfs_peers: given.is_on("all-ipfs-peers") };
            health::graph::run(&connect().await?, arguments).await
        }
        Action::HealthMetrics => {
            let name = given.arguments.first().cloned();
            health::metrics::run(&connect().await?, encoding, name).await
        }
        Action::HealthAlerts => health::alerts::run(&connect().await?, encoding).await,
        Action::HealthBandwidth => match encoding {
            Encoding::Json => output::print_json(&None::<()>),
            Encoding::Text => Ok(()),
        },
        Action::IpfsGc => match ipfs::gc::run(&connect().await?, encoding, ipfs::gc::IpfsGc { local }).await {
            // The output lists the errors of single nodes. They do not change the exit code.
            Err(Failure::Exit(_)) => Ok(()),
            result => result,
        },
        Action::Commands => output::print(&all_commands()),
    }
}

fn all_commands() -> String {
    let mut lines: Vec<String> = Vec::new();
    for command in CTL.commands {
        if let Some((group, _)) = command.name.split_once(' ') {
            let parent = format!("{} {group}\n", CTL.name);
            if !lines.contains(&parent) {
                lines.push(parent);
            }
        }
        lines.push(format!("{} {}\n", CTL.name, command.name));
    }
    lines.push(format!("{} help\n", CTL.name));
    lines.concat()
}

fn cids(given: &Given) -> Outcome<Vec<Cid>> {
    let parsed = given.arguments.iter().map(|text| parse_cid(text));
    parsed.collect::<Result<_, _>>().map_err(|error| Failure::local("parsing cid", error))
}

/// Unlike `ctl status`, asks only the peers that should have the pin, and does not mention unpin operations that need
/// approval.
async fn status(client: &Client, encoding: Encoding, cids: &[Cid], filter: Filter, local: bool) -> Outcome {
    if let [cid] = cids {
        let request = StatusRequest { cid: cid.to_bytes(), local, former_holders: false };
        return output::print_status(encoding, &client.pins().status(request).await?.into_inner());
    }
    let cids = cids.iter().map(Cid::to_bytes).collect();
    let request = StatusAllRequest { filter: filter.0, local, cids, ..StatusAllRequest::default() };
    let mut stream = client.pins().status_all(request).await?.into_inner();
    while let Some(chunk) = stream.message().await? {
        chunk.items.iter().try_for_each(|item| output::print_status(encoding, item))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words_of(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    fn describe(text: &str) -> String {
        match find(&parse(CTL.flags, &words_of(text), Position::Before).unwrap()) {
            Found::Command(command, rest) => format!("{:?} {}", command.action, rest.join(" ")),
            Found::Help(text) => text.lines().nth(1).unwrap().trim().split(" - ").next().unwrap().to_owned(),
            Found::Version => "version".to_owned(),
            Found::Nothing(name) => format!("no {name}"),
        }
    }

    #[test]
    fn commands_and_help_are_found_as_in_ipfs_cluster_ctl() {
        for (text, expected) in [
            ("", "ipfs-cluster-ctl"),
            ("help", "ipfs-cluster-ctl"),
            ("h", "ipfs-cluster-ctl"),
            ("--help", "ipfs-cluster-ctl"),
            ("-h", "ipfs-cluster-ctl"),
            ("-v", "version"),
            ("--version", "version"),
            ("--enc=json --help", "ipfs-cluster-ctl"),
            ("help pin", "ipfs-cluster-ctl pin"),
            ("pin", "ipfs-cluster-ctl pin"),
            ("pin --help", "ipfs-cluster-ctl pin"),
            ("pin add --help", "ipfs-cluster-ctl pin add"),
            ("pin help", "ipfs-cluster-ctl pin"),
            ("pin help add", "ipfs-cluster-ctl pin add"),
            ("pin help nope", "no nope"),
            ("--enc=json pin add -w Qm1", "PinAdd -w Qm1"),
            ("-l /ip4/127.0.0.1/tcp/1 status Qm1 Qm2", "Status Qm1 Qm2"),
            ("nope", "no nope"),
            ("pin nope", "no nope"),
        ] {
            assert_eq!(describe(text), expected, "{text}");
        }
        assert!(all_commands().starts_with("ipfs-cluster-ctl id\nipfs-cluster-ctl peers\nipfs-cluster-ctl peers ls\n"));
    }

    #[test]
    fn credentials_imply_https_unless_http_is_forced() {
        let settings = |text: &str| settings(&parse(CTL.flags, &words_of(text), Position::Before).unwrap()).unwrap();
        let secure = settings("--basic-auth ann --no-check-certificate id");
        assert_eq!((secure.https, secure.no_check_certificate), (true, true));
        assert_eq!(secure.basic_auth.as_deref(), Some("ann:"));
        assert!(!settings("--basic-auth ann:pw -f id").uses_tls());
        assert!(!settings("--no-check-certificate id").uses_tls());
    }
}
