//! Tests the checks against a real server, and the manual's list of them.

use std::fs;

use baton_model::{
    database::{CommitEvidence, Database, PostgreSql, ServerReport, ServerSample},
    group::SAMPLE_BYTES_MAX,
    replication::{ReplicaState, ReplicationState},
};
use baton_test_kit::repository;
use serde_json::{Value, json};

use super::{CheckMethod::Find, *};
use crate::pg::test_support::RunningServer;

const PAGE: &str = "docs/reference/checks.md";

impl RunningServer {
    /// Runs the checks as a step does, and returns the state with their findings.
    async fn check(&self, checks: &[Check]) -> PgServerState {
        let (server, status, session) = self.connect().await;
        let context = self.fixture.context("1", Duration::from_secs(30));

        let mut state = PgServerState { role: PgServerRole::Primary, ..PgServerState::default() };
        run_checks(checks, &server, &status, session, &context, &mut state).await;
        state
    }
}

async fn query(on: CheckedServer<'_>, sql: &str) -> Result<Option<String>, Fault> {
    Ok(on.session.row(sql, &[]).await?.get(0))
}

fn warning(subject: &'static str, method: CheckMethod) -> Check {
    Check { subject, on_primary: Some(Effect::Warn), on_standby: None, in_steps: true, method }
}

#[tokio::test]
async fn check_that_fails_or_hangs_is_not_checked_and_stops_no_other() {
    let server = RunningServer::start();
    let checks = [
        warning("an error", Find(|on| Box::pin(query(on, "SELECT no_such_function()")))),
        warning("a slow query", Find(|on| Box::pin(query(on, "SELECT pg_sleep(600)::text")))),
        warning("the last", Find(|on| Box::pin(query(on, "SELECT 'found'")))),
    ];

    // On a busy machine, the last check may have no time left until the slow one is paused.
    server.check(&checks).await;
    let state = server.check(&checks).await;
    assert_eq!(Vec::from_iter(state.not_checked.keys()), ["a slow query", "an error"]);
    assert_eq!(state.warnings, ["found"]);
}

#[tokio::test]
async fn finding_stands_while_its_check_fails() {
    let server = RunningServer::start();
    server.check(&[warning("a check", Find(|on| Box::pin(query(on, "SELECT 'found'"))))]).await;
    let failing = [warning("a check", Find(|on| Box::pin(query(on, "SELECT no_such_function()"))))];

    for is_reported in [false, true] {
        let state = server.check(&failing).await;
        assert_eq!((state.warnings, !state.not_checked.is_empty()), (vec!["found".to_owned()], is_reported));
    }
}

fn read(data: &Value, primary: Option<&Value>) -> ServerReport {
    let host = "pg2".parse().expect("a name");
    PostgreSql.read(&ServerSample { host: &host, data, primary, peers: &[], databases: &[] }).expect("a report")
}

fn broken_methods() -> [(&'static str, CheckMethod); 3] {
    [
        ("fails", Find(|on| Box::pin(query(on, "SELECT no_such_function()")))),
        ("hangs", Find(|_| Box::pin(std::future::pending()))),
        ("overflows", Find(|_| Box::pin(async { Err(Fault::new(btn::PG_UNEXPECTED_STATE, "x".repeat(100_000), "")) }))),
    ]
}

/// Asserts on all that the coordinators take from a sample to release commits, and to accept a failover's target.
#[tokio::test]
async fn no_broken_check_hides_blocked_commits_or_refuses_a_failover() {
    let running = RunningServer::start();
    let primary = json!({
        "role": "primary", "system": "7", "timeline": 1, "wal": 9, "synchronous": "ANY 1 (pg2)",
        "replica": { "is_primary": true, "incarnation": "first" },
    });
    let standby = json!({
        "role": "standby", "system": "7", "timeline": 1, "wal": 9, "replayed": 9, "upstream": "pg1:5432",
        "streaming": true, "replica": { "is_streaming": true, "incarnation": "first" },
    });

    for row in CHECKS {
        for (fault, method) in broken_methods() {
            let (broken, case) = ([Check { method, ..*row }], format!("{} {fault}", row.subject));
            let mut samples = [primary.clone(), standby.clone()];
            for (data, effect) in samples.iter_mut().zip([row.on_primary, row.on_standby]) {
                let (server, status, session) = running.connect().await;
                let context = running.fixture.sample_context(Duration::from_millis(200));
                let mut state = PgServerState::parse(data).expect("a state");
                forget_checks(&server.data);
                run_checks(&broken, &server, &status, session, &context, &mut state).await;
                assert_eq!(state.not_checked.contains_key(row.subject), effect.is_some(), "{case}");

                let vitals = ReplicaState::from_result(data);
                *data = json!(state);
                <dyn Database>::shrink_if_too_large(&PostgreSql, data);
                assert!(data.to_string().len() <= SAMPLE_BYTES_MAX, "{case}");
                assert_eq!(ReplicaState::from_result(data), vitals, "{case}");
            }

            let [primary, standby] = &samples;
            assert!(read(primary, None).blocked_commits.is_some(), "{case}");
            assert_eq!(CommitEvidence::of(primary).asynchronous_subscription, None, "{case}");
            let target = read(standby, Some(primary));
            assert_eq!((target.status.state, target.cannot_take_over), (ReplicationState::Replicating, None), "{case}");
        }
    }
}

#[tokio::test]
async fn unchecked_subscription_counts_as_asynchronous() {
    let server = RunningServer::start();
    let (_, _, session) = server.connect().await;
    let create = "CREATE SUBSCRIPTION feed CONNECTION '' PUBLICATION feed WITH (connect = false)";
    let lock = ["BEGIN", "LOCK pg_subscription"];

    for (statements, expected) in [(&lock[..], false), (&["COMMIT", create], false), (&lock, true)] {
        for statement in statements {
            session.rows(statement, &[]).await.expect("it succeeds");
        }
        let found = CommitEvidence::of(&server.sample().await).asynchronous_subscription;
        assert_eq!(found.is_some(), expected, "{statements:?}: {found:?}");
    }
}

fn describe(effect: Option<Effect>) -> &'static str {
    match effect {
        None => "-",
        Some(Effect::Warn) => "warning",
        Some(Effect::RankLower) => "ranks lower",
        Some(Effect::RefusePromotion) => "no promotion",
        Some(Effect::ForbidStop) => "no stop",
        Some(Effect::CommitsFail) => "`commits-blocked`",
        Some(Effect::PartialOutage) => "`unusable-data`",
        Some(Effect::ArchiveFails) => "`archive`",
    }
}

#[test]
fn manual_lists_every_check() {
    let page = repository::read(PAGE);
    let (introduction, _) = page.split_once("| check |").expect("the page ends with the table");
    let rows = CHECKS
        .iter()
        .map(|own| format!("| {} | {} | {} |\n", own.subject, describe(own.on_primary), describe(own.on_standby)));
    let expected = format!(
        "{introduction}| check | on the primary | on a standby |\n| --- | --- | --- |\n{}",
        String::from_iter(rows)
    );

    if std::env::var_os("BATON_REGENERATE").is_some() {
        fs::write(repository::path(PAGE), &expected).expect("the page is written");
    }
    assert_eq!(repository::read(PAGE), expected, "run this test with BATON_REGENERATE=1");
}
