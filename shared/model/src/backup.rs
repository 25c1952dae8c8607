//! The backup file format: a header line, followed by the coordinators' complete stored state.
//!
//! The audit trail is part of the header, where older versions ignore it.
//!
//! The CLI can verify a backup offline, and a new cluster can be restored from it.

use serde::{Deserialize, Serialize};

use crate::{audit, digest::Digest, time::Moment};

/// Incremented when the file format changes.
const FORMAT_VERSION: u32 = 1;

/// Metadata that describes a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupManifest {
    pub cluster: String,
    pub made: Moment,
    /// The index of the last Raft log entry included.
    pub entry: u64,
    pub generation: u64,
    pub groups: usize,
    /// The cluster's feature level (Raft log format version) when the backup was made. A Baton release that does not
    /// support this level cannot restore the backup. See `version` for the release that wrote it.
    pub level: u32,
    pub version: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audit: Option<audit::AuditChainHead>,
    /// One id for each coordinator at the time of the backup. The id identifies that coordinator's Raft log. A cluster
    /// restored from the backup uses these ids to recognize and refuse the old coordinators.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub coordinators: Vec<String>,
}

/// The first line of a backup file, as JSON. The format version comes first so that the file is easy to identify.
#[derive(Serialize, Deserialize)]
struct BackupHeader {
    backup: u32,
    #[serde(flatten)]
    about: BackupManifest,
    /// The length of the state that follows the header.
    bytes: usize,
    sha256: Digest,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    audit_trail: Option<StoredAuditTrail>,
}

/// The audit records in a backup. They need their own checksum, because the records' hash chain may have gaps.
#[derive(Serialize, Deserialize)]
struct StoredAuditTrail {
    sha256: Digest,
    lines: Vec<String>,
}

fn digest_of_lines(lines: &[String]) -> Digest {
    Digest::of_bytes(lines.join("\n").as_bytes())
}

/// The part of the header common to all format versions.
#[derive(Deserialize)]
struct BackupFormatVersion {
    backup: u32,
}

/// Why a file cannot be used as a backup.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    #[error("the file is not a Baton backup")]
    NotBackup,
    #[error(
        "the backup has format version {found}, but this binary supports version {FORMAT_VERSION}: use a newer binary"
    )]
    UnsupportedFormat { found: u32 },
    #[error("the backup is truncated: found {found} of {expected} bytes")]
    Truncated { found: usize, expected: usize },
    #[error("the backup is corrupt: SHA-256 checksum mismatch")]
    Corrupt,
}

/// Serializes a complete backup file.
pub fn write(manifest: BackupManifest, state: &[u8], audit_trail: Vec<String>) -> Vec<u8> {
    let audit_trail = (!audit_trail.is_empty())
        .then(|| StoredAuditTrail { sha256: digest_of_lines(&audit_trail), lines: audit_trail });
    let header = BackupHeader {
        backup: FORMAT_VERSION,
        about: manifest,
        bytes: state.len(),
        sha256: Digest::of_bytes(state),
        audit_trail,
    };
    let mut file = serde_json::to_vec(&header).expect("a backup header always serializes");
    file.push(b'\n');
    file.extend_from_slice(state);
    file
}

/// Verifies a backup and returns its manifest and state.
pub fn read(file: &[u8]) -> Result<(BackupManifest, &[u8]), BackupError> {
    parse(file).map(|(header, state)| (header.about, state))
}

/// Verifies a backup and returns its audit trail. Backups from older versions have none.
pub fn read_audit_trail(file: &[u8]) -> Result<Vec<String>, BackupError> {
    parse(file).map(|(header, _)| header.audit_trail.map(|trail| trail.lines).unwrap_or_default())
}

fn parse(file: &[u8]) -> Result<(BackupHeader, &[u8]), BackupError> {
    let end = file.iter().position(|byte| *byte == b'\n').ok_or(BackupError::NotBackup)?;
    let (line, state) = (&file[..end], &file[end + 1..]);
    let BackupFormatVersion { backup: found } = serde_json::from_slice(line).map_err(|_| BackupError::NotBackup)?;
    if found != FORMAT_VERSION {
        return Err(BackupError::UnsupportedFormat { found });
    }
    let header: BackupHeader = serde_json::from_slice(line).map_err(|_| BackupError::Corrupt)?;
    if state.len() < header.bytes {
        return Err(BackupError::Truncated { found: state.len(), expected: header.bytes });
    }
    let is_trail_changed =
        header.audit_trail.as_ref().is_some_and(|trail| digest_of_lines(&trail.lines) != trail.sha256);
    if Digest::of_bytes(state) != header.sha256 || is_trail_changed {
        return Err(BackupError::Corrupt);
    }
    Ok((header, state))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test_manifest() -> BackupManifest {
        BackupManifest {
            cluster: "baton".to_owned(),
            made: Moment(1),
            entry: 4711,
            generation: 2,
            groups: 1,
            level: 5,
            version: "1.0.0".to_owned(),
            audit: None,
            coordinators: vec!["0f".repeat(16)],
        }
    }

    #[test]
    fn backup_header_stores_checksummed_audit_trail() {
        let lines = vec![r#"{"line":1,"who":"ana"}"#.to_owned(), r#"{"line":2}"#.to_owned()];
        let file = write(test_manifest(), b"state", lines.clone());
        assert_eq!(read_audit_trail(&file), Ok(lines));
        let text = String::from_utf8(file).expect("UTF-8");
        // The audit trail must fit in the header line, because older Baton releases read everything after that line as
        // the cluster state.
        assert!(text.starts_with("{\"backup\":1,") && text.split_once('\n').is_some_and(|(_, rest)| rest == "state"));
        assert_eq!(read(text.replace("ana", "eva").as_bytes()), Err(BackupError::Corrupt));
        assert_eq!(read_audit_trail(&write(test_manifest(), b"state", Vec::new())), Ok(Vec::new()));
    }

    #[test]
    fn backup_file_corruption_is_detected() {
        let (manifest, state) = (test_manifest(), b"{\"a\":\n1}");
        let file = write(manifest.clone(), state, Vec::new());
        assert!(file.starts_with(b"{\"backup\":1,"));
        assert_eq!(read(&file), Ok((manifest, &state[..])));
        assert_eq!(read(&file[..file.len() - 3]), Err(BackupError::Truncated { found: 5, expected: 8 }));
        let mut changed = file.clone();
        *changed.last_mut().expect("the file is not empty") = b'2';
        assert_eq!(read(&changed), Err(BackupError::Corrupt));
        assert_eq!(read(&[&file[..], b" "].concat()), Err(BackupError::Corrupt));
        assert_eq!(read(b"{\"backup\":2,\"of\":\"tomorrow\"}\n"), Err(BackupError::UnsupportedFormat { found: 2 }));
        for foreign in [&b""[..], b"group: shop\n", b"{}\n", &file[..20]] {
            assert_eq!(read(foreign), Err(BackupError::NotBackup));
        }
    }
}
