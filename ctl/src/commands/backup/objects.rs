//! Brings back the requests to the Pinning Service API, after their pins.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher as _, RandomState};

use pinfold_backup::Snapshot;
use pinfold_common::Cid;
use pinfold_common::formats::export::Entry;
use pinfold_common::model::request::NOBODY;
use pinfold_common::time::Timestamp;
use pinfold_proto::api::RestoreRecordsRequest;
use pinfold_proto::types::{ObjectRequest, OwnerOptions, PinObject};

use super::failed;
use crate::client::{Client, Outcome};

const OBJECTS_PER_REQUEST: usize = 100;

/// What a backup says about its objects besides their own entries.
#[derive(Default)]
struct Survey {
    /// The CIDs whose pins have owners too.
    owned: HashSet<Cid>,
    /// What the objects of each CID and user have asked for. In a backup of 0.3.0, one entry stands for all users.
    needs: HashMap<(Cid, String), OwnerOptions>,
    /// How many objects have the same user, CID, name and metadata, by the hash of these.
    alike: HashMap<u64, u32>,
    keys: RandomState,
}

impl Survey {
    fn of(snapshot: &mut Snapshot, is_wanted: impl Fn(&Cid) -> bool) -> Outcome<Survey> {
        let mut survey = Survey::default();
        for entry in snapshot.entries().map_err(failed)? {
            match entry.map_err(failed)? {
                Entry::Pin(pin) if is_wanted(&pin.cid) => {
                    if !pin.owners.is_empty() && !pin.options.is_expired(Timestamp::now()) {
                        survey.owned.insert(pin.cid);
                    }
                    for entry in pin.owner_options.into_iter().filter(|entry| entry.for_objects) {
                        survey.needs.insert((pin.cid, entry.user.clone()), OwnerOptions { labels: None, ..entry });
                    }
                }
                Entry::Pin(_) => {}
                Entry::PinObject(object) => *survey.alike.entry(survey.key(&object)).or_default() += 1,
            }
        }
        Ok(survey)
    }

    fn key(&self, object: &PinObject) -> u64 {
        let metadata: Vec<_> = object.meta.iter().map(|entry| (&entry.key, &entry.value)).collect();
        self.keys.hash_one((&object.user, &object.cid, &object.name, metadata))
    }

    fn request(&self, cid: Cid, object: PinObject) -> ObjectRequest {
        let needs_of = |user: &str| self.needs.get(&(cid, user.to_owned())).cloned();
        ObjectRequest {
            saved_request: needs_of(&object.user).or_else(|| needs_of(NOBODY)),
            twins: self.alike.get(&self.key(&object)).map_or(0, |count| count - 1),
            without_owners: !self.owned.contains(&cid),
            saved: Some(object),
            ..ObjectRequest::default()
        }
    }
}

/// Restores the objects of the wanted CIDs, in the order of their creation.
pub async fn restore(client: &Client, snapshot: &mut Snapshot, is_wanted: impl Fn(&Cid) -> bool) -> Outcome {
    let survey = Survey::of(snapshot, &is_wanted)?;
    if survey.alike.is_empty() {
        return Ok(());
    }
    let send = async |objects| {
        client.state().restore_records(RestoreRecordsRequest { objects, ..RestoreRecordsRequest::default() }).await
    };

    let mut objects = Vec::new();
    for entry in snapshot.entries().map_err(failed)? {
        let Entry::PinObject(object) = entry.map_err(failed)? else { continue };
        let Some(cid) = Cid::try_from(object.cid.as_slice()).ok().filter(&is_wanted) else { continue };
        objects.push(survey.request(cid, object));
        if objects.len() == OBJECTS_PER_REQUEST {
            send(std::mem::take(&mut objects)).await?;
        }
    }
    if !objects.is_empty() {
        send(objects).await?;
    }
    Ok(())
}
