//! The parameters of `pg.rehearse`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::{PgServer, PgUpstream};
use crate::{
    action::{
        InvalidActionParams,
        exec::CommandSpec,
        spec::spec,
        validate::{check_path, check_pg_server, check_program},
    },
    policy::CommandPurpose,
    size::ByteSize,
    text::TextWithSecrets,
    time::TimeSpan,
};

/// The results of all checks must fit into a task's report.
const CHECKS_MAX: usize = 32;
const CHECK_NAME_BYTES_MAX: usize = 100;
/// The limits of `pg_basebackup --max-rate`.
const MAX_RATES: std::ops::RangeInclusive<ByteSize> = ByteSize(32 << 10)..=ByteSize(1 << 30);

/// Tests a failover on a copy of a standby: copies it, promotes the copy, writes, runs checks and deletes the copy.
///
/// - Repeatable: no.
/// - Policy: `directory` under `paths`, and the commands of `restore` and of the checks.
/// - Registers: `bytes`, `data_age`, `copy_time`, `recovery_time` and `checks`.
///
/// This must be the only step of its runbook, apart from prechecks, and run on `new.ROLE`. The run is then a
/// [rehearsal](../../how-to/rehearsal.md). The add-on `rehearsal@1` has such a runbook.
///
/// The agent must run as root. All programs get their own mount, PID and IPC namespaces, in which only the copy and
/// `/tmp` are writable. The copy's server and the checks also have no network but their own loopback interface, and
/// cannot connect to the host's Unix sockets.
///
/// The copy uses the standby's configuration files, port and `pg_hba.conf`. Archiving, replication and autovacuum are
/// off, and `shared_buffers` is 128 MB.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PgRehearseParams {
    /// The local standby: a Debian cluster name such as `15/main`, or `{ data, service }`.
    pub server: PgServer,
    /// The primary. Only its WAL position and system identifier are read, to judge the copy's data.
    pub primary: PgUpstream,
    /// An existing directory in which the copy is made. The server's user must be able to enter it.
    pub directory: String,
    /// Allows a `directory` on the volume of the standby's data, tablespaces or WAL. Default: `false`.
    #[serde(default)]
    pub share_volume: bool,
    /// The rehearsal fails as soon as less space is free in `directory`.
    #[serde(default = "min_free")]
    pub min_free: ByteSize,
    /// The most that `pg_basebackup` copies per second, from `32KiB` to `1GiB`. Default: no limit.
    pub max_rate: Option<ByteSize>,
    /// A program and its arguments, which restores a backup instead of copying the standby. It runs as the server's
    /// user, and must fill `{data}`, and `{tablespaces}` if there are any. These two are replaced in its arguments. The
    /// restored `restore_command`, or else the standby's, then fetches the archived WAL. Both have the host's network.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restore: Vec<String>,
    /// Reads every table and materialized view, which finds missing files and unreadable pages even without data checksums.
    #[serde(default = "crate::default_true")]
    pub read_tables: bool,
    /// The path of `psql`, which runs the SQL checks.
    #[serde(default = "psql")]
    pub psql: String,
    /// Up to 32 checks. All of them run, in this order, even if one fails.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<PgRehearsalCheck>,
}

/// A query or a program that tests the promoted copy.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "RehearsalCheck")]
pub struct PgRehearsalCheck {
    /// The name in reports.
    pub name: String,
    /// A query that must return the single value `true`.
    pub sql: Option<String>,
    /// A program and its arguments, instead of `sql`. It must exit with 0. `PGHOST` and `PGPORT` lead to the copy, as
    /// does 127.0.0.1.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub argv: Vec<String>,
    /// The value of `PGDATABASE`.
    #[serde(default = "database")]
    pub database: String,
    /// The operating system user that runs the check. Default: the server's user.
    pub user: Option<String>,
    /// Further environment variables, such as `PGUSER` and `PGPASSWORD`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub environment: BTreeMap<String, TextWithSecrets>,
    /// The check fails after this time.
    #[serde(default = "check_timeout")]
    pub timeout: TimeSpan,
}

impl PgRehearsalCheck {
    pub fn command(&self, psql: &str) -> CommandSpec {
        let query = |sql: &String| [psql, "-XAtqw", "-c", sql].map(str::to_owned).to_vec();
        let argv = self.sql.as_ref().map_or_else(|| self.argv.clone(), query);
        CommandSpec { argv, environment: self.environment.clone(), user: self.user.clone(), directory: None }
    }

    fn find_invalid(&self, psql: &str) -> Option<InvalidActionParams> {
        let subject = format!("check {:?}", self.name);
        if self.name.trim().is_empty() || self.name.len() > CHECK_NAME_BYTES_MAX {
            return Some((format!("{subject} needs a name of 1 to {CHECK_NAME_BYTES_MAX} bytes"), "rename it"));
        }
        if self.sql.is_some() != self.argv.is_empty() {
            return Some((format!("{subject} needs either sql or argv"), "give exactly one of them"));
        }
        check_program(&subject, &self.command(psql).argv)
    }
}

impl PgRehearseParams {
    fn find_invalid_limit(&self) -> Option<InvalidActionParams> {
        if self.checks.len() > CHECKS_MAX {
            let message = format!("there are {} checks, but the limit is {CHECKS_MAX}", self.checks.len());
            return Some((message, "combine some of them"));
        }
        match self.max_rate? {
            _ if !self.restore.is_empty() => {
                Some(("max_rate has no effect on a restore program".to_owned(), "remove one of them"))
            }
            rate if MAX_RATES.contains(&rate) => None,
            rate => Some((format!("max_rate is {rate}"), "use a value from 32KiB to 1GiB")),
        }
    }
}

spec! {
    PgRehearseParams = "pg.rehearse", Transient, level: 8, timeout: 86_400, [Rehearses, LinuxOnly],
        repeatable_with: Some(&[]),
        executes: &["restore", "checks"];
    policy: |p, needs| {
        needs.postgres(&p.server);
        needs.path(&p.directory);
        p.primary.password.iter().for_each(|text| needs.text(text));
        if !p.restore.is_empty() {
            needs.command_for(CommandPurpose::PgRehearse, &CommandSpec::new(p.restore.clone()));
        }
        p.checks.iter().for_each(|check| needs.command_for(CommandPurpose::PgRehearse, &check.command(&p.psql)));
    };
    check: |p, name| {
        check_pg_server(name, &p.server)
            .or_else(|| check_path(name, &p.directory))
            .or_else(|| check_program("restore", &p.restore).filter(|_| !p.restore.is_empty()))
            .or_else(|| p.find_invalid_limit())
            .or_else(|| p.checks.iter().find_map(|check| check.find_invalid(&p.psql)))
    };
}

fn min_free() -> ByteSize {
    ByteSize(1 << 30)
}

fn psql() -> String {
    "/usr/bin/psql".to_owned()
}

fn database() -> String {
    "postgres".to_owned()
}

fn check_timeout() -> TimeSpan {
    TimeSpan::from_secs(600)
}
