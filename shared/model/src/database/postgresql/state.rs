//! The result of `pg.state` and `replica.status`. The agent writes these types, and the coordinators read them.
//!
//! Older agents omit the optional fields. Runbooks can tell a null from an absent key, so each field keeps its form.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_with::skip_serializing_none;

use super::crashes::PgCrashHistory;
use crate::{
    database::DurableLog,
    open_enum,
    replication::{ReplicaState, ReplicationPosition},
};

open_enum! {
    #[derive(Default)]
    pub enum PgServerRole {
        Primary = "primary",
        Standby = "standby",
        /// A primary that was shut down cleanly.
        StoppedPrimary = "stopped",
        /// A standby that is not running.
        StoppedStandby = "ended",
        #[default]
        CrashedPrimary = "dead",
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct PgServerState {
    pub role: PgServerRole,
    pub system: String,
    /// The major version.
    pub version: Option<u32>,
    pub timeline: u32,
    pub wal: Option<u64>,
    pub replayed: Option<u64>,
    pub upstream: Option<String>,
    #[serde(default)]
    pub streaming: bool,
    pub name: Option<String>,
    #[serde(default)]
    pub paused: bool,
    /// Describes the setting that is too low for replay to continue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub low_setting: Option<String>,
    pub delay_ms: Option<u64>,
    pub replay_blocked_by: Option<String>,
    /// The value of PostgreSQL's `synchronous_standby_names` setting.
    #[serde(default)]
    pub synchronous: String,
    pub synchronous_commit: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub asynchronous_override: Option<AsynchronousOverride>,
    /// An enabled subscription with `synchronous_commit = off`, which confirms rows before a standby has them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub asynchronous_subscription: Option<String>,
    /// The OID of the newest subscription. Set in a primary's sample.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub newest_subscription: Option<i64>,
    /// The value of `newest_subscription` when the subscriptions' settings were last read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checked_subscription: Option<i64>,
    /// Whether `replica.set_synchronous` would alter a subscription, and has not just failed to.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub subscriptions_need_update: bool,
    /// Whether a commit has waited for a synchronous standby for many seconds.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub commits_stalled: bool,
    /// Whether a lock on a system catalog blocks logins or queries, so that this state was read from files and processes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_catalog_locked: bool,
    /// Whether a server that counts as down has processes, and accepts no connections yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_closed: bool,
    /// Why a primary's WAL does not reach the archive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archive_failure: Option<String>,
    /// Set in a primary's sample.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub crash_history: Option<PgCrashHistory>,
    /// Why the server cannot reload its configuration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub config_error: Option<String>,
    /// What a reload ignores in the configuration files, but a start would fail on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_error: Option<String>,
    /// The findings that only need the operator's attention.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Why a standby would serve worse than another after its promotion.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drawbacks: Vec<String>,
    /// The subject of each check that has failed or hung, with the reason.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub not_checked: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub durable_log: Option<DurableLog>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pending_restart: Option<Vec<String>>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub runs_deleted_binary: bool,
    /// Whether `replica.promote` can start this stopped primary without recovery, which would empty unlogged tables.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub starts_without_recovery: bool,
    /// Where a primary's timeline left the one before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forked_from: Option<ReplicationPosition>,
    /// What keeps a database from working on this host, each with a database that it concerns.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub database_problems: BTreeMap<String, String>,
    /// Why clients cannot use a part of a primary's data, with the remedy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unusable_data: Option<String>,
    /// The addresses at which the server's port is open. Empty if they are unknown.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub listens_at: BTreeSet<IpAddr>,
    /// The host's addresses that `listen_addresses` names, but the server has not bound.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unbound_addresses: BTreeSet<IpAddr>,
    /// The settings that should be equal on all servers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settings: Option<BTreeMap<String, String>>,
    /// The line of each `pg_hba.conf` rule that admits clients, by the rule's digest. Absent if the server is down,
    /// and null if it has too many rules.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_rules: Option<Option<BTreeMap<String, i32>>>,
    pub hot_standby: Option<bool>,
    /// Why a primary cannot commit, or why a server that is down could not start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cannot_commit: Option<String>,
    /// Why the promotion of a standby would fail, or lose data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cannot_take_over: Option<String>,
    #[serde(default)]
    pub standbys: Vec<WalSender>,
    #[serde(default)]
    pub slots: Vec<ReplicationSlot>,
    /// How many entries of `standbys` did not fit into the result.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub omitted_standbys: usize,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub omitted_slots: usize,
    /// The highest replay position that was ever sampled under each synchronous standby's name. Baton adds it, because
    /// the server forgets a standby's position when it disconnects.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub confirmed: BTreeMap<String, u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replica: Option<ReplicaState>,
    pub taken_ms: Option<i64>,
    pub last_commit_ms: Option<i64>,
}

fn is_zero(count: &usize) -> bool {
    *count == 0
}

/// A role or database whose `synchronous_commit` is `off` or `local`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AsynchronousOverride {
    pub scope: String,
    pub is_off: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct WalSender {
    pub name: String,
    #[serde(default)]
    pub address: String,
    pub state: String,
    pub sync: String,
    /// The bytes of WAL that the standby has not flushed yet.
    #[serde(default)]
    pub behind: u64,
    #[serde(default)]
    pub replayed: u64,
    #[serde(default)]
    pub name_is_shared: bool,
    /// Whether the standby has been sent WAL, and has confirmed none for many seconds.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_stalled: bool,
    /// Whether a sample has seen the standby alive: it has confirmed WAL just now, or no commit waits for it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_confirming: bool,
}

#[skip_serializing_none]
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ReplicationSlot {
    pub name: String,
    #[serde(default)]
    pub logical: bool,
    /// Whether the slot was listed as permanent when `pg.sync_slots` last ran on this server.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub permanent: bool,
    /// Whether this is a copy of a logical slot whose catalog rows the primary may not be keeping. Only permanent slots
    /// report it.
    pub unverified: Option<bool>,
    /// Only permanent logical slots report it, and released agents do not.
    pub decoding: Option<LogicalDecoding>,
    /// `wal_status`, which is empty if the slot was never used.
    #[serde(default)]
    pub status: String,
    #[serde(default)]
    pub active: bool,
    /// The bytes of WAL that the slot retains.
    #[serde(default)]
    pub keeps: i64,
}

/// The properties that the copy of a logical slot must share with the primary's slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogicalDecoding {
    pub database: String,
    pub plugin: String,
    pub two_phase: bool,
    #[serde(default)]
    pub failover: bool,
}

impl ReplicationSlot {
    pub fn is_lost(&self) -> bool {
        self.status == "lost"
    }

    pub fn is_unverified(&self) -> bool {
        self.unverified == Some(true)
    }
}

impl PgServerState {
    pub fn parse(data: &Value) -> Option<Self> {
        Self::deserialize(data).ok()
    }

    /// Names a subscription that may confirm rows before a standby has them, which is the default for a new one.
    pub fn unprotected_subscription(&self) -> Option<String> {
        let unchecked = self.newest_subscription.filter(|newest| Some(*newest) > self.checked_subscription);
        self.asynchronous_subscription.clone().or_else(|| Some(format!("with OID {} (not checked)", unchecked?)))
    }

    /// Parses `synchronous_standby_names` into the number of required standbys and the candidate names.
    pub fn synchronous_standbys(&self) -> (usize, Vec<&str>) {
        if matches!(self.synchronous_commit.as_deref(), Some("off" | "local")) {
            return (0, Vec::new());
        }
        let (count, list) = match self.synchronous.split_once('(').filter(|(head, _)| !head.contains('"')) {
            Some((head, list)) => {
                let count = head.trim_matches(|c: char| !c.is_ascii_digit()).parse().unwrap_or(1);
                (count, list.trim_end().trim_end_matches(')'))
            }
            None => (1, self.synchronous.as_str()),
        };
        let names = list.split(',').map(|name| name.trim().trim_matches('"')).filter(|name| !name.is_empty());
        let names: Vec<&str> = names.collect();
        (if names.is_empty() { 0 } else { count }, names)
    }

    /// Whether every commit requires an acknowledgment from this standby.
    pub fn always_waits_for(&self, standby: &str) -> bool {
        let (count, names) = self.synchronous_standbys();
        count >= names.len() && !names.contains(&"*") && names.iter().any(|name| name.eq_ignore_ascii_case(standby))
    }

    /// The senders under this `application_name`, which PostgreSQL compares without regard to case.
    pub fn senders_of(&self, standby: &str) -> impl Iterator<Item = &WalSender> {
        self.standbys.iter().filter(move |sender| sender.name.eq_ignore_ascii_case(standby))
    }

    pub fn is_name_shared(&self, standby: &str) -> bool {
        self.senders_of(standby).any(|sender| sender.name_is_shared)
    }

    /// Standbys that share a name cannot be told apart.
    pub fn is_stalled(&self, standby: &str) -> bool {
        self.senders_of(standby).any(|sender| sender.is_stalled && !sender.name_is_shared)
    }

    pub fn is_synchronous(&self, standby: &str) -> bool {
        if let Some(quorum) = self.replica.as_ref().and_then(|replica| replica.quorum.as_ref()) {
            return quorum.required_acks > 0 && quorum.standbys.contains(standby);
        }
        let is_chosen = |sender: &WalSender| sender.name == standby && sender.sync == "sync";
        self.always_waits_for(standby) || (self.synchronous_standbys().0 > 0 && self.standbys.iter().any(is_chosen))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn unset_fields_stay_null_or_absent_as_released() {
        let mut released = json!({
            "role": "dead", "system": "", "version": 15, "timeline": 0, "wal": null, "replayed": null,
            "upstream": null, "streaming": false, "synchronous": "", "standbys": [], "slots": [], "taken_ms": 1,
            "last_commit_ms": null, "paused": false, "name": null, "delay_ms": 0, "replay_blocked_by": null,
            "synchronous_commit": null, "hot_standby": null,
        });
        let state = PgServerState { version: Some(15), taken_ms: Some(1), delay_ms: Some(0), ..Default::default() };
        assert_eq!(json!(state), released);

        released["client_rules"] = Value::Null;
        assert_eq!(json!(PgServerState { client_rules: Some(None), ..state }), released);
    }

    #[test]
    fn every_released_key_is_read_and_written() {
        let sender = json!({
            "name": "pg2", "address": "::1", "state": "streaming", "sync": "sync", "behind": 1, "replayed": 8,
            "name_is_shared": false,
        });
        let slots = json!([
            { "name": "a", "active": true, "status": "reserved", "keeps": 1, "logical": false },
            {
                "name": "b", "active": false, "status": "", "keeps": 0, "logical": true, "permanent": true,
                "unverified": false,
            },
        ]);
        let released = json!({
            "role": "primary", "system": "7", "version": 15, "timeline": 2, "wal": 9, "replayed": 8,
            "upstream": "pg1:5432", "streaming": true, "synchronous": "pg2", "standbys": [sender], "slots": slots,
            "taken_ms": 2, "last_commit_ms": 1, "paused": true, "name": "pg1", "delay_ms": 3, "replay_blocked_by": "a",
            "synchronous_commit": "on", "hot_standby": true, "pending_restart": [], "settings": {},
            "client_rules": { "digest": 4 }, "config_error": "b", "low_setting": "c", "cannot_take_over": "d",
            "cannot_commit": "e", "asynchronous_override": { "scope": "f", "is_off": false }, "archive_failure": "g",
            "commits_stalled": true, "confirmed": { "pg2": 8 },
        });
        assert_eq!(json!(PgServerState::parse(&released)), released);
    }
}
