//! The CA's record of what it has issued (the ledger), stored in `issued.jsonl`. It has one line for each invitation
//! token created, and one for each certificate request signed.
//!
//! The ledger ensures that each invitation yields a certificate for only one key. To keep this true after a crash, each
//! line is synced to disk before the invitation or certificate is handed out. Only one process has the file open at a
//! time.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::CaError;
use crate::clock::Clock;
use crate::identity::{Identity, format_unix_time};
use crate::private_files;

/// The ledger's file name in the CA directory.
pub const LEDGER_FILE: &str = "issued.jsonl";

#[skip_serializing_none]
#[derive(Debug, Serialize, Deserialize)]
struct CaLedgerEntry {
    at: String,
    identity: String,
    /// The serial number of the invitation's certificate.
    invitation: Option<String>,
    /// The public key in the issued certificate. `None` if this entry records a new invitation.
    key: Option<String>,
}

/// The open ledger. It holds a file lock, so other processes block when opening it.
pub struct CaLedger {
    path: PathBuf,
    file: File,
    /// Maps each invitation's serial number to the public key that it was used to certify. The key is `None` while the
    /// invitation is unused.
    invitations: BTreeMap<String, Option<String>>,
}

impl CaLedger {
    /// Opens the ledger in the CA directory, creating it if needed.
    pub fn open(authority: &Path) -> Result<Self, CaError> {
        let path = authority.join(LEDGER_FILE);
        let fail = |verb| {
            let path = path.clone();
            move |source| CaError::File { verb, path, source }
        };
        let opened = private_files::options().read(true).append(true).create(true).open(&path);
        let mut file = opened.map_err(fail("open"))?;
        // Give the ledger file to the owner of the CA directory, because `baton ca serve` runs as that user.
        private_files::leave_to_owner_of(authority, &file).map_err(fail("set the owner of"))?;
        file.lock().map_err(fail("lock"))?;
        let mut text = String::new();
        file.read_to_string(&mut text).map_err(fail("read"))?;
        if !text.is_empty() && !text.ends_with('\n') {
            file.write_all(b"\n").map_err(fail("write"))?;
        }
        let mut invitations = BTreeMap::new();
        // Skip lines that a crash left incomplete. This is safe, because an invitation or certificate is handed out
        // only after its line is complete.
        for line in text.lines().filter(|line| line.ends_with('}')) {
            let line: CaLedgerEntry = serde_json::from_str(line)
                .map_err(|error| CaError::Unusable { path: path.clone(), reason: error.to_string() })?;
            if let Some(invitation) = line.invitation {
                invitations.insert(invitation, line.key);
            }
        }
        Ok(Self { path, file, invitations })
    }

    /// Looks up an invitation in the ledger. Returns `None` if it is unknown, `Some(None)` if it is unused, and
    /// otherwise the public key that redeemed it.
    pub(super) fn used_by(&self, invitation: &str) -> Option<Option<&str>> {
        self.invitations.get(invitation).map(Option::as_deref)
    }

    /// Appends an entry and syncs it to disk. Call this before handing out the invitation or certificate. `key` is the
    /// certificate's public key, or `None` for a new invitation.
    pub(super) fn record(
        &mut self,
        identity: &Identity,
        invitation: Option<String>,
        key: Option<String>,
        clock: &dyn Clock,
    ) -> Result<(), CaError> {
        let at = format_unix_time(i64::try_from(clock.now_unix_ms() / 1_000).unwrap_or(i64::MAX));
        let line = CaLedgerEntry { at, identity: identity.to_string(), invitation, key };
        let text = serde_json::to_string(&line).expect("a struct of strings always serializes") + "\n";
        let written = self.file.write_all(text.as_bytes()).and_then(|()| self.file.sync_all());
        written.map_err(|source| CaError::File { verb: "write", path: self.path.clone(), source })?;
        if let Some(invitation) = line.invitation {
            self.invitations.insert(invitation, line.key);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::ManualClock;

    #[cfg(unix)]
    #[test]
    fn ca_ledger_created_by_root_belongs_to_directory_owner() {
        use std::os::unix::fs::{MetadataExt as _, chown};
        const NOBODY: u32 = 65_534;
        let directory = tempfile::tempdir().unwrap();
        // The test needs root, both to chown the directory and to create a ledger in it.
        if chown(directory.path(), Some(NOBODY), Some(NOBODY)).is_err() {
            return;
        }
        CaLedger::open(directory.path()).unwrap();
        assert_eq!(directory.path().join(LEDGER_FILE).metadata().unwrap().uid(), NOBODY);
    }

    #[test]
    fn ca_ledger_remains_readable_after_partially_written_entry() {
        let directory = tempfile::tempdir().unwrap();
        let clock = ManualClock::at_unix_ms(1_800_000_000_000);
        let identity: Identity = "baton://agent/db1".parse().unwrap();
        let mut ledger = CaLedger::open(directory.path()).unwrap();
        ledger.record(&identity, Some("0a".into()), None, &clock).unwrap();
        ledger.record(&identity, Some("0b".into()), None, &clock).unwrap();
        ledger.record(&identity, Some("0b".into()), Some("key".into()), &clock).unwrap();
        drop(ledger);
        let path = directory.path().join(LEDGER_FILE);
        let whole = std::fs::read_to_string(&path).unwrap();
        assert!(whole.starts_with(r#"{"at":"2027-01-15T08:00:00Z","identity":"baton://agent/db1","invitation":"0a"}"#));
        std::fs::write(&path, format!("{whole}{{\"at\":\"2027")).unwrap();
        for _ in 0..2 {
            let mut ledger = CaLedger::open(directory.path()).unwrap();
            let used =
                ["0a", "0b", "0c"].map(|invitation| ledger.used_by(invitation).map(|key| key.map(str::to_owned)));
            assert_eq!(used, [Some(None), Some(Some("key".to_owned())), None]);
            ledger.record(&identity, None, Some("another".into()), &clock).unwrap();
        }
        std::fs::write(&path, "{ nonsense }\n").unwrap();
        assert!(matches!(CaLedger::open(directory.path()), Err(CaError::Unusable { .. })));
    }
}
