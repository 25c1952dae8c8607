//! Actions that pause PgBouncer and point it at another server.
//!
//! To keep PgBouncer on the primary, use the add-on [`pgbouncer@1`](../../products/postgresql-clients.md), which
//! describes the entries that these actions change.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{exec::CommandSpec, requirements::PolicyRequirements, spec::spec, validate::InvalidActionParams};
use crate::{policy::CommandPurpose, text::TextWithSecrets, time::TimeSpan};

/// A PgBouncer on the step's host, and the servers behind it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Pooler {
    /// The path of psql.
    pub psql: String,
    /// The user that PgBouncer runs as.
    pub user: String,
    /// The directory of PgBouncer's socket. For several processes, the directory of each, separated by commas.
    pub socket_dir: String,
    /// PgBouncer's port.
    pub port: u16,
    /// The path of `pgbouncer.ini`. Without it, no file is read or changed.
    #[serde(default)]
    pub config: Option<String>,
    /// The entry that must point to the primary.
    pub database: String,
    /// The addresses of the group's servers.
    pub servers: Vec<String>,
    /// The port of those servers.
    pub server_port: u16,
    /// Names and addresses that follow the primary by themselves, such as a virtual IP.
    #[serde(default)]
    pub aliases: Vec<String>,
    /// A client that must reach the primary through `database`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login: Option<PoolerLogin>,
}

/// A client of PgBouncer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PoolerLogin {
    /// An address that PgBouncer listens on.
    pub host: String,
    /// The database user.
    pub user: String,
    /// That user's password.
    pub password: TextWithSecrets,
}

impl Pooler {
    /// The socket directory of each process.
    pub fn socket_dirs(&self) -> BTreeSet<&str> {
        self.socket_dir.split(',').map(str::trim).collect()
    }

    fn require(&self, needs: &mut PolicyRequirements) {
        let psql = CommandSpec { user: Some(self.user.clone()), ..CommandSpec::new([self.psql.clone()]) };
        needs.command_for(CommandPurpose::PgBouncer, &psql);
        self.config.iter().for_each(|path| needs.path(path));
        self.login.iter().for_each(|login| needs.text(&login.password));
    }
}

/// Checks that `pgbouncer.route` could move the entries.
///
/// - Policy: `psql`, `user` and `config`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PgBouncerCheckParams {
    /// The PgBouncer.
    pub pooler: Pooler,
    /// The new primary's address.
    pub primary: String,
    /// The old primary's address.
    pub from: String,
}

spec! {
    PgBouncerCheckParams = "pgbouncer.check", ReadOnly, level: 8, timeout: 15, [];
    policy: |p, needs| p.pooler.require(needs);
}

/// Pauses or resumes the databases that use the primary. A stopped PgBouncer needs neither.
///
/// - Observed by: `SHOW DATABASES`.
/// - Policy: `psql`, `user` and `config`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PgBouncerPauseParams {
    /// The PgBouncer.
    pub pooler: Pooler,
    /// The primary's address.
    pub primary: String,
    /// How long to wait for open transactions. Default: 5s.
    #[serde(default)]
    pub wait: Option<TimeSpan>,
    /// Resume the databases instead.
    #[serde(default)]
    pub resume: bool,
}

spec! {
    PgBouncerPauseParams = "pgbouncer.pause", Mutating, level: 8, timeout: 15, [];
    policy: |p, needs| p.pooler.require(needs);
}

/// Points entries at the primary, then reloads and resumes PgBouncer. Of a stopped PgBouncer, it changes only the files.
///
/// If connections to the old primary are still busy, it closes all connections of their database with `KILL`.
///
/// - Observed by: the files, the admin console, and `login` or a TCP connection to the primary.
/// - Policy: `psql`, `user`, `config`, and each included file that has such an entry.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PgBouncerRouteParams {
    /// The PgBouncer.
    pub pooler: Pooler,
    /// The primary's address.
    pub primary: String,
    /// The old primary's address. Other entries that point to it move too.
    #[serde(default)]
    pub from: Option<String>,
}

spec! {
    PgBouncerRouteParams = "pgbouncer.route", Mutating, level: 8, timeout: 30, [RoutesClients];
    policy: |p, needs| p.pooler.require(needs);
    check: |p, _| p.find_invalid_address();
}

impl PgBouncerRouteParams {
    /// The address is written into PgBouncer's file, where any other character could break the syntax.
    pub fn find_invalid_address(&self) -> Option<InvalidActionParams> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | ':' | '-' | '_' | '%');
        (self.primary.is_empty() || !self.primary.chars().all(is_allowed)).then(|| {
            (format!("pgbouncer.route: {:?} is not an address", self.primary), "write one IP address or host name")
        })
    }
}
