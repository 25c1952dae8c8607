//! Crash test fixture for PostgreSQL: a real primary, two synchronous standbys, and clients that write to all three.
//!
//! Automatic failovers and repairs only observe, because they would cancel the run under test.

use std::{collections::BTreeSet, fs, path::Path, time::Instant};

use anyhow::{Context as _, Result};
use async_trait::async_trait;
use baton_lab::{
    cluster::TestBatonCluster,
    group_file::LabGroupFile,
    packages,
    postgresql::{NAME, PostgresServer, PostgresServersWithBaton, PostgresTestServers, PostgresWriteClients},
    processes::TestProcessRegistry,
};
use baton_test_kit::poll::poll_until;
use serde_json::{Value, json};

use super::{
    CrashTestBinaries, DynRunbookFixture, RunbookFixture, args,
    database_group::{self, DETACHED, InitialRoles, LOST_WRITES, REPLICATING, STRAY_WRITES, WRITABLE},
};
use crate::{
    crash_target::ProcessToCrash,
    drive::{ClusterEnvironment, complete, failed_tasks},
    end_state::{AllowedEndStateDifference, EndStateToleranceRule, ObservedEndState},
    limits::{SETUP_RUN_TIMEOUT, SHORT_TIMEOUT},
    log::LoggedTaskId,
};

const MEMBERS: [&str; 3] = ["a1", "a2", "a3"];
const ACCEPT_DATA_LOSS: &str = "--accept-data-loss=orders";
const SLOT: &str = "barman";
const SYNCHRONOUS_STANDBYS: &str = "synchronous standbys";
const RAISED_CONNECTION_LIMIT: u32 = 60;
const NEW_PASSWORD: &str = "rotated-password";
/// The servers that have the slot, the setting or the password that the runbook distributes.
const UPDATED_SERVERS: &str = "updated servers";
/// The allowed differences if a server is killed during `failover` or `force`.
const AFTER_DATABASE_CRASH: [AllowedEndStateDifference; 2] = [
    AllowedEndStateDifference {
        prefix: database_group::ROLES[0],
        rule: EndStateToleranceRule::Instead { of: DETACHED, is: REPLICATING },
        reason: "a failover that lacks WAL starts the old primary as a standby, which may follow the new one",
    },
    AllowedEndStateDifference {
        prefix: SYNCHRONOUS_STANDBYS,
        rule: EndStateToleranceRule::Instead { of: "0", is: "1" },
        reason: "the rejoin of a standby that the run could not repoint also turns synchronous replication on again",
    },
];

struct PostgresFixture {
    // This field is declared first so that the clients stop before the servers do.
    clients: PostgresWriteClients,
    lab: PostgresServersWithBaton,
    runbook: &'static str,
    before: InitialRoles,
    /// When the initial state was ready.
    since: Instant,
}

impl ClusterEnvironment for PostgresFixture {
    fn cluster(&self) -> &TestBatonCluster {
        &self.lab.cluster
    }
}

pub async fn build(
    runbook: &'static str,
    directory: &Path,
    programs: &CrashTestBinaries,
) -> Result<Box<DynRunbookFixture>> {
    let installed = packages::ensure(&packages::POSTGRESQL, |line| eprintln!("{line}")).await?;
    let world = PostgresTestServers::build_with_standbys(directory, &installed, 2).await?;
    let [_, x, y, _] = world.network.address(1).octets();
    let mut cluster =
        TestBatonCluster::start(&world.registry, &directory.join("baton"), [x, y], programs.binaries.clone())?;
    world.add_agents(&mut cluster)?;
    let lab =
        PostgresServersWithBaton { cluster, world, group_file: LabGroupFile::new(directory.join("files/group.yaml")) };

    let mut vars = json!({ "patch": [installed.postgres_binary("pg_isready"), "--version"] });
    if matches!(runbook, "slots" | "copy-slots") {
        vars["permanent_slots"] = json!([SLOT]);
        lab.world.servers[0].run(&format!("SELECT pg_create_physical_replication_slot('{SLOT}', true)")).await?;
    }

    let overrides = json!({ "vars": vars, "samples": { "replication": { "every": "1s" } } });
    lab.write_group("observe")?;
    lab.group_file.merge("replication: { synchronous: { count: 1 } }")?;
    lab.group_file.apply_overrides(&lab.cluster, &overrides.to_string())?;

    let clients = PostgresWriteClients::start(&lab.world.servers, 0).await?;
    let (before, since) = (InitialRoles::default(), Instant::now());
    let mut fixture = PostgresFixture { clients, lab, runbook, before, since };
    if !matches!(runbook, "synchronous" | "adjust-synchronous") {
        fixture.run(&["run", NAME, "synchronous"]).await?;
    }
    if runbook == "rejoin" {
        fixture.prepare_next("force").await?;
        fixture.run(&fixture.start_args()).await?;
    }
    fixture.prepare_next(runbook).await?;
    Ok(Box::new(fixture))
}

/// Returns the values of a query that selects one `bigint` column.
async fn select_numbers(server: &PostgresServer, sql: &str) -> Result<BTreeSet<i64>> {
    let rows = server.client().await?.query(sql, &[]).await.with_context(|| format!("{}: {sql}", server.name))?;
    Ok(rows.iter().map(|row| row.get(0)).collect())
}

/// Counts the rows of `source`, which is a table with an optional `WHERE` clause.
async fn count_rows(server: &PostgresServer, source: &str) -> Result<i64> {
    select_numbers(server, &format!("SELECT count(*) FROM {source}")).await?.pop_first().context("a count")
}

impl PostgresFixture {
    fn servers(&self) -> &[PostgresServer] {
        &self.lab.world.servers
    }

    fn server(&self, host: &str) -> Result<&PostgresServer> {
        self.servers().iter().find(|server| server.name == host).with_context(|| format!("unknown host {host}"))
    }

    /// Returns the state in which the runbook leaves the former primary, or `None` if the role does not move.
    fn former_primary(&self) -> Option<&'static str> {
        match self.runbook {
            "switchover" | "patch" => Some(REPLICATING),
            "failover" | "force" => Some(DETACHED),
            _ => None,
        }
    }

    /// Returns the server that must be primary after the run.
    fn final_primary(&self) -> usize {
        if self.former_primary().is_some() { self.before.standby() } else { self.before.primary }
    }

    /// Returns the number of synchronous standbys after the run.
    fn final_synchronous_standbys(&self) -> usize {
        match self.runbook {
            "failover" | "force" => 1,
            _ => 2,
        }
    }

    /// Runs a runbook without faults.
    async fn run(&mut self, words: &[impl AsRef<str>]) -> Result<()> {
        let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
        complete(self, &words, SETUP_RUN_TIMEOUT).await.map(drop)
    }

    /// Makes a member a standby without changing its data.
    async fn repoint(&mut self, member: usize) -> Result<()> {
        let member = format!("member={}", MEMBERS[member]);
        self.run(&["run", NAME, "rejoin", "-i", &member, "-i", "at_worst=follow"]).await
    }

    /// Waits until the primary acknowledges a write, and Baton considers both standbys ready.
    async fn wait_until_healthy(&self) -> Result<()> {
        self.clients.wait_for_ack(self.before.primary, Instant::now(), SHORT_TIMEOUT).await?;
        self.servers()[self.before.primary].wait_for_standbys(2).await?;
        database_group::wait_for_ready_standbys(&self.lab.cluster, NAME)
    }

    /// Kills the primary once both standbys have every write of the clients, because a standby that is ahead of the new
    /// primary cannot follow it. If `diverge` is set, the primary first writes WAL that no standby receives, so that
    /// its rejoin needs `pg_rewind`.
    async fn kill_primary(&self, diverge: bool) -> Result<()> {
        let primary = &self.servers()[self.before.primary];
        let session = primary.client().await?;
        session.batch_execute("BEGIN; LOCK TABLE writes IN EXCLUSIVE MODE").await?;
        primary.wait_for_standbys(2).await?;
        if diverge {
            primary.pause_wal_senders();
            primary.run("SET synchronous_commit = local; CREATE TABLE unreplicated ()").await?;
        }
        // The postmaster dies first. It would otherwise start crash recovery when it sees another process die.
        primary.kill()
    }

    /// Leaves the primary read-only, as after its agent has stopped it and the host has rebooted.
    fn restart_primary_as_standby(&self) -> Result<()> {
        let primary = &self.servers()[self.before.primary];
        primary.run_init_script("stop")?;
        fs::write(primary.data().join("standby.signal"), "")?;
        primary.run_init_script("start")
    }

    /// Changes a setting that needs a restart, and that the standbys need before the primary.
    async fn raise_connection_limit(&self) -> Result<()> {
        for server in self.servers() {
            server.run(&format!("ALTER SYSTEM SET max_connections = {RAISED_CONNECTION_LIMIT}")).await?;
            server.run("SELECT pg_reload_conf()").await?;
        }
        Ok(())
    }

    /// Changes the secret on all hosts. The database `template1` then asks for the password, so that it can be tested.
    async fn store_new_password(&self) -> Result<()> {
        for server in self.servers() {
            fs::write(self.lab.cluster.agent_directory(&server.name).join("secrets/replication"), NEW_PASSWORD)?;
            let rules = server.data().join("pg_hba.conf");
            fs::write(&rules, format!("host template1 all 127.0.0.0/8 md5\n{}", fs::read_to_string(&rules)?))?;
            server.run("SELECT pg_reload_conf()").await?;
        }
        Ok(())
    }

    /// Whether a running server counts for [`UPDATED_SERVERS`].
    async fn is_updated(&self, server: &PostgresServer) -> Result<bool> {
        match self.runbook {
            "restart" => {
                let raised =
                    format!("pg_settings WHERE name = 'max_connections' AND setting = '{RAISED_CONNECTION_LIMIT}'");
                Ok(count_rows(server, &raised).await? == 1)
            }
            "rotate-password" => {
                let url = format!("postgresql://postgres:{NEW_PASSWORD}@{}:{}/template1", server.address, server.port);
                let is_accepted = server.postgres("psql", &["-Xwc", "SELECT", &url]).is_ok();
                let stored = fs::read_to_string(server.data().join("baton.pgpass")).unwrap_or_default();
                Ok(is_accepted && (stored.contains(NEW_PASSWORD) || server.is_writable().await?))
            }
            _ => Ok(count_rows(server, &format!("pg_replication_slots WHERE slot_name = '{SLOT}'")).await? == 1),
        }
    }

    async fn is_streaming(&self, standby: usize, primary: usize) -> Result<bool> {
        let (standby, upstream) = (&self.servers()[standby], &self.servers()[primary].address);
        let receivers = format!("pg_stat_wal_receiver WHERE status = 'streaming' AND sender_host = '{upstream}'");
        Ok(standby.postmaster().is_some() && count_rows(standby, &receivers).await? == 1)
    }

    /// Returns a server's role. A standby replicates only if it has all `acknowledged` writes.
    async fn observe_role(&self, index: usize, acknowledged: &BTreeSet<i64>) -> Result<&'static str> {
        let server = &self.servers()[index];
        if server.postmaster().is_some() && server.is_writable().await? {
            return Ok(WRITABLE);
        }
        if !self.is_streaming(index, self.final_primary()).await? {
            return Ok(DETACHED);
        }
        let present = select_numbers(server, "SELECT number FROM writes").await?;
        let is_rewound = count_rows(server, "pg_tables WHERE tablename = 'unreplicated'").await? == 0;
        Ok(if acknowledged.is_subset(&present) && is_rewound { REPLICATING } else { "has other rows than the primary" })
    }
}

#[async_trait(?Send)]
impl RunbookFixture for PostgresFixture {
    fn group(&self) -> &str {
        NAME
    }

    fn start_args(&self) -> Vec<String> {
        let standby = MEMBERS[self.before.standby()];
        match self.runbook {
            "switchover" | "failover" => args(&[self.runbook, NAME, "--to", standby]),
            "patch" => args(&["run", NAME, self.runbook, "--to", standby]),
            "force" => args(&["failover", NAME, "--to", standby, ACCEPT_DATA_LOSS]),
            "copy-slots" => args(&["run", NAME, "copy-slots", "-i", &format!("member={standby}")]),
            "rejoin" => args(&["run", NAME, "rejoin", "-i", &format!("member={standby}"), ACCEPT_DATA_LOSS]),
            other => args(&["run", NAME, other]),
        }
    }

    fn process_handles(&mut self) -> (&mut TestBatonCluster, &TestProcessRegistry) {
        (&mut self.lab.cluster, &self.lab.world.registry)
    }

    /// Returns the task's host, or the final primary if that host's server is down.
    fn database(&self, task: &LoggedTaskId) -> Result<Option<String>> {
        let own = self.server(&task.host)?;
        Ok(Some(if own.postmaster().is_some() { own } else { &self.servers()[self.final_primary()] }.name.clone()))
    }

    async fn kill_database(&mut self, machine: &str) -> Result<bool> {
        let server = self.server(machine)?;
        let was_running = server.postmaster().is_some();
        if was_running {
            server.power_off()?;
        }
        Ok(was_running)
    }

    async fn start_database(&mut self, machine: &str) -> Result<()> {
        let server = self.server(machine)?;
        let port = format!("--port={}", server.port);
        // A step may start the server at the same time, which makes this start fail.
        poll_until(SHORT_TIMEOUT, "start of the killed server", || match server.postmaster() {
            Some(_) => server.postgres("pg_isready", &["-h", &server.address, &port]).map(drop),
            None => server.run_init_script("start"),
        })
    }

    fn database_names(&self, machine: &str) -> Vec<String> {
        args(&[machine])
    }

    fn tolerated_error_codes(&self) -> &'static [&'static str] {
        &[
            "BTN-0503", // The init script fails, because the server is killed or started at the same time.
            "BTN-0710", // A connection is refused.
            "BTN-0714", // A session is lost.
            "BTN-0832", // The local server is down.
            "BTN-0833", // An unclean shutdown proves nothing.
            "BTN-0834", // The server is not in the expected state.
            "BTN-0835", // The standby is down, or does not stream.
            "BTN-0837", // The server is down, or has restarted in another role.
            "BTN-0838", // A promotion is interrupted.
            "BTN-0839", // pg_rewind loses its source.
            "BTN-0840", // The upstream is down.
            "BTN-0841", // A synchronous standby is down.
            "BTN-0846", // The standby does not start, because it is killed or started at the same time.
        ]
    }

    fn needs_operator_after_database_crash(&self) -> bool {
        true
    }

    /// Planned work needs a primary. If it has restarted as a standby, the rollback halts and says to run `start`.
    async fn prepare_repeated_run(&mut self) -> Result<()> {
        if matches!(self.runbook, "switchover" | "patch" | "restart" | "rotate-password") {
            if !self.servers()[self.before.primary].is_writable().await? {
                self.run(&["run", NAME, "start"]).await?;
            }
            self.wait_until_healthy().await?;
        }
        Ok(())
    }

    /// Repeats the work of the steps with `on_failure: continue`, if the run reports that one has failed.
    async fn repair_after_database_crash(&mut self, view: &Value) -> Result<()> {
        let (primary, faults) = (self.final_primary(), failed_tasks(view));
        for member in (0..MEMBERS.len()).filter(|member| *member != primary) {
            let must_follow = member != self.before.primary || self.former_primary() == Some(REPLICATING);
            let has_failed = faults.iter().any(|task| task["host"] == self.servers()[member].name);
            if must_follow && has_failed && !self.is_streaming(member, primary).await? {
                self.repoint(member).await?;
            }
        }
        // A self-healing group silently leaves out a standby that is down, and expects a repair to add it again.
        if self.final_synchronous_standbys() == 2 {
            self.servers()[primary].wait_for_standbys(2).await?;
            self.run(&["run", NAME, "synchronous"]).await?;
        }
        Ok(())
    }

    async fn prepare_next(&mut self, next: &'static str) -> Result<()> {
        self.before = InitialRoles::read(&self.lab.cluster, NAME)?;
        let previous = std::mem::replace(&mut self.runbook, next);
        if (previous, self.runbook) == ("failover", "force") {
            self.repoint(self.before.standby()).await?;
        }
        if self.runbook != "rejoin" {
            self.wait_until_healthy().await?;
        }
        match self.runbook {
            "failover" | "force" => self.kill_primary(self.runbook == "force").await?,
            "start" => self.restart_primary_as_standby()?,
            "restart" => self.raise_connection_limit().await?,
            "rotate-password" => self.store_new_password().await?,
            _ => {}
        }
        (self.before, self.since) = (InitialRoles::read(&self.lab.cluster, NAME)?, Instant::now());
        Ok(())
    }

    async fn end_state(&mut self) -> Result<ObservedEndState> {
        let mut state = ObservedEndState::default();
        self.before.record_changes(&self.lab.cluster, NAME, &mut state)?;
        let primary = self.final_primary();
        self.clients.wait_for_ack(primary, Instant::now(), SHORT_TIMEOUT).await?;
        let acknowledged: BTreeSet<i64> =
            (0..MEMBERS.len()).flat_map(|server| self.clients.acknowledged_by(server)).collect();
        let present = select_numbers(&self.servers()[primary], "SELECT number FROM writes").await?;
        state.record(LOST_WRITES, acknowledged.difference(&present).count());
        let took_over = self.clients.first_ack_since(primary, self.since).context("a write on the primary")?;
        let others = (0..MEMBERS.len()).filter(|server| *server != primary);
        let stray = others.filter_map(|server| self.clients.first_ack_since(server, took_over));
        state.record(STRAY_WRITES, stray.count());
        let mut updated = 0;
        for (index, server) in self.servers().iter().enumerate() {
            let role = self.observe_role(index, &acknowledged).await?;
            state.record(self.before.fact(index), role);
            if role != DETACHED && self.is_updated(server).await? {
                updated += 1;
            }
        }
        state.record(UPDATED_SERVERS, updated);
        let synchronous = "pg_stat_replication WHERE sync_state IN ('sync', 'quorum')";
        state.record(SYNCHRONOUS_STANDBYS, count_rows(&self.servers()[primary], synchronous).await?);
        Ok(state)
    }

    fn expected(&self) -> Vec<(&'static str, String)> {
        let updated = match self.runbook {
            "slots" | "restart" | "rotate-password" => MEMBERS.len(),
            "copy-slots" => 2,
            _ => 0,
        };
        let mut expected = database_group::expected(self.former_primary());
        expected.extend([
            (self.before.fact(2), REPLICATING.to_owned()),
            (SYNCHRONOUS_STANDBYS, self.final_synchronous_standbys().to_string()),
            (UPDATED_SERVERS, updated.to_string()),
        ]);
        expected
    }

    fn tolerances(&self, party: ProcessToCrash) -> &'static [AllowedEndStateDifference] {
        let is_forced = self.former_primary() == Some(DETACHED);
        if party == ProcessToCrash::Database && is_forced { &AFTER_DATABASE_CRASH } else { &[] }
    }
}
