//! Short tests of unhealthy standbys, hung primaries and rollbacks, and their shared cluster fixture.

use std::{fs, os::unix::fs::PermissionsExt as _, time::Duration};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    cluster::BatonBinaries,
    packages,
    postgresql::{NAME, PRODUCT_VERSION, PostgresServer, PostgresServersWithBaton, PostgresTestServers},
    story::command,
};
use baton_test_kit::poll::poll_until;
use serde_json::Value;
use tokio::{runtime::Runtime, task::JoinHandle};

mod copied_runbooks;
mod downtime;
mod failover;
mod pgbouncer;
mod rollback;
mod stray_copies;
mod unfit_standby;

mod long {
    mod topology;
    mod warnings;
}

const TIMEOUT: Duration = Duration::from_secs(90);
const ACCEPT_DATA_LOSS: &str = "--accept-data-loss=orders";
const REPORT_QUERY: &str = "SELECT pg_sleep(3600) AS long_report FROM orders";

/// PostgreSQL servers with Baton and a table `orders`. Server 0 is member `a1` on host `pg1`, and is primary at first.
struct PostgresTestCluster {
    lab: PostgresServersWithBaton,
    runtime: Runtime,
    directory: tempfile::TempDir,
}

/// The exit code of `baton`, and all of its output.
#[derive(Debug)]
struct BatonCommandOutput {
    code: Option<i32>,
    text: String,
}

impl BatonCommandOutput {
    fn expect(self, code: i32, expected: &[&str]) -> Result<()> {
        let matches = self.code == Some(code) && expected.iter().all(|word| self.text.contains(word));
        ensure!(matches, "expected exit code {code} and {expected:?}, got {:?}:\n{}", self.code, self.text);
        Ok(())
    }
}

fn member(server: usize) -> String {
    format!("a{}", server + 1)
}

/// Runs a test on a new cluster, and prints the cluster's state if it fails.
fn with_cluster(standbys: u8, test: impl FnOnce(&mut PostgresTestCluster) -> Result<()>) {
    run_on_cluster(PRODUCT_VERSION, standbys, test);
}

/// Like [`with_cluster`], for what only a stored group of `postgresql@1` has: a stored proof, the runbook `force`, and automatic failover
/// without repairs.
fn with_version_1_cluster(standbys: u8, test: impl FnOnce(&mut PostgresTestCluster) -> Result<()>) {
    run_on_cluster(1, standbys, test);
}

fn run_on_cluster(product_version: u32, standbys: u8, test: impl FnOnce(&mut PostgresTestCluster) -> Result<()>) {
    if !rustix::process::geteuid().is_root() {
        assert!(std::env::var_os("CI").is_none(), "starting PostgreSQL as the user postgres needs root");
        eprintln!("NOT TRIED: starting PostgreSQL as the user postgres needs root");
        return;
    }
    let mut cluster = PostgresTestCluster::start(product_version, standbys).unwrap_or_else(|error| panic!("{error:#}"));
    if let Err(error) = test(&mut cluster) {
        eprintln!("{}", cluster.lab.world.log_tails());
        let run = cluster.newest_run().ok().flatten().unwrap_or_default();
        for args in [["status", NAME], ["show", &run]] {
            eprintln!("{}", cluster.baton(&args).map(|result| result.text).unwrap_or_default());
        }
        panic!("{error:#}");
    }
}

impl PostgresTestCluster {
    fn start(product_version: u32, standbys: u8) -> Result<Self> {
        baton_platform::tls::install_crypto_provider();
        let runtime = Runtime::new()?;
        // The postgres user needs access to the directory.
        let open = fs::Permissions::from_mode(0o755);
        let directory = tempfile::Builder::new().prefix("baton-pg-").permissions(open).tempdir()?;
        let mut world = runtime.block_on(async {
            let programs = packages::ensure(&packages::POSTGRESQL, |line| println!("{line}")).await?;
            PostgresTestServers::build_with_standbys(directory.path(), &programs, standbys).await
        })?;
        world.product_version = product_version;
        let lab = PostgresServersWithBaton::take_over(world, directory.path(), BatonBinaries::locate()?, |_| {})?;
        let cluster = Self { lab, runtime, directory };
        cluster.apply("observe")?;
        cluster.sql(0, "CREATE TABLE orders (id serial); INSERT INTO orders DEFAULT VALUES")?;
        for server in 0..=usize::from(standbys) {
            // Let a standby query block WAL replay indefinitely, so that a recovery conflict lasts until the test ends
            // it.
            cluster.set(server, "max_standby_streaming_delay", "-1")?;
        }
        cluster.wait_for_replay(0, standbys.into())?;
        Ok(cluster)
    }

    /// Writes the lab's group file, with a lower limit for replication lag and a shorter grace period.
    fn write_group(&self, mode: &str) -> Result<()> {
        self.lab.write_group(mode)?;
        self.lab.group_file.merge(
            "
            samples: { replication: { every: 1s, max_lag: 3s } }
            automatic: { grace: 2500ms }",
        )
    }

    fn apply(&self, mode: &str) -> Result<()> {
        self.write_group(mode)?;
        self.lab.group_file.apply(&self.lab.cluster, "test")
    }

    fn server(&self, server: usize) -> &PostgresServer {
        &self.lab.world.servers[server]
    }

    fn sql(&self, server: usize, sql: &str) -> Result<()> {
        let limited = async { tokio::time::timeout(TIMEOUT, self.server(server).run(sql)).await };
        self.runtime.block_on(limited).with_context(|| format!("{sql} hangs"))?
    }

    /// The value of an SQL expression, as text.
    fn query(&self, server: usize, expression: &str) -> Result<String> {
        self.runtime.block_on(async {
            let client = self.server(server).client().await?;
            Ok(client.query_one(&format!("SELECT ({expression})::text"), &[]).await?.try_get(0)?)
        })
    }

    fn wait_for_sql(&self, server: usize, condition: &str) -> Result<()> {
        poll_until(TIMEOUT, condition, || {
            ensure!(self.query(server, condition)? == "true");
            Ok(())
        })
    }

    fn set(&self, server: usize, setting: &str, value: &str) -> Result<()> {
        self.sql(server, &format!("ALTER SYSTEM SET {setting} = '{value}'"))?;
        self.sql(server, "SELECT pg_reload_conf()")?;
        self.wait_for_sql(server, &format!("current_setting('{setting}') = '{value}'"))
    }

    /// Commits a row, which fails unless the server is a running primary.
    fn insert(&self, server: usize) -> Result<()> {
        self.sql(server, "INSERT INTO orders DEFAULT VALUES")
    }

    fn count_rows(&self, server: usize) -> Result<String> {
        self.query(server, "SELECT count(*) FROM orders")
    }

    fn wait_for_replay(&self, primary: usize, standbys: i64) -> Result<()> {
        self.runtime.block_on(self.server(primary).wait_for_standbys(standbys))
    }

    /// Blocks WAL replay on the standby with a long query. The returned task ends when that query does.
    fn block_replay(&self, primary: usize, standby: usize) -> Result<JoinHandle<Result<()>>> {
        let server = self.server(standby).clone();
        let report = self.runtime.spawn(async move { server.run(REPORT_QUERY).await });
        self.wait_for_sql(standby, "EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep')")?;
        self.sql(primary, "ALTER TABLE orders ALTER id SET NOT NULL; INSERT INTO orders DEFAULT VALUES")?;
        self.wait_for_sql(standby, "EXISTS (SELECT FROM pg_locks WHERE NOT granted)")?;
        Ok(report)
    }

    fn baton(&self, args: &[&str]) -> Result<BatonCommandOutput> {
        let output = self.lab.cluster.baton(args)?;
        let text = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).concat();
        // Join the output lines, because `baton` wraps long messages.
        let text = text.lines().map(str::trim).collect::<Vec<_>>().join(" ");
        Ok(BatonCommandOutput { code: output.status.code(), text })
    }

    /// Starts a runbook, and follows the run until it ends or halts.
    fn run(&self, runbook: &str, arguments: &[&str]) -> Result<BatonCommandOutput> {
        self.baton(&[&["run", NAME, runbook, "--yes", "--reason", "test"], arguments].concat())
    }

    fn rejoin(&self, server: usize, arguments: &[&str]) -> Result<()> {
        let input = format!("member={}", member(server));
        self.run("rejoin", &[&["-i", &input], arguments].concat())?.expect(0, &[])
    }

    fn newest_run(&self) -> Result<Option<String>> {
        command::newest_run(&self.lab.cluster, NAME)
    }

    /// Waits until `check` accepts the group's status.
    fn wait_for_status(&self, description: &str, check: impl Fn(&Value) -> bool) -> Result<()> {
        poll_until(TIMEOUT, description, || {
            let group = command::group(&self.lab.cluster, NAME)?;
            ensure!(check(&group), "members: {}", group["members"]);
            Ok(())
        })
    }

    /// Waits until `check` accepts the replication status of a member.
    fn wait_for_member(&self, server: usize, description: &str, check: impl Fn(&Value) -> bool) -> Result<()> {
        self.wait_for_status(description, |group| {
            let mut members = group["members"].as_array().into_iter().flatten();
            members.any(|view| view["name"] == member(server) && check(&view["replication"]))
        })
    }

    fn wait_until_ready(&self, standby: usize) -> Result<()> {
        self.wait_for_member(standby, "ready standby", |replication| replication["assessment"] == "ready")
    }

    fn wait_until_primary(&self, server: usize) -> Result<()> {
        self.wait_for_status("new primary", |group| group["primary"] == member(server) && group["open_run"].is_null())
    }

    /// Waits until the alert `orders/KEY` is open if `is_open` is true, or closed otherwise.
    fn wait_for_alert(&self, key: &str, is_open: bool) -> Result<()> {
        let key = format!("\"{NAME}/{key}\"");
        poll_until(TIMEOUT, &format!("alert {key} with open = {is_open}"), || {
            let status = self.lab.cluster.baton(&["status", NAME, "-o", "json"])?;
            let alerts = serde_json::from_slice::<Value>(&status.stdout)?["matters"].to_string();
            ensure!(alerts.contains(&key) == is_open, "alerts: {alerts}");
            Ok(())
        })
    }

    /// Waits until the run after `previous` has ended or halted, and returns it.
    fn wait_for_run_after(&self, previous: Option<&str>) -> Result<Value> {
        poll_until(TIMEOUT, "end of the run", || {
            let run = self.newest_run()?.filter(|run| Some(run.as_str()) != previous).context("no run has started")?;
            let view = self.lab.cluster.json(&["show", &run])?;
            let is_halted = view["phase"].as_str().is_some_and(|phase| phase.ends_with("halted"));
            ensure!(view["over"] == true || is_halted, "{run} is {}", view["phase"]);
            Ok(view)
        })
    }
}
