//! Writes the lists of one database on threads of their own. A list may have a gigabyte, and heartbeats and leases must
//! go on while it is written, copied and synced.

use std::{
    fs::File,
    io::{self, Write},
    mem,
    path::PathBuf,
};

use baton_model::outcome::Fault;

use super::kept::file_name;
use crate::{
    action::{AttachmentFile, Context},
    host::blocking::{self, Call},
};

/// How much is collected before it is written.
const PIECE_BYTES: usize = 1 << 20;

/// The statements, and the same changes as CSV.
pub(super) struct Lists {
    /// Taken out while a thread writes to them.
    files: Option<[AttachmentFile; 2]>,
    pieces: [String; 2],
}

impl Lists {
    pub fn open(database: &str, context: &Context) -> Result<Self, Fault> {
        let file = |kind| context.attachment(&file_name(database, kind));
        Ok(Self { files: Some([file("sql")?, file("csv")?]), pieces: Default::default() })
    }

    pub async fn add(&mut self, sql: &str, csv: &str) -> io::Result<()> {
        self.pieces[0].push_str(sql);
        self.pieces[1].push_str(csv);
        if self.pieces.iter().all(|piece| piece.len() < PIECE_BYTES) { Ok(()) } else { self.write().await }
    }

    /// Appends the SQL and the CSV file of an earlier list.
    pub async fn add_files(&mut self, paths: [PathBuf; 2]) -> io::Result<()> {
        self.write().await?;
        let mut files = self.files.take().ok_or_else(|| io::Error::other("an earlier piece was not written"))?;
        let copied = move || {
            for (file, path) in files.iter_mut().zip(paths) {
                io::copy(&mut File::open(path)?, file)?;
            }
            Ok(files)
        };
        self.files = Some(beside(copied).await?);
        Ok(())
    }

    /// Syncs the lists to the disk and attaches them to the task.
    pub async fn finish(mut self) -> io::Result<()> {
        self.write().await?;
        let files = self.files.take().into_iter().flatten();
        beside(move || files.map(AttachmentFile::finish).try_for_each(|finished| finished.map(drop))).await
    }

    async fn write(&mut self) -> io::Result<()> {
        let mut files = self.files.take().ok_or_else(|| io::Error::other("an earlier piece was not written"))?;
        let pieces = mem::take(&mut self.pieces);
        let written = move || -> io::Result<[AttachmentFile; 2]> {
            for (file, piece) in files.iter_mut().zip(&pieces) {
                file.write_all(piece.as_bytes())?;
            }
            Ok(files)
        };
        self.files = Some(beside(written).await?);
        Ok(())
    }
}

/// Runs the work without a time limit. It goes on even if the caller stops waiting.
pub(super) async fn beside<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    let done = blocking::ask(blocking::PATIENCE, move |_: &Call| work()).await;
    done.unwrap_or_else(|silence| Err(io::Error::other(silence)))
}

#[cfg(test)]
mod tests {
    use std::{fs, thread, time::Duration};

    use super::*;
    use crate::action::trial::Trial;

    #[tokio::test]
    async fn large_lists_are_whole_and_written_beside_the_agents_own_thread() {
        let worker = beside(|| Ok(thread::current().id())).await.expect("a thread");
        assert_ne!(worker, thread::current().id());
        let trial = Trial::new();
        let context = trial.context("1", Duration::from_secs(20));
        let mut lists = Lists::open("fdb", &context).expect("opened");
        let line = |number: usize| format!("{number:0100}\n");
        for number in 0..25_000 {
            lists.add(&line(number), "x").await.expect("written");
        }
        lists.finish().await.expect("on the disk");
        let directory = context.directory().expect("a task has one");
        let written = fs::read_to_string(directory.join("lost-rows-fdb.sql")).expect("read");
        assert!(written.lines().enumerate().all(|(number, written)| line(number).trim_end() == written));
        assert_eq!(written.lines().count(), 25_000);
        let finished: Vec<(String, u64)> =
            context.attachments().into_iter().map(|attachment| (attachment.name, attachment.bytes)).collect();
        let expected = [("lost-rows-fdb.sql", 2_525_000), ("lost-rows-fdb.csv", 25_000)];
        assert_eq!(finished, expected.map(|(name, bytes)| (name.to_owned(), bytes)));
    }
}
