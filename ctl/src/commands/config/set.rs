//! The commands `ctl config get` and `ctl config set`.

use std::io::Read as _;
use std::path::Path;

use pinfold_common::config::keys::{Key, Kind, Use};
use pinfold_common::config::{self, FILE_NAME, File, Origin, closest_name, displayed_value, from_text};
use pinfold_common::{Error, zone};
use serde_json::{Value, json};

use super::{args, check, folder};
use crate::cli::{Encoding, Global};
use crate::client::{Failure, Outcome};
use crate::local::Programs;
use crate::output;

/// Stands for the tag that holds the zone of the peer.
const ZONE: &str = "zone";
/// Maximum length of a value on standard input.
const MAX_VALUE_BYTES: u64 = 64 * 1024;

pub fn get(global: &Global, name: &str) -> Outcome {
    let failed = |error: Error| Failure::local(format!("reading {name}"), error);
    let (file, problems) = File::load_valid_part(&args(global)).map_err(failed)?;
    let value = if name == ZONE {
        json!(zone::configured(&file).map_err(failed)?.unwrap_or_default())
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
    let (file, _) = File::load_valid_part(&args(global)).map_err(failed)?;
    let text = if text == "-" { read_value().map_err(failed)? } else { text.to_owned() };
    let (key, value) = if name == ZONE {
        let (path, tags) = zone::setting(&file, &text).map_err(failed)?;
        (key_named(path).map_err(failed)?, tags)
    } else {
        let key = key_named(name).map_err(failed)?;
        (key, parse(key, &text).map_err(failed)?)
    };
    check_changeable(&file, key).map_err(failed)?;

    let is_changed = file.origin(key.path) != Origin::File || file.value(key.path).map_err(failed)? != value;
    if is_changed {
        write_checked(&folder, key, value).await.map_err(failed)?;
    }
    let needs_restart = is_changed && !config::is_reloaded(key.path);
    if global.encoding() == Encoding::Json {
        return output::print_json(&json!({"key": key.path, "changed": is_changed, "restart": needs_restart}));
    }
    let effect = match (is_changed, needs_restart) {
        (false, _) => "has this value already.",
        (true, true) => "is saved. Restart the peer to apply it.",
        (true, false) => "is saved. No restart is needed: send SIGHUP to the peer to apply it.",
    };
    output::print(&format!("{name} {effect}\n"))?;
    if is_changed && config::is_for_all_peers(key.path) {
        output::note("Set the same value on every peer.");
    }
    if is_changed && key.path == "ipfs.embedded.folder" {
        output::note("This moves no content. Stop the peer, and move the old folder there before you start it.");
    }
    Ok(())
}

/// Returns the key with this name. For an old name, returns the current key.
fn key_named(name: &str) -> Result<&'static Key, Error> {
    let Some(key) = Key::find(name) else {
        let hint = closest_name(name).map(|known| format!("did you mean {known}? ")).unwrap_or_default();
        return Err(Error::invalid(format!("no such key; {hint}`ctl config show` lists all keys")));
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
fn check_changeable(file: &File, key: &Key) -> Result<(), Error> {
    if let Origin::Variable(variable) = file.origin(key.path) {
        return Err(Error::invalid(format!("the variable {variable} overrides {FILE_NAME}; change or unset it")));
    }
    if key.path != "source" && !file.string("source")?.is_empty() {
        return Err(Error::invalid("this peer reads its configuration from the URL in `source`; change it there"));
    }
    if key.path == "cluster.secret" && file.secret().is_ok() {
        return Err(Error::invalid("the other peers would refuse this one; use `ctl secret rotate`"));
    }
    Ok(())
}

/// Writes the value, and takes it back if the services find a new problem. They check the file in its place, because
/// paths in it are relative to its folder.
async fn write_checked(folder: &Path, key: &'static Key, value: Value) -> Result<(), Error> {
    let path = folder.join(FILE_NAME);
    let programs = Programs::find();
    let problems = || async {
        check::problems(&programs, folder).await.map_err(|error| Error::internal(format!("check the value: {error}")))
    };
    let io_error = |error: std::io::Error| Error::internal(format!("{}: {error}", path.display()));
    let known = problems().await?;
    let before = std::fs::read(&path).map_err(io_error)?;
    config::update(folder, vec![(key.path, value)])?;
    let why = match problems().await {
        Ok(found) => found.into_iter().filter(|problem| !known.contains(problem)).collect::<Vec<_>>().join("\n"),
        Err(error) => error.message,
    };
    if why.is_empty() {
        return Ok(());
    }
    config::replace(folder, &before)?;
    Err(Error::invalid(format!("{why}\nNothing was changed.")))
}
