//! What one owner of a pin has asked for, in state exports.

use std::collections::BTreeMap;

use pinfold_proto::types::{self, Labels, OwnerOptions};
use serde::{Deserialize, Serialize};

use crate::model::pin::{PinOptions, is_owner};
use crate::model::request;
use crate::{Error, Result, address, ids};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct OwnerOptionsJson {
    user: String,
    replication_factor_min: i32,
    replication_factor_max: i32,
    max_depth: i32,
    expire_at_seconds: i64,
    successor: Option<String>,
    for_objects: bool,
    was_object: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    labels: Option<LabelsJson>,
    changed_seconds: i64,
    chosen_peers: Vec<String>,
    objects: u64,
    needs_own_successor: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    private: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct LabelsJson {
    name: String,
    metadata: BTreeMap<String, String>,
    origins: Vec<String>,
    file_name: String,
    pin_update: Option<String>,
    shard_size: u64,
}

impl LabelsJson {
    fn new(entry: &OwnerOptions) -> Result<Option<LabelsJson>> {
        let Some(labels) = &entry.labels else { return Ok(None) };
        let origin = |bytes: &Vec<u8>| {
            let origin = multiaddr::Multiaddr::try_from(bytes.clone());
            origin.map(|origin| origin.to_string()).map_err(|error| Error::invalid(format!("origins: {error}")))
        };
        Ok(Some(LabelsJson {
            name: labels.name.clone(),
            metadata: labels.metadata.iter().map(|entry| (entry.key.clone(), entry.value.clone())).collect(),
            origins: labels.origins.iter().map(origin).collect::<Result<_>>()?,
            file_name: labels.file_name.clone(),
            pin_update: ids::optional_cid(&labels.pin_update)?.map(|cid| cid.to_string()),
            shard_size: labels.shard_size_bytes,
        }))
    }

    fn to_proto(&self) -> Result<Labels> {
        let options = PinOptions {
            name: self.name.clone(),
            metadata: self.metadata.clone(),
            origins: self.origins.iter().map(|text| address::parse_multiaddr(text)).collect::<Result<_>>()?,
            pin_update: self.pin_update.as_deref().map(ids::parse_cid).transpose()?,
            shard_size_bytes: self.shard_size,
            ..PinOptions::default()
        };
        Ok(request::labels(types::PinOptions::from(options), self.file_name.clone()))
    }
}

impl OwnerOptionsJson {
    pub fn new(entry: &OwnerOptions) -> Result<OwnerOptionsJson> {
        Ok(OwnerOptionsJson {
            user: entry.user.clone(),
            replication_factor_min: entry.replication_factor_min,
            replication_factor_max: entry.replication_factor_max,
            max_depth: entry.max_depth,
            expire_at_seconds: entry.expire_at_seconds,
            successor: ids::optional_cid(&entry.successor)?.map(|cid| cid.to_string()),
            for_objects: entry.for_objects,
            was_object: entry.was_object,
            labels: LabelsJson::new(entry)?,
            changed_seconds: entry.changed_seconds,
            chosen_peers: ids::peers_from_bytes(&entry.chosen_peers)?.iter().map(ToString::to_string).collect(),
            objects: entry.objects,
            needs_own_successor: entry.needs_own_successor,
            private: entry.private,
        })
    }

    pub fn to_proto(&self) -> Result<OwnerOptions> {
        if !is_owner(&self.user) {
            return Err(Error::invalid("owner_options: a user name is too long"));
        }
        let successor = self.successor.as_deref().map(ids::parse_cid).transpose();
        let successor = successor.map_err(|error| error.context("owner_options: successor"))?;
        let labels = self.labels.as_ref().map(LabelsJson::to_proto).transpose();
        let chosen_peers = self.chosen_peers.iter().map(|text| Ok(ids::parse_peer_id(text)?.to_bytes()));
        let chosen_peers: Result<Vec<Vec<u8>>> = chosen_peers.collect();
        Ok(OwnerOptions {
            user: self.user.clone(),
            replication_factor_min: self.replication_factor_min,
            replication_factor_max: self.replication_factor_max,
            max_depth: self.max_depth,
            expire_at_seconds: self.expire_at_seconds,
            successor: successor.map(|cid| cid.to_bytes()).unwrap_or_default(),
            for_objects: self.for_objects,
            was_object: self.was_object,
            labels: labels.map_err(|error| error.context("owner_options: labels"))?,
            changed_seconds: self.changed_seconds,
            chosen_peers: chosen_peers.map_err(|error| error.context("owner_options: chosen_peers"))?,
            objects: self.objects,
            needs_own_successor: self.needs_own_successor,
            private: self.private,
        })
    }
}
