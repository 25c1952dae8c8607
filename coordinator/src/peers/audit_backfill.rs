//! Fetches missing lines of this coordinator's audit trail from its peers.
//!
//! A Raft snapshot carries only the position and hash of the trail's last line. A coordinator that catches up from a
//! snapshot, because it is new or was down for long, therefore has a gap. A fetched line is stored only if the hash
//! chain links it to a hash that this coordinator already knows.
//!
//! Only gaps between audit files are filled. A file that was tampered with is not repaired, but kept as evidence.

use std::{fs, io, path::Path, time::Duration};

use baton_log::RaftLog;
use baton_model::{
    audit::{self, AuditChainHead, AuditRecord},
    digest::Digest,
    outcome::Fault,
};
use baton_proto::v1::{ReadAuditTrailRequest, coordinators_client::CoordinatorsClient};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::{
    blocking,
    peers::clients::{PeerClient, PeerClients},
    state::{
        audit_files::{AuditTrail, io_fault, list_files},
        replica::StateReplica,
    },
};

/// Maximum total size, in bytes, of the audit trail lines in one reply to a peer.
pub const REPLY_BYTES_MAX: usize = 256 << 10;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The initial retry delay for fetching missing audit lines. It doubles after each attempt that leaves a gap.
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(600);
/// Log a warning about a gap in the audit trail once the retry delay has grown to this value. Earlier failures may only
/// mean that the peers are still starting.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// A range of audit lines missing from the local files.
#[derive(Debug, Clone, PartialEq, Eq)]
struct AuditTrailGap {
    first: u64,
    /// The number and the digest of the last missing line.
    last: AuditChainHead,
}

/// Fills gaps at startup and after each snapshot from a leader, until `stop`.
pub async fn run(log: RaftLog<StateReplica>, peers: PeerClients, stop: CancellationToken) {
    let trail = log.with(|replica| replica.audit.clone());
    let (mut delay, mut has_warned) = (RETRY_MIN, false);
    loop {
        let filled = fill_gaps(&log, &trail, &peers).await;
        if let Err(fault) = &filled
            && delay >= WARN_AFTER
            && !std::mem::replace(&mut has_warned, true)
        {
            tracing::warn!("{fault}");
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = trail.may_have_gaps.notified() => (delay, has_warned) = (RETRY_MIN, false),
            () = tokio::time::sleep(delay), if filled.is_err() => delay = (delay * 2).min(RETRY_MAX),
        }
    }
}

/// Asks each peer once for the missing lines. Fails if a gap remains.
async fn fill_gaps(log: &RaftLog<StateReplica>, trail: &AuditTrail, peers: &PeerClients) -> Result<(), Fault> {
    let Some(head) = log.with(|replica| replica.state.audit.trail.clone()) else { return Ok(()) };
    let mut unfilled = None;
    for gap in blocking::run_queued(|| trail.gaps(&head)).await? {
        let mut missing = Some(gap);
        for peer in peers.all() {
            let Some(gap) = &missing else { break };
            match fetch(&peer, gap).await {
                Ok(lines) => missing = blocking::run_queued(|| trail.fill(gap, &lines)).await?,
                Err(status) => tracing::debug!(peer = peer.name, %status, "cannot read the peer's audit trail"),
            }
        }
        unfilled = unfilled.or(missing);
    }
    unfilled.map_or(Ok(()), |AuditTrailGap { first, last }| {
        Err(Fault::new(
            btn::AUDIT_LINES_MISSING,
            format!(
                "lines {first} to {} of the audit trail are missing, and no other coordinator has sent them.",
                last.lines
            ),
            "Start or upgrade the coordinators that have them. This coordinator keeps retrying.",
        ))
    })
}

/// Fetches the lines of the gap that this peer has.
async fn fetch(peer: &PeerClient, gap: &AuditTrailGap) -> Result<Vec<String>, Status> {
    let mut client = CoordinatorsClient::new(peer.channel());
    let (mut lines, mut from) = (Vec::new(), gap.first);
    while from <= gap.last.lines {
        let reply =
            tokio::time::timeout(REQUEST_TIMEOUT, client.read_audit_trail(ReadAuditTrailRequest { from })).await;
        let reply =
            reply.map_err(|_| Status::deadline_exceeded("timed out reading the peer's audit trail"))??.into_inner();
        if reply.next <= from {
            break;
        }
        let is_in_gap = |line: &String| audit::record_number(line).is_some_and(|number| number <= gap.last.lines);
        lines.extend(reply.lines.into_iter().filter(is_in_gap));
        from = reply.next;
    }
    Ok(lines)
}

impl AuditTrail {
    /// Finds the missing line ranges before, between and after the local audit files, up to `head`.
    fn gaps(&self, head: &AuditChainHead) -> Result<Vec<AuditTrailGap>, Fault> {
        let Some(directory) = &self.directory else { return Ok(Vec::new()) };
        self.flush();
        find_gaps(directory, head).map_err(|error| io_fault(directory, &error))
    }

    /// Verifies the fetched lines against the hash chain, working backwards from the end of the gap, and stores the
    /// valid ones. Returns the part of the gap that remains.
    fn fill(&self, gap: &AuditTrailGap, lines: &[String]) -> Result<Option<AuditTrailGap>, Fault> {
        let (mut last, mut start) = (gap.last.clone(), lines.len());
        for line in lines.iter().rev() {
            let is_proven = last.lines >= gap.first && Digest::of_bytes(line.as_bytes()) == last.digest;
            let Some(previous) = previous_line(line).filter(|_| is_proven) else { break };
            (last, start) = (previous, start - 1);
        }
        if start < lines.len() {
            self.import(&lines[start..])?;
            tracing::info!(first = last.lines + 1, last = gap.last.lines, "fetched missing lines of the audit trail");
        }
        Ok((last.lines >= gap.first).then_some(AuditTrailGap { first: gap.first, last }))
    }
}

fn find_gaps(directory: &Path, head: &AuditChainHead) -> io::Result<Vec<AuditTrailGap>> {
    let (mut gaps, mut next) = (Vec::new(), 1);
    for (first, path) in list_files(directory)? {
        let text = fs::read_to_string(path)?;
        let previous = text.lines().next().and_then(previous_line).filter(|previous| previous.lines + 1 == first);
        gaps.extend(previous.filter(|last| last.lines >= next).map(|last| AuditTrailGap { first: next, last }));
        next = text.lines().rev().find_map(audit::record_number).unwrap_or(first) + 1;
    }
    gaps.extend((head.lines >= next).then(|| AuditTrailGap { first: next, last: head.clone() }));
    Ok(gaps)
}

/// Returns the line number and digest of the audit line that precedes `line`.
fn previous_line(line: &str) -> Option<AuditChainHead> {
    let line: AuditRecord = serde_json::from_str(line).ok()?;
    Some(AuditChainHead { lines: line.line.checked_sub(1)?, digest: line.before })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::audit_files::tests::{add, check, lines};

    fn texts(lines: &[AuditRecord]) -> Vec<String> {
        lines.iter().map(AuditRecord::text).collect()
    }

    #[test]
    fn audit_backfill_fills_gaps_before_between_and_after_files() {
        let directory = tempfile::tempdir().expect("a directory");
        let (trail, lines) = (AuditTrail::in_directory(Some(directory.path().to_owned())), lines("a test", 10));
        add(&trail, &lines[2..4]);
        trail.flush();
        add(&trail, &lines[5..7]);
        let gaps = trail.gaps(&lines[8].head()).expect("a readable audit trail");
        assert_eq!(gaps.iter().map(|gap| (gap.first, gap.last.lines)).collect::<Vec<_>>(), [(1, 2), (5, 5), (8, 9)]);
        for (gap, fetched) in gaps.iter().zip([&lines[..2], &lines[..5], &lines[7..9]]) {
            assert_eq!(trail.fill(gap, &texts(fetched)), Ok(None));
        }
        add(&trail, &lines[9..]);
        assert_eq!((trail.gaps(&lines[9].head()), check(&trail, 1_000)), (Ok(Vec::new()), Ok(10)));
    }

    #[test]
    fn audit_backfill_rejects_lines_outside_hash_chain() {
        let directory = tempfile::tempdir().expect("a directory");
        let (trail, genuine) = (AuditTrail::in_directory(Some(directory.path().to_owned())), lines("a test", 5));
        let gap = AuditTrailGap { first: 1, last: genuine[4].head() };
        assert_eq!(trail.fill(&gap, &texts(&lines("another history", 5))), Ok(Some(gap.clone())));
        let mut edited = texts(&genuine);
        edited[2] = edited[2].replace("ana", "eva");
        let rest = AuditTrailGap { first: 1, last: genuine[2].head() };
        assert_eq!(trail.fill(&gap, &edited), Ok(Some(rest.clone())));
        assert_eq!(trail.gaps(&gap.last), Ok(vec![rest]));
        assert_eq!(trail.read_through(5), Ok(texts(&genuine[3..])));
    }
}
