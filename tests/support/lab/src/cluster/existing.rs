//! Opens a cluster that already exists on disk, for example from an older version. Writes none of its files.

use std::path::Path;

use anyhow::Result;
use baton_platform::ca::CertificateAuthority;

use super::{BatonBinaries, BatonClusterProcess, TestBatonCluster, TestClusterNetwork};

impl TestBatonCluster {
    /// Opens the coordinators `c1` to `c3` and the agents of `hosts` in `directory`, without starting them.
    pub fn open_existing(
        network: TestClusterNetwork,
        directory: &Path,
        hosts: &[&str],
        binaries: BatonBinaries,
    ) -> Result<Self> {
        let node = |name: &str, program: &Path, configuration: &str, machine: Option<String>| BatonClusterProcess {
            name: name.to_owned(),
            program: program.to_owned(),
            config: directory.join(name).join(configuration),
            log: directory.join(name).join("log"),
            machine,
            daemon: None,
        };
        let coordinators = ["c1", "c2", "c3"].map(|name| node(name, &binaries.coordinator, "coordinator.toml", None));
        let agent = |host: &&str| {
            let machine = Some((*host).to_owned());
            ((*host).to_owned(), node(host, &binaries.agent, "agent.toml", machine))
        };
        Ok(Self {
            authority: CertificateAuthority::open(&directory.join("ca"))?,
            directory: directory.to_owned(),
            network,
            coordinators: coordinators.into(),
            agents: hosts.iter().map(agent).collect(),
            agent_path: Vec::new(),
            binaries,
        })
    }
}
