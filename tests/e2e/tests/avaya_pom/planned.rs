//! Tests that a planned switchover never sends a statement to a database while Avaya POM is running, and never forces a
//! failover.

use std::{process::Stdio, time::Duration};

use baton_lab::{
    pom::{AVAILABILITY_GROUP, AvayaPomLab, GROUP, POM_SERVERS, SERVERS, SERVICE},
    sqlserver::{
        self,
        control::{StatementFault, StatementFaultKind},
    },
    story::{command, pom::milliseconds},
};

use crate::driver::{drive, instance, no_op, pom, restart_instance, start_switchover, track_orders};

/// Returns the time in milliseconds at which each POM server last stopped, according to its journal.
fn last_stops(pom: &AvayaPomLab) -> Vec<i64> {
    let stops = |machine: &str| {
        let effects = pom.fleet.effects(machine).expect("its journal");
        effects.iter().filter(|effect| effect.verb == "stop").map(milliseconds).max()
    };
    POM_SERVERS.iter().map(|server| stops(server.0).expect("it was stopped")).collect()
}

/// Restarts an instance whenever it dies, until the handle is dropped.
fn auto_restart(pom: &AvayaPomLab, machine: &str) -> tokio_util::task::AbortOnDropHandle<()> {
    let script = pom.fleet.machine(machine).init_scripts().join(sqlserver::SERVICE);
    tokio_util::task::AbortOnDropHandle::new(tokio::spawn(async move {
        loop {
            let probe = tokio::process::Command::new(&script).arg("status").stdout(Stdio::null()).status().await;
            // The init script's status code 1 means that the process is dead but its PID file still exists.
            if probe.is_ok_and(|status| status.code() == Some(1)) {
                let started = tokio::process::Command::new(&script).arg("start").stdout(Stdio::null()).status().await;
                drop(started);
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }))
}

/// The failover statement that the action sends.
const FAILOVER: &str = "availability group [pom] failover";

/// The number of failover statements sent.
fn failovers_sent(pom: &AvayaPomLab) -> usize {
    SERVERS.iter().map(|server| pom.instances.requests_containing(server.1, FAILOVER).len()).sum()
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn switchover_never_falls_back_to_forced_failover_on_sql_errors() {
        let directory = tempfile::tempdir().expect("a folder");
        // Configure the simulator not to suspend data movement after a failover, so that the test can switch over
        // repeatedly.
        let mut pom = pom(directory.path(), false).await;
        pom.disable_rollback().expect("applied");
        let faults = [
            ("error, though it happened", Some(StatementFaultKind::FailAfterEffect { number: 41131, text: None })),
            ("error, and nothing happened", Some(StatementFaultKind::Refuse { number: 41142, text: None })),
            ("cut before", Some(StatementFaultKind::DropBefore)),
            ("cut after", Some(StatementFaultKind::DropAfter)),
            ("dead before", Some(StatementFaultKind::DieBefore)),
            ("dead after", Some(StatementFaultKind::DieAfter)),
            ("no answer for a while", Some(StatementFaultKind::AnswerLate { ms: 1500 })),
            ("the link between both is cut", None),
        ];
        for (round, (label, fault_kind)) in faults.into_iter().enumerate() {
            let (old, new, member) =
                if round % 2 == 0 { ("pomdb1", "pomdb2", "db2") } else { ("pomdb2", "pomdb1", "db1") };
            let control = pom.instances.control().clone();
            if let Some(fault_kind) = &fault_kind {
                let fault = StatementFault {
                    instance: Some(instance(new).to_owned()),
                    statement: FAILOVER.to_owned(),
                    times: Some(1),
                    what: fault_kind.clone(),
                };
                control.add_fault(fault).expect("a fault");
            }
            let mut orders = track_orders(&pom);
            let run = start_switchover(&pom, member);
            // If the fault kills the instance, restart it as an init system would.
            let revived = matches!(fault_kind, Some(StatementFaultKind::DieBefore | StatementFaultKind::DieAfter))
                .then(|| auto_restart(&pom, new));
            let outcome = drive(
                &mut pom,
                &mut orders,
                &run,
                async |pom, order| {
                    // Cut the replication link during the failover (step 3). Restore it for step 4, which checks the old
                    // primary's replicas.
                    match order.step.as_str() {
                        "3" if fault_kind.is_none() => {
                            pom.instances.control().cut_link(instance(old), instance(new)).expect("cut");
                        }
                        "4" => pom.instances.control().heal().expect("healed"),
                        _ => {}
                    }
                },
                async |pom, reason| {
                    eprintln!("{label}: {reason}");
                    pom.instances.control().heal().expect("healed");
                    restart_instance(pom, new).await;
                    restart_instance(pom, old).await;
                },
            )
            .await;
            drop(revived);
            control.heal().expect("healed");
            for machine in [old, new] {
                if !pom.fleet.is_running(machine, sqlserver::SERVICE) {
                    restart_instance(&pom, machine).await;
                }
            }
            assert_eq!(outcome.view["phase"], "succeeded", "{label}: {outcome:#?}");
            let forced: usize =
                SERVERS.iter().map(|server| pom.instances.requests_containing(server.1, "force").len()).sum();
            assert_eq!(forced, 0, "{label}: FORCE was sent");
            assert_eq!(
                control.primaries(AVAILABILITY_GROUP).expect("the simulator's state"),
                [instance(new)],
                "{label}"
            );
            let group = command::group(&pom.cluster, GROUP).expect("status");
            assert_eq!(
                (&group["primary"], &group["limits"]),
                (&member.into(), &serde_json::json!([])),
                "{label}: {group}"
            );
            eprintln!("{label}: {} halts", outcome.halts.len());
        }
        assert!(failovers_sent(&pom) >= 8, "every round sent its failover");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn switchover_changes_databases_only_after_all_pom_servers_stop() {
        let directory = tempfile::tempdir().expect("a folder");
        let mut pom = pom(directory.path(), true).await;
        // Make one POM server hang, so that it stops late. Its stop script kills it after ten seconds.
        assert!(pom.fleet.freeze("pom3", SERVICE, true));
        let mut orders = track_orders(&pom);
        let run = start_switchover(&pom, "db2");
        let outcome = drive(
            &mut pom,
            &mut orders,
            &run,
            async |_, _| no_op().await,
            async |_, reason| panic!("unexpected halt: {reason}"),
        )
        .await;
        assert_eq!(outcome.view["phase"], "succeeded", "{outcome:#?}");
        let stops = last_stops(&pom);
        let (first, last) = (*stops.iter().min().expect("three"), *stops.iter().max().expect("three"));
        assert!(last - first > 5_000, "one server hung: {stops:?}");
        let mut statements = 0;
        for (_, name, _) in SERVERS {
            let by_baton = pom
                .instances
                .requests_containing(name, "alter ")
                .into_iter()
                .filter(|request| request.login == "baton" && !request.text.contains("has_perms_by_name"));
            for request in by_baton {
                assert!(
                    request.at > last,
                    "{name} received {:?} {} ms before the last POM server stopped",
                    request.text,
                    last - request.at
                );
                statements += 1;
            }
        }
        assert_eq!(statements, 1, "the failover itself");
    }
}
