//! Samples, restarts and repairs PostgreSQL servers whose files, settings or sessions are in the way.

use std::{sync::Arc, time::Duration};

use baton_agent::{
    action::{ActionContext, ActionContextOptions},
    bind,
    system::HostServiceEnvironment,
};
use baton_lab::postgresql::PostgresServer;
use baton_model::{action::Action, database::PgServerState, outcome::TaskReport};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{
    agent_process::{StaticSecretProvider, policy},
    pg::PostgresPairFixture,
};

mod long {
    mod damage;
    mod settings;
    mod shutdowns;
    mod slots;
}

const SAMPLE_TIMEOUT: Duration = Duration::from_secs(5);
const CONDITION_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `replica.status` without a task, as the sampler does. A step leaves most checks out.
async fn take_sample(server: &PostgresServer) -> Result<PgServerState, String> {
    let action = Action::parse("replica.status", &json!({ "server": server.location() }));
    let action = bind(&action.unwrap_or_else(|error| panic!("{error}"))).expect("a supported action");
    let context = ActionContext::new(ActionContextOptions {
        task: None,
        directory: None,
        run_directory: None,
        policy: Arc::new(policy()),
        secrets: Arc::new(StaticSecretProvider),
        host: HostServiceEnvironment::default(),
        timeout: SAMPLE_TIMEOUT,
        cancel: CancellationToken::new(),
        progress: None,
    });

    let sampled = action.act(&context.expect("a context")).await.map_err(|failure| failure.to_string())?;
    Ok(serde_json::from_value(sampled.data).expect("a server's state"))
}

async fn wait_for_sample(server: &PostgresServer, is_awaited: impl Fn(&PgServerState) -> bool) -> PgServerState {
    let deadline = Instant::now() + CONDITION_TIMEOUT;
    loop {
        match take_sample(server).await {
            Ok(state) if is_awaited(&state) => return state,
            other => assert!(Instant::now() < deadline, "the last sample is {other:?}"),
        }
        sleep(Duration::from_millis(100)).await;
    }
}

fn mentions(finding: &Option<String>, text: &str) -> bool {
    finding.as_ref().is_some_and(|finding| finding.contains(text))
}

async fn query(server: &PostgresServer, expression: &str) -> String {
    let client = server.client().await.expect("the server responds");
    client.query_one(&format!("SELECT ({expression})::text"), &[]).await.expect("a row").get(0)
}

/// Each action gets a new agent, which has no session with the server yet.
async fn perform(pair: &PostgresPairFixture, action: &str, server: &PostgresServer, mut params: Value) -> TaskReport {
    params["server"] = server.location();
    pair.agent().perform("1", action, &params).await
}

async fn expect_success(
    pair: &PostgresPairFixture,
    action: &str,
    server: &PostgresServer,
    params: Value,
) -> TaskReport {
    let report = perform(pair, action, server, params).await;
    assert!(report.outcome.is_success(), "{action}: {report:?}; {}", server.log_tail());
    report
}

#[track_caller]
fn assert_fault(report: &TaskReport, text: &str) {
    assert!(report.fault.as_ref().is_some_and(|fault| fault.message.contains(text)), "{report:?}");
}

fn quorum_params(required_acks: u8, standbys: &[&str]) -> Value {
    json!({ "quorum": { "required_acks": required_acks, "standbys": standbys } })
}
