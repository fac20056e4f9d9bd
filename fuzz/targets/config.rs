//! Loads `service.json` in the same way as each service.

#![no_main]

use std::sync::LazyLock;

use pinfold_common::config::{Args, FILE_NAME, File};
use pinfold_common::security::identity::Identity;
use pinfold_fuzz::fuzz_target;
use serde_json::Value;
use tempfile::TempDir;

static FOLDER: LazyLock<TempDir> = LazyLock::new(|| {
    let folder = TempDir::new().expect("a folder");
    Identity::generate().save(folder.path()).expect("save the identity");
    folder
});

fuzz_target!(|data: &[u8]| {
    // Skip configurations with the key `source`, because they would be downloaded from another machine.
    if serde_json::from_slice::<Value>(data).is_ok_and(|tree| tree.get("source").is_some()) {
        return;
    }
    std::fs::write(FOLDER.path().join(FILE_NAME), data).expect("write the file");
    let arguments = Args { folder: Some(FOLDER.path().to_owned()), ..Args::default() };
    let Ok(file) = File::load(&arguments) else { return };
    // A service may refuse the configuration, but it must not panic.
    let _ = consensus_svc::config::Config::from_file(&file, &[]);
    let _ = monitor_svc::Config::from_file(&file);
    let _ = ipfs_connector::Config::from_file(&file);
    let _ = api_gateway::Config::from_file(&file);
});
