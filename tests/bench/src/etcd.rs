//! A three-node etcd cluster with mutual TLS and default settings, if etcd is installed.

use std::{net::SocketAddr, path::Path, process::Command};

use anyhow::{Context as _, Result};
use baton_lab::processes::TestChildProcess;
use baton_platform::address::HostPort;

use crate::{environment::BenchmarkEnvironment, kv::KvCluster};

const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
const FIRST_HOST: u8 = 111;

/// A running etcd cluster. The servers are killed when it is dropped.
pub struct EtcdCluster {
    addresses: Vec<SocketAddr>,
    _daemons: Vec<TestChildProcess>,
}

/// Returns etcd's version line, such as `etcd Version: 3.4.23`.
pub fn version(program: &Path) -> Result<String> {
    let output = Command::new(program).arg("--version").output().context("run etcd --version")?;
    Ok(String::from_utf8_lossy(&output.stdout).lines().next().unwrap_or_default().to_owned())
}

impl EtcdCluster {
    pub fn start(environment: &BenchmarkEnvironment, program: &Path) -> Result<Self> {
        let addresses: Vec<SocketAddr> =
            (0..3).map(|number| environment.address(FIRST_HOST + number, CLIENT_PORT)).collect();
        let url = |address: &SocketAddr, port: u16| format!("https://{}:{port}", address.ip());
        let cluster: Vec<String> = addresses
            .iter()
            .enumerate()
            .map(|(number, address)| format!("e{}={}", number + 1, url(address, PEER_PORT)))
            .collect();
        let mut daemons = Vec::new();
        for (number, address) in addresses.iter().enumerate() {
            let name = format!("e{}", number + 1);
            let identity = environment.server_identity(&name, *address)?;
            let file = |file: &str| identity.join(file).display().to_string();
            let mut command = Command::new(program);
            for (option, value) in [
                ("--name", name.clone()),
                ("--data-dir", environment.path().join(&name).display().to_string()),
                ("--listen-client-urls", url(address, CLIENT_PORT)),
                ("--advertise-client-urls", url(address, CLIENT_PORT)),
                ("--listen-peer-urls", url(address, PEER_PORT)),
                ("--initial-advertise-peer-urls", url(address, PEER_PORT)),
                ("--initial-cluster", cluster.join(",")),
                ("--initial-cluster-state", "new".to_owned()),
                ("--cert-file", file("cert.pem")),
                ("--key-file", file("key.pem")),
                ("--trusted-ca-file", file("ca.pem")),
                ("--peer-cert-file", file("cert.pem")),
                ("--peer-key-file", file("key.pem")),
                ("--peer-trusted-ca-file", file("ca.pem")),
                ("--logger", "zap".to_owned()),
            ] {
                command.arg(option).arg(value);
            }
            command.args(["--client-cert-auth", "--peer-client-cert-auth"]);
            let log = environment.path().join(format!("{name}.log"));
            daemons.push(TestChildProcess::start(&environment.registry, &name, None, command, &log)?);
        }
        Ok(Self { addresses, _daemons: daemons })
    }

    pub fn service(&self, environment: &BenchmarkEnvironment) -> Result<KvCluster> {
        Ok(KvCluster::new(
            "etcd",
            environment.connector()?,
            self.addresses.iter().copied().map(HostPort::from).collect(),
        ))
    }
}
