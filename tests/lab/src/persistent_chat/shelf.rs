//! The log backups on the share and in the secondary's directory: tests create them, mix up their names, and remove
//! them. Also what was restored from them, in which order and how often.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    path::PathBuf,
    time::{Duration, SystemTime},
};

use anyhow::{Context as _, Result, anyhow, ensure};

use super::{DATABASE, Installation, Site};
use crate::sqlserver::{Endpoint, Writer, control::ShippingJob, disk::place, writer};

/// A restore of mgc, as recorded in the instance's msdb.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    /// D for a full backup, L for a log backup.
    pub kind: char,
    pub first: i128,
    pub last: i128,
    /// The instance that made the backup.
    pub server: String,
}

impl Installation {
    /// Runs one of log shipping's jobs, as the schedule would.
    pub fn job(&self, site: Site, which: ShippingJob) -> Result<()> {
        let ran = self.control().run_shipping_job(&site.instance(), DATABASE, which)?;
        ran.map_err(|error| anyhow!("{which:?} of {}: {} ({})", site.name(), error.text, error.number))
    }

    /// Runs all three jobs, which bring the rows from one site to the other.
    pub fn ship(&self, from: Site, to: Site) -> Result<()> {
        self.job(from, ShippingJob::Backup)?;
        self.job(to, ShippingJob::Copy)?;
        self.job(to, ShippingJob::Restore)
    }

    /// The log backups on the share, by name.
    pub fn on_share(&self) -> Result<BTreeSet<PathBuf>> {
        let entries = fs::read_dir(self.share()).context("read the share")?;
        Ok(entries
            .flatten()
            .map(|entry| entry.path())
            .filter(|path| path.extension().is_some_and(|extension| extension == "trn"))
            .collect())
    }

    /// Makes five log backups that nobody copies, each with rows of the client. Their names and dates do not show their
    /// order. Returns them in the order in which they were made, and the rows that were acknowledged before the last
    /// one began.
    pub async fn five_uncopied(&self, writer: &Writer) -> Result<(Vec<PathBuf>, BTreeSet<i64>)> {
        let names = ["mgc_20240105.trn", "mgc_20240101.trn", "zz.trn", "mgc (copy).trn", "a.trn"];
        let mut made = Vec::new();
        let mut covered = BTreeSet::new();
        for (number, name) in names.iter().enumerate() {
            writer.has_written(3, Duration::from_secs(30)).await?;
            covered = writer.record().acknowledged;
            let before = self.on_share()?;
            self.job(Site::Atlanta, ShippingJob::Backup)?;
            let after = self.on_share()?;
            let fresh = after.difference(&before).next().context("the backup job made no file")?;
            let path = self.share().join(name);
            fs::rename(fresh, &path)?;
            // The newest backup looks like the oldest.
            let date = SystemTime::now() - Duration::from_secs(3600 * (number as u64 + 1));
            File::options().write(true).open(&path)?.set_modified(date)?;
            made.push(path);
        }
        ensure!(made.len() == names.len(), "there are not five of them");
        Ok((made, covered))
    }

    /// The restores into a database of an instance, in order, from its own msdb.
    pub fn restored(&self, site: Site, database: &str) -> Result<Vec<Restored>> {
        let world = self.control().world()?;
        let msdb = &world.servers[&site.instance()].msdb;
        let of = |one: &&crate::sqlserver::world::msdb::Restore| one.database.eq_ignore_ascii_case(database);
        Ok(msdb
            .restores
            .iter()
            .filter(of)
            .filter_map(|one| {
                let set = msdb.backups.iter().find(|set| Some(set.id) == one.backup)?;
                Some(Restored { kind: one.kind, first: set.first, last: set.last, server: set.server.clone() })
            })
            .collect())
    }

    /// Restores the backups that a failback made of the database it replaced, as the product's page describes, and
    /// returns their rows. `attempt` begins their names.
    pub async fn saved_rows(&self, site: Site, attempt: &str) -> Result<BTreeSet<i64>> {
        let [full, tail] =
            ["replaced.bak", "replaced-tail.diverged"].map(|end| self.share().join(format!("{attempt}-{end}")));
        let (full, tail) = (self.written(&full), self.written(&tail));
        let directory = self.control().world()?.servers[&site.instance()].data_directory.clone();
        self.run_in_master(
            site,
            &format!(
                "RESTORE DATABASE mgc_saved FROM DISK = N'{full}' WITH NORECOVERY, \
                 MOVE N'mgc' TO N'{directory}/mgc_saved.mdf', MOVE N'mgc_log' TO N'{directory}/mgc_saved.ldf'"
            ),
        )
        .await?;
        self.run_in_master(site, &format!("RESTORE LOG mgc_saved FROM DISK = N'{tail}' WITH RECOVERY")).await?;
        writer::hardened(self.control(), &site.instance(), "mgc_saved")
    }

    /// Runs a statement on a site's instance, as an administrator would.
    pub async fn run_in_master(&self, site: Site, sql: &str) -> Result<()> {
        let endpoint = Endpoint { database: "master".to_owned(), ..self.endpoint(site) };
        endpoint.connect().await?.run(sql).await
    }

    /// The source and the destination of a site's log shipping of mgc. None if the site is not the secondary.
    pub fn shipped_to(&self, site: Site) -> Result<Option<(String, PathBuf, PathBuf)>> {
        let world = self.control().world()?;
        let found = world.servers[&site.instance()].msdb.secondary_of(DATABASE);
        Ok(found.map(|(one, _)| {
            (one.primary_server.clone(), place(&one.source_directory), place(&one.destination_directory))
        }))
    }
}

/// Whether each log begins no later than the end of the one before it.
pub fn in_order(logs: &[Restored]) -> bool {
    logs.windows(2).all(|pair| pair[1].first <= pair[0].last && pair[0].last < pair[1].last)
}
