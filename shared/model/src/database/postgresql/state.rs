//! The result of `pg.state` and `replica.status`. Older agents omit the optional fields.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use crate::replication::ReplicaState;

#[derive(Deserialize)]
pub(super) struct PgServerState {
    pub role: String,
    pub system: String,
    pub timeline: u32,
    pub wal: Option<u64>,
    pub replayed: Option<u64>,
    pub upstream: Option<String>,
    pub name: Option<String>,
    #[serde(default)]
    pub paused: bool,
    /// Describes the setting that is too low for replay to continue.
    pub low_setting: Option<String>,
    pub delay_ms: Option<u64>,
    pub replay_blocked_by: Option<String>,
    /// The value of PostgreSQL's `synchronous_standby_names` setting.
    #[serde(default)]
    pub synchronous: String,
    pub synchronous_commit: Option<String>,
    pub asynchronous_override: Option<AsynchronousOverride>,
    /// Whether a commit has waited for a synchronous standby for many seconds.
    #[serde(default)]
    pub commits_stalled: bool,
    /// Why a primary's WAL does not reach the archive.
    pub archive_failure: Option<String>,
    #[serde(default)]
    pub pending_restart: Vec<String>,
    /// The settings that should be equal on all servers.
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
    /// The line of each `pg_hba.conf` rule that admits clients, by the rule's digest.
    pub client_rules: Option<BTreeMap<String, u32>>,
    pub hot_standby: Option<bool>,
    /// Why a primary cannot commit, or why a server that is down could not start.
    pub cannot_commit: Option<String>,
    /// Why a standby could not serve after its promotion.
    pub cannot_take_over: Option<String>,
    #[serde(default)]
    pub standbys: Vec<WalSender>,
    #[serde(default)]
    pub slots: Vec<ReplicationSlot>,
    /// The highest replay position that was ever sampled under each synchronous standby's name. Baton adds it, because
    /// the server forgets a standby's position when it disconnects.
    #[serde(default)]
    pub confirmed: BTreeMap<String, u64>,
    pub replica: Option<ReplicaState>,
    pub taken_ms: Option<i64>,
    pub last_commit_ms: Option<i64>,
}

/// A role or database whose `synchronous_commit` is `off` or `local`.
#[derive(Deserialize)]
pub(super) struct AsynchronousOverride {
    pub scope: String,
    pub is_off: bool,
}

#[derive(Deserialize)]
pub(super) struct WalSender {
    pub name: String,
    pub state: String,
    pub sync: String,
    #[serde(default)]
    pub replayed: u64,
    #[serde(default)]
    pub name_is_shared: bool,
}

#[derive(Deserialize)]
pub(super) struct ReplicationSlot {
    pub name: String,
    #[serde(default)]
    pub logical: bool,
    #[serde(default)]
    pub permanent: bool,
    #[serde(default)]
    pub active: bool,
    /// The bytes of WAL that the slot retains.
    #[serde(default)]
    pub keeps: i64,
}

impl PgServerState {
    pub fn parse(data: &Value) -> Option<Self> {
        Self::deserialize(data).ok()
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

    pub fn is_synchronous(&self, standby: &str) -> bool {
        if let Some(quorum) = self.replica.as_ref().and_then(|replica| replica.quorum.as_ref()) {
            return quorum.required_acks > 0 && quorum.standbys.contains(standby);
        }
        let is_chosen = |sender: &WalSender| sender.name == standby && sender.sync == "sync";
        self.always_waits_for(standby) || (self.synchronous_standbys().0 > 0 && self.standbys.iter().any(is_chosen))
    }
}
