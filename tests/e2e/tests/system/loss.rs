//! Tests a forced failover that loses data. A host's last reported replication status must stay available after the
//! host is lost, even to a new coordinator leader. The operator must type the group's name to accept the data loss.

use baton_model::data_loss::DataLossEstimate;
use baton_platform::identity::OperatorRole;
use baton_proto::v1::{self as pb, operator_client::OperatorClient};
use baton_system_tests::{
    TestInstallation, WAIT_TIMEOUT,
    calls::{call_leader, format_error},
    eventually,
    fake_agent::FakeAgent,
};
use serde_json::{Value, json};
use tonic::transport::Channel;

const GROUP: &str = "group: shop
primary: a
members:
  a: { hosts: { database: db1 } }
  b: { hosts: { database: db2 } }
hosts:
  db1: { address: 127.0.0.1, vars: { connection: sql1 } }
  db2: { address: 127.0.0.1, vars: { connection: sql2 } }
connections:
  sql1: { kind: sqlserver, host: 127.0.0.1, database: master, user: baton }
  sql2: { kind: sqlserver, host: 127.0.0.1, database: master, user: baton }
samples:
  ag: { on: database, every: 1s, action: { mssql.ag.sample: { group: SHOP_AG, connection: \"${host.vars.connection}\" } } }
runbooks: { failover: failover.yaml }
";
const FAILOVER: &str = "runbook: failover
kind: forced
steps:
  - name: Force it
    on: new.database
    mssql.ag.force_failover: { group: SHOP_AG, connection: \"${host.vars.connection}\", accept_data_loss: \"${accepted_data_loss}\" }
  - role.transfer: {}
";

fn replica_sample(replica: &str, role: &str, log: u64, commit: &str) -> Value {
    json!({ "taken_ms": 1, "replica": replica, "role": role, "databases": [{
        "name": "orders", "replica": replica, "is_local": true, "synchronization_state": "SYNCHRONIZING",
        "is_failover_ready": false, "is_suspended": false, "end_of_log_lsn": log.to_string(),
        "last_hardened_lsn": log.to_string(), "last_commit_time": format!("2026-11-21T02:59:{commit}"),
        "recovery_lsn": null, "log_send_queue_kb": null,
    }] })
}

fn start() -> (TestInstallation, FakeAgent, FakeAgent) {
    let mut world = TestInstallation::start(&["db1", "db2"]);
    let primary = FakeAgent::start(&mut world, "db1", replica_sample("SQL1", "PRIMARY", 900, "46.500"));
    let target = FakeAgent::start(&mut world, "db2", replica_sample("SQL2", "SECONDARY", 800, "44"));
    world.write("shop.yaml", GROUP);
    world.write("failover.yaml", FAILOVER);
    world.wait_for_agents(&["db1", "db2"]);
    world.apply("shop");
    (world, primary, target)
}

fn plan(world: &TestInstallation) -> (Value, DataLossEstimate) {
    let view = world.json(&["plan", "shop", "failover", "--to", "b"]);
    let estimate = serde_json::from_value(view["bill"].clone()).unwrap_or_else(|error| panic!("{error}: {view}"));
    (view, estimate)
}

/// The coordinator polls again only after it has processed a response, so it has a new sample after two polls.
fn wait_for_polls(agent: &FakeAgent, count: usize) {
    let expected = agent.sample_request_count() + count;
    eventually("the agent is polled", || match agent.sample_request_count() {
        polls if polls >= expected => Ok(()),
        polls => Err(format!("{polls} of {expected} polls")),
    });
}

#[test]
fn data_loss_estimate_survives_leader_crash() {
    let (mut world, primary, target) = start();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(assert_outdated_estimate_is_refused(&world, &target));

    let (view, estimate) = plan(&world);
    assert_eq!((&view["plan"]["loses_data"], estimate.databases.len()), (&true.into(), 1), "{view}");
    assert!(estimate.verdict().starts_with("orders: at most 3 s of commits, plus any made in the "), "{estimate:?}");
    let (digest, revision) = (view["digest"].clone(), view["plan"]["group_revision"].clone());

    // A new replication status sample from the primary must not invalidate a plan that was already shown.
    primary.set_sample_data(replica_sample("SQL1", "PRIMARY", 950, "49.000"));
    let applied = || world.json(&["status"])["cluster"]["applied"].as_u64().expect("a number");
    wait_for_polls(&primary, 4);
    // An unchanged replication sample is not written to the Raft log again.
    let before = applied();
    wait_for_polls(&primary, 5);
    assert!(applied() < before + 5, "{} log entries for an unchanged sample", applied() - before);
    let (view, confirmed) = plan(&world);
    assert_eq!((&view["digest"], &view["plan"]["group_revision"]), (&digest, &revision));

    // Lose the primary host, and then the coordinator leader. The new leader must still have the primary's last
    // replication status sample, which is stored in the Raft log.
    drop(primary);
    eventually("status reports the stale sample", || {
        let warnings = world.json(&["status", "shop"])["warnings"].to_string();
        let is_reported = warnings.contains("sample ag of db1 is ") && warnings.contains("db1 is not connected");
        if is_reported { Ok(()) } else { Err(warnings) }
    });
    let leader = world.cluster.leader().expect("a leader");
    world.cluster.kill_coordinator(leader);
    world.cluster.wait_for_leader(WAIT_TIMEOUT).expect("another leader");
    let (_, estimate) = plan(&world);
    let orders = &estimate.databases[0];
    assert_eq!(orders.old.log.value().map(|lsn| lsn.0), Some(950), "{estimate:?}");
    assert!(estimate.verdict().starts_with("orders: at most 5 s of commits, plus any made in the "), "{estimate:?}");
    assert!(
        orders.old.seen >= confirmed.databases[0].old.seen,
        "the time of an unchanged sample must survive a leader change: {estimate:?}"
    );
    let age = |observed: Option<baton_model::time::Moment>| estimate.made.since(observed.expect("seen")).0;
    assert!(age(orders.old.seen) >= 3000 && age(orders.target.seen) < age(orders.old.seen), "{estimate:?}");
    let table = world.baton(&["plan", "shop", "failover", "--to", "b"]);
    for expected in ["SQL1 had", "950", "SQL2 has", "800", " ago", "Worst case: orders: at most 5 s of commits"] {
        assert!(table.stdout.contains(expected), "no {expected:?} in\n{}", table.stdout);
    }

    // The failover is refused if the operator does not confirm data loss with the group's name, or gives another
    // group's name.
    let failover = ["failover", "shop", "--to", "b", "--yes", "--override", "lease=it is off"];
    let with = |option: &'static str| [&failover[..], &[option]].concat();
    world.baton(&failover).assert_refused("BTN-0170", &["at most 5 s of commits", "--accept-data-loss=shop"]);
    world.baton(&with("--accept-data-loss")).assert_refused("BTN-0170", &["no terminal"]);
    world.baton(&with("--accept-data-loss=shoop")).assert_refused("BTN-0171", &["\"shoop\"", "\"shop\""]);
    assert_eq!((world.json(&["runs"]), target.orders().len()), (json!([]), 0), "nothing was started");

    let done = world.baton(&with("--accept-data-loss=shop"));
    assert_eq!(done.code, 0, "{done:?}");
    let orders: Vec<_> = target.orders().into_values().collect();
    assert_eq!(orders.len(), 1, "{orders:?}");
    assert_eq!(
        (orders[0].action.as_str(), &orders[0].params["accept_data_loss"]),
        ("mssql.ag.force_failover", &true.into())
    );
    let run = world.show("shop-1");
    assert_eq!((&run["phase"], &run["accepted_loss"]["typed"]), (&"succeeded".into(), &"shop".into()), "{run}");
    let stored: DataLossEstimate =
        serde_json::from_value(run["accepted_loss"]["bill"].clone()).expect("a data-loss estimate");
    assert_eq!(stored.databases[0].old.log.value().map(|lsn| lsn.0), Some(950));
    assert!(run["history"].to_string().contains("accepted the loss of data by typing"), "{run}");
    let table = world.baton(&["show", "shop-1"]).stdout;
    assert!(table.contains("operator accepted data loss by typing \"shop\"") && table.contains("SQL1 had"), "{table}");
}

async fn assert_outdated_estimate_is_refused(world: &TestInstallation, target: &FakeAgent) {
    let identity = world.cluster.operator("operator", OperatorRole::Admin).expect("an identity");
    let plan_request = pb::PlanRequest {
        group: "shop".to_owned(),
        runbook: "failover".to_owned(),
        to: "b".to_owned(),
        accept_data_loss: true,
        ..pb::PlanRequest::default()
    };
    let plan = async |mut client: OperatorClient<Channel>| client.plan(plan_request.clone()).await;
    let shown = call_leader(&world.cluster, &identity, plan).await.expect("planned");
    let shown: Value = serde_json::from_slice(&shown.document).expect("a document");
    let refused = async |typed: &str, estimate: Vec<u8>| {
        let request = pb::StartRequest {
            plan: Some(plan_request.clone()),
            digest: shown["digest"].as_str().expect("a digest").to_owned(),
            shown: shown["plan"].to_string().into_bytes().into(),
            accepted_data_loss: typed.to_owned(),
            shown_bill: estimate.into(),
            ..pb::StartRequest::default()
        };
        let start = async |mut client: OperatorClient<Channel>| client.start(request.clone()).await;
        format_error(&call_leader(&world.cluster, &identity, start).await.expect_err("refused"))
    };
    let estimate = || shown["bill"].to_string().into_bytes();
    for (typed, estimate, code) in
        [("", estimate(), "BTN-0170"), ("Shop", estimate(), "BTN-0171"), ("shop", vec![], "BTN-0172")]
    {
        let refused = refused(typed, estimate).await;
        assert!(refused.starts_with(code), "{refused}");
    }
    // Make the data-loss estimate outdated: the target replica now reports an earlier LSN and an additional database.
    let mut now = replica_sample("SQL2", "SECONDARY", 799, "44");
    let mut other = now["databases"][0].clone();
    other["name"] = json!("stock");
    now["databases"].as_array_mut().expect("a list").push(other);
    target.set_sample_data(now);
    wait_for_polls(target, 2);
    let refused = refused("shop", estimate()).await;
    assert!(refused.starts_with("BTN-0172") && refused.contains("went back from 800 to 799"), "{refused}");
    assert!(refused.contains("stock was not in the earlier estimate"), "{refused}");
    assert!(target.orders().is_empty(), "nothing was forced");

    target.set_sample_data(replica_sample("SQL2", "SECONDARY", 800, "44"));
    wait_for_polls(target, 2);
}
