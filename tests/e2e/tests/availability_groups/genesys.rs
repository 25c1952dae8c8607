//! Tests for Genesys Framework with an unhealthy SQL Server secondary: forced failovers, switchbacks, and the writes
//! that a switchback discards.

use std::{fs, path::Path, time::Duration};

use anyhow::ensure;
use baton_lab::{
    cluster::BatonBinaries,
    genesys::{
        GenesysInstallation, GenesysSimulationSpeed, GenesysSite, SimulatedDns,
        installation::{ACCEPT_DATA_LOSS, NAME},
        site::{CONFIG, CONFIG_BACKUP, CONFIG_BACKUP_NAME, CONFIG_NAME, CONFIG_PORT, GROUP, MESSAGE, PROXY, SCS},
    },
    horizon,
    sqlserver::{SERVICE, SqlServerWriter, world::group::AvailabilityGroupClusterType, writer},
};
use baton_system_tests::verdict::wait_for_service;
use baton_test_kit::poll::poll_until;
use serde_json::Value;

use crate::{
    faults::{ReplicaFault, SecondaryDatabaseFaultInjector, refuse_next_failover, shorten_session_timeout},
    operator::{GroupCliRunner, WAIT_TIMEOUT},
};

const FAILOVER: [&str; 3] = ["failover", NAME, ACCEPT_DATA_LOSS];
pub const SWITCHBACK: [&str; 3] = ["run", NAME, "switchback"];
const RESEED: [&str; 3] = ["run", NAME, "reseed"];

/// Installs a simulated Genesys Framework and starts it at site 1.
pub async fn install(directory: &Path) -> GenesysInstallation {
    let helper = horizon::find_lab_binary().expect("cargo builds baton-lab before this test");
    let binaries = BatonBinaries::locate().expect("the programs");
    let lab = GenesysInstallation::build(directory, helper, binaries, GenesysSimulationSpeed::Quick, |_| {})
        .await
        .expect("an installation");
    shorten_session_timeout(lab.genesys.instances.control());
    operator(&lab).run_to(&["run", NAME, "start"], "succeeded");
    lab
}

pub fn operator(lab: &GenesysInstallation) -> GroupCliRunner<'_> {
    GroupCliRunner { cluster: &lab.cluster, group: NAME }
}

pub fn node2<'a>(lab: &'a GenesysInstallation, database: &'a str) -> SecondaryDatabaseFaultInjector<'a> {
    let (fleet, control) = (&lab.genesys.fleet, lab.genesys.instances.control());
    SecondaryDatabaseFaultInjector { fleet, control, machine: "node2", instance: "NODE2", primary: "NODE1", database }
}

pub fn assert_serving(lab: &GenesysInstallation, site: GenesysSite) {
    assert_eq!(lab.genesys.instances.control().primaries(GROUP).expect("the primaries"), [site.instance()]);
    for service in [CONFIG, SCS, MESSAGE] {
        assert!(lab.genesys.fleet.is_running(&site.conf(), service), "{service} is down at {}", site.name());
    }
}

/// Starts a switchback, and aborts it when the step whose name starts with `name` is running.
fn abort_switchback_at(lab: &GenesysInstallation, options: &[&str], name: &str) {
    let run = operator(lab).start(&[&SWITCHBACK[..], options].concat());
    let running =
        |step: &Value| step["state"] == "running" && step["name"].as_str().is_some_and(|own| own.starts_with(name));
    let view = operator(lab).follow_until(&run, running);
    assert_eq!(view["phase"], "running", "{}", baton_crashes::drive::summarize_run(&view));
    operator(lab).abort(&run);
}

/// Installs Genesys Framework with a write load on the database `logs1`, and with thresholds that make a fault visible
/// within seconds.
async fn install_with_load(directory: &Path) -> GenesysInstallation {
    let lab = install(directory).await;
    let thresholds = "
        samples: { ag: { max_lag: 4s } }
        connections: { node1: { connect_timeout: 3s }, node2: { connect_timeout: 3s } }";
    lab.group_file.apply_overrides(&lab.cluster, thresholds).expect("lower thresholds");
    lab.genesys.instances.control().set_load("logs1", 5).expect("a load");
    lab
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn forced_failover_is_refused_until_its_remedies_are_applied() {
        let directory = tempfile::tempdir().expect("a directory");
        let lab = install_with_load(directory.path()).await;
        let (operator, secondary) = (operator(&lab), node2(&lab, "logs1"));
        operator.wait_for_assessment("site2", "ready", "");
        secondary.inject(ReplicaFault::Suspect);
        operator.wait_for_assessment("site2", "not_ready", "SUSPECT");
        lab.genesys.fleet.kill("node1", SERVICE).expect("killed");

        operator.assert_refused(&FAILOVER, "SET HADR OFF");
        secondary.inject(ReplicaFault::NotJoined);

        secondary.inject(ReplicaFault::Frozen);
        operator.wait_for_assessment("site2", "unknown", "");
        operator.assert_refused(&FAILOVER, "restart it if it hangs");
        secondary.repair(ReplicaFault::Frozen).await;
        poll_until(WAIT_TIMEOUT, "plan without a refusal", || {
            let warnings = lab.cluster.json(&["plan", NAME, "failover"])?["warnings"].to_string();
            ensure!(!warnings.contains("BTN-0106"), "{warnings}");
            Ok(())
        })
        .expect("the repair takes effect");

        operator.run_to(&FAILOVER, "succeeded");
        assert_serving(&lab, GenesysSite::Two);
    }

    fn wait_for_proxy(lab: &GenesysInstallation, server: Option<&str>) {
        let expected = server.map(|machine| lab.genesys.fleet.machine(machine).at(CONFIG_PORT));
        poll_until(WAIT_TIMEOUT, "the proxy's connection", || {
            let peer = lab.genesys.peer("apps1", PROXY);
            ensure!(peer == expected, "{peer:?}");
            Ok(())
        })
        .expect("the proxy follows the pair");
    }

    fn find_alert(lab: &GenesysInstallation, key: &str) -> Value {
        operator(lab).wait_for_alert(key);
        let alerts = operator(lab).status()["matters"].take();
        let key = format!("{NAME}/{key}");
        alerts.as_array().into_iter().flatten().find(|alert| alert["key"] == key.as_str()).expect("the alert").clone()
    }

    fn wait_until_serving(lab: &GenesysInstallation) {
        poll_until(WAIT_TIMEOUT, "serving group", || {
            let verdict = operator(lab).status()["verdict"].take();
            ensure!(verdict["service"] == "serving", "{verdict}");
            Ok(())
        })
        .expect("status shows the service");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn faults_of_the_configuration_servers_are_reported_and_repaired() {
        let directory = tempfile::tempdir().expect("a directory");
        let lab = install(directory.path()).await;
        wait_until_serving(&lab);

        names_that_point_to_standby_are_reported_and_restored(&lab, directory.path()).await;
        service_is_down_only_without_both_configuration_servers(&lab);
        start_finishes_when_restarted_configuration_server_stays_backup(&lab);
    }

    fn service_is_down_only_without_both_configuration_servers(lab: &GenesysInstallation) {
        lab.genesys.fleet.kill("conf1", CONFIG).expect("killed");
        wait_for_proxy(lab, Some("conf1b"));
        wait_for_service(&lab.cluster, NAME, "degraded", "confserv has failed");
        assert_eq!(find_alert(lab, "serving/confserv")["command"], "baton plan framework start");

        lab.genesys.fleet.kill("conf1b", CONFIG_BACKUP).expect("killed");
        wait_for_proxy(lab, None);
        wait_for_service(&lab.cluster, NAME, "down", "confserv");

        operator(lab).run_to(&["run", NAME, "start"], "succeeded");
        wait_for_proxy(lab, Some("conf1"));
        wait_until_serving(lab);
    }

    fn start_finishes_when_restarted_configuration_server_stays_backup(lab: &GenesysInstallation) {
        let fleet = &lab.genesys.fleet;
        let shorter = "within: 15s, limit: 6m";
        lab.group_file.edit_product(&lab.cluster, "product.yaml", "within: 5m, limit: 6m", shorter).expect("edited");
        lab.group_file.apply(&lab.cluster, "wait less for a port").expect("applied");

        let file = fleet.machine("conf1").path(&format!("/etc/services/{CONFIG}.json"));
        let mut service: Value = serde_json::from_slice(&fs::read(&file).expect("the service")).expect("JSON");
        service["work"]["Genesys"]["backup_of"] = fleet.machine("conf1b").at(CONFIG_PORT).to_string().into();
        fs::write(&file, service.to_string()).expect("written");

        fleet.kill("conf1", CONFIG).expect("killed");
        wait_for_proxy(lab, Some("conf1b"));
        fleet.kill("conf1", SCS).expect("killed");

        operator(lab).run_to(&["run", NAME, "start"], "succeeded");
        assert_serving(lab, GenesysSite::One);
        wait_for_proxy(lab, Some("conf1b"));
        wait_until_serving(lab);

        fleet.kill("conf1b", CONFIG_BACKUP).expect("killed");
        wait_for_proxy(lab, Some("conf1"));
    }

    async fn names_that_point_to_standby_are_reported_and_restored(lab: &GenesysInstallation, directory: &Path) {
        let (fleet, dns) = (&lab.genesys.fleet, SimulatedDns::create(&directory.join("names")).expect("DNS"));

        dns.point(CONFIG_NAME, fleet.machine("conf2").address).expect("a record");
        dns.point(CONFIG_BACKUP_NAME, fleet.machine("conf2b").address).expect("a record");
        // The proxies resolve the names again when they lose their server.
        fleet.service("conf1", CONFIG, "stop").await.expect("stopped");
        fleet.service("conf1", CONFIG, "start").await.expect("started");
        wait_for_proxy(lab, None);
        for key in ["serving/names", "serving/names-backup"] {
            assert_eq!(find_alert(lab, key)["command"], "baton plan framework restore-names");
        }

        operator(lab).run_to(&["run", NAME, "restore-names"], "succeeded");
        wait_for_proxy(lab, Some("conf1"));
        wait_until_serving(lab);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn changes_to_the_availability_group_block_only_unsafe_runs() {
        let directory = tempfile::tempdir().expect("a directory");
        let lab = install(directory.path()).await;
        start_accepts_database_that_the_group_file_omits(&lab);
        required_secondary_blocks_switchback(&lab).await;
        database_removed_from_availability_group_is_not_replicated(&lab).await;
    }

    /// The run makes both nodes asynchronous, after which no commit would complete.
    async fn required_secondary_blocks_switchback(lab: &GenesysInstallation) {
        let mut session = lab.genesys.database(GenesysSite::One, "master").connect().await.expect("a session");
        for clause in [
            "MODIFY REPLICA ON N'NODE1' WITH (AVAILABILITY_MODE = SYNCHRONOUS_COMMIT)",
            "MODIFY REPLICA ON N'NODE2' WITH (AVAILABILITY_MODE = SYNCHRONOUS_COMMIT)",
            "SET (REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT = 1)",
        ] {
            session.run(&format!("ALTER AVAILABILITY GROUP [{GROUP}] {clause}")).await.expect(clause);
        }
        operator(lab).wait_for_assessment("site2", "ready", "");

        operator(lab).assert_refused(&SWITCHBACK, "Set REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT to 0");
        let remedy =
            format!("ALTER AVAILABILITY GROUP [{GROUP}] SET (REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT = 0)");
        session.run(&remedy).await.expect("the remedy works");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn switchback_after_abort_writes_new_backup_files() {
        let directory = tempfile::tempdir().expect("a directory");
        let lab = install(directory.path()).await;
        lab.genesys.instances.control().set_load("logs1", 5).expect("a load");
        node2(&lab, "logs1").inject(ReplicaFault::SendStalled);
        abort_switchback_at(&lab, &[], "Wait until node2 is Synchronized");
        node2(&lab, "logs1").repair(ReplicaFault::SendStalled).await;
        operator(&lab).run_to(&SWITCHBACK, "succeeded");
        assert_serving(&lab, GenesysSite::Two);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn forced_failover_halts_when_pacemaker_manages_availability_group() {
        let directory = tempfile::tempdir().expect("a directory");
        let lab = install(directory.path()).await;
        let set_cluster_type = |cluster: AvailabilityGroupClusterType| {
            let changed = lab.genesys.instances.control().change(|world| {
                world.groups.get_mut(GROUP).expect("the availability group").cluster = cluster;
            });
            changed.expect("the simulator's state");
        };
        lab.genesys.fleet.kill("node1", SERVICE).expect("killed");

        set_cluster_type(AvailabilityGroupClusterType::External);
        let view = operator(&lab).run_to(&FAILOVER, "halted");
        assert!(baton_crashes::drive::summarize_run(&view).contains("cluster_type != 'EXTERNAL'"), "{}", view["why"]);
        assert!(
            lab.genesys.fleet.is_running("conf1", CONFIG)
                && lab.genesys.instances.requests_containing("NODE2", "force_failover").is_empty()
        );
        operator(&lab).abort(view["id"].as_str().expect("the run's id"));

        set_cluster_type(AvailabilityGroupClusterType::None);
        operator(&lab).run_to(&FAILOVER, "succeeded");
        assert_serving(&lab, GenesysSite::Two);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn forced_failover_reports_database_missing_from_availability_group() {
        let directory = tempfile::tempdir().expect("a directory");
        let lab = install(directory.path()).await;
        node2(&lab, "logs1").inject(ReplicaFault::Suspended);
        node2(&lab, "logs2").inject(ReplicaFault::NotJoined);
        node2(&lab, "config").inject(ReplicaFault::Disconnected);
        lab.genesys.fleet.kill("node1", SERVICE).expect("killed");

        let view = operator(&lab).run_to(&FAILOVER, "succeeded");
        assert!(view["steps"].to_string().contains("not joined, and so unavailable: logs2"), "{view}");
        assert!(
            view["accepted_loss"].to_string().contains("has not joined the availability group on the target"),
            "{view}"
        );
        assert_serving(&lab, GenesysSite::Two);
        poll_until(WAIT_TIMEOUT, "warning about logs2", || {
            let members = operator(&lab).status()["members"].take();
            ensure!(members[1]["replication"].to_string().contains("logs2"), "{members}");
            Ok(())
        })
        .expect("status names the database");
        wait_for_service(&lab.cluster, NAME, "degraded", "primary-databases");

        // The refusal's remedy keeps the only current copy.
        lab.genesys.instances.control().heal().expect("healed");
        lab.genesys.fleet.service("node1", SERVICE, "start").await.expect("started");
        let rejoin = ["run", NAME, "rejoin", "-i", "member=site1", ACCEPT_DATA_LOSS];
        operator(&lab).assert_refused(&rejoin, "REMOVE DATABASE");
        for (site, statement) in [
            (GenesysSite::Two, "ALTER AVAILABILITY GROUP [Framework] REMOVE DATABASE [logs2]"),
            (GenesysSite::One, "RESTORE DATABASE [logs2] WITH RECOVERY"),
        ] {
            let mut session = lab.genesys.database(site, "master").connect().await.expect("a session");
            session.run(statement).await.expect("the remedy works");
        }
    }

    fn start_accepts_database_that_the_group_file_omits(lab: &GenesysInstallation) {
        lab.group_file.apply_overrides(&lab.cluster, "vars: { databases: [config, logs1] }").expect("applied");

        operator(lab).run_to(&["run", NAME, "start"], "succeeded");
        assert_serving(lab, GenesysSite::One);
        lab.group_file.apply_overrides(&lab.cluster, "vars: { databases: [config, logs1, logs2] }").expect("applied");
    }

    async fn database_removed_from_availability_group_is_not_replicated(lab: &GenesysInstallation) {
        let operator = operator(lab);
        operator.wait_for_assessment("site2", "ready", "");
        let mut session = lab.genesys.database(GenesysSite::One, "master").connect().await.expect("a session");
        session.run("ALTER AVAILABILITY GROUP [Framework] REMOVE DATABASE [config]").await.expect("removed");
        operator.wait_for_assessment("site2", "not_ready", "not replicated: database config");
        operator.wait_for_alert("standby/site2");

        lab.genesys.fleet.kill("node1", SERVICE).expect("killed");
        let plan = lab.cluster.json(&["plan", NAME, "failover"]).expect("a plan");
        let worst = &plan["bill"]["databases"][0];
        assert!(
            worst["name"] == "config" && worst["loss"].to_string().contains("not in the availability group"),
            "{worst}"
        );
    }

    /// Despite its name, the `switchback` runbook performs every planned switchover of Genesys Framework, in either
    /// direction.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn switchback_to_unhealthy_secondary_leaves_services_running() {
        let directory = tempfile::tempdir().expect("a directory");
        let lab = install_with_load(directory.path()).await;
        let (operator, secondary) = (operator(&lab), node2(&lab, "logs1"));
        let stops =
            || lab.genesys.effects().expect("the journals").into_iter().filter(|effect| effect.2 == "stop").count();

        for fault in [
            ReplicaFault::Suspended,
            ReplicaFault::SendStalled,
            ReplicaFault::Disconnected,
            ReplicaFault::Suspect,
            ReplicaFault::Frozen,
            ReplicaFault::NotJoined,
            ReplicaFault::Stopped,
        ] {
            eprintln!("{fault:?}");
            operator.wait_for_assessment("site2", "ready", "");
            secondary.inject(fault);
            let (assessment, reason) = fault.expected_status();
            operator.wait_for_assessment("site2", assessment, reason);
            operator.wait_for_alert("standby/site2");
            operator.assert_refused(&["failover", NAME], "BTN-0");
            match fault {
                ReplicaFault::SendStalled => abort_switchback_at(&lab, &[], "Wait until node2 is Synchronized"),
                ReplicaFault::Disconnected => abort_switchback_at(&lab, &[], "Wait until node1 is Synchronized"),
                // No sample shows that a frozen instance has no writes of its own.
                ReplicaFault::Frozen => abort_switchback_at(&lab, &[ACCEPT_DATA_LOSS], "Check that node2 is Secondary"),
                ReplicaFault::Suspect | ReplicaFault::NotJoined => {
                    operator.assert_refused(&SWITCHBACK, "baton run framework reseed")
                }
                // For a stopped SQL Server instance, test a failover instead of a switchback. A switchback would
                // simply start the instance.
                ReplicaFault::Stopped => operator.assert_refused(&FAILOVER, "Start SQL Server"),
                // The suspended replica is tested after this loop.
                ReplicaFault::Suspended => {}
                ReplicaFault::RedoStalled | ReplicaFault::LostFile => unreachable!("not in this table"),
            }
            assert_eq!(stops(), 0);
            assert_serving(&lab, GenesysSite::One);
            match fault {
                ReplicaFault::NotJoined => {
                    drop(operator.run_to(&[&RESEED[..], &["-i", "databases=logs1"]].concat(), "succeeded"))
                }
                _ => secondary.repair(fault).await,
            }
        }

        // A switchback resumes data movement for a suspended database before it stops any service.
        operator.wait_for_assessment("site2", "ready", "");
        secondary.inject(ReplicaFault::Suspended);
        operator.wait_for_assessment("site2", "not_ready", "suspended");
        refuse_next_failover(lab.genesys.instances.control(), "NODE2");
        // The run ends as "aborted" rather than "rolled back", because resuming data movement and taking backups
        // cannot be undone.
        operator.run_to(&SWITCHBACK, "aborted");
        assert_serving(&lab, GenesysSite::One);
        operator.wait_for_alert("rollback");
        operator.wait_for_assessment("site2", "ready", "");
    }

    mod release {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn switchback_discards_unreplicated_writes_only_if_loss_is_accepted() {
            let directory = tempfile::tempdir().expect("a directory");
            let lab = install(directory.path()).await;
            let (operator, control) = (operator(&lab), lab.genesys.instances.control());
            let config = lab.genesys.database(GenesysSite::One, "config");
            writer::prepare(&config).await.expect("a table");
            node2(&lab, "config").inject(ReplicaFault::SendStalled);
            let client = SqlServerWriter::start(vec![config], Duration::from_millis(25));
            client.wait_for_writes(3, WAIT_TIMEOUT).await.expect("writes");
            let acknowledged = client.stop().await.acknowledged;
            lab.genesys.fleet.kill("node1", SERVICE).expect("killed");
            operator.run_to(&FAILOVER, "succeeded");
            control.heal().expect("healed");
            lab.genesys.fleet.service("node1", SERVICE, "start").await.expect("started");

            operator.assert_refused(&SWITCHBACK, "--accept-data-loss");
            operator.assert_refused(&RESEED, "--accept-data-loss");
            operator.wait_for_assessment("site1", "not_ready", "");
            assert!(acknowledged.is_subset(&writer::hardened(control, "NODE1", "config").expect("the rows")));

            operator.run_to(&[&SWITCHBACK[..], &[ACCEPT_DATA_LOSS]].concat(), "succeeded");
            assert_serving(&lab, GenesysSite::One);
        }
    }
}
