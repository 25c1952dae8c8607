//! `pg.check_unreplicated`: takes the inventory of what streaming replication does not carry to a new primary.

use async_trait::async_trait;
use baton_agent_host::action::{
    ActionContext, ActionFailure, ActionSuccess, HostAction,
    unreplicated::{NOTHING_IS_LOST, UnreplicatedInventory, UnreplicatedKind, is_disposable, unreadable_tables_fault},
};
use baton_model::{
    action::pg::{PgCheckUnreplicatedParams, PgMoveExemptions},
    outcome::{DryRunObservation, Fault},
};
use serde_json::Value;

use super::server::{find_and_inspect, init_forks::find_databases_with_init_fork, open_session, slots::may_have_slots};
use crate::{
    PostgreSql,
    postgres::PgSession,
    postmaster::{LocalPgServer, LocalPgServerStatus},
    unlogged_tables::{EmptyTables, find_unlogged_data},
};

/// A limit of -2 marks a database whose drop was interrupted.
const DATABASES_QUERY: &str = "SELECT datname::text, quote_ident(datname) || '.*' FROM pg_database
    WHERE oid = ANY($1) AND datconnlimit <> -2 ORDER BY 1";
/// A temporary or invalidated slot would not survive a restart either.
const SLOTS_QUERY: &str = "SELECT ARRAY(SELECT slot_name::text FROM pg_replication_slots
    WHERE slot_type = 'logical' AND NOT temporary AND wal_status IS DISTINCT FROM 'lost' AND slot_name <> ALL(
        coalesce($1::text[], string_to_array(current_setting('baton.permanent_slots', true), ','), '{}')) ORDER BY 1)";

/// Also returns the sessions that keep the empty tables empty.
pub(super) async fn take_inventory(
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    exempt: &PgMoveExemptions,
    empty: EmptyTables,
    context: &ActionContext,
) -> Result<(UnreplicatedInventory, Vec<PgSession>), Fault> {
    let mut inventory = UnreplicatedInventory::default();
    let (tables, sessions) = find_tables(server, status, &exempt.disposable_tables, empty, context).await?;
    inventory.add(UnreplicatedKind::UnloggedTable, &tables, &exempt.disposable_tables);

    if may_have_slots(server) {
        let session = open_session(server, status, context).await?;
        let slots: Vec<String> = session.row(SLOTS_QUERY, &[&exempt.permanent_slots]).await?.get(0);
        inventory.add(UnreplicatedKind::LogicalSlot, &slots, &exempt.disposable_slots);
    }
    Ok((inventory, sessions))
}

/// Logs in only to the databases that have unlogged relations, so a closed or damaged one is no obstacle by itself.
async fn find_tables(
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    disposable: &[String],
    empty: EmptyTables,
    context: &ActionContext,
) -> Result<(Vec<String>, Vec<PgSession>), Fault> {
    let (mut tables, mut sessions) = (Vec::new(), Vec::new());
    if is_disposable("*", disposable) {
        return Ok((tables, sessions));
    }
    let oids = find_databases_with_init_fork(server, context.lookup_timeout()).await;
    let oids = Vec::from_iter(oids.map_err(|error| unreadable_tables_fault("*", &error.to_string()))?);
    if oids.is_empty() {
        return Ok((tables, sessions));
    }

    let login = server.socket_login(status).ok_or_else(|| unreadable_tables_fault("*", &status.describe()))?;
    for row in open_session(server, status, context).await?.rows(DATABASES_QUERY, &[&oids]).await? {
        let (database, pattern): (&str, &str) = (row.get(0), row.get(1));
        if is_disposable(pattern, disposable) {
            continue;
        }
        let session = PgSession::open_local_database(&login, database, context.limits()).await;
        let session = session.map_err(|error| unreadable_tables_fault(pattern, &error.to_string()))?;
        tables.extend(find_unlogged_data(&session, disposable, empty).await?);
        sessions.extend((empty == EmptyTables::KeepEmpty).then_some(session));
    }
    Ok((tables, sessions))
}

async fn inspect(params: &PgCheckUnreplicatedParams, context: &ActionContext) -> Result<UnreplicatedInventory, Fault> {
    let (server, status) = find_and_inspect(&params.server, context).await?;
    let exempt = params.exempt.clone().unwrap_or_default();
    Ok(take_inventory(&server, &status, &exempt, EmptyTables::Ignore, context).await?.0)
}

#[async_trait]
impl HostAction<PostgreSql> for PgCheckUnreplicatedParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        Ok(inspect(self, context).await?.observation())
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        inspect(self, context).await?.check()?;
        Ok(ActionSuccess::unchanged(NOTHING_IS_LOST.to_owned(), Value::Null))
    }
}
