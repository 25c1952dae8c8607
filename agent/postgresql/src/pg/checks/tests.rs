//! Tests the checks against a real server, and the manual's list of them.

use std::{fs, os::unix::fs::PermissionsExt as _};

use baton_action_kit::ActionTestFixture;
use baton_model::action::pg::PgServer;
use baton_test_kit::{postgresql::PostgresDataDirectory, repository};
use serde_json::json;

use super::{CheckMethod::Find, *};
use crate::pg::server::find_and_inspect;

const PAGE: &str = "docs/reference/checks.md";

struct RunningServer {
    directory: PostgresDataDirectory,
    fixture: ActionTestFixture,
}

impl RunningServer {
    fn start() -> Self {
        let fixture = ActionTestFixture::new();
        let home = fixture.path("");
        fs::set_permissions(&home, fs::Permissions::from_mode(0o777)).expect("permissions");
        let directory = PostgresDataDirectory::below(&home).expect("PostgreSQL is installed");
        directory.initdb(&directory.user.role(), None, &[]).expect("a data directory");
        directory.configure("", 5432, &format!("unix_socket_directories = '{}'", home.display())).expect("settings");
        directory.start().expect("it starts");
        Self { directory, fixture }
    }

    /// Runs the checks as a step does, and returns the state with their findings.
    async fn check(&self, checks: &[Check]) -> PgServerState {
        let location: PgServer =
            serde_json::from_value(json!({ "data": self.directory.path, "service": "unused" })).expect("a server");
        let context = self.fixture.context("1", Duration::from_secs(30));
        let (server, status) = find_and_inspect(&location, &context).await.expect("a status");
        let session = open_session(&server, &status, &context).await.expect("a session");

        let mut state = PgServerState { role: PgServerRole::Primary, ..PgServerState::default() };
        run_checks(checks, &server, &status, session, &context, &mut state).await;
        state
    }
}

impl Drop for RunningServer {
    fn drop(&mut self) {
        self.directory.pg_ctl(&["stop", "-m", "immediate"]).output().expect("it stops");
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
