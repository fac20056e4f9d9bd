//! Brings back the names, after their pins, and tells which restored versions no name holds.

use std::collections::{BTreeSet, HashMap};

use pinfold_common::Cid;
use pinfold_common::model::names::pinned;
use pinfold_proto::api::{ListNamesRequest, NameRequest, RestoreRecordsRequest};
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::{Name, User};

use crate::client::{Client, Outcome};
use crate::output;

const NAMES_PER_REQUEST: usize = 20;

/// The names of a backup, compared with the cluster before any pin is restored.
pub struct SavedNames {
    /// Those that the cluster lacks, or has without the key that the backup has, or only because its keys were listed.
    absent: Vec<Name>,
    /// The versions that stay pinned without their names, each with the label of its name.
    strays: Vec<(String, Cid)>,
    /// The versions that an existing name is about to unpin, each with the label of this name.
    leaving: Vec<(String, Cid)>,
}

impl SavedNames {
    /// If only some CIDs are `chosen`, no name is restored.
    pub async fn compare(client: &Client, saved: &[Name], chosen: &BTreeSet<Cid>) -> Outcome<SavedNames> {
        let mut names = SavedNames { absent: Vec::new(), strays: Vec::new(), leaving: Vec::new() };
        if saved.is_empty() && chosen.is_empty() {
            return Ok(names);
        }
        let listed = client.names().list(ListNamesRequest { with_trees: true }).await?.into_inner().names;
        let existing: HashMap<String, Name> = listed.into_iter().map(|name| (name.name.clone(), name)).collect();
        if !chosen.is_empty() {
            for name in existing.values() {
                names.leaving.extend(labelled(name, released(name).intersection(chosen)));
            }
            return Ok(names);
        }

        for name in saved {
            // Without its key, such a name has nothing, and would keep its owner from getting a new default key.
            if name.is_only_listed && name.key.is_empty() {
                continue;
            }
            if !existing.contains_key(&name.name) {
                names.absent.push(name.clone());
                continue;
            }
            // The list has only the current version of each name.
            let now = client.names().get(NameRequest { name: name.name.clone() }).await?.into_inner();
            if now.is_only_listed && now.id != name.id {
                names.absent.push(name.clone());
                continue;
            }
            if !now.has_key && !name.key.is_empty() && now.id == name.id {
                names.absent.push(Name { released: Vec::new(), ..name.clone() });
            }
            let versions = &cids(pinned(name)) | &released(name);
            let given_up = &versions - &cids(pinned(&now));
            names.leaving.extend(labelled(name, given_up.intersection(&released(&now))));
            names.strays.extend(labelled(name, given_up.difference(&released(&now))));
        }
        Ok(names)
    }

    pub fn are_all_there(&self) -> bool {
        self.absent.is_empty()
    }

    /// Without this, a later user with the same name as a removed owner would get the owner's names and keys.
    pub fn orphan_names_of(&mut self, removed: &[User]) {
        for name in &mut self.absent {
            name.orphaned |= removed.iter().any(|user| user.name == name.owner);
        }
    }

    /// If the content `is_incomplete`, the names do not unpin their earlier versions: these may be the only whole ones.
    pub async fn restore(&mut self, client: &Client, is_incomplete: bool) -> Outcome {
        if is_incomplete {
            for name in &mut self.absent {
                self.strays.extend(labelled(name, released(name).iter()));
                name.released.clear();
            }
        }
        for batch in self.absent.chunks(NAMES_PER_REQUEST) {
            let request = RestoreRecordsRequest { names: batch.to_vec(), ..RestoreRecordsRequest::default() };
            client.state().restore_records(request).await?;
        }
        if self.absent.iter().any(|name| !name.id.is_empty() && name.key.is_empty()) {
            output::note(
                "the backup lacks the IPNS keys of the names; bring them back with `ctl name key import`, or restore a \
                 backup that `ctl backup ls` lists as one with keys",
            );
        }
        for Name { name, .. } in self.absent.iter().filter(|name| name.sharing.is_some()) {
            output::note(format_args!(
                "the share {name} publishes no list until the cluster has every pin of the last one, because the mirrors \
                 may have newer pins; see `ctl name history {name}`"
            ));
        }
        Ok(())
    }

    pub fn note_versions(&self) {
        for (label, cid) in &self.strays {
            output::note(format_args!(
                "{cid} is an earlier version or a preview of {label}, and stays pinned until you remove it; if \
                 `ctl status` shows it as pinned, `ctl publish {label} {cid}` makes it the current version"
            ));
        }
        for (label, cid) in &self.leaving {
            output::note(format_args!(
                "{cid} is an earlier version or a preview of {label}, which is about to unpin it; \
                 `ctl publish {label} {cid}` makes it the current version; if it is gone by then, restore it again"
            ));
        }
    }
}

/// The versions that a name will unpin.
fn released(name: &Name) -> BTreeSet<Cid> {
    cids(name.released.iter().filter(|version| !version.is_passing).map(|version| version.cid()))
}

fn labelled<'a>(name: &Name, versions: impl Iterator<Item = &'a Cid>) -> Vec<(String, Cid)> {
    versions.map(|cid| (name.name.clone(), *cid)).collect()
}

/// Returns the distinct valid CIDs.
fn cids<'a>(versions: impl Iterator<Item = &'a CidBytes>) -> BTreeSet<Cid> {
    versions.filter_map(|bytes| Cid::try_from(bytes.as_slice()).ok()).collect()
}
