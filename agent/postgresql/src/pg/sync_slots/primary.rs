//! The primary's part of `pg.sync_slots`: maintains the standbys' `baton_HOST` slots, and exports the permanent slots.

use std::collections::BTreeMap;

use baton_model::{
    outcome::{DATA_BYTES_MAX, Fault},
    replication::slots::{LAG_BYTES_MAX, MANAGED_PREFIX, member_slot_name},
};
use serde_json::json;

use super::{
    packing::pack,
    server::{PrimarySlots, ReplicationSlot, SlotServer},
};
use crate::{pg::server::state::read_wal_senders, postmaster::SlotFiles};

/// The `baton_HOST` slots to drop, and then to create.
struct MemberSlotChanges {
    drop: Vec<String>,
    create: Vec<String>,
}

fn is_exported(local: &SlotServer<'_>, slot: &ReplicationSlot) -> bool {
    local.params.permanent.contains(&slot.name) && !slot.is_lost
}

/// Only the copies of logical slots need member slots, through which their `catalog_xmin` reaches the primary.
async fn plan_member_slots(local: &SlotServer<'_>) -> Result<MemberSlotChanges, Fault> {
    if local.is_standby {
        return Err(local.wrong_role("a primary"));
    }
    let (slots, end) = (local.slots().await?, local.wal_end().await?);
    let are_needed = slots.iter().any(|slot| slot.logical.is_some() && is_exported(local, slot));
    let is_abandoned = |slot: &&ReplicationSlot| {
        let is_far_behind = slot.restart.is_some_and(|restart| end.saturating_sub(restart) >= LAG_BYTES_MAX);
        slot.name.starts_with(MANAGED_PREFIX) && !slot.is_in_use && (!are_needed || slot.is_lost || is_far_behind)
    };
    let drop: Vec<String> = slots.iter().filter(is_abandoned).map(|slot| slot.name.clone()).collect();
    let is_missing = |name: &String| drop.contains(name) || slots.iter().all(|slot| slot.name != *name);
    let create = connected_member_slots(local).await?.into_iter().filter(|name| are_needed && is_missing(name));
    Ok(MemberSlotChanges { create: create.collect(), drop })
}

/// Returns the slot names of the standbys that stream directly from this server.
async fn connected_member_slots(local: &SlotServer<'_>) -> Result<Vec<String>, Fault> {
    let senders = read_wal_senders(&local.session).await?;
    let connected = local.params.standbys.iter().filter(|name| senders.iter().any(|sender| sender.name == **name));
    Ok(connected.map(|name| member_slot_name(name)).collect())
}

pub(super) async fn pending_changes(local: &SlotServer<'_>) -> Result<Vec<String>, Fault> {
    let MemberSlotChanges { drop, create } = plan_member_slots(local).await?;
    let mut changes = local.pending_settings().await?;
    changes.extend(drop.iter().map(|name| format!("drop slot {name}")));
    changes.extend(create.iter().map(|name| format!("create slot {name}")));
    Ok(changes)
}

pub(super) async fn prepare(local: &SlotServer<'_>) -> Result<(), Fault> {
    let MemberSlotChanges { drop, create } = plan_member_slots(local).await?;
    local.configure().await?;
    for name in &drop {
        local.drop_slot(name).await?;
    }
    for name in &create {
        // The slot retains no WAL until its standby uses it.
        local.query("SELECT pg_create_physical_replication_slot($1)", &[name]).await?;
        local.context.output().line(format!("created replication slot {name}"));
    }
    local.update_consumer_settings().await
}

pub(super) async fn export(local: &SlotServer<'_>) -> Result<PrimarySlots, Fault> {
    let in_use = local.slots().await?.into_iter().filter(|slot| slot.logical.is_none() && slot.is_in_use);
    let catalog_xmins = in_use.filter_map(|slot| Some((slot.name, slot.catalog_xmin?))).collect();
    let (mut slots, mut member_slots) = (local.slots().await?, connected_member_slots(local).await?);
    member_slots.retain(|name| slots.iter().any(|slot| slot.name == *name && !slot.is_lost));
    slots.retain(|slot| is_exported(local, slot));
    for name in local.params.permanent.iter().filter(|name| slots.iter().all(|slot| slot.name != **name)) {
        local.context.output().line(format!("permanent slot {name} does not exist, or has been invalidated"));
    }

    let mut snapshots = BTreeMap::new();
    for slot in slots.iter_mut().filter(|slot| !slot.holds_xmin) {
        let Some(state) = read_file(local, &format!("pg_replslot/{}/state", slot.name)).await? else { continue };
        let files = SlotFiles { state, snapshot: None };
        if let Some(path) = files.snapshot_path().filter(|_| slot.logical.is_some())
            && let Some(snapshot) = read_file(local, &path).await?
        {
            snapshots.insert(path.clone(), pack(snapshot));
            slot.snapshot_path = Some(path);
        }
        slot.packed_state = Some(pack(files.state));
    }

    let (system, timeline) = (local.status.control.system.to_string(), local.server.timeline(&local.status.control));
    let mut exported = PrimarySlots { system, timeline, slots, member_slots, catalog_xmins, snapshots };
    while json!(exported).to_string().len() > DATA_BYTES_MAX
        && let Some((largest, _)) = exported.snapshots.iter().max_by_key(|(_, packed)| packed.len())
    {
        exported.snapshots.remove(&largest.clone());
    }
    Ok(exported)
}

async fn read_file(local: &SlotServer<'_>, path: &str) -> Result<Option<Vec<u8>>, Fault> {
    let sql = "SELECT pg_read_binary_file($1, 0, (pg_stat_file($1, true)).size, true)";
    Ok(local.query_row(sql, &[&path]).await?.get(0))
}
