//! Asks every instance of a group for its state: all at once, each with a time limit of its own. This is the only
//! source of a [`GroupState`], on which every action decides, and it changes nothing.

use futures::future::BoxFuture;
use std::time::Duration;

use baton_model::{action::sql::Connection, outcome::Fault};
use futures::future::join_all;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{
    decide::two_primaries,
    state::{GroupState, Told, Views},
};
use crate::{
    action::{
        Context,
        sql::sqlserver::{fault, target},
    },
    host::sqlserver::{Error, Limits, Row, Session, Target},
};

/// How long a connected instance may take to answer five small queries.
const ANSWER_WITHIN: Duration = Duration::from_secs(4);
/// While a role moves, an old and a new state may be read together. Two primaries therefore count only if they stay.
const DOUBT_EVERY: Duration = Duration::from_millis(400);
const DOUBT: Duration = Duration::from_secs(4);

const OWN: &str = "SELECT ar.replica_server_name, \
    ag.cluster_type_desc, ag.required_synchronized_secondaries_to_commit, \
    rs.role, rs.operational_state, rs.connected_state, rs.synchronization_health, gs.primary_replica \
    FROM sys.availability_groups AS ag \
    JOIN sys.dm_hadr_availability_replica_states AS rs ON rs.group_id = ag.group_id AND rs.is_local = 1 \
    JOIN sys.availability_replicas AS ar ON ar.replica_id = rs.replica_id \
    LEFT JOIN sys.dm_hadr_availability_group_states AS gs ON gs.group_id = ag.group_id \
    WHERE ag.name = @P1";
const MODES: &str = "SELECT ar.replica_server_name, ar.availability_mode, ar.failover_mode \
    FROM sys.availability_replicas AS ar \
    JOIN sys.availability_groups AS ag ON ag.group_id = ar.group_id \
    WHERE ag.name = @P1";
const DATABASES: &str = "SELECT adc.database_name \
    FROM sys.availability_databases_cluster AS adc \
    JOIN sys.availability_groups AS ag ON ag.group_id = adc.group_id \
    WHERE ag.name = @P1";
/// The database's name comes from either view, because the catalogue shows each login only what it may see. The names
/// are not joined here, since their collations may differ (451).
const COPIES: &str = "SELECT cs.database_name, adc.database_name AS listed_name, ar.replica_server_name, \
    drs.is_local, drs.synchronization_state, drs.is_suspended, drs.suspend_reason_desc, drs.database_state, \
    drs.last_hardened_lsn, drs.end_of_log_lsn, drs.last_commit_lsn, \
    drs.recovery_lsn, drs.last_commit_time, drs.log_send_queue_size, drs.log_send_rate, drs.redo_queue_size \
    FROM sys.dm_hadr_database_replica_states AS drs \
    LEFT JOIN sys.dm_hadr_database_replica_cluster_states AS cs \
    ON cs.group_database_id = drs.group_database_id AND cs.replica_id = drs.replica_id \
    LEFT JOIN sys.availability_databases_cluster AS adc ON adc.group_database_id = drs.group_database_id \
    JOIN sys.availability_replicas AS ar ON ar.replica_id = drs.replica_id \
    JOIN sys.availability_groups AS ag ON ag.group_id = drs.group_id \
    WHERE ag.name = @P1";
const MEMBERSHIPS: &str = "SELECT cs.database_name, ar.replica_server_name, cs.is_failover_ready, cs.is_database_joined \
    FROM sys.dm_hadr_database_replica_cluster_states AS cs \
    JOIN sys.availability_replicas AS ar ON ar.replica_id = cs.replica_id \
    JOIN sys.availability_groups AS ag ON ag.group_id = ar.group_id \
    WHERE ag.name = @P1";
/// Instances before 2017 lack these columns. There, every group belongs to a cluster, and commits never wait for a
/// number of secondaries.
const SINCE_2017: &str = "ag.cluster_type_desc, ag.required_synchronized_secondaries_to_commit";
const INVALID_COLUMN: u32 = 207;

/// One instance and the session with it.
struct ReplicaSession {
    name: String,
    target: Target,
    session: Option<Session>,
}

/// The instances of one group. Their sessions stay open between looks.
pub struct ReplicaSessions {
    group: String,
    places: Vec<ReplicaSession>,
}

impl ReplicaSessions {
    /// `connection` is the instance that the action is about. It may or may not be among `replicas`.
    pub async fn new(
        group: &str,
        connection: &Connection,
        replicas: &[Connection],
        context: &Context,
    ) -> Result<Self, Fault> {
        let mut places: Vec<ReplicaSession> = Vec::new();
        for connection in std::iter::once(connection).chain(replicas) {
            let target = target(connection, context).await?;
            if !target.database.eq_ignore_ascii_case("master") {
                // DDL on groups is permitted only there (35208), and a session enters the database that the policy has
                // checked.
                let message = format!(
                    "the connection to {target} enters {}, and a group's statements go to master",
                    target.database
                );
                return Err(Fault::new("BTN-0614", message, "database: master in the connection."));
            }
            if !places.iter().any(|place| place.target.host == target.host && place.target.port == target.port) {
                places.push(ReplicaSession { name: connection.instance().to_owned(), target, session: None });
            }
        }
        Ok(Self { group: group.to_owned(), places })
    }

    /// The instance that the action is about.
    pub fn own(&self) -> &Target {
        &self.places[0].target
    }

    /// The address of the replica with this name.
    pub fn target_of(&self, state: &GroupState, name: &str) -> Option<&Target> {
        let at = state.told.iter().position(|(_, told)| match told {
            Told::Said(replica) => super::state::same(&replica.name, name),
            Told::Absent | Told::Silent(_) => false,
        })?;
        self.places.get(at).map(|place| &place.target)
    }

    /// The state of every instance. Two lasting primaries are an error, whatever the action wants.
    pub fn look(&mut self) -> BoxFuture<'_, Result<GroupState, Fault>> {
        Box::pin(async move {
            let doubted_until = Instant::now() + DOUBT;
            loop {
                let state = self.glance().await;
                match two_primaries(&state) {
                    None => return Ok(state),
                    Some(fault) if Instant::now() >= doubted_until => return Err(fault),
                    Some(_) => tokio::time::sleep(DOUBT_EVERY).await,
                }
            }
        })
    }

    /// The state of every instance at this moment. While a role moves, it may show two primaries.
    pub fn glance(&mut self) -> BoxFuture<'_, GroupState> {
        Box::pin(async move {
            let group = self.group.clone();
            let told = join_all(self.places.iter_mut().map(|place| {
                let group = &group;
                async move { (place.name.clone(), place.ask(group).await) }
            }));
            GroupState { group: group.clone(), told: told.await }
        })
    }
}

impl ReplicaSession {
    async fn ask(&mut self, group: &str) -> Told {
        let within = self.target.connect_timeout + ANSWER_WITHIN;
        // Without the task's own limits, so that the group's state can still be read after the task's time is over.
        let limits = Limits { cancel: CancellationToken::new(), deadline: Instant::now() + within };
        let mut answer = self.views(group, &limits).await;
        if matches!(answer, Err(Error::Broken { .. })) {
            // A change of role may have cut the old session, which says nothing about the instance. It is asked again.
            answer = self.views(group, &limits).await;
        }
        match answer {
            Ok(views) => views.read().map_or(Told::Absent, |replica| Told::Said(Box::new(replica))),
            Err(error) => Told::Silent(fault(&error)),
        }
    }

    async fn views(&mut self, group: &str, limits: &Limits) -> Result<Views, Error> {
        let mut session = match self.session.take().filter(|session| !session.is_over()) {
            Some(mut session) => {
                session.limit(limits.clone());
                session
            }
            None => Session::open(&self.target, limits).await?,
        };
        let group = [group.into()];
        let own = match session.rows(OWN, &group).await {
            Err(error) if error.number() == Some(INVALID_COLUMN) => {
                let older = OWN.replace(SINCE_2017, "'WSFC' AS cluster_type_desc");
                session.rows(&older, &group).await?
            }
            other => other?,
        };
        let mut ask = async |sql: &str| -> Result<Vec<Row>, Error> { session.rows(sql, &group).await };
        let views = Views {
            own,
            modes: ask(MODES).await?,
            databases: ask(DATABASES).await?,
            copies: ask(COPIES).await?,
            memberships: ask(MEMBERSHIPS).await?,
        };
        self.session = Some(session);
        Ok(views)
    }
}
