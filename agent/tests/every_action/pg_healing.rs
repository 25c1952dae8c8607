//! What a self-healing PostgreSQL group needs from the agent on each of its servers.

use std::{sync::Arc, time::Duration};

use anyhow::Result;
use arc_swap::ArcSwap;
use baton_agent::{runner::ActionRunner, system::HostServiceEnvironment};
use baton_lab::postgresql::PostgresServer;
use baton_model::action::pg::PgServer;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::{
    agent::CrashableAgent,
    agent_process::{StaticSecretProvider, policy},
    pg_leftovers::append,
};

mod long {
    mod archive;
    mod client_gate;
    mod findings;
    mod recovery;
}

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Performs what the agent does outside any task.
fn runner() -> ActionRunner {
    ActionRunner {
        policy: Arc::new(ArcSwap::from_pointee(policy())),
        secrets: Arc::new(StaticSecretProvider),
        host: HostServiceEnvironment::default(),
        bind: Arc::new(baton_agent::bind),
    }
}

fn location(server: &PostgresServer) -> PgServer {
    serde_json::from_value(server.location()).expect("a server")
}

async fn eventually(description: &str, mut check: impl AsyncFnMut() -> Result<()>) {
    let deadline = Instant::now() + TIMEOUT;
    while let Err(error) = check().await {
        assert!(Instant::now() < deadline, "timed out waiting for {description}: {error:#}");
        sleep(POLL_INTERVAL).await;
    }
}

async fn execute(server: &PostgresServer, sql: &str) {
    server.run(sql).await.expect("the statement succeeds");
}

async fn query(server: &PostgresServer, expression: &str) -> Result<String> {
    Ok(server.client().await?.query_one(&format!("SELECT ({expression})::text"), &[]).await?.get(0))
}

async fn alter_system(server: &PostgresServer, setting: &str) {
    execute(server, &format!("ALTER SYSTEM SET {setting}")).await;
    execute(server, "SELECT pg_reload_conf()").await;
}

fn restart_with(server: &PostgresServer, settings: &str) {
    server.run_init_script("stop").expect("it stops");
    append(server, "postgresql.conf", settings);
    server.run_init_script("start").expect("it starts");
}

/// Performs an action in a new run, and returns its result.
async fn perform(agent: &CrashableAgent, action: &str, server: &PostgresServer, mut params: Value) -> Value {
    params["server"] = server.location();
    agent.next_run();
    let report = agent.perform("1", action, &params).await;
    assert!(report.outcome.is_success(), "{action}: {report:?}; {}", server.log_tail());
    report.data
}

fn quorum(standbys: &[&str]) -> Value {
    json!({ "required_acks": standbys.len(), "standbys": standbys })
}
