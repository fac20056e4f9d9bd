//! Lists all pins, and selects those that match the conditions of `--filter`.

use pinfold_proto::{api, types};

use crate::client::{Client, Outcome};
use pinfold_common::pin_filter::Condition;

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
        let is_selected = |pin: &types::Pin| self.conditions.iter().all(|condition| condition.matches(pin));
        Ok(Some(reply.pins.into_iter().filter(is_selected).collect()))
    }
}
