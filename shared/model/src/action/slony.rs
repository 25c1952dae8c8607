//! Slony-I actions for PostgreSQL. See docs/actions for details.
//!
//! Every action takes a list of databases and reports per database. Before any destructive change, the replication
//! direction is verified against the servers' state and the group's recorded primary.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{text::TextWithSecrets, time::TimeSpan};

/// How to connect to the PostgreSQL server of a Slony node. The database name comes from the action's `databases` list.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Server")]
pub struct SlonyServer {
    /// The server's name, for messages and Slony node comments.
    pub name: String,
    pub address: String,
    #[serde(default = "port")]
    pub port: u16,
    /// A superuser, as Slony's scripts require.
    pub user: String,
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
    ($(#[$doc:meta])* $name:ident { $($fields:tt)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        pub struct $name {
            /// The Slony cluster name. The cluster's schema is this name prefixed with `_`.
            #[serde(default = "cluster")]
            pub cluster: String,
            pub databases: Vec<String>,
            $($fields)*
        }
    };
}

params!(SlonyStateParams { pub server: SlonyServer, });
params!(SlonyCopyParams {
    /// The old Slony origin, to copy from. Its databases must be readable and must no longer receive writes.
    pub from: SlonyServer,
    /// The new origin. Its databases are replaced entirely.
    pub to: SlonyServer,
});
params!(
    /// Returns, per database, the last applied SYNC (`ssy_seqno`, `ssy_snapshot` and time), node ids and sequence
    /// positions.
    SlonyEvidenceParams { pub server: SlonyServer, });
params!(SlonyAdvanceSequencesParams {
    pub server: SlonyServer,
    /// How far to advance each sequence past its last value.
    #[serde(default = "default_increment")]
    pub by: u64,
});
params!(SlonyDropParams {
    pub server: SlonyServer,
    #[serde(default = "lock_timeout")]
    pub lock_timeout: TimeSpan,
    /// Terminate sessions that hold blocking locks. Off by default.
    #[serde(default)]
    pub end_blockers: bool,
    /// The result of an earlier `slony.evidence` step, which records the replication position. The Slony schema is
    /// dropped only if this result covers every database that still has the schema.
    #[serde(default, skip_serializing_if = "NullableActionParam::is_absent")]
    pub evidence: NullableActionParam,
});
params!(SlonyStartParams {
    pub server: SlonyServer,
    /// The script that starts slon, per database. By default slon is started directly.
    #[serde(default)]
    pub scripts: BTreeMap<String, String>,
    #[serde(default)]
    pub user: Option<String>,
    /// The watchdogs that restart slon. Maps each watchdog's program name to the script that starts it. Watchdogs are
    /// started last.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub watchdogs: BTreeMap<String, String>,
    /// When checking whether a watchdog is already running, consider only processes whose arguments or directory
    /// contain this text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub arguments_contain: Option<String>,
});
params!(SlonyStopParams {
    pub server: SlonyServer,
    /// Executables of watchdogs that restart slon (`slon_watchdog`). They are stopped first.
    #[serde(default)]
    pub watchdogs: Vec<String>,
    /// Stop only slon processes whose conninfo or directory contains this text. Default: all on the host, like the
    /// vendor's `killall slon`.
    #[serde(default)]
    pub arguments_contain: Option<String>,
    #[serde(default = "grace")]
    pub grace: TimeSpan,
});
params!(SlonyInitParams {
    /// The new Slony origin. It gets node id 1, so that it refuses a slon daemon that is still running for the old
    /// origin.
    pub origin: SlonyServer,
    /// The subscriber node, if it is reachable now. If omitted, the cluster starts with one node, and `slony.join` adds
    /// the subscriber later.
    #[serde(default)]
    pub subscriber: Option<SlonyServer>,
    #[serde(default = "set_comment")]
    pub set_comment: String,
    /// The name of the member that Baton records as the group's primary. Must equal `origin.name`.
    pub primary: String,
});
params!(SlonyJoinParams {
    pub origin: SlonyServer,
    pub subscriber: SlonyServer,
    pub primary: String,
});
params!(SlonySubscribeParams {
    pub origin: SlonyServer,
    pub subscriber: SlonyServer,
    /// The name of the member that Baton records as the group's primary. It must equal `origin.name`, and that node
    /// must be the origin of the replication set.
    pub primary: String,
});
params!(SlonyCaughtUpParams { pub origin: SlonyServer, pub subscriber: SlonyServer, });
params!(SlonyMoveSetParams {
    pub old_origin: SlonyServer,
    pub new_origin: SlonyServer,
});
params!(SlonyFailoverParams {
    pub failed: SlonyServer,
    pub backup: SlonyServer,
});
params!(SlonyOriginParams {
    pub server: SlonyServer,
    /// Set to `false` to require that the node is not the origin.
    #[serde(default = "default_true")]
    pub is: bool,
    /// The local Slony node id that the server must report.
    #[serde(default)]
    pub local_id: Option<i64>,
});
params!(SlonyVerifyParams {
    pub origin: SlonyServer,
    /// If omitted, only the origin is verified.
    #[serde(default)]
    pub subscriber: Option<SlonyServer>,
});
params!(SlonyLostRowsParams {
    /// The old Slony origin. No slon daemon may be running for it.
    pub server: SlonyServer,
    /// The result of the failover's `slony.evidence` step.
    pub evidence: serde_json::Value,
});

fn default_increment() -> u64 {
    10_000
}

fn grace() -> TimeSpan {
    TimeSpan::from_secs(10)
}

fn default_true() -> bool {
    true
}
