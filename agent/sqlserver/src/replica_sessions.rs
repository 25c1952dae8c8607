//! Reads the state of an availability group by querying all its instances concurrently, each with its own timeout.
//! Every availability group action gets its [`AvailabilityGroupState`] from this module.

use std::time::Duration;

use baton_agent_host::{action::ActionContext, system::deadline::DeadlineAndCancellation};
use baton_model::{
    action::{mssql::AvailabilityGroupParams, sql::Connection},
    outcome::Fault,
};
use futures::future::{BoxFuture, join_all};
use tokio::time::Instant;

use super::{
    decide::check_no_split_brain,
    state::{AvailabilityGroupState, HadrSystemViewRows, ReplicaStateQueryResult},
};
use crate::{
    client::{SqlServerConnectionTarget, SqlServerError, SqlServerRow, SqlServerSession},
    sql::target,
};

/// Timeout for the five state queries on a connected instance.
const QUERY_TIMEOUT: Duration = Duration::from_secs(4);
/// Interval between rechecks when two replicas report PRIMARY. During a failover, one read can mix old and new states,
/// so two primaries count as split brain only if they persist.
const SPLIT_BRAIN_POLL_INTERVAL: Duration = Duration::from_millis(400);
const SPLIT_BRAIN_GRACE_PERIOD: Duration = Duration::from_secs(4);

const LOCAL_REPLICA_SQL: &str = "SELECT ar.replica_server_name, \
    ag.cluster_type_desc, ag.required_synchronized_secondaries_to_commit, \
    rs.role_desc, rs.operational_state_desc, rs.connected_state_desc, rs.synchronization_health_desc, gs.primary_replica \
    FROM sys.availability_groups AS ag \
    JOIN sys.dm_hadr_availability_replica_states AS rs ON rs.group_id = ag.group_id AND rs.is_local = 1 \
    JOIN sys.availability_replicas AS ar ON ar.replica_id = rs.replica_id \
    LEFT JOIN sys.dm_hadr_availability_group_states AS gs ON gs.group_id = ag.group_id \
    WHERE ag.name = @P1";
const MODES_SQL: &str = "SELECT ar.replica_server_name, ar.availability_mode_desc, ar.failover_mode_desc \
    FROM sys.availability_replicas AS ar \
    JOIN sys.availability_groups AS ag ON ag.group_id = ar.group_id \
    WHERE ag.name = @P1";
const DATABASES_SQL: &str = "SELECT adc.database_name \
    FROM sys.availability_databases_cluster AS adc \
    JOIN sys.availability_groups AS ag ON ag.group_id = adc.group_id \
    WHERE ag.name = @P1";
/// Queries the state of the database replicas. Each database name is read from two system views, because one of them
/// hides rows from logins that lack permission. The views are not joined by database name, because their collations may
/// differ (error 451).
const DATABASE_REPLICAS_SQL: &str = "SELECT cs.database_name, adc.database_name AS listed_name, ar.replica_server_name, \
    drs.is_local, drs.synchronization_state_desc, drs.is_suspended, drs.suspend_reason_desc, drs.database_state_desc, \
    drs.last_hardened_lsn, drs.end_of_log_lsn, drs.last_commit_lsn, \
    drs.recovery_lsn, drs.last_commit_time, drs.log_send_queue_size, drs.log_send_rate, drs.redo_queue_size \
    FROM sys.dm_hadr_database_replica_states AS drs \
    LEFT JOIN sys.dm_hadr_database_replica_cluster_states AS cs \
    ON cs.group_database_id = drs.group_database_id AND cs.replica_id = drs.replica_id \
    LEFT JOIN sys.availability_databases_cluster AS adc ON adc.group_database_id = drs.group_database_id \
    JOIN sys.availability_replicas AS ar ON ar.replica_id = drs.replica_id \
    JOIN sys.availability_groups AS ag ON ag.group_id = drs.group_id \
    WHERE ag.name = @P1";
const MEMBERSHIPS_SQL: &str = "SELECT cs.database_name, ar.replica_server_name, cs.is_failover_ready, cs.is_database_joined \
    FROM sys.dm_hadr_database_replica_cluster_states AS cs \
    JOIN sys.availability_replicas AS ar ON ar.replica_id = cs.replica_id \
    JOIN sys.availability_groups AS ag ON ag.group_id = ar.group_id \
    WHERE ag.name = @P1";
/// Columns that exist only in SQL Server 2017 and later. In older versions, every availability group uses a Windows
/// failover cluster (WSFC), and commits require no synchronized secondaries.
const COLUMNS_SINCE_2017: &str = "ag.cluster_type_desc, ag.required_synchronized_secondaries_to_commit";
/// "Invalid column name". See [`crate::client::number`] for the sources of error numbers.
const INVALID_COLUMN: u32 = 207;

/// Reads the group's state once, for a caller that sends no statement.
pub async fn read_group_state(
    params: &impl AvailabilityGroupParams,
    context: &ActionContext,
) -> Result<AvailabilityGroupState, Fault> {
    AvailabilityGroupSessions::open(params, context).await?.read_state().await
}

/// The connection details of one replica's SQL Server instance, and the session with it if one is open.
struct SqlServerReplicaSession {
    name: String,
    target: SqlServerConnectionTarget,
    session: Option<SqlServerSession>,
}

/// Sessions with all instances of an availability group, kept open between polls.
pub struct AvailabilityGroupSessions {
    group: String,
    replicas: Vec<SqlServerReplicaSession>,
}

impl AvailabilityGroupSessions {
    /// Creates the sessions with the instances that an action's parameters list.
    pub async fn open(params: &impl AvailabilityGroupParams, context: &ActionContext) -> Result<Self, Fault> {
        let (group, connection, replicas) = params.group_and_instances();
        Self::new(group, connection, replicas, context).await
    }

    /// Creates the sessions. `connection` is the instance that the action targets; it may or may not be listed in
    /// `replicas`.
    pub async fn new(
        group: &str,
        connection: &Connection,
        replicas: &[Connection],
        context: &ActionContext,
    ) -> Result<Self, Fault> {
        let mut sessions: Vec<SqlServerReplicaSession> = Vec::new();
        for connection in std::iter::once(connection).chain(replicas) {
            let target = target(connection, context).await?;
            if !target.database.eq_ignore_ascii_case("master") {
                // Require a connection to `master`, because SQL Server allows availability group DDL only in that
                // database (error 35208). Do not switch databases automatically: the host's policy was checked only for
                // the database named in the connection.
                let message = format!(
                    "the connection to {target} uses database {}, but availability group statements must \
                     run in master",
                    target.database
                );
                return Err(Fault::new(
                    btn::UNSUITABLE_CONNECTION,
                    message,
                    "Set \"database: master\" in the connection.",
                ));
            }
            if !sessions.iter().any(|session| session.target.address() == target.address()) {
                sessions.push(SqlServerReplicaSession {
                    name: connection.instance().to_owned(),
                    target,
                    session: None,
                });
            }
        }
        Ok(Self { group: group.to_owned(), replicas: sessions })
    }

    /// The instance that the action targets.
    pub fn action_target(&self) -> &SqlServerConnectionTarget {
        &self.replicas[0].target
    }

    /// Returns the connection details of the replica with this name, or `None` if no reachable instance reports that
    /// name.
    pub fn target_of(&self, state: &AvailabilityGroupState, name: &str) -> Option<&SqlServerConnectionTarget> {
        let at = state.reports.iter().position(|(_, reports)| match reports {
            ReplicaStateQueryResult::Reported(replica) => super::state::same_name(&replica.name, name),
            ReplicaStateQueryResult::Absent | ReplicaStateQueryResult::Unreachable(_) => false,
        })?;
        self.replicas.get(at).map(|session| &session.target)
    }

    /// Like [`Self::target_of`], for the primary.
    pub fn primary_target(&self, state: &AvailabilityGroupState) -> Option<SqlServerConnectionTarget> {
        self.target_of(state, &state.primary()?.name).cloned()
    }

    /// Runs a short query on the instance that the action targets.
    pub async fn query_target(&mut self, sql: &str) -> Result<Vec<SqlServerRow>, Fault> {
        let replica = &mut self.replicas[0];
        let limits = DeadlineAndCancellation::detached(QUERY_TIMEOUT);
        Ok(replica.take_session(&limits).await?.rows(sql, &[]).await?)
    }

    /// Reads the state of all instances. Fails with a split brain error if two of them still report the PRIMARY role
    /// after a grace period.
    pub fn read_state(&mut self) -> BoxFuture<'_, Result<AvailabilityGroupState, Fault>> {
        Box::pin(async move {
            let grace_deadline = Instant::now() + SPLIT_BRAIN_GRACE_PERIOD;
            loop {
                let state = self.read_state_unchecked().await;
                match check_no_split_brain(&state) {
                    Ok(()) => return Ok(state),
                    Err(fault) if Instant::now() >= grace_deadline => return Err(fault),
                    Err(_) => tokio::time::sleep(SPLIT_BRAIN_POLL_INTERVAL).await,
                }
            }
        })
    }

    /// Reads the state of all instances once. During a failover it may show two primaries.
    pub fn read_state_unchecked(&mut self) -> BoxFuture<'_, AvailabilityGroupState> {
        Box::pin(async move {
            let group = self.group.clone();
            let reports = join_all(self.replicas.iter_mut().map(|session| {
                let group = &group;
                async move { (session.name.clone(), session.query_state(group).await) }
            }));
            AvailabilityGroupState { group: group.clone(), reports: reports.await }
        })
    }
}

impl SqlServerReplicaSession {
    async fn query_state(&mut self, group: &str) -> ReplicaStateQueryResult {
        let timeout = self.target.connect_timeout + QUERY_TIMEOUT;
        // Use a separate deadline and cancellation token, so that the state can still be read after the task has timed
        // out.
        let limits = DeadlineAndCancellation::detached(timeout);
        let mut result = self.query_views(group, &limits).await;
        if matches!(result, Err(SqlServerError::Broken { .. })) {
            // A failover may have closed the old session although the instance is healthy, so retry once.
            result = self.query_views(group, &limits).await;
        }
        match result {
            Ok(views) => views.read().map_or(ReplicaStateQueryResult::Absent, |replica| {
                ReplicaStateQueryResult::Reported(Box::new(replica))
            }),
            Err(error) => ReplicaStateQueryResult::Unreachable(error.into()),
        }
    }

    /// Returns the open session, or a new one.
    async fn take_session(&mut self, limits: &DeadlineAndCancellation) -> Result<SqlServerSession, SqlServerError> {
        match self.session.take().filter(|session| !session.is_closed()) {
            Some(mut session) => {
                session.set_limits(limits.clone());
                Ok(session)
            }
            None => SqlServerSession::open(&self.target, limits).await,
        }
    }

    async fn query_views(
        &mut self,
        group: &str,
        limits: &DeadlineAndCancellation,
    ) -> Result<HadrSystemViewRows, SqlServerError> {
        let mut session = self.take_session(limits).await?;
        let group = [group.into()];
        let own = match session.rows(LOCAL_REPLICA_SQL, &group).await {
            Err(error) if error.number() == Some(INVALID_COLUMN) => {
                let older = LOCAL_REPLICA_SQL.replace(COLUMNS_SINCE_2017, "'WSFC' AS cluster_type_desc");
                session.rows(&older, &group).await?
            }
            other => other?,
        };
        let mut query =
            async |sql: &str| -> Result<Vec<SqlServerRow>, SqlServerError> { session.rows(sql, &group).await };
        let views = HadrSystemViewRows {
            own,
            modes: query(MODES_SQL).await?,
            databases: query(DATABASES_SQL).await?,
            copies: query(DATABASE_REPLICAS_SQL).await?,
            memberships: query(MEMBERSHIPS_SQL).await?,
        };
        self.session = Some(session);
        Ok(views)
    }
}
