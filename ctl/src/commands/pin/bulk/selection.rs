//! Lists all pins, and selects those that match the conditions of `--filter`.

use pinfold_proto::{api, types};

use crate::client::{Client, Outcome};
use pinfold_common::model::pin_filter::{Condition, matching_parts, names_owners, selects};

/// A pin to remove or to restore.
pub struct Chosen {
    pub pin: types::Pin,
    /// Whose request. `None`: that of the caller, or for an administrator all.
    pub owner: Option<String>,
}

pub struct Selection {
    pins: tonic::Streaming<api::ListReply>,
    conditions: Vec<Condition>,
}

impl Selection {
    pub async fn new(client: &Client, conditions: &[Condition]) -> Outcome<Selection> {
        // Skip the internal pins of sharded content from IPFS Cluster. They cannot be changed separately.
        let request = api::ListRequest { types: vec![types::PinType::Data.into()], ..api::ListRequest::default() };
        let pins = client.pins().list(request).await?.into_inner();
        Ok(Selection { pins, conditions: conditions.to_vec() })
    }

    /// Returns the next matching pins, or `None` at the end. The result may be empty before the end.
    pub async fn next(&mut self) -> Outcome<Option<Vec<types::Pin>>> {
        let Some(reply) = self.pins.message().await? else { return Ok(None) };
        let is_selected = |pin: &types::Pin| selects(&self.conditions, pin);
        Ok(Some(reply.pins.into_iter().filter(is_selected).collect()))
    }

    /// Like [`Selection::next`], but a condition for the owner selects only the requests of the matching users.
    pub async fn next_chosen(&mut self) -> Outcome<Option<Vec<Chosen>>> {
        let Some(pins) = self.next().await? else { return Ok(None) };
        if !names_owners(&self.conditions) {
            return Ok(Some(pins.into_iter().map(|pin| Chosen { pin, owner: None }).collect()));
        }
        let parts = pins.iter().flat_map(|pin| matching_parts(&self.conditions, pin));
        Ok(Some(parts.map(|(owner, pin)| Chosen { pin, owner: Some(owner) }).collect()))
    }
}
