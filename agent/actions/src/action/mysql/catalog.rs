//! Lists a server's accounts and stored programs, so that a replica can be compared with its primary.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use baton_model::{
    database::mysql::{MySqlCatalog, MySqlState},
    outcome::Fault,
};
use serde_json::json;
use tokio::time::timeout;

use super::{
    client::{Client, Row},
    state::USER_SCHEMAS,
};

/// A larger catalog is not compared, so that the sample can be stored.
const CATALOG_BYTES_MAX: usize = 8000;

/// A server's address and port, and whether it is writable.
type CatalogKey = (String, u16, bool);
static LAST_CATALOGS: Mutex<BTreeMap<CatalogKey, Option<MySqlCatalog>>> = Mutex::new(BTreeMap::new());

impl Client<'_> {
    /// Returns `None` if the login lacks the privileges. If the server is slow, the last catalog stands: the sample before
    /// a switchover has little time.
    pub async fn sample_catalog(self, state: &MySqlState, limit: Duration) -> Option<MySqlCatalog> {
        let read = timeout(limit, self.read_catalog(state)).await;

        let mut catalogs = LAST_CATALOGS.lock().unwrap_or_else(PoisonError::into_inner);
        let last = catalogs.entry((state.address.clone(), state.port, state.is_writable)).or_default();
        if let Ok(read) = read {
            *last = read.inspect_err(|fault| tracing::debug!(%fault, "cannot list the accounts")).unwrap_or_default();
        }
        last.clone()
    }

    /// `state` must have been read before, so that a replica has at least the objects of that position.
    async fn read_catalog(self, state: &MySqlState) -> Result<Option<MySqlCatalog>, Fault> {
        // Local accounts, and those for replication, monitoring and backups, may differ on purpose. The latter have
        // neither a role nor privileges on a particular database, and cannot write. A rejoin does not copy root.
        let roles = self.flavor().pick("user FROM mysql.roles_mapping", "to_user FROM mysql.role_edges");
        let accounts = format!(
            "SET lock_wait_timeout = 1;
             SELECT user AS name, user NOT IN ('', 'root') AND host NOT IN ('', 'localhost', '127.0.0.1', '::1')
               AND (insert_priv = 'Y' OR user IN (SELECT {roles}) OR user IN (
                 SELECT user FROM (SELECT user, REPLACE(db, CHAR(92 USING ascii), '') AS table_schema FROM mysql.db
                   UNION SELECT user, db FROM mysql.tables_priv UNION SELECT user, db FROM mysql.procs_priv) AS grants
                 WHERE {USER_SCHEMAS})) AS is_application
             FROM mysql.user"
        );
        let [routines, triggers, events] = ["routine", "trigger", "event"].map(|kind| {
            format!(
                "SELECT CONCAT('{kind}s in ', table_schema) AS name, COUNT(*) AS size
                 FROM (SELECT {kind}_schema AS table_schema FROM information_schema.{kind}s) AS programs
                 WHERE {USER_SCHEMAS} GROUP BY table_schema"
            )
        });
        let [accounts, programs @ ..] =
            self.query([&accounts, &routines, &triggers, &events].map(String::as_str)).await?;
        let since = if state.is_writable { self.read_position().await?.count() } else { 0 };

        let is_listed = |row: &&Row| !state.is_writable || row.is_on("is_application");
        let catalog = MySqlCatalog {
            accounts: accounts.iter().filter(is_listed).map(|row| row.text("name").to_owned()).collect(),
            programs: programs.iter().flatten().map(|row| (row.text("name").to_owned(), row.number("size"))).collect(),
            since,
        };
        let bytes = json!(catalog).to_string().len();
        Ok((bytes <= CATALOG_BYTES_MAX).then_some(catalog))
    }
}
