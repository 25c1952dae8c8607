//! The clients of all five groups, and the comparison of their acknowledged writes with the servers' rows.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use baton_test_kit::poll::poll_until;

use crate::{
    data_mover::{DataMoverJobClient, DataMoverSite, checker, installation::NAME as MOVER},
    genesys::{GenesysSite, installation::NAME as FRAMEWORK},
    machine::availability::outage,
    persistent_chat::{self, PersistentChatSite},
    postgresql::{self, PostgresWriteClients},
    site::{
        EVENT_TIMEOUT, LabSite, SiteLab,
        web::{self, WebClient},
        web_server,
    },
    sqlserver::{SqlServerWriter, writer},
};

/// Long enough for the simulated SQL Servers to keep up.
const SQL_SERVER_WRITE_INTERVAL: Duration = Duration::from_millis(200);

/// Row numbers, by the name of the client that wrote them.
pub type RowsByClient = BTreeMap<String, BTreeSet<i64>>;

pub struct SiteClients {
    pub postgres: PostgresWriteClients,
    pub web: WebClient,
    pub mover: DataMoverJobClient,
    genesys: BTreeMap<String, SqlServerWriter>,
    chat: SqlServerWriter,
}

impl SiteClients {
    pub async fn start(lab: &SiteLab) -> Result<Self> {
        // Prefer west, because east opens its outdated chat database when it boots after the failover.
        let chat = PersistentChatSite::BOTH.into_iter().rev().map(|site| lab.chat.endpoint(site)).collect();
        Ok(Self {
            postgres: PostgresWriteClients::start(&lab.postgres.servers, LabSite::East.index()).await?,
            web: lab.web.start_client(),
            mover: lab.mover.start_client()?,
            genesys: lab.genesys.start_writers(SQL_SERVER_WRITE_INTERVAL).await?,
            chat: SqlServerWriter::start(chat, SQL_SERVER_WRITE_INTERVAL),
        })
    }

    pub fn acknowledged(&self) -> RowsByClient {
        let mut rows = RowsByClient::from([
            (postgresql::NAME.to_owned(), &self.postgres.acknowledged_by(0) | &self.postgres.acknowledged_by(1)),
            (web::NAME.to_owned(), self.web.orders().iter().map(|order| order.number).collect()),
            (persistent_chat::GROUP.to_owned(), self.chat.record().acknowledged),
            (MOVER.to_owned(), self.mover.record().acknowledged.iter().map(|job| job.number).collect()),
        ]);
        rows.extend(self.genesys.iter().map(|(name, writer)| (genesys_client(name), writer.record().acknowledged)));
        rows
    }

    /// Waits until several further writes of every client are acknowledged.
    pub fn wait_for_writes(&self) -> Result<()> {
        let before = self.acknowledged();
        poll_until(EVENT_TIMEOUT, "writes from every client", || {
            for (name, rows) in self.acknowledged() {
                ensure!(rows.len() >= before[&name].len() + 3, "the client of {name} cannot write");
            }
            Ok(())
        })
    }

    /// Reads the rows from the servers at `site`.
    pub async fn read_stored(&self, lab: &SiteLab, site: LabSite) -> Result<RowsByClient> {
        let chat = lab.chat.rows(site.select(PersistentChatSite::BOTH))?;
        let mut stored = RowsByClient::from([(persistent_chat::GROUP.to_owned(), chat)]);
        let jobs = lab.mover.data_mover.repository(site.select(DataMoverSite::BOTH)).jobs().await?;
        stored.insert(MOVER.to_owned(), jobs.into_keys().collect());
        let client = lab.database(site).client().await?;
        for (name, table) in [(postgresql::NAME, "writes"), (web::NAME, web_server::TABLE)] {
            let rows = client.query(&format!("SELECT number FROM {table}"), &[]).await;
            let rows = rows.with_context(|| format!("cannot read {table} at {}", site.name()))?;
            stored.insert(name.to_owned(), rows.iter().map(|row| row.get(0)).collect());
        }
        let (control, instance) = (lab.genesys.instances.control(), site.select(GenesysSite::BOTH).instance());
        for database in self.genesys.keys() {
            stored.insert(genesys_client(database), writer::hardened(control, &instance, database)?);
        }
        Ok(stored)
    }

    /// Returns each group's longest gap between two acknowledgements that ended after `since`.
    pub fn downtimes(&self, since: Instant) -> [(&'static str, Duration); 5] {
        let jobs = self.mover.record().acknowledged;
        let last_epoch = jobs.iter().map(|job| job.epoch).max().unwrap_or_default();
        [
            (postgresql::NAME, self.postgres.longest_pause(since).map(|pause| pause.duration).unwrap_or_default()),
            (web::NAME, outage(&Vec::from_iter(self.web.orders().iter().map(|order| order.at)), since)),
            (FRAMEWORK, self.genesys.values().map(|writer| writer.outage(since)).max().unwrap_or_default()),
            (persistent_chat::GROUP, self.chat.outage(since)),
            (MOVER, checker::outage(&jobs, last_epoch).unwrap_or_default()),
        ]
    }
}

fn genesys_client(database: &str) -> String {
    format!("{FRAMEWORK}/{database}")
}

/// Returns the rows of each client that are not in `other`.
pub fn subtract(rows: &RowsByClient, other: &RowsByClient) -> RowsByClient {
    let none = BTreeSet::new();
    rows.iter().map(|(name, rows)| (name.clone(), rows - other.get(name).unwrap_or(&none))).collect()
}
