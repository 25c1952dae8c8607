//! Acknowledged commits survive an instance process being killed at any point.

use super::fixture::{COPIES, ConformanceCaseTopology, ConformanceFixture, ROLE};
use crate::clients::{SqlClientDriver, run};
use baton_sqlserver::control::{StatementFault, StatementFaultKind};
use baton_sqlserver::world::SqlServerBehaviorAssumptions;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn committed_rows_survive_sigkill_of_instance() {
    let site = ConformanceFixture::create(
        SqlClientDriver::Tiberius,
        SqlServerBehaviorAssumptions::default(),
        ConformanceCaseTopology::Manual,
    );
    site.expect("S1", &["CREATE TABLE db1.dbo.t (id int NOT NULL PRIMARY KEY)"], &[]).await;
    for row in 1..=3 {
        site.expect("S1", &[&format!("INSERT INTO db1.dbo.t VALUES ({row})")], &[]).await;
        site.kill("S1");
        site.start("S1");
        site.wait_for_rows("S1", ROLE, &["1 2"]).await;
    }
    let fault = StatementFault {
        instance: Some("S1".into()),
        statement: "values (4)".into(),
        times: Some(1),
        what: StatementFaultKind::DieAfter,
    };
    site.control.add_fault(fault).unwrap();
    let died = run(SqlClientDriver::Tiberius, &site.target("S1"), ["INSERT INTO db1.dbo.t VALUES (4)"]).await;
    assert!(!died.is_ok_and(|answers| answers[0].is_ok()), "the process should have died before responding");
    site.kill("S1");
    site.start("S1");
    site.wait_for_rows("S1", "SELECT id FROM db1.dbo.t ORDER BY id", &["1", "2", "3", "4"]).await;
    site.wait_for_rows("S2", COPIES, &["db1 2 0 - 0", "db2 2 0 - 0"]).await;
    site.wait_for_rows("S2", "SELECT COUNT(*) FROM db1.dbo.t", &["4"]).await;
    let received = site.control.received("S1");
    assert_eq!(received.iter().filter(|one| one.text.contains("INSERT")).count(), 4);
    assert!(received.iter().all(|one| !one.text.contains("FORCE") && one.login == "sa"));
    assert_eq!(site.control.rows("S2", "db1", "t").unwrap().len(), 4);
}
