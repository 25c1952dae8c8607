//! Tests that a run executes exactly the plan that was shown to the operator. The run is refused if the group is busy,
//! or if the group, runbook or epoch has changed since the plan was made.

use baton_platform::identity::OperatorRole;
use baton_proto::v1::{self as pb, operator_client::OperatorClient};
use baton_system_tests::{
    TestInstallation,
    calls::{call_leader, format_error, plan_request},
    procedure::{HOSTS, define, gate, write},
};
use serde_json::Value;
use tonic::transport::Channel;

fn work() -> String {
    format!("runbook: work\nsteps:\n  - name: Work\n    {}", gate("app", "work"))
}
const MOVE: &str = "runbook: switchover\nsteps:\n  - role.transfer: {}\n";

#[test]
fn second_run_on_busy_group_is_refused() {
    let world = TestInstallation::start(&HOSTS);
    define(&world, &[("work", &work()), ("switchover", MOVE)]);
    let run = world.start_run(&["run", "shop", "work"]);
    world.wait_for_gate("work", 1);
    let remedy = format!("baton watch {run}");
    let expected = ["shop", run.as_str(), remedy.as_str()];
    world.baton(&["run", "shop", "work", "--yes"]).assert_refused("BTN-0101", &expected);
    world.baton(&["switchover", "shop", "--to", "b", "--yes"]).assert_refused("BTN-0101", &expected);
    // While a run is in progress, the group file and its runbooks cannot be changed either.
    write(&world, "description: other\n", &[("work", &work()), ("switchover", MOVE)]);
    let output = world.baton(&["apply", &world.path("shop.yaml").display().to_string()]);
    assert_ne!(output.code, 0, "a duplicate key must be refused: {output:?}");
    write(
        &world,
        "windows: { night: { days: [sun], from: '02:30', to: '05:00', time_zone: Europe/Berlin } }\n",
        &[("work", &work())],
    );
    world.baton(&["apply", &world.path("shop.yaml").display().to_string()]).assert_refused("BTN-0101", &[&run]);
    world.release("work");
    world.wait_for_end(&run, "succeeded");
    assert_eq!((world.effects("work"), world.json(&["status"])["groups"][0]["epoch"].as_u64()), (1, Some(1)));
    let next = world.baton(&["switchover", "shop", "--to", "b", "--yes"]);
    assert_eq!(next.code, 0, "the group is free again: {next:?}");
}

/// Requests a plan, calls `meanwhile`, and then tries to start a run from that plan.
async fn start_after(
    world: &TestInstallation,
    request: pb::PlanRequest,
    meanwhile: impl FnOnce(),
) -> Result<String, String> {
    let identity = world.cluster.operator("operator", OperatorRole::Admin).expect("an identity");
    let plan = async |mut client: OperatorClient<Channel>| client.plan(request.clone()).await;
    let view = call_leader(&world.cluster, &identity, plan).await.map_err(|status| format_error(&status))?;
    let view: Value = serde_json::from_slice(&view.document).expect("a document");
    meanwhile();
    let request = pb::StartRequest {
        request_id: "one".to_owned(),
        plan: Some(request.clone()),
        digest: view["digest"].as_str().expect("a digest").to_owned(),
        shown: serde_json::to_vec(&view["plan"]).expect("a document").into(),
        ..pb::StartRequest::default()
    };
    let start = async || {
        let start = async |mut client: OperatorClient<Channel>| client.start(request.clone()).await;
        let response = call_leader(&world.cluster, &identity, start).await;
        response.map(|reply| reply.run).map_err(|status| format_error(&status))
    };
    let (first, again) = (start().await, start().await);
    assert_eq!(first, again, "a repeated start request must be idempotent");
    first
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_plan_is_refused_with_description_of_the_change() {
    let world = TestInstallation::start(&HOSTS);
    let runbooks = [("work", work()), ("switchover", MOVE.to_owned())];
    let files: Vec<(&str, &str)> = runbooks.iter().map(|(name, text)| (*name, text.as_str())).collect();
    define(&world, &files);
    world.release("work");

    let refused = start_after(&world, plan_request("work", ""), || {
        write(
            &world,
            "windows: { night: { days: [sun], from: '02:30', to: '05:00', time_zone: Europe/Berlin } }\n",
            &files,
        );
        world.apply("shop");
    });
    let refused = refused.await.expect_err("refused");
    let has = |expected: &[&str]| {
        assert!(contains_all(&refused, expected), "{refused}");
    };
    has(&["BTN-0102", "revision 1 of group shop, now 2", "baton plan shop work"]);

    let refused = start_after(&world, plan_request("work", ""), || {
        world.write("work.yaml", &work().replace("name: Work", "name: Other work"));
        world.apply("shop");
    });
    let refused = refused.await.expect_err("refused");
    assert!(contains_all(&refused, &["BTN-0102", "runbook work with digest", "steps differ: 1"]), "{refused}");

    let refused = start_after(&world, plan_request("work", ""), || {
        let output = world.baton(&["switchover", "shop", "--to", "b", "--yes"]);
        assert_eq!(output.code, 0, "{output:?}");
    });
    let refused = refused.await.expect_err("refused");
    assert!(
        contains_all(&refused, &["BTN-0102", "when a was primary in epoch 1", "now b is primary in epoch 2"]),
        "{refused}"
    );

    assert_eq!(world.effects("work"), 0, "nothing ran");
    let run = start_after(&world, plan_request("work", ""), || {}).await.expect("started");
    world.wait_for_end(&run, "succeeded");
    assert_eq!(world.effects("work"), 1);
}

fn contains_all(refused: &str, expected: &[&str]) -> bool {
    expected.iter().all(|part| refused.contains(part))
}
