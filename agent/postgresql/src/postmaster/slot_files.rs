//! Installs a replication slot on a stopped standby. SQL cannot create a slot at a position in the past, where its
//! consumer is.

use std::{fs, io, path::PathBuf};

use baton_agent_host::system::{files::if_found, ownership};
use baton_model::outcome::Fault;

use super::{LocalPgServer, Lsn};

/// The offset of `restart_lsn` in a slot's state file, in PostgreSQL 13 to 18.
const RESTART_LSN_OFFSET: usize = 96;

/// The files that PostgreSQL needs to resume at a slot's position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotFiles {
    /// The contents of `pg_replslot/NAME/state`.
    pub state: Vec<u8>,
    /// The serialized snapshot at a logical slot's `restart_lsn`, if the primary has one. Without it, decoding would skip
    /// the transactions that commit before it has built another snapshot.
    pub snapshot: Option<Vec<u8>>,
}

impl SlotFiles {
    /// The position in the state file, which can be older than that in `pg_replication_slots`.
    pub fn restart_lsn(&self) -> Option<Lsn> {
        let bytes = self.state.get(RESTART_LSN_OFFSET..)?.first_chunk()?;
        Some(Lsn(u64::from_ne_bytes(*bytes)))
    }

    /// The path of the snapshot, relative to the data directory.
    pub fn snapshot_path(&self) -> Option<String> {
        let Lsn(position) = self.restart_lsn()?;
        Some(format!("pg_logical/snapshots/{:X}-{:X}.snap", position >> 32, position & u64::from(u32::MAX)))
    }
}

impl LocalPgServer {
    fn slot_directory(&self, name: &str) -> PathBuf {
        self.data.join("pg_replslot").join(name)
    }

    /// Writes the files of a slot. The server must be stopped.
    pub fn install_slot(&self, name: &str, files: &SlotFiles) -> Result<(), Fault> {
        let install = || -> io::Result<()> {
            if let Some((path, snapshot)) = files.snapshot_path().zip(files.snapshot.as_ref()) {
                self.write_file(&self.data.join(path), snapshot)?;
            }
            // PostgreSQL removes a directory with this suffix when it starts, so an interruption leaves nothing behind.
            let staged = self.slot_directory(&format!("{name}.tmp"));
            fs::create_dir(&staged)?;
            ownership::set_owner(&staged, (self.uid, self.gid))?;
            ownership::set_mode(&staged, self.directory_mode())?;
            self.write_file(&staged.join("state"), &files.state)?;
            fs::rename(&staged, self.slot_directory(name))
        };
        install().map_err(|error| self.file_access_fault(&error))
    }

    /// Removes the files of a slot, if there are any. The server must be stopped.
    pub fn uninstall_slot(&self, name: &str) -> Result<(), Fault> {
        if_found(fs::remove_dir_all(self.slot_directory(name)))
            .map(drop)
            .map_err(|error| self.file_access_fault(&error))
    }
}
