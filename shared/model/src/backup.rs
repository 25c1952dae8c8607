//! A backup file: a line that describes it, then the coordinators' whole state as they store it.
//!
//! The audit trail is in the first line, where programs that do not know it ignore it.
//!
//! The command checks it without coordinators, and a later cluster can begin with it.

use serde::{Deserialize, Serialize};

use crate::{audit, digest::Digest, time::Moment};

/// Raised when the form of the file changes.
const FORM: u32 = 1;

/// What a backup contains.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct About {
    pub cluster: String,
    pub made: Moment,
    /// The last entry of the coordinators' log that it knows.
    pub entry: u64,
    pub generation: u64,
    pub groups: usize,
    /// The coordinators' level, and the version of the one that made it: an older program may not understand it.
    pub level: u32,
    pub version: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audit: Option<audit::Head>,
    /// The names of the coordinators' disks and of their history. A cluster that begins anew with this backup leaves them behind.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub coordinators: Vec<String>,
}

/// The first line, as JSON. The form comes first, so that whoever looks into the file sees what it is.
#[derive(Serialize, Deserialize)]
struct Header {
    backup: u32,
    #[serde(flatten)]
    about: About,
    /// The length of the state behind this line.
    bytes: usize,
    sha256: Digest,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    audit_trail: Option<StoredTrail>,
}

/// The lines of the audit trail. They have a checksum of their own, because their hash chain may have gaps.
#[derive(Serialize, Deserialize)]
struct StoredTrail {
    sha256: Digest,
    lines: Vec<String>,
}

fn digest_of_lines(lines: &[String]) -> Digest {
    Digest::of_bytes(lines.join("\n").as_bytes())
}

/// What every form begins with.
#[derive(Deserialize)]
struct Beginning {
    backup: u32,
}

/// Why a file cannot be used as a backup.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unusable {
    #[error("it does not begin as a backup does")]
    Foreign,
    #[error("it has form {found}, and this program knows form {FORM}: a newer one reads it")]
    Form { found: u32 },
    #[error("it ends after {found} of {expected} bytes")]
    Cut { found: usize, expected: usize },
    #[error("its content is not what was written: its SHA-256 is another one")]
    Changed,
}

/// The whole file.
pub fn write(about: About, state: &[u8], audit_trail: Vec<String>) -> Vec<u8> {
    let audit_trail =
        (!audit_trail.is_empty()).then(|| StoredTrail { sha256: digest_of_lines(&audit_trail), lines: audit_trail });
    let header = Header { backup: FORM, about, bytes: state.len(), sha256: Digest::of_bytes(state), audit_trail };
    let mut file = serde_json::to_vec(&header).expect("numbers and strings");
    file.push(b'\n');
    file.extend_from_slice(state);
    file
}

/// Reads what a backup contains, and its state, if the file is complete.
pub fn read(file: &[u8]) -> Result<(About, &[u8]), Unusable> {
    parse(file).map(|(header, state)| (header.about, state))
}

/// The lines of the audit trail in a backup, if the file is complete. A backup of an older version has none.
pub fn read_audit_trail(file: &[u8]) -> Result<Vec<String>, Unusable> {
    parse(file).map(|(header, _)| header.audit_trail.map(|trail| trail.lines).unwrap_or_default())
}

fn parse(file: &[u8]) -> Result<(Header, &[u8]), Unusable> {
    let end = file.iter().position(|byte| *byte == b'\n').ok_or(Unusable::Foreign)?;
    let (line, state) = (&file[..end], &file[end + 1..]);
    let Beginning { backup: found } = serde_json::from_slice(line).map_err(|_| Unusable::Foreign)?;
    if found != FORM {
        return Err(Unusable::Form { found });
    }
    let header: Header = serde_json::from_slice(line).map_err(|_| Unusable::Changed)?;
    if state.len() < header.bytes {
        return Err(Unusable::Cut { found: state.len(), expected: header.bytes });
    }
    let is_trail_changed =
        header.audit_trail.as_ref().is_some_and(|trail| digest_of_lines(&trail.lines) != trail.sha256);
    if Digest::of_bytes(state) != header.sha256 || is_trail_changed {
        return Err(Unusable::Changed);
    }
    Ok((header, state))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn about() -> About {
        About {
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
    fn audit_trail_is_stored_in_the_header_and_checksummed() {
        let lines = vec![r#"{"line":1,"who":"ana"}"#.to_owned(), r#"{"line":2}"#.to_owned()];
        let file = write(about(), b"state", lines.clone());
        assert_eq!(read_audit_trail(&file), Ok(lines));
        let text = String::from_utf8(file).expect("UTF-8");
        // Released programs take everything after the first line for the state.
        assert!(text.starts_with("{\"backup\":1,") && text.split_once('\n').is_some_and(|(_, rest)| rest == "state"));
        assert_eq!(read(text.replace("ana", "eva").as_bytes()), Err(Unusable::Changed));
        assert_eq!(read_audit_trail(&write(about(), b"state", Vec::new())), Ok(Vec::new()));
    }

    #[test]
    fn what_was_written_is_read_and_whatever_became_of_it_is_told() {
        let (about, state) = (about(), b"{\"a\":\n1}");
        let file = write(about.clone(), state, Vec::new());
        assert!(file.starts_with(b"{\"backup\":1,"));
        assert_eq!(read(&file), Ok((about, &state[..])));
        assert_eq!(read(&file[..file.len() - 3]), Err(Unusable::Cut { found: 5, expected: 8 }));
        let mut changed = file.clone();
        *changed.last_mut().expect("it has an end") = b'2';
        assert_eq!(read(&changed), Err(Unusable::Changed));
        assert_eq!(read(&[&file[..], b" "].concat()), Err(Unusable::Changed));
        assert_eq!(read(b"{\"backup\":2,\"of\":\"tomorrow\"}\n"), Err(Unusable::Form { found: 2 }));
        for foreign in [&b""[..], b"group: shop\n", b"{}\n", &file[..20]] {
            assert_eq!(read(foreign), Err(Unusable::Foreign));
        }
    }
}
