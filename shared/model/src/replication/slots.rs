//! Names PostgreSQL replication slots, and compares a standby's copies of permanent slots with the primary's.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::database::{PgServerState, ReplicationSlot, WalSender};

/// The guard that refuses a switchover to a standby without a copy of every permanent slot.
pub const SLOTS_GUARD: &str = "slots";
/// Baton creates and drops the slots whose names start with this prefix.
pub const MANAGED_PREFIX: &str = "baton_";
/// A copy that is this many bytes behind is advanced, and an unused `baton_HOST` slot is dropped.
pub const LAG_BYTES_MAX: u64 = 1 << 30;
/// The state of all permanent slots must fit into the result of one task.
const PERMANENT_SLOTS_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 63;

/// Returns the slots that the last failover has recorded, with `pg.check_consumers`, in the group's facts.
pub fn consumers_ahead(facts: &BTreeMap<String, Value>) -> Vec<String> {
    let slots = facts.get("consumers_ahead").and_then(|fact| fact["slots"].as_array());
    slots.into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Checks a list of permanent slots.
pub fn check_names(names: &[String]) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    let is_valid = |name: &str| (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_allowed);
    match names.iter().find(|name| !is_valid(name) || name.starts_with(MANAGED_PREFIX)) {
        Some(name) => Err(format!(
            "invalid permanent slot {name:?}: expected 1 to {NAME_BYTES_MAX} lower-case letters, digits and \
             underscores, not starting with {MANAGED_PREFIX}"
        )),
        None if names.len() > PERMANENT_SLOTS_MAX => {
            Err(format!("{} permanent slots are listed, but at most {PERMANENT_SLOTS_MAX} are allowed", names.len()))
        }
        None => Ok(()),
    }
}

/// Returns the name of the slot through which `standby` streams from the primary.
pub fn member_slot_name(standby: &str) -> String {
    let name = standby.to_ascii_lowercase().replace('_', "___").replace('.', "__");
    let name = format!("{MANAGED_PREFIX}{}", name.replace(|c: char| !c.is_ascii_alphanumeric(), "_"));
    if name.len() <= NAME_BYTES_MAX {
        return name;
    }
    // Long names may differ only in the part that is cut off.
    let hash = name.bytes().fold(0_u32, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
    format!("{name:.55}{hash:08x}")
}

/// The replication slots in a `pg.state` or `replica.status` result.
#[derive(Debug, Clone)]
pub struct SlotsSample {
    wal: u64,
    slots: Vec<ReplicationSlot>,
    name: Option<String>,
    delay_ms: u64,
    standbys: Vec<WalSender>,
    omitted_slots: usize,
}

impl SlotsSample {
    /// Returns `None` if the server is down.
    pub fn from_result(data: &Value) -> Option<Self> {
        let PgServerState { wal, slots, name, delay_ms, standbys, omitted_slots, .. } = PgServerState::parse(data)?;
        Some(Self { wal: wal?, slots, name, delay_ms: delay_ms.unwrap_or(0), standbys, omitted_slots })
    }

    fn usable(&self, name: &str) -> Option<&ReplicationSlot> {
        self.slots.iter().find(|slot| slot.name == name && !slot.is_lost())
    }

    /// Returns the `restart_lsn` of a slot that retains WAL.
    fn position(&self, name: &str) -> Option<u64> {
        let slot = self.usable(name).filter(|slot| !slot.status.is_empty())?;
        Some(self.wal.saturating_add_signed(slot.keeps.saturating_neg()))
    }
}

/// Returns the permanent slots that a server lacks, or that are invalidated or unverified there.
pub fn unusable_slots<'a>(permanent: &'a [String], server: &SlotsSample) -> Vec<&'a str> {
    permanent
        .iter()
        .map(String::as_str)
        .filter(|name| server.usable(name).is_none_or(|slot| slot.is_unverified()))
        .collect()
}

/// Whether `copy` serves the same kind of consumer as `slot`, as far as both samples tell.
fn is_same_kind(copy: &ReplicationSlot, slot: &ReplicationSlot) -> bool {
    let decodings = copy.decoding.as_ref().zip(slot.decoding.as_ref());
    copy.logical == slot.logical && decodings.is_none_or(|(copied, own)| copied == own)
}

/// Returns the permanent slots that the primary has, and that could be lost if `standby` were promoted.
pub fn missing_copies<'a>(permanent: &'a [String], primary: &SlotsSample, standby: &SlotsSample) -> Vec<&'a str> {
    let is_missing = |name: &&str| {
        let Some(slot) = primary.usable(name) else { return false };
        let has_position = primary.position(name).is_none() || standby.position(name).is_some();
        !standby.usable(name).is_some_and(|copy| is_same_kind(copy, slot) && has_position && !copy.is_unverified())
    };
    permanent.iter().map(String::as_str).filter(is_missing).collect()
}

/// Whether `pg.sync_slots` has work to do for `standby`. If the last run `is_old`, any lag of a copy counts.
pub fn needs_sync(permanent: &[String], primary: &SlotsSample, standby: &SlotsSample, is_old: bool) -> bool {
    let is_list_changed = |slot: &ReplicationSlot| slot.permanent != permanent.contains(&slot.name);
    let is_unused = |slot: &&ReplicationSlot| !slot.active;
    let is_managed = |slot: &ReplicationSlot| slot.name.starts_with(MANAGED_PREFIX);
    let is_abandoned =
        |slot: &ReplicationSlot| is_managed(slot) && (slot.is_lost() || slot.keeps >= LAG_BYTES_MAX as i64);
    // Until the primary has recorded a slot as permanent, its sample may leave that slot out.
    let may_be_omitted = |name: &String| primary.omitted_slots > 0 && primary.slots.iter().all(|own| own.name != *name);
    if primary.slots.iter().chain(&standby.slots).any(is_list_changed)
        || permanent.iter().any(may_be_omitted)
        || primary.slots.iter().filter(is_unused).any(is_abandoned)
    {
        return true;
    }
    let is_delayed = standby.delay_ms > 0;
    // A slot never gives up its position, so the primary's slot was created again.
    let is_recreated = |name: &str| standby.position(name).is_some() && primary.position(name).is_none();
    let is_obsolete = |name: &str| is_delayed || primary.usable(name).is_none() || is_recreated(name);
    let is_leftover = |slot: &ReplicationSlot| is_managed(slot) || slot.permanent && is_obsolete(&slot.name);
    if standby.slots.iter().filter(is_unused).any(is_leftover) {
        return true;
    }
    let lag_max = if is_old { 1 } else { LAG_BYTES_MAX };
    let is_behind = |copy: &ReplicationSlot| {
        let positions = primary.position(&copy.name).zip(standby.position(&copy.name));
        copy.permanent && positions.is_some_and(|(own, copied)| own.saturating_sub(copied) >= lag_max)
    };
    // A cascading standby has no slot on the primary, so its copies of logical slots stay unverified.
    let is_direct = primary.standbys.iter().any(|direct| Some(&direct.name) == standby.name.as_ref());
    let is_repairable = |name: &&str| is_direct || !standby.usable(name).is_some_and(|copy| copy.is_unverified());
    !is_delayed
        && (missing_copies(permanent, primary, standby).iter().any(is_repairable)
            || standby.slots.iter().filter(is_unused).any(is_behind))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Each slot has a name, a `wal_status` and the bytes that it retains.
    fn sample(slots: &[(&str, &str, u64)]) -> SlotsSample {
        let slot = |(name, status, keeps): &(&str, &str, u64)| {
            json!({
                "name": name, "active": false, "status": status, "keeps": keeps, "logical": false,
                "permanent": *name == "barman",
            })
        };
        let data = json!({
            "role": "standby", "system": "7", "timeline": 1, "wal": 4 * LAG_BYTES_MAX,
            "slots": slots.iter().map(slot).collect::<Vec<_>>(),
        });
        SlotsSample::from_result(&data).expect("a sample")
    }

    #[test]
    fn missing_lagging_or_leftover_slot_needs_sync() {
        let (permanent, primary) = (["barman".to_owned()], sample(&[("barman", "reserved", 0)]));
        for (standby, is_old, expected) in [
            (sample(&[("barman", "reserved", 0)]), true, false),
            (sample(&[("barman", "reserved", 100)]), false, false),
            (sample(&[("barman", "reserved", 100)]), true, true),
            (sample(&[("barman", "reserved", LAG_BYTES_MAX)]), false, true),
            (sample(&[("barman", "lost", 0)]), false, true),
            (sample(&[]), false, true),
            (sample(&[("barman", "reserved", 0), ("baton_pg2", "reserved", 0)]), false, true),
        ] {
            assert_eq!(needs_sync(&permanent, &primary, &standby, is_old), expected, "{standby:?}");
        }
        assert!(!needs_sync(&permanent, &sample(&[]), &sample(&[]), true), "the primary has no such slot yet");

        let recreated = sample(&[("barman", "", 0)]);
        assert!(needs_sync(&permanent, &recreated, &primary, false), "the copy has the old slot's position");
        assert!(!needs_sync(&permanent, &recreated, &recreated, true));
    }

    #[test]
    fn unverified_copy_counts_as_missing() {
        let server = |name: &str, unverified: bool| {
            let slot = json!({
                "name": "cdc", "active": false, "status": "reserved", "keeps": 0, "logical": true, "permanent": true,
                "unverified": unverified,
            });
            let data = json!({
                "role": "standby", "system": "7", "timeline": 1, "wal": 100, "name": name, "slots": [slot],
                "standbys": [{ "name": "direct", "state": "streaming", "sync": "async" }],
            });
            SlotsSample::from_result(&data).expect("a sample")
        };
        let (permanent, primary) = (["cdc".to_owned()], server("primary", false));
        assert_eq!(missing_copies(&permanent, &primary, &server("direct", true)), ["cdc"]);
        assert!(needs_sync(&permanent, &primary, &server("direct", true), false));
        assert!(!needs_sync(&permanent, &primary, &server("direct", false), false));
        assert!(!needs_sync(&permanent, &primary, &server("cascading", true), false));
    }

    #[test]
    fn copy_with_other_decoding_is_missing_unless_unreported() {
        let server = |decoding: Option<(&str, &str)>| {
            let mut slot = json!({ "name": "cdc", "status": "reserved", "logical": true, "permanent": true });
            if let Some((database, plugin)) = decoding {
                slot["decoding"] = json!({ "database": database, "plugin": plugin, "two_phase": false });
            }
            let data = json!({ "role": "standby", "system": "7", "timeline": 1, "wal": 100, "slots": [slot] });
            SlotsSample::from_result(&data).expect("a sample")
        };
        let (permanent, shop) = (["cdc".to_owned()], Some(("shop", "pgoutput")));

        for (own, copied, expected) in [
            (shop, shop, false),
            (shop, Some(("postgres", "pgoutput")), true),
            (shop, Some(("shop", "test_decoding")), true),
            (shop, None, false),
            (None, shop, false),
        ] {
            let (primary, standby) = (server(own), server(copied));
            assert_eq!(missing_copies(&permanent, &primary, &standby) == ["cdc"], expected, "{own:?}, {copied:?}");
            assert_eq!(needs_sync(&permanent, &primary, &standby, false), expected, "{own:?}, {copied:?}");
        }
    }

    #[test]
    fn member_slot_name_is_valid_for_any_host() {
        assert_eq!(member_slot_name("DB-1.example"), "baton_db_1__example");
        let long = |last: char| member_slot_name(&format!("{}{last}", "a".repeat(70)));
        assert_eq!(long('1').len(), NAME_BYTES_MAX);
        assert_ne!(long('1'), long('2'));
    }
}
