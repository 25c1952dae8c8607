//! A Baton installation made of the real binaries, and an operator client that starts runs in it.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    path::Path,
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use baton_lab::{
    cluster::{self, BatonBinaries, TestBatonCluster},
    horizon,
};
use baton_platform::{address::HostPort, identity::OperatorRole};
use baton_proto::v1::{GetRequest, PlanRequest, StartRequest, operator_client::OperatorClient};
use serde_json::Value;
use tonic::transport::Channel;

use crate::environment::{self, BenchmarkEnvironment};

const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// A Baton cluster of three running coordinators, for benchmarks. Dropping it kills the processes.
pub struct BenchInstallation {
    pub cluster: TestBatonCluster,
    pub addresses: Vec<HostPort>,
    pub environment: BenchmarkEnvironment,
}

impl BenchInstallation {
    pub fn start(directory: &Path, binaries: BatonBinaries) -> Result<Self> {
        let bench_environment = BenchmarkEnvironment::create(directory)?;
        let baton_directory = bench_environment.path().join("baton");
        let mut layout = cluster::TestClusterNetwork::loopback(bench_environment.range());
        layout.timing_config += "\n[http]\nlisten = \"127.0.0.1:0\"\nmetrics = true\n";
        let cluster = TestBatonCluster::start_on(layout, &bench_environment.registry, &baton_directory, binaries)?;
        let environment = cluster.environment();
        let listed = environment.iter().find(|(variable, _)| variable == "BATON_COORDINATORS");
        let listed =
            listed.map(|(_, value)| value.as_str()).context("the lab environment does not set BATON_COORDINATORS")?;
        let addresses = listed
            .split(',')
            .map(|address| address.parse::<HostPort>().map_err(|error| anyhow::anyhow!("{error}")))
            .collect::<Result<_>>()?;
        Ok(Self { cluster, addresses, environment: bench_environment })
    }

    /// The PID of coordinator `number`, counted from 0.
    pub fn coordinator_pid(&self, number: usize) -> Result<i32> {
        let configuration = format!("/c{}/coordinator.toml", number + 1);
        let members = self.environment.registry.members()?;
        let found =
            members.iter().find(|process| process.command.iter().any(|argument| argument.ends_with(&configuration)));
        found.map(|process| process.id.pid).with_context(|| format!("coordinator {number} is not running"))
    }

    /// Fetches the Prometheus metrics of coordinator `number`.
    pub fn metrics(&self, number: usize) -> Result<String> {
        let log = std::fs::read_to_string(self.cluster.coordinator_log(number))?;
        let (_, address) = log
            .rsplit_once("serving HTTP health checks and metrics address=")
            .context("no HTTP listener in the log")?;
        let mut stream = TcpStream::connect(address.lines().next().unwrap_or_default())?;
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    }

    pub fn agent_pid(&self, host: &str) -> Result<i32> {
        let configuration = format!("/{host}/agent.toml");
        let members = self.environment.registry.members()?;
        let found =
            members.iter().find(|process| process.command.iter().any(|argument| argument.ends_with(&configuration)));
        found.map(|process| process.id.pid).with_context(|| format!("the agent on {host} is not running"))
    }

    /// Writes a group file and its single runbook, and applies them.
    pub fn define(&self, group: &str, text: &str, runbook: &str) -> Result<()> {
        let file = self.environment.path().join(format!("{group}.yaml"));
        std::fs::write(&file, text)?;
        std::fs::write(self.environment.path().join("work.yaml"), runbook)?;
        let output = self.cluster.baton(&["apply", &file.display().to_string()])?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        ensure!(output.status.success(), "baton apply: {}{}", text(&output.stdout), text(&output.stderr));
        Ok(())
    }

    /// Returns an operator client for the current leader.
    pub fn operator(&self) -> Result<BenchmarkOperatorClient> {
        let identity = self.cluster.operator("operator", OperatorRole::Admin)?;
        let leader = self.cluster.leader()?;
        let channel = environment::connector(&identity)?.channel(&self.addresses[leader]);
        let client = OperatorClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        Ok(BenchmarkOperatorClient { client: client.max_encoding_message_size(MESSAGE_BYTES_MAX) })
    }
}

/// An operator API client that is connected to the leader of a benchmark installation.
pub struct BenchmarkOperatorClient {
    client: OperatorClient<Channel>,
}

impl BenchmarkOperatorClient {
    /// Plans a run of the runbook named `work`, and returns the request that starts the run.
    pub async fn plan(&mut self, group: &str) -> Result<StartRequest> {
        let request = PlanRequest { group: group.to_owned(), runbook: "work".to_owned(), ..PlanRequest::default() };
        let document = self.client.plan(request.clone()).await.context("plan")?.into_inner().document;
        let view: Value = serde_json::from_slice(&document).context("read the plan")?;
        let digest = view["digest"].as_str().context("the plan has no digest")?.to_owned();
        Ok(StartRequest { plan: Some(request), digest, ..StartRequest::default() })
    }

    /// Starts the run, and returns its id.
    pub async fn start(&mut self, request: StartRequest) -> Result<String> {
        Ok(self.client.start(request).await.context("start")?.into_inner().run)
    }

    /// Waits until a run has succeeded.
    pub async fn wait(&mut self, run: &str, timeout: Duration) -> Result<()> {
        let begun = std::time::Instant::now();
        loop {
            let get = GetRequest { kind: "run".to_owned(), name: run.to_owned(), allow_stale: false };
            let document = self.client.get(get).await.context("get the run")?.into_inner().json;
            let view: Value = serde_json::from_slice(&document)?;
            let phase = &view["phase"];
            match phase.as_str().or_else(|| phase["phase"].as_str()) {
                Some("succeeded") => return Ok(()),
                Some("running") if begun.elapsed() < timeout => tokio::time::sleep(Duration::from_millis(20)).await,
                _ => bail!("run {run} did not succeed: {phase}"),
            }
        }
    }
}

/// Locates the Baton binaries that `cargo bench-all` built together with the benchmark binary.
pub fn binaries() -> Result<BatonBinaries> {
    // Require the `baton-lab` binary. If the benchmark is killed, `baton-lab` stops the processes that it left running.
    ensure!(
        horizon::find_lab_binary().is_some(),
        "baton-lab was not found next to this binary: run the benchmark with \"cargo bench-all\""
    );
    BatonBinaries::locate()
}
