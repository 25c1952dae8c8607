//! Golden tests for the disk and wire format.
//!
//! `BATON_GOLDEN=write` writes a missing file. An existing one holds the bytes of released coordinators, and never
//! changes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;

use bytes::Bytes;
use openraft::Membership;
use openraft::StoredMembership;
use openraft::entry::RaftEntry;
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse,
    VoteResponse,
};

use crate::encoding::{Encodable, decode, encode};
use crate::messages::{AppendResponse, CandidateRequest};
use crate::raft::{
    CommittedLeaderId, EntryPayload, LogId, ProposalBytes, RaftLogEntry, RaftNode, RaftRuntime, RaftTypes,
    SnapshotMeta, Vote,
};
use crate::store::{DiskOrClusterId, StoredSnapshotMetadata};

type Types = RaftTypes<RaftRuntime>;

fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(term), index)
}

fn membership() -> Membership<u64, RaftNode> {
    let node = |number: u64| RaftNode { name: format!("c{number}"), address: format!("10.0.0.{number}:7400") };
    let nodes: BTreeMap<u64, RaftNode> = (1..=3).map(|number| (number, node(number))).collect();
    Membership::new(vec![BTreeSet::from([1, 2, 3])], nodes).expect("every voter has a node")
}

/// Formats a value's encoding as a hex line, after checking that it round-trips.
fn golden_line<T: Encodable>(name: &str, value: &T) -> String {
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
    assert_golden("format-1.txt", &lines);
}

#[test]
fn messages_between_coordinators_match_golden_file() {
    let (leader, candidate) = (Vote::new_committed(7, 2), Vote::new(8, u64::MAX - 1));
    let (earlier, later) = (Some(log_id(6, 299)), Some(log_id(7, 300)));
    let nodes = membership().nodes().map(|(id, node)| (*id, node.clone())).collect::<BTreeMap<_, _>>();
    let joint = Membership::new(vec![BTreeSet::from([1]), BTreeSet::from([1, 2])], nodes).expect("known voters");
    let payloads = [
        EntryPayload::Blank,
        EntryPayload::Normal(ProposalBytes(Bytes::from_static(b"a proposal"))),
        EntryPayload::Membership(joint),
    ];
    let entries = (300..).zip(payloads).map(|(index, payload)| RaftLogEntry { log_id: log_id(7, index), payload });
    let append = |prev_log_id, entries, leader_commit| AppendEntriesRequest::<Types> {
        vote: leader,
        prev_log_id,
        entries,
        leader_commit,
    };
    let vote_request = |last_log_id, is_transfer| CandidateRequest { vote: candidate, last_log_id, is_transfer };
    let vote_response = |vote, vote_granted, last_log_id| VoteResponse::<Types> { vote, vote_granted, last_log_id };
    let transferred = |response: TransferLeaderResponse<Types>| response;
    let snapshot = SnapshotMeta { last_log_id: later, last_membership: StoredMembership::new(earlier, membership()) };
    let lines = [
        golden_line("heartbeat", &append(None, Vec::new(), None)),
        golden_line("append", &append(earlier, entries.collect(), Some(log_id(5, 298)))),
        golden_line("append accepted", &AppendResponse::Accepted),
        golden_line("append accepted in part", &AppendResponse::AcceptedUpTo(later)),
        golden_line("append in conflict", &AppendResponse::Conflict),
        golden_line("append of a deposed leader", &AppendResponse::HigherVote(candidate)),
        golden_line("vote request", &vote_request(None, false)),
        golden_line("vote request after a transfer", &vote_request(later, true)),
        golden_line("vote granted", &vote_response(candidate, true, None)),
        golden_line("vote refused", &vote_response(leader, false, later)),
        golden_line("transfer", &TransferLeaderRequest::<Types>::new(leader, 3, later)),
        golden_line("transfer accepted", &transferred(Ok(()))),
        golden_line(
            "transfer after the vote changed",
            &transferred(Err(TransferLeaderError::VoteChanged { expected: leader, actual: candidate })),
        ),
        golden_line(
            "transfer before the log is flushed",
            &transferred(Err(TransferLeaderError::LogNotFlushed { expected: later, actual: earlier })),
        ),
        golden_line("snapshot header", &snapshot),
        golden_line(
            "header of an empty snapshot",
            &SnapshotMeta { last_log_id: None, last_membership: StoredMembership::default() },
        ),
        golden_line("snapshot installed", &SnapshotResponse::<Types> { vote: leader }),
    ];
    assert_golden("messages-1.txt", &lines);
}

#[test]
fn values_that_openraft_cannot_represent_are_refused() {
    let error = decode::<Vote>(&[7, 0, 0]).expect_err("a vote without a candidate");
    assert_eq!(error.to_string(), "the vote of term 7 has no candidate");
    let error = decode::<Membership<u64, RaftNode>>(&[1, 1, 9, 0]).expect_err("voter 9 has no node");
    assert_eq!(error.kind(), std::io::ErrorKind::InvalidData);
}

fn assert_golden(file: &str, lines: &[String]) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/golden").join(file);
    if std::env::var_os("BATON_GOLDEN").is_some() && !path.exists() {
        std::fs::write(&path, lines.concat()).expect("write the golden file");
    }
    assert_eq!(lines.concat(), std::fs::read_to_string(&path).expect("the golden file"));
}
