//! Brings back the names, after their pins, and tells which restored versions no name holds.

use std::collections::{BTreeSet, HashSet};

use pinfold_common::Cid;
use pinfold_common::names::pinned;
use pinfold_proto::api::{ListNamesRequest, RestoreRecordsRequest};
use pinfold_proto::types::Name;

use super::present::statuses;
use crate::client::{Client, Outcome};
use crate::output;

const NAMES_PER_REQUEST: usize = 20;

/// The names of a backup, compared with the cluster before any pin is restored.
pub struct SavedNames {
    /// Those that the cluster lacks.
    absent: Vec<Name>,
    /// The versions that stay pinned without their names, each with the label of its name.
    strays: Vec<(String, Cid)>,
}

impl SavedNames {
    pub async fn compare(client: &Client, saved: Vec<Name>) -> Outcome<SavedNames> {
        let mut names = SavedNames { absent: Vec::new(), strays: Vec::new() };
        if saved.is_empty() {
            return Ok(names);
        }
        let listed = client.names().list(ListNamesRequest {}).await?.into_inner().names;
        let existing: HashSet<String> = listed.into_iter().map(|name| name.name).collect();
        for name in saved {
            if !existing.contains(&name.name) {
                names.absent.push(name);
                continue;
            }
            // A version that the existing name still holds is in the pinset.
            let released = name.released.iter().map(|version| &version.cid);
            let mut versions = cids(pinned(&name).chain(released));
            let present = statuses(client, versions.iter().copied()).await?;
            versions.retain(|cid| !present.contains_key(&cid.to_bytes()));
            names.strays.extend(versions.into_iter().map(|cid| (name.name.clone(), cid)));
        }
        Ok(names)
    }

    pub fn are_all_there(&self) -> bool {
        self.absent.is_empty()
    }

    /// If the content `is_incomplete`, the names do not unpin their earlier versions: these may be the only whole ones.
    pub async fn restore(mut self, client: &Client, is_incomplete: bool) -> Outcome {
        if is_incomplete {
            for name in &mut self.absent {
                let released = std::mem::take(&mut name.released);
                let versions = cids(released.iter().map(|version| &version.cid));
                self.strays.extend(versions.into_iter().map(|cid| (name.name.clone(), cid)));
            }
        }
        for batch in self.absent.chunks(NAMES_PER_REQUEST) {
            let request = RestoreRecordsRequest { names: batch.to_vec(), ..RestoreRecordsRequest::default() };
            client.state().restore_records(request).await?;
        }

        for (label, cid) in &self.strays {
            output::note(format_args!(
                "{cid} is an earlier version of {label}, and stays pinned until you remove it; if `ctl status` shows \
                 it as pinned, `ctl publish {label} {cid}` goes back to it"
            ));
        }
        if self.absent.iter().any(|name| !name.id.is_empty() && name.key.is_empty()) {
            output::note("the backup lacks the IPNS keys of the names; bring them back with `ctl name key import`");
        }
        Ok(())
    }
}

/// Returns the distinct valid CIDs.
fn cids<'a>(versions: impl Iterator<Item = &'a Vec<u8>>) -> BTreeSet<Cid> {
    versions.filter_map(|bytes| Cid::try_from(bytes.as_slice()).ok()).collect()
}
