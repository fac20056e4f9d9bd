//! The settings with which a peer was started. Its variables are invisible to commands in another shell, so the gateway
//! records the result in `gateway/settings.json`. Secrets are hidden.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::keys::{Key, Use};
use super::{File, Origin, RELOADED, displayed_value};
use crate::files::{PRIVATE, read_small, write_atomically};
use crate::{Error, Result};

const MAX_FILE_BYTES: u64 = 4 * 1024 * 1024;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Setting {
    pub value: Value,
    /// `default`, `service.json`, or the name of a variable.
    pub origin: String,
}

impl Setting {
    pub fn of(file: &File, key: &Key) -> Result<Setting> {
        let origin = match file.origin(key.path) {
            Origin::Default => "default",
            Origin::File => super::FILE_NAME,
            Origin::Variable(name) => name,
        };
        Ok(Setting { value: displayed_value(file, key)?, origin: origin.to_owned() })
    }

    pub fn variable(&self) -> Option<&str> {
        self.origin.starts_with("CLUSTER_").then_some(&self.origin)
    }
}

fn path(folder: &Path) -> PathBuf {
    folder.join("gateway").join("settings.json")
}

/// The settings of the last start, by key. Empty if they are unknown.
pub fn load(folder: &Path) -> BTreeMap<String, Setting> {
    let bytes = read_small(&path(folder), MAX_FILE_BYTES).ok().flatten();
    bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

pub fn record_start(file: &File) -> Result<()> {
    record(file, BTreeMap::new(), |key| matches!(key.usage, Use::Shown | Use::Hidden))
}

/// Updates the settings that take effect without a restart.
pub fn record_reload(file: &File) -> Result<()> {
    record(file, load(file.folder()), |key| RELOADED.contains(&key.path))
}

fn record(file: &File, mut settings: BTreeMap<String, Setting>, is_new: impl Fn(&Key) -> bool) -> Result<()> {
    // Recording a key does not count as using it.
    let file = File { used: Arc::default(), ..file.clone() };
    for key in Key::all().filter(|key| is_new(key)) {
        settings.insert(key.path.to_owned(), Setting::of(&file, key)?);
    }
    let path = path(file.folder());
    let failed = |error: std::io::Error| Error::internal(format!("write {}: {error}", path.display()));
    let bytes = serde_json::to_vec(&settings).map_err(|error| failed(error.into()))?;
    write_atomically(&path, &bytes, PRIVATE).map_err(failed)
}
