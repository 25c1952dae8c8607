//! Tests the promoted copy: a write, every table, the user's checks, libraries and indexes.

use std::path::Path;

use baton_agent_host::system::{
    program::{ProgramError, ProgramOutput, ProgramSpec},
    sandbox::Sandbox,
};
use baton_encoding::{join_truncated, truncate_bytes};
use baton_model::{
    action::pg::PgRehearsalCheck,
    outcome::Fault,
    rehearsal::{INDEX_CHECK, RehearsalCheckResult, TABLE_CHECK},
};
use tokio::time::{Instant, timeout};

use super::{Rehearsal, failed, time_since};
use crate::{
    pg::server::databases,
    postgres::{PgSession, PgSocketLogin},
};

/// The results of all checks must fit into the task's report.
const FAILURE_BYTES_MAX: usize = 240;
const NAMED_FAILURES_MAX: usize = 3;
const WRITE: &str = "CREATE SCHEMA baton_rehearsal; CREATE TABLE baton_rehearsal.written AS SELECT now()";
/// A limit of -2 marks a database whose drop was interrupted.
const OPEN_DATABASES: &str = "UPDATE pg_database SET datallowconn = true WHERE datconnlimit <> -2 AND datname <> 'template0' \
                              RETURNING datname::text";
const LIST_TABLES: &str = "SELECT oid::regclass::text FROM pg_class \
                           WHERE relkind IN ('r', 'm') AND relispopulated AND relpersistence <> 't'";
const HAS_AMCHECK: &str = "SELECT EXISTS (SELECT FROM pg_available_extensions WHERE name = 'amcheck')";
const INSTALL_AMCHECK: &str = "CREATE EXTENSION IF NOT EXISTS amcheck SCHEMA pg_catalog";
const AMCHECK_SCHEMA: &str = "SELECT extnamespace::regnamespace::text FROM pg_extension WHERE extname = 'amcheck'";
/// The functions in an index's expressions may rely on the database's search path.
const USE_DATABASE_SEARCH_PATH: &str = r#"SELECT set_config('search_path', coalesce(min(substr(setting, 13)), '"$user", public'), false)
    FROM pg_db_role_setting JOIN pg_database d ON d.oid = setdatabase, unnest(setconfig) AS setting
    WHERE setrole = 0 AND datname = current_database() AND setting LIKE 'search_path=%'"#;
const LIST_INDEXES: &str = "SELECT c.oid, c.oid::regclass::text FROM pg_class c JOIN pg_index i ON indexrelid = c.oid \
                            JOIN pg_am a ON a.oid = relam JOIN pg_class t ON t.oid = indrelid \
                            WHERE amname = 'btree' AND c.relkind = 'i' AND c.relpersistence <> 't' \
                            AND indisvalid AND t.relispopulated";

impl Rehearsal<'_> {
    pub(super) async fn connect(&self, database: &str) -> Result<PgSession, Fault> {
        let socket = self.workspace.temporary().join(format!(".s.PGSQL.{}", self.source.setting("port")));
        let login = PgSocketLogin { socket, postmaster: None, ..self.source.login.clone() };
        let session = PgSession::open_local_database(&login, database, self.context.limits()).await?;
        session.batch("SET statement_timeout = 0").await?;
        Ok(session)
    }

    pub(super) async fn run_checks(
        &self,
        sandbox: &Sandbox,
        results: &mut Vec<RehearsalCheckResult>,
    ) -> Result<(), Fault> {
        results.push(self.measure("Accept a write", self.write()).await);
        if self.params.read_tables {
            results.push(self.measure(TABLE_CHECK, self.read_tables()).await);
        }
        for check in &self.params.checks {
            results.push(self.measure(&check.name, self.run_check(sandbox, check)).await);
        }
        results.push(self.measure("Find every library and collation", self.check_databases()).await);
        if self.params.read_tables && self.connect("postgres").await?.row(HAS_AMCHECK, &[]).await?.get(0) {
            results.push(self.measure(INDEX_CHECK, self.check_indexes()).await);
        }

        let describe =
            |check: &RehearsalCheckResult| Some(format!("{:?} failed: {}", check.name, check.failure.as_ref()?));
        let failures = join_truncated(results.iter().filter_map(describe), NAMED_FAILURES_MAX);
        if failures.is_empty() { Ok(()) } else { Err(failed(format!("the check {failures}"))) }
    }

    async fn measure(&self, name: &str, check: impl Future<Output = Result<(), Fault>>) -> RehearsalCheckResult {
        self.context.progress(format!("checking the copy: {name}"), None);
        let started = Instant::now();
        // Redact first, because a secret that is cut off would not be found.
        let failure =
            check.await.err().map(|fault| truncate_bytes(&self.context.redact(&fault.message), FAILURE_BYTES_MAX));
        RehearsalCheckResult { name: name.to_owned(), time: time_since(started), failure }
    }

    async fn write(&self) -> Result<(), Fault> {
        let session = self.connect("postgres").await?;
        session.batch(WRITE).await?;
        Ok(session.batch("DROP SCHEMA baton_rehearsal CASCADE").await?)
    }

    /// Each table has its own transaction, so that no number of tables exhausts the locks. Converting a row to text
    /// also reads its TOAST values.
    async fn read_tables(&self) -> Result<(), Fault> {
        for database in self.connect("postgres").await?.rows(OPEN_DATABASES, &[]).await? {
            let database: &str = database.get(0);
            let session = self.connect(database).await?;
            session.batch("SET enable_indexonlyscan = off").await?;
            for table in session.rows(LIST_TABLES, &[]).await? {
                let table: &str = table.get(0);
                let read = session.batch(&format!("SELECT count(ROW(t.*)::text) FROM ONLY {table} AS t")).await;
                read.map_err(|error| failed(format!("{table} in {database}: {}", Fault::from(error).message)))?;
            }
        }
        Ok(())
    }

    async fn check_databases(&self) -> Result<(), Fault> {
        let session = self.connect("postgres").await?;
        for database in session.rows(OPEN_DATABASES, &[]).await? {
            let database: &str = database.get(0);
            let connected = self.connect(database).await?;
            let findings = databases::inspect(Ok(connected), &self.source.server, &session, self.context).await?;
            let findings = findings.ok_or_else(|| failed(format!("cannot read the catalog of database {database}")))?;
            if let Some(problem) = findings.problems.first() {
                return Err(failed(format!("database {database} {problem}")));
            }
        }
        Ok(())
    }

    /// Checks the order of each B-tree, and that it has an entry for every row of its table.
    async fn check_indexes(&self) -> Result<(), Fault> {
        for database in self.connect("postgres").await?.rows(OPEN_DATABASES, &[]).await? {
            let database: &str = database.get(0);
            let session = self.connect(database).await?;
            session.batch("SET default_transaction_read_only = off").await?;
            session.batch(INSTALL_AMCHECK).await?;
            let schema: String = session.row(AMCHECK_SCHEMA, &[]).await?.get(0);
            let indexes = session.rows(LIST_INDEXES, &[]).await?;
            session.batch(USE_DATABASE_SEARCH_PATH).await?;
            for index in indexes {
                let (oid, name): (u32, &str) = (index.get(0), index.get(1));
                let checked = session.batch(&format!("SELECT {schema}.bt_index_check('{oid}'::regclass, true)")).await;
                checked.map_err(|error| failed(format!("{name} in {database}: {}", Fault::from(error).message)))?;
            }
        }
        Ok(())
    }

    async fn run_check(&self, sandbox: &Sandbox, check: &PgRehearsalCheck) -> Result<(), Fault> {
        let own = ProgramSpec::from_command(&check.command(&self.params.psql), self.context).await?;
        let mut program = self.client(sandbox, own.argv, &check.database);
        program.environment.extend(own.environment);
        program.user = own.user.or(program.user);
        let exit = timeout(check.timeout.to_std(), self.run_to_success(&program)).await;
        let exit = exit.map_err(|_| failed(format!("it did not finish within {}", check.timeout)))??;
        match String::from_utf8_lossy(&exit.stdout).trim() {
            value if value == "t" || check.sql.is_none() => Ok(()),
            "f" => Err(failed("the query returned false")),
            "" => Err(failed("the query returned NULL or no row")),
            value => Err(failed(format!("the query must return true, but returned {value:?}"))),
        }
    }

    fn client(&self, sandbox: &Sandbox, argv: Vec<String>, database: &str) -> ProgramSpec {
        let (host, port) = (self.workspace.temporary(), self.source.setting("port"));
        self.program(
            sandbox,
            argv,
            &[("PGHOST", &host), ("PGPORT", Path::new(port)), ("PGDATABASE", Path::new(database))],
        )
    }

    async fn run_to_success(&self, program: &ProgramSpec) -> Result<ProgramOutput, Fault> {
        let exit = program.run(self.context).await.map_err(ProgramError::fault)?;
        if exit.is_success() {
            return Ok(exit);
        }
        // PostgreSQL's clients add context and hints after the server's error.
        let stderr = String::from_utf8_lossy(&exit.stderr);
        let error = ["ERROR:", "error:"].iter().find_map(|mark| stderr.split_once(mark)?.1.lines().next());
        let status = || format!("{}{}", exit.format_status(), exit.quoted_last_line(self.context));
        Err(failed(error.map_or_else(status, |error| error.trim().to_owned())))
    }
}
