//! Fetches the lines that this coordinator's audit trail lacks from its peers.
//!
//! A snapshot carries only the head of the trail, so a new coordinator, or one that was down for long, has a gap. A
//! fetched line is stored only if the hash chain leads from it to a line or head that this coordinator already has.
//! Only gaps between files are filled: a file that was edited stays as evidence.

use std::{fs, io, path::Path, time::Duration};

use baton_log::Log;
use baton_model::{
    audit::{self, Head, Line},
    digest::Digest,
    outcome::Fault,
};
use baton_proto::v1::{ReadAuditTrailRequest, coordinators_client::CoordinatorsClient};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::{Trail, files, unusable};
use crate::{
    aside,
    leader::{Fellow, Fellows},
    replica::Replica,
};

/// Bytes of lines in one reply to a peer.
pub const REPLY_BYTES_MAX: usize = 256 << 10;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay doubles after each attempt that leaves a gap.
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(600);
/// A gap is logged once the delay has reached this. Until then the peers may still be starting.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// Lines that are in no file.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Gap {
    first: u64,
    /// The number and the digest of the last missing line.
    last: Head,
}

/// Fills gaps at the start and after each snapshot from a leader, until `stop`.
pub async fn run(log: Log<Replica>, peers: Fellows, stop: CancellationToken) {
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
async fn fill_gaps(log: &Log<Replica>, trail: &Trail, peers: &Fellows) -> Result<(), Fault> {
    let Some(head) = log.with(|replica| replica.state.audit.trail.clone()) else { return Ok(()) };
    let mut unfilled = None;
    for gap in aside::in_turn(|| trail.gaps(&head)).await? {
        let mut missing = Some(gap);
        for peer in peers.all() {
            let Some(gap) = &missing else { break };
            match fetch(&peer, gap).await {
                Ok(lines) => missing = aside::in_turn(|| trail.fill(gap, &lines)).await?,
                Err(status) => tracing::debug!(peer = peer.name, %status, "cannot read the peer's audit trail"),
            }
        }
        unfilled = unfilled.or(missing);
    }
    unfilled.map_or(Ok(()), |Gap { first, last }| {
        Err(Fault::new(
            "BTN-0233",
            format!(
                "lines {first} to {} of the audit trail are missing, and no other coordinator has sent them.",
                last.lines
            ),
            "Start or upgrade the coordinators that have them. This one keeps trying.",
        ))
    })
}

/// The lines of the gap that this peer has.
async fn fetch(peer: &Fellow, gap: &Gap) -> Result<Vec<String>, Status> {
    let mut client = CoordinatorsClient::new(peer.channel());
    let (mut lines, mut from) = (Vec::new(), gap.first);
    while from <= gap.last.lines {
        let reply =
            tokio::time::timeout(REQUEST_TIMEOUT, client.read_audit_trail(ReadAuditTrailRequest { from })).await;
        let reply = reply.map_err(|_| Status::deadline_exceeded("no reply"))??.into_inner();
        if reply.next <= from {
            break;
        }
        let is_in_gap = |line: &String| audit::number(line).is_some_and(|number| number <= gap.last.lines);
        lines.extend(reply.lines.into_iter().filter(is_in_gap));
        from = reply.next;
    }
    Ok(lines)
}

impl Trail {
    /// The gaps before, between and after the files, in a trail that reaches at least to `head`.
    fn gaps(&self, head: &Head) -> Result<Vec<Gap>, Fault> {
        let Some(folder) = &self.folder else { return Ok(Vec::new()) };
        self.keep();
        find_gaps(folder, head).map_err(|error| unusable(folder, &error))
    }

    /// Stores as many of the last `lines` as the hash chain proves. Returns the rest of the gap.
    fn fill(&self, gap: &Gap, lines: &[String]) -> Result<Option<Gap>, Fault> {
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
        Ok((last.lines >= gap.first).then_some(Gap { first: gap.first, last }))
    }
}

fn find_gaps(folder: &Path, head: &Head) -> io::Result<Vec<Gap>> {
    let (mut gaps, mut next) = (Vec::new(), 1);
    for (first, path) in files(folder)? {
        let text = fs::read_to_string(path)?;
        let previous = text.lines().next().and_then(previous_line).filter(|previous| previous.lines + 1 == first);
        gaps.extend(previous.filter(|last| last.lines >= next).map(|last| Gap { first: next, last }));
        next = text.lines().rev().find_map(audit::number).unwrap_or(first) + 1;
    }
    gaps.extend((head.lines >= next).then(|| Gap { first: next, last: head.clone() }));
    Ok(gaps)
}

/// The number and the digest of the line before this one.
fn previous_line(line: &str) -> Option<Head> {
    let line: Line = serde_json::from_str(line).ok()?;
    Some(Head { lines: line.line.checked_sub(1)?, digest: line.before })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::audit::tests::{add, check, lines};

    fn texts(lines: &[Line]) -> Vec<String> {
        lines.iter().map(Line::text).collect()
    }

    #[test]
    fn gaps_before_between_and_after_files_are_filled() {
        let folder = tempfile::tempdir().expect("a folder");
        let (trail, lines) = (Trail::in_folder(Some(folder.path().to_owned())), lines("a test", 10));
        add(&trail, &lines[2..4]);
        trail.keep();
        add(&trail, &lines[5..7]);
        let gaps = trail.gaps(&lines[8].head()).expect("it is readable");
        assert_eq!(gaps.iter().map(|gap| (gap.first, gap.last.lines)).collect::<Vec<_>>(), [(1, 2), (5, 5), (8, 9)]);
        for (gap, fetched) in gaps.iter().zip([&lines[..2], &lines[..5], &lines[7..9]]) {
            assert_eq!(trail.fill(gap, &texts(fetched)), Ok(None));
        }
        add(&trail, &lines[9..]);
        assert_eq!((trail.gaps(&lines[9].head()), check(&trail, 1_000)), (Ok(Vec::new()), Ok(10)));
    }

    #[test]
    fn lines_that_the_hash_chain_does_not_prove_are_rejected() {
        let folder = tempfile::tempdir().expect("a folder");
        let (trail, genuine) = (Trail::in_folder(Some(folder.path().to_owned())), lines("a test", 5));
        let gap = Gap { first: 1, last: genuine[4].head() };
        assert_eq!(trail.fill(&gap, &texts(&lines("another history", 5))), Ok(Some(gap.clone())));
        let mut edited = texts(&genuine);
        edited[2] = edited[2].replace("ana", "eva");
        let rest = Gap { first: 1, last: genuine[2].head() };
        assert_eq!(trail.fill(&gap, &edited), Ok(Some(rest.clone())));
        assert_eq!(trail.gaps(&gap.last), Ok(vec![rest]));
        assert_eq!(trail.read_through(5), Ok(texts(&genuine[3..])));
    }
}
