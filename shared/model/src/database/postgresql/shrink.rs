//! Shortens the lists of a server's state until it fits into a sample. What the decisions read is never left out.

use baton_encoding::truncate_bytes;

use super::state::{PgServerState, ReplicationSlot, WalSender};
use crate::{group::SAMPLE_BYTES_MAX, replication::slots::MANAGED_PREFIX};

/// The numbers of entries that each list may keep, tried in turn.
const LIMITS: [usize; 6] = [64, 32, 16, 8, 2, 0];
const MESSAGE_BYTES_MAX: usize = 400;

/// Keeps the vital entries, and the first `limit` others. Returns how many it has removed.
fn keep<T>(list: &mut Vec<T>, limit: usize, is_vital: impl Fn(&T) -> bool) -> usize {
    let (length, mut others) = (list.len(), 0);
    list.retain(|entry| {
        others += usize::from(!is_vital(entry));
        is_vital(entry) || others <= limit
    });
    length - list.len()
}

impl PgServerState {
    fn fits(&self) -> bool {
        serde_json::to_vec(self).is_ok_and(|bytes| bytes.len() <= SAMPLE_BYTES_MAX)
    }

    pub fn shrink_to_fit(&mut self) {
        if self.fits() {
            return;
        }
        let downstreams = self.replica.as_ref().map(|replica| replica.downstreams.clone()).unwrap_or_default();
        self.standbys.sort_by_key(|sender| !downstreams.contains(&sender.name));
        self.slots.sort_by_key(|slot| std::cmp::Reverse(slot.keeps));
        self.shorten_messages();

        for limit in LIMITS {
            let is_synchronous = |sender: &WalSender| sender.sync != "async";
            let is_maintained = |slot: &ReplicationSlot| slot.permanent || slot.name.starts_with(MANAGED_PREFIX);
            self.omitted_standbys += keep(&mut self.standbys, limit, is_synchronous);
            self.omitted_slots += keep(&mut self.slots, limit, is_maintained);
            self.pending_restart.iter_mut().for_each(|names| names.truncate(limit.max(1)));
            if limit <= 2 {
                self.client_rules = self.client_rules.take().map(|_| None);
                self.settings = None;
                self.database_problems.clear();
                self.not_checked.insert("settings, rules and databases".to_owned(), "too much to report".to_owned());
            }
            if self.fits() {
                return;
            }
        }
    }

    fn shorten_messages(&mut self) {
        let single = [
            &mut self.archive_failure,
            &mut self.cannot_commit,
            &mut self.cannot_take_over,
            &mut self.config_error,
            &mut self.start_error,
            &mut self.unusable_data,
        ];
        let listed = self.warnings.iter_mut().chain(&mut self.drawbacks).chain(self.not_checked.values_mut());
        for message in single.into_iter().flatten().chain(listed) {
            *message = truncate_bytes(message, MESSAGE_BYTES_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::{
        database::{Database, PgServerState, PostgreSql},
        group::SAMPLE_BYTES_MAX,
        ids::HostName,
    };

    const DATABASE: &dyn Database = &PostgreSql;

    fn many(entry: impl Fn(usize) -> Value) -> Value {
        (0..1000).map(entry).collect()
    }

    #[test]
    fn oversized_sample_keeps_vital_state() {
        let standby = json!({ "name": "pg2", "state": "streaming", "sync": "quorum" });
        let slot = json!({ "name": "orders", "logical": true, "permanent": true });
        let numbered =
            |value: Value| Value::Object((0..1000).map(|n| (format!("key {n:08}"), value.clone())).collect());
        let overflows = [
            ("standbys", many(|n| json!({ "name": format!("consumer_{n}"), "state": "streaming", "sync": "async" }))),
            ("slots", many(|n| json!({ "name": format!("tenant_{n}"), "logical": true, "keeps": n }))),
            ("pending_restart", many(|n| json!(format!("extension.setting_{n}")))),
            ("client_rules", numbered(json!(1))),
            ("settings", numbered(json!("on"))),
            ("database_problems", numbered(json!("shop"))),
            ("start_error", json!("x".repeat(20_000))),
            ("warnings", json!(["x".repeat(20_000)])),
            ("not_checked", json!({ "a check": "x".repeat(20_000) })),
        ];

        let each_alone = overflows.iter().map(std::slice::from_ref);
        for chosen in each_alone.chain([overflows.as_slice()]) {
            let mut data = json!({
                "role": "primary", "system": "7", "timeline": 1, "wal": 9, "synchronous": "ANY 1 (pg2)",
                "standbys": [], "slots": [], "replica": { "is_primary": true, "downstreams": ["pg2"] },
            });
            chosen.iter().for_each(|(key, value)| data[*key] = value.clone());
            data["standbys"].as_array_mut().expect("a list").push(standby.clone());
            data["slots"].as_array_mut().expect("a list").push(slot.clone());

            DATABASE.shrink_if_too_large(&mut data);
            assert!(data.to_string().len() <= SAMPLE_BYTES_MAX, "{}", chosen[0].0);
            let state = PgServerState::parse(&data).expect("a state");
            assert_eq!((state.wal, state.senders_of("pg2").count()), (Some(9), 1));
            assert!(state.slots.iter().any(|slot| slot.permanent));
        }
    }

    #[test]
    fn status_counts_the_slots_that_were_left_out() {
        let slots = many(|n| json!({ "name": format!("tenant_{n}"), "logical": true, "keeps": n }));
        let mut data = json!({ "role": "primary", "system": "7", "timeline": 1, "slots": slots });
        DATABASE.shrink_if_too_large(&mut data);

        let warnings = DATABASE.status(&HostName::new("pg1").expect("a name"), &data, None).expect("a status").warnings;
        assert!(warnings[0].contains("tenant_999"), "{warnings:?}");
        assert_eq!(warnings.last().map(String::as_str), Some("pg1 has 936 more replication slots"));
    }
}
