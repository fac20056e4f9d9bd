//! The rows of the reservations. All of them stay in memory.
//!
//! They share the table `settings`, so that the format of the state is that of 0.4.0, and its peers can receive a snapshot
//! during an upgrade. There are no such rows until all members are upgraded.

use std::collections::BTreeMap;
use std::sync::Arc;

use pinfold_common::model::reservation::id_text;
use pinfold_proto::types::Reservation;
use prost::Message as _;

use super::rows::{RESERVATION_PREFIX, Rows};
use crate::store::error::Result;

impl Rows {
    /// Deletes the row if `all` lacks the reservation.
    pub async fn put_reservation(&mut self, id: u64, all: &BTreeMap<u64, Arc<Reservation>>) -> Result<()> {
        let value = all.get(&id).map(|reservation| hex::encode(reservation.encode_to_vec()));
        self.put_setting(&format!("{RESERVATION_PREFIX}{}", id_text(id)), value.as_deref()).await
    }
}
