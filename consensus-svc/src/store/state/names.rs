//! The table `names`, which has one row for each name. All of them stay in memory.

use std::sync::Arc;

use pinfold_proto::types::Name;
use prost::Message as _;
use sqlx::Arguments as _;
use sqlx::sqlite::SqliteConnection;

use super::rows::Rows;
use crate::store::checksum;
use crate::store::error::{Error, Result};

const PUT: &str = "INSERT OR REPLACE INTO names (name, v, sum) VALUES (?, ?, ?)";

impl Rows {
    /// `None` deletes the name.
    pub async fn put_name(&mut self, name: &str, value: Option<&Arc<Name>>) -> Result<()> {
        let Some(bytes) = value.map(|value| value.encode_to_vec()) else {
            return self.write("DELETE FROM names WHERE name = ?", 1, |arguments| arguments.add(name)).await;
        };
        let sum = checksum::of(&[&bytes]);
        self.write(PUT, 1, |arguments| {
            arguments.add(name)?;
            arguments.add(bytes)?;
            arguments.add(sum)
        })
        .await
    }
}

/// Gives a name another key, in a state that is not in use.
pub async fn put_key(connection: &mut SqliteConnection, name: &Name, key: Vec<u8>) -> Result<()> {
    let bytes = Name { key, ..name.clone() }.encode_to_vec();
    let put = sqlx::query(PUT).bind(&name.name).bind(&bytes).bind(checksum::of(&[&bytes]));
    put.execute(connection).await.map_err(Error::sqlite("change the key of a name"))?;
    Ok(())
}
