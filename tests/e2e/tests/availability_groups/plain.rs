//! `sqlserver@1` on two instances without an application.

use std::{collections::BTreeMap, net::SocketAddr};

use anyhow::{Result, ensure};
use baton_lab::{
    cluster::{BatonBinaries, TestBatonCluster},
    group_file::LabGroupFile,
    horizon::{self, LoopbackAddressRange},
    machine::{SimulatedMachineFleet, TestAgentPolicy},
    sqlserver::{
        self, AvailabilityGroupSpec, AvailabilityReplicaSpec, SERVICE, SqlServerEndpoint, SqlServerInstances,
        SqlServerSimulationBuilder,
        world::{SimulationTimings, group::AvailabilityGroupClusterType, server::SqlLoginAccount},
        writer,
    },
};
use baton_system_tests::contract::{self, Case, Loss, ProductLab};
use baton_test_kit::poll::poll_until;
use tempfile::TempDir;

use crate::{
    contract::{check_commit, read_settings},
    faults::{SecondaryDatabaseFaultInjector, shorten_session_timeout},
    operator::{GroupCliRunner, WAIT_TIMEOUT},
};

pub const GROUP: &str = "orders";
pub const INSTANCES: [&str; 2] = ["SQL1", "SQL2"];
const HOSTS: [&str; 2] = ["sql1", "sql2"];
const ACCEPT_DATA_LOSS: &str = "--accept-data-loss=orders";
const PASSWORD: &str = "Secret-1";

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn group_in_windows_cluster_is_protected_again_after_lost_host() {
        check_failover_and_move(AvailabilityGroupClusterType::Wsfc, Loss::Host).await;
    }

    /// The old primary returns writable, and rejoin must demote it.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn group_without_cluster_is_protected_again_after_lost_database() {
        check_failover_and_move(AvailabilityGroupClusterType::None, Loss::Server).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn returned_primary_without_cluster_is_taken_offline_with_its_data() -> Result<()> {
        let mut lab = fence_returned_primary().await?;
        assert!(!lab.database(0).is_writable().await.unwrap_or(false) && lab.database(1).is_writable().await?);
        assert_eq!(writer::hardened(lab.instances.control(), INSTANCES[0], GROUP)?.len(), 1);

        lab.operator().run_to(&["run", GROUP, "rejoin", "-i", "member=a", ACCEPT_DATA_LOSS], "succeeded");
        lab.check_replicates_from(1).await
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn failover_returns_to_fenced_primary_without_cluster() -> Result<()> {
        let mut lab = fence_returned_primary().await?;
        lab.lose(1, Loss::Host).await?;
        contract::fail_over_as_forecast(&lab, 1)?;
        assert!(lab.database(0).is_writable().await?);
        Ok(())
    }
}

/// Loses the primary's host, fails over, and boots that host again.
async fn fence_returned_primary() -> Result<PlainLab> {
    let mut lab = PlainLab::start(AvailabilityGroupClusterType::None).await?;
    lab.check_replicates_from(0).await?;
    lab.operator().wait_for_assessment("b", "ready", "");
    lab.lose(0, Loss::Host).await?;
    lab.operator().run_to(&["failover", GROUP, ACCEPT_DATA_LOSS, "--override", "lease=it is off"], "succeeded");

    lab.restart(0, Loss::Host).await?;
    poll_until(WAIT_TIMEOUT, "the fence", || {
        let world = lab.instances.control().world()?;
        ensure!(world.replica(INSTANCES[0], "Orders").is_some_and(|replica| replica.taken_offline));
        Ok(())
    })?;
    Ok(lab)
}

/// The contract's other cases run on Genesys Framework.
async fn check_failover_and_move(cluster_type: AvailabilityGroupClusterType, loss: Loss) {
    let mut lab = PlainLab::start(cluster_type).await.expect("a lab");
    contract::check(&mut lab, Case::Failover(loss)).await.expect("the contract holds");
}

pub struct PlainLab {
    // Dropped first: the agents must exit before their machines do.
    pub cluster: TestBatonCluster,
    fleet: SimulatedMachineFleet,
    pub instances: SqlServerInstances,
    group_file: LabGroupFile,
    commits: i64,
    pub directory: TempDir,
}

impl PlainLab {
    /// The second replica is asynchronous, so that a switchover has to change a setting.
    pub async fn start(cluster_type: AvailabilityGroupClusterType) -> Result<Self> {
        baton_platform::tls::install_crypto_provider();
        let (directory, network) = (tempfile::tempdir()?, LoopbackAddressRange::claim_any()?);
        let (range, addresses) = (network.address(1).octets(), [1, 2].map(|host| network.at(host, sqlserver::PORT)));
        let helper = horizon::find_lab_binary().expect("cargo builds baton-lab before this test");
        let mut fleet = SimulatedMachineFleet::build(&directory.path().join("world"), network, helper)?;
        let instances =
            SqlServerInstances::create(&directory.path().join("sqlserver"), &servers(addresses, cluster_type))?;
        shorten_session_timeout(instances.control());

        let home = directory.path().join("baton");
        let mut cluster =
            TestBatonCluster::start(fleet.registry(), &home, [range[1], range[2]], BatonBinaries::locate()?)?;
        let policy = TestAgentPolicy {
            databases: addresses.iter().flat_map(|at| ["master", GROUP].map(|name| format!("{at}/{name}"))).collect(),
            secrets: BTreeMap::from([("sql".to_owned(), PASSWORD.to_owned())]),
            ..TestAgentPolicy::default()
        };
        for (number, (host, instance)) in (1..).zip(HOSTS.into_iter().zip(INSTANCES)) {
            fleet.add(host, number, &[instances.service(instance)])?;
            fleet.service(host, SERVICE, "start").await?;
            cluster.add_agent(fleet.registry(), host, &fleet.agent_config(host, &policy)?)?;
        }
        cluster.wait_for_agents(&HOSTS, WAIT_TIMEOUT)?;

        let group_file = LabGroupFile::new(directory.path().join("files/group.yaml"));
        group_file.write(&group_text(addresses, &directory))?;
        group_file.apply(&cluster, "a test")?;
        let lab = Self { cluster, fleet, instances, group_file, commits: 0, directory };
        writer::prepare(&lab.database(0)).await?;
        Ok(lab)
    }

    pub fn operator(&self) -> GroupCliRunner<'_> {
        GroupCliRunner { cluster: &self.cluster, group: GROUP }
    }

    pub fn secondary(&self) -> SecondaryDatabaseFaultInjector<'_> {
        let (control, [primary, instance]) = (self.instances.control(), INSTANCES);
        SecondaryDatabaseFaultInjector {
            fleet: &self.fleet,
            control,
            machine: HOSTS[1],
            instance,
            primary,
            database: GROUP,
        }
    }

    pub fn database(&self, member: usize) -> SqlServerEndpoint {
        SqlServerEndpoint {
            address: sqlserver::at(self.fleet.machine(HOSTS[member])),
            database: GROUP.to_owned(),
            user: "sa".to_owned(),
            password: PASSWORD.to_owned(),
        }
    }
}

fn servers(addresses: [SocketAddr; 2], cluster: AvailabilityGroupClusterType) -> SqlServerSimulationBuilder {
    SqlServerSimulationBuilder::new()
        .seed(7)
        .options(SimulationTimings::quick())
        .instance(INSTANCES[0], &addresses[0].to_string(), PASSWORD)
        .instance(INSTANCES[1], &addresses[1].to_string(), PASSWORD)
        .login(&SqlLoginAccount::administrator("baton", PASSWORD))
        .group(AvailabilityGroupSpec {
            name: "Orders".to_owned(),
            cluster,
            databases: vec![GROUP.to_owned()],
            replicas: vec![
                AvailabilityReplicaSpec::synchronous(INSTANCES[0]),
                AvailabilityReplicaSpec::asynchronous(INSTANCES[1]),
            ],
            listener: None,
            required_synchronized: 0,
        })
}

fn group_text([first, second]: [SocketAddr; 2], share: &TempDir) -> String {
    format!(
        "group: {GROUP}
use: sqlserver@1
primary: a
members:
  a: {{ site: east, hosts: {{ database: sql1 }} }}
  b: {{ site: west, hosts: {{ database: sql2 }} }}
hosts:
  sql1: {{ address: {}, vars: {{ instance: SQL1 }} }}
  sql2: {{ address: {}, vars: {{ instance: SQL2 }} }}
vars: {{ ag: Orders, databases: [{GROUP}], share: {}/, port: {} }}
connections: {{ sql1: {{ tls: trust }}, sql2: {{ tls: trust }} }}
samples: {{ ag: {{ every: 1s }} }}
",
        first.ip(),
        second.ip(),
        share.path().display(),
        first.port(),
    )
}

impl ProductLab for PlainLab {
    fn cluster(&self) -> &TestBatonCluster {
        &self.cluster
    }

    fn group(&self) -> &'static str {
        GROUP
    }

    fn apply_overrides(&self, overrides: &str) -> Result<()> {
        self.group_file.apply_overrides(&self.cluster, overrides)
    }

    async fn settings(&self) -> Result<String> {
        read_settings(self.instances.control(), INSTANCES[0])
    }

    async fn lose(&mut self, member: usize, loss: Loss) -> Result<()> {
        if loss == Loss::Server {
            return self.fleet.kill(HOSTS[member], SERVICE).map(drop);
        }
        self.fleet.crash(HOSTS[member])?;
        self.cluster.kill_agent(HOSTS[member]);
        Ok(())
    }

    async fn restart(&mut self, member: usize, loss: Loss) -> Result<()> {
        if loss == Loss::Host {
            self.cluster.start_agent(self.fleet.registry(), HOSTS[member])?;
            self.cluster.wait_for_agents(&[HOSTS[member]], WAIT_TIMEOUT)?;
        }
        self.fleet.service(HOSTS[member], SERVICE, "start").await?;
        // The service accepts connections before its replica has determined its role.
        poll_until(WAIT_TIMEOUT, "the start of the replica", || {
            let world = self.instances.control().world()?;
            let until = world.replica(INSTANCES[member], "Orders").and_then(|replica| replica.starting_until);
            ensure!(until.is_none_or(|until| until <= world.clock), "it is starting");
            Ok(())
        })
    }

    async fn check_replicates_from(&mut self, primary: usize) -> Result<()> {
        let endpoints = [primary, 1 - primary].map(|member| self.database(member));
        check_commit(self.instances.control(), endpoints, INSTANCES, &mut self.commits).await
    }
}
