//! PostgreSQL streaming replication.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use serde_json::{Value, json};

use super::{
    CommitEvidence, Database, DatabaseRules, FailoverSamples, RecentCrashes, ServerListeners, ServerReport,
    ServerSample, UnprotectedCommits,
};
use crate::{
    data_loss::{DataLossEstimate, TimestampedHostSample},
    ids::HostName,
    outcome::Fault,
    replication::{
        PLACEHOLDER_STANDBY, ReplicationMode, ReplicationPosition, ReplicationRole, ReplicationState,
        ReplicationStatus, slots::MANAGED_PREFIX,
    },
    time::TimeSpan,
};

pub(super) mod crashes;
mod loss;
mod shrink;
pub(super) mod state;
pub(super) mod stored_proof;

use state::{PgServerRole, PgServerState, ReplicationSlot, WalSender};

const WAL_PAGE_BYTES: u64 = 8192;
/// If the primary's flush LSN is on a WAL page boundary, a standby that is at most this many bytes behind counts as
/// caught up. Such an LSN may be in the middle of a WAL record, which the standby cannot replay yet.
const PARTIAL_RECORD_BYTES: u64 = 64 * 1024;
/// An inactive slot on a primary is reported once it retains this much WAL. Its consumer may only be restarting.
const INACTIVE_SLOT_BYTES_MAX: i64 = 1 << 30;

#[derive(Debug)]
pub struct PostgreSql;

impl Database for PostgreSql {
    fn rules(&self) -> DatabaseRules {
        DatabaseRules {
            identifies_primary: true,
            delay_blocks_promotion: true,
            synchronous_blocks_commits: true,
            estimates_loss: true,
            counts_omissions: true,
            ..DatabaseRules::default()
        }
    }

    fn read(&self, sample: &ServerSample<'_>) -> Option<ServerReport> {
        let (server, primary) = (PgServerState::parse(sample.data)?, sample.primary.and_then(PgServerState::parse));
        let cannot_follow = server.hot_standby == Some(false);
        let unusable_database = primary.as_ref().and_then(|primary| {
            let mut own = server.database_problems.iter();
            let (problem, database) = own.find(|(problem, _)| !primary.database_problems.contains_key(*problem))?;
            Some(format!("database {database} {problem}"))
        });
        let unbound = primary.as_ref().and_then(|primary| {
            server.unbound_addresses.difference(&primary.unbound_addresses).next().map(describe_unbound_address)
        });
        Some(ServerReport {
            asynchronous_fallback: None,
            drawback: server.drawbacks.first().cloned().or(unbound).or(unusable_database),
            status: status(sample.host, &server, primary.as_ref()),
            has_diverged: primary
                .is_some_and(|primary| server.system != primary.system || server.timeline > primary.timeline),
            blocked_commits: blocked_commits(&server),
            cannot_commit: cannot_commit(&server, sample.peers),
            unprotected_commits: unprotected_commits(&server),
            cannot_take_over: server.cannot_take_over.clone(),
            cannot_follow: cannot_follow.then(|| "hot_standby is off. Set it to on and reload".to_owned()),
            blocked_log_truncation: None,
            missing_objects_remedy: None,
            archive_failure: server.archive_failure.clone(),
            shared_standby_names: shared_standby_names(&server, sample.peers),
        })
    }

    fn listeners(&self, data: &Value) -> Option<ServerListeners> {
        let addresses = PgServerState::parse(data)?.listens_at;
        Some(ServerListeners { addresses, wildcard_setting: "listen_addresses = '*'" })
    }

    fn commit_obstacle_in(&self, failure: &Fault) -> Option<String> {
        let is_obstacle = failure.code == btn::PG_OUT_OF_RESOURCES || failure.code == btn::PG_LOGINS_FAIL;
        is_obstacle.then(|| failure.message.trim_end_matches('.').to_owned())
    }

    fn partial_outage_in(&self, failure: &Fault) -> Option<String> {
        (failure.code == btn::PG_SOCKET_MISSING).then(|| {
            format!(
                "{}. Do that by hand: the agent cannot connect either, so until then Baton can neither repair this \
                 group nor release blocked commits",
                failure.message.trim_end_matches('.')
            )
        })
    }

    fn estimate_loss(&self, samples: &FailoverSamples<'_>, estimate: &mut DataLossEstimate) -> bool {
        loss::estimate(samples).map(|line| estimate.databases.push(line)).is_some()
    }

    fn commit_evidence(&self, data: &Value) -> Option<CommitEvidence> {
        let primary = PgServerState::parse(data)?;
        let has_shared_name = !shared_standby_names(&primary, &[]).is_empty();
        let potential = primary.standbys.iter().filter(|sender| sender.sync == "potential");
        let potential = potential.map(|sender| sender.name.clone()).collect();
        let confirmed = confirmed_position(&primary);
        let confirming = primary.standbys.iter().filter(|sender| sender.is_confirming && !sender.name_is_shared);
        let confirming = confirming.map(|sender| sender.name.clone()).collect();
        let asynchronous_subscription = primary.unprotected_subscription();
        let PgServerState { forked_from, durable_log, .. } = primary;
        Some(CommitEvidence {
            confirmed,
            has_shared_name,
            potential,
            forked_from,
            asynchronous_subscription,
            confirming,
            durable_log,
        })
    }

    fn shrink(&self, data: &mut Value) {
        if let Some(mut state) = PgServerState::parse(data) {
            state.shrink_to_fit();
            *data = json!(state);
        }
    }

    fn crashes(&self, sample: &TimestampedHostSample) -> Option<RecentCrashes> {
        crashes::read_crashes(sample)
    }

    fn carry_over(&self, data: &mut Value, previous: Option<&Value>) {
        let Some(primary) = PgServerState::parse(data).filter(|server| server.role == PgServerRole::Primary) else {
            return;
        };
        let previous = previous.and_then(PgServerState::parse);
        let previous = previous.filter(|old| old.system == primary.system && old.timeline == primary.timeline);
        let highest = |name: &str| {
            let earlier = previous.as_ref().and_then(|previous| previous.confirmed.get(name).copied());
            // A primary that ends before that position was restored, and will write other records there.
            let earlier = earlier.filter(|earlier| primary.wal >= Some(*earlier));
            Some((name.to_owned(), primary.senders_of(name).map(|sender| sender.replayed).chain(earlier).max()?))
        };
        let confirmed: BTreeMap<String, u64> =
            primary.synchronous_standbys().1.into_iter().filter_map(highest).collect();
        if !confirmed.is_empty() {
            data["confirmed"] = json!(confirmed);
        }

        // The agent forgets the results of its checks when it or the server restarts.
        let is_unchecked = primary.newest_subscription.is_some() && primary.checked_subscription.is_none();
        if let Some(previous) =
            previous.as_ref().filter(|_| is_unchecked && primary.asynchronous_subscription.is_none())
        {
            data["checked_subscription"] = json!(previous.checked_subscription);
            data["asynchronous_subscription"] = json!(previous.asynchronous_subscription);
        }

        if let Some(earlier) = previous.and_then(|previous| previous.crash_history) {
            let history = primary.crash_history.map_or(earlier, |sampled| earlier.advance(sampled));
            data["crash_history"] = json!(history);
        }
    }
}

fn status(host: &HostName, server: &PgServerState, primary: Option<&PgServerState>) -> ReplicationStatus {
    let mut status = match server.role {
        PgServerRole::Primary => primary_status(server),
        PgServerRole::Standby => standby_status(host, server, primary),
        _ => {
            let advice = match primary.filter(|primary| server.timeline > primary.timeline) {
                Some(_) => format!("It was promoted to timeline {}, so it must be rejoined", server.timeline),
                None => "Start it".to_owned(),
            };
            let reason = match &server.cannot_commit {
                Some(obstacle) => format!("PostgreSQL is not running on {host}, and {obstacle}"),
                None if server.is_closed => match &server.unusable_data {
                    Some(problem) => format!("on {host}, {problem}"),
                    None => format!("PostgreSQL on {host} accepts no connections until it has replayed more WAL"),
                },
                None => format!("PostgreSQL is not running on {host}. {advice}"),
            };
            ReplicationStatus { role: ReplicationRole::Down, reason, ..ReplicationStatus::default() }
        }
    };
    let logical_slots = server.slots.iter().filter(|slot| slot.logical && !slot.permanent).map(|slot| match status.role {
        ReplicationRole::Primary => format!(
            "logical replication slot {:?} on {host} does not move with the primary role: its consumer will be cut off",
            slot.name
        ),
        _ => format!(
            "logical replication slot {:?} on {host} retains WAL, and may hold back VACUUM on the primary. Drop it if it \
             has no consumer",
            slot.name
        ),
    });
    status.warnings = logical_slots
        .chain(unused_slot_warnings(host, server))
        .chain(
            (server.omitted_slots > 0).then(|| format!("{host} has {} more replication slots", server.omitted_slots)),
        )
        .chain(setting_warnings(host, server, primary))
        .chain(server.warnings.iter().map(|warning| format!("on {host}, {warning}")))
        .chain(
            server.not_checked.iter().map(|(subject, reason)| format!("not checked on {host}: {subject} ({reason})")),
        )
        .collect();
    status.database_problems =
        server.database_problems.iter().map(|(problem, name)| format!("database {name} {problem}")).collect();
    status.database_problems.extend(server.unbound_addresses.iter().map(describe_unbound_address));
    status
}

fn describe_unbound_address(address: &IpAddr) -> String {
    format!(
        "PostgreSQL does not listen on {address}, because it started before that address was available. Restart it, \
         for example with \"baton restart GROUP\""
    )
}

/// Lists the inactive slots of a primary, and those that an old primary has kept for its former standbys. Baton maintains
/// the permanent slots and, as long as there are any, its own.
fn unused_slot_warnings(host: &HostName, server: &PgServerState) -> impl Iterator<Item = String> {
    let has_permanent = server.slots.iter().any(|slot| slot.permanent);
    let is_maintained =
        move |slot: &ReplicationSlot| slot.permanent || has_permanent && slot.name.starts_with(MANAGED_PREFIX);
    let tolerated = if server.role == PgServerRole::Primary { INACTIVE_SLOT_BYTES_MAX } else { 0 };
    let unused = server.slots.iter().filter(move |slot| !slot.logical && !slot.active && slot.keeps > tolerated);
    unused.filter(move |slot| !is_maintained(slot)).map(move |slot| {
        format!(
            "unused replication slot {name} on {host} retains WAL, and may hold back VACUUM on the primary. Unless it \
             is needed, run there: SELECT pg_drop_replication_slot('{name}')",
            name = slot.name
        )
    })
}

fn setting_warnings(host: &HostName, server: &PgServerState, primary: Option<&PgServerState>) -> Vec<String> {
    let pending = server.pending_restart.as_deref().unwrap_or_default().join(", ");
    let pending = (!pending.is_empty()).then(|| format!("PostgreSQL on {host} must be restarted to apply {pending}"));
    let different = server.settings.iter().flatten().filter_map(|(name, own)| {
        let other = primary?.settings.as_ref()?.get(name).filter(|other| *other != own)?;
        Some(format!("{name} is '{own}' on {host}, but '{other}' on the primary"))
    });
    let rules =
        primary.and_then(|primary| server.client_rules.as_ref()?.as_ref().zip(primary.client_rules.as_ref()?.as_ref()));
    let missing = rules.and_then(|(own, wanted)| {
        let (_, line) = wanted.iter().filter(|(rule, _)| !own.contains_key(*rule)).min_by_key(|(_, line)| **line)?;
        Some(format!(
            "pg_hba.conf on {host} lacks the primary's rule in line {line}, so it may refuse clients after a move"
        ))
    });
    let outdated =
        server.runs_deleted_binary.then(|| format!("the binaries on {host} were replaced: restart PostgreSQL"));
    let unloadable = server.config_error.as_ref().map(|error| {
        format!(
            "PostgreSQL on {host} can neither restart nor reload its configuration, so the loss of a synchronous standby \
             would block commits: {error}. Correct the file"
        )
    });
    let unloadable = unloadable.filter(|_| server.role == PgServerRole::Primary);
    let unstartable =
        server.start_error.as_ref().map(|error| format!("PostgreSQL on {host} would not start again: {error}"));
    [unloadable, unstartable, pending, outdated].into_iter().flatten().chain(different).chain(missing).collect()
}

fn positions(wal: Option<u64>) -> BTreeMap<String, u64> {
    wal.map(|wal| ("wal".to_owned(), wal)).into_iter().collect()
}

/// Returns a position that replay reaches once the WAL up to `flushed` has arrived.
fn replayable_end(flushed: u64) -> u64 {
    if flushed.is_multiple_of(WAL_PAGE_BYTES) { flushed.saturating_sub(PARTIAL_RECORD_BYTES) } else { flushed }
}

fn primary_status(server: &PgServerState) -> ReplicationStatus {
    ReplicationStatus {
        role: ReplicationRole::Primary,
        positions: positions(server.wal.map(replayable_end)),
        unusable_data: server.unusable_data.clone(),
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
    // A standby that pauses before its primary's promotion also stays on the old timeline. It cannot resume.
    let (state, reason) = if let Some(setting) = &server.low_setting {
        (ReplicationState::Broken, format!("WAL replay is paused: {setting}. Rejoin the standby, which restarts it"))
    } else if let Some(reason) = primary.and_then(|primary| divergence(server, primary)) {
        (ReplicationState::Broken, reason)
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
    } else if primary.is_some_and(|primary| primary.is_stalled(name.unwrap_or(host.as_str()))) {
        // It is not disconnected, because a rejoin would find it streaming.
        let reason = "it has confirmed no WAL for 10 s. Check its disk, and its connection to the primary";
        (ReplicationState::Paused, reason.to_owned())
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
fn shared_standby_names(primary: &PgServerState, hosts: &[&HostName]) -> BTreeSet<String> {
    let names = primary.synchronous_standbys().1.into_iter().chain(hosts.iter().map(|host| host.as_str()));
    names.filter(|name| primary.is_name_shared(name)).map(str::to_owned).collect()
}

/// Returns the position that a quorum of this primary's synchronous standbys had replayed.
fn confirmed_position(primary: &PgServerState) -> Option<ReplicationPosition> {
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

fn blocked_commits(primary: &PgServerState) -> Option<String> {
    let confirms = |sender: &&WalSender| sender.state == "streaming" && matches!(&*sender.sync, "sync" | "quorum");
    let (required, connected) = (primary.synchronous_standbys().0, primary.standbys.iter().filter(confirms).count());
    let missing = (primary.role == PgServerRole::Primary && connected < required).then(|| {
        let setting = &primary.synchronous;
        format!(
            "synchronous_standby_names is '{setting}', and {connected} of {required} required standbys are streaming"
        )
    });
    let stall = match primary.is_catalog_locked {
        true => "no synchronous standby confirms them, and a system catalog is locked",
        false => "no synchronous standby has confirmed them for 10 s",
    };
    missing.or_else(|| primary.commits_stalled.then(|| stall.to_owned()))
}

fn unprotected_commits(primary: &PgServerState) -> Option<UnprotectedCommits> {
    let of_server = primary.synchronous_commit.as_deref().filter(|value| matches!(*value, "off" | "local"));
    let of_server = of_server.map(|value| (value == "off", String::new()));
    let overridden = primary.asynchronous_override.as_ref().map(|own| (own.is_off, format!(" for {}", own.scope)));
    let (is_off, scope) = overridden.into_iter().chain(of_server).max_by_key(|(is_off, _)| *is_off)?;
    let reason = format!("synchronous_commit is {}{scope}", if is_off { "off" } else { "local" });
    Some(UnprotectedCommits { reason, lost_in_crash: is_off })
}

/// Returns why this server, if it has the primary role, responds but cannot commit.
fn cannot_commit(server: &PgServerState, peers: &[&HostName]) -> Option<String> {
    match server.role {
        PgServerRole::Primary => server.cannot_commit.clone().or_else(|| unknown_synchronous_standby(server, peers)),
        PgServerRole::Standby => Some("PostgreSQL is in recovery. Run the start runbook to promote it".to_owned()),
        _ => None,
    }
}

fn unknown_synchronous_standby(primary: &PgServerState, peers: &[&HostName]) -> Option<String> {
    let is_known = |name: &str| {
        ["*", PLACEHOLDER_STANDBY].contains(&name)
            || peers.iter().any(|peer| peer.as_str().eq_ignore_ascii_case(name))
            || primary.senders_of(name).next().is_some()
    };
    blocked_commits(primary)?;
    let name = primary.synchronous_standbys().1.into_iter().find(|name| !is_known(name))?;
    Some(format!(
        "synchronous_standby_names waits for {name:?}, which is neither connected nor a host of the group. Correct the \
         setting and reload"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{stored_proof::*, *};
    use crate::time::Moment;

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
            assert_eq!(void_contradicted_proof(&mut fact, &host, &data, Moment(5), true, true), is_voided, "{data}");
            assert_eq!(valid_proof(&fact).is_none(), is_voided);
            let raises_alert = is_voided && data["timeline"] == 2;
            assert_eq!(voided_proof_time(&[("waited".to_owned(), fact)].into()), raises_alert.then_some(Moment(5)));
        }
    }

    #[test]
    fn asynchronous_subscription_voids_the_stored_proof() {
        let host = HostName::new("pg1").expect("a name");
        let data = primary("pg2", json!({ "asynchronous_subscription": "feed in shop" }));
        for is_counted in [false, true] {
            let mut fact = json!({ "host": "pg1", "system": "7", "timeline": 2, "standbys": ["pg2"] });
            assert_eq!(void_contradicted_proof(&mut fact, &host, &data, Moment(5), true, is_counted), is_counted);
        }
    }

    #[test]
    fn subscription_stays_checked_after_an_agent_restart() {
        for (found, newest, expected) in [
            (None, 7, None),
            (None, 6, None),
            (Some("feed"), 7, Some("feed")),
            (None, 8, Some("with OID 8 (not checked)")),
        ] {
            let checked =
                json!({ "newest_subscription": 7, "checked_subscription": 7, "asynchronous_subscription": found });
            let mut next = primary("pg2", json!({ "newest_subscription": newest }));
            PostgreSql.carry_over(&mut next, Some(&primary("pg2", checked)));
            assert_eq!(CommitEvidence::of(&next).asynchronous_subscription.as_deref(), expected);
        }
    }

    #[test]
    fn confirmed_wal_outlives_its_sender_but_not_a_restore_or_promotion() {
        let sender = json!({ "name": "pg2", "state": "streaming", "sync": "sync", "replayed": 90 });
        let mut first = primary("pg2", json!({ "wal": 100, "standbys": [sender] }));
        PostgreSql.carry_over(&mut first, None);
        let confirmed_after = |changes: Value| {
            let mut next = primary("pg2", changes);
            PostgreSql.carry_over(&mut next, Some(&first));
            next["confirmed"]["pg2"].as_u64()
        };
        assert_eq!(confirmed_after(json!({ "wal": 100 })), Some(90));
        assert_eq!(confirmed_after(json!({ "wal": 80 })), None);
        assert_eq!(confirmed_after(json!({ "wal": 100, "timeline": 3 })), None);
    }

    #[test]
    fn primary_cannot_commit_in_recovery_or_with_unknown_standby() {
        let peer = HostName::new("pg2").expect("a name");
        let obstacle = |data: Value| cannot_commit(&PgServerState::parse(&data).expect("a sample"), &[&peer]);
        let streaming = json!({ "standbys": [{ "name": "pg2", "state": "streaming", "sync": "sync" }] });
        assert!(obstacle(primary("typo", json!({}))).is_some_and(|reason| reason.contains("\"typo\"")));
        assert!(obstacle(primary("", json!({ "role": "standby" }))).is_some_and(|reason| reason.contains("recovery")));
        assert_eq!(obstacle(primary("pg2, typo", streaming)), None);
        for missing in ["PG2", "*", "ANY 1 (\"baton: no standby\")"] {
            assert_eq!(obstacle(primary(missing, json!({}))), None, "{missing}");
        }
    }

    #[test]
    fn commits_are_blocked_without_enough_synchronous_standbys() {
        let blocked = |data: Value| blocked_commits(&PgServerState::parse(&data).expect("a sample"));
        let one = json!({ "standbys": [{ "name": "pg2", "state": "streaming", "sync": "sync" }] });
        assert_eq!(blocked(primary("", json!({}))), None);
        assert_eq!(blocked(primary("pg2, pg3", one.clone())), None);
        assert!(blocked(primary("2 (pg2, pg3)", one)).is_some_and(|reason| reason.contains("1 of 2")));
    }
}
