//! Writes one database's lists of lost rows on blocking threads. A list can be a gigabyte, and heartbeats and lease
//! renewals must continue while it is written, copied and synced.

use std::{
    fs::File,
    io::{self, Write},
    mem,
    path::PathBuf,
};

use baton_agent_host::{
    action::{ActionContext, AttachmentFile},
    system::blocking,
};
use baton_model::outcome::Fault;

use super::archive::file_name;

/// Bytes buffered before each write.
const BUFFER_BYTES: usize = 1 << 20;

/// Writes lost rows as both SQL statements and CSV.
pub(super) struct LostRowsWriter {
    /// The SQL and CSV output files. The field is `None` while a blocking thread is writing to them.
    files: Option<[AttachmentFile; 2]>,
    buffers: [String; 2],
}

impl LostRowsWriter {
    pub fn open(database: &str, context: &ActionContext) -> Result<Self, Fault> {
        let file = |kind| context.attachment(&file_name(database, kind));
        Ok(Self { files: Some([file("sql")?, file("csv")?]), buffers: Default::default() })
    }

    pub async fn add(&mut self, sql: &str, csv: &str) -> io::Result<()> {
        self.buffers[0].push_str(sql);
        self.buffers[1].push_str(csv);
        if self.buffers.iter().all(|buffer| buffer.len() < BUFFER_BYTES) { Ok(()) } else { self.write().await }
    }

    /// Appends the contents of the SQL and CSV files of an earlier list of lost rows.
    pub async fn add_files(&mut self, paths: [PathBuf; 2]) -> io::Result<()> {
        self.write().await?;
        let mut files = self.files.take().ok_or_else(|| io::Error::other("an earlier write to the list failed"))?;
        let copied = move || {
            for (file, path) in files.iter_mut().zip(paths) {
                io::copy(&mut File::open(path)?, file)?;
            }
            Ok(files)
        };
        self.files = Some(run_blocking(copied).await?);
        Ok(())
    }

    /// Syncs the lists to the disk and attaches them to the task.
    pub async fn finish(mut self) -> io::Result<()> {
        self.write().await?;
        let files = self.files.take().into_iter().flatten();
        run_blocking(move || files.map(AttachmentFile::finish).try_for_each(|finished| finished.map(drop))).await
    }

    async fn write(&mut self) -> io::Result<()> {
        let mut files = self.files.take().ok_or_else(|| io::Error::other("an earlier write to the list failed"))?;
        let buffers = mem::take(&mut self.buffers);
        let written = move || -> io::Result<[AttachmentFile; 2]> {
            for (file, buffer) in files.iter_mut().zip(&buffers) {
                file.write_all(buffer.as_bytes())?;
            }
            Ok(files)
        };
        self.files = Some(run_blocking(written).await?);
        Ok(())
    }
}

/// Runs the work on a blocking thread without a time limit. It keeps running if the caller stops waiting.
pub(super) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    blocking::run_blocking_io(blocking::IO_TIMEOUT, move |_| work()).await
}

#[cfg(test)]
mod tests {
    use std::{fs, thread, time::Duration};

    use super::*;
    use baton_action_kit::ActionTestFixture;

    #[tokio::test]
    async fn large_lost_row_lists_are_written_intact_on_blocking_thread() {
        let worker = run_blocking(|| Ok(thread::current().id())).await.expect("the blocking call succeeds");
        assert_ne!(worker, thread::current().id());
        let fixture = ActionTestFixture::new();
        let context = fixture.context("1", Duration::from_secs(20));
        let mut writer = LostRowsWriter::open("fdb", &context).expect("opened");
        let line = |number: usize| format!("{number:0100}\n");
        for number in 0..25_000 {
            writer.add(&line(number), "x").await.expect("written");
        }
        writer.finish().await.expect("on the disk");
        let directory = context.directory().expect("a task has a directory");
        let written = fs::read_to_string(directory.join("lost-rows-fdb.sql")).expect("read");
        assert!(written.lines().enumerate().all(|(number, written)| line(number).trim_end() == written));
        assert_eq!(written.lines().count(), 25_000);
        let finished: Vec<(String, u64)> =
            context.attachments().into_iter().map(|attachment| (attachment.name, attachment.bytes)).collect();
        let expected = [("lost-rows-fdb.sql", 2_525_000), ("lost-rows-fdb.csv", 25_000)];
        assert_eq!(finished, expected.map(|(name, bytes)| (name.to_owned(), bytes)));
    }
}
