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

use baton_model::action::pg::Role;

use super::{
    follow::failed,
    run::{halt, start},
    standby_end::standby_end,
};
use crate::{
    action::{Context, Failure},
    host::postmaster::{Look, Lsn, Server, is_segment},
};

const PAGE: u64 = 8_192;
/// Each page of a segment but the first begins with a header of this size.
const PAGE_HEADER: u64 = 24;
/// PostgreSQL reads no longer record.
const RECORD_MAX: u64 = 1 << 30;

/// Clears half a record at `fork`, where the upstream has left this timeline. The server is left alone unless a record
/// that begins there goes on in the next segment; otherwise it is down afterwards. Returns its state.
pub(super) async fn clear(
    server: &Server,
    look: Look,
    timeline: u32,
    fork: Lsn,
    context: &Context,
) -> Result<Look, Failure> {
    let unusable = |error: io::Error| failed(&server.data.join("pg_wal"), &error);
    let Some(record) = Record::crossing(server, timeline, fork).map_err(unusable)? else { return Ok(look) };
    // The server itself says whether the record is complete: then it replays it, and only a rewind may throw it away.
    let look = halt(server, context).await?;
    server.set(&look, &[("recovery_target_timeline", &timeline.to_string())])?;
    let end = standby_end(server, &start(server, Role::Standby, context).await?, context).await?;
    let look = halt(server, context).await?;
    if end == Some(fork) {
        record.blank().map_err(unusable)?;
        context
            .output()
            .line(format!("the log of {} ended with half a record at {fork}, which is cleared", server.name));
    }
    Ok(look)
}

/// The place of a record's length, which is its first field.
struct Record {
    file: PathBuf,
    offset: u64,
}

impl Record {
    /// The record that begins at this position, if it goes on in the next segment.
    fn crossing(server: &Server, timeline: u32, at: Lsn) -> io::Result<Option<Self>> {
        let folder = server.data.join("pg_wal");
        // The server removes old segments at any time.
        let sizes = server.log_files().into_iter().filter(|name| is_segment(name));
        let size = sizes.filter_map(|name| fs::metadata(folder.join(name)).ok()).map(|file| file.len()).max();
        let Some(size) = size.filter(|size| size.is_power_of_two() && *size > PAGE) else { return Ok(None) };
        let file = folder.join(format!("{timeline:08X}{:08X}{:08X}", at.0 >> 32, (at.0 & u64::from(u32::MAX)) / size));
        let is_there = fs::symlink_metadata(&file).is_ok_and(|file| file.is_file() && file.len() == size);
        let Some((offset, room)) = place(at.0 % size, size).filter(|_| is_there) else { return Ok(None) };
        let mut segment = File::open(&file)?;
        let length = u64::from(u32::from_ne_bytes(read(&mut segment, offset)?));
        // Behind its log a segment has whatever it had before it was reused. A record names the one before it.
        let names_previous = match place((offset + 8) % size, size) {
            Some((second_field, _)) => {
                let previous = u64::from_ne_bytes(read(&mut segment, second_field)?);
                previous < at.0 && at.0 - previous <= RECORD_MAX && previous > 0
            }
            None => true,
        };
        Ok((length > room && length <= RECORD_MAX && names_previous).then_some(Self { file, offset }))
    }

    /// Lets the log end before this record. The server must be down, and must have failed to replay it.
    fn blank(&self) -> io::Result<()> {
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

/// Where in a segment the record after `end` begins, and how many bytes of it fit in there. `None` at the beginning of a
/// segment: the new timeline has a file of its own for that, which is asked for.
fn place(end: u64, size: u64) -> Option<(u64, u64)> {
    let offset = if end.is_multiple_of(PAGE) { end + PAGE_HEADER } else { end };
    let later_pages = (size - offset) / PAGE;
    (end > 0).then(|| (offset, size - offset - later_pages * PAGE_HEADER))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_of_pages_are_no_room_for_a_record() {
        let size = 4 * PAGE;
        assert_eq!(place(size - 8, size), Some((size - 8, 8)));
        assert_eq!(place(3 * PAGE - 8, size), Some((3 * PAGE - 8, PAGE - 16)));
        assert_eq!(place(2 * PAGE, size), Some((2 * PAGE + 24, 2 * (PAGE - 24))));
        assert_eq!(place(0, size), None);
    }
}
