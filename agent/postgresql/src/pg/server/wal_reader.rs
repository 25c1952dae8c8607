//! Finds the position that a standby's replay will reach, by reading its WAL files with the checks of recovery.
//!
//! `pg_waldump` cannot follow a timeline switch, and does not report the position if the last record is incomplete.

use std::{
    fs::{self, File},
    io::{self, Read as _, Seek as _, SeekFrom},
    path::PathBuf,
};

use baton_agent_host::{
    action::ActionContext,
    system::blocking::{self, BlockingCallHandle},
};
use baton_model::outcome::Fault;

use super::torn_record::{RECORD_HEADER, WAL_PAGE_SIZE, segment_name, segment_size, skip_page_header};
use crate::postmaster::{LocalPgServer, Lsn, timeline_at};

/// The page starts with the rest of a record.
const XLP_FIRST_IS_CONTRECORD: u16 = 0x1;
/// The record that was to continue on this page was cut off by a crash.
const XLP_FIRST_IS_OVERWRITE_CONTRECORD: u16 = 0x8;
/// The `xl_info` and `xl_rmid` of the record that ends a segment early.
const XLOG_SWITCH: [u8; 2] = [0x40, 0];
/// The offset of `xl_crc`, which covers the record's data and then the header before it.
const CRC_OFFSET: usize = 20;

/// Returns the end of the last valid record. A record starts at `start`, and the result is `None` unless it is valid.
/// The WAL before `received` is known to be there, so most of it is not read.
pub async fn find_wal_end(
    server: &LocalPgServer,
    timeline: u32,
    start: Lsn,
    received: Lsn,
    context: &ActionContext,
) -> Result<Option<Lsn>, Fault> {
    let own = server.clone();
    let read = move |call: &BlockingCallHandle| {
        let directory = own.data.join("pg_wal");
        call.enter(&directory)?;
        let history = match timeline {
            1 => String::new(),
            _ => fs::read_to_string(directory.join(format!("{timeline:08X}.history")))?,
        };
        let segment_size = segment_size(&own).ok_or(io::ErrorKind::NotFound)?;
        WalReader { directory, timeline, history, segment_size, page: Vec::new() }.find_end(start.0, received.0)
    };

    let end = blocking::run_blocking_call(context.time_left(), read).await?;
    Ok(end.map_err(|error| server.file_access_fault(&error))?.map(Lsn))
}

struct WalReader {
    directory: PathBuf,
    timeline: u32,
    history: String,
    segment_size: u64,
    /// The current page. Empty if it is not valid.
    page: Vec<u8>,
}

struct WalRecord {
    start: u64,
    end: u64,
    previous: u64,
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    std::array::from_fn(|index| bytes[at + index])
}

impl WalReader {
    fn find_end(&mut self, start: u64, received: u64) -> io::Result<Option<u64>> {
        for page in (start / WAL_PAGE_SIZE + 1..received / WAL_PAGE_SIZE).rev() {
            if let Some(first) = self.first_record_on(page * WAL_PAGE_SIZE)?
                && let Some(end) = self.read_to_end(first)?
            {
                return Ok(Some(end));
            }
        }
        self.read_to_end(start)
    }

    fn first_record_on(&mut self, page: u64) -> io::Result<Option<u64>> {
        if !self.load_page(page)? {
            return Ok(None);
        }
        let first = self.after_page_header(page) + self.continued_bytes().next_multiple_of(8);
        Ok((first < page + WAL_PAGE_SIZE).then_some(first))
    }

    fn read_to_end(&mut self, start: u64) -> io::Result<Option<u64>> {
        let Some(mut last) = self.read_record(start)? else { return Ok(None) };
        // A partly written page of a recycled segment may hold an old record that is otherwise valid.
        while let Some(next) = self.read_record(last.end)?.filter(|next| next.previous == last.start) {
            last = next;
        }
        Ok(Some(last.end))
    }

    fn read_record(&mut self, at: u64) -> io::Result<Option<WalRecord>> {
        if !self.load_page(at)? {
            return Ok(None);
        }
        let start = self.after_page_header(at);
        let length = u32::from_ne_bytes(field(&self.page, (start % WAL_PAGE_SIZE) as usize)) as usize;
        if length < RECORD_HEADER as usize {
            return Ok(None);
        }

        let mut bytes = Vec::new();
        let mut end = start;
        loop {
            let rest = &self.page[(end % WAL_PAGE_SIZE) as usize..];
            let part = &rest[..rest.len().min(length - bytes.len())];
            bytes.extend_from_slice(part);
            end += part.len() as u64;
            if bytes.len() == length {
                break;
            }

            if !self.load_page(end)? {
                return Ok(None);
            } else if self.has_flag(XLP_FIRST_IS_OVERWRITE_CONTRECORD) {
                return self.read_record(end);
            } else if self.continued_bytes() != (length - bytes.len()) as u64 {
                return Ok(None);
            }
            end = self.after_page_header(end);
        }

        let (header, data) = bytes.split_at(RECORD_HEADER as usize);
        let crc = crc32c::crc32c_append(crc32c::crc32c(data), &header[..CRC_OFFSET]);
        let alignment = if [header[16] & 0xF0, header[17]] == XLOG_SWITCH { self.segment_size } else { 8 };
        let record =
            WalRecord { start, end: end.next_multiple_of(alignment), previous: u64::from_ne_bytes(field(header, 8)) };
        Ok((crc == u32::from_ne_bytes(field(header, CRC_OFFSET))).then_some(record))
    }

    /// Returns whether the page with this position has been written.
    fn load_page(&mut self, at: u64) -> io::Result<bool> {
        let address = at - at % WAL_PAGE_SIZE;
        let is_wanted = |page: &[u8]| !page.is_empty() && u64::from_ne_bytes(field(page, 8)) == address;
        if is_wanted(&self.page) {
            return Ok(true);
        }

        // The first segment of a timeline begins with a copy of its parent's WAL.
        let segment_end = Lsn((at + 1).next_multiple_of(self.segment_size));
        let timeline = timeline_at(&self.history, segment_end).unwrap_or(self.timeline);
        let mut file = match File::open(self.directory.join(segment_name(timeline, Lsn(at), self.segment_size))) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            opened => opened?,
        };
        self.page.resize(WAL_PAGE_SIZE as usize, 0);
        file.seek(SeekFrom::Start(address % self.segment_size))?;
        file.read_exact(&mut self.page)?;

        if !is_wanted(&self.page) {
            self.page.clear();
        }
        Ok(!self.page.is_empty())
    }

    fn after_page_header(&self, at: u64) -> u64 {
        at - at % self.segment_size + skip_page_header(at % self.segment_size)
    }

    fn has_flag(&self, flag: u16) -> bool {
        u16::from_ne_bytes(field(&self.page, 2)) & flag != 0
    }

    /// The bytes that remain of a record from the previous page.
    fn continued_bytes(&self) -> u64 {
        if self.has_flag(XLP_FIRST_IS_CONTRECORD) { u32::from_ne_bytes(field(&self.page, 16)).into() } else { 0 }
    }
}
