//! Creates `service.json` for `ctl init`, and changes single keys in it. For the cluster secret, see `secret`.

use std::path::Path;

use serde_json::{Map, Value};

use super::keys::{KEYS, Key, Use};
use super::load::FILE_NAME;
use super::tree::insert;
use super::values::typed;
use super::{File, Origin};
use crate::{Error, Result, files};

/// Configuration keys, each with the value to write instead of its default.
pub type Overrides = Vec<(&'static str, Value)>;

/// Returns the keys that `init` writes, with their defaults.
pub fn defaults() -> Value {
    let mut tree = Value::Object(Map::new());
    for key in KEYS.iter().filter(|key| key.usage == Use::Shown) {
        let value = serde_json::from_str(key.default).unwrap_or(Value::Null);
        insert(&mut tree, key.path, value);
    }
    tree
}

/// Writes a new configuration. Overwrites an existing configuration, so the caller must ask the user first.
pub fn write_new(folder: &Path, overrides: Overrides) -> Result<()> {
    write(folder, defaults(), overrides)
}

/// Changes some keys of an existing configuration.
pub fn update(folder: &Path, overrides: Overrides) -> Result<()> {
    let path = folder.join(FILE_NAME);
    let unreadable = |error: &dyn std::fmt::Display| Error::invalid(format!("read {}: {error}", path.display()));
    let text = crate::text::read_to_string(&path).map_err(|error| unreadable(&error))?;
    write(folder, serde_json::from_str(&text).map_err(|error| unreadable(&error))?, overrides)
}

/// Keeps other programs from overwriting a change, until the result is dropped.
pub fn lock(folder: &Path) -> Result<std::fs::File> {
    let lock = std::fs::File::open(folder).map_err(|error| Error::invalid(format!("{}: {error}", folder.display())))?;
    match lock.try_lock() {
        Err(std::fs::TryLockError::WouldBlock) => Err(Error::unavailable("another command is changing it; try again")),
        // Some network file systems cannot lock a folder.
        Ok(()) | Err(std::fs::TryLockError::Error(_)) => Ok(lock),
    }
}

/// Fails if a new value in `service.json` would have no effect.
pub fn check_changeable(file: &File, key: &str) -> Result<()> {
    if let Origin::Variable(variable) = file.origin(key)
        && std::env::var_os(variable).is_some()
    {
        return Err(Error::invalid(format!("the variable {variable} overrides {FILE_NAME}; change or unset it")));
    }
    if key != "source" && !file.string("source")?.is_empty() {
        return Err(Error::invalid("this peer reads its configuration from the URL in `source`; change it there"));
    }
    Ok(())
}

fn write(folder: &Path, mut tree: Value, overrides: Overrides) -> Result<()> {
    for (path, value) in overrides {
        let key = Key::find(path).ok_or_else(|| Error::internal(format!("{path}: no such key")))?;
        insert(&mut tree, path, typed(key, value)?);
    }
    let text = serde_json::to_string_pretty(&tree).map_err(|error| Error::internal(error.to_string()))?;
    let path = folder.join(FILE_NAME);
    files::replace_keeping_access(&path, format!("{text}\n").as_bytes())
        .map_err(|error| Error::internal(format!("write {}: {error}", path.display())))
}
