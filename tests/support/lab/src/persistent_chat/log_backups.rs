//! Test helpers that create, rename and remove SQL Server log backups, and read the restore history. The backups are on
//! the file share and in the secondary's copy directory.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    path::PathBuf,
    time::{Duration, SystemTime},
};

use anyhow::{Context as _, Result, anyhow, ensure};
use baton_sqlserver::{sql::value::format_file_timestamp, world::database::DatabaseState};
use baton_test_kit::poll::poll_until;

use super::{DATABASE, PersistentChatLab, PersistentChatSite, STARTUP_TIMEOUT};
use crate::sqlserver::{SqlServerEndpoint, SqlServerWriter, control::LogShippingJobType, disk::local_path, writer};

/// One restore of the chat database (`mgc`), as recorded in the SQL Server instance's msdb.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatabaseRestoreRecord {
    /// The backup type: `D` for a full backup, or `L` for a log backup.
    pub kind: char,
    pub first: i128,
    pub last: i128,
    /// The instance that made the backup.
    pub server: String,
}

impl<Cluster> PersistentChatLab<Cluster> {
    /// Runs a log shipping job, as its schedule would.
    pub fn run_job(&self, site: PersistentChatSite, which: LogShippingJobType) -> Result<()> {
        if matches!(which, LogShippingJobType::Backup) {
            poll_until(STARTUP_TIMEOUT, "the end of recovery and an unused backup name", || {
                let world = self.control().world()?;
                let state = world.database(&site.instance(), DATABASE).map(|database| &database.state);
                ensure!(!matches!(state, Some(DatabaseState::Recovering { .. })), "{DATABASE} is recovering");
                // The simulator would otherwise take the name of a later second, which a run may choose too. Its clock
                // lags behind the real one.
                let name = format!("{DATABASE}_{}.trn", format_file_timestamp(world.clock));
                ensure!(!self.share().join(&name).exists(), "{name} exists");
                Ok(())
            })?;
        }

        let ran = self.control().run_shipping_job(&site.instance(), DATABASE, which)?;
        ran.map_err(|error| anyhow!("{which:?} job failed at {}: {} ({})", site.name(), error.text, error.number))
    }

    /// Runs the backup, copy and restore jobs to ship the rows from one site to the other.
    pub fn ship(&self, from: PersistentChatSite, to: PersistentChatSite) -> Result<()> {
        self.run_job(from, LogShippingJobType::Backup)?;
        self.run_job(to, LogShippingJobType::Copy)?;
        self.run_job(to, LogShippingJobType::Restore)
    }

    /// Returns the paths of the log backups on the file share, sorted by name.
    pub fn backups_on_share(&self) -> Result<BTreeSet<PathBuf>> {
        let entries = fs::read_dir(self.share()).context("read the share")?;
        Ok(entries
            .flatten()
            .map(|entry| entry.path())
            .filter(|path| path.extension().is_some_and(|extension| extension == "trn"))
            .collect())
    }

    /// Takes five log backups that contain test rows, and does not copy them to the secondary. The file names and
    /// modification times deliberately suggest the wrong order.
    ///
    /// Returns the paths in the true order, and the numbers of the rows that were acknowledged before the last backup
    /// began.
    pub async fn take_five_uncopied_backups(&self, writer: &SqlServerWriter) -> Result<(Vec<PathBuf>, BTreeSet<i64>)> {
        let names = ["mgc_20240105.trn", "mgc_20240101.trn", "zz.trn", "mgc (copy).trn", "a.trn"];
        let mut made = Vec::new();
        let mut covered = BTreeSet::new();
        for (number, name) in names.iter().enumerate() {
            writer.wait_for_writes(3, Duration::from_secs(30)).await?;
            covered = writer.record().acknowledged;
            let before = self.backups_on_share()?;
            self.run_job(PersistentChatSite::Atlanta, LogShippingJobType::Backup)?;
            let after = self.backups_on_share()?;
            let fresh = after.difference(&before).next().context("the backup job created no file")?;
            let path = self.share().join(name);
            fs::rename(fresh, &path)?;
            // Give newer backups older modification times, so that sorting by date gives the wrong order.
            let date = SystemTime::now() - Duration::from_secs(3600 * (number as u64 + 1));
            File::options().write(true).open(&path)?.set_modified(date)?;
            made.push(path);
        }
        ensure!(made.len() == names.len(), "expected five log backups");
        Ok((made, covered))
    }

    /// Returns the history of restores into a database, in order. Reads it from msdb on the site's SQL Server instance.
    pub fn restore_history(&self, site: PersistentChatSite, database: &str) -> Result<Vec<DatabaseRestoreRecord>> {
        let world = self.control().world()?;
        let msdb = &world.servers[&site.instance()].msdb;
        let of =
            |entry: &&crate::sqlserver::world::msdb::RestoreHistoryEntry| entry.database.eq_ignore_ascii_case(database);
        Ok(msdb
            .restores
            .iter()
            .filter(of)
            .filter_map(|entry| {
                let set = msdb.backups.iter().find(|set| Some(set.id) == entry.backup)?;
                Some(DatabaseRestoreRecord {
                    kind: entry.kind,
                    first: set.first,
                    last: set.last,
                    server: set.server.clone(),
                })
            })
            .collect())
    }

    /// Returns the rows that a site's chat database held before a failback overwrote it.
    ///
    /// The failback backs the database up first, to files whose names start with `attempt`. This function restores
    /// those backups into a separate database, as Baton's manual describes.
    pub async fn saved_rows(&self, site: PersistentChatSite, attempt: &str) -> Result<BTreeSet<i64>> {
        let [full, tail] =
            ["replaced.bak", "replaced-tail.diverged"].map(|end| self.share().join(format!("{attempt}-{end}")));
        let (full, tail) = (self.host_path(&full), self.host_path(&tail));
        let directory = self.control().world()?.servers[&site.instance()].data_directory.clone();
        self.run_in_master(
            site,
            &format!(
                "RESTORE DATABASE mgc_saved FROM DISK = N'{full}' WITH NORECOVERY, \
                 MOVE N'mgc' TO N'{directory}/mgc_saved.mdf', MOVE N'mgc_log' TO N'{directory}/mgc_saved.ldf'"
            ),
        )
        .await?;
        match self.run_in_master(site, &format!("RESTORE LOG mgc_saved FROM DISK = N'{tail}' WITH RECOVERY")).await {
            // The log of a fenced database has not grown since the full backup.
            Err(error) if format!("{error:#}").contains("code: 4326") => {
                self.run_in_master(site, "RESTORE DATABASE mgc_saved WITH RECOVERY").await?;
            }
            restored => restored?,
        }
        writer::hardened(self.control(), &site.instance(), "mgc_saved")
    }

    /// Runs a statement on a site's instance, as an administrator would.
    pub async fn run_in_master(&self, site: PersistentChatSite, sql: &str) -> Result<()> {
        let endpoint = SqlServerEndpoint { database: "master".to_owned(), ..self.endpoint(site) };
        endpoint.connect().await?.run(sql).await
    }

    /// If the site is the log shipping secondary of the chat database, returns its primary server and the source and
    /// destination directories of its copy job. Otherwise returns `None`.
    pub fn shipped_to(&self, site: PersistentChatSite) -> Result<Option<(String, PathBuf, PathBuf)>> {
        let world = self.control().world()?;
        let found = world.servers[&site.instance()].msdb.secondary_of(DATABASE);
        Ok(found.map(|(entry, _)| {
            (
                entry.primary_server.clone(),
                local_path(&entry.source_directory),
                local_path(&entry.destination_directory),
            )
        }))
    }
}

/// Whether the log backups form an unbroken LSN chain.
pub fn is_unbroken_chain(logs: &[DatabaseRestoreRecord]) -> bool {
    logs.windows(2).all(|pair| pair[1].first <= pair[0].last && pair[0].last < pair[1].last)
}
