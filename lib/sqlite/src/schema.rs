//! Creates the tables of a database, or brings those of any earlier format up to date.

use sqlx::{Connection as _, SqliteConnection};

/// The query for a format that is stored in the header of the file.
pub const IN_HEADER: &str = "PRAGMA user_version";

/// The format of a database, and the ways that lead to it.
#[derive(Clone, Copy, Debug)]
pub struct Schema {
    pub version: i64,
    /// The query that returns the format of a file, usually [`IN_HEADER`].
    pub version_query: &'static str,
    /// Statements that create the current tables and record their format.
    pub tables: &'static str,
    pub steps: &'static [Step],
}

/// A migration. Its statements must record a later format than `from`. Once a format has been released, its step is
/// never removed.
#[derive(Clone, Copy, Debug)]
pub struct Step {
    pub from: i64,
    pub statements: &'static str,
}

/// What [`Schema::prepare`] has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prepared {
    Created,
    Migrated,
    Current,
}

#[derive(Debug, thiserror::Error)]
pub enum SchemaError {
    #[error("has format {found}, but this version supports up to {supported}: it was written by a later Pinfold")]
    Newer { found: i64, supported: i64 },
    /// No chain of steps leads from this format to the current one.
    #[error("has the unknown format {0}")]
    Unknown(i64),
    #[error(transparent)]
    Sqlite(#[from] sqlx::Error),
}

/// Returns the format in the header of the file.
pub async fn version(connection: &mut SqliteConnection) -> Result<i64, sqlx::Error> {
    sqlx::query_scalar(IN_HEADER).fetch_one(connection).await
}

impl Schema {
    /// Creates or migrates the tables in one transaction. Writes nothing to a database that has the current format,
    /// so that it opens on a full disk.
    pub async fn prepare(&self, connection: &mut SqliteConnection) -> Result<Prepared, SchemaError> {
        if self.create_if_empty(connection).await? {
            return Ok(Prepared::Created);
        }
        if self.found(connection).await? == self.version {
            return Ok(Prepared::Current);
        }
        let mut transaction = connection.begin().await?;
        self.migrate(&mut transaction).await?;
        transaction.commit().await?;
        Ok(Prepared::Migrated)
    }

    /// Creates the tables if the database has none. Returns whether it did.
    pub async fn create_if_empty(&self, connection: &mut SqliteConnection) -> Result<bool, sqlx::Error> {
        let tables: i64 = sqlx::query_scalar("SELECT count(*) FROM sqlite_schema").fetch_one(&mut *connection).await?;
        if tables > 0 || version(connection).await? != 0 {
            return Ok(false);
        }
        let mut transaction = connection.begin().await?;
        sqlx::raw_sql(self.tables).execute(&mut *transaction).await?;
        transaction.commit().await?;
        Ok(true)
    }

    /// Runs all steps from the format of the database to the current one, in the caller's transaction.
    pub async fn migrate(&self, connection: &mut SqliteConnection) -> Result<(), SchemaError> {
        let mut found = self.found(connection).await?;
        if found > self.version {
            return Err(SchemaError::Newer { found, supported: self.version });
        }
        while found != self.version {
            let step = self.steps.iter().find(|step| step.from == found).ok_or(SchemaError::Unknown(found))?;
            sqlx::raw_sql(step.statements).execute(&mut *connection).await?;
            found = self.found(connection).await?;
            if found <= step.from {
                return Err(SchemaError::Unknown(found));
            }
        }
        Ok(())
    }

    async fn found(&self, connection: &mut SqliteConnection) -> Result<i64, sqlx::Error> {
        sqlx::query_scalar(self.version_query).fetch_one(connection).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCHEMA: Schema = Schema {
        version: 4,
        version_query: IN_HEADER,
        tables: "CREATE TABLE t (a, b, c); PRAGMA user_version = 4",
        steps: &[
            Step { from: 3, statements: "ALTER TABLE t ADD COLUMN c DEFAULT 3; PRAGMA user_version = 4" },
            Step { from: 2, statements: "ALTER TABLE t ADD COLUMN b DEFAULT 2; PRAGMA user_version = 3" },
        ],
    };

    async fn database(statements: &'static str) -> SqliteConnection {
        let mut connection = SqliteConnection::connect("sqlite::memory:").await.unwrap();
        sqlx::raw_sql(statements).execute(&mut connection).await.unwrap();
        connection
    }

    #[tokio::test]
    async fn an_old_format_passes_through_every_later_one() {
        let mut old = database("CREATE TABLE t (a); INSERT INTO t VALUES (1); PRAGMA user_version = 2").await;
        assert_eq!(SCHEMA.prepare(&mut old).await.unwrap(), Prepared::Migrated);
        let row: (i64, i64, i64) = sqlx::query_as("SELECT a, b, c FROM t").fetch_one(&mut old).await.unwrap();
        assert_eq!(row, (1, 2, 3));
        assert_eq!(SCHEMA.prepare(&mut old).await.unwrap(), Prepared::Current);
        assert_eq!(SCHEMA.prepare(&mut database("SELECT 1").await).await.unwrap(), Prepared::Created);
    }

    #[tokio::test]
    async fn a_database_that_cannot_be_migrated_stays_as_it_is() {
        for (statements, format, message) in [
            ("CREATE TABLE t (a); PRAGMA user_version = 9", 9, "later Pinfold"),
            ("CREATE TABLE t (a); PRAGMA user_version = 1", 1, "unknown format 1"),
            ("CREATE TABLE t (a)", 0, "unknown format 0"),
            ("CREATE TABLE t (a, c); PRAGMA user_version = 2", 2, "duplicate column"),
        ] {
            let mut connection = database(statements).await;
            let error = SCHEMA.prepare(&mut connection).await.unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
            assert_eq!(version(&mut connection).await.unwrap(), format);
        }
    }
}
