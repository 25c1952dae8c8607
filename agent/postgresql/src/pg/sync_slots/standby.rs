//! The standby's part of `pg.sync_slots`: creates, advances and drops its copies of the primary's permanent slots.

use std::time::Duration;

use baton_agent_host::{
    action::{ActionFailure, PollBackoff},
    system::processes::Signal,
};
use baton_model::{
    action::pg::PgRole,
    outcome::Fault,
    replication::slots::{LAG_BYTES_MAX, MANAGED_PREFIX, member_slot_name},
};
use tokio::time::Instant;

use super::{
    packing::unpack,
    server::{PERMANENT_SETTING, PrimarySlots, ReplicationSlot, SlotServer},
    unverified::UNVERIFIED_SETTING,
};
use crate::{
    pg::{
        server::{POLL_INTERVAL_MAX, conninfo::standby_name, settings::find_start_obstacle, state::read_standby_state},
        start::start,
        stop::stop_standby,
    },
    postgres::PgSession,
    postmaster::{Lsn, PgServerMode, SlotFiles, is_segment},
};

/// Retains the standby's WAL while a copy is missing, so that a consumer can catch up with the oldest WAL here.
const HOLD_SLOT: &str = "baton__hold";
const SLOT_NAME_SETTING: &str = "primary_slot_name";
const WAL_KEEP_SETTING: &str = "wal_keep_size";
const FEEDBACK_SETTING: &str = "hot_standby_feedback";
/// How long the standby may take to reconnect, or to replay the WAL that a consumer has confirmed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
const WAL_IS_GONE: &str = "its consumer needs WAL that this standby no longer has";

/// The differences between a standby and the primary's slots.
struct StandbySlotChanges<'a> {
    drop: Vec<String>,
    create: Vec<&'a ReplicationSlot>,
    /// The slots whose copies are behind or unverified, including those to create.
    advance: Vec<&'a ReplicationSlot>,
    settings: Vec<(&'static str, String)>,
}

/// Whether advancing `copy` can make it equivalent to `slot`. The `xmin` of a former primary's physical slot would never
/// advance.
fn is_copy_of(copy: &ReplicationSlot, slot: &ReplicationSlot) -> bool {
    copy.logical == slot.logical
        && copy.restart.is_some() == slot.restart.is_some()
        && !copy.is_lost
        && !copy.holds_xmin
}

async fn plan<'a>(local: &SlotServer<'_>, primary: &'a PrimarySlots) -> Result<StandbySlotChanges<'a>, Fault> {
    if !local.is_standby || primary.system != local.status.control.system.to_string() {
        return Err(local.wrong_role("a standby of the primary"));
    }
    let is_delayed = read_standby_state(&local.session).await?.delay_ms > 0;
    let wanted = if is_delayed { &[] } else { primary.slots.as_slice() };
    let (own, recorded) = (local.slots().await?, local.setting(PERMANENT_SETTING).await?);
    let is_valid = |copy: &ReplicationSlot| wanted.iter().any(|slot| slot.name == copy.name && is_copy_of(copy, slot));
    let is_managed = |name: &String| {
        name.starts_with(MANAGED_PREFIX)
            || local.params.permanent.contains(name)
            || recorded.split(',').any(|n| n == name)
    };
    let (mut dropped, kept): (Vec<_>, Vec<_>) =
        own.into_iter().partition(|copy| is_managed(&copy.name) && !copy.is_in_use && !is_valid(copy));
    let copy_of = |slot: &ReplicationSlot| kept.iter().find(|copy| copy.name == slot.name);
    let create: Vec<_> = wanted.iter().filter(|slot| copy_of(slot).is_none()).collect();
    dropped.retain(|slot| slot.name != HOLD_SLOT || slot.is_lost || create.is_empty());
    let unverified = unverified_copies(local).await?;
    let is_behind = |slot: &&ReplicationSlot| {
        let is_stale = |copy: &ReplicationSlot| {
            copy.confirmed < slot.confirmed || copy.logical.is_some() && unverified.contains(&copy.name)
        };
        slot.confirmed.is_some() && copy_of(slot).is_none_or(|copy| !copy.is_in_use && is_stale(copy))
    };
    Ok(StandbySlotChanges {
        drop: dropped.into_iter().map(|slot| slot.name).collect(),
        create,
        advance: wanted.iter().filter(is_behind).collect(),
        settings: plan_feedback(local, primary, wanted.iter().any(|slot| slot.logical.is_some())).await?,
    })
}

async fn unverified_copies(local: &SlotServer<'_>) -> Result<Vec<String>, Fault> {
    Ok(local.setting(UNVERIFIED_SETTING).await?.split_terminator(',').map(str::to_owned).collect())
}

/// Returns the settings to change, so that the primary keeps the catalog rows that the copies of logical slots need.
///
/// `pg.follow` clears `primary_slot_name` when the upstream changes, so a move never depends on a member slot.
async fn plan_feedback(
    local: &SlotServer<'_>,
    primary: &PrimarySlots,
    has_logical: bool,
) -> Result<Vec<(&'static str, String)>, Fault> {
    let mut settings = Vec::new();
    if has_logical && local.setting(FEEDBACK_SETTING).await? != "on" {
        settings.push((FEEDBACK_SETTING, "on".to_owned()));
    }
    let wanted = Some(own_member_slot(local).await?).filter(|slot| has_logical && primary.member_slots.contains(slot));
    let (current, wanted) = (local.setting(SLOT_NAME_SETTING).await?, wanted.unwrap_or_default());
    if current != wanted && (current.is_empty() || current.starts_with(MANAGED_PREFIX)) {
        settings.push((SLOT_NAME_SETTING, wanted));
    }
    Ok(settings)
}

async fn own_member_slot(local: &SlotServer<'_>) -> Result<String, Fault> {
    let name = standby_name(&local.setting("primary_conninfo").await?, &local.setting("cluster_name").await?);
    Ok(member_slot_name(&name))
}

pub(super) async fn pending_changes(local: &SlotServer<'_>, primary: &PrimarySlots) -> Result<Vec<String>, Fault> {
    let StandbySlotChanges { drop, create, advance, settings } = plan(local, primary).await?;
    let mut changes = local.pending_settings().await?;
    changes.extend(settings.iter().map(|(name, _)| format!("set {name}")));
    changes.extend(drop.iter().map(|name| format!("drop slot {name}")));
    changes.extend(create.iter().map(|slot| format!("copy slot {}", slot.name)));
    changes.extend(advance.iter().map(|slot| format!("advance slot {}", slot.name)));
    Ok(changes)
}

pub(super) async fn synchronize(mut local: SlotServer<'_>, primary: &PrimarySlots) -> Result<(), ActionFailure> {
    let changes = plan(&local, primary).await?;
    for name in &changes.drop {
        local.drop_slot(name).await?;
    }
    local.configure().await?;
    local.update_consumer_settings().await?;
    // What the primary has reported says nothing about a copy, or a connection, that is newer than the report.
    let is_new = |slot: &&ReplicationSlot| !changes.settings.is_empty() || changes.create.contains(slot);
    let new: Vec<&str> =
        primary.slots.iter().filter(|slot| slot.logical.is_some()).filter(is_new).map(|slot| &*slot.name).collect();
    let mut unverified = unverified_copies(&local).await?;
    unverified.retain(|name| !new.contains(&name.as_str()));
    unverified.extend(new.iter().map(|name| (*name).to_owned()));
    local.set(UNVERIFIED_SETTING, &unverified.join(",")).await?;
    for (name, value) in &changes.settings {
        local.set(name, value).await?;
    }
    if !changes.advance.is_empty() || !changes.settings.is_empty() {
        wait_for_wal(&local, changes.advance.iter().filter_map(|slot| slot.confirmed).max().unwrap_or(0)).await?;
    }
    let (mut obstacles, mut to_install) = (Vec::new(), Vec::new());
    for slot in changes.create {
        let hold = hold_wal(&local).await?;
        if slot.logical.is_none() && create_physical(&local, slot, hold).await? {
            continue;
        }
        match check_files(&local, primary, slot).await? {
            Ok(files) => to_install.push((slot, files)),
            Err(reason) => obstacles.push(format!("{}: {reason}", slot.name)),
        }
    }
    if !to_install.is_empty() {
        local = install(local, &to_install).await?;
    }
    let remaining = plan(&local, primary).await?;
    for name in &remaining.drop {
        local.drop_slot(name).await?;
    }
    let advanced: Vec<_> = remaining.advance.iter().copied().filter(|slot| !remaining.create.contains(slot)).collect();
    for slot in &advanced {
        advance(&local, slot).await?;
    }
    let verifiable: Vec<&str> = advanced.iter().map(|slot| &*slot.name).filter(|name| !new.contains(name)).collect();
    obstacles.extend(verify(&local, primary, &verifiable).await?);
    if remaining.create.is_empty() && obstacles.is_empty() {
        return Ok(());
    }
    let message = format!("cannot copy every permanent slot to {}: {}", local.server.name, obstacles.join("; "));
    let remedy = "Fix the problem, or let the consumer catch up. Then run the \"slots\" runbook.";
    Err(Fault::new(btn::PG_STANDBY_UNFIT, message, remedy).into())
}

/// Marks those of the `advanced` copies as verified whose `catalog_xmin` the primary holds, and describes the others.
///
/// A copy that has reached the position of the primary's slot needs only catalog rows that this slot was keeping. From
/// then on, the standby's own slot on the primary keeps them.
async fn verify(local: &SlotServer<'_>, primary: &PrimarySlots, advanced: &[&str]) -> Result<Vec<String>, Fault> {
    let (unverified, upstream_slot) = (unverified_copies(local).await?, local.setting(SLOT_NAME_SETTING).await?);
    let is_direct = primary.member_slots.contains(&own_member_slot(local).await?)
        && primary.timeline == local.server.timeline(&local.status.control);
    let held = primary.catalog_xmins.get(&upstream_slot).filter(|_| is_direct);
    let (mut remaining, mut obstacles) = (Vec::new(), Vec::new());
    let copies = local.slots().await?;
    for copy in copies.iter().filter(|copy| copy.logical.is_some() && unverified.contains(&copy.name)) {
        let is_held = held.zip(copy.catalog_xmin).is_some_and(|(held, needed)| !xid_precedes(needed, *held));
        // PostgreSQL's own synchronization keeps a slot that is in use current.
        match (advanced.contains(&copy.name.as_str()) || copy.is_in_use, is_held) {
            (true, true) => {
                local.context.output().line(format!("verified the copy of replication slot {}", copy.name));
                continue;
            }
            (true, false) if is_direct => obstacles
                .push(format!("{}: slot {upstream_slot} on the primary does not hold its catalog_xmin yet", copy.name)),
            _ => {}
        }
        remaining.push(copy.name.as_str());
    }
    local.set(UNVERIFIED_SETTING, &remaining.join(",")).await?;
    Ok(obstacles)
}

/// Compares transaction ids, which wrap around.
fn xid_precedes(one: u32, other: u32) -> bool {
    one.wrapping_sub(other) > u32::MAX / 2
}

/// Waits until the standby streams with its current settings, and has replayed its WAL up to `position`.
async fn wait_for_wal(local: &SlotServer<'_>, position: u64) -> Result<(), Fault> {
    let sql = "SELECT FROM pg_stat_wal_receiver
        WHERE status = 'streaming' AND coalesce(slot_name, '') = current_setting('primary_slot_name')";
    let (started, mut backoff) = (Instant::now(), PollBackoff::up_to(POLL_INTERVAL_MAX));
    while local.query(sql, &[]).await?.is_empty() || local.wal_end().await? < position {
        if started.elapsed() >= CATCH_UP_TIMEOUT || !backoff.pause(local.context).await {
            let message = format!(
                "cannot synchronize the replication slots of {}: it is not streaming, or has not replayed up to {}",
                local.server.name,
                Lsn(position)
            );
            return Err(Fault::new(
                btn::PG_STANDBY_UNFIT,
                message,
                "Let the standby catch up, then run the \"slots\" runbook.",
            ));
        }
    }
    Ok(())
}

/// Creates the hold slot if it is missing, and returns its position.
async fn hold_wal(local: &SlotServer<'_>) -> Result<u64, Fault> {
    let sql = "SELECT pg_create_physical_replication_slot($1, true)
        WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1)";
    local.query(sql, &[&HOLD_SLOT]).await?;
    Ok(local
        .slots()
        .await?
        .iter()
        .find(|slot| slot.name == HOLD_SLOT)
        .and_then(|slot| slot.restart)
        .unwrap_or(u64::MAX))
}

async fn segment_bytes(local: &SlotServer<'_>) -> Result<u64, Fault> {
    let row = local.query_row("SELECT setting::int8 FROM pg_settings WHERE name = 'wal_segment_size'", &[]).await?;
    Ok(row.get::<_, i64>(0).unsigned_abs().max(1))
}

/// Creates the copy without a restart, unless the slot is older than `hold`. Returns whether it did.
async fn create_physical(local: &SlotServer<'_>, slot: &ReplicationSlot, hold: u64) -> Result<bool, Fault> {
    let segment = segment_bytes(local).await?;
    match slot.restart {
        None => local.query("SELECT pg_create_physical_replication_slot($1)", &[&slot.name]).await?,
        // A slot retains whole segments.
        Some(restart) if restart / segment < hold / segment => return Ok(false),
        Some(_) => local.query("SELECT pg_copy_physical_replication_slot($1, $2)", &[&HOLD_SLOT, &slot.name]).await?,
    };
    local.context.output().line(format!("copied replication slot {}", slot.name));
    Ok(true)
}

/// Returns the files to install. The inner error says why the slot cannot be copied yet.
async fn check_files(
    local: &SlotServer<'_>,
    primary: &PrimarySlots,
    slot: &ReplicationSlot,
) -> Result<Result<SlotFiles, &'static str>, Fault> {
    let Some(state) = slot.packed_state.as_deref().and_then(unpack) else {
        return Ok(Err("its state file could not be read on the primary, or the agent there is of another release"));
    };
    let snapshot = slot.snapshot_path.as_ref().and_then(|path| unpack(primary.snapshots.get(path)?));
    if snapshot.is_none() && slot.snapshot_path.is_some() {
        return Ok(Err("its snapshot is too large, because very many recent transactions have changed the catalog"));
    }
    let files = SlotFiles { state, snapshot };
    // PostgreSQL would refuse to start.
    if slot.logical.is_some() && local.setting("wal_level").await? != "logical" {
        return Ok(Err("wal_level must be logical on the standby too"));
    }
    Ok(if has_wal(local, &files, segment_bytes(local).await?) { Ok(files) } else { Err(WAL_IS_GONE) })
}

/// Whether `pg_wal` reaches back to the slot's position.
fn has_wal(local: &SlotServer<'_>, files: &SlotFiles, segment_bytes: u64) -> bool {
    let start_of = |name: &String| {
        let field = |range| u64::from_str_radix(name.get(range)?, 16).ok();
        Some((field(8..16)? << 32) + field(16..24)? * segment_bytes)
    };
    let oldest = local.server.wal_files().iter().filter(|name| is_segment(name)).filter_map(start_of).min();
    oldest.zip(files.restart_lsn()).is_some_and(|(oldest, restart)| oldest <= restart.0)
}

/// Restarts the standby with the copies, because PostgreSQL reads slot files only when it starts.
async fn install<'a>(
    local: SlotServer<'a>,
    slots: &[(&ReplicationSlot, SlotFiles)],
) -> Result<SlotServer<'a>, ActionFailure> {
    let (server, context, segment) = (&local.server, local.context, segment_bytes(&local).await?);
    let sql = "SELECT current_setting('max_replication_slots')::int8 - count(*) FROM pg_replication_slots";
    if local.query_row(sql, &[]).await?.get::<_, i64>(0).unsigned_abs() < slots.len() as u64 {
        let message = format!("cannot copy {} slots to {}: too few slots are free", slots.len(), server.name);
        return Err(Fault::new(btn::PG_STANDBY_UNFIT, message, "Increase max_replication_slots.").into());
    }
    if server.inspect(context.lookup_timeout()).await?.mode() != PgServerMode::ReadOnly {
        return Err(local.wrong_role("a standby").into());
    }
    if let Some(obstacle) = find_start_obstacle(server, &local.status, &local.session, context).await? {
        let message = format!("cannot copy slots to {}: it would not start again: {obstacle}", server.name);
        return Err(Fault::new(btn::PG_STANDBY_UNFIT, message, "Correct that. The server was not stopped.").into());
    }

    context.progress(format!("restarting {} to load replication slots", server.name), None);
    let oldest = slots.iter().filter_map(|(_, files)| files.restart_lsn()).min().unwrap_or_default();
    stop_keeping_wal(&local, oldest).await?;
    // A restartpoint that was already running may have removed WAL.
    let mut usable = slots.iter().filter(|(_, files)| has_wal(&local, files, segment));
    let installed = usable.try_for_each(|(slot, files)| {
        context.output().line(format!("copied replication slot {}, which needs a restart", slot.name));
        server.install_slot(&slot.name, files)
    });
    if let Err(failure) = start(server, PgRole::Standby, context).await {
        // A standby without the copies is better than none.
        if !context.is_cancelled() && server.inspect(context.lookup_timeout()).await?.mode() == PgServerMode::Down {
            slots.iter().try_for_each(|(slot, _)| server.uninstall_slot(&slot.name))?;
            start(server, PgRole::Standby, context).await?;
        }
        return Err(failure);
    }
    installed?;
    let restarted = SlotServer::connect(local.params, context).await?;
    wait_for_wal(&restarted, slots.iter().filter_map(|(slot, _)| slot.confirmed).max().unwrap_or(0)).await?;
    // A reload makes the standby send its feedback now, instead of after `wal_receiver_status_interval`.
    restarted.server.signal(&restarted.status, Signal::HUP)?;
    Ok(restarted)
}

/// Stops the standby. The restartpoint of the shutdown would otherwise remove WAL that no slot retains yet.
async fn stop_keeping_wal(local: &SlotServer<'_>, oldest: Lsn) -> Result<(), ActionFailure> {
    let megabytes = (local.wal_end().await?.saturating_sub(oldest.0) + LAG_BYTES_MAX) >> 20;
    let sql = "SELECT setting::int8 FROM pg_settings WHERE name = $1";
    let current = local.query_row(sql, &[&WAL_KEEP_SETTING]).await?.get::<_, i64>(0).unsigned_abs();
    let before = local.server.auto_conf_value(WAL_KEEP_SETTING);
    let stop = async {
        if current < megabytes {
            local.set(WAL_KEEP_SETTING, &format!("{megabytes}MB")).await?;
        }
        stop_standby(&local.server, local.context).await
    };
    let stopped = stop.await;
    local.server.restore_setting(WAL_KEEP_SETTING, before.as_deref())?;
    stopped.map(drop)
}

async fn advance(local: &SlotServer<'_>, slot: &ReplicationSlot) -> Result<(), Fault> {
    // The slot of a former primary can be ahead, and still needs its `catalog_xmin` advanced.
    let sql =
        "SELECT pg_replication_slot_advance(slot_name, greatest($2::text::pg_lsn, confirmed_flush_lsn, restart_lsn))
        FROM pg_replication_slots WHERE slot_name = $1";
    let position = Lsn(slot.confirmed.unwrap_or_default()).to_string();
    let Some((decoding, login)) = slot.logical.as_ref().zip(local.server.socket_login(&local.status)) else {
        return local.query(sql, &[&slot.name, &position]).await.map(drop);
    };
    let session = PgSession::open_local_database(&login, &decoding.database, local.context.limits()).await;
    let session = session.map_err(|error| {
        let remedy = format!("Add the line \"local all {} peer\" to pg_hba.conf.", login.user);
        Fault::new(btn::PG_LOCAL_CONNECTION, error.to_string(), remedy)
    })?;
    // The first call moves `restart_lsn` and `catalog_xmin` by one step only, because the rest is not confirmed yet.
    for _ in 0..2 {
        session.rows(sql, &[&slot.name, &position]).await?;
    }
    Ok(())
}
