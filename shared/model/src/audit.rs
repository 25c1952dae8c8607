//! The audit trail: a hash chain of short records of who changed what.
//!
//! Coordinators write it, and a copy can be verified offline. Records are never rewritten, because a record's digest
//! covers its exact bytes.

use std::{fmt, str::FromStr};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::digest::Digest;

/// An audit record of one change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRecord {
    /// 1-based sequence number, without gaps.
    pub line: u64,
    /// UTC timestamp, e.g. `2026-11-21T02:59:46.120Z`.
    pub at: String,
    pub who: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
    pub what: String,
    /// The index of the corresponding Raft log entry.
    pub entry: u64,
    /// A digest that covers the Raft log up to and including the entry `entry`. It also covers entries that have no
    /// audit record, such as host reports.
    pub log: Digest,
    /// The digest of the previous record.
    pub before: Digest,
}

impl AuditRecord {
    /// The record as written to a file, without the trailing newline.
    pub fn text(&self) -> String {
        serde_json::to_string(self).expect("an audit record always serializes")
    }

    /// Returns this record's line number and digest, which identify the audit trail up to this record.
    pub fn head(&self) -> AuditChainHead {
        AuditChainHead { lines: self.line, digest: Digest::of_bytes(self.text().as_bytes()) }
    }
}

/// The number of lines in an audit trail and the digest of the last line. A copy kept outside the coordinators proves
/// that the trail up to that line is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditChainHead {
    pub lines: u64,
    pub digest: Digest,
}

/// Formats as `18223:3f2a…`, a single token that is easy to copy.
impl fmt::Display for AuditChainHead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}:{}", self.lines, self.digest))
    }
}

/// The error for a string that is not a valid [`AuditChainHead`] (`LINE:DIGEST`).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid audit head {0:?}: expected a number, ':' and 64 hexadecimal digits, as printed by \"baton audit head\""
)]
pub struct InvalidAuditHead(pub String);

impl FromStr for AuditChainHead {
    type Err = InvalidAuditHead;

    fn from_str(text: &str) -> Result<Self, InvalidAuditHead> {
        let invalid = || InvalidAuditHead(text.to_owned());
        let (lines, digest) = text.trim().split_once(':').ok_or_else(invalid)?;
        let digest = digest.to_ascii_lowercase();
        let is_valid = digest.len() == 64 && digest.bytes().all(|byte| byte.is_ascii_hexdigit());
        let lines: Option<u64> = lines.parse().ok();
        let lines = lines.filter(|_| is_valid).ok_or_else(invalid)?;
        Ok(Self { lines, digest: Digest(digest) })
    }
}

/// The fields of an audit record that link it to the previous record. Only these are parsed, but the record's digest
/// covers all of its fields.
#[derive(Deserialize)]
struct AuditChainLink {
    line: u64,
    before: Digest,
}

/// The sequence number of a record; `None` if the text is not an audit record.
pub fn record_number(line: &str) -> Option<u64> {
    serde_json::from_str(line).ok().map(|link: AuditChainLink| link.line)
}

/// Why an audit trail failed verification: it is corrupt, or it does not match a line number and digest that were saved
/// earlier.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AuditTrailError {
    #[error("the text after line {after} is not an audit record")]
    InvalidRecord { after: u64 },
    #[error("lines {first} to {last} are missing")]
    Missing { first: u64, last: u64 },
    #[error("line {line} is out of order: it follows line {after}")]
    Misplaced { line: u64, after: u64 },
    #[error("hash mismatch at line {line}: it or the previous line was modified")]
    Changed { line: u64 },
    #[error("line {line} does not match the saved audit head")]
    HeadMismatch { line: u64 },
    #[error("the saved audit head refers to line {noted}, but the trail covers only lines {first} to {last}")]
    HeadOutOfRange { noted: u64, first: u64, last: u64 },
    #[error("the audit trail is empty")]
    Empty,
}

/// Verifies an audit trail from its oldest record to its newest.
#[derive(Debug, Default)]
pub struct AuditTrailVerifier {
    trusted: Option<AuditChainHead>,
    first: Option<u64>,
    last: Option<AuditChainHead>,
}

impl AuditTrailVerifier {
    /// Creates a verifier. `trusted` is the line number and digest of an earlier record, saved outside the
    /// coordinators. Without it, the verifier cannot detect that the last records were removed or rewritten.
    pub fn new(trusted: Option<AuditChainHead>) -> Self {
        Self { trusted, first: None, last: None }
    }

    /// Verifies the next line, given without its newline. After an error, verification resumes from this line.
    pub fn read(&mut self, line: &[u8]) -> Result<(), AuditTrailError> {
        let after = self.last.as_ref().map_or(0, |last| last.lines);
        let Ok(link) = serde_json::from_slice::<AuditChainLink>(line) else {
            return Err(AuditTrailError::InvalidRecord { after });
        };
        let head = AuditChainHead { lines: link.line, digest: Digest::of_bytes(line) };
        let trusted = self.trusted.as_ref().filter(|trusted| trusted.lines == head.lines);
        let found = match &self.last {
            Some(_) if link.line <= after => Err(AuditTrailError::Misplaced { line: link.line, after }),
            Some(_) if link.line > after + 1 => Err(AuditTrailError::Missing { first: after + 1, last: link.line - 1 }),
            Some(last) if link.before != last.digest => Err(AuditTrailError::Changed { line: link.line }),
            _ if trusted.is_some_and(|trusted| *trusted != head) => {
                Err(AuditTrailError::HeadMismatch { line: link.line })
            }
            _ => Ok(()),
        };
        self.first = self.first.or(Some(link.line));
        self.last = Some(head);
        found
    }

    /// Completes verification. Returns the number of the first line, and the number and digest of the last line.
    pub fn finish(self) -> Result<(u64, AuditChainHead), AuditTrailError> {
        let (Some(first), Some(last)) = (self.first, self.last) else { return Err(AuditTrailError::Empty) };
        match self.trusted {
            Some(trusted) if !(first..=last.lines).contains(&trusted.lines) => {
                Err(AuditTrailError::HeadOutOfRange { noted: trusted.lines, first, last: last.lines })
            }
            _ => Ok((first, last)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a valid trail with this many records.
    fn trail(lines: u64) -> Vec<String> {
        let mut before = Digest::of_bytes(b"");
        let line = |number| {
            let line = AuditRecord {
                line: number,
                at: "2026-11-21T02:59:46.120Z".to_owned(),
                who: "ana".to_owned(),
                why: "no power".to_owned(),
                what: format!("abort run: run pom-{number}"),
                entry: 2 * number,
                log: Digest::of_bytes(b"the log"),
                before: before.clone(),
            };
            before = line.head().digest;
            line.text()
        };
        (1..=lines).map(line).collect()
    }

    fn check(lines: &[String], trusted: Option<&AuditChainHead>) -> Result<(u64, AuditChainHead), AuditTrailError> {
        let mut check = AuditTrailVerifier::new(trusted.cloned());
        lines.iter().try_for_each(|line| check.read(line.as_bytes()))?;
        check.finish()
    }

    #[test]
    fn audit_trail_tampering_is_detected() {
        let intact = trail(6);
        let (first, head) = check(&intact, None).expect("the trail is intact");
        assert_eq!((first, head.lines), (1, 6));
        let changed = |change: fn(&mut Vec<String>)| {
            let mut lines = intact.clone();
            change(&mut lines);
            (check(&lines, None).err(), check(&lines, Some(&head)).err())
        };
        let both = |error: AuditTrailError| (Some(error.clone()), Some(error));
        assert_eq!(changed(|_| {}), (None, None));
        let change_one_byte = |lines: &mut Vec<String>| lines[2] = lines[2].replace("pom-3", "pom-8");
        assert_eq!(changed(change_one_byte), both(AuditTrailError::Changed { line: 4 }));
        assert_eq!(changed(|lines| drop(lines.remove(2))), both(AuditTrailError::Missing { first: 3, last: 3 }));
        assert_eq!(changed(|lines| lines.swap(2, 3)), both(AuditTrailError::Missing { first: 3, last: 3 }));
        assert_eq!(
            changed(|lines| lines.insert(3, lines[1].clone())),
            both(AuditTrailError::Misplaced { line: 2, after: 3 })
        );
        assert_eq!(changed(|lines| lines[3].truncate(20)), both(AuditTrailError::InvalidRecord { after: 3 }));
        assert_eq!(changed(Vec::clear), both(AuditTrailError::Empty));
        let cut_off = AuditTrailError::HeadOutOfRange { noted: 6, first: 1, last: 5 };
        assert_eq!(changed(|lines| lines.truncate(5)), (None, Some(cut_off)));
        let change_last = |lines: &mut Vec<String>| lines[5] = lines[5].replace("pom-6", "pom-8");
        assert_eq!(changed(change_last), (None, Some(AuditTrailError::HeadMismatch { line: 6 })));
        let rewrite_all =
            |lines: &mut Vec<String>| *lines = trail(7).into_iter().map(|line| line.replace("ana", "eva")).collect();
        assert_eq!(changed(rewrite_all), both(AuditTrailError::Changed { line: 2 }));
        // An export may start at any line.
        assert_eq!(check(&intact[3..], Some(&head)).expect("the trail is intact"), (4, head.clone()));
        let early = AuditChainHead { lines: 2, ..head };
        assert_eq!(
            check(&intact[3..], Some(&early)),
            Err(AuditTrailError::HeadOutOfRange { noted: 2, first: 4, last: 6 })
        );
    }

    #[test]
    fn changing_any_byte_of_audit_trail_is_detected() {
        let intact = trail(3);
        let (_, head) = check(&intact, None).expect("the trail is intact");
        for (number, line) in intact.iter().enumerate() {
            for (at, byte) in line.bytes().enumerate() {
                let mut lines = intact.clone();
                lines[number].replace_range(at..=at, if byte == b'7' { "8" } else { "7" });
                assert!(check(&lines, Some(&head)).is_err(), "byte {at} of {}", lines[number]);
            }
        }
    }

    #[test]
    fn audit_head_round_trips_through_text() {
        let head = AuditChainHead { lines: 18_223, digest: Digest::of_bytes(b"a line") };
        let printed = head.to_string();
        assert_eq!(printed.parse::<AuditChainHead>(), Ok(head.clone()));
        assert_eq!(format!(" {}\n", printed.to_uppercase()).parse::<AuditChainHead>(), Ok(head));
        let (short, long) = (&printed[..20], format!("{printed}0"));
        for invalid in ["", "18223", short, long.as_str(), &printed[6..], "x:y"] {
            assert_eq!(invalid.parse::<AuditChainHead>(), Err(InvalidAuditHead(invalid.to_owned())));
        }
    }
}
