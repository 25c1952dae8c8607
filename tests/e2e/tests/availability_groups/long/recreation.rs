//! Recreating an availability database on servers that are in use.

use std::collections::BTreeSet;

use anyhow::ensure;
use baton_lab::{
    pom as pom_lab,
    sqlserver::{
        SqlServerEndpoint, SqlServerSimulationController,
        control::{ServerPermission, StatementFault, StatementFaultKind},
        world::{
            SimulationState, database::DatabaseState, group::AvailabilityGroupClusterType, server::SqlLoginAccount,
        },
        writer,
    },
    story::pom::effects,
};
use baton_system_tests::{
    contract::{Loss, ProductLab as _},
    verdict::wait_for_service,
};
use baton_test_kit::poll::poll_until;

use crate::{
    faults::ReplicaFault,
    operator::{GroupCliRunner, WAIT_TIMEOUT},
    plain::{GROUP, INSTANCES, PlainLab},
    pom,
};

const REJOIN: [&str; 6] = ["run", GROUP, "rejoin", "-i", "member=b", "--accept-data-loss=orders"];

async fn lab_with_lost_database() -> PlainLab {
    let lab = PlainLab::start(AvailabilityGroupClusterType::Wsfc).await.expect("a lab");
    lab.secondary().inject(ReplicaFault::LostFile);
    lab.operator().wait_for_assessment("b", "not_ready", "RECOVERY PENDING");
    lab
}

fn change(lab: &PlainLab, change: impl FnOnce(&mut SimulationState)) {
    lab.instances.control().change(change).expect("the simulator's state");
}

/// Keeps a restarted replica RESOLVING for so long that a test which does not wait for its role always fails.
fn slow_down_starts(lab: &PlainLab) {
    change(lab, |world| world.options.start_ms = 2000);
}

/// Delays the first statement that contains `statement`, and meanwhile commits and backs up the log as a schedule would.
async fn back_up_log_during(
    control: &SqlServerSimulationController,
    (instance, statement): (&str, &str),
    primary: &SqlServerEndpoint,
    start: impl FnOnce() -> String,
    path: &str,
) -> String {
    let what = StatementFaultKind::Delay { ms: 8000 };
    let delay =
        StatementFault { instance: Some(instance.to_owned()), statement: statement.to_owned(), times: Some(1), what };
    control.add_fault(delay).expect("a fault");
    let run = start();
    let received = poll_until(WAIT_TIMEOUT, statement, || {
        ensure!(control.received(instance).iter().any(|request| request.text.contains(statement)));
        Ok(())
    });
    received.expect("the statement");

    let mut session =
        SqlServerEndpoint { user: "baton".to_owned(), ..primary.clone() }.connect().await.expect("a session");
    session.run(&format!("UPDATE dbo.{} SET payload = N'x'", writer::TABLE)).await.expect("a commit");
    session.run(&format!("BACKUP LOG [{}] TO DISK = N'{path}'", primary.database)).await.expect("a log backup");
    run
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secondary_that_differs_from_the_primary_is_recreated_or_reported() {
    let mut lab = lab_with_lost_database().await;
    join_applies_log_backup_that_was_taken_after_the_restore(&mut lab).await;
    copy_that_was_recovered_by_hand_is_replaced_only_with_consent(&mut lab).await;
    status_names_login_that_the_secondary_lacks(&lab);
}

async fn join_applies_log_backup_that_was_taken_after_the_restore(lab: &mut PlainLab) {
    let path = format!("{}/scheduled.trn", lab.directory.path().display());
    let (control, join) = (lab.instances.control(), (INSTANCES[1], "SET HADR AVAILABILITY GROUP"));
    let run = back_up_log_during(control, join, &lab.database(0), || lab.operator().start(&REJOIN), &path).await;

    assert_eq!(lab.operator().follow_until(&run, |_| false)["phase"], "succeeded");
    lab.check_replicates_from(0).await.expect("b replicates");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pom_keeps_running_if_scheduled_log_backup_is_unreadable() {
    let directory = tempfile::tempdir().expect("a directory");
    let lab = pom::install(directory.path()).await;
    let share = format!("vars: {{ databases: [pom], share: {}/ }}", directory.path().display());
    lab.group_file.apply_overrides(&lab.cluster, &share).expect("a share");
    pom::db2(&lab).inject(ReplicaFault::NotJoined);
    let stops = || effects(&lab).expect("the effects").len();
    let before = stops();

    let operator = GroupCliRunner { cluster: &lab.cluster, group: pom_lab::GROUP };
    let rejoin =
        ["run", pom_lab::GROUP, "rejoin", "-i", "member=db2", "--accept-data-loss=pom", "--override", "window=a test"];
    let start = || {
        let run = operator.start(&rejoin);
        operator.follow_until(&run, |step| step["state"] == "running" && step["name"].to_string().contains("Restore"));
        run
    };
    let path = format!("{}/local.trn", directory.path().display());
    let run =
        back_up_log_during(lab.instances.control(), ("POMDB2", "RESTORE DATABASE"), &lab.database(0), start, &path)
            .await;
    std::fs::remove_file(&path).expect("the backup");

    let view = operator.follow_until(&run, |_| false);
    assert!(view["phase"] != "succeeded" && view.to_string().contains("local.trn"), "{view}");
    assert_eq!(stops(), before);
}

fn status_names_login_that_the_secondary_lacks(lab: &PlainLab) {
    let login = SqlLoginAccount::with_permissions("shop", "Secret-2", &[]);
    change(lab, |world| drop(world.servers.get_mut(INSTANCES[0]).unwrap().logins.insert("shop".to_owned(), login)));
    lab.apply_overrides("alike: { sql-logins: { every: 1m } }").expect("a shorter interval");

    let named = poll_until(2 * WAIT_TIMEOUT, "the missing login", || {
        let status = String::from_utf8(lab.cluster.baton(&["status", GROUP])?.stdout)?;
        ensure!(status.contains("lacks shop"), "{status}");
        Ok(())
    });
    named.expect("status names it");
}

async fn copy_that_was_recovered_by_hand_is_replaced_only_with_consent(lab: &mut PlainLab) {
    lab.secondary().inject(ReplicaFault::NotJoined);
    let master = SqlServerEndpoint { database: "master".to_owned(), ..lab.database(1) };
    master.connect().await.expect("a session").run("RESTORE DATABASE orders WITH RECOVERY").await.expect("recovered");
    lab.operator().wait_for_assessment("b", "not_ready", "not joined");

    lab.operator().assert_refused(&REJOIN[..5], "Back it up");
    lab.operator().run_to(&REJOIN, "succeeded");
    lab.check_replicates_from(0).await.expect("b replicates");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_database_of_primary_is_an_outage_that_a_failover_ends() {
    let mut lab = PlainLab::start(AvailabilityGroupClusterType::Wsfc).await.expect("a lab");
    lab.apply_overrides("components: { databases: { every: 1s } }").expect("a faster probe");
    lab.check_replicates_from(0).await.expect("b replicates");
    change(&lab, |world| {
        let copy = world.database_mut(INSTANCES[0], GROUP).expect("the database");
        (copy.state, copy.lacks_file) = (DatabaseState::RecoveryPending, true);
    });
    wait_for_service(&lab.cluster, GROUP, "down", "databases");

    lab.lose(0, Loss::Server).await.expect("stopped");
    lab.operator().run_to(&["failover", GROUP, "--accept-data-loss=orders"], "succeeded");
    slow_down_starts(&lab);
    lab.restart(0, Loss::Server).await.expect("started");
    lab.operator().run_to(&["run", GROUP, "rejoin", "-i", "member=a", "--accept-data-loss=orders"], "succeeded");
    lab.check_replicates_from(1).await.expect("a replicates");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn halted_rejoin_does_not_hide_split_brain() {
    let mut lab = PlainLab::start(AvailabilityGroupClusterType::None).await.expect("a lab");
    lab.check_replicates_from(0).await.expect("b replicates");
    lab.lose(0, Loss::Server).await.expect("stopped");
    lab.operator().run_to(&["failover", GROUP, "--accept-data-loss=orders"], "succeeded");
    slow_down_starts(&lab);
    lab.restart(0, Loss::Server).await.expect("started");

    let what = StatementFaultKind::Refuse { number: 15151, text: Some("no permission".to_owned()) };
    let refusal = StatementFault { instance: None, statement: "] OFFLINE".to_owned(), times: None, what };
    lab.instances.control().add_fault(refusal).expect("a fault");
    lab.operator().run_to(&["run", GROUP, "rejoin", "-i", "member=a", "--accept-data-loss=orders"], "halted");
    wait_for_service(&lab.cluster, GROUP, "split_brain", "both report being primary");
}

async fn lab_with_required_secondary() -> PlainLab {
    let lab = PlainLab::start(AvailabilityGroupClusterType::None).await.expect("a lab");
    let master = SqlServerEndpoint { database: "master".to_owned(), ..lab.database(0) };
    let mut session = master.connect().await.expect("a session");
    for clause in [
        "MODIFY REPLICA ON N'SQL2' WITH (AVAILABILITY_MODE = SYNCHRONOUS_COMMIT)",
        "SET (REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT = 1)",
    ] {
        session.run(&format!("ALTER AVAILABILITY GROUP [Orders] {clause}")).await.expect(clause);
    }
    lab
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recreated_database_has_its_owner_after_a_switchover() {
    let lab = lab_with_lost_database().await;
    let owner = || lab.instances.control().world().unwrap().database(INSTANCES[1], GROUP).unwrap().owner.clone();
    lab.operator().run_to(&REJOIN, "succeeded");
    assert_eq!(owner(), "baton");

    lab.operator().wait_for_assessment("b", "ready", "");
    lab.operator().run_to(&["switchover", GROUP], "succeeded");
    assert_eq!(owner(), "sa");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejoin_checks_rights_and_certificate_before_it_changes_anything() {
    let mut lab = lab_with_lost_database().await;
    let assert_fails = |lab: &PlainLab, remedy: &str| {
        let run = lab.operator().start(&REJOIN);
        let view = lab.operator().follow_until(&run, |_| false);
        let mut steps = view["steps"].as_array().into_iter().flatten();
        assert!(steps.any(|step| step["state"] == "failed" && step["name"].to_string().contains(remedy)), "{view}");
        assert!(lab.instances.requests_containing(INSTANCES[1], "HADR OFF").is_empty());
        if view["over"] != true {
            lab.operator().abort(&run);
        }
    };
    let set_rights = |lab: &PlainLab, rights: &[ServerPermission]| {
        change(lab, |world| {
            let login: &mut SqlLoginAccount =
                world.servers.get_mut(INSTANCES[0]).unwrap().logins.get_mut("baton").unwrap();
            login.rights = BTreeSet::from_iter(rights.iter().copied());
        });
    };

    set_rights(&lab, &ServerPermission::ALL[1..]);
    assert_fails(&lab, "db_backupoperator");
    set_rights(&lab, &[ServerPermission::Sysadmin]);

    let thumbprint = vec![0xAB; 20];
    change(&lab, |world| {
        let family = world.database(INSTANCES[0], GROUP).unwrap().family;
        world.logs.get_mut(&family).unwrap().encryptor = Some(thumbprint.clone());
    });
    assert_fails(&lab, "private keys");
    change(&lab, |world| assert!(world.servers.get_mut(INSTANCES[1]).unwrap().certificates.insert(thumbprint)));

    lab.operator().run_to(&REJOIN, "succeeded");
    lab.check_replicates_from(0).await.expect("b replicates");
}

mod release {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn required_secondary_is_restored_after_failover_and_rejoin() {
        let mut lab = lab_with_required_secondary().await;
        let required = |lab: &PlainLab| {
            lab.instances.control().world().unwrap().groups["Orders"].replicas[INSTANCES[1]].known.required_synchronized
        };
        lab.check_replicates_from(0).await.expect("b replicates");
        lab.lose(0, Loss::Server).await.expect("stopped");
        lab.operator().run_to(&["failover", GROUP, "--accept-data-loss=orders"], "succeeded");
        assert_eq!(required(&lab), 0);

        lab.restart(0, Loss::Server).await.expect("started");
        lab.operator().run_to(&["run", GROUP, "rejoin", "-i", "member=a", "--accept-data-loss=orders"], "succeeded");
        assert_eq!(required(&lab), 1);
        lab.check_replicates_from(1).await.expect("a replicates");

        lab.lose(0, Loss::Server).await.expect("stopped");
        wait_for_service(&lab.cluster, GROUP, "no_commits", "REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT");
    }
}
