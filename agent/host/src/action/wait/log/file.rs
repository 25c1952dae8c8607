//! Follows a log file by name. After a rotation it also keeps following the old file, because a program writes there
//! until it reopens its log.

use std::{io, path::Path};

use async_trait::async_trait;
use baton_model::outcome::Fault;
use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};

use super::{
    LogBatch, LogLineSearch, LogReader,
    rotation::{LogFilePosition, OpenLogFile, find_rotated},
};
use crate::{
    action::ActionContext,
    policy::Policy,
    system::blocking::{self, BlockingCallHandle},
};

/// How much of a file is read at once. A longer line is split.
const BATCH_BYTES: usize = 1 << 20;
/// How many rotated files are followed besides the current one.
const ROTATED_FILES_MAX: usize = 3;

pub struct LogFileReader {
    path: String,
    /// How far each followed file has been read, oldest file first. Empty while the log does not exist.
    positions: Vec<LogFilePosition>,
}

/// The result of reading each followed file once.
#[derive(Default)]
struct LogFilePass {
    batch: LogBatch,
    positions: Vec<LogFilePosition>,
    has_lost_file: bool,
}

impl LogFileReader {
    pub fn new(path: String) -> Self {
        Self { path, positions: Vec::new() }
    }

    /// Runs `work` on its own thread. The path is resolved each time, because a rotation may change a symlink.
    async fn access<T: Send + 'static>(
        &self,
        context: &ActionContext,
        work: impl FnOnce(&Path, &BlockingCallHandle) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Fault> {
        let path = context.allowed_path(&self.path).await?;
        let result = blocking::run_blocking_call(context.lookup_timeout(), move |call| work(&path, call)).await?;
        result.map_err(|error| {
            let message = format!("cannot read the log {}: {error}.", self.path);
            let remedy = "Check that the path is a regular file that the agent's user can read.";
            blocking::hung_path_fault(&error, &message)
                .unwrap_or_else(|| Fault::new(btn::LOG_UNREADABLE, message, remedy))
        })
    }
}

#[async_trait]
impl LogReader for LogFileReader {
    async fn end(&mut self, context: &ActionContext) -> Result<String, Fault> {
        let end = |path: &Path, call: &BlockingCallHandle| {
            OpenLogFile::open(path, call)?.map(|file| file.position_at(file.length)).transpose()
        };
        let position = self.access(context, end).await?;
        if position.is_none() {
            context.output().line(format!("{} does not exist yet.", self.path));
        }
        Ok(position.map(|position| position.to_string()).unwrap_or_default())
    }

    fn seek(&mut self, position: &str) -> bool {
        self.positions = Vec::from_iter(LogFilePosition::parse(position));
        position.is_empty() || !self.positions.is_empty()
    }

    async fn read(&mut self, search: &LogLineSearch, context: &ActionContext) -> Result<LogBatch, Fault> {
        let (positions, search, policy) = (self.positions.clone(), search.clone(), context.policy().clone());
        let pass = self.access(context, move |path, call| read_files(path, positions, &search, &policy, call)).await?;
        if pass.has_lost_file {
            context.output().line(format!(
                "{} was rotated, and the old file is compressed, deleted or not allowed by the policy. Its last lines \
                 may not have been read.",
                self.path
            ));
        }
        self.positions = pass.positions;
        Ok(pass.batch)
    }
}

fn read_files(
    path: &Path,
    positions: Vec<LogFilePosition>,
    search: &LogLineSearch,
    policy: &Policy,
    call: &BlockingCallHandle,
) -> io::Result<LogFilePass> {
    let mut pass = LogFilePass::default();
    let current = OpenLogFile::open(path, call)?;
    let (mut files, mut current_offset) = (Vec::new(), 0);
    for position in positions {
        if let Some(current) = &current
            && current.position_at(position.offset)? == position
        {
            current_offset = position.offset;
            continue;
        }
        match find_rotated(path, current.as_ref(), &position, policy, call)? {
            Some(rotated) => files.push((rotated, position.offset)),
            None => pass.has_lost_file = true,
        }
    }
    files.drain(..files.len().saturating_sub(ROTATED_FILES_MAX));
    files.extend(current.map(|current| (current, current_offset)));
    for (file, offset) in files {
        call.enter(path)?;
        // Finish an older file first, so that lines are seen in the order in which they were written.
        let is_waiting = pass.batch.has_more || pass.batch.found_at.is_some();
        let position =
            if is_waiting { file.position_at(offset)? } else { read_lines(&file, offset, search, &mut pass.batch)? };
        pass.positions.push(position);
    }
    Ok(pass)
}

/// Reads one batch of complete lines, and returns the position after the last one.
fn read_lines(
    file: &OpenLogFile,
    offset: u64,
    search: &LogLineSearch,
    batch: &mut LogBatch,
) -> io::Result<LogFilePosition> {
    // Logs on Windows, such as SQL Server's ERRORLOG, are often UTF-16.
    let encoding = Encoding::for_bom(&file.read_at(0, 3)?).map_or(UTF_8, |(encoding, _)| encoding);
    let newline: &[u8] = match encoding {
        encoding if encoding == UTF_16LE => b"\n\0",
        encoding if encoding == UTF_16BE => b"\0\n",
        _ => b"\n",
    };
    let start = file.position_at(offset)?;
    let offset = offset - offset % newline.len() as u64;
    let bytes = file.read_at(offset, BATCH_BYTES)?;
    batch.has_more = bytes.len() == BATCH_BYTES;
    let (mut consumed, mut is_found) = (0, false);
    while !is_found {
        let rest = &bytes[consumed..];
        let length = match rest.chunks(newline.len()).position(|unit| unit == newline) {
            Some(units) => (units + 1) * newline.len(),
            None if rest.len() == BATCH_BYTES => rest.len(),
            None => break,
        };
        consumed += length;
        let (line, _) = encoding.decode_with_bom_removal(&rest[..length]);
        // A file that was truncated under its writer begins with NUL bytes.
        let line = line.trim_start_matches('\0').trim_end_matches(['\r', '\n']);
        is_found = search.ends_at(line);
        batch.last_line = Some(line.to_owned());
    }
    let end = file.position_at(offset + consumed as u64)?;
    batch.found_at = is_found.then(|| end.to_string());
    // If the file was truncated meanwhile, `end` describes other content. The next pass finds the copy from `start`.
    Ok(if file.position_at(start.offset)? == start && consumed > 0 { end } else { start })
}
