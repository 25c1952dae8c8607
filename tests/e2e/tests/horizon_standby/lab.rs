//! The Horizon DaaS test environment, with the commands and queries that these tests share.

use std::{fs, os::unix::fs::PermissionsExt as _, time::Duration};

use anyhow::ensure;
use baton_lab::{
    cluster::BatonBinaries,
    horizon::{self, ApplianceDatabase, HorizonAppliance, appliance::ApplianceService, power::ApplianceBootOptions},
    installation::{HorizonEnvironmentSize, HorizonInstallation},
    packages,
    story::{RunOutputVerbosity, ScenarioReporter, command},
};
use baton_test_kit::poll::poll_until;
use serde_json::Value;

pub const PROVIDER: &str = "desktone-provider";
pub const TENANT: &str = "desktone-org1001";
/// Timeout for any wait, long enough for a loaded machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
/// The exit code of a refused run.
const EXIT_REFUSED: i32 = 5;

pub struct HorizonTestEnvironment {
    pub installation: HorizonInstallation,
    _directory: tempfile::TempDir,
}

impl HorizonTestEnvironment {
    pub async fn build(tenant: bool) -> Self {
        let open = fs::Permissions::from_mode(0o755);
        let directory = tempfile::Builder::new().prefix("baton-system-").permissions(open).tempdir().expect("a folder");
        let programs = packages::ensure(&packages::HORIZON, |line| eprintln!("{line}")).await.expect("packages");
        let helper = horizon::find_lab_binary().expect("cargo builds baton-lab before this test");
        let binaries = BatonBinaries::locate().expect("the programs");
        let size = HorizonEnvironmentSize { tenant, thousands: 1 };
        let built = HorizonInstallation::build(directory.path(), programs, helper, binaries, size, |_| {}).await;
        Self { installation: built.expect("a lab"), _directory: directory }
    }

    pub fn appliance(&self, name: &str) -> HorizonAppliance {
        let mut appliances = self.installation.world.appliances().iter();
        appliances.find(|appliance| appliance.name == name).expect("an appliance of this lab").clone()
    }

    /// Runs SQL statements in the `fdb` database of the named Horizon server (appliance).
    pub async fn sql(&self, appliance: &str, statements: &str) {
        let endpoint = self.installation.world.superuser(&self.appliance(appliance), ApplianceDatabase::Fdb);
        endpoint.run("the test's statements", statements).await.expect("the SQL statements succeed");
    }

    /// Opens a connection to the `fdb` database of the named Horizon server (appliance).
    pub async fn connect(&self, appliance: &str) -> tokio_postgres::Client {
        let endpoint = self.installation.world.superuser(&self.appliance(appliance), ApplianceDatabase::Fdb);
        endpoint.connect().await.expect("a session")
    }

    pub async fn count(&self, appliance: &str, rows: &str) -> i64 {
        let row = self.connect(appliance).await.query_one(&format!("select count(*) from {rows}"), &[]).await;
        row.expect("a count").get(0)
    }

    pub fn crash(&mut self, name: &str) {
        self.installation.world.crash(&self.appliance(name), &[]).expect("a power cut");
        self.installation.cluster.kill_agent(name);
    }

    pub async fn boot(&mut self, name: &str) {
        let appliance = self.appliance(name);
        let HorizonInstallation { world, cluster, .. } = &mut self.installation;
        world.boot(&appliance, ApplianceBootOptions::EVERYTHING).await.expect("the appliance boots");
        cluster.start_agent(world.registry(), name).expect("its agent starts");
        cluster.wait_for_agents(&[name], WAIT_TIMEOUT).expect("its agent connects");
    }

    /// Runs a runbook to success, confirming each `confirm` step. Returns the run ID.
    pub fn run(&self, arguments: &[&str]) -> String {
        let arguments = [arguments, &["--reason", "test"]].concat();
        let ran = command::run(
            &self.installation.cluster,
            &mut ScenarioReporter::new("horizon-daas"),
            RunOutputVerbosity::Quiet,
            &arguments,
        );
        ran.unwrap_or_else(|error| panic!("{arguments:?}: {error:#}"))
    }

    /// The exit code and all output of a command.
    pub fn baton(&self, arguments: &[&str]) -> (Option<i32>, String) {
        let output = self.installation.cluster.baton(arguments).expect("baton starts");
        (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    }

    /// Starts a run and follows it until it ends or halts.
    pub fn attempt(&self, arguments: &[&str]) -> (Option<i32>, String) {
        self.baton(&[arguments, &["--yes", "--reason", "test"]].concat())
    }

    /// Asserts that a run is refused and stops no service. Returns the output.
    #[track_caller]
    pub fn assert_refused(&self, arguments: &[&str]) -> String {
        let stops = self.service_stops();
        let (code, output) = self.attempt(arguments);
        assert_eq!((code, self.service_stops()), (Some(EXIT_REFUSED), stops), "{arguments:?}: {output}");
        output
    }

    /// Returns how many times a Horizon service was stopped, as recorded by the service scripts on all Horizon servers.
    pub fn service_stops(&self) -> usize {
        let world = &self.installation.world;
        let effects = world.appliances().iter().flat_map(|appliance| world.effects(appliance).expect("its journal"));
        effects.filter(|effect| effect.verb == "stop" && ApplianceService::named(&effect.subject).is_some()).count()
    }

    pub async fn assert_serves(&self, name: &str) {
        let appliance = self.appliance(name);
        for service in ApplianceService::ALL {
            let page = self
                .installation
                .world
                .wait_until_ready(&appliance, service, WAIT_TIMEOUT)
                .await
                .expect("the service answers");
            assert!(page.contains(&appliance.server().to_string()), "{}: {page}", service.name());
        }
    }

    pub fn newest_run(&self, group: &str) -> Value {
        let cluster = &self.installation.cluster;
        let id = command::newest_run(cluster, group).expect("the runs").expect("a run");
        cluster.json(&["show", &id]).expect("the run")
    }

    #[track_caller]
    pub fn abort_halted_run(&self, group: &str) {
        let run = self.newest_run(group);
        assert_eq!(run["phase"], "halted", "{run}");
        let (_, output) = self.baton(&["abort", run["id"].as_str().expect("a name"), "--reason", "test"]);
        let ended = poll_until(WAIT_TIMEOUT, "end of the aborted run", || {
            ensure!(self.newest_run(group)["over"] == true, "{output}");
            Ok(())
        });
        ended.expect("the aborted run ends");
    }

    /// Waits until `baton status` shows the standby's replication in the state `assessment`, such as `ready`. The
    /// replication status must also contain `text`.
    #[track_caller]
    pub fn wait_for_standby(&self, group: &str, member: &str, assessment: &str, text: &str) {
        let assessed = poll_until(WAIT_TIMEOUT, &format!("assessment {assessment} with {text:?}"), || {
            let view = command::group(&self.installation.cluster, group)?;
            let found = view["members"].as_array().into_iter().flatten().find(|view| view["name"] == member);
            let replication = found.map_or(&Value::Null, |view| &view["replication"]);
            ensure!(replication["assessment"] == assessment && replication.to_string().contains(text), "{replication}");
            Ok(())
        });
        assessed.expect("status shows the assessment");
    }

    /// Waits for the alert `GROUP/KEY`, and returns its text.
    #[track_caller]
    pub fn wait_for_alert(&self, group: &str, key: &str) -> String {
        let key = format!("{group}/{key}");
        let raised = poll_until(WAIT_TIMEOUT, &format!("alert {key}"), || {
            let alerts = self.alerts(group)?;
            let alert = alerts.iter().find(|alert| alert["key"] == key.as_str());
            alert.map(|alert| alert["says"].to_string()).ok_or_else(|| anyhow::anyhow!("{alerts:?}"))
        });
        raised.expect("status shows the alert")
    }

    #[track_caller]
    pub fn wait_for_no_alerts(&self, group: &str) {
        let resolved = poll_until(WAIT_TIMEOUT, "status without alerts", || {
            let alerts = self.alerts(group)?;
            ensure!(alerts.is_empty(), "{alerts:?}");
            Ok(())
        });
        resolved.expect("all alerts resolve");
    }

    fn alerts(&self, group: &str) -> anyhow::Result<Vec<Value>> {
        let status = self.installation.cluster.json(&["status", group])?;
        Ok(status["matters"].as_array().cloned().unwrap_or_default())
    }
}
