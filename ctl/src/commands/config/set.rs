//! The command `ctl config set`.

use std::io::Read as _;
use std::path::Path;

use pinfold_common::Error;
use pinfold_common::config::keys::{Key, Kind, environment_name};
use pinfold_common::config::{self, File, Origin, Overrides, from_text};
use pinfold_common::machine::owner::as_owner_of;
use pinfold_common::model::zone;
use serde_json::{Value, json};

use super::{DATA_FOLDER, DISKS, FACTORS, REPLICATION, ZONE, check, folder, key_named, load, warnings};
use crate::cli::{Encoding, Global};
use crate::client::{Failure, Outcome};
use crate::local::Programs;
use crate::{data_folder, output};

/// Maximum length of a value on standard input.
const MAX_VALUE_BYTES: u64 = 64 * 1024;

/// `words` are keys, each followed by its value.
pub async fn run(global: &Global, words: Vec<String>) -> Outcome {
    let (pairs, rest) = words.as_chunks::<2>();
    let names = pairs.iter().map(|[name, _]| name.as_str()).collect::<Vec<_>>().join(", ");
    let failed = |error: Error| Failure::local(format!("setting {names}"), error);
    if let [name] = rest {
        return Err(Failure::local(format!("setting {name}"), "the value is missing"));
    }
    if pairs.iter().filter(|[_, text]| text == "-").count() > 1 {
        return Err(failed(Error::invalid("only one value can come from standard input")));
    }
    let folder = folder(global)?;
    let input = pairs.iter().any(|[_, text]| text == "-").then(read_value).transpose().map_err(failed)?;
    // `load` explains a missing folder.
    let _lock = folder.exists().then(|| config::lock(&folder)).transpose().map_err(failed)?;
    let (mut file, _) = load(global).map_err(failed)?;
    let mut all = Overrides::new();
    for [name, text] in pairs {
        let failed = |error: Error| Failure::local(format!("setting {name}"), error);
        let text = input.as_ref().filter(|_| text == "-").unwrap_or(text);
        for (key, value) in changes(&file, name, text).map_err(failed)? {
            file = file.try_with(key, value.clone()).map_err(failed)?;
            all.retain(|(earlier, _)| *earlier != key);
            all.push((key, value));
        }
    }
    if !all.is_empty() {
        check_with_services(&folder, &all).await.map_err(failed)?;
        config::update(&folder, all.clone()).map_err(failed)?;
    }

    let keys: Vec<&str> = all.iter().map(|(key, _)| *key).collect();
    if keys.contains(&DATA_FOLDER) || keys.contains(&DISKS) {
        as_owner_of(&folder, || data_folder::prevent_founding(&file)).map_err(failed)?;
    }
    let needs_restart = keys.iter().any(|key| !config::is_reloaded(key));
    let named = pairs.iter().filter_map(|[name, _]| key_named(name).ok()).map(|key| key.path);
    let unchanged = named.filter(|key| !keys.contains(key));
    let warnings = warnings::about(&file, &keys.iter().copied().chain(unchanged).collect::<Vec<_>>());
    if global.encoding() == Encoding::Json {
        let mut result = json!({"changed": keys, "restart": needs_restart});
        if !warnings.is_empty() {
            result["warnings"] = json!(warnings);
        }
        return output::print_json(&result);
    }
    let effect = match (keys.is_empty(), needs_restart, pairs.len()) {
        (true, _, 1) => "has this value already.",
        (true, _, _) => "have these values already.",
        (false, true, 1) => "is saved. Restart the peer to apply it.",
        (false, true, _) => "are saved. Restart the peer to apply them.",
        (false, false, 1) => "is saved. No restart is needed: send SIGHUP to the peer to apply it.",
        (false, false, _) => "are saved. No restart is needed: send SIGHUP to the peer to apply them.",
    };
    output::print(&format!("{names} {effect}\n"))?;
    warnings.iter().for_each(|warning| output::note(format_args!("Warning: {warning}")));
    if keys.iter().any(|key| config::is_for_all_peers(key)) {
        output::note("Set the same value on every peer.");
    }
    if keys.contains(&DATA_FOLDER) {
        output::note("This moves no content. Stop the peer, and move the old folder there before you start it.");
    }
    if keys.contains(&DISKS) {
        output::note("This moves no content, and prepares no disk. `ctl disks add` and `ctl disks rm` do both.");
    }
    Ok(())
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
    config::check_changeable(file, key)?;
    if key == "cluster.secret" && file.secret().is_ok() {
        return Err(Error::invalid(
            "the other peers would refuse this one; use `ctl secret rotate`, or `ctl rejoin` after a missed change",
        ));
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
