//! What one owner of a pin has asked for, in state exports.

use serde::{Deserialize, Serialize};

use pinfold_proto::types::OwnerOptions;

use crate::pin::is_owner;
use crate::{Error, Result, ids};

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
        })
    }

    pub fn to_proto(&self) -> Result<OwnerOptions> {
        if !is_owner(&self.user) {
            return Err(Error::invalid("owner_options: a user name is too long"));
        }
        let successor = self.successor.as_deref().map(ids::parse_cid).transpose();
        let successor = successor.map_err(|error| error.context("owner_options: successor"))?;
        Ok(OwnerOptions {
            user: self.user.clone(),
            replication_factor_min: self.replication_factor_min,
            replication_factor_max: self.replication_factor_max,
            max_depth: self.max_depth,
            expire_at_seconds: self.expire_at_seconds,
            successor: successor.map(|cid| cid.to_bytes()).unwrap_or_default(),
            for_objects: self.for_objects,
            was_object: self.was_object,
        })
    }
}
