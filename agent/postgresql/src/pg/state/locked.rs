//! Reads the vital state of a server with a locked catalog from its files and processes. What they do not show stands as
//! it was last sampled.

use std::{collections::BTreeMap, path::PathBuf};

use baton_agent_host::action::ActionContext;
use baton_model::{
    database::{PgServerRole, PgServerState},
    outcome::Fault,
};
use parking_lot::Mutex;

use super::{ServerReplication, describe_sender, describe_standby, read_control_state};
use crate::{
    pg::{
        checks::recall_checks,
        replica::{durable_log::last_noted_end, quorum::parse_standby_names},
        server::{
            catalog_lock::{find_stalled_commit, lock_fault},
            conninfo::{conninfo_value, standby_name},
            program::read_configured_value,
            state::{SENDER_STALL_TIMEOUT, StandbyReplicationState, WalSenderState},
            wal_reader::find_wal_end,
        },
    },
    postmaster::{LocalPgServer, LocalPgServerStatus, Lsn},
};

const LOCKED: &str = "a system catalog is locked";

#[derive(Clone)]
struct LastSample {
    postmaster: Option<(i32, u64)>,
    replication: ServerReplication,
    newest_subscription: Option<i64>,
}

/// By data directory.
static LAST_SAMPLES: Mutex<BTreeMap<PathBuf, LastSample>> = Mutex::new(BTreeMap::new());

fn identify(status: &LocalPgServerStatus) -> Option<(i32, u64)> {
    status.postmaster().map(|own| (own.pid, own.started_ticks))
}

pub(super) fn remember(
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    replication: &ServerReplication,
    newest_subscription: Option<i64>,
) {
    let sample = LastSample { postmaster: identify(status), replication: replication.clone(), newest_subscription };
    LAST_SAMPLES.lock().insert(server.data.clone(), sample);
}

pub(super) async fn read_vitals(
    server: &LocalPgServer,
    context: &ActionContext,
) -> Result<(PgServerState, ServerReplication), Fault> {
    let status = server.inspect(context.lookup_timeout()).await?;
    let last = LAST_SAMPLES.lock().get(&server.data).filter(|last| last.postmaster == identify(&status)).cloned();
    let configured = |name: &str| server.configured_value(name).unwrap_or_default();
    let mut state = PgServerState {
        name: Some(standby_name(&configured("primary_conninfo"), &configured("cluster_name"))),
        synchronous: configured("synchronous_standby_names"),
        synchronous_commit: Some(read_configured_value(server, "synchronous_commit", context).await?),
        is_catalog_locked: true,
        not_checked: [("anything that needs a query".to_owned(), LOCKED.to_owned())].into(),
        ..read_control_state(server, &status)
    };

    let replication = match state.role {
        PgServerRole::Primary => read_primary(server, &status, last, &mut state, context).await?,
        _ => read_standby(server, &status, last, &mut state, context).await?,
    };
    recall_checks(server, &status, &mut state);
    Ok((state, replication))
}

/// Fails unless commits are stalled, because nothing else is urgent. No standby then counts as confirming, so their own
/// samples decide which of them is lost.
async fn read_primary(
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    last: Option<LastSample>,
    state: &mut PgServerState,
    context: &ActionContext,
) -> Result<ServerReplication, Fault> {
    let (flushed, mut senders, newest_subscription) = match last {
        Some(LastSample {
            replication: ServerReplication::Primary { flushed, senders }, newest_subscription, ..
        }) => (flushed, senders, newest_subscription),
        _ => {
            let assume = |name: String| WalSenderState {
                name,
                state: "streaming".to_owned(),
                sync: "quorum".to_owned(),
                ..WalSenderState::default()
            };
            // Any OID is possible, so an unchecked subscription is too.
            (
                Lsn::default(),
                parse_standby_names(&state.synchronous).standbys.into_iter().map(assume).collect(),
                Some(u32::MAX.into()),
            )
        }
    };
    let commit = find_stalled_commit(server, &senders, context).await?.ok_or_else(|| lock_fault(server))?;
    let flushed = flushed.max(commit.lsn);

    // A standby whose WAL receiver hangs reports that it streams.
    if commit.since.elapsed() >= SENDER_STALL_TIMEOUT {
        senders.iter_mut().filter(|sender| sender.sync != "async").for_each(|sender| sender.is_stalled = true);
    }

    state.wal = Some(flushed.0);
    state.commits_stalled = true;
    // No standby can be added to the synchronous ones while the lock lasts.
    state.warnings.extend(identify(status).map(|(postmaster, _)| {
        format!(
            "{LOCKED}, perhaps by a commit that waits for a standby. If that lasts, end the waiting sessions on its host, \
             which acknowledges none of their commits: pkill -P {postmaster} -f 'waiting for [0-9A-F]+/'"
        )
    }));
    state.newest_subscription = newest_subscription;
    state.standbys = senders.iter().map(|sender| describe_sender(sender, &senders, flushed)).collect();
    Ok(ServerReplication::Primary { flushed, senders })
}

async fn read_standby(
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    last: Option<LastSample>,
    state: &mut PgServerState,
    context: &ActionContext,
) -> Result<ServerReplication, Fault> {
    let control = &status.control;
    let known_end = last_noted_end(server).max(control.min_recovery_point.map(|(lsn, _)| lsn)).unwrap_or_default();
    let end = find_wal_end(server, state.timeline, control.checkpoint, known_end, context).await?;
    let received = end.ok_or_else(|| lock_fault(server))?;

    let (mut standby, senders, has_fsync) = match last.map(|last| last.replication) {
        Some(ServerReplication::Standby { standby, senders, has_fsync }) => (standby, senders, has_fsync),
        _ => {
            let delay = read_configured_value(server, "recovery_min_apply_delay", context).await?;
            let delay_ms = delay.parse().unwrap_or(i64::MAX);
            let standby = StandbyReplicationState { replayed: received, delay_ms, ..Default::default() };
            (standby, Vec::new(), read_configured_value(server, "fsync", context).await? == "on")
        }
    };

    // A new WAL receiver has this title only once it has received WAL.
    let receiver = status.child("walreceiver");
    if receiver.map(|own| own.pid) != standby.receiver_pid || standby.upstream.is_none() {
        let is_streaming = receiver.is_some_and(|own| own.command_line().contains(" streaming "));
        let conninfo = server.configured_value("primary_conninfo").filter(|_| is_streaming).unwrap_or_default();
        let port = conninfo_value(&conninfo, "port").unwrap_or_else(|| "5432".to_owned());
        standby.upstream = conninfo_value(&conninfo, "host").map(|host| format!("{host}:{port}"));
    }

    describe_standby(&StandbyReplicationState { received, ..standby.clone() }, state);
    state.delay_ms = u64::try_from(standby.delay_ms).ok();
    state.drawbacks.push(LOCKED.to_owned());
    Ok(ServerReplication::Standby { standby, senders, has_fsync })
}
