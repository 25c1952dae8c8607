//! Avaya POM: an unhealthy secondary never causes an outage, and a failed switchover restarts POM.

use std::path::Path;

use anyhow::ensure;
use baton_lab::{
    cluster::BatonBinaries,
    horizon,
    pom::{
        AVAILABILITY_GROUP, AvayaPomLab, AvayaPomLabOptions, DATABASE, GROUP, POM_SERVERS, PORT, SERVICE as POM_SERVICE,
    },
    sqlserver::{SERVICE, SqlServerEndpoint, world::SimulationTimings, writer},
    story::pom::effects,
};
use baton_system_tests::verdict::{wait_for_service, wait_until_healthy};
use baton_test_kit::poll::poll_until;

use crate::{
    faults::{ReplicaFault, SecondaryDatabaseFaultInjector, refuse_next_failover, shorten_session_timeout},
    operator::{GroupCliRunner, WAIT_TIMEOUT},
};

const SWITCHOVER: [&str; 6] = ["switchover", GROUP, "--to", "db2", "--override", "window=a test"];
const RESUME: [&str; 5] = ["run", GROUP, "resume-data-movement", "--override", "window=a test"];
const STOP: [&str; 3] = ["run", GROUP, "stop"];

pub async fn install(directory: &Path) -> AvayaPomLab {
    let helper = horizon::find_lab_binary().expect("cargo builds baton-lab before this test");
    let binaries = BatonBinaries::locate().expect("the programs");
    let setting =
        AvayaPomLabOptions { timing: SimulationTimings::quick(), warm_up_ms: 5, ..AvayaPomLabOptions::default() };
    let pom = AvayaPomLab::build(directory, helper, binaries, &setting, |_| {}).await.expect("an installation");
    pom.group_file.apply_overrides(&pom.cluster, "samples: { ag: { every: 1s } }").expect("a faster sample");
    pom
}

pub fn db2(pom: &AvayaPomLab) -> SecondaryDatabaseFaultInjector<'_> {
    SecondaryDatabaseFaultInjector {
        fleet: &pom.fleet,
        control: pom.instances.control(),
        machine: "pomdb2",
        instance: "POMDB2",
        primary: "POMDB1",
        database: DATABASE,
    }
}

pub async fn assert_serving(pom: &AvayaPomLab, primary: &str) {
    assert_eq!(pom.instances.control().primaries(AVAILABILITY_GROUP).expect("the primaries"), [primary]);
    for (machine, _) in POM_SERVERS {
        pom.fleet.wait_until_healthy(machine, PORT, WAIT_TIMEOUT).await.expect("POM runs");
    }
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn switchover_resumes_old_primary_if_commits_require_it() {
        let directory = tempfile::tempdir().expect("a directory");
        let pom = install(directory.path()).await;
        let operator = GroupCliRunner { cluster: &pom.cluster, group: GROUP };
        let master = SqlServerEndpoint { database: "master".to_owned(), user: "baton".to_owned(), ..pom.database(0) };
        let require = "ALTER AVAILABILITY GROUP [POM] SET (REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT = 1)";
        master.connect().await.expect("a session").run(require).await.expect("a required secondary");
        operator.wait_for_assessment("db2", "ready", "");

        outdated_password_on_target_blocks_switchover(&pom);
        operator.run_to(&SWITCHOVER, "succeeded");
        let mut session = pom.database(1).connect().await.expect("a session");
        let insert = format!("INSERT INTO dbo.{} (number, payload) VALUES (1, N'x')", writer::TABLE);
        let commit = tokio::time::timeout(WAIT_TIMEOUT / 4, session.run(&insert)).await;
        commit.expect("commits are not blocked").expect("a commit");
        let world = pom.instances.control().world().expect("the simulator's state");
        assert_eq!(world.groups[AVAILABILITY_GROUP].replicas["POMDB2"].known.required_synchronized, 1);
        wait_until_healthy(&pom.cluster, GROUP);
    }

    fn outdated_password_on_target_blocks_switchover(pom: &AvayaPomLab) {
        let (operator, endpoint) = (GroupCliRunner { cluster: &pom.cluster, group: GROUP }, pom.database(1));
        // All logins of the lab have the same password.
        let login = format!(
            r#"
        vars: {{ login_connections: [pom-login] }}
        connections:
          pom-login:
            kind: sqlserver
            host: "${{host.vars.sql_host}}"
            port: {}
            database: master
            user: pom
            password: "${{secret('pom-sql')}}"
            tls: trust"#,
            endpoint.address.port()
        );
        pom.group_file.apply_overrides(&pom.cluster, &login).expect("a connection with POM's login");
        let set_password = |password: &str| {
            let changed = pom.instances.control().change(|world| {
                let target = world.servers.get_mut("POMDB2").expect("the instance");
                password.clone_into(&mut target.logins.get_mut("pom").expect("the login").password);
            });
            changed.expect("the simulator's state");
        };
        operator.wait_for_assessment("db2", "ready", "");

        set_password("Outdated-1");
        operator.assert_refused(&SWITCHOVER, "Give the login its current password on POMDB2");
        set_password(&endpoint.password);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn rejoin_starts_pom_again_if_member_is_lost() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut pom = install(directory.path()).await;
        db2(&pom).inject(ReplicaFault::Suspended);
        db2(&pom).inject(ReplicaFault::SendStalled);
        let mut session = pom.database(0).connect().await.expect("a session");
        session
            .run(&format!("INSERT INTO dbo.{} (number, payload) VALUES (1000000, N'x')", writer::TABLE))
            .await
            .expect("a commit");

        let operator = GroupCliRunner { cluster: &pom.cluster, group: GROUP };
        let rejoin = ["run", GROUP, "rejoin", "-i", "member=db2", "--override", "window=a test"];
        let run = operator.start(&rejoin);
        operator.follow_until(&run, |step| step["state"] == "running" && step["name"].to_string().contains("Wait"));
        pom.fleet.crash("pomdb2").expect("a power loss");
        pom.cluster.kill_agent("pomdb2");

        let ended = poll_until(3 * WAIT_TIMEOUT, "the rollback", || {
            let view = pom.cluster.json(&["show", &run])?;
            ensure!(view["over"] == true, "{}", baton_crashes::drive::summarize_run(&view));
            Ok(view)
        });
        let view = ended.expect("the run ends by itself");
        assert!(view.to_string().contains("no progress for 120 s"), "{view}");
        assert_serving(&pom, "POMDB1").await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn failed_switchover_restarts_avaya_pom() {
        let directory = tempfile::tempdir().expect("a directory");
        let pom = install(directory.path()).await;
        let operator = GroupCliRunner { cluster: &pom.cluster, group: GROUP };
        operator.wait_for_assessment("db2", "ready", "");

        refuse_next_failover(pom.instances.control(), "POMDB2");
        operator.run_to(&SWITCHOVER, "rolled back");
        assert_serving(&pom, "POMDB1").await;
        operator.wait_for_alert("rollback");

        // Add a step that fails after the SQL Server failover. The rollback must then move the database back to db1,
        // which suspends data movement on db2.
        let failing = r#"
        hooks:
          fence:
            - name: Fail after the failover
              on: new.database
              mssql.ag.role: { group: POM, connection: "${host.vars.connection}", is: secondary }"#;
        pom.group_file.apply_overrides(&pom.cluster, failing).expect("a failing step");
        operator.run_to(&SWITCHOVER, "rolled back");
        assert_serving(&pom, "POMDB1").await;
        operator.wait_for_assessment("db2", "not_ready", "suspended");
        operator.wait_for_alert("log-truncation");
        operator.assert_refused(&SWITCHOVER, "BTN-0262");

        operator.run_to(&STOP, "succeeded");
        operator.run_to(&[&RESUME[..], &["-i", "member=db2"]].concat(), "succeeded");
        operator.wait_for_assessment("db2", "ready", "");
        assert_serving(&pom, "POMDB1").await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn faults_show_in_status_and_stop_no_pom_server() {
        let directory = tempfile::tempdir().expect("a directory");
        let pom = install(directory.path()).await;
        stopped_pom_degrades_a_healthy_group(&pom).await;
        listed_database_outside_availability_group_blocks_switchover(&pom);
        unhealthy_secondary_shows_in_status_and_blocks_switchover(&pom).await;
    }

    async fn unhealthy_secondary_shows_in_status_and_blocks_switchover(pom: &AvayaPomLab) {
        let thresholds = "
        samples: { ag: { max_lag: 4s } }
        connections:
          pomdb1: { connect_timeout: 3s }
          pomdb2: { connect_timeout: 3s }
          pomdb3: { connect_timeout: 3s }";
        pom.group_file.apply_overrides(&pom.cluster, thresholds).expect("lower thresholds");
        shorten_session_timeout(pom.instances.control());
        pom.instances.control().set_load(DATABASE, 5).expect("a load");
        let operator = GroupCliRunner { cluster: &pom.cluster, group: GROUP };
        let starts_and_stops = effects(pom).expect("POM's journals").len();
        operator.wait_for_assessment("db3", "ready", "");

        let mut previous = None;
        for fault in [
            ReplicaFault::Suspended,
            ReplicaFault::RedoStalled,
            ReplicaFault::Disconnected,
            ReplicaFault::Suspect,
            ReplicaFault::Stopped,
            ReplicaFault::Frozen,
            ReplicaFault::NotJoined,
        ] {
            eprintln!("{fault:?}");
            if let Some(previous) = previous.replace(fault) {
                db2(pom).repair(previous).await;
            }
            operator.wait_for_assessment("db2", "ready", "");
            db2(pom).inject(fault);
            let (assessment, reason) = fault.expected_status();
            operator.wait_for_assessment("db2", assessment, reason);
            operator.wait_for_alert("standby/db2");
            operator.assert_refused(&SWITCHOVER, "BTN-0262");
            assert_eq!(effects(pom).expect("POM's journals").len(), starts_and_stops, "POM was stopped");
            assert_serving(pom, "POMDB1").await;
        }
    }

    fn listed_database_outside_availability_group_blocks_switchover(pom: &AvayaPomLab) {
        let operator = GroupCliRunner { cluster: &pom.cluster, group: GROUP };
        pom.group_file.apply_overrides(&pom.cluster, "vars: { databases: [POM, reports] }").expect("applied");
        operator.wait_for_assessment("db2", "not_ready", "not replicated: database reports");
        operator.assert_refused(&SWITCHOVER, "database reports");

        let status = pom.cluster.json(&["status", GROUP]).expect("the status").to_string();
        assert!(status.contains("ADD DATABASE") && !status.contains("rejoin -i member=db2"), "{status}");
        let starts_and_stops = effects(pom).expect("POM's journals").len();
        let rejoin = ["run", GROUP, "rejoin", "-i", "member=db2", "--override", "window=a test"];
        operator.assert_refused(&rejoin, "ADD DATABASE");
        assert_eq!(effects(pom).expect("POM's journals").len(), starts_and_stops, "POM was stopped");

        pom.group_file.apply_overrides(&pom.cluster, "vars: { databases: [POM] }").expect("applied");
        operator.wait_for_assessment("db2", "ready", "");
    }

    async fn stopped_pom_degrades_a_healthy_group(pom: &AvayaPomLab) {
        pom.group_file.apply_overrides(&pom.cluster, "components: { pom: { every: 1s } }").expect("a faster probe");
        wait_until_healthy(&pom.cluster, GROUP);
        pom.fleet.service("pom1", POM_SERVICE, "stop").await.expect("stopped");
        wait_for_service(&pom.cluster, GROUP, "degraded", "pom1");

        pom.fleet.service("pom1", POM_SERVICE, "start").await.expect("started");
        wait_until_healthy(&pom.cluster, GROUP);
    }

    mod release {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn diverged_replica_is_resumed_only_if_data_loss_accepted() {
            let directory = tempfile::tempdir().expect("a directory");
            let pom = install(directory.path()).await;
            let (operator, control) = (GroupCliRunner { cluster: &pom.cluster, group: GROUP }, pom.instances.control());

            // Simulate an administrator who bypasses Baton and forces a failover to a replica that is missing
            // acknowledged writes.
            db2(&pom).inject(ReplicaFault::Suspended);
            let client = pom.start_writer();
            client.wait_for_writes(5, WAIT_TIMEOUT).await.expect("writes");
            let acknowledged = client.stop().await.acknowledged;
            pom.fleet.kill("pomdb1", SERVICE).expect("killed");
            let master =
                SqlServerEndpoint { database: "master".to_owned(), user: "baton".to_owned(), ..pom.database(1) };
            let mut session = master.connect().await.expect("a session");
            session.run("ALTER AVAILABILITY GROUP [POM] FORCE_FAILOVER_ALLOW_DATA_LOSS").await.expect("forced");
            poll_until(WAIT_TIMEOUT, "new primary", || {
                ensure!(control.world()?.accepts_writes("POMDB2", DATABASE));
                Ok(())
            })
            .expect("POMDB2 is primary");
            pom.fleet.service("pomdb1", SERVICE, "start").await.expect("started");
            poll_until(WAIT_TIMEOUT, "suspended copy", || {
                let world = control.world()?;
                let copy = world.database("POMDB1", DATABASE).and_then(|database| database.hadr.as_ref());
                ensure!(copy.is_some_and(|copy| copy.suspended.is_some()));
                Ok(())
            })
            .expect("POMDB1 is a secondary");

            operator.wait_for_alert("drift");

            // Run a switchover so that Baton records the new primary that the administrator chose. The switchover must
            // not resume data movement on the old primary, because its data has diverged.
            operator.run_to(&STOP, "succeeded");
            let switchover = [&SWITCHOVER[..], &["-i", "pom_runs=false", "--override", "moved=a test"]].concat();
            operator.assert_refused(&[&switchover[..], &["-i", "resume=true"]].concat(), "resume-data-movement");
            operator.run_to(&switchover, "succeeded");
            operator.run_to(&STOP, "succeeded");
            let resume = [&RESUME[..], &["-i", "member=db1"]].concat();
            operator.assert_refused(&resume, "--accept-data-loss");
            operator.wait_for_assessment("db1", "not_ready", "discards writes");
            assert!(acknowledged.is_subset(&writer::hardened(control, "POMDB1", DATABASE).expect("the rows")));

            operator.run_to(&[&resume[..], &["--accept-data-loss=pom"]].concat(), "succeeded");
            operator.wait_for_assessment("db1", "ready", "");
            assert_serving(&pom, "POMDB2").await;
        }
    }
}
