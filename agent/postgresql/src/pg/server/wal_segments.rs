//! Finds the WAL segments that a server has written. A recycled segment has a later name, but still its old contents.

use std::{
    fs::File,
    io::{self, Read as _, Seek as _, SeekFrom},
};

use super::torn_record::{WAL_PAGE_SIZE, segment_name};
use crate::postmaster::{LocalPgServer, Lsn, is_segment};

/// The offset of `xlp_pageaddr` in every page.
const PAGE_ADDRESS: u64 = 8;
/// The offset of `xlp_sysid` in the first page.
const SYSTEM_IDENTIFIER: u64 = 24;

pub struct WalSegment {
    pub name: String,
    pub timeline: u32,
    pub start: Lsn,
    size: u64,
    file: File,
}

impl WalSegment {
    /// Returns `None` unless the file holds the WAL that its name says.
    fn open(server: &LocalPgServer, name: String, size: u64) -> io::Result<Option<Self>> {
        let Some(timeline) = name.get(..8).and_then(|digits| u32::from_str_radix(digits, 16).ok()) else {
            return Ok(None);
        };
        let opened = File::open(server.data.join("pg_wal").join(&name));
        let (start, file) = match opened.and_then(|file| Ok((Lsn(read_field(&file, PAGE_ADDRESS)?), file))) {
            // A running server removes segments, and a full disk may have cut one short.
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) => {
                return Ok(None);
            }
            read => read?,
        };
        Ok((segment_name(timeline, start, size) == name).then_some(Self { name, timeline, start, size, file }))
    }

    pub fn read_system(&self) -> io::Result<u64> {
        read_field(&self.file, SYSTEM_IDENTIFIER)
    }

    /// Returns the end of the last page that has been written.
    pub fn find_written_end(&self) -> io::Result<Lsn> {
        for offset in (1..self.size / WAL_PAGE_SIZE).rev().map(|page| page * WAL_PAGE_SIZE) {
            if read_field(&self.file, offset + PAGE_ADDRESS)? == self.start.0 + offset {
                return Ok(Lsn(self.start.0 + offset + WAL_PAGE_SIZE));
            }
        }
        Ok(Lsn(self.start.0 + WAL_PAGE_SIZE))
    }
}

/// Returns the written segments of `timeline`, or of all timelines, newest first. `size` is the size of a segment.
pub fn written_segments(
    server: &LocalPgServer,
    timeline: Option<u32>,
    size: u64,
) -> impl Iterator<Item = io::Result<WalSegment>> {
    let prefix = timeline.map(|timeline| format!("{timeline:08X}")).unwrap_or_default();
    let mut names = server.wal_files();
    names.retain(|name| is_segment(name) && name.starts_with(&prefix));
    names.sort();
    names.into_iter().rev().filter_map(move |name| WalSegment::open(server, name, size).transpose())
}

fn read_field(mut file: &File, offset: u64) -> io::Result<u64> {
    let mut field = [0; 8];
    file.seek(SeekFrom::Start(offset))?;
    file.read_exact(&mut field)?;
    Ok(u64::from_ne_bytes(field))
}
