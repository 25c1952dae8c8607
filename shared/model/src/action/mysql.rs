//! Actions for MariaDB and MySQL with GTID replication. The built-in [products](../../products/mariadb.md) have
//! complete runbooks that use them, and list their requirements.
//!
//! The agent runs the server's own client program, which also reads its option files. It reaches the group's other
//! servers with the same port and login. The actions change only the default replication channel.
//!
//! The host's policy must list the `client` under `commands`. To kill a server that cannot be made read-only, it must
//! list `mariadbd` or `mysqld` under `processes`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    ExpectVariables, exec::CommandSpec, requirements::RunTimeRequirement, spec::spec, validate::check_program,
};
use crate::{
    database::mysql::{MySql, MySqlFlavor, SampledEvents, SemiSyncSettings},
    policy::CommandPurpose,
    text::TextWithSecrets,
};

/// A MariaDB or MySQL server on this host.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MySqlServer {
    /// The kind of server.
    pub flavor: MySqlFlavor,
    /// The absolute path of the client program.
    pub client: String,
    /// The server's address, as the other servers reach it.
    pub host: String,
    /// The server's port. Default: that of the client's option files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// The user that the agent and the replicas log in as.
    pub user: String,
    /// The user's password.
    pub password: TextWithSecrets,
    /// Environment variables for the client.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub environment: BTreeMap<String, TextWithSecrets>,
}

impl MySqlServer {
    /// The client without arguments.
    pub fn command(&self) -> CommandSpec {
        let mut environment = self.environment.clone();
        environment.insert("MYSQL_PWD".to_owned(), self.password.clone());
        CommandSpec { argv: vec![self.client.clone()], environment, user: None, directory: None }
    }
}

/// How a replica connects to its source. Stored as a fact, also by earlier releases, whose other fields are ignored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ReplicaOptions {
    /// Options of `CHANGE REPLICATION SOURCE` or `CHANGE MASTER`, each after a comma.
    pub output: String,
    /// Whether the replica side of semi-synchronous replication is enabled. Default: false.
    pub acknowledges: bool,
}

/// Defines an action's parameters, the first of which is `server`, and its spec.
macro_rules! params {
    ($(#[$meta:meta])* $type:ident { $($fields:tt)* } $($spec:tt)*) => {
        $(#[$meta])*
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        pub struct $type {
            /// The server on this host.
            pub server: MySqlServer,
            $($fields)*
        }

        spec! {
            [shared: |p, needs| needs.command_for(CommandPurpose::MySql, &p.server.command())]
            $type = $($spec)*
            check: |p, name| check_program(name, std::slice::from_ref(&p.server.client));
        }
    };
}

const STATE_FIELDS: [&str; 10] = [
    "is_writable",
    "is_replicating",
    "replica",
    "executed",
    "semi_sync",
    "events",
    "has_own_data",
    "has_unfinished_clone",
    "applier_waits_for_lock",
    "has_lost_commits",
];

params! {
    /// Reads the server's role, GTIDs and replication status. As a sample, it lets Baton assess the replicas.
    ///
    /// It registers these fields:
    ///
    /// - `is_writable`, and `is_replicating`: whether both replication threads run.
    /// - `replica`: the default channel, or null.
    /// - `executed`: the GTID set.
    /// - `semi_sync`: its `source` has the settings of the source side, or is null if that is off.
    /// - `events`: its `is_scheduler_on` is the state of the event scheduler.
    /// - `has_own_data`: with `tables`, whether the server has tables and is not being restored.
    /// - `has_lost_commits`: whether one of `servers` has commits of this read-only server that it lacks itself.
    /// - `has_unfinished_clone` and `applier_waits_for_lock`.
    MySqlStateParams {
        /// Also count each database's tables. Default: false.
        #[serde(default)]
        pub tables: bool,
        /// The addresses of the servers to compare with. Those that do not respond are ignored.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub servers: Vec<String>,
        /// A CEL expression over the registered fields that must be true, such as `is_replicating`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub expect: Option<String>,
    }
    "mysql.state", ReadOnly, level: 9, timeout: 60, [],
        expect: Some(ExpectVariables { names: &STATE_FIELDS, examples: "is_replicating, replica == null" }),
        result_fields: &STATE_FIELDS,
        database: Some(&MySql);
}

params! {
    /// Reads the replica's TLS, connection and delay options, which a promotion or a clone erases.
    ///
    /// - Registers: the `options` of `mysql.follow`.
    ///
    /// It fails if the password is too long for MySQL's replication.
    MySqlReadOptionsParams {
        /// The result for a server that is no replica.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub earlier: Option<ReplicaOptions>,
    }
    "mysql.read_options", ReadOnly, level: 9, timeout: 60, [];
}

params! {
    /// Checks that no MEMORY table has rows (BTN-0890). A replica lacks them after any restart, and its GTIDs do not
    /// show that.
    MySqlCheckUnreplicatedParams {
        /// The tables to ignore, as `DATABASE.TABLE`. A final `*` matches any text.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub disposable_tables: Vec<String>,
    }
    "mysql.check_unreplicated", ReadOnly, level: 10, timeout: 300, [];
}

/// What `mysql.stop` does about sessions that keep the server from becoming read-only.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MySqlStopMode {
    /// For a planned move: wait for five seconds, and then fail.
    Wait,
    /// End the sessions.
    #[default]
    Disconnect,
    /// End the sessions, and then kill the server.
    Kill,
}

params! {
    /// Makes a writable server read-only, and ends its clients' sessions. A server that is down counts as stopped.
    ///
    /// - Observed by: `super_read_only` in MySQL; `read_only` and the accounts' privileges in MariaDB.
    ///
    /// In MariaDB, it also suspends `READ_ONLY ADMIN` until the next `FLUSH PRIVILEGES` or restart, unless the server
    /// is a read-only replica already. The agent's user keeps it, and so do the local accounts `root` and `mysql` if
    /// they define no procedure or enabled event. The mode `wait` changes nothing and fails if such a program could
    /// still write afterwards.
    ///
    /// If this is the `stop` of a component with a lease, the agent kills the server after `stop_within`.
    MySqlStopParams {
        /// What to do if running writes or table locks block the change. Default: `disconnect`.
        #[serde(default)]
        pub mode: MySqlStopMode,
        /// In a planned move, the step fails if `mysql.check_unreplicated` would with this list.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub disposable_tables: Vec<String>,
    }
    "mysql.stop", Mutating, level: 9, timeout: 30, [RunsProgram, StopsComponent, KillsServer, SecuresCommits],
        parameter_levels: &[(10, &["disposable_tables"])];
    policy: |p, needs| needs.at_run_time.push(RunTimeRequirement::Process(p.server.flavor.server_program()));
}

params! {
    /// Ends the sessions of all clients, except those of replicas and of the agent's user.
    MySqlEndSessionsParams {}
    "mysql.end_sessions", Transient, level: 9, timeout: 10, [];
}

params! {
    /// Makes a read-only server writable, after it has committed an empty transaction.
    ///
    /// - Observed by: `read_only`.
    ///
    /// If no replica acknowledges that transaction within three seconds, the server falls back to asynchronous
    /// replication until one has caught up. As an `undo`, the action commits nothing, never falls back, and leaves a
    /// server alone that is down.
    MySqlStartParams {
        /// Enable the source side of semi-synchronous replication with these settings. Default: keep the server's.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub semi_sync: Option<SemiSyncSettings>,
        /// Turn the source side off instead, also on a writable server. Default: false.
        #[serde(default)]
        pub asynchronous: bool,
    }
    "mysql.start", Mutating, level: 9, timeout: 60, [RunsProgram];
}

params! {
    /// Applies the relay log, removes the default channel, and continues as `mysql.start` does.
    ///
    /// - Observed by: `read_only` and the channel.
    ///
    /// It discards an incomplete transaction, and a relay log whose SQL thread has failed or is delayed by more than
    /// ten seconds. Run `mysql.catch_up` or `mysql.wait_for_source` first, which fail in the last two cases.
    MySqlPromoteParams {
        /// As in `mysql.start`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub semi_sync: Option<SemiSyncSettings>,
        /// No replica will connect soon, so do not wait for an acknowledgement. Default: false.
        #[serde(default)]
        pub alone: bool,
    }
    "mysql.promote", Mutating, level: 9, timeout: 600, [RunsProgram];
}

params! {
    /// Makes a read-only server replicate from another, and waits until it is connected.
    ///
    /// - Observed by: the default channel.
    ///
    /// It refuses a server that has replicated transactions which the source lacks, or a replica under a lock. Except
    /// with `without_delay`, it also refuses a delayed semi-synchronous replica whose relay log has some.
    MySqlFollowParams {
        /// The source's address.
        pub source: String,
        /// The result of `mysql.read_options`. This also turns the source side of semi-synchronous replication off.
        /// Default: a replica keeps its own options, and any other server is left alone.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub options: Option<ReplicaOptions>,
        /// Ignore the replication delay in the options. Default: false.
        #[serde(default)]
        pub without_delay: bool,
    }
    "mysql.follow", Mutating, level: 9, timeout: 60, [RunsProgram];
}

params! {
    /// Waits until the replica has applied everything that its source has now.
    ///
    /// It fails if a replication thread has stopped, if the replica has an errant transaction, or if a client with
    /// `READ_ONLY ADMIN` still uses a read-only MariaDB source.
    MySqlWaitForSourceParams {
        /// The source's address.
        pub source: String,
    }
    "mysql.wait_for_source", ReadOnly, level: 9, timeout: 30, [Waits];
}

params! {
    /// Applies the relay log, and fetches the old primary's commits from any server that has more of them.
    ///
    /// To do so, it may point the replica at that server. It fails if it cannot get such a commit. A server that makes
    /// no progress for 30 seconds is given up. The relay log of another replica is left out if that is delayed by more
    /// than ten seconds.
    MySqlCatchUpParams {
        /// The old primary's address.
        pub old_primary: String,
        /// The GTIDs that it had from earlier primaries, which are not errant on those servers. Default: none.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        pub inherited: String,
        /// The addresses of the group's servers.
        pub servers: Vec<String>,
        /// The results of `mysql.state` by host. They show the commits of servers that this host cannot reach.
        #[serde(default, skip_serializing_if = "Value::is_null")]
        pub states: Value,
        /// As in `mysql.follow`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub options: Option<ReplicaOptions>,
        /// First make the old primary read-only, if it responds and is still writable. Default: false.
        #[serde(default)]
        pub fence: bool,
        /// Succeed without the commits that cannot be fetched, or not within a minute. Default: false.
        #[serde(default)]
        pub accept_data_loss: bool,
        /// Despite `accept_data_loss`, fail while another reachable server has, or may have, a missing commit.
        /// Default: false.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub keep_reachable: bool,
    }
    "mysql.catch_up", Mutating, level: 9, timeout: 3600, [RunsProgram, SecuresCommits],
        parameter_levels: &[(10, &["keep_reachable"])];
}

params! {
    /// Saves on this host which scheduled events are enabled on a server, and whether its scheduler is on.
    MySqlSaveEventsParams {
        /// That server's address.
        pub source: String,
    }
    "mysql.save_events", Transient, level: 9, timeout: 60, [];
}

params! {
    /// Disables the enabled events as on a replica, and waits for those that are running. Nothing is replicated.
    ///
    /// On a read-only server it ends them instead. It leaves a server alone that is down.
    MySqlDisableEventsParams {}
    "mysql.disable_events", Mutating, level: 9, timeout: 60, [RunsProgram];
}

params! {
    /// Sets the events and the scheduler as `mysql.save_events` has saved them. Nothing is replicated.
    MySqlRestoreEventsParams {
        /// Use `group.primary_settings.events` instead, after a failover. This changes only the events that are
        /// disabled as on a replica, and never turns the scheduler off.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub sampled: Option<SampledEvents>,
    }
    "mysql.restore_events", Mutating, level: 9, timeout: 60, [RunsProgram],
        parameter_levels: &[(10, &["sampled"])];
}

params! {
    /// Decides whether a server can follow the primary as it is.
    ///
    /// - Registers: `method` (`follow`, `clone`, `save_and_clone` or `dump_and_clone`), and the primary's `executed`.
    ///
    /// It fails if a MySQL server needs a clone that `mysql.clone` would refuse.
    MySqlChooseRejoinParams {
        /// The primary's address.
        pub source: String,
    }
    "mysql.choose_rejoin", ReadOnly, level: 9, timeout: 60, [];
}

params! {
    /// Stops a replica's I/O thread without blocking the primary's commits.
    ///
    /// If they would wait for this replica, the primary falls back to asynchronous replication until one has caught up.
    MySqlDisconnectParams {
        /// The primary's address.
        pub source: String,
        /// The primary's `semi_sync.source` from `mysql.state`, which it has again afterwards.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub semi_sync: Option<SemiSyncSettings>,
    }
    "mysql.disconnect", Mutating, level: 9, timeout: 120, [RunsProgram];
}

params! {
    /// Replaces a MySQL server's data with a clone, and waits until the server has been restarted on it.
    ///
    /// The clone's replication channels are removed, because they are the source's. It refuses a source with tables that
    /// a clone would leave empty, such as MyISAM tables.
    MySqlCloneParams {
        /// The source's address.
        pub source: String,
        /// The result of `mysql.read_options`. If the replica uses TLS, so must the clone.
        pub options: ReplicaOptions,
    }
    "mysql.clone", Mutating, level: 9, timeout: 5 * 3600, [RunsProgram], overwrites_data: |_| true;
}

/// A check of a writable MariaDB or MySQL server. It passes on a read-only one.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MySqlProbe {
    /// The server on this host.
    pub server: MySqlServer,
    /// What to check.
    pub check: MySqlProbeKind,
    /// The addresses of the group's servers, for `event_scheduler`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub servers: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MySqlProbeKind {
    /// Nothing keeps clients from committing.
    Commits,
    /// No scheduled event is disabled as on a replica.
    Events,
    /// The scheduler is on, unless it is off on all servers or has nothing to run.
    EventScheduler,
}
