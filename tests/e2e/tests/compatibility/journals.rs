//! Opens the agent journals recorded from earlier releases, and checks that every table is loaded.
//!
//! The end-to-end tests might not notice a missing table, because the coordinators resend most of the data. For
//! example, an agent that forgot the highest fencing tokens it had seen would seem fine until it accepted an outdated
//! task.

use std::collections::BTreeMap;

use baton_agent::{lease::is_leased, ledger::JournalContents, state::journal::Journal};

use crate::{RecordedRelease, installation::HOSTS};

#[test]
fn agent_journals_from_all_releases_load_every_table() {
    for release in RecordedRelease::recorded() {
        let root = release.unpacked();
        let read = |host: &str| {
            let path = root.path().join("installation").join(host).join("state/journal.redb");
            Journal::open(&path).unwrap_or_else(|error| panic!("{host}: {error}")).ledger().clone()
        };
        let ledgers: BTreeMap<&str, JournalContents> = HOSTS.into_iter().map(|host| (host, read(host))).collect();
        for (host, ledger) in &ledgers {
            assert!(
                ledger.leader.term.term > 0 && !ledger.leader.coordinator.is_empty(),
                "{host}: the leader is missing"
            );
            assert!(!ledger.marks.is_empty(), "{host}: the high-water marks are missing");
            assert!(!ledger.floors.is_empty(), "{host}: the record of finished runs is missing");
            assert!(!ledger.assigned.list.is_empty(), "{host}: the role assignments are missing");
        }
        for host in ["db1", "app1"] {
            let open = ledgers[host].tasks.values().filter(|entry| entry.is_open()).count();
            assert_eq!(open, 1, "{host} must have one unfinished task");
        }
        assert!(ledgers["db2"].assigned.list.iter().any(is_leased), "db2 held a lease");
        assert!(ledgers["db2"].waiting.is_some(), "db2 was waiting for its first lease renewal");
        assert!(!ledgers["db2"].interventions.is_empty(), "db2 must have an unreported service stop");
        assert!(ledgers["db2"].intervention_last > 0, "the intervention counter is missing");
        assert!(!ledgers["app1"].raised.is_empty(), "app1 must have a record of a cancelled task");
    }
}
