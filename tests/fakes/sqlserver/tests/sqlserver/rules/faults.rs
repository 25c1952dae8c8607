//! Injected statement faults, and regressions found by property tests.

use super::{database_states, role, wait_until, wsfc};
use baton_sqlserver::control::StatementFault;
use baton_sqlserver::control::StatementFaultKind;
use baton_sqlserver::interface::SqlResponsePart;
use baton_sqlserver::world::ProcessState;

const FAILOVER: &str = "ALTER AVAILABILITY GROUP [ag1] FAILOVER";

fn fault(what: StatementFaultKind) -> StatementFault {
    StatementFault {
        instance: Some("s2".into()),
        statement: "availability  GROUP [ag1] failover".into(),
        times: Some(1),
        what,
    }
}

#[test]
fn failover_can_take_effect_despite_injected_error() {
    let mut stage = wsfc();
    stage.world.faults.push(fault(StatementFaultKind::FailAfterEffect { number: 41131, text: None }));
    assert_eq!(stage.execute("S2", FAILOVER).errors(), [41131]);
    wait_until(&mut stage, "S2 is primary", |stage| role(stage, "S2") == "PRIMARY ONLINE");
    wait_until(&mut stage, "S1 is synchronized", |stage| {
        database_states(stage, "S1") == ["db1 2 0 - 0", "db2 2 0 - 0"]
    });
    stage.world.doubts.late_failure_is_error = false;
    stage.world.faults.push(StatementFault {
        instance: None,
        ..fault(StatementFaultKind::FailAfterEffect { number: 41149, text: None })
    });
    let outcome = stage.execute("S1", FAILOVER);
    assert!(outcome.errors().is_empty() && outcome.messages()[0].number == 41149, "{outcome:?}");
    assert!(stage.world.faults.is_empty());
}

#[test]
fn one_time_injected_error_rejects_only_first_failover() {
    let mut stage = wsfc();
    stage.world.faults.push(fault(StatementFaultKind::Refuse { number: 41138, text: None }));
    assert_eq!(stage.execute("S2", FAILOVER).errors(), [41138]);
    assert_eq!(role(&mut stage, "S2"), "SECONDARY ONLINE");
    assert!(stage.execute("S2", FAILOVER).succeeded(), "once only");
}

#[test]
fn injected_crash_occurs_before_or_after_statement_effect() {
    let mut stage = wsfc();
    stage.world.faults.push(fault(StatementFaultKind::DieBefore));
    assert!(stage.execute("S2", FAILOVER).unfinished);
    assert_eq!(stage.alive["S2"], ProcessState::Dead);
    stage.start("S2");
    wait_until(&mut stage, "S2 is synchronized", |stage| {
        database_states(stage, "S2") == ["db1 2 0 - 0", "db2 2 0 - 0"]
    });
    assert_eq!(role(&mut stage, "S1"), "PRIMARY ONLINE");
    stage.world.faults.push(StatementFault {
        statement: "insert".into(),
        instance: None,
        ..fault(StatementFaultKind::DieAfter)
    });
    assert!(stage.execute("S1", "CREATE TABLE db1.dbo.t (id int)").succeeded());
    assert!(stage.execute("S1", "INSERT db1.dbo.t VALUES (1)").unfinished);
    wait_until(&mut stage, "S2 takes over", |stage| role(stage, "S2") == "PRIMARY ONLINE");
    assert_eq!(stage.execute("S2", "SELECT id FROM db1.dbo.t").lines(), ["1"], "it had its effect");
}

#[test]
fn injected_faults_can_delay_drop_or_withhold_responses() {
    let mut stage = wsfc();
    for (what, ms) in
        [(StatementFaultKind::Delay { ms: 3000 }, 3000), (StatementFaultKind::AnswerLate { ms: 5000 }, 5000)]
    {
        stage.world.faults.push(StatementFault { instance: None, statement: "select 7".into(), times: Some(1), what });
        let before = stage.world.clock;
        assert_eq!(stage.execute("S1", "SELECT   7").lines(), ["7"]);
        assert!((ms..ms + 1000).contains(&(stage.world.clock - before)));
    }
    stage.world.faults.push(fault(StatementFaultKind::DropAfter));
    assert!(stage.execute("S2", FAILOVER).answers.contains(&SqlResponsePart::Disconnect));
    wait_until(&mut stage, "S2 is primary", |stage| role(stage, "S2") == "PRIMARY ONLINE");
    stage.world.faults.push(StatementFault { instance: None, ..fault(StatementFaultKind::DropBefore) });
    assert!(stage.execute("S1", FAILOVER).answers.contains(&SqlResponsePart::Disconnect));
    assert_eq!(role(&mut stage, "S1"), "SECONDARY ONLINE");
    stage.world.faults.push(StatementFault {
        statement: "select 8".into(),
        instance: None,
        ..fault(StatementFaultKind::Hang)
    });
    let silent = stage.execute("S3", "SELECT 8");
    assert!(silent.unfinished && silent.answers.is_empty());
}

#[test]
fn failover_over_broken_link_loses_no_acknowledged_commit() {
    let mut stage = wsfc();
    assert!(stage.execute("S1", "CREATE TABLE db1.dbo.t (id int)").succeeded());
    stage.world.cut_link("S1", "S2");
    assert!(stage.execute("S2", FAILOVER).succeeded());
    stage.world.restore_link("S1", "S2");
    assert!(!stage.execute("S1", "INSERT db1.dbo.t VALUES (1)").succeeded(), "S1 is being demoted");
    wait_until(&mut stage, "S2 is primary", |stage| role(stage, "S2") == "PRIMARY ONLINE");
}

#[test]
fn partitioned_replica_is_not_synchronized_after_switch_to_async() {
    let mut stage = wsfc();
    stage.world.cut_link("S1", "S2");
    for option in ["FAILOVER_MODE = MANUAL", "AVAILABILITY_MODE = ASYNCHRONOUS_COMMIT"] {
        assert!(
            stage
                .execute("S1", &format!("ALTER AVAILABILITY GROUP ag1 MODIFY REPLICA ON N'S2' WITH ({option})"))
                .succeeded()
        );
    }
    assert_eq!(database_states(&mut stage, "S2"), ["db1 1 0 - 0", "db2 1 0 - 0"]);
}

#[test]
fn replica_that_missed_two_failovers_follows_current_recovery_fork() {
    let mut stage = wsfc();
    stage.alive.insert("S2".into(), ProcessState::Hung);
    let manual = "ALTER AVAILABILITY GROUP ag1 MODIFY REPLICA ON N'S3' WITH (AVAILABILITY_MODE = SYNCHRONOUS_COMMIT)";
    assert!(stage.execute("S1", manual).succeeded());
    wait_until(&mut stage, "S3 is synchronized", |stage| {
        database_states(stage, "S3") == ["db1 2 0 - 0", "db2 2 0 - 0"]
    });
    for target in ["S3", "S1"] {
        wait_until(&mut stage, "the failover begins", |stage| stage.execute(target, FAILOVER).succeeded());
        wait_until(&mut stage, "the target is primary", |stage| role(stage, target) == "PRIMARY ONLINE");
    }
    stage.alive.insert("S2".into(), ProcessState::Running);
    stage.advance(2000);
    let (copy, source) =
        (stage.world.database("S2", "db1").expect("a copy"), stage.world.database("S1", "db1").expect("its source"));
    assert_eq!((copy.fork, copy.end), (source.fork, source.end));
}
