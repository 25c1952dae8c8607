//! Golden test for the disk and wire format: openraft's types encoded with postcard. If an openraft upgrade or a field
//! change alters the bytes, bump the format version and convert the old format.
//!
//! `BATON_GOLDEN=write` regenerates the file.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;

use bytes::Bytes;
use openraft::Membership;
use openraft::StoredMembership;
use openraft::entry::RaftEntry;

use crate::encoding::{decode, encode};
use crate::raft::{CommittedLeaderId, EntryPayload, LogId, ProposalBytes, RaftLogEntry, RaftNode, SnapshotMeta, Vote};
use crate::store::{DiskOrClusterId, StoredSnapshotMetadata};

fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(term), index)
}

fn membership() -> Membership<u64, RaftNode> {
    let node = |number: u64| RaftNode { name: format!("c{number}"), address: format!("10.0.0.{number}:7400") };
    let nodes: BTreeMap<u64, RaftNode> = (1..=3).map(|number| (number, node(number))).collect();
    Membership::new(vec![BTreeSet::from([1, 2, 3])], nodes).expect("every voter has a node")
}

/// Formats a value's encoding as a hex line, after checking that it round-trips.
fn golden_line<T>(name: &str, value: &T) -> String
where
    T: serde::Serialize + serde::de::DeserializeOwned,
{
    let bytes = encode(value);
    let again: T = decode(&bytes).expect("the encoded value decodes");
    assert_eq!(encode(&again), bytes, "{name}");
    let mut line = format!("{name} ");
    bytes.iter().for_each(|byte| write!(line, "{byte:02x}").expect("writing to a String cannot fail"));
    line + "\n"
}

#[test]
fn on_disk_encoding_matches_golden_file() {
    let entry = |payload| RaftLogEntry { log_id: log_id(7, 300), payload };
    let normal = entry(EntryPayload::Normal(ProposalBytes(Bytes::from_static(b"a proposal"))));
    assert_eq!(normal.index(), 300);
    let meta = SnapshotMeta {
        last_log_id: Some(log_id(7, 299)),
        last_membership: StoredMembership::new(Some(log_id(1, 0)), membership()),
    };
    let disk = DiskOrClusterId::from_wire(&[7; 16]).expect("sixteen bytes");
    let lines = [
        golden_line("vote", &Vote::new(7, 2)),
        golden_line("vote that was granted", &Vote::new_committed(7, 2)),
        golden_line("log id", &log_id(7, 300)),
        golden_line("committed", &Some(log_id(7, 300))),
        golden_line("entry of the application", &normal),
        golden_line("empty entry of a new leader", &entry(EntryPayload::Blank)),
        golden_line("entry of the members", &entry(EntryPayload::Membership(membership()))),
        golden_line("snapshot", &StoredSnapshotMetadata { meta, generation: 4, parts: 1, bytes: 70_000 }),
        golden_line("format", &1_u32),
        golden_line("owner", &("cluster".to_owned(), 2_u64)),
        golden_line("disk", &disk),
        golden_line("disks that were left behind", &vec![disk]),
    ];
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/golden/format-1.txt");
    if std::env::var_os("BATON_GOLDEN").is_some() {
        std::fs::write(&path, lines.concat()).expect("write the golden file");
    }
    assert_eq!(lines.concat(), std::fs::read_to_string(&path).expect("the golden file"));
}
