//! Describes the keys of `service.json` by the explanations of `ctl config show`.

use std::collections::BTreeMap;
use std::path::Path;

use pinfold_common::config::FILE_NAME;
use pinfold_common::config::keys::{Key, Use};

use super::Facts;
use crate::compatibility::release::{Release, documents};

pub async fn describe(release: &Release, peer: &Path) -> Facts {
    let show = async |arguments: &[&str]| {
        let all = [&["--config", peer.to_str().unwrap(), "config", "show"], arguments].concat();
        release.prints("ctl", &all).await
    };
    // `ctl` lists only the keys that have an effect. It explains the others if it is asked for them.
    let listed = documents(&show(&["--enc", "json"]).await).remove(0);
    let unlisted = Key::all().filter(|key| matches!(key.usage, Use::Ignored | Use::Alias(_))).map(|key| key.path);
    let keys: Vec<&str> =
        listed.as_array().unwrap().iter().map(|key| key["key"].as_str().unwrap()).chain(unlisted).collect();

    let mut facts = Facts::new();
    let settings = documents(&show(&[&["--enc", "json"], &keys[..]].concat()).await).remove(0);
    let types = types(&show(&keys).await);
    for setting in settings.as_array().unwrap() {
        let key = setting["key"].as_str().unwrap();
        facts.insert(format!("setting {key}"));
        if let Some(kind) = types.get(key) {
            // A size may also be an integer.
            let kind = if kind == "size" { "integer ≥ 0" } else { kind };
            facts.insert(format!("setting {key}: {kind}, variable {}", setting["variable"].as_str().unwrap()));
        }
    }
    facts
}

/// The value of each key for a peer whose `service.json` does not name it.
pub async fn describe_defaults(release: &Release) -> Facts {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join(FILE_NAME), "{}").unwrap();
    let show = ["--config", folder.path().to_str().unwrap(), "--enc", "json", "config", "show"];
    let listed = documents(&release.prints("ctl", &show).await).remove(0);
    let settings = listed.as_array().unwrap().iter();
    settings.map(|setting| format!("{} = {}", setting["key"].as_str().unwrap(), setting["value"])).collect()
}

/// Returns the type of each key that has an effect. An old name has the type of the key that it stands for.
fn types(explanations: &str) -> BTreeMap<String, String> {
    let (mut types, mut key) = (BTreeMap::new(), "");
    for line in explanations.lines() {
        if !line.starts_with(' ') {
            key = line.split([' ', ':']).next().unwrap();
        } else if let Some((kind, _)) = line.strip_prefix("  Type: ").and_then(|rest| rest.split_once(". ")) {
            types.insert(key.to_owned(), kind.to_owned());
        }
    }
    for (old, new) in explanations.lines().filter_map(|line| line.split_once(": old name of ")) {
        types.insert(old.to_owned(), types[new].clone());
    }
    types
}
