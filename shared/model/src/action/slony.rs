//! Actions for Slony-I replication between PostgreSQL servers.
//!
//! Each action works on a list of databases, and reports on each of them. The host's policy must list every database on
//! every server under `databases`. After a crash, an action reads the state of both nodes and continues from there.
//!
//! Before an action destroys anything, it verifies the direction of replication against the state of both nodes, and
//! against the primary that Baton has recorded for the group.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    exec::CommandSpec, requirements::PolicyRequirement, service::ServiceManagerSpec, spec::spec,
    validate::check_service,
};
use crate::{database::Reported, policy::CommandPurpose, text::TextWithSecrets, time::TimeSpan};

/// The PostgreSQL server of a Slony node. The database names come from the action's `databases`.
///
/// Like `slonik` and `slon`, Baton encrypts the connection if the server supports it, and accepts any certificate.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Server")]
pub struct SlonyServer {
    /// The server's name, for messages and Slony node comments.
    pub name: String,
    /// The server's host name or address, such as `10.0.0.21`.
    pub address: String,
    /// The server's port.
    #[serde(default = "port")]
    pub port: u16,
    /// A superuser, as Slony's scripts require.
    pub user: String,
    /// The user's password.
    #[serde(default)]
    pub password: Option<TextWithSecrets>,
}

/// An optional action parameter that distinguishes an explicit null from an absent key. A parameter is null if it
/// refers to the result of a step that was skipped.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct NullableActionParam(pub Option<serde_json::Value>);

impl NullableActionParam {
    fn is_absent(&self) -> bool {
        self.0.is_none()
    }
}

impl Serialize for NullableActionParam {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for NullableActionParam {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        serde_json::Value::deserialize(deserializer).map(|value| Self(Some(value)))
    }
}

impl JsonSchema for NullableActionParam {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Asked".into()
    }
    fn json_schema(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
        serde_json::Value::json_schema(generator)
    }
}

fn port() -> u16 {
    5432
}

fn cluster() -> String {
    "slony".to_owned()
}

fn lock_timeout() -> TimeSpan {
    TimeSpan::from_secs(10)
}

fn set_comment() -> String {
    "All tables and Sequences".to_owned()
}

macro_rules! params {
    ($(#[$doc:meta])* $name:ident { $($fields:tt)* } $($spec:tt)*) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        pub struct $name {
            /// The Slony cluster name. The cluster's schema is this name prefixed with `_`.
            #[serde(default = "cluster")]
            pub cluster: String,
            /// The databases to work on.
            pub databases: Vec<String>,
            $($fields)*
        }

        spec! { $name = $($spec)* }
    };
}

params! {
    /// Reports the Slony status of each database. Use it as a replication sample on the origin and the subscriber.
    ///
    /// - Registers: the origin, sets, subscriptions, triggers and lag of each database, and `replication` for all of
    ///   them together.
    ///
    /// In `replication`, the role is `primary` if a database is the origin of its set, and `standalone` if a database
    /// has no Slony schema or no set. The state of a subscriber is:
    ///
    /// - `broken` if the subscription is not active, a table of the set is missing or writable, or the databases have
    ///   different roles;
    /// - `paused` if the subscriber's slon daemon is not running;
    /// - `disconnected` if the origin's slon daemon is not connected.
    ///
    /// The lag is the time by which the next SYNC is overdue. Tables and sequences outside the set are reported as not
    /// replicated, except for empty tables without a primary key. An origin also reports the tables whose Slony
    /// triggers reject writes.
    SlonyStateParams {
        /// The node to query.
        pub server: SlonyServer,
    }
    "slony.state", ReadOnly, level: 1, timeout: 60, [ConnectsToDatabase],
        database: Some(&Reported { identifies_primary: true });
    policy: |p, needs| needs.servers(&[Some(&p.server)], &p.databases);
}

params! {
    /// Replaces each database with the one on an old origin that is still readable.
    ///
    /// First stop all clients that write to the old origin. The action dumps each database without its replication
    /// objects, restores it in one transaction, and then compares every table and sequence. Data that is already equal
    /// is left alone, and a sequence may be ahead.
    ///
    /// The target's tables that differ are first dumped into `runs/GROUP/saved/` in the agent's state directory, and
    /// the path is registered as `saved_to`. The dump of the old origin stays in the task's directory, and the result
    /// contains its SHA-256.
    ///
    /// The host needs `pg_dump` and `pg_restore`. The step fails if the target still has the replication schema, or if
    /// the old origin does not respond.
    SlonyCopyParams {
        /// The old origin.
        pub from: SlonyServer,
        /// The new origin. The contents of its databases are replaced.
        pub to: SlonyServer,
    }
    "slony.copy", Mutating, level: 1, timeout: 3600, [ConnectsToDatabase, SavesOverwrittenData],
        overwrites_data: |_| true;
    policy: |p, needs| needs.servers(&[Some(&p.from), Some(&p.to)], &p.databases);
}

params! {
    /// Records which of the origin's events a node has applied, and the positions of its sequences.
    ///
    /// - Registers: for each database, the last applied SYNC (`ssy_seqno`, `ssy_snapshot` and its time), the node ids
    ///   and the sequence positions.
    ///
    /// The action changes nothing on the server, and also saves the record in a file. Run it before later steps destroy
    /// this state, because `slony.lost_rows` cannot find lost rows without it.
    SlonyEvidenceParams {
        /// The subscriber that is about to become the origin.
        pub server: SlonyServer,
    }
    "slony.evidence", Recording, level: 1, timeout: 60, [ConnectsToDatabase];
    policy: |p, needs| needs.servers(&[Some(&p.server)], &p.databases);
}

params! {
    /// Advances the replicated sequences, so that values from lost transactions are not used again.
    ///
    /// The sequences are advanced only once, even if the step is repeated. The step fails while slon is running,
    /// because slon would reset them.
    SlonyAdvanceSequencesParams {
        /// The node whose sequences are advanced.
        pub server: SlonyServer,
        /// How far to advance each sequence past its last value.
        #[serde(default = "default_increment")]
        pub by: u64,
    }
    "slony.advance_sequences", Mutating, level: 1, timeout: 60, [ConnectsToDatabase];
    policy: |p, needs| needs.servers(&[Some(&p.server)], &p.databases);
}

params! {
    /// Drops the replication schema of each database.
    ///
    /// In each database, the schema is dropped completely or not at all. A schema that is already gone is not an error.
    SlonyDropParams {
        /// The node whose schema is dropped.
        pub server: SlonyServer,
        /// How long to wait for locks. After this time, the action reports the sessions that hold them.
        #[serde(default = "lock_timeout")]
        pub lock_timeout: TimeSpan,
        /// Terminate the sessions that hold blocking locks.
        #[serde(default)]
        pub end_blockers: bool,
        /// The result of an earlier `slony.evidence` or `slony.lost_rows` step. If it is given, the action refuses to
        /// drop the schema of a database that the result does not cover, or a schema other than the one that it
        /// describes.
        #[serde(default, skip_serializing_if = "NullableActionParam::is_absent")]
        pub evidence: NullableActionParam,
    }
    "slony.drop", Mutating, level: 1, timeout: 120, [ConnectsToDatabase];
    policy: |p, needs| needs.servers(&[Some(&p.server)], &p.databases);
}

params! {
    /// Starts the slon daemons that are not running. It never starts a second daemon for a node.
    ///
    /// - Policy: also the scripts under `commands`, and `user` under `users`.
    SlonyStartParams {
        /// The node whose daemons are started.
        pub server: SlonyServer,
        /// Maps each database to the script that starts its daemon. Without a script, the agent starts `slon` itself.
        #[serde(default)]
        pub scripts: BTreeMap<String, String>,
        /// The operating system user that runs the daemons. Default: the agent's user.
        #[serde(default)]
        pub user: Option<String>,
        /// Maps each program that restarts slon daemons to the script that starts it. Watchdogs are started last,
        /// unless they are already running. Requires feature level 4.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        pub watchdogs: BTreeMap<String, String>,
        /// A watchdog counts as running only if its arguments or directory contain this text. Requires feature level 4.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub arguments_contain: Option<String>,
    }
    "slony.start", Mutating, level: 1, timeout: 120, [ConnectsToDatabase, LinuxOnly];
    policy: |p, needs| {
        needs.servers(&[Some(&p.server)], &p.databases);
        for script in p.scripts.values().chain(p.watchdogs.values()) {
            needs.command_for(CommandPurpose::Changes, &CommandSpec { user: p.user.clone(), ..CommandSpec::new([script.clone()]) });
        }
        p.user.iter().for_each(|user| needs.declared.push(PolicyRequirement::User(user.clone())));
    };
}

params! {
    /// Stops the watchdogs, and then all slon daemons on the host, including orphaned workers.
    ///
    /// - Policy: also `slon` and the watchdogs under `processes`.
    ///
    /// `cluster`, `databases` and `server` are used only for the policy check. Daemons of other databases are stopped
    /// too, unless you set `arguments_contain`.
    SlonyStopParams {
        /// The node on this host.
        pub server: SlonyServer,
        /// Executables of watchdogs that restart slon (`slon_watchdog`). They are stopped first.
        #[serde(default)]
        pub watchdogs: Vec<String>,
        /// Stop only the daemons whose connection string or directory contains this text. Default: all daemons.
        #[serde(default)]
        pub arguments_contain: Option<String>,
        /// Time between SIGTERM and SIGKILL.
        #[serde(default = "grace")]
        pub grace: TimeSpan,
    }
    "slony.stop", Mutating, level: 1, timeout: 120, [ConnectsToDatabase, StopsProcesses, LinuxOnly];
    policy: |p, needs| {
        needs.servers(&[Some(&p.server)], &p.databases);
        needs.declared.push(PolicyRequirement::Process("slon".to_owned()));
        p.watchdogs.iter().for_each(|watchdog| needs.declared.push(PolicyRequirement::Process(watchdog.clone())));
    };
}

params! {
    /// Creates a Slony cluster with the new origin as node 1, and one set of all tables and sequences.
    ///
    /// A table needs a primary key, or a unique index on NOT NULL columns. Other tables cannot be replicated, and the
    /// action lists them. The step fails if an old replication schema still exists.
    SlonyInitParams {
        /// The new Slony origin. It gets node id 1, so that it refuses a slon daemon that is still running for the old
        /// origin.
        pub origin: SlonyServer,
        /// The subscriber node, if it is reachable now. If omitted, the cluster starts with one node, and `slony.join` adds
        /// the subscriber later.
        #[serde(default)]
        pub subscriber: Option<SlonyServer>,
        /// The comment of the replication set.
        #[serde(default = "set_comment")]
        pub set_comment: String,
        /// The name of the member that Baton records as the group's primary. Must equal `origin.name`.
        pub primary: String,
    }
    "slony.init", Mutating, level: 1, timeout: 300, [ConnectsToDatabase];
    policy: |p, needs| needs.servers(&[Some(&p.origin), p.subscriber.as_ref()], &p.databases);
}

params! {
    /// Checks that the future subscriber has the same sequences and tables as the origin, with every column and the
    /// same keys. Tables without a key are ignored. Neither database needs a replication schema.
    SlonyColumnsParams {
        /// The server whose tables will be replicated.
        pub origin: SlonyServer,
        /// The server that will subscribe to them.
        pub subscriber: SlonyServer,
    }
    "slony.columns", ReadOnly, level: 9, timeout: 120, [ConnectsToDatabase];
    policy: |p, needs| needs.servers(&[Some(&p.origin), Some(&p.subscriber)], &p.databases);
}

params! {
    /// Adds a second node to the cluster, with the paths between the two nodes.
    SlonyJoinParams {
        /// The origin of the set.
        pub origin: SlonyServer,
        /// The node to add.
        pub subscriber: SlonyServer,
        /// The member that Baton records as the group's primary, which must equal `origin.name`.
        pub primary: String,
        /// First add the origin's tables and sequences that the set lacks, unless another node subscribes to it.
        /// Disabled log triggers are enabled too. Requires feature level 9. Default: `false`.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub complete_set: bool,
    }
    "slony.join", Mutating, level: 1, timeout: 300, [ConnectsToDatabase];
    policy: |p, needs| needs.servers(&[Some(&p.origin), Some(&p.subscriber)], &p.databases);
}

params! {
    /// Subscribes the second node, and waits until the initial copy is complete. **This replaces the subscriber's data
    /// with the origin's.** Slony does not replicate large objects, so `pg_restore` copies them once.
    ///
    /// - Registers: `saved_to`.
    ///
    /// The step fails unless the group's recorded primary, the set and both nodes agree on the origin, both slon
    /// daemons are running, and the subscriber has all tables and columns. For a large database, set a longer
    /// `timeout`.
    ///
    /// The action first dumps each of the subscriber's databases into `runs/GROUP/saved/` in the agent's state
    /// directory, and registers the path. This requires `pg_dump`, and as much free space as the tables occupy
    /// (BTN-0790). Baton never deletes these dumps.
    SlonySubscribeParams {
        /// The origin of the set.
        pub origin: SlonyServer,
        /// The node whose data is replaced.
        pub subscriber: SlonyServer,
        /// The name of the member that Baton records as the group's primary. It must equal `origin.name`, and that node
        /// must be the origin of the replication set.
        pub primary: String,
    }
    "slony.subscribe", Mutating, level: 1, timeout: 900, [ConnectsToDatabase, SavesOverwrittenData],
        overwrites_data: |_| true;
    policy: |p, needs| needs.servers(&[Some(&p.origin), Some(&p.subscriber)], &p.databases);
}

params! {
    /// Waits until the subscriber has applied everything that the origin had when the step began.
    ///
    /// - Check: no, but it is allowed in `prechecks`.
    ///
    /// The action changes no application data. It fails if a table, sequence or large object is not replicated
    /// (BTN-0791), or if the subscriber lacks a column. A dry run accepts changes that are still in transit, provided
    /// that both slon daemons are running and the last applied SYNC is at most 30 seconds old. As a precheck, the
    /// action also fails while the locks of a session, such as `pg_dump`, would block MOVE SET (BTN-0770), and if
    /// an unlogged table has rows (BTN-0890).
    SlonyCaughtUpParams {
        /// The origin of the set.
        pub origin: SlonyServer,
        /// The node to wait for.
        pub subscriber: SlonyServer,
        /// The unlogged tables that a precheck ignores, as `DATABASE.SCHEMA.TABLE`. A final `*` matches any text. If
        /// this is set, a dry run checks the others too.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub disposable_tables: Option<Vec<String>>,
    }
    "slony.caught_up", Probing, level: 1, timeout: 300, [ConnectsToDatabase],
        parameter_levels: &[(10, &["disposable_tables"])];
    policy: |p, needs| needs.servers(&[Some(&p.origin), Some(&p.subscriber)], &p.databases);
}

params! {
    /// Moves the origin to another node, without data loss.
    ///
    /// The action first checks both slon daemons, and gives a daemon that has lost its connection 15 seconds to
    /// reconnect. It then runs LOCK SET on every database, waits until the subscriber has caught up, and runs MOVE SET.
    /// It fails if a session's locks would block MOVE SET. If it fails before the move, it runs UNLOCK SET.
    ///
    /// The action also recovers from an interrupted move in the opposite direction. If that move left the set locked on
    /// `new_origin`, the set is unlocked, even if `old_origin` is unreachable. If the set is still moving to
    /// `old_origin`, the action waits for it and then moves it back.
    SlonyMoveSetParams {
        /// The current origin.
        pub old_origin: SlonyServer,
        /// The subscriber that becomes the origin.
        pub new_origin: SlonyServer,
    }
    "slony.move_set", Mutating, level: 1, timeout: 300, [ConnectsToDatabase, DemotesOldPrimary];
    policy: |p, needs| needs.servers(&[Some(&p.old_origin), Some(&p.new_origin)], &p.databases);
}

params! {
    /// Runs Slony's FAILOVER command. The step fails if the old origin still responds.
    ///
    /// Transactions that have not reached the subscriber are lost. Use it in a runbook of `kind: forced`: any other gets
    /// a warning (BTN-0152).
    SlonyFailoverParams {
        /// The old origin.
        pub failed: SlonyServer,
        /// The subscriber that becomes the origin.
        pub backup: SlonyServer,
    }
    "slony.failover", Mutating, level: 1, timeout: 300,
        [ConnectsToDatabase, LosesData, AllowedUnforced],
        planned_alternative: Some("slony.move_set");
    policy: |p, needs| needs.servers(&[Some(&p.failed), Some(&p.backup)], &p.databases);
}

params! {
    /// Stops the services of a replaced origin, which would write to its databases.
    ///
    /// - Policy: also the `services`.
    ///
    /// The databases keep running, so that their lost rows can be listed. The action changes nothing if the node is a
    /// subscriber, or if `primary` is one, as after a MOVE SET by hand.
    SlonyFenceParams {
        /// The node on this host.
        pub server: SlonyServer,
        /// The node that has replaced it.
        pub primary: SlonyServer,
        /// The services to stop.
        pub services: Vec<String>,
        /// Their service manager, as in `service.stop`.
        #[serde(default)]
        pub manager: ServiceManagerSpec,
    }
    "slony.fence", Mutating, level: 10, timeout: 300, [ConnectsToDatabase, StopsComponent, LinuxOnly];
    policy: |p, needs| {
        needs.servers(&[Some(&p.server), Some(&p.primary)], &p.databases);
        p.services.iter().for_each(|name| needs.service(name, &p.manager, None));
    };
    check: |p, name| check_service(name, &p.manager, None);
}

params! {
    /// Checks that a node is the origin of the set, or that it is not.
    SlonyOriginParams {
        /// The node to check.
        pub server: SlonyServer,
        /// Set to `false` to require that the node is not the origin.
        #[serde(default = "crate::default_true")]
        pub is: bool,
        /// The local Slony node id that the server must report.
        #[serde(default)]
        pub local_id: Option<i64>,
    }
    "slony.origin", ReadOnly, level: 1, timeout: 60, [ConnectsToDatabase];
    policy: |p, needs| needs.servers(&[Some(&p.server)], &p.databases);
}

params! {
    /// Verifies that replication works, and reports anything that it cannot verify.
    ///
    /// - Check: no, but it is allowed in `prechecks`.
    ///
    /// The action compares the set's tables and sequences with the system catalog. It checks that both nodes have their
    /// triggers, that the set is unlocked, and that the subscriber has an active subscription and rejects writes. It
    /// also writes a test row to a table of Baton's own, and checks that the row arrives.
    SlonyVerifyParams {
        /// The origin of the set.
        pub origin: SlonyServer,
        /// The subscriber. If omitted, only the origin is verified.
        #[serde(default)]
        pub subscriber: Option<SlonyServer>,
    }
    "slony.verify", Probing, level: 1, timeout: 300, [ConnectsToDatabase];
    policy: |p, needs| needs.servers(&[Some(&p.origin), p.subscriber.as_ref()], &p.databases);
}

params! {
    /// Lists the rows on the old origin that never reached the new one.
    ///
    /// - Registers: `rows`, the number of lost rows.
    ///
    /// The action compares the old origin's Slony log with the evidence, and changes no data. It saves
    /// `lost-rows-DATABASE.sql` and `lost-rows-DATABASE.csv` on the host, and `baton lost-rows RUN` fetches them. If
    /// the log was already listed and then dropped, the action returns the earlier list.
    ///
    /// Rows that the log does not cover are read from their tables and marked `unlogged`. These are all rows of tables
    /// outside the set, and rows written after the log was dropped. At most 64 MiB of them are listed for each
    /// database. Beyond that, the database's `complete` field is false.
    SlonyLostRowsParams {
        /// The old Slony origin. No slon daemon may be running for it.
        pub server: SlonyServer,
        /// The result of the failover's `slony.evidence` step.
        pub evidence: serde_json::Value,
    }
    "slony.lost_rows", Recording, level: 1, timeout: 300, [ConnectsToDatabase, ListsLostRows];
    policy: |p, needs| needs.servers(&[Some(&p.server)], &p.databases);
}

fn default_increment() -> u64 {
    10_000
}

fn grace() -> TimeSpan {
    TimeSpan::from_secs(10)
}
