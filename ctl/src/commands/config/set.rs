//! The commands `ctl config get` and `ctl config set`.

use std::io::Read as _;
use std::path::Path;

use pinfold_common::config::keys::{Key, Kind, SECTION_ALIASES, Use, environment_name};
use pinfold_common::config::{self, FILE_NAME, File, Origin, Overrides, closest_name, displayed_value, from_text};
use pinfold_common::{Error, zone};
use serde_json::{Value, json};

use super::{PEER_OF_UP, args, check, folder};
use crate::cli::{Encoding, Global};
use crate::client::{Failure, Outcome};
use crate::local::Programs;
use crate::{data_folder, output};

/// Stands for the tag that holds the zone of the peer.
const ZONE: &str = "zone";
/// Stands for both [`FACTORS`], which often cannot be changed one after the other.
const REPLICATION: &str = "replication";
const FACTORS: [&str; 2] = ["cluster.replication_factor_min", "cluster.replication_factor_max"];
const DATA_FOLDER: &str = "ipfs.embedded.folder";
/// Maximum length of a value on standard input.
const MAX_VALUE_BYTES: u64 = 64 * 1024;

pub fn get(global: &Global, name: &str) -> Outcome {
    let failed = |error: Error| Failure::local(format!("reading {name}"), error);
    let (file, problems) = load(global).map_err(failed)?;
    let value = if name == ZONE {
        json!(zone::configured(&file).map_err(failed)?.unwrap_or_default())
    } else if name == REPLICATION {
        let [min, max] = FACTORS.map(|key| file.int(key).map_err(failed));
        let (min, max) = (min?, max?);
        if min == max { json!(min) } else { json!(format!("{min} to {max}")) }
    } else {
        let key = key_named(name).map_err(failed)?;
        if let Some(problem) = problems.into_iter().find(|problem| problem.message.contains(key.path)) {
            return Err(failed(problem));
        }
        displayed_value(&file, key).map_err(failed)?
    };
    match (global.encoding(), &value) {
        (Encoding::Json, _) => output::print_json(&value),
        (Encoding::Text, Value::String(text)) => output::print(&format!("{text}\n")),
        (Encoding::Text, _) => output::print(&format!("{value}\n")),
    }
}

pub async fn set(global: &Global, name: &str, text: &str) -> Outcome {
    let failed = |error: Error| Failure::local(format!("setting {name}"), error);
    let folder = folder(global)?;
    let text = if text == "-" { read_value().map_err(failed)? } else { text.to_owned() };
    // `load` explains a missing folder.
    let _lock = folder.exists().then(|| lock(&folder)).transpose().map_err(failed)?;
    let (file, _) = load(global).map_err(failed)?;
    let changes = changes(&file, name, &text).map_err(failed)?;
    if !changes.is_empty() {
        check_with_services(&folder, &changes).await.map_err(failed)?;
        config::update(&folder, changes.clone()).map_err(failed)?;
    }

    let keys: Vec<&str> = changes.iter().map(|(key, _)| *key).collect();
    let needs_restart = keys.iter().any(|key| !config::is_reloaded(key));
    if global.encoding() == Encoding::Json {
        return output::print_json(&json!({"changed": keys, "restart": needs_restart}));
    }
    let effect = match (keys.is_empty(), needs_restart) {
        (true, _) => "has this value already.",
        (false, true) => "is saved. Restart the peer to apply it.",
        (false, false) => "is saved. No restart is needed: send SIGHUP to the peer to apply it.",
    };
    output::print(&format!("{name} {effect}\n"))?;
    if keys.iter().any(|key| config::is_for_all_peers(key)) {
        output::note("Set the same value on every peer.");
    }
    if keys.contains(&DATA_FOLDER) {
        output::note("This moves no content. Stop the peer, and move the old folder there before you start it.");
    }
    Ok(())
}

fn load(global: &Global) -> Result<(File, Vec<Error>), Error> {
    let args = args(global);
    if global.config.is_none() && !args.folder()?.join(FILE_NAME).exists() && Path::new(PEER_OF_UP).exists() {
        return Err(Error::invalid(format!(
            "`ctl up` writes the settings of its peers at each start. Change them with `CLUSTER_…` variables, and \
             read them with `ctl --config {PEER_OF_UP} config get`"
        )));
    }
    File::load_valid_part(&args)
}

/// Keeps another `ctl config set` from overwriting this change.
fn lock(folder: &Path) -> Result<std::fs::File, Error> {
    let lock = std::fs::File::open(folder).map_err(|error| Error::invalid(format!("{}: {error}", folder.display())))?;
    match lock.try_lock() {
        Err(std::fs::TryLockError::WouldBlock) => Err(Error::unavailable("another command is changing it; try again")),
        // Some network file systems cannot lock a folder.
        Ok(()) | Err(std::fs::TryLockError::Error(_)) => Ok(lock),
    }
}

/// The keys that get a new value.
fn changes(file: &File, name: &str, text: &str) -> Result<Overrides, Error> {
    let setting = |name: &str| key_named(name).and_then(|key| Ok((key.path, parse(key, text)?)));
    let settings = match name {
        ZONE => vec![zone::setting(file, text)?],
        REPLICATION => FACTORS.into_iter().map(setting).collect::<Result<_, _>>()?,
        _ => vec![setting(name)?],
    };
    let mut changes = Overrides::new();
    for (key, value) in settings {
        check_changeable(file, key)?;
        if file.origin(key) == Origin::File && file.value(key)? == value {
            continue;
        }
        if key == DATA_FOLDER {
            data_folder::check(&file.folder().join(text))?;
        }
        changes.push((key, value));
    }
    Ok(changes)
}

/// Returns the key with this name. For an old name, returns the current key.
fn key_named(name: &str) -> Result<&'static Key, Error> {
    let renamed = SECTION_ALIASES.iter().find_map(|(old, new)| Some(format!("{new}{}", name.strip_prefix(old)?)));
    let Some(key) = Key::find(renamed.as_deref().unwrap_or(name)) else {
        return Err(Error::invalid(match closest_name(name) {
            Some(known) if known == name => format!("this is a section; `ctl config show {name}` lists its keys"),
            Some(known) => format!("no such key; did you mean {known}?"),
            None => "no such key; `ctl config show` lists all keys".to_owned(),
        }));
    };
    match key.usage {
        Use::Alias(current) => key_named(current),
        Use::Ignored => Err(Error::invalid(format!("this key has no effect. {}", key.description()))),
        Use::Shown | Use::Hidden => Ok(key),
    }
}

fn read_value() -> Result<String, Error> {
    let mut text = String::new();
    let mut input = pinfold_common::text::Reader::new(std::io::stdin().lock().take(MAX_VALUE_BYTES + 1));
    input.read_to_string(&mut text).map_err(|error| Error::invalid(format!("read standard input: {error}")))?;
    if text.len() as u64 > MAX_VALUE_BYTES {
        return Err(Error::invalid(format!("a value has at most {MAX_VALUE_BYTES} bytes")));
    }
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

/// Lists and maps are JSON, or have the short form of the environment variables. Text stays text.
fn parse(key: &Key, text: &str) -> Result<Value, Error> {
    let is_collection = matches!(key.kind, Kind::Texts | Kind::Multiaddrs | Kind::Map);
    if !is_collection || !text.trim_start().starts_with(['[', '{']) {
        return from_text(key, text);
    }
    let value = serde_json::from_str(text).map_err(|error| Error::invalid(format!("not valid JSON: {error}")))?;
    File::defaults().try_with(key.path, value)?.value(key.path)
}

/// Fails if a new value in service.json would have no effect, or would cut the peer off.
fn check_changeable(file: &File, key: &str) -> Result<(), Error> {
    if let Origin::Variable(variable) = file.origin(key) {
        return Err(Error::invalid(format!("the variable {variable} overrides {FILE_NAME}; change or unset it")));
    }
    if key != "source" && !file.string("source")?.is_empty() {
        return Err(Error::invalid("this peer reads its configuration from the URL in `source`; change it there"));
    }
    if key == "cluster.secret" && file.secret().is_ok() {
        return Err(Error::invalid("the other peers would refuse this one; use `ctl secret rotate`"));
    }
    Ok(())
}

/// Fails if a service finds a new problem. The services get the values as variables, so the file never has a wrong one.
async fn check_with_services(folder: &Path, changes: &Overrides) -> Result<(), Error> {
    let programs = Programs::find();
    let failed = |error| Error::internal(format!("check the value: {error}"));
    let variables: Vec<_> = changes.iter().map(|(key, value)| (environment_name(key), as_variable(value))).collect();
    let known = check::problems(&programs, folder).await.map_err(failed)?;
    let mut found = check::problems_with(&programs, folder, &variables).await.map_err(failed)?;
    found.retain(|problem| !known.contains(problem));
    if found.is_empty() {
        return Ok(());
    }
    let is_factor = matches!(changes.as_slice(), [(key, _)] if FACTORS.contains(key));
    let hint = if is_factor { " `ctl config set replication <N>` changes both factors." } else { "" };
    Err(Error::invalid(format!("{}\nNothing was changed.{hint}", found.join("\n"))))
}

fn as_variable(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(as_variable).collect::<Vec<_>>().join(","),
        Value::Object(entries) if entries.values().all(Value::is_string) => {
            let pairs = entries.iter().map(|(name, value)| format!("{name}:{}", as_variable(value).replace(',', " ")));
            pairs.collect::<Vec<_>>().join(",")
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Object(_) => value.to_string(),
    }
}
