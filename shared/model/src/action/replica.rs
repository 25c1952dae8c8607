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

use super::pg::{PgServer, PgUpstream};
use crate::replication::{CommitQuorum, ReplicationPosition};

pub const FAMILY_PREFIX: &str = "replica.";
pub const STATUS: &str = "replica.status";
pub const CHECK_UPSTREAM: &str = "replica.check_upstream";
pub const STOP: &str = "replica.stop";
pub const STOP_REPLICATION: &str = "replica.stop_replication";
pub const RESUME_REPLICATION: &str = "replica.resume_replication";
pub const CATCH_UP: &str = "replica.catch_up";
pub const PROMOTE: &str = "replica.promote";
pub const FORCE_PROMOTE: &str = "replica.force_promote";
pub const SET_SYNCHRONOUS: &str = "replica.set_synchronous";

macro_rules! params {
    ($(#[$doc:meta])* $name:ident { $($fields:tt)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        pub struct $name {
            /// The local server, as for the `pg` actions.
            pub server: PgServer,
            $($fields)*
        }
    };
}

params!(
    /// Reports the role, position and standbys of a server. Use it as the group's replication sample.
    ///
    /// - Registers: the fields of `pg.state`, and `replica`.
    /// - Feature level: 7.
    ///
    /// It fails on a PostgreSQL 13 standby that has a `restore_command`, because its replication cannot be stopped.
    ReplicaStatusParams {}
);

params!(
    /// Tries to log in to a standby's upstream. The coordinators use it to confirm that the primary's host is lost.
    ///
    /// - Registers: `reachable`, which is true if the upstream responded within the timeout, even with an error.
    /// - Feature level: 7.
    ReplicaCheckUpstreamParams {}
);

params!(
    /// Stops a server that accepts writes, as `pg.stop` does, and reports where its WAL ends.
    ///
    /// - Registers: the [proof](replica.md#proofs).
    /// - Feature level: 7.
    ReplicaStopParams {
        /// Run a checkpoint first, to shorten the downtime. With `false`, a server that has not shut down after a
        /// third of the step's timeout is killed.
        #[serde(default = "default_true")]
        pub checkpoint: bool,
    }
);

params!(
    /// Disconnects a standby from its upstream, waits until it has replayed its WAL, and reports its final position.
    ///
    /// - Registers: the [proof](replica.md#proofs).
    /// - Feature level: 7.
    ///
    /// The standby stays disconnected after a restart, until `pg.follow` or `replica.resume_replication` runs. A
    /// delayed standby is disconnected, but reports no position.
    ReplicaStopReplicationParams {}
);

params!(
    /// Undoes `replica.stop_replication`: the standby reconnects to its earlier upstream once that is available.
    ///
    /// - Feature level: 7.
    ReplicaResumeReplicationParams {}
);

params!(
    /// Brings a standby to the position of the run's proof.
    ///
    /// - Feature level: 7.
    ReplicaCatchUpParams {
        /// The server to fetch missing WAL from. Replication stops again afterwards. Default: keep the current upstream.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub upstream: Option<PgUpstream>,
        /// The position to reach. The coordinators set it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub until: Option<ReplicationPosition>,
    }
);

params!(
    /// Promotes the member that has the primary role. Synchronous replication is in effect from its first commit.
    ///
    /// - Feature level: 7.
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
);

params!(
    /// Promotes the target even if commits may be lost. It is allowed only in a runbook of `kind: forced`.
    ///
    /// - Feature level: 7.
    ReplicaForcePromoteParams {
        /// The highest timeline that an earlier promotion may have started. The coordinators set it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub last_timeline: Option<u32>,
        /// The synchronous replication setting. The coordinators set it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub quorum: Option<CommitQuorum>,
    }
);

params!(
    /// Makes the healthy, direct standbys the primary's synchronous standbys.
    ///
    /// - Feature level: 7.
    ///
    /// The coordinators choose the standbys from the results of earlier `replica.status` steps of the run, which must
    /// cover the primary and the standbys.
    ReplicaSetSynchronousParams {
        /// Turns synchronous replication on or off. The choice lasts until a step changes it. Default: keep it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub enabled: Option<bool>,
        /// The synchronous replication setting. The coordinators set it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub quorum: Option<CommitQuorum>,
    }
);

fn default_true() -> bool {
    true
}
