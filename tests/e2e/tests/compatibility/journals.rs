//! Reads recorded agent journals directly, and checks the contents of each table.
//!
//! An agent that ignored a table would run without an error, and would receive most of its contents again. Missing
//! high-water marks would be noticed only when a stale order arrives.

use std::collections::BTreeMap;

use baton_agent::{lease::is_leased, ledger::JournalLedger, state::journal::Journal};

use crate::{RecordedRelease, installation::HOSTS};

#[test]
fn agent_journals_from_all_releases_load_every_table() {
    for release in RecordedRelease::recorded() {
        let root = release.unpacked();
        let read = |host: &str| {
            let path = root.path().join("installation").join(host).join("state/journal.redb");
            Journal::open(&path).unwrap_or_else(|error| panic!("{host}: {error}")).ledger().clone()
        };
        let ledgers: BTreeMap<&str, JournalLedger> = HOSTS.into_iter().map(|host| (host, read(host))).collect();
        for (host, ledger) in &ledgers {
            assert!(ledger.leader.term.term > 0 && !ledger.leader.coordinator.is_empty(), "{host}: whom it obeys");
            assert!(!ledger.marks.is_empty(), "{host}: the marks of its runs");
            assert!(!ledger.floors.is_empty(), "{host}: which runs are over");
            assert!(!ledger.assigned.list.is_empty(), "{host}: what it is to its groups");
        }
        for host in ["db1", "app1"] {
            let open = ledgers[host].tasks.values().filter(|entry| entry.is_open()).count();
            assert_eq!(open, 1, "{host} was in the middle of something");
        }
        assert!(ledgers["db2"].assigned.list.iter().any(is_leased), "db2 held a lease");
        assert!(ledgers["db2"].waiting.is_some(), "db2 was waiting for a first word");
        assert!(!ledgers["db2"].interventions.is_empty(), "db2 had stopped something, and nobody knows");
        assert!(ledgers["db2"].intervention_last > 0, "and it numbers what it does");
        assert!(!ledgers["app1"].raised.is_empty(), "app1 had been called off something");
    }
}
