//! Runs single actions and probes on a real primary and its replica, in the test's own process.

use std::{
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use baton_action_kit::ActionTestFixture;
use baton_agent::{action::ActionContext, bind, probe::ProbeResult};
use baton_lab::mariadb::Flavor;
use baton_model::{
    action::{Action, mysql::MySqlProbe},
    database::{Database, mysql::MySql},
    outcome::DryRunObservation,
    replication::{ReplicationState, ReplicationStatus},
};
use baton_test_kit::poll::poll_until;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use super::ServerPair;

mod long {
    mod endpoints;
    mod events;
    mod fencing;
    mod promotion;
    mod samples;
}

const TIMEOUT: Duration = Duration::from_secs(60);
const SLEEPING_SESSIONS: &str = "information_schema.processlist WHERE info = 'DO SLEEP(600)'";

/// Server 0 starts as the primary, and has the table `shop.orders`.
struct ActionLab {
    flavor: Flavor,
    pair: ServerPair,
    fixture: ActionTestFixture,
    runtime: Runtime,
}

fn for_each_flavor(test: impl Fn(&mut ActionLab)) {
    for flavor in [Flavor::MariaDb, Flavor::MySql("8.4")] {
        if flavor.bin_dir().exists() {
            eprintln!("flavor: {flavor:?}");
            test(&mut ActionLab::start(flavor));
        } else {
            eprintln!("NOT TRIED: {flavor:?} is not installed");
        }
    }
}

impl ActionLab {
    fn start(flavor: Flavor) -> Self {
        let pair = ServerPair::start(flavor);
        let lab = Self { flavor, pair, fixture: ActionTestFixture::new(), runtime: Runtime::new().expect("a runtime") };
        lab.wait_for_replica();
        lab
    }

    fn address(&self, host: usize) -> &str {
        &self.pair.servers[host].address
    }

    /// Runs statements as root. They are written in MariaDB's terms.
    #[track_caller]
    fn sql(&self, host: usize, sql: &str) -> String {
        self.pair.servers[host].sql(&self.flavor.translate(sql)).expect("the statements succeed")
    }

    fn wait_for_result(&self, host: usize, sql: &str, expected: &str) {
        let found = poll_until(TIMEOUT, sql, || {
            let actual = self.pair.servers[host].sql(sql)?;
            ensure!(actual == expected, "{actual}");
            Ok(())
        });
        found.expect("the expected result");
    }

    /// Returns whether the server accepts an application's order.
    fn insert(&self, host: usize) -> bool {
        self.pair.servers[host].order_client().insert("order").expect("the client runs")
    }

    /// Waits until server 1 has applied everything that server 0 has written so far.
    fn wait_for_replica(&self) {
        const LAST_ORDER: &str = "SELECT MAX(id) FROM shop.orders";
        assert!(self.insert(0));
        self.wait_for_result(1, LAST_ORDER, &self.sql(0, LAST_ORDER));
    }

    /// Kills a server, and starts it read-only with these further options.
    fn restart(&mut self, host: usize, options: &[&str]) {
        let server = &mut self.pair.servers[host];
        server.kill();
        server.options = options.iter().map(|option| (*option).to_owned()).collect();
        server.start(&self.pair.registry).expect("the server starts");
    }

    /// Takes a lock in a session that lasts until [`Self::unlock`].
    fn lock(&self, host: usize, statement: &str) -> Child {
        let session = spawn(self.pair.servers[host].root_client().args(["-e", &format!("{statement}; DO SLEEP(600)")]));
        self.wait_for_sleeping_sessions(host, 1);
        session
    }

    fn unlock(&self, host: usize, mut session: Child) {
        let id = self.sql(host, &format!("SELECT id FROM {SLEEPING_SESSIONS}"));
        self.sql(host, &format!("KILL {id}"));
        session.wait().expect("the client ends");
        self.wait_for_sleeping_sessions(host, 0);
    }

    fn wait_for_sleeping_sessions(&self, host: usize, count: usize) {
        self.wait_for_result(host, &format!("SELECT COUNT(*) FROM {SLEEPING_SESSIONS}"), &count.to_string());
    }

    fn parse(&self, host: usize, action: &str, params: Value) -> Action {
        Action::parse(action, &self.pair.with_server(host, params)).expect("parameters")
    }

    fn act(&self, action: &Action, context: &ActionContext) -> Result<Value> {
        Ok(self.runtime.block_on(bind(action)?.act(context))?.data)
    }

    /// Performs an action as the step with this ID, and returns its data.
    fn try_step(&self, step: &str, host: usize, action: &str, params: Value) -> Result<Value> {
        self.act(&self.parse(host, action, params), &self.fixture.context(step, TIMEOUT))
    }

    #[track_caller]
    fn perform(&self, host: usize, action: &str, params: Value) -> Value {
        self.try_step("1", host, action, params).expect(action)
    }

    fn observe(&self, host: usize, action: &str) -> DryRunObservation {
        let action = bind(&self.parse(host, action, json!({}))).expect("an action");
        self.runtime.block_on(action.observe(&self.fixture.context("1", TIMEOUT))).expect("an observation")
    }

    fn sample(&self, host: usize) -> Result<Value> {
        self.act(&self.parse(host, "mysql.state", json!({ "tables": true })), &self.fixture.sample_context(TIMEOUT))
    }

    /// Waits until `accepts` holds for the status of server 1.
    fn wait_for_status(&self, description: &str, accepts: impl Fn(&ReplicationStatus) -> bool) {
        let found = poll_until(TIMEOUT, description, || {
            let primary = self.sample(0).ok();
            let status =
                <dyn Database>::status(&MySql, &"h2".parse().expect("a name"), &self.sample(1)?, primary.as_ref());
            let status = status.context("the sample has no status")?;
            ensure!(accepts(&status), "{status:?}");
            Ok(())
        });
        found.expect("the expected status");
    }

    fn wait_until_broken(&self, reason: &str) {
        self.wait_for_status(reason, |own| own.state == ReplicationState::Broken && own.reason.contains(reason));
    }

    fn wait_until_replicating(&self) {
        self.wait_for_status("a healthy replica", |own| own.state == ReplicationState::Replicating);
    }

    /// Waits until the probe reports this problem, or passes if there is none.
    fn wait_for_probe(&self, host: usize, check: &str, problem: Option<&str>) {
        let params = json!({ "check": check, "servers": [self.address(0), self.address(1)] });
        let probe: MySqlProbe = serde_json::from_value(self.pair.with_server(host, params)).expect("a probe");

        let found = poll_until(TIMEOUT, check, || {
            let result = self.runtime.block_on(baton_agent_mysql::probe(&probe, &self.fixture.sample_context(TIMEOUT)));
            let is_expected = match problem {
                Some(problem) => matches!(&result, ProbeResult::Stopped(text) if text.contains(problem)),
                None => matches!(result, ProbeResult::Healthy(_)),
            };
            ensure!(is_expected, "{result:?} instead of {problem:?}");
            Ok(())
        });
        found.expect("the expected result");
    }
}

fn spawn(client: &mut Command) -> Child {
    client.stderr(Stdio::null()).spawn().expect("the client runs")
}
