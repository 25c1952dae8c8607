//! Actions for groups with a `replication` section. They support PostgreSQL 13 and later, on Linux.
//!
//! The coordinators read the results of these actions to keep the synchronous standby set, and to verify that a
//! promotion loses no acknowledged commit. They also set the parameters that safety depends on, so a runbook cannot get
//! those wrong. The built-in [PostgreSQL product](../../products/postgresql.md) has complete runbooks.
//!
//! The agent reaches the server as for the [`pg` actions](pg.md), and the host's policy must list the `server` under
//! `postgres`. Each standby must replicate under the name of its host.
//!
//! # Proofs
//!
//! A step with `replica.stop` or `replica.stop_replication` registers the *proof*: the `member` and the `host` that
//! have every acknowledged commit, and their `position`. It registers null while the run has no proof. `role.transfer`
//! fails unless its target has reached that position, or the runbook uses `replica.force_promote`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    ReplicaOperation,
    pg::{EXPECT_FIELDS, PgMoveExemptions, PgServer, PgUpstream},
    spec::spec,
    validate::check_pg_server,
};
use crate::{
    database::PostgreSql,
    replication::{CommitQuorum, ReplicationPosition},
};

macro_rules! params {
    ($(#[$doc:meta])* $name:ident { $($fields:tt)* } $($spec:tt)*) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        pub struct $name {
            /// The local server, as for the `pg` actions.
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
    /// Reports the role, position and standbys of a server. Use it as the group's replication sample.
    ///
    /// - Registers: the fields of `pg.state`, and `replica`.
    ///
    /// It fails on a PostgreSQL 13 standby that has a `restore_command`, because its replication cannot be stopped.
    ReplicaStatusParams {}
    "replica.status", ReadOnly, level: 7, timeout: 60, [ConcernsStandby, NeedsNoDirectory, LinuxOnly],
        result_fields: &EXPECT_FIELDS,
        database: Some(&PostgreSql),
        replica: Some(ReplicaOperation::Status);
}

params! {
    /// Tries to log in to a standby's upstream. The coordinators use it to confirm that the primary's host is lost.
    ///
    /// - Registers: `reachable`, which is true if the upstream responded within the timeout, even with an error.
    ReplicaCheckUpstreamParams {}
    "replica.check_upstream", ReadOnly, level: 7, timeout: 60, [LinuxOnly],
        replica: Some(ReplicaOperation::CheckUpstream);
}

params! {
    /// Stops a server that accepts writes, as `pg.stop` does, and reports where its WAL ends.
    ///
    /// - Registers: the [proof](replica.md#proofs).
    ReplicaStopParams {
        /// Run a checkpoint first, to shorten the downtime. With `false`, a server that has not shut down after a
        /// third of the step's timeout is killed.
        #[serde(default = "crate::default_true")]
        pub checkpoint: bool,
        /// As for `pg.stop`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub exempt: Option<PgMoveExemptions>,
    }
    "replica.stop", Mutating, level: 7, timeout: 60, [StopsServer, LinuxOnly],
        parameter_levels: &[(10, &["exempt"])],
        replica: Some(ReplicaOperation::Stop),
        standby_start: super::pg::start_as_standby;
}

params! {
    /// Disconnects a standby from its upstream, and reports its final position. If its replay is far behind, or it
    /// accepts no connections yet, the position comes from its WAL files.
    ///
    /// - Registers: the [proof](replica.md#proofs).
    ///
    /// The standby stays disconnected after a restart, until `pg.follow` or `replica.resume_replication` runs. A
    /// delayed standby is disconnected, but reports no position.
    ReplicaStopReplicationParams {}
    "replica.stop_replication", Mutating, level: 7, timeout: 60, [LinuxOnly],
        replica: Some(ReplicaOperation::StopReplication);
}

params! {
    /// Undoes `replica.stop_replication`: the standby reconnects to its earlier upstream once that is available.
    ReplicaResumeReplicationParams {}
    "replica.resume_replication", Mutating, level: 7, timeout: 60, [LinuxOnly],
        replica: Some(ReplicaOperation::ResumeReplication);
}

params! {
    /// Brings a standby to the position of the run's proof.
    ReplicaCatchUpParams {
        /// The server to fetch missing WAL from. Replication stops again afterwards. Default: keep the current upstream.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub upstream: Option<PgUpstream>,
        /// The position to reach. The coordinators set it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub until: Option<ReplicationPosition>,
    }
    "replica.catch_up", Mutating, level: 7, timeout: 60, [LinuxOnly],
        replica: Some(ReplicaOperation::CatchUp);
    policy: |p, needs| {
        p.upstream.iter().flat_map(|upstream| &upstream.password).for_each(|text| needs.text(text));
    };
}

params! {
    /// Promotes the member that has the primary role. Synchronous replication is in effect from its first commit.
    ///
    /// Without a `role.transfer` before it, the step restarts the current primary. It then fails if that server is
    /// behind the last recorded position, or behind a standby that the run has queried.
    ReplicaPromoteParams {
        /// The highest timeline that an earlier promotion may have started. The coordinators set it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub last_timeline: Option<u32>,
        /// The position that the server must have replayed. The coordinators set it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub until: Option<ReplicationPosition>,
        /// The synchronous replication setting. The coordinators set it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub quorum: Option<CommitQuorum>,
    }
    "replica.promote", Mutating, level: 7, timeout: 60, [PromotesWithProof, LinuxOnly],
        replica: Some(ReplicaOperation::Promote);
}

params! {
    /// Promotes the target even if commits may be lost. It is allowed only in a runbook of `kind: forced`.
    ReplicaForcePromoteParams {
        /// The highest timeline that an earlier promotion may have started. The coordinators set it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub last_timeline: Option<u32>,
        /// The synchronous replication setting. The coordinators set it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub quorum: Option<CommitQuorum>,
    }
    "replica.force_promote", Mutating, level: 7, timeout: 60, [LosesData, LinuxOnly],
        replica: Some(ReplicaOperation::ForcePromote),
        planned_alternative: Some("replica.promote");
}

params! {
    /// Makes the healthy, direct standbys the primary's synchronous standbys.
    ///
    /// The coordinators choose the standbys from the results of earlier `replica.status` steps of the run, which must
    /// cover the primary and the standbys.
    ///
    /// If commits wait for a standby, subscriptions with `synchronous_commit = off` are set to `on`.
    ReplicaSetSynchronousParams {
        /// Turns synchronous replication on or off. The choice lasts until a step changes it. Default: keep it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub enabled: Option<bool>,
        /// The synchronous replication setting. The coordinators set it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub quorum: Option<CommitQuorum>,
    }
    "replica.set_synchronous", Mutating, level: 7, timeout: 60, [NeedsNoDirectory, LinuxOnly],
        replica: Some(ReplicaOperation::SetSynchronous);
}
