//! Handles a partly written (torn) record at the end of a standby's WAL. Such a record keeps the standby from following
//! the next timeline.
//!
//! A primary with a full disk crashes when it needs a new WAL segment, so its last record is usually incomplete. The
//! promoted standby overwrites that record. Other servers still have the start of the record, so they ask the new
//! primary for the *next* segment to get the rest. They appear to be streaming, but PANIC when that segment arrives.
//! `pg_rewind` does not help, because it finds nothing to rewind.
//!
//! The fix is to set the record's length to zero, so that the WAL ends before it.

use std::{
    fs::{self, File},
    io::{self, Read as _, Seek as _, SeekFrom, Write as _},
    path::PathBuf,
};

use crate::postmaster::{LocalPgServer, Lsn, is_segment};

pub(super) const WAL_PAGE_SIZE: u64 = 8_192;
/// Header size of every page in a WAL segment except the first.
const PAGE_HEADER: u64 = 24;
const FIRST_PAGE_HEADER: u64 = 40;
pub(super) const RECORD_HEADER: u64 = 24;
/// The longest WAL record that PostgreSQL will read.
const RECORD_MAX: u64 = 1 << 30;

/// The file and offset at which a WAL record starts. The first field of a record is its length.
pub struct WalRecordLocation {
    file: PathBuf,
    offset: u64,
}

impl WalRecordLocation {
    /// Returns the location of the WAL record that starts at the LSN `at`, but only if the record continues in the next
    /// segment. This does not mean that the record is incomplete.
    pub fn crossing_segment_boundary(server: &LocalPgServer, timeline: u32, at: Lsn) -> io::Result<Option<Self>> {
        let Some(size) = segment_size(server) else { return Ok(None) };
        let file = server.data.join("pg_wal").join(segment_name(timeline, at, size));
        if !fs::symlink_metadata(&file).is_ok_and(|file| file.is_file() && file.len() == size) {
            return Ok(None);
        }
        let offset = skip_page_header(at.0 % size);
        let mut segment = File::open(&file)?;
        let length = u64::from(u32::from_ne_bytes(read(&mut segment, offset)?));
        // Check that the record points back to the previous one. Beyond the end of WAL, a recycled segment holds stale
        // data that could look like a record.
        let has_valid_back_link = offset + 8 == size || {
            let previous = u64::from_ne_bytes(read(&mut segment, skip_page_header(offset + 8))?);
            previous.is_multiple_of(8) && (at.0.saturating_sub(RECORD_MAX).max(size)..at.0).contains(&previous)
        };
        Ok((length > remaining_capacity(offset, size) && length <= RECORD_MAX && has_valid_back_link)
            .then_some(Self { file, offset }))
    }

    /// Sets the record's length to zero, so that the WAL ends before the record. Call this only while the server is
    /// down, and only after it has failed to replay the record.
    pub fn zero_length(&self) -> io::Result<()> {
        let mut segment = File::options().write(true).open(&self.file)?;
        segment.seek(SeekFrom::Start(self.offset))?;
        segment.write_all(&[0; 4])?;
        segment.sync_all()
    }
}

pub fn segment_size(server: &LocalPgServer) -> Option<u64> {
    let wal_dir = server.data.join("pg_wal");
    // Ignore files whose size cannot be read, because PostgreSQL may remove old WAL segments at any time.
    let sizes = server.wal_files().into_iter().filter(|name| is_segment(name));
    let size = sizes.filter_map(|name| fs::metadata(wal_dir.join(name)).ok()).map(|file| file.len()).max();
    size.filter(|size| size.is_power_of_two() && *size > WAL_PAGE_SIZE)
}

pub fn segment_name(timeline: u32, at: Lsn, size: u64) -> String {
    format!("{timeline:08X}{:08X}{:08X}", at.0 >> 32, (at.0 & u64::from(u32::MAX)) / size)
}

/// Whether the record that follows the LSN `at` ends at or before `end`.
pub fn has_complete_record(server: &LocalPgServer, timeline: u32, at: Lsn, end: Lsn) -> io::Result<bool> {
    let size = segment_size(server).ok_or(io::ErrorKind::NotFound)?;
    let available = record_bytes_before(end.0, size).saturating_sub(record_bytes_before(at.0, size));
    if available < RECORD_HEADER {
        return Ok(false);
    }
    let mut segment = File::open(server.data.join("pg_wal").join(segment_name(timeline, at, size)))?;
    let length = u32::from_ne_bytes(read(&mut segment, skip_page_header(at.0 % size))?);
    Ok(u64::from(length) <= available)
}

/// How many bytes of WAL before an LSN are not page headers.
fn record_bytes_before(lsn: u64, size: u64) -> u64 {
    let per_segment = remaining_capacity(FIRST_PAGE_HEADER, size);
    let offset = skip_page_header(lsn % size);
    lsn / size * per_segment + per_segment.saturating_sub(remaining_capacity(offset, size))
}

fn read<const N: usize>(segment: &mut File, offset: u64) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    segment.seek(SeekFrom::Start(offset))?;
    segment.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// If `offset` is at the start of a WAL page, returns the offset just after the page header. Otherwise returns `offset`
/// unchanged.
pub(super) fn skip_page_header(offset: u64) -> u64 {
    match offset {
        0 => FIRST_PAGE_HEADER,
        _ if offset.is_multiple_of(WAL_PAGE_SIZE) => offset + PAGE_HEADER,
        _ => offset,
    }
}

/// How many bytes of a record that begins at this offset fit into its segment.
fn remaining_capacity(offset: u64, size: u64) -> u64 {
    let later_pages = (size - offset) / WAL_PAGE_SIZE;
    size - offset - later_pages * PAGE_HEADER
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wal_segment_capacity_excludes_page_headers() {
        let size = 4 * WAL_PAGE_SIZE;
        let offset_and_capacity = |end: u64| (skip_page_header(end), remaining_capacity(skip_page_header(end), size));
        assert_eq!(offset_and_capacity(size - 8), (size - 8, 8));
        assert_eq!(offset_and_capacity(3 * WAL_PAGE_SIZE - 8), (3 * WAL_PAGE_SIZE - 8, WAL_PAGE_SIZE - 16));
        assert_eq!(offset_and_capacity(2 * WAL_PAGE_SIZE), (2 * WAL_PAGE_SIZE + 24, 2 * (WAL_PAGE_SIZE - 24)));
        assert_eq!(offset_and_capacity(0), (40, size - 40 - 3 * 24));
    }
}
