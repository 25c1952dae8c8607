//! Parses `global/pg_control`, where a server records its state. It is readable even when logins fail or the server is
//! stopped. Its first 148 bytes have the same layout in PostgreSQL 13 to 18.

use super::Lsn;

/// The cluster state recorded in `pg_control`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PgControlState {
    /// The server has never run.
    New,
    /// A primary was shut down cleanly.
    Stopped,
    /// A standby was shut down cleanly.
    StoppedInRecovery,
    Stopping,
    /// The server is replaying its WAL after a crash.
    InCrashRecovery,
    /// The server is a standby, or is being restored.
    InRecovery,
    /// The server accepts writes, or did when it crashed.
    InProduction,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PgControlData {
    /// The system identifier, which a primary shares with all its standbys and base backups.
    pub system: u64,
    pub state: PgControlState,
    /// The start LSN of the last checkpoint record.
    pub checkpoint: Lsn,
    /// The timeline of the last checkpoint. After a promotion this is the old one until the next checkpoint.
    pub timeline: u32,
    /// A position that recovery has reached, and its timeline. `None` after a completed recovery.
    pub min_recovery_point: Option<(Lsn, u32)>,
}

/// The supported values of `PG_CONTROL_VERSION`.
const SUPPORTED_CONTROL_VERSIONS: std::ops::Range<u32> = 1300..10_000;
/// The last `PG_CONTROL_VERSION` whose `minRecoveryPoint` is known to be at byte 136.
const LAST_KNOWN_LAYOUT: u32 = 1800;

impl PgControlData {
    /// Stands in for the file of a running server that has lost it. That server may accept writes.
    pub(super) const MISSING: Self = Self {
        system: 0,
        state: PgControlState::InProduction,
        checkpoint: Lsn(0),
        timeline: 0,
        min_recovery_point: None,
    };

    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        let word =
            |at: usize| bytes.get(at..at + 4).map(|part| u32::from_ne_bytes(part.try_into().expect("four bytes")));
        let long =
            |at: usize| bytes.get(at..at + 8).map(|part| u64::from_ne_bytes(part.try_into().expect("eight bytes")));
        let (Some(system), Some(version), Some(state), Some(checkpoint), Some(timeline)) =
            (long(0), word(8), word(16), long(32), word(48))
        else {
            return Err(format!("the file is too short ({} bytes)", bytes.len()));
        };
        if !SUPPORTED_CONTROL_VERSIONS.contains(&version) {
            return Err(format!("unsupported pg_control version {version}: the minimum is 1300 (PostgreSQL 13)"));
        }
        let state = match state {
            0 => PgControlState::New,
            1 => PgControlState::Stopped,
            2 => PgControlState::StoppedInRecovery,
            3 => PgControlState::Stopping,
            4 => PgControlState::InCrashRecovery,
            5 => PgControlState::InRecovery,
            6 => PgControlState::InProduction,
            other => return Err(format!("unknown cluster state {other}")),
        };
        let min_recovery_point =
            long(136).filter(|lsn| *lsn > 0 && version <= LAST_KNOWN_LAYOUT).map(Lsn).zip(word(144));
        Ok(Self { system, state, checkpoint: Lsn(checkpoint), timeline, min_recovery_point })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn encode_control(control: PgControlData, version: u32) -> Vec<u8> {
        let mut bytes = vec![0; 8192];
        bytes[0..8].copy_from_slice(&control.system.to_ne_bytes());
        bytes[8..12].copy_from_slice(&version.to_ne_bytes());
        bytes[16..20].copy_from_slice(&(control.state as u32).to_ne_bytes());
        bytes[32..40].copy_from_slice(&control.checkpoint.0.to_ne_bytes());
        bytes[48..52].copy_from_slice(&control.timeline.to_ne_bytes());
        bytes
    }

    #[test]
    fn pg_control_parser_rejects_old_versions_and_truncated_files() {
        for state in [
            PgControlState::Stopped,
            PgControlState::StoppedInRecovery,
            PgControlState::InRecovery,
            PgControlState::InProduction,
        ] {
            let control = PgControlData {
                system: u64::MAX - 5,
                state,
                checkpoint: Lsn(0x300_0158),
                timeline: 7,
                min_recovery_point: None,
            };
            assert_eq!(PgControlData::parse(&encode_control(control, 1300)), Ok(control));
            assert!(PgControlData::parse(&encode_control(control, 1201)).is_err_and(|why| why.contains("1201")));
            assert!(PgControlData::parse(&encode_control(control, 1800)[..51]).is_err());
        }
    }
}
