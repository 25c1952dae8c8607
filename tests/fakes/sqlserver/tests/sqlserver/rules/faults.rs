//! Injected statement faults, and regressions found by property tests.

use super::{database_states, role, wait_for_databases, wait_for_primary, wait_until, wsfc};
use baton_sqlserver::control::StatementFault;
use baton_sqlserver::control::StatementFaultKind;
use baton_sqlserver::interface::SqlResponsePart;
use baton_sqlserver::world::InstanceProcessState;

const FAILOVER: &str = "ALTER AVAILABILITY GROUP [ag1] FAILOVER";

/// A fault for the next statement that contains `statement`, on any instance.
fn fault_on(statement: &str, what: StatementFaultKind) -> StatementFault {
    StatementFault { instance: None, statement: statement.into(), times: Some(1), what }
}

fn fault(what: StatementFaultKind) -> StatementFault {
    StatementFault {
        instance: Some("s2".into()),
        statement: "availability  GROUP [ag1] failover".into(),
        times: Some(1),
        what,
    }
}

#[test]
fn failover_can_succeed_even_though_its_statement_returns_error() {
    let mut simulator = wsfc();
    simulator.world.faults.push(fault(StatementFaultKind::FailAfterEffect { number: 41131, text: None }));
    assert_eq!(simulator.execute("S2", FAILOVER).errors(), [41131]);
    wait_for_primary(&mut simulator, "S2");
    wait_for_databases(&mut simulator, "S1", ["db1 2 0 - 0", "db2 2 0 - 0"]);
    simulator.world.doubts.late_failure_is_error = false;
    simulator.world.faults.push(StatementFault {
        instance: None,
        ..fault(StatementFaultKind::FailAfterEffect { number: 41149, text: None })
    });
    let outcome = simulator.execute("S1", FAILOVER);
    assert!(outcome.errors().is_empty() && outcome.messages()[0].number == 41149, "{outcome:?}");
    assert!(simulator.world.faults.is_empty());
}

#[test]
fn one_time_injected_error_rejects_only_first_failover() {
    let mut simulator = wsfc();
    simulator.world.faults.push(fault(StatementFaultKind::Refuse { number: 41138, text: None }));
    assert_eq!(simulator.execute("S2", FAILOVER).errors(), [41138]);
    assert_eq!(role(&mut simulator, "S2"), "SECONDARY ONLINE");
    assert!(simulator.execute("S2", FAILOVER).succeeded(), "the fault triggers only once");
}

#[test]
fn injected_crash_can_happen_before_or_after_statement_takes_effect() {
    let mut simulator = wsfc();
    simulator.world.faults.push(fault(StatementFaultKind::DieBefore));
    assert!(simulator.execute("S2", FAILOVER).unfinished);
    assert_eq!(simulator.alive["S2"], InstanceProcessState::Dead);
    simulator.start("S2");
    wait_for_databases(&mut simulator, "S2", ["db1 2 0 - 0", "db2 2 0 - 0"]);
    assert_eq!(role(&mut simulator, "S1"), "PRIMARY ONLINE");
    simulator.world.faults.push(fault_on("insert", StatementFaultKind::DieAfter));
    assert!(simulator.execute("S1", "CREATE TABLE db1.dbo.t (id int)").succeeded());
    assert!(simulator.execute("S1", "INSERT db1.dbo.t VALUES (1)").unfinished);
    wait_for_primary(&mut simulator, "S2");
    assert_eq!(
        simulator.execute("S2", "SELECT id FROM db1.dbo.t").lines(),
        ["1"],
        "the INSERT was committed before the crash"
    );
}

#[test]
fn injected_faults_can_delay_drop_or_withhold_responses() {
    let mut simulator = wsfc();
    for (what, ms) in
        [(StatementFaultKind::Delay { ms: 3000 }, 3000), (StatementFaultKind::AnswerLate { ms: 5000 }, 5000)]
    {
        simulator.world.faults.push(fault_on("select 7", what));
        let before = simulator.world.clock;
        assert_eq!(simulator.execute("S1", "SELECT   7").lines(), ["7"]);
        assert!((ms..ms + 1000).contains(&(simulator.world.clock - before)));
    }
    simulator.world.faults.push(fault(StatementFaultKind::DropAfter));
    assert!(simulator.execute("S2", FAILOVER).answers.contains(&SqlResponsePart::Disconnect));
    wait_for_primary(&mut simulator, "S2");
    simulator.world.faults.push(StatementFault { instance: None, ..fault(StatementFaultKind::DropBefore) });
    assert!(simulator.execute("S1", FAILOVER).answers.contains(&SqlResponsePart::Disconnect));
    assert_eq!(role(&mut simulator, "S1"), "SECONDARY ONLINE");
    simulator.world.faults.push(fault_on("select 8", StatementFaultKind::Hang));
    let silent = simulator.execute("S3", "SELECT 8");
    assert!(silent.unfinished && silent.answers.is_empty());
}

#[test]
fn failover_over_broken_link_loses_no_acknowledged_commit() {
    let mut simulator = wsfc();
    assert!(simulator.execute("S1", "CREATE TABLE db1.dbo.t (id int)").succeeded());
    simulator.world.cut_link("S1", "S2");
    assert!(simulator.execute("S2", FAILOVER).succeeded());
    simulator.world.restore_link("S1", "S2");
    assert!(!simulator.execute("S1", "INSERT db1.dbo.t VALUES (1)").succeeded(), "S1 is being demoted");
    wait_for_primary(&mut simulator, "S2");
}

#[test]
fn unreachable_replica_is_no_longer_synchronized_after_switch_to_async_commit() {
    let mut simulator = wsfc();
    simulator.world.cut_link("S1", "S2");
    for option in ["FAILOVER_MODE = MANUAL", "AVAILABILITY_MODE = ASYNCHRONOUS_COMMIT"] {
        assert!(
            simulator
                .execute("S1", &format!("ALTER AVAILABILITY GROUP ag1 MODIFY REPLICA ON N'S2' WITH ({option})"))
                .succeeded()
        );
    }
    assert_eq!(database_states(&mut simulator, "S2"), ["db1 1 0 - 0", "db2 1 0 - 0"]);
}

#[test]
fn replica_that_missed_two_failovers_catches_up_with_current_primary() {
    let mut simulator = wsfc();
    simulator.alive.insert("S2".into(), InstanceProcessState::Hung);
    let manual = "ALTER AVAILABILITY GROUP ag1 MODIFY REPLICA ON N'S3' WITH (AVAILABILITY_MODE = SYNCHRONOUS_COMMIT)";
    assert!(simulator.execute("S1", manual).succeeded());
    wait_for_databases(&mut simulator, "S3", ["db1 2 0 - 0", "db2 2 0 - 0"]);
    for target in ["S3", "S1"] {
        wait_until(&mut simulator, "the failover begins", |simulator| simulator.execute(target, FAILOVER).succeeded());
        wait_for_primary(&mut simulator, target);
    }
    simulator.alive.insert("S2".into(), InstanceProcessState::Running);
    simulator.advance(2000);
    let (copy, source) = (
        simulator.world.database("S2", "db1").expect("a copy"),
        simulator.world.database("S1", "db1").expect("its source"),
    );
    assert_eq!((copy.fork, copy.end), (source.fork, source.end));
}
