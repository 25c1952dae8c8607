//! Derives the status of PostgreSQL streaming replication from `pg.state` results. Older agents omit the optional
//! fields.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::Value;

use super::{ReplicationMode, ReplicationPosition, ReplicationRole, ReplicationState, ReplicationStatus};
use crate::{
    ids::HostName,
    time::{Moment, TimeSpan},
};

const WAL_PAGE_BYTES: u64 = 8192;
/// If the primary's flush LSN is on a WAL page boundary, a standby that is at most this many bytes behind counts as
/// caught up. Such an LSN may be in the middle of a WAL record, which the standby cannot replay yet.
const PARTIAL_RECORD_BYTES: u64 = 64 * 1024;
/// The JSON key that Baton adds to a stored `pg.synchronous` result when it notices that synchronous replication is
/// off. Its value is the time when that was noticed.
const VOIDED_KEY: &str = "voided_ms";

#[derive(Deserialize)]
struct PgServerState {
    role: String,
    system: String,
    timeline: u32,
    wal: Option<u64>,
    replayed: Option<u64>,
    upstream: Option<String>,
    name: Option<String>,
    #[serde(default)]
    paused: bool,
    /// Describes the setting that is too low for replay to continue.
    low_setting: Option<String>,
    delay_ms: Option<u64>,
    replay_blocked_by: Option<String>,
    /// The value of PostgreSQL's `synchronous_standby_names` setting.
    #[serde(default)]
    synchronous: String,
    synchronous_commit: Option<String>,
    hot_standby: Option<bool>,
    #[serde(default)]
    standbys: Vec<WalSender>,
    #[serde(default)]
    slots: Vec<ReplicationSlot>,
    /// See [`record_confirmed_wal`].
    #[serde(default)]
    confirmed: BTreeMap<String, u64>,
    replica: Option<super::ReplicaState>,
    taken_ms: Option<i64>,
}

#[derive(Deserialize)]
struct WalSender {
    name: String,
    state: String,
    sync: String,
    #[serde(default)]
    replayed: u64,
    #[serde(default)]
    name_is_shared: bool,
}

#[derive(Deserialize)]
struct ReplicationSlot {
    name: String,
    #[serde(default)]
    logical: bool,
    #[serde(default)]
    permanent: bool,
}

impl PgServerState {
    fn parse(data: &Value) -> Option<Self> {
        Self::deserialize(data).ok()
    }

    /// Parses `synchronous_standby_names` into the number of required standbys and the candidate names.
    fn synchronous_standbys(&self) -> (usize, Vec<&str>) {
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
    fn always_waits_for(&self, standby: &str) -> bool {
        let (count, names) = self.synchronous_standbys();
        count >= names.len() && !names.contains(&"*") && names.iter().any(|name| name.eq_ignore_ascii_case(standby))
    }

    /// The senders under this `application_name`, which PostgreSQL compares without regard to case.
    fn senders_of(&self, standby: &str) -> impl Iterator<Item = &WalSender> {
        self.standbys.iter().filter(move |sender| sender.name.eq_ignore_ascii_case(standby))
    }

    fn is_name_shared(&self, standby: &str) -> bool {
        self.senders_of(standby).any(|sender| sender.name_is_shared)
    }

    fn is_synchronous(&self, standby: &str) -> bool {
        if let Some(quorum) = self.replica.as_ref().and_then(|replica| replica.quorum.as_ref()) {
            return quorum.required_acks > 0 && quorum.standbys.contains(standby);
        }
        let is_chosen = |sender: &WalSender| sender.name == standby && sender.sync == "sync";
        self.always_waits_for(standby) || (self.synchronous_standbys().0 > 0 && self.standbys.iter().any(is_chosen))
    }
}

pub(super) fn parse_status(host: &HostName, data: &Value, primary: Option<&Value>) -> Option<ReplicationStatus> {
    let server = PgServerState::parse(data)?;
    let primary = primary.and_then(PgServerState::parse);
    let mut status = match server.role.as_str() {
        "primary" => primary_status(&server),
        "standby" => standby_status(host, &server, primary.as_ref()),
        _ => {
            let advice = match primary.filter(|primary| server.timeline > primary.timeline) {
                Some(_) => format!("It was promoted to timeline {}, so it must be rejoined", server.timeline),
                None => "Start it".to_owned(),
            };
            let reason = format!("PostgreSQL is not running on {host}. {advice}");
            ReplicationStatus { role: ReplicationRole::Down, reason, ..ReplicationStatus::default() }
        }
    };
    let logical_slots = server.slots.iter().filter(|slot| slot.logical && !slot.permanent).map(|slot| match status.role {
        ReplicationRole::Primary => format!(
            "logical replication slot {:?} on {host} does not move with the primary role: its consumer will be cut off",
            slot.name
        ),
        _ => format!("logical replication slot {:?} on {host} retains WAL. Drop it if it has no consumer", slot.name),
    });
    status.warnings = logical_slots.collect();
    Some(status)
}

fn positions(wal: Option<u64>) -> BTreeMap<String, u64> {
    wal.map(|wal| ("wal".to_owned(), wal)).into_iter().collect()
}

fn primary_status(server: &PgServerState) -> ReplicationStatus {
    let replayable =
        |wal: u64| if wal.is_multiple_of(WAL_PAGE_BYTES) { wal.saturating_sub(PARTIAL_RECORD_BYTES) } else { wal };
    ReplicationStatus {
        role: ReplicationRole::Primary,
        positions: positions(server.wal.map(replayable)),
        ..ReplicationStatus::default()
    }
}

fn standby_status(host: &HostName, server: &PgServerState, primary: Option<&PgServerState>) -> ReplicationStatus {
    let delay = server.delay_ms.filter(|delay| *delay > 0).map(TimeSpan);
    // `replica.stop_replication` clears `primary_conninfo`, and with it the standby's name.
    let name = server.name.as_deref().filter(|_| server.replica.is_none() || server.upstream.is_some());
    let is_synchronous = |primary: &PgServerState| primary.is_synchronous(name.unwrap_or(host.as_str()));
    let mode = match (delay, primary.map(is_synchronous)) {
        (Some(_), _) => Some(ReplicationMode::Delayed),
        (None, Some(true)) => Some(ReplicationMode::Synchronous),
        (None, Some(false)) => Some(ReplicationMode::Asynchronous),
        (None, None) => None,
    };
    let (state, reason) = if let Some(reason) = primary.and_then(|primary| divergence(server, primary)) {
        (ReplicationState::Broken, reason)
    } else if let Some(setting) = &server.low_setting {
        (ReplicationState::Paused, format!("WAL replay is paused: {setting}. Raise it and restart the standby"))
    } else if server.paused {
        (ReplicationState::Paused, "WAL replay is paused. To resume it: SELECT pg_wal_replay_resume()".to_owned())
    } else if let Some(blocker) = &server.replay_blocked_by {
        (ReplicationState::Paused, format!("WAL replay is blocked: {blocker}"))
    } else if primary.is_some_and(|primary| lacks_confirmed_wal(server, primary)) {
        let reason = "it lacks WAL that was confirmed under its name. Unless it is still replaying, it was restored, or \
                      another server uses its application_name";
        (ReplicationState::Broken, reason.to_owned())
    } else if server.upstream.is_none() {
        (ReplicationState::Disconnected, "it is not streaming WAL".to_owned())
    } else if let Some(name) = server.name.as_ref().filter(|name| server.replica.is_some() && *name != host.as_str()) {
        // A group that manages synchronous replication finds its standbys by name.
        (ReplicationState::Broken, format!("its application_name is {name:?} instead of \"{host}\". Rejoin it"))
    } else {
        let reason = delay.map(|delay| format!("recovery_min_apply_delay is {delay}"));
        (ReplicationState::Replicating, reason.unwrap_or_default())
    };
    let behind = primary.and_then(|primary| Some(primary.wal?.saturating_sub(server.replayed?)));
    ReplicationStatus {
        role: ReplicationRole::Standby,
        upstream: server.upstream.clone(),
        state,
        reason,
        mode,
        positions: positions(server.replayed),
        lag_bytes: behind.filter(|_| state != ReplicationState::Broken),
        ..ReplicationStatus::default()
    }
}

/// Whether a disconnected synchronous standby is behind a position that the primary has seen under its name. In a
/// group with a `replication` section, the proof for a promotion checks [`confirmed_position`] instead.
fn lacks_confirmed_wal(standby: &PgServerState, primary: &PgServerState) -> bool {
    let Some((name, wal)) = standby.name.as_ref().zip(standby.wal) else { return false };
    standby.replica.is_none()
        && standby.upstream.is_none()
        && primary.always_waits_for(name)
        && primary.confirmed.iter().any(|(listed, confirmed)| listed.eq_ignore_ascii_case(name) && *confirmed > wal)
}

/// Returns the names under which several servers replicate from this primary. Only those count that are synchronous or
/// among `hosts`: asynchronous standbys often share a default name.
pub fn shared_standby_names<'a>(data: &Value, hosts: impl IntoIterator<Item = &'a HostName>) -> BTreeSet<String> {
    let Some(primary) = PgServerState::parse(data) else { return BTreeSet::new() };
    let mut names = primary.synchronous_standbys().1;
    for host in hosts {
        names.push(host.as_str());
    }
    names.into_iter().filter(|name| primary.is_name_shared(name)).map(str::to_owned).collect()
}

/// Adds `confirmed` to a primary's sample: the highest replay position that was ever sampled under each synchronous
/// standby's name. `previous` is the server's last sample as primary. The server itself forgets a standby's position
/// when it disconnects.
pub fn record_confirmed_wal(data: &mut Value, previous: Option<&Value>) {
    let Some(primary) = PgServerState::parse(data).filter(|server| server.role == "primary") else { return };
    let previous = previous.and_then(PgServerState::parse);
    let previous = previous.filter(|old| old.system == primary.system && old.timeline == primary.timeline);
    let highest = |name: &str| {
        let earlier = previous.as_ref().and_then(|previous| previous.confirmed.get(name).copied());
        // A primary that ends before that position was restored, and will write other records there.
        let earlier = earlier.filter(|earlier| primary.wal >= Some(*earlier));
        Some((name.to_owned(), primary.senders_of(name).map(|sender| sender.replayed).chain(earlier).max()?))
    };
    let confirmed: BTreeMap<String, u64> = primary.synchronous_standbys().1.into_iter().filter_map(highest).collect();
    if !confirmed.is_empty() {
        data["confirmed"] = serde_json::json!(confirmed);
    }
}

/// Returns the position that a quorum of this primary's synchronous standbys had replayed. `data` is a result of
/// `replica.status`.
pub fn confirmed_position(data: &Value) -> Option<ReplicationPosition> {
    let primary = PgServerState::parse(data)?;
    let replica = primary.replica.as_ref()?;
    let (quorum, mut position) = (replica.quorum.as_ref()?, replica.position.clone()?);
    let mut replayed: Vec<u64> =
        quorum.standbys.iter().filter_map(|name| primary.confirmed.get(name).copied()).collect();
    replayed.sort_unstable();
    position.streams.get_mut("wal")?.offset =
        *replayed.iter().nth_back(usize::from(quorum.required_acks).checked_sub(1)?)?;
    Some(position)
}

fn divergence(standby: &PgServerState, primary: &PgServerState) -> Option<String> {
    if standby.system != primary.system {
        return Some(format!("its system identifier is {}, and the primary's is {}", standby.system, primary.system));
    }
    // An older timeline does not mean divergence if the standby is streaming or is a delayed standby, because it will
    // still switch to the primary's timeline.
    let is_delayed = standby.delay_ms.is_some_and(|delay| delay > 0) && standby.timeline < primary.timeline;
    (standby.upstream.is_none() && !is_delayed && standby.timeline != primary.timeline).then(|| {
        format!("it is not streaming, and is on timeline {} instead of {}", standby.timeline, primary.timeline)
    })
}

pub(super) fn has_diverged(data: &Value, primary: &Value) -> bool {
    let servers = PgServerState::parse(data).zip(PgServerState::parse(primary));
    servers.is_some_and(|(server, primary)| server.system != primary.system || server.timeline > primary.timeline)
}

pub(super) fn blocked_commits(data: &Value) -> Option<String> {
    let primary = PgServerState::parse(data).filter(|server| server.role == "primary")?;
    let confirms = |sender: &&WalSender| sender.state == "streaming" && matches!(&*sender.sync, "sync" | "quorum");
    let (required, connected) = (primary.synchronous_standbys().0, primary.standbys.iter().filter(confirms).count());
    (connected < required).then(|| {
        let setting = &primary.synchronous;
        format!(
            "synchronous_standby_names is '{setting}', and {connected} of {required} required standbys are streaming"
        )
    })
}

pub(super) fn cannot_follow(data: &Value) -> Option<String> {
    let is_off = PgServerState::parse(data)?.hot_standby == Some(false);
    is_off.then(|| "hot_standby is off. Set it to on and reload".to_owned())
}

/// The stored result of the `pg.synchronous` action. It proves that the named standbys have every acknowledged commit.
#[derive(Deserialize)]
struct SynchronousReplicationRecord {
    role: Option<String>,
    host: Option<String>,
    system: String,
    timeline: u32,
    standbys: Vec<String>,
    taken_ms: Option<i64>,
}

fn valid_proof(fact: &Value) -> Option<SynchronousReplicationRecord> {
    SynchronousReplicationRecord::deserialize(fact)
        .ok()
        .filter(|proof| proof.role.is_none() && !proof.standbys.is_empty())
}

/// Invalidates `fact` if the host's current status contradicts it. `fact` is a stored `pg.synchronous` result, which
/// proves that replication is synchronous. `data` is the `pg.state` result from `host`. Returns whether the proof was
/// invalidated. With `counts_senders`, a second server under a standby's name contradicts it too.
///
/// The proof is invalidated by adding a `role` field to it. This works with every Baton release, because all agents and
/// runbooks reject a proof that has this field. The proof is not deleted, because older runbooks would then fall back
/// to another stored result.
pub fn void_contradicted_proof(
    fact: &mut Value,
    host: &HostName,
    data: &Value,
    seen: Moment,
    counts_senders: bool,
) -> bool {
    let Some((proof, server)) = valid_proof(fact).zip(PgServerState::parse(data)) else { return false };
    let is_same_primary = server.role == "primary"
        && server.system == proof.system
        && proof.host.as_ref().map_or(server.timeline == proof.timeline, |proven| proven == host.as_str())
        && server.timeline >= proof.timeline;
    // Ignore a server status that is older than the synchronous replication proof. Both timestamps come from the same
    // host's clock, so they can be compared.
    let is_newer = proof.taken_ms.zip(server.taken_ms).is_none_or(|(proven, sampled)| sampled > proven);
    // A proof of synchronous replication is valid only on the PostgreSQL timeline on which it was taken. If the same
    // server is promoted again later, it starts a new timeline, which invalidates the proof.
    let confirms =
        |standby: &String| server.always_waits_for(standby) && !(counts_senders && server.is_name_shared(standby));
    let holds = server.timeline == proof.timeline && proof.standbys.iter().all(confirms);
    let is_contradicted = is_same_primary && is_newer && !holds;
    if is_contradicted {
        fact["role"] = "primary".into();
        // Record when the proof became invalid, which raises an alert that synchronous replication was turned off. Do
        // not record it if the timeline has changed, because then a promotion invalidated the proof and no setting was
        // changed.
        if server.timeline == proof.timeline {
            fact[VOIDED_KEY] = seen.0.into();
        }
    }
    is_contradicted
}

/// Invalidates `fact` if it is a proof of synchronous replication, and raises the same alert as a contradiction does.
pub fn void_proof(fact: &mut Value, now: Moment) {
    if valid_proof(fact).is_some() {
        fact["role"] = "primary".into();
        fact[VOIDED_KEY] = now.0.into();
    }
}

/// Returns when Baton last noticed that synchronous replication was turned off, according to the stored
/// `pg.synchronous` results. Returns `None` if that never happened, or if a run has since stored a new valid result.
pub fn voided_proof_time(facts: &BTreeMap<String, Value>) -> Option<Moment> {
    let voided =
        facts.values().filter_map(|fact| Some((fact.get(VOIDED_KEY)?.as_u64()?, fact.get("timeline")?.as_u64()?)));
    let (time, timeline) = voided.max()?;
    let is_replaced = facts.values().filter_map(valid_proof).any(|proof| u64::from(proof.timeline) >= timeline);
    (!is_replaced).then_some(Moment(time))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn primary(setting: &str, changes: Value) -> Value {
        let mut data =
            json!({ "role": "primary", "system": "7", "timeline": 2, "synchronous": setting, "taken_ms": 20 });
        changes.as_object().expect("fields").iter().for_each(|(key, value)| data[key] = value.clone());
        data
    }

    #[test]
    fn stored_sync_replication_record_is_invalidated_when_commits_become_asynchronous() {
        let host = HostName::new("pg1").expect("a name");
        let shared =
            |name: &str| json!({ "standbys": [{ "name": name, "state": "", "sync": "", "name_is_shared": true }] });
        for (data, is_voided) in [
            (primary("2 (pg2, pg3)", shared("PG3")), true),
            (primary("2 (pg2, pg3)", shared("walreceiver")), false),
            (primary(r#"2 ("pg2", "pg3")"#, json!({})), false),
            (primary("ANY 2 (PG2, pg3)", json!({})), false),
            (primary("", json!({})), true),
            (primary("pg2, pg3", json!({})), true),
            (primary("FIRST 1 (pg2, pg3)", json!({})), true),
            (primary("2 (pg2, *)", json!({})), true),
            (primary("2 (pg2, pg3)", json!({ "synchronous_commit": "local" })), true),
            (primary("", json!({ "taken_ms": 9 })), false),
            (primary("2 (pg2, pg3)", json!({ "timeline": 3 })), true),
            (primary("", json!({ "timeline": 1 })), false),
            (primary("", json!({ "role": "dead" })), false),
        ] {
            let mut fact =
                json!({ "host": "pg1", "system": "7", "timeline": 2, "standbys": ["pg2", "pg3"], "taken_ms": 10 });
            assert_eq!(void_contradicted_proof(&mut fact, &host, &data, Moment(5), true), is_voided, "{data}");
            assert_eq!(valid_proof(&fact).is_none(), is_voided);
            let raises_alert = is_voided && data["timeline"] == 2;
            assert_eq!(voided_proof_time(&[("waited".to_owned(), fact)].into()), raises_alert.then_some(Moment(5)));
        }
    }

    #[test]
    fn confirmed_wal_outlives_its_sender_but_not_a_restore_or_promotion() {
        let sender = json!({ "name": "pg2", "state": "streaming", "sync": "sync", "replayed": 90 });
        let mut first = primary("pg2", json!({ "wal": 100, "standbys": [sender] }));
        record_confirmed_wal(&mut first, None);
        let confirmed_after = |changes: Value| {
            let mut next = primary("pg2", changes);
            record_confirmed_wal(&mut next, Some(&first));
            next["confirmed"]["pg2"].as_u64()
        };
        assert_eq!(confirmed_after(json!({ "wal": 100 })), Some(90));
        assert_eq!(confirmed_after(json!({ "wal": 80 })), None);
        assert_eq!(confirmed_after(json!({ "wal": 100, "timeline": 3 })), None);
    }

    #[test]
    fn commits_are_blocked_without_enough_synchronous_standbys() {
        let one = json!({ "standbys": [{ "name": "pg2", "state": "streaming", "sync": "sync" }] });
        assert_eq!(blocked_commits(&primary("", json!({}))), None);
        assert_eq!(blocked_commits(&primary("pg2, pg3", one.clone())), None);
        assert!(blocked_commits(&primary("2 (pg2, pg3)", one)).is_some_and(|reason| reason.contains("1 of 2")));
    }
}
