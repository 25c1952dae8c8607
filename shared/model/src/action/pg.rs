//! PostgreSQL streaming replication actions. See docs/actions for details.
//!
//! PostgreSQL also runs on standbys, so the primary role is about accepting writes, not about running the server. A
//! normal promotion requires proof that the standby has every acknowledged commit. Promotion without that proof is a
//! separate action.

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use super::sql::Connection;
use crate::{size::ByteSize, text::TextWithSecrets};

/// A PostgreSQL server on this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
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
    pub host: String,
    #[serde(default = "port")]
    pub port: u16,
    /// A role with the REPLICATION attribute.
    pub user: String,
    /// If omitted, the server's operating system user authenticates with `.pgpass` or a certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<TextWithSecrets>,
}

fn port() -> u16 {
    5432
}

macro_rules! params {
    ($(#[$doc:meta])* $name:ident { $($fields:tt)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        pub struct $name {
            /// A Debian cluster name such as `15/main`, or `{ data, service }`.
            pub server: PgServer,
            $($fields)*
        }
    };
}

params!(PgStateParams {
    /// A CEL expression over the action's result that must be true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expect: Option<String>,
});
params!(PgReadyParams {
    /// Maximum amount of WAL left to receive or replay.
    #[serde(default = "lag")]
    pub lag: ByteSize,
    /// The result of an earlier step, as proof that no commit will be lost. The action waits until this server has
    /// received WAL up to the position given in that result.
    #[serde(default, deserialize_with = "deserialize_present", skip_serializing_if = "Option::is_none")]
    pub proof: Option<Value>,
});
params!(PgStopParams {
    /// Run a checkpoint first, while clients are still connected, to shorten the shutdown.
    #[serde(default = "default_true")]
    pub checkpoint: bool,
    /// If the server has crashed, read its WAL files to find the end of WAL. The server will be a standby when it is
    /// next started.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_log: bool,
});
params!(PgStartParams { pub role: PgRole, });
params!(PgPromoteParams {
    /// Proof that this server has all acknowledged commits: the result of an earlier `pg.stop`, `pg.start` or
    /// `pg.synchronous` step.
    pub proof: Value,
});
params!(PgForcePromoteParams {
    /// True only if an operator has accepted the loss for this run: `${accepted_data_loss}`.
    pub accept_data_loss: bool,
});
params!(PgFollowParams {
    pub upstream: PgUpstream,
    /// The standby's name on its upstream, e.g. `${host.name}`. Synchronous replication refers to it by this name.
    pub name: String,
    /// The most destructive method that may be used to make this server a standby: `follow`, `rewind` or `copy`. It
    /// matters only if the server cannot simply start streaming from the upstream.
    #[serde(default)]
    pub at_worst: PgRejoinMethod,
});
params!(PgSynchronousParams {
    /// The synchronous standbys. Each commit waits for all of them. An empty list disables synchronous replication.
    pub standbys: Vec<String>,
});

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

fn default_true() -> bool {
    true
}

/// The parameters of `pg.logical.state`, which are the same on publisher and subscriber.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PgLogicalStateParams {
    pub connection: Connection,
    pub publication: String,
    /// The subscription's name. Baton treats the database that has this subscription as the standby.
    pub subscription: String,
    /// The subscription's replication slot on the publisher.
    pub slot: String,
    /// Tables that need not be replicated, as `schema.table`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignore_tables: Vec<String>,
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
