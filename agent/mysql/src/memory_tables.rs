//! `mysql.check_unreplicated`: finds MEMORY tables with rows. A replica loses them when it restarts or is cloned, and its
//! GTIDs do not show that.

use async_trait::async_trait;
use baton_agent_host::action::{
    ActionContext, ActionFailure, ActionSuccess, HostAction,
    unreplicated::{NOTHING_IS_LOST, UnreplicatedInventory, UnreplicatedKind, is_disposable},
};
use baton_model::{
    action::mysql::MySqlCheckUnreplicatedParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::Value;

use super::{
    client::{Client, quote_name},
    state::USER_SCHEMAS,
};
use crate::MySql;

const LIMIT_LOCK_WAITS: &str = "SET lock_wait_timeout = 3";

/// A server's MEMORY tables that are not disposable.
pub(super) struct MemoryTables<'a> {
    client: Client<'a>,
    disposable: &'a [String],
    /// Each table's name in the group file, and in a query.
    tables: Vec<(String, String)>,
}

impl<'a> MemoryTables<'a> {
    pub async fn list(client: Client<'a>, disposable: &'a [String]) -> Result<Self, Fault> {
        // MariaDB gives a table that it cannot open no engine.
        let query = format!(
            "{LIMIT_LOCK_WAITS}; SELECT table_schema AS db, table_name AS name FROM information_schema.tables
             WHERE {USER_SCHEMAS} AND table_type != 'VIEW' AND COALESCE(engine, 'MEMORY') = 'MEMORY' ORDER BY 1, 2"
        );
        let [rows] = client.query([&query]).await?;

        let tables = rows.iter().map(|row| {
            let (database, table) = (row.text("db"), row.text("name"));
            (format!("{database}.{table}"), format!("{}.{}", quote_name(database), quote_name(table)))
        });
        Ok(Self { client, disposable, tables: tables.filter(|(name, _)| !is_disposable(name, disposable)).collect() })
    }

    /// Fails if a table has rows. Returns the tables for a second check, or `None` if the server is down.
    pub async fn check_before_stop(client: Client<'a>, disposable: &'a [String]) -> Result<Option<Self>, Fault> {
        let tables = match Self::list(client, disposable).await {
            Err(fault) if fault.code == btn::MYSQL_NOT_RUNNING => return Ok(None),
            tables => tables?,
        };
        tables.take_inventory().await?.check()?;
        Ok(Some(tables))
    }

    pub async fn take_inventory(&self) -> Result<UnreplicatedInventory, Fault> {
        let mut inventory = UnreplicatedInventory::default();
        if self.tables.is_empty() {
            return Ok(inventory);
        }

        let selects = self.tables.iter().enumerate().map(|(number, (_, quoted))| {
            format!("SELECT {number} AS number FROM DUAL WHERE EXISTS (SELECT 1 FROM {quoted})")
        });
        let query = format!("{LIMIT_LOCK_WAITS}; {}", Vec::from_iter(selects).join(" UNION ALL "));
        let [rows] = self.client.query([&query]).await.map_err(|fault| {
            let message =
                format!("cannot check whether a move would lose the rows of a MEMORY table: {}", fault.message);
            let remedy = "Correct that and try again, or add the table to vars.disposable_tables.";
            Fault::new(btn::MOVE_WOULD_LOSE_DATA, message, remedy)
        })?;

        let filled = rows.iter().filter_map(|row| self.tables.get(row.number::<usize>("number")));
        let names = Vec::from_iter(filled.map(|(name, _)| name.clone()));
        inventory.add(UnreplicatedKind::MemoryTable, &names, self.disposable);
        Ok(inventory)
    }
}

async fn inspect(
    params: &MySqlCheckUnreplicatedParams,
    context: &ActionContext,
) -> Result<UnreplicatedInventory, Fault> {
    MemoryTables::list(Client::new(&params.server, context), &params.disposable_tables).await?.take_inventory().await
}

#[async_trait]
impl HostAction<MySql> for MySqlCheckUnreplicatedParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        Ok(inspect(self, context).await?.observation())
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        inspect(self, context).await?.check()?;
        Ok(ActionSuccess::unchanged(NOTHING_IS_LOST.to_owned(), Value::Null))
    }
}
