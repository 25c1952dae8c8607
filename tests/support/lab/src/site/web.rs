//! The hosts, the group and the client of `web`, an application that depends on the PostgreSQL group.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use anyhow::Result;
use tokio::task::JoinHandle;

use super::{
    LabSite,
    web_server::{DATABASE_LOG, ObservedDatabaseState, PORT, SETTINGS_FILE, TABLE, WebSettings},
};
use crate::{
    cluster::TestBatonCluster,
    group_file::LabGroupFile,
    horizon::LoopbackAddressRange,
    machine::{
        SimulatedMachineFleet, SimulatedServiceDefinition, SimulatedServiceKind, TestAgentPolicy, program::http_get,
    },
    postgresql::PostgresServer,
};

/// The name of the group and of its service.
pub const NAME: &str = "web";
pub const HOSTS: [&str; 2] = ["web1", "web2"];
const RUNBOOKS: [(&str, &str); 3] = [
    ("start.yaml", include_str!("files/start.yaml")),
    ("switchover.yaml", include_str!("files/switchover.yaml")),
    ("failover.yaml", include_str!("files/failover.yaml")),
];
const REQUEST_INTERVAL: Duration = Duration::from_millis(20);

pub struct WebApplication {
    pub fleet: SimulatedMachineFleet,
}

impl WebApplication {
    /// Creates a host at each site, both configured for `primary`. The application is not started.
    pub async fn build(directory: &Path, helper: PathBuf, primary: &PostgresServer) -> Result<Self> {
        primary.run(&format!("CREATE TABLE {TABLE} (number bigint PRIMARY KEY)")).await?;
        let mut fleet = SimulatedMachineFleet::build(directory, LoopbackAddressRange::claim_any()?, helper)?;
        let services = [SimulatedServiceDefinition { name: NAME.to_owned(), work: SimulatedServiceKind::Web }];
        let settings = WebSettings { database_host: primary.address.clone(), database_port: primary.port };
        for (host, number) in HOSTS.into_iter().zip(1..) {
            let machine = fleet.add(host, number, &services)?;
            fs::write(machine.path(SETTINGS_FILE), serde_json::to_string(&settings)?)?;
            fs::write(machine.path(DATABASE_LOG), "")?;
        }
        Ok(Self { fleet })
    }

    /// Starts the agents, and applies the group. The PostgreSQL group must exist.
    pub fn install(&self, cluster: &mut TestBatonCluster) -> Result<()> {
        let mut text = format!("{}hosts:\n", include_str!("files/group.yaml"));
        for machine in self.fleet.machines() {
            let (host, settings) = (&machine.name, machine.path(SETTINGS_FILE).display().to_string());
            text += &format!("  {host}: {{ address: {}, vars: {{ settings: {settings:?} }} }}\n", machine.address);
            let policy = TestAgentPolicy { paths: vec![settings], ..TestAgentPolicy::default() };
            cluster.add_agent(self.fleet.registry(), host, &self.fleet.agent_config(host, &policy)?)?;
        }
        cluster.wait_for_agents(&HOSTS, super::EVENT_TIMEOUT)?;
        let group_file = LabGroupFile::new(self.fleet.directory().join("files/group.yaml"));
        group_file.write(&text)?;
        for (name, runbook) in RUNBOOKS {
            fs::write(group_file.path().with_file_name(name), runbook)?;
        }
        group_file.apply(cluster, "initial lab setup")
    }

    /// Reads the database states that the application has logged on both hosts.
    pub fn database_states(&self) -> Result<Vec<ObservedDatabaseState>> {
        let mut states = Vec::new();
        for machine in self.fleet.machines() {
            let log = fs::read_to_string(machine.path(DATABASE_LOG))?;
            for line in log.split_inclusive('\n').filter(|line| line.ends_with('\n')) {
                states.push(serde_json::from_str(line)?);
            }
        }
        Ok(states)
    }

    /// Sends orders to both hosts in turn, so that an application that serves at the wrong site is noticed.
    pub fn start_client(&self) -> WebClient {
        let targets = LabSite::BOTH.map(|site| (site, self.fleet.machine(site.select(HOSTS)).at(PORT)));
        let orders = Arc::new(Mutex::new(Vec::new()));
        let recorded = Arc::clone(&orders);
        let task = tokio::spawn(async move {
            for (number, (site, address)) in (1_i64..).zip(targets.into_iter().cycle()) {
                if let Ok((200, database)) = http_get(address, &number.to_string()).await {
                    let order = AcknowledgedOrder { number, at: Instant::now(), site, database };
                    recorded.lock().unwrap_or_else(PoisonError::into_inner).push(order);
                }
                tokio::time::sleep(REQUEST_INTERVAL).await;
            }
        });
        WebClient { orders, task }
    }
}

#[derive(Debug, Clone)]
pub struct AcknowledgedOrder {
    pub number: i64,
    pub at: Instant,
    /// The site of the application server.
    pub site: LabSite,
    /// The address of the database server that committed the order.
    pub database: String,
}

/// A client that places orders until it is dropped.
pub struct WebClient {
    orders: Arc<Mutex<Vec<AcknowledgedOrder>>>,
    task: JoinHandle<()>,
}

impl WebClient {
    pub fn orders(&self) -> Vec<AcknowledgedOrder> {
        self.orders.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Drop for WebClient {
    fn drop(&mut self) {
        self.task.abort();
    }
}
