//! Reads and changes the replication slots of the local server, and the settings that a primary and a standby share.

use std::collections::BTreeMap;

use baton_agent_host::{
    action::{ActionContext, PollBackoff},
    system::{
        blocking::{self, BlockingCallHandle},
        resources::DiskSpace,
    },
};
use baton_model::{action::pg::PgSyncSlotsParams, database::LogicalDecoding, outcome::Fault};
use serde::{Deserialize, Serialize};
use tokio_postgres::{Row, types::ToSql};

use crate::{
    pg::{
        consumers,
        server::{POLL_INTERVAL_MAX, find_and_inspect, open_session},
    },
    postgres::PgSession,
    postmaster::{LocalPgServer, LocalPgServerStatus, PgServerMode},
};

/// Records the permanent slots on each server. Status queries read it, and it identifies the copies that Baton may drop.
pub(super) const PERMANENT_SETTING: &str = "baton.permanent_slots";
const KEEP_SIZE_SETTING: &str = "max_slot_wal_keep_size";
const KEEP_SIZE_BYTES_MIN: u64 = 1 << 30;

/// A logical slot without `confirmed_flush_lsn` is still being created. Some columns are only in newer versions.
const SLOTS_QUERY: &str = "SELECT slot_name::text, (restart_lsn - '0/0')::int8, (confirmed_flush_lsn - '0/0')::int8,
    database::text, plugin::text, coalesce((to_jsonb(s) ->> 'two_phase')::bool, false),
    active OR coalesce((to_jsonb(s) ->> 'synced')::bool AND pg_is_in_recovery(), false),
    coalesce(wal_status = 'lost', false), slot_type = 'physical' AND (xmin IS NOT NULL OR catalog_xmin IS NOT NULL),
    catalog_xmin::text::int8, coalesce((to_jsonb(s) ->> 'failover')::bool, false)
    FROM pg_replication_slots s WHERE NOT temporary AND (slot_type = 'physical' OR confirmed_flush_lsn IS NOT NULL)
    ORDER BY 1";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReplicationSlot {
    pub name: String,
    /// `restart_lsn`, unless the slot was never used.
    pub restart: Option<u64>,
    /// The position that the consumer has confirmed.
    pub confirmed: Option<u64>,
    pub logical: Option<LogicalDecoding>,
    /// The slot's state file on the primary, packed.
    pub packed_state: Option<String>,
    /// The key of its snapshot in [`PrimarySlots::snapshots`], if it has one.
    pub snapshot_path: Option<String>,
    /// Whether a consumer, or PostgreSQL's own slot synchronization, owns the slot.
    #[serde(skip)]
    pub is_in_use: bool,
    #[serde(skip)]
    pub is_lost: bool,
    /// Whether a physical slot holds back `VACUUM`.
    #[serde(skip)]
    pub holds_xmin: bool,
    #[serde(skip)]
    pub catalog_xmin: Option<u32>,
}

impl ReplicationSlot {
    fn from_row(row: &Row) -> Self {
        let position = |column: usize| row.get::<_, Option<i64>>(column).and_then(|lsn| u64::try_from(lsn).ok());
        let decoding = row.get::<_, Option<String>>(3).zip(row.get::<_, Option<String>>(4));
        Self {
            name: row.get(0),
            restart: position(1),
            confirmed: position(2).or(position(1)),
            logical: decoding.map(|(database, plugin)| LogicalDecoding {
                database,
                plugin,
                two_phase: row.get(5),
                failover: row.get(10),
            }),
            packed_state: None,
            snapshot_path: None,
            is_in_use: row.get(6),
            is_lost: row.get(7),
            holds_xmin: row.get(8),
            catalog_xmin: row.get::<_, Option<i64>>(9).and_then(|xid| u32::try_from(xid).ok()),
        }
    }
}

/// The result of the action on the primary, and its input on a standby.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PrimarySlots {
    pub system: String,
    pub timeline: u32,
    /// The permanent slots that exist and have not been invalidated.
    pub slots: Vec<ReplicationSlot>,
    /// The `baton_HOST` slots.
    pub member_slots: Vec<String>,
    /// The `catalog_xmin` of each physical slot that is in use, read before `slots`.
    pub catalog_xmins: BTreeMap<String, u32>,
    /// The packed snapshots that fit into the result. Slots at the same position share one. Only a new copy needs it.
    #[serde(default)]
    pub snapshots: BTreeMap<String, String>,
}

/// A session with the local server.
pub(super) struct SlotServer<'a> {
    pub params: &'a PgSyncSlotsParams,
    pub context: &'a ActionContext,
    pub server: LocalPgServer,
    pub status: LocalPgServerStatus,
    pub session: PgSession,
    pub is_standby: bool,
}

impl<'a> SlotServer<'a> {
    pub async fn connect(params: &'a PgSyncSlotsParams, context: &'a ActionContext) -> Result<Self, Fault> {
        let (server, status) = find_and_inspect(&params.server, context).await?;
        let session = open_session(&server, &status, context).await?;
        let is_standby = status.mode() == PgServerMode::ReadOnly;
        Ok(Self { params, context, server, status, session, is_standby })
    }

    pub async fn query(&self, sql: &str, params: &[&(dyn ToSql + Sync)]) -> Result<Vec<Row>, Fault> {
        Ok(self.session.rows(sql, params).await?)
    }

    pub async fn query_row(&self, sql: &str, params: &[&(dyn ToSql + Sync)]) -> Result<Row, Fault> {
        Ok(self.session.row(sql, params).await?)
    }

    pub async fn slots(&self) -> Result<Vec<ReplicationSlot>, Fault> {
        Ok(self.query(SLOTS_QUERY, &[]).await?.iter().map(ReplicationSlot::from_row).collect())
    }

    pub async fn drop_slot(&self, name: &str) -> Result<(), Fault> {
        self.query("SELECT pg_drop_replication_slot($1)", &[&name]).await?;
        self.context.output().line(format!("dropped replication slot {name}"));
        Ok(())
    }

    pub async fn setting(&self, name: &str) -> Result<String, Fault> {
        Ok(self.query_row("SELECT coalesce(current_setting($1, true), '')", &[&name]).await?.get(0))
    }

    /// Changes a setting, and waits until it is in effect.
    pub async fn set(&self, name: &str, value: &str) -> Result<(), Fault> {
        let (before, mut backoff) = (self.setting(name).await?, PollBackoff::up_to(POLL_INTERVAL_MAX));
        if before == value {
            return Ok(());
        }
        self.server.write_settings(&self.status, &[(name, value)])?;
        while self.setting(name).await? == before {
            if !backoff.pause(self.context).await {
                let message = format!("cannot set {name} on {}: it is still {before:?}", self.server.name);
                return Err(Fault::new(
                    btn::PG_UNEXPECTED_STATE,
                    message,
                    "Look for a configuration error in the server's log.",
                ));
            }
        }
        self.context.output().line(format!("set {name} to '{value}'"));
        Ok(())
    }

    async fn needs_keep_size(&self) -> Result<bool, Fault> {
        Ok(!self.params.permanent.is_empty() && self.setting(KEEP_SIZE_SETTING).await? == "-1")
    }

    /// Describes what [`Self::configure`] would change.
    pub async fn pending_settings(&self) -> Result<Vec<String>, Fault> {
        let is_list_changed = self.setting(PERMANENT_SETTING).await? != self.params.permanent.join(",");
        let settings = [(PERMANENT_SETTING, is_list_changed), (KEEP_SIZE_SETTING, self.needs_keep_size().await?)];
        let own = settings.into_iter().filter(|(_, is_pending)| *is_pending).map(|(name, _)| name);

        let of_consumers = consumers::pending_settings(self.params.hold_consumers, &self.server, &self.session).await?;
        Ok(own.chain(of_consumers.into_iter().map(|(name, _)| name)).map(|name| format!("set {name}")).collect())
    }

    /// Call this after any change of the `baton_HOST` slots.
    pub async fn update_consumer_settings(&self) -> Result<(), Fault> {
        consumers::update_settings(self.params.hold_consumers, &self.server, &self.status, &self.session).await
    }

    /// Records the permanent slots, and limits the WAL that slots retain.
    pub async fn configure(&self) -> Result<(), Fault> {
        if self.needs_keep_size().await? {
            let wal = self.server.data.join("pg_wal");
            let measure = move |call: &BlockingCallHandle| DiskSpace::of(&wal, call);
            let disk = blocking::run_blocking_call(self.context.lookup_timeout(), measure).await?.map_err(|error| {
                let message = format!("cannot read the free space for the WAL of {}: {error}", self.server.name);
                Fault::new(btn::PG_NO_PERMISSION, message, format!("Set {KEEP_SIZE_SETTING} yourself."))
            })?;
            let end = self.wal_end().await?;
            let oldest = self.slots().await?.iter().filter_map(|slot| slot.restart).min().unwrap_or(end);
            let limit = end.saturating_sub(oldest) + (disk.bytes / 4).min(disk.free_bytes / 2).max(KEEP_SIZE_BYTES_MIN);
            self.set(KEEP_SIZE_SETTING, &format!("{}MB", (limit >> 20).min(i32::MAX as u64))).await?;
        }
        self.set(PERMANENT_SETTING, &self.params.permanent.join(",")).await
    }

    /// The position that a primary has written, or that a standby has replayed.
    pub async fn wal_end(&self) -> Result<u64, Fault> {
        let sql = "SELECT (CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END
            - '0/0')::int8";
        Ok(u64::try_from(self.query_row(sql, &[]).await?.get::<_, i64>(0)).unwrap_or_default())
    }

    pub fn wrong_role(&self, expected: &str) -> Fault {
        let message = format!("{} is not {expected}: {}", self.server.name, self.status.describe());
        Fault::new(
            btn::PG_START_FAILED,
            message,
            "Run this step without \"primary\" on the primary, and with it on its standbys.",
        )
    }
}
