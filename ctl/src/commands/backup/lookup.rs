//! The names in a backup: what they stand for in arguments, and which versions a CID is.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use pinfold_backup::{Gaps, Snapshot};
use pinfold_common::Cid;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::names::holding_name;
use pinfold_common::model::pin::Pin;
use pinfold_proto::types::Name;

use super::failed;
use crate::cli::ContentPath;
use crate::client::{Failure, Outcome};
use crate::named::{ContentArg, split_version, version_of};
use crate::output::count;

/// Maximum number of meanings that the error about an ambiguous name lists.
const MAX_LISTED: usize = 10;

/// The versions that each CID is, such as `photos@2`.
#[derive(Default)]
pub struct Versions(HashMap<Vec<u8>, Vec<String>>);

impl Versions {
    pub fn of(snapshot: &Snapshot) -> Versions {
        let mut versions = Versions::default();
        for name in &snapshot.names.names {
            for version in name.pending.iter().chain(&name.versions) {
                versions.0.entry(version.cid.clone()).or_default().push(format!("{}@{}", name.name, version.number));
            }
        }
        versions
    }

    pub fn with_cid(&self, cid: &Cid) -> &[String] {
        self.0.get(&cid.to_bytes()).map_or(&[], Vec::as_slice)
    }

    /// Such as "3 blocks, needed by Qm… (photos@2)".
    pub fn gaps_text(&self, gaps: &Gaps) -> String {
        let pin_text = |cid: &Cid| match self.with_cid(cid) {
            [] => cid.to_string(),
            versions => format!("{cid} ({})", versions.join(", ")),
        };
        let pins: Vec<String> = gaps.pins.iter().map(pin_text).collect();
        format!("{}, needed by {}", count(gaps.blocks, "block"), pins.join(", "))
    }
}

/// Returns the path that each argument stands for. Nobody logs in to a backup, so the names of all users count alike.
pub fn resolve(target: &str, snapshot: &mut Snapshot, arguments: &[ContentArg]) -> Outcome<Vec<ContentPath>> {
    let labels: BTreeSet<String> = arguments.iter().flat_map(ContentArg::beginnings).collect();
    let mut pins: BTreeMap<String, BTreeSet<Cid>> = BTreeMap::new();
    if !labels.is_empty() {
        for pin in snapshot.pins().map_err(failed)? {
            let pin = pin.map_err(failed)?;
            for label in pin_labels(&pin).into_iter().filter(|label| labels.contains(*label)) {
                pins.entry(label.to_owned()).or_default().insert(pin.cid);
            }
        }
    }

    let advice = format!("see `ctl backup pins {target} --name {}`", snapshot.manifest.name);
    let resolve_one = |argument: &ContentArg| match argument {
        ContentArg::Path(path) => Ok(path.clone()),
        ContentArg::Name(text) => meaning(argument, &snapshot.names.names, &pins).map_err(|why| {
            Failure::local(format!("looking up {:?} in the backup", text.as_str()), format_args!("{why}; {advice}"))
        }),
    };
    arguments.iter().map(resolve_one).collect()
}

/// What the owners of a pin call it. The pin of a version has no name of its own.
fn pin_labels(pin: &Pin) -> Vec<&str> {
    let is_version = !pin.owners.is_empty() && pin.owners.iter().all(|owner| holding_name(owner).is_some());
    if is_version && pin.owner_options.iter().all(|own| !own.for_objects) {
        return Vec::new();
    }
    let of_owners = pin.owner_options.iter().filter(|own| holding_name(&own.user).is_none());
    let of_owners = of_owners.filter_map(|own| own.labels.as_ref()).map(|labels| (&labels.name, &labels.file_name));
    let all = [(&pin.options.name, &pin.file_name)].into_iter().chain(of_owners);
    all.map(|(name, file_name)| if name.is_empty() { file_name.as_str() } else { name.as_str() }).collect()
}

/// `pins` has the CIDs of the pins with each name. Fails unless the argument has exactly one meaning.
fn meaning(
    argument: &ContentArg,
    names: &[Name],
    pins: &BTreeMap<String, BTreeSet<Cid>>,
) -> Result<ContentPath, String> {
    // Each with the text that selects it.
    let mut found: Vec<(String, ContentPath)> = Vec::new();
    let (label, number) = split_version(argument.first_part().unwrap_or_default());
    if let Some(name) = names.iter().find(|name| name.name == label) {
        let version = version_of(name, number).ok_or("the name has no such version")?;
        let path = argument.below(cid_from_bytes(&version.cid).map_err(|error| error.message)?, 1);
        if number.is_some() {
            return Ok(path);
        }
        found.push((format!("{label}@{}", version.number), path));
    }
    for (position, label) in argument.beginnings().iter().enumerate() {
        for cid in pins.get(label).into_iter().flatten() {
            let path = argument.below(*cid, position + 1);
            if found.iter().all(|(_, other)| *other != path) {
                found.push((cid.to_string(), path));
            }
        }
    }

    match found.as_slice() {
        [] => {
            Err("it is no CID, and no published name and no pin has this name; an earlier backup may have it"
                .to_owned())
        }
        [(_, path)] => Ok(path.clone()),
        several => {
            let texts: Vec<&str> = several.iter().take(MAX_LISTED).map(|(text, _)| text.as_str()).collect();
            Err(format!("the name has several meanings; write one of {} in its place", texts.join(", ")))
        }
    }
}
