//! Actions for PostgreSQL streaming replication and logical replication. Linux only.
//!
//! The built-in [PostgreSQL product](../../products/postgresql.md) has complete runbooks that use these actions, and
//! lists their requirements. A standby may run on every host, so the exclusive part of the primary role is accepting
//! writes, not running the server.
//!
//! The agent determines whether a server accepts writes from its files and processes, without logging in. For
//! everything else, it connects over the server's Unix socket as the server's operating system user, without a
//! password. `pg_hba.conf` must allow this with `local all postgres peer`, as it does in most packages.
//!
//! The host's policy must list the `server` under `postgres`, which covers its files, processes and programs. If
//! `server` names a `service`, the policy must also list that under `services`.
//!
//! # Proofs
//!
//! A *proof* is the registered result of an earlier step, which shows that a promotion will lose no acknowledged
//! commit. `pg.promote` requires one. There are two kinds:
//!
//! - `pg.stop` and `pg.start` register that the old primary no longer accepts writes, and where its WAL ends.
//! - `pg.synchronous` registers that every commit waits for the standby.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use super::{
    ExpectVariables,
    exec::CommandSpec,
    spec::spec,
    sql::{Connection, DatabaseKind},
    validate::{check_connection, check_pg_server},
};
use crate::{
    database::{PostgreSql, Reported},
    policy::CommandPurpose,
    size::ByteSize,
    text::TextWithSecrets,
};

mod rehearse;

pub use rehearse::{PgRehearsalCheck, PgRehearseParams};

/// A PostgreSQL server on this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(
    untagged,
    expecting = "server must be a Debian cluster name such as 15/main, or a mapping with data and service"
)]
#[schemars(rename = "Place")]
pub enum PgServer {
    /// A Debian cluster name, e.g. `15/main`.
    Cluster(String),
    Installation(PgInstallation),
}

impl PgServer {
    /// The name by which the host's policy file refers to this server: its Debian cluster name or its data directory.
    pub fn name(&self) -> &str {
        match self {
            PgServer::Cluster(name) => name,
            PgServer::Installation(installation) => &installation.data,
        }
    }

    /// The service that starts the server.
    pub fn service(&self) -> String {
        match self {
            PgServer::Cluster(name) => format!("postgresql@{}", name.replace('/', "-")),
            PgServer::Installation(installation) => installation.service.clone(),
        }
    }
}

/// A server that Debian's tools do not manage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Installation")]
pub struct PgInstallation {
    /// The data directory.
    pub data: String,
    /// The systemd unit or SysV script that starts the server.
    pub service: String,
}

/// How a standby connects to its upstream server.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Upstream")]
pub struct PgUpstream {
    /// The upstream's host name or address, such as `db1.example.com`.
    pub host: String,
    /// The upstream's port.
    #[serde(default = "port")]
    pub port: u16,
    /// A role with the REPLICATION attribute.
    pub user: String,
    /// The role's password. If omitted, the password in the server's `primary_conninfo` is kept, provided that it is
    /// for the same `user`. Otherwise the server's operating system user authenticates with `.pgpass` or a certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<TextWithSecrets>,
}

/// The tables and slots that do not keep a planned move from starting.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Exemptions")]
pub struct PgMoveExemptions {
    /// The unlogged tables and sequences that may be empty afterwards, as `DATABASE.SCHEMA.NAME`. A final `*` matches
    /// any text.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disposable_tables: Vec<String>,
    /// The logical slots whose consumers may be cut off. A final `*` matches any text.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disposable_slots: Vec<String>,
    /// The slots that `pg.sync_slots` copies. Default: those of its last run on this server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub permanent_slots: Option<Vec<String>>,
}

fn port() -> u16 {
    5432
}

macro_rules! params {
    ($(#[$doc:meta])* $name:ident { $($fields:tt)* } $($spec:tt)*) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        pub struct $name {
            /// The local server: a Debian cluster name as `pg_lsclusters` shows it, such as `15/main`, or
            /// `{ data, service }`.
            pub server: PgServer,
            $($fields)*
        }

        spec! {
            [shared: |p, needs| needs.postgres(&p.server)]
            $name = $($spec)*
            check: |p, name| check_pg_server(name, &p.server);
        }
    };
}

params! {
    /// Reports the role, WAL position, standbys and replication slots of a server.
    ///
    /// - Registers: `role`, `system`, `version`, `timeline`, `wal` (the end of WAL, in bytes), `replayed`, `upstream`,
    ///   `streaming`, `synchronous`, `standbys` (each `{ name, address, state, sync, behind, replayed, name_is_shared }`)
    ///   and `slots` (each `{ name, active, status, keeps, logical }`).
    ///
    /// The `role` of a running server is `primary` or `standby`. If the server is not running, it is `stopped` (a
    /// primary that was shut down cleanly), `dead` (a primary that was not) or `ended` (a standby). The task's summary
    /// names unused and logical replication slots.
    ///
    /// The result has further fields for [standby health](../../concepts/standby-health.md), which `expect` cannot use:
    ///
    /// - `paused`: whether WAL replay is paused.
    /// - `delay_ms`: the value of `recovery_min_apply_delay`.
    /// - `replay_blocked_by`: a recovery conflict, with the PID and the query.
    /// - `name`: the name by which the primary knows this standby.
    /// - `synchronous_commit`: the server-wide value of that setting.
    /// - `hot_standby`: the value that the setting will have at the next start.
    /// - `pending_restart`: the settings that await a restart.
    /// - `settings`: the values of the settings that should be equal on all servers.
    /// - `client_rules`: the line numbers of up to 200 `pg_hba.conf` rules for clients, by digest.
    /// - `archive_failure`: why a primary's WAL is not being archived.
    /// - `not_checked`: the [checks](../checks.md) that have failed, each with the reason.
    /// - `omitted_slots`, `omitted_standbys`: how many entries did not fit into the result, if any.
    /// - `taken_ms`: the time of the response.
    /// - `last_commit_ms`: the time of the last commit that the standby has replayed since it started.
    PgStateParams {
        /// A CEL expression over the registered fields that must be true, such as `role == 'standby'`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub expect: Option<String>,
    }
    "pg.state", ReadOnly, level: 5, timeout: 60, [UsesLocalServer, NeedsNoDirectory, LinuxOnly],
        expect: Some(ExpectVariables { names: &EXPECT_FIELDS, examples: "role == 'standby', size(standbys)" }),
        result_fields: &EXPECT_FIELDS,
        database: Some(&PostgreSql);
}

params! {
    /// Checks that a standby could be promoted now.
    ///
    /// - Registers: `wal`.
    ///
    /// The check lists every problem that it finds:
    ///
    /// - WAL replay is paused, deliberately delayed, or blocked by a query.
    /// - The disk is nearly full.
    /// - No other server could follow this one.
    /// - The standby is not streaming.
    /// - The standby has WAL that its upstream lacks.
    /// - The replication lag exceeds `lag`.
    ///
    /// With `proof`, the standby need not be streaming any more. The check fails immediately if the proof is null
    /// (BTN-0833), or if the remaining WAL cannot arrive because the server that the proof describes has crashed.
    PgReadyParams {
        /// Maximum amount of WAL left to receive or replay.
        #[serde(default = "lag")]
        pub lag: ByteSize,
        /// A [proof](pg.md#proofs) from an earlier step. The action waits until the standby has all the WAL that the
        /// proof requires.
        #[serde(default, deserialize_with = "deserialize_present", skip_serializing_if = "Option::is_none")]
        pub proof: Option<Value>,
    }
    "pg.ready", ReadOnly, level: 5, timeout: 60, [UsesLocalServer, LinuxOnly];
}

params! {
    /// Stops a server that accepts writes. A standby is left running.
    ///
    /// - Registers: a [proof](pg.md#proofs), if the server shut down cleanly or `read_log` found the end of its WAL.
    ///
    /// PostgreSQL shuts down once its standbys have received all WAL. A standby that is not receiving anything is
    /// disconnected first, so that it does not block the shutdown.
    ///
    /// Afterwards the server starts as a standby, however it is started, until `pg.start` makes it a primary. This also
    /// applies to a server that was already down, because it may be in the middle of a restart.
    ///
    /// In a planned move, the step leaves the old primary running, and fails, if `pg.check_unreplicated` would.
    ///
    /// When you use this action as the `stop` of an [exclusive component](../../concepts/leases.md), set
    /// `checkpoint: false`. On the primary, such a component is healthy only while the server accepts writes,
    /// regardless of its probe.
    PgStopParams {
        /// Run a checkpoint first, while clients are still connected, to shorten the downtime. If the checkpoint takes
        /// nearly all of the step's timeout, the server is not stopped. With `false`, a step kills a server that has
        /// not shut down after a third of the step's timeout.
        #[serde(default = "crate::default_true")]
        pub checkpoint: bool,
        /// If the server has crashed, find the end of its WAL with `pg_waldump`, without starting it. Default: `false`.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub read_log: bool,
        /// As for `pg.check_unreplicated`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub exempt: Option<PgMoveExemptions>,
    }
    "pg.stop", Mutating, level: 5, timeout: 60,
        [UsesLocalServer, StopsServer, StopsComponent, LinuxOnly],
        parameter_levels: &[(10, &["exempt"])],
        standby_start: start_as_standby;
}

pub(super) fn start_as_standby(stop: &serde_json::Value) -> Option<(&'static str, serde_json::Value)> {
    let params = serde_json::json!({ "server": stop.get("server")?, "role": PgRole::Standby });
    Some((<PgStartParams as super::ActionParams>::SPEC.name, params))
}

params! {
    /// Starts a server as a primary or as a standby, and waits until it accepts connections.
    ///
    /// - Registers: for a standby, a [proof](pg.md#proofs) with the end of its WAL.
    ///
    /// A server that last ran as a standby is not started as a primary (BTN-0837), because it may lack commits. Use
    /// `pg.promote`, which requires a proof.
    ///
    /// A standby cannot run with a lower `max_connections`, or a similar limit, than its primary had. It is then started
    /// with the primary's value, and its own setting awaits a restart.
    PgStartParams {
        /// A `primary` accepts writes. A `standby` serves read-only queries, and sends its WAL to other servers.
        pub role: PgRole,
    }
    "pg.start", Mutating, level: 5, timeout: 60, [UsesLocalServer, StartsServer, LinuxOnly];
}

params! {
    /// Promotes a standby, given a proof that it has every acknowledged commit.
    ///
    /// - Registers: `timeline`.
    ///
    /// Without a valid proof, the step fails with BTN-0833. A query that blocks WAL replay for one second is
    /// terminated. The checkpoint after the promotion runs while clients are already connected. The task's summary
    /// names unused replication slots.
    ///
    /// The promotion turns synchronous replication off until `pg.synchronous` runs again, so an earlier proof from that
    /// action is no longer valid. Give the step `keep: waited`, as the built-in runbooks do, to replace the stored
    /// proof that their `failover` relies on. As an `undo`, the action leaves `synchronous_standby_names` unchanged.
    PgPromoteParams {
        /// The [proof](pg.md#proofs) that an earlier `pg.stop`, `pg.start` or `pg.synchronous` step registered.
        pub proof: Value,
    }
    "pg.promote", Mutating, level: 5, timeout: 60,
        [UsesLocalServer, PromotesWithProof, ResetsSynchronous, LinuxOnly],
        managed_alternative: Some("replica.promote");
}

params! {
    /// Promotes a standby even if commits may be lost. It is allowed only in a runbook of `kind: forced`.
    PgForcePromoteParams {
        /// Whether an operator has accepted data loss for this run. Write `${accepted_data_loss}`.
        pub accept_data_loss: bool,
    }
    "pg.force_promote", Mutating, level: 5, timeout: 60, [UsesLocalServer, LosesData, LinuxOnly],
        planned_alternative: Some("pg.promote"),
        managed_alternative: Some("replica.force_promote");
}

params! {
    /// Makes a server a standby of `upstream`, and waits until it is streaming.
    ///
    /// - Registers: `how` (the method that was used) and `why`.
    ///
    /// The server keeps its data if it can follow the upstream as it is. Otherwise `at_worst` limits what the action
    /// may do:
    ///
    /// - `follow` discards no commit, and fails instead.
    /// - `rewind` runs `pg_rewind`, which discards the changes that only this server has.
    /// - `copy` may also replace all data with a new base backup from `pg_basebackup`. The previous data is kept next
    ///   to the data directory. Set a `timeout` that is long enough for the copy, which can take hours.
    ///
    /// With any method, WAL that the upstream lacks is discarded only if a failover has proved that none of its commits
    /// was acknowledged. Otherwise the step fails (BTN-0870), unless it may rewind or copy and the operator passed
    /// `--accept-data-loss`. This includes WAL that a standby has not replayed yet.
    ///
    /// A dry run logs in to the upstream, so a missing line in its `pg_hba.conf` is found before the primary role
    /// moves. The action drops the replication slot that the upstream had used on this server, and keeps all other
    /// slots. It also keeps the other options in `primary_conninfo`, such as `sslmode`. The password goes into the file
    /// `baton.pgpass` in the data directory, because PostgreSQL logs `primary_conninfo`. If the directory allows group
    /// access, the file is `DIRECTORY.pgpass` next to it.
    ///
    /// **Rewinding** requires data checksums or `wal_log_hints`, and a `user` that may run `pg_rewind`. If the server
    /// no longer has its WAL back to the point of divergence, its `restore_command` fetches it. With Debian's tools,
    /// that works only on PostgreSQL 15 and later. If the rewind fails and `copy` is allowed, the server is copied.
    /// After an interrupted rewind, only `copy` can repair the server.
    ///
    /// **Copying** writes the new directory next to the old one. If `pg_wal` is a symbolic link, so is the new WAL
    /// directory, provided that its parent belongs to the server's user. Otherwise the WAL moves into the data
    /// directory, and the step's output reports this.
    ///
    /// With `restore`, or with `in_place` on a mount point or a server with tablespaces, the server is stopped and
    /// **copied in place**. Each old directory is kept as `DIRECTORY.before-RUN`, unless it is a mount point or `restore`
    /// has the argument `--delta`. Without `in_place` or `--delta`, a server on a mount point or with tablespaces is not
    /// copied (BTN-0842), but a copy that was interrupted is finished.
    ///
    /// After a rewind or a copy, the server keeps everything in its data directory that is not PostgreSQL's data, such as
    /// configuration files and certificates. A rewind keeps its logs too.
    ///
    /// A server is rewound or copied only on evidence about its data: it has diverged, has another system identifier,
    /// lacks WAL that the upstream does not send, or fails twice in recovery.
    ///
    /// A delayed standby counts as following as soon as it is configured for the upstream, because it streams only
    /// after it has replayed the WAL that it already has. A standby is never rewound or copied merely because its
    /// replay is paused or blocked (BTN-0845).
    ///
    /// A primary whose disk filled up usually crashes in the middle of a WAL record, and PostgreSQL cannot follow a new
    /// primary from such a partial record. The action then clears the record's length while the server is stopped, and
    /// reports this in its output. No commit is lost, because an incomplete record contains none. If `restore_command`
    /// fetches the partial record from an archive again, only `copy` helps.
    PgFollowParams {
        /// The server to replicate from.
        pub upstream: PgUpstream,
        /// The standby's name on its upstream, usually `${host.name}`. Synchronous replication refers to it by this
        /// name.
        pub name: String,
        /// The most destructive method that may be used if the server cannot follow the upstream as it is.
        #[serde(default)]
        pub at_worst: PgRejoinMethod,
        /// Makes the step safe to repeat without an operator, by limiting base backups (BTN-0847). Default: `false`.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub limit_rebuilds: bool,
        /// Allows `copy` to fill an empty data directory, which might be a volume that is not mounted, and to copy in
        /// place. Default: `false`.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub in_place: bool,
        /// A program and its arguments, which `copy` runs as the server's user instead of `pg_basebackup`. It must fill
        /// the directory `$PGDATA`. `$PGPASSWORD` is the upstream's password.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub restore: Vec<String>,
        /// The directory of PostgreSQL's programs. The policy must list its `pg_isready`. Default: the directory from
        /// which the server was last started.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub bin_dir: Option<String>,
    }
    "pg.follow", Mutating, level: 5, timeout: 60,
        [UsesLocalServer, Follows, ConcernsStandby, LinuxOnly],
        overwrites_data: |params| matches!(params["at_worst"].as_str(), Some("rewind" | "copy"));
    policy: |p, needs| {
        p.upstream.password.iter().for_each(|text| needs.text(text));
        if let Some(directory) = &p.bin_dir {
            needs.command_for(CommandPurpose::PgFollow, &CommandSpec::new([format!("{directory}/pg_isready")]));
        }
        if !p.restore.is_empty() {
            needs.command_for(CommandPurpose::PgFollow, &CommandSpec::new(p.restore.clone()));
        }
    };
}

params! {
    /// Archives the WAL that a new primary received as a standby, and that earlier primaries did not archive.
    ///
    /// PostgreSQL archives only the WAL that a server wrote itself. The action runs the server's `archive_command` for
    /// the earlier files in `pg_wal`, and does nothing if `archive_mode` is `off`.
    ///
    /// With a `restore_command`, it archives the files that this command cannot fetch, and fails if older WAL is missing
    /// too (BTN-0849). Without one, it offers every file. A file then counts as archived if `archive_command` refuses it
    /// five times without any output, as `test ! -f` does, while the server archives new WAL without a failure. An
    /// `archive_library` is given every file.
    PgArchiveParams {}
    "pg.archive", Mutating, level: 8, timeout: 60, [UsesLocalServer, StaysOwed, LinuxOnly];
}

params! {
    /// Restarts a server if one of its settings awaits a restart, its binaries were replaced, or it lacks its socket
    /// file or an address of its host that `listen_addresses` names. A standby is streaming again afterwards.
    ///
    /// The server is not stopped if its configuration is invalid, or a preloaded library is missing. A standby is not
    /// restarted for a limit such as `max_connections` that is lower than the primary's, because that cannot take effect
    /// yet.
    PgRestartParams {
        /// The role that the server has, and keeps.
        pub role: PgRole,
    }
    "pg.restart", Mutating, level: 8, timeout: 60, [UsesLocalServer, StopsServer, StartsServer, LinuxOnly];
}

params! {
    /// Finds out whether `pg.restart` would restart the server, and fails if that would refuse it.
    ///
    /// - Registers: `needed_on`, which is the host's name, or null if no restart is needed.
    PgCheckRestartParams {
        /// The role that the server has.
        pub role: PgRole,
    }
    "pg.check_restart", ReadOnly, level: 9, timeout: 60, [UsesLocalServer, LinuxOnly];
}

params! {
    /// Opens every database, and checks its locale, collation versions and libraries.
    ///
    /// - Registers: `problems`, which maps each problem to a database that has it.
    PgCheckDatabasesParams {
        /// The `problems` of a move's target. The step fails unless this server has them too.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        pub target_problems: BTreeMap<String, String>,
    }
    "pg.check_databases", ReadOnly, level: 9, timeout: 300, [UsesLocalServer, LinuxOnly];
}

params! {
    /// Checks that a primary has nothing that a move would leave behind (BTN-0890): no rows in an unlogged table, no
    /// used unlogged sequence, and no logical slot. It also fails if it cannot read such a table, in any database.
    PgCheckUnreplicatedParams {
        /// The tables and slots to ignore. Default: only the permanent slots.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub exempt: Option<PgMoveExemptions>,
    }
    "pg.check_unreplicated", ReadOnly, level: 10, timeout: 300, [UsesLocalServer, LinuxOnly];
}

params! {
    /// Reads the TLS options with which a server replicates, or last replicated. The server need not be running.
    ///
    /// - Registers: `options`, which is empty unless they are stricter than libpq's defaults. It has no secrets.
    PgReadTlsParams {}
    "pg.read_tls", ReadOnly, level: 10, timeout: 20, [UsesLocalServer, NeedsNoDirectory, LinuxOnly];
}

params! {
    /// Makes the next `pg.follow` step on this host, and logins before it, use another server's TLS options, if
    /// those are stricter than this server's own. The server keeps the certificate files that it names itself.
    ///
    /// The step fails if a file that it takes over is missing on this host (BTN-0891).
    PgInheritTlsParams {
        /// The result of `pg.read_tls`. If it is null, the step fails unless this server has a `primary_conninfo`.
        pub source: Value,
    }
    "pg.inherit_tls", Transient, level: 10, timeout: 20, [UsesLocalServer, ConcernsStandby, LinuxOnly];
}

params! {
    /// Shuts a primary or a standby down cleanly. Unlike after `pg.stop`, it has the same role at its next start.
    ///
    /// On the primary, this also pauses automatic failover and repairs until a primary accepts writes again.
    PgShutDownParams {}
    "pg.shut_down", Mutating, level: 9, timeout: 600, [UsesLocalServer, StopsServer, StopsGroup, LinuxOnly];
}

params! {
    /// If a primary with unlogged tables has begun to shut down, completes that as a fast shutdown.
    ///
    /// Use it before `pg.start`, which would force crash recovery and so empty those tables. The server is killed a
    /// second after its shutdown checkpoint, or after half of the step's timeout.
    PgFinishShutdownParams {}
    "pg.finish_shutdown", Transient, level: 10, timeout: 120, [UsesLocalServer, LinuxOnly];
}

params! {
    /// After a failover, lists the permanent logical slots whose consumers may have changes that this server lacks.
    ///
    /// - Registers: `slots`, or nothing if there are none. With `keep: consumers_ahead`, they raise an alert.
    PgCheckConsumersParams {
        /// Whether this server has all WAL of the old primary's synchronous standbys. Consumers that waited for them
        /// cannot be ahead. Default: false.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub has_synchronous_wal: bool,
        /// The slots to register if the server does not respond. Default: the check fails.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub slots: Vec<String>,
        /// Registers an empty list, because an operator has checked the consumers. Default: false.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub confirmed: bool,
    }
    "pg.check_consumers", ReadOnly, level: 9, timeout: 60, [UsesLocalServer, LinuxOnly];
}

params! {
    /// Checks that a server could replicate from another one: it opens a replication connection with the options in
    /// its `primary_conninfo`, as `pg.follow` would. The server need not be running.
    PgCheckLoginParams {
        /// The server to log in to, as for `pg.follow`.
        pub upstream: PgUpstream,
        /// A result of `pg.read_tls`. The login uses those options as after `pg.inherit_tls`, but nothing is saved.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub tls: Option<Value>,
    }
    "pg.check_login", ReadOnly, level: 8, timeout: 20, [UsesLocalServer, LinuxOnly],
        parameter_levels: &[(10, &["tls"])];
    policy: |p, needs| p.upstream.password.iter().for_each(|text| needs.text(text));
}

params! {
    /// Sets a role's password on the primary. Only its SCRAM verifier is sent, and the statement is not logged.
    PgSetPasswordParams {
        /// The role.
        pub user: String,
        /// The new password, usually `${secret('NAME')}`.
        pub password: TextWithSecrets,
    }
    "pg.set_password", Mutating, level: 8, timeout: 60, [UsesLocalServer, LinuxOnly];
    policy: |p, needs| needs.text(&p.password);
}

params! {
    /// Turns on synchronous replication from the primary to the named standbys, or turns it off.
    ///
    /// - Registers: a [proof](pg.md#proofs).
    ///
    /// Run the action on the primary. Each commit then waits for all of the standbys, so commits block while one of
    /// them is unavailable. Subscriptions with `synchronous_commit = off` are set to `on`. The proof is valid as long as the `host` that it names is the primary, and no later
    /// [replication sample](../../concepts/standby-health.md) contradicts it.
    PgSynchronousParams {
        /// The names of the standbys, as set by `pg.follow`. An empty list turns synchronous replication off.
        pub standbys: Vec<String>,
    }
    "pg.synchronous", Mutating, level: 5, timeout: 60,
        [UsesLocalServer, SetsSynchronous, NeedsNoDirectory, LinuxOnly],
        managed_alternative: Some("replica.set_synchronous");
}

params! {
    /// Keeps copies of the primary's permanent replication slots on a standby, so that they survive a move.
    ///
    /// - Registers: on the primary, the state of its slots.
    ///
    /// Run the action on the primary first, and pass its result to each standby as `primary`. A copy is advanced only
    /// to the position that its consumer has confirmed. No permanent slot is ever created on a primary.
    ///
    /// The first copy of a logical slot **restarts the standby**, which needs `wal_level = logical`. So does the copy of
    /// a physical slot that is older than the standby's last restartpoint. Delayed standbys get no copies. The step
    /// fails if the standby no longer has the WAL that a consumer needs. Repeat it when the consumer has caught up.
    ///
    /// A standby with a logical copy streams through a slot named `baton_HOST`, with `hot_standby_feedback` on. The copy
    /// is *unverified* until a second pair of steps finds that this slot holds its `catalog_xmin`, and again after
    /// `pg.follow`. Before PostgreSQL 16, `replica.promote` drops an unverified copy.
    ///
    /// If `max_slot_wal_keep_size` is unlimited, the action sets it. Slots may then retain, in addition to what they
    /// retain now, a quarter of the WAL volume or half of its free space, whichever is less, and at least 1 GiB.
    PgSyncSlotsParams {
        /// The names of up to 16 physical or logical slots. The copies of a slot that is no longer listed, or that the
        /// primary no longer has, are dropped.
        pub permanent: Vec<String>,
        /// On the primary, the names of the standbys that may get a `baton_HOST` slot, as set by `pg.follow`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub standbys: Vec<String>,
        /// On a standby, the result that this action registered on the primary.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub primary: Option<Value>,
        /// Keeps `synchronized_standby_slots` at the slots of the synchronous standbys. Needs PostgreSQL 17.
        /// A value that the server already has is left alone. Default: false.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub hold_consumers: bool,
    }
    "pg.sync_slots", Mutating, level: 7, timeout: 60,
        [UsesLocalServer, ConcernsStandby, CopiesSlots, LinuxOnly];
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "Role")]
pub enum PgRole {
    /// Accepts writes.
    Primary,
    /// Read-only hot standby.
    Standby,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "AtWorst")]
pub enum PgRejoinMethod {
    /// Discard nothing: fail if the server has WAL that the upstream never received.
    #[default]
    Follow,
    /// Rewind the server, discarding changes that the upstream never received.
    Rewind,
    /// Replace all data with a new base backup of the upstream.
    Copy,
}

/// Deserializes a present key as `Some`, even if its value is null. `proof` is null if the step that should have
/// produced it was skipped. That must not be confused with omitting `proof`.
fn deserialize_present<'de, D: Deserializer<'de>>(value: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(value).map(Some)
}

fn lag() -> ByteSize {
    ByteSize(16 << 20)
}

/// Reports the logical replication status of a publisher or subscriber. It requires PostgreSQL 10 or later.
///
/// - Policy: the connection, as for `sql.query`.
/// - Registers: `replication`.
///
/// Use the action as a sample on both the publisher and the subscriber. A database that has the subscription is a
/// standby, and any other database is a primary. A server that refuses the TCP connection is down. A standby is in one
/// of these states:
///
/// - `replicating`.
/// - `paused`: the subscription is disabled.
/// - `broken`: the apply worker has failed three times in a row, for example on a conflict. Before PostgreSQL 15, this
///   shows as `disconnected`.
/// - `disconnected`.
///
/// The standby is also not ready if the slot is missing, or if a table is outside the publication, is only partly
/// published, is not subscribed, or is still being copied. Unlogged tables, and sequences that feed no numeric column,
/// cause warnings.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PgLogicalStateParams {
    /// The name of a connection in the group file. Log in as the subscription's owner or as a member of
    /// `pg_read_all_stats`. Otherwise a failing apply worker can briefly appear healthy.
    pub connection: Connection,
    /// The publication's name on the publisher, as in `pg_publication`.
    pub publication: String,
    /// The subscription's name. Baton treats the database that has this subscription as the standby.
    pub subscription: String,
    /// The subscription's replication slot on the publisher.
    pub slot: String,
    /// Tables that need not be replicated, as `schema.table`. Spell them as `baton status` shows them.
    /// `pg_catalog.pg_largeobject` stands for all large objects.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignore_tables: Vec<String>,
}

spec! {
    PgLogicalStateParams = "pg.logical.state", ReadOnly, level: 7, timeout: 60, [ConnectsToDatabase, LinuxOnly],
        database: Some(&Reported { identifies_primary: false });
    policy: |p, needs| needs.connection(&p.connection);
    check: |p, name| match p.connection.kind {
        DatabaseKind::Postgres => check_connection(&p.connection),
        _ => Some((format!("{name} cannot use a SQL Server connection"), "name a PostgreSQL connection")),
    };
}

/// The fields of the `pg.state` result that an `expect` expression may use. Three newer result fields are deliberately
/// left out, because older coordinators would reject a group file that uses them.
pub const EXPECT_FIELDS: [&str; 11] = [
    "role",
    "system",
    "version",
    "timeline",
    "wal",
    "replayed",
    "upstream",
    "streaming",
    "synchronous",
    "standbys",
    "slots",
];

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Regression test: `pg.ready` treated `proof: null` like an omitted `proof`, and did not check for data loss. The
    /// primary role then moved to a standby that was still streaming from an unreachable primary. The error came only
    /// afterwards, when the promotion was refused.
    #[test]
    fn pg_ready_action_distinguishes_null_parameter_from_omitted_one() {
        let proof = |params: Value| serde_json::from_value::<PgReadyParams>(params).expect("parameters").proof;
        assert_eq!(proof(json!({ "server": "15/main" })), None);
        assert_eq!(proof(json!({ "server": "15/main", "proof": null })), Some(Value::Null));
    }
}
