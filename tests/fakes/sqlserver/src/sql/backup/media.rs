//! The backup file format: a checksum followed by one or more backup sets.
//!
//! Any instance of any simulation can read any backup file. A truncated or modified file is rejected.

use crate::disk;
use crate::world::SqlError;
use crate::world::log::{RecoveryFork, UserTables};
use crate::world::lsn::Lsn;
use crate::world::msdb::BackupSet;
use serde::{Deserialize, Serialize};

const MAGIC: &str = "BATON SQL SERVER SIMULATOR BACKUP 4";

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SqlBackupFile {
    pub sets: Vec<StoredBackupSet>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StoredBackupSet {
    pub header: BackupSet,
    /// When the database was created.
    pub created: i64,
    pub backup_name: Option<String>,
    pub user: String,
    /// The data directory of the server that took the backup.
    pub directory: String,
    /// The logical names of data files that were added to the database, besides its initial data file and log file.
    pub added: Vec<String>,
    /// The contents of the tables as of the LSN `base_at`.
    pub base: UserTables,
    pub base_at: Lsn,
    /// The recovery forks (like PostgreSQL timelines) in this backup's history, oldest first. In a log backup, each
    /// fork holds only the log records in the backup's LSN range.
    pub forks: Vec<RecoveryFork>,
}

/// Computes an FNV-1a checksum, which is strong enough to detect a partially copied backup file.
fn checksum(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |sum, byte| (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

fn system_error(error: &std::io::Error) -> String {
    let (number, text) = match error.kind() {
        std::io::ErrorKind::NotFound => (2, "The system cannot find the file specified."),
        std::io::ErrorKind::PermissionDenied => (5, "Access is denied."),
        _ => (error.raw_os_error().unwrap_or(31), "A device attached to the system is not functioning."),
    };
    format!("{number}({text})")
}

impl StoredBackupSet {
    /// The database's files as logical name, path and type (`D` for data, `L` for log).
    pub fn files(&self) -> Vec<(String, String, &'static str)> {
        let (name, directory) = (&self.header.database, &self.directory);
        let first = [
            (name.clone(), format!("{directory}/{name}.mdf"), "D"),
            (format!("{name}_log"), format!("{directory}/{name}_log.ldf"), "L"),
        ];
        let added = self.added.iter().map(|file| (file.clone(), format!("{directory}/{file}.ndf"), "D"));
        first.into_iter().chain(added).collect()
    }
}

impl SqlBackupFile {
    pub fn read(device: &str) -> Result<SqlBackupFile, SqlError> {
        let text = match std::fs::read(disk::local_path(device)) {
            Ok(bytes) => bytes,
            Err(error) => return Err(SqlError::new(3201, &[device, &system_error(&error)])),
        };
        let malformed = || SqlError::new(3241, &[device]);
        let end = text.iter().position(|byte| *byte == b'\n').ok_or_else(malformed)?;
        let (first, body) = (&text[..end], &text[end + 1..]);
        let expected = format!("{MAGIC} {:016x}", checksum(body));
        if first != expected.as_bytes() {
            return Err(malformed());
        }
        postcard::from_bytes(body).map_err(|_| malformed())
    }

    /// Whether the file has a backup header but is truncated or corrupt.
    pub fn is_incomplete(device: &str) -> bool {
        std::fs::read(disk::local_path(device)).is_ok_and(|bytes| bytes.starts_with(MAGIC.as_bytes()))
            && SqlBackupFile::read(device).is_err()
    }

    pub fn write(&self, device: &str) -> Result<(), SqlError> {
        let body = postcard::to_vec(self).map_err(|error| SqlError::new(3202, &[device, &error.to_string()]))?;
        let mut contents = format!("{MAGIC} {:016x}\n", checksum(&body)).into_bytes();
        contents.extend(body);
        let temp_path = disk::local_path(&format!("{device}.writing"));
        std::fs::write(&temp_path, contents)
            .and_then(|()| std::fs::rename(&temp_path, disk::local_path(device)))
            .map_err(|error| SqlError::new(3201, &[device, &system_error(&error)]))
    }

    /// The backup set selected by `WITH FILE = n`, or the first one.
    pub fn set(&self, file: Option<i64>, device: &str) -> Result<&StoredBackupSet, SqlError> {
        let file = file.unwrap_or(1);
        usize::try_from(file)
            .ok()
            .and_then(|file| self.sets.get(file.checked_sub(1)?))
            .ok_or_else(|| SqlError::new(3287, &[&file.to_string(), device]))
    }
}
