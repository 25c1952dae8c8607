//! The standby's part of `pg.sync_slots`: creates, advances and drops its copies of the primary's permanent slots.

use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use baton_model::{
    action::pg::PgRole,
    outcome::Fault,
    replication::slots::{MANAGED_PREFIX, member_slot_name},
};
use tokio::time::Instant;

use super::{PrimarySlots, ReplicationSlot, SlotServer, server::PERMANENT_SETTING};
use crate::{
    action::{
        ActionFailure, PollBackoff,
        pg::{
            POLL_INTERVAL_MAX,
            conninfo::standby_name,
            start_stop::{start, stop_standby},
            state::read_standby_state,
            statement_error,
        },
        sql::limits,
    },
    host::{
        postgres::PgSession,
        postmaster::{LogicalSlotFiles, Lsn, PgServerMode, is_segment},
    },
};

/// Retains the standby's WAL while a copy is missing, so that a consumer can catch up with the oldest WAL here.
const HOLD_SLOT: &str = "baton__hold";
const SLOT_NAME_SETTING: &str = "primary_slot_name";
const FEEDBACK_SETTING: &str = "hot_standby_feedback";
/// How long the standby may take to reconnect, or to replay the WAL that a consumer has confirmed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
const WAL_IS_GONE: &str = "its consumer needs WAL that this standby no longer has";

/// The differences between a standby and the primary's slots.
struct StandbySlotChanges<'a> {
    drop: Vec<String>,
    create: Vec<&'a ReplicationSlot>,
    /// The slots whose copies are behind, including those to create.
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
    let is_behind = |slot: &&ReplicationSlot| {
        slot.confirmed.is_some() && copy_of(slot).is_none_or(|copy| !copy.is_in_use && copy.confirmed < slot.confirmed)
    };
    Ok(StandbySlotChanges {
        drop: dropped.into_iter().map(|slot| slot.name).collect(),
        create,
        advance: wanted.iter().filter(is_behind).collect(),
        settings: plan_feedback(local, primary, wanted.iter().any(|slot| slot.logical.is_some())).await?,
    })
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
    let name = standby_name(&local.setting("primary_conninfo").await?, &local.setting("cluster_name").await?);
    let wanted = Some(member_slot_name(&name)).filter(|slot| has_logical && primary.member_slots.contains(slot));
    let (current, wanted) = (local.setting(SLOT_NAME_SETTING).await?, wanted.unwrap_or_default());
    if current != wanted && (current.is_empty() || current.starts_with(MANAGED_PREFIX)) {
        settings.push((SLOT_NAME_SETTING, wanted));
    }
    Ok(settings)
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
    for (name, value) in &changes.settings {
        local.set(name, value).await?;
    }
    if !changes.advance.is_empty() || !changes.settings.is_empty() {
        wait_for_wal(&local, changes.advance.iter().filter_map(|slot| slot.confirmed).max().unwrap_or(0)).await?;
    }
    let (mut obstacles, mut to_install) = (Vec::new(), Vec::new());
    for slot in changes.create {
        let hold = hold_wal(&local).await?;
        let obstacle = match slot.logical {
            None => create_physical(&local, slot, hold).await?.err(),
            Some(_) => check_logical(&local, slot).await?.map(|files| to_install.push((slot, files))).err(),
        };
        obstacles.extend(obstacle.map(|reason| format!("{}: {reason}", slot.name)));
    }
    if !to_install.is_empty() {
        local = install_logical(local, &to_install).await?;
    }
    let remaining = plan(&local, primary).await?;
    for name in &remaining.drop {
        local.drop_slot(name).await?;
    }
    for slot in remaining.advance.iter().filter(|slot| !remaining.create.contains(slot)) {
        advance(&local, slot).await?;
    }
    if remaining.create.is_empty() {
        return Ok(());
    }
    let message = format!("cannot copy every permanent slot to {}: {}", local.server.name, obstacles.join("; "));
    let remedy = "Fix the problem, or let the consumer catch up. Then run the \"slots\" runbook.";
    Err(Fault::new("BTN-0835", message, remedy).into())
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
            return Err(Fault::new("BTN-0835", message, "Let the standby catch up, then run the \"slots\" runbook."));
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

/// The inner error says why the slot cannot be copied yet.
async fn create_physical(
    local: &SlotServer<'_>,
    slot: &ReplicationSlot,
    hold: u64,
) -> Result<Result<(), &'static str>, Fault> {
    let segment = segment_bytes(local).await?;
    match slot.restart {
        None => local.query("SELECT pg_create_physical_replication_slot($1)", &[&slot.name]).await?,
        // A slot retains whole segments.
        Some(restart) if restart / segment < hold / segment => return Ok(Err(WAL_IS_GONE)),
        Some(_) => local.query("SELECT pg_copy_physical_replication_slot($1, $2)", &[&HOLD_SLOT, &slot.name]).await?,
    };
    local.context.output().line(format!("copied replication slot {}", slot.name));
    Ok(Ok(()))
}

/// Returns the files to install. The inner error says why the slot cannot be copied yet.
async fn check_logical(
    local: &SlotServer<'_>,
    slot: &ReplicationSlot,
) -> Result<Result<LogicalSlotFiles, &'static str>, Fault> {
    let decode = |text: &Option<String>| text.as_ref().map(|text| STANDARD.decode(text)).transpose();
    let (Ok(Some(state)), Ok(snapshot)) = (decode(&slot.state), decode(&slot.snapshot)) else {
        return Ok(Err("its state file could not be read on the primary"));
    };
    let files = LogicalSlotFiles { state, snapshot };
    // PostgreSQL would refuse to start.
    if local.setting("wal_level").await? != "logical" {
        return Ok(Err("wal_level must be logical on the standby too"));
    }
    Ok(if has_wal(local, &files, segment_bytes(local).await?) { Ok(files) } else { Err(WAL_IS_GONE) })
}

/// Whether `pg_wal` reaches back to the slot's position.
fn has_wal(local: &SlotServer<'_>, files: &LogicalSlotFiles, segment_bytes: u64) -> bool {
    let start_of = |name: &String| {
        let field = |range| u64::from_str_radix(name.get(range)?, 16).ok();
        Some((field(8..16)? << 32) + field(16..24)? * segment_bytes)
    };
    let oldest = local.server.wal_files().iter().filter(|name| is_segment(name)).filter_map(start_of).min();
    oldest.zip(files.restart_lsn()).is_some_and(|(oldest, restart)| oldest <= restart.0)
}

/// Restarts the standby with the copies, because PostgreSQL reads slot files only when it starts.
async fn install_logical<'a>(
    local: SlotServer<'a>,
    slots: &[(&ReplicationSlot, LogicalSlotFiles)],
) -> Result<SlotServer<'a>, ActionFailure> {
    let (server, context, segment) = (&local.server, local.context, segment_bytes(&local).await?);
    let sql = "SELECT current_setting('max_replication_slots')::int8 - count(*) FROM pg_replication_slots";
    if local.query_row(sql, &[]).await?.get::<_, i64>(0).unsigned_abs() < slots.len() as u64 {
        let message = format!("cannot copy {} logical slots to {}: too few slots are free", slots.len(), server.name);
        return Err(Fault::new("BTN-0835", message, "Increase max_replication_slots.").into());
    }
    if server.inspect(context.lookup_timeout()).await?.mode() != PgServerMode::ReadOnly {
        return Err(local.wrong_role("a standby").into());
    }
    context.progress(format!("restarting {} to load logical replication slots", server.name), None);
    stop_standby(server, context).await?;
    // The restartpoint of the shutdown may have removed WAL.
    let mut usable = slots.iter().filter(|(_, files)| has_wal(&local, files, segment));
    let installed = usable.try_for_each(|(slot, files)| {
        context.output().line(format!("copied replication slot {}, which needs a restart", slot.name));
        server.install_logical_slot(&slot.name, files)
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
    Ok(restarted)
}

async fn advance(local: &SlotServer<'_>, slot: &ReplicationSlot) -> Result<(), Fault> {
    let sql = "SELECT pg_replication_slot_advance($1, $2::text::pg_lsn)";
    let position = Lsn(slot.confirmed.unwrap_or_default()).to_string();
    let Some((decoding, login)) = slot.logical.as_ref().zip(local.server.socket_login(&local.status)) else {
        return local.query(sql, &[&slot.name, &position]).await.map(drop);
    };
    let session = PgSession::open_local_database(&login, &decoding.database, &limits(local.context)).await;
    let session = session.map_err(|error| {
        let remedy = format!("Add the line \"local all {} peer\" to pg_hba.conf.", login.user);
        Fault::new("BTN-0832", error.to_string(), remedy)
    })?;
    // The first call moves `restart_lsn` and `catalog_xmin` by one step only, because the rest is not confirmed yet.
    for _ in 0..2 {
        session.rows(sql, &[&slot.name, &position]).await.map_err(|error| statement_error(&error))?;
    }
    Ok(())
}
