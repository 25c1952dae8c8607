//! Half a record at the end of a standby's log, which keeps it from following the next timeline.
//!
//! A primary whose disk is full dies when it needs its next segment, so its last record usually lacks its end. The
//! promoted server writes over that record. Any other server that has the first half asks the new primary for the
//! *next* segment, calls itself streaming, and ends with a PANIC when that segment comes. `pg_rewind` sees nothing to
//! rewind. Once the record's length is zero, the server's log ends before it, and it follows.

use std::{
    fs::{self, File},
    io::{self, Read as _, Seek as _, SeekFrom, Write as _},
    path::PathBuf,
};

use crate::host::postmaster::{Lsn, Server, is_segment};

const PAGE: u64 = 8_192;
/// Each page of a segment but the first begins with a header of this size.
const PAGE_HEADER: u64 = 24;
const FIRST_PAGE_HEADER: u64 = 40;
/// PostgreSQL reads no longer record.
const RECORD_MAX: u64 = 1 << 30;

/// The place of a record's length, which is its first field.
pub(super) struct Record {
    file: PathBuf,
    offset: u64,
}

impl Record {
    /// The record that begins at this position, if it goes on in the next segment. It may be complete.
    pub(super) fn crossing(server: &Server, timeline: u32, at: Lsn) -> io::Result<Option<Self>> {
        let folder = server.data.join("pg_wal");
        // The server removes old segments at any time.
        let sizes = server.log_files().into_iter().filter(|name| is_segment(name));
        let size = sizes.filter_map(|name| fs::metadata(folder.join(name)).ok()).map(|file| file.len()).max();
        let Some(size) = size.filter(|size| size.is_power_of_two() && *size > PAGE) else { return Ok(None) };
        let file = folder.join(format!("{timeline:08X}{:08X}{:08X}", at.0 >> 32, (at.0 & u64::from(u32::MAX)) / size));
        if !fs::symlink_metadata(&file).is_ok_and(|file| file.is_file() && file.len() == size) {
            return Ok(None);
        }
        let offset = behind_header(at.0 % size);
        let mut segment = File::open(&file)?;
        let length = u64::from(u32::from_ne_bytes(read(&mut segment, offset)?));
        // Behind its log a segment has whatever it had before it was reused. A record names the one before it.
        let names_previous = offset + 8 == size || {
            let previous = u64::from_ne_bytes(read(&mut segment, behind_header(offset + 8))?);
            previous.is_multiple_of(8) && (at.0.saturating_sub(RECORD_MAX).max(size)..at.0).contains(&previous)
        };
        Ok((length > room(offset, size) && length <= RECORD_MAX && names_previous).then_some(Self { file, offset }))
    }

    /// Lets the log end before this record. The server must be down, and must have failed to replay it.
    pub(super) fn blank(&self) -> io::Result<()> {
        let mut segment = File::options().write(true).open(&self.file)?;
        segment.seek(SeekFrom::Start(self.offset))?;
        segment.write_all(&[0; 4])?;
        segment.sync_all()
    }
}

fn read<const N: usize>(segment: &mut File, offset: u64) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    segment.seek(SeekFrom::Start(offset))?;
    segment.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// Where the log goes on at this offset of a segment.
fn behind_header(offset: u64) -> u64 {
    match offset {
        0 => FIRST_PAGE_HEADER,
        _ if offset.is_multiple_of(PAGE) => offset + PAGE_HEADER,
        _ => offset,
    }
}

/// How many bytes of a record that begins at this offset fit into its segment.
fn room(offset: u64, size: u64) -> u64 {
    let later_pages = (size - offset) / PAGE;
    size - offset - later_pages * PAGE_HEADER
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_of_pages_are_no_room_for_a_record() {
        let size = 4 * PAGE;
        let place = |end: u64| (behind_header(end), room(behind_header(end), size));
        assert_eq!(place(size - 8), (size - 8, 8));
        assert_eq!(place(3 * PAGE - 8), (3 * PAGE - 8, PAGE - 16));
        assert_eq!(place(2 * PAGE), (2 * PAGE + 24, 2 * (PAGE - 24)));
        assert_eq!(place(0), (40, size - 40 - 3 * 24));
    }
}
