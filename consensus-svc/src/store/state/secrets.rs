//! The keys in the state: the one that signs the tokens of `POST /token` and the sessions of the web page, and those of
//! the names. Backups do not contain them, because anyone who can read a backup could otherwise log in and publish.

use std::path::Path;

use pinfold_proto::types;
use prost::Message as _;
use sqlx::Connection as _;
use sqlx::sqlite::SqliteConnection;

use super::names::put_key;
use super::rows::{load_accounts, load_names};
use super::snapshot::StateSnapshot;
use crate::store::checksum;
use crate::store::error::{Error, Result};
use crate::store::sqlite::{self, Purpose};

const WRITING: &str = "change the key in a state";

impl StateSnapshot {
    /// Removes the keys from the file.
    pub async fn remove_secrets(&self) -> Result<()> {
        let mut connection = sqlite::open_builder(&self.path).await?;
        let accounts = load_accounts(&mut connection).await?;
        let secure = sqlx::raw_sql("PRAGMA secure_delete = ON").execute(&mut connection).await;
        secure.map_err(Error::sqlite(WRITING))?;
        for name in load_names(&mut connection).await?.values() {
            put_key(&mut connection, name, Vec::new()).await?;
        }
        if !accounts.session_key.is_empty() {
            put(&mut connection, &types::Accounts { session_key: Vec::new(), ..accounts }).await?;
        }
        connection.close().await.map_err(Error::sqlite(WRITING))
    }
}

/// Copies the keys from a damaged state to the backup that replaces it, as far as they can be read.
pub async fn rescue(damaged: &Path, state: &Path) -> Result<()> {
    let mut old = sqlite::open_damaged(damaged).await?;
    let old_names = load_names(&mut old).await.unwrap_or_default();
    let old_accounts = load_accounts(&mut old).await;
    old.close().await.map_err(Error::sqlite("close a damaged state"))?;
    let mut connection = sqlite::open_writer(state, Purpose::State).await?;
    // A backup of an older format has no names.
    for name in load_names(&mut connection).await.unwrap_or_default().values() {
        if let Some(old) = old_names.get(&name.name).filter(|old| old.id == name.id && name.key.is_empty()) {
            put_key(&mut connection, name, old.key.clone()).await?;
        }
    }
    let session_key = old_accounts?.session_key;
    let accounts = load_accounts(&mut connection).await?;
    if accounts.session_key.is_empty() && !session_key.is_empty() {
        put(&mut connection, &types::Accounts { session_key, ..accounts }).await?;
    }
    connection.close().await.map_err(Error::sqlite(WRITING))
}

async fn put(connection: &mut SqliteConnection, accounts: &types::Accounts) -> Result<()> {
    let bytes = accounts.encode_to_vec();
    let sum = checksum::of(&[&bytes]);
    let update = sqlx::query("UPDATE accounts SET v = ?, sum = ?").bind(bytes).bind(sum);
    update.execute(connection).await.map(drop).map_err(Error::sqlite(WRITING))
}
