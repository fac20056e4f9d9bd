//! Writes the configuration, the identity and the certificates of the Pinfold peer that replaces an IPFS Cluster peer.

use std::io;
use std::path::{Path, PathBuf};

use pinfold_common::config::tree::{find, insert};
use pinfold_common::config::{Args, FILE_NAME, File};
use pinfold_common::files::{PRIVATE, create_private_folder, write_atomically};
use pinfold_common::security::tls::ClusterSecret;
use serde_json::{Value, json};

use super::original::Original;
use super::settings::{Converted, convert};
use crate::client::{Failure, Outcome};
use crate::commands::migrate::arguments::Migrate;
use crate::commands::{config, init};
use crate::local::Programs;

const SECRET: &str = "cluster.secret";
const CERTIFICATES: [&str; 4] = [
    "api.restapi.ssl_cert_file",
    "api.restapi.ssl_key_file",
    "api.pinsvcapi.ssl_cert_file",
    "api.pinsvcapi.ssl_key_file",
];

/// Writes the files of the new peer to `folder`, and checks its configuration. Returns the configuration, and how it
/// differs from that of IPFS Cluster.
pub async fn write(original: &Original, folder: &Path, arguments: &Migrate) -> Outcome<(File, Converted)> {
    let mut converted = convert(&original.settings, original.consensus);
    if let Some(members) = &arguments.join {
        let members: Vec<&str> = members.split(',').collect();
        insert(&mut converted.settings, "cluster.bootstrap", json!(members));
    }
    for text in &arguments.set {
        let (key, value) = init::setting(text)?;
        insert(&mut converted.settings, key, value);
    }
    let has_secret = find(&converted.settings, SECRET).and_then(Value::as_str).is_some_and(|secret| !secret.is_empty());
    if !has_secret && std::env::var_os("CLUSTER_SECRET").is_none() && arguments.join.is_none() {
        insert(&mut converted.settings, SECRET, json!(ClusterSecret::generate().to_hex()));
        converted.differences.push(
            "IPFS Cluster ran without a secret. Pinfold needs one, so a new one was created. On the other peers, use \
             --set cluster.secret=<secret>, with the secret from the service.json of this peer."
                .to_owned(),
        );
    }
    let failed = |error: io::Error| Failure::local(format!("writing to {}", folder.display()), error);
    create_private_folder(folder).map_err(failed)?;
    let mut text = serde_json::to_vec_pretty(&converted.settings).map_err(|error| failed(error.into()))?;
    text.push(b'\n');
    write_atomically(&folder.join(FILE_NAME), &text, PRIVATE).map_err(failed)?;
    original.identity.save(folder).map_err(|error| Failure::local("writing the identity", error))?;
    for path in certificates(&converted.settings, &original.folder) {
        let from = original.folder.join(&path);
        let to = folder.join(&path);
        to.parent().map_or(Ok(()), create_private_folder).map_err(failed)?;
        std::fs::copy(&from, &to).map_err(|error| Failure::local(format!("copying {}", from.display()), error))?;
    }
    let problems = config::check::problems(&Programs::find(), folder).await;
    let problems = problems.map_err(|error| Failure::local("checking the configuration", error))?;
    if !problems.is_empty() {
        let message = format!(
            "Pinfold cannot use these settings:\n  {}\nNothing was changed. To use other values, add --set KEY=VALUE",
            problems.join("\n  ")
        );
        return Err(Failure::local("converting the configuration", message));
    }
    let args = Args { folder: Some(folder.to_owned()), ..Args::default() };
    let file = File::load(&args).map_err(|error| Failure::local("converting the configuration", error))?;
    Ok((file, converted))
}

/// Relative paths of the certificates and keys in the folder of IPFS Cluster.
fn certificates(settings: &Value, folder: &Path) -> Vec<PathBuf> {
    let names = CERTIFICATES.iter().filter_map(|key| find(settings, key)?.as_str()).filter(|name| !name.is_empty());
    names.filter_map(|name| folder.join(name).strip_prefix(folder).map(Path::to_owned).ok()).collect()
}
