//! Three Raft log nodes, each in its own process.

use std::{
    net::SocketAddr,
    path::PathBuf,
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Result, bail};
use baton_lab::processes::TestChildProcess;
use baton_platform::address::HostPort;

use crate::{environment::BenchmarkEnvironment, kv::KvCluster};

const PORT: u16 = 7401;
const FIRST_HOST: u8 = 101;

/// A running three-node cluster. The nodes are killed when it is dropped.
pub struct RaftNodeCluster {
    addresses: Vec<SocketAddr>,
    identities: Vec<PathBuf>,
    daemons: Vec<Option<TestChildProcess>>,
}

impl RaftNodeCluster {
    pub fn start(environment: &BenchmarkEnvironment) -> Result<Self> {
        let addresses: Vec<SocketAddr> = (0..3).map(|number| environment.address(FIRST_HOST + number, PORT)).collect();
        let identities = addresses
            .iter()
            .enumerate()
            .map(|(number, address)| environment.server_identity(&format!("c{}", number + 1), *address))
            .collect::<Result<_>>()?;
        let mut nodes = Self { addresses, identities, daemons: vec![None, None, None] };
        for number in 0..3 {
            nodes.start_one(environment, number)?;
        }
        Ok(nodes)
    }

    pub fn start_one(&mut self, environment: &BenchmarkEnvironment, number: usize) -> Result<()> {
        let name = format!("c{}", number + 1);
        let members: Vec<String> = self.addresses.iter().map(ToString::to_string).collect();
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("node").arg("--id").arg((number + 1).to_string());
        command.arg("--identity").arg(&self.identities[number]);
        command.arg("--data").arg(environment.path().join(&name));
        command.arg("--members").arg(members.join(","));
        if number == 0 {
            command.arg("--bootstrap");
        }
        let log = environment.path().join(format!("{name}.log"));
        self.daemons[number] = Some(TestChildProcess::start(&environment.registry, &name, None, command, &log)?);
        Ok(())
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, number: usize) {
        if let Some(mut daemon) = self.daemons[number].take() {
            daemon.kill();
        }
    }

    pub fn service(&self, environment: &BenchmarkEnvironment) -> Result<KvCluster> {
        Ok(KvCluster::new(
            "baton-log",
            environment.connector()?,
            self.addresses.iter().copied().map(HostPort::from).collect(),
        ))
    }

    /// Waits until every node has caught up with the leader.
    pub async fn wait_until_caught_up(&self, service: &KvCluster, timeout: Duration) -> Result<()> {
        let begun = Instant::now();
        loop {
            let leader = service.leader(timeout).await?;
            let leader_index = service.status(leader).await?.raft_index;
            let mut caught_up = true;
            for number in 0..3 {
                let status = service.status(number).await;
                caught_up &=
                    status.is_ok_and(|status| status.raft_index >= leader_index && status.leader == leader as u64 + 1);
            }
            if caught_up {
                return Ok(());
            }
            if begun.elapsed() > timeout {
                bail!("the followers did not catch up with the leader within {timeout:?}");
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}
