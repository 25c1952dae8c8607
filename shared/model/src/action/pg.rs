//! PostgreSQL's own streaming replication (what each action does, and does not, is in docs/actions).
//!
//! A standby runs all the time, so only writing is exclusive. A server is promoted only with a proof that no
//! acknowledged commit is missing. The action that needs no proof has a name of its own.

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use super::sql::Connection;
use crate::{size::Size, text::Text};

/// A PostgreSQL server of this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum Place {
    /// As Debian names its clusters: `15/main`.
    Cluster(String),
    Installation(Installation),
}

impl Place {
    /// The name by which the host's policy knows it.
    pub fn name(&self) -> &str {
        match self {
            Place::Cluster(name) => name,
            Place::Installation(installation) => &installation.data,
        }
    }

    /// The service that starts it.
    pub fn service(&self) -> String {
        match self {
            Place::Cluster(name) => format!("postgresql@{}", name.replace('/', "-")),
            Place::Installation(installation) => installation.service.clone(),
        }
    }
}

/// A server that Debian's tools do not manage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Installation {
    /// Its data directory.
    pub data: String,
    /// The service that starts it: a unit of systemd, or a SysV script.
    pub service: String,
}

/// The server that a standby follows, as the standby reaches it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Upstream {
    pub host: String,
    #[serde(default = "port")]
    pub port: u16,
    /// A role with the right REPLICATION.
    pub user: String,
    /// Without it, the server's own user logs in, by a `.pgpass` or a certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<Text>,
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
            /// `15/main`, as Debian names it; or `{ data, service }`.
            pub server: Place,
            $($fields)*
        }
    };
}

params!(State {
    /// A CEL expression over what is registered that must be true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expect: Option<String>,
});
params!(Ready {
    /// How much WAL it may still have to receive or to replay.
    #[serde(default = "lag")]
    pub lag: Size,
    /// The proof that an earlier step has registered. The action waits until this server has all that it names.
    #[serde(default, deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    pub proof: Option<Value>,
});
params!(Stop {
    /// Write everything to disk first, while clients still work: the stop itself is short then.
    #[serde(default = "yes")]
    pub checkpoint: bool,
    /// If the server has died, read where its log ends. It then starts as a standby.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_log: bool,
});
params!(Start { pub role: Role, });
params!(Promote {
    /// The proof that no acknowledged commit is missing here, as `pg.stop`, `pg.start` or `pg.synchronous` has registered it.
    pub proof: Value,
});
params!(ForcePromote {
    /// True only if an operator has accepted the loss for this run: `${accepted_data_loss}`.
    pub accept_data_loss: bool,
});
params!(Follow {
    pub upstream: Upstream,
    /// What its upstream calls it: `${host.name}`. Commits can be made to wait for it by this name.
    pub name: String,
    /// What may be done to this server's data where it cannot simply follow.
    #[serde(default)]
    pub at_worst: AtWorst,
});
params!(Synchronous {
    /// The standbys' names. Each commit waits for all of them; with an empty list it waits for none.
    pub standbys: Vec<String>,
});

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// It takes writes.
    Primary,
    /// It only answers questions.
    Standby,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AtWorst {
    /// Nothing: where it has something that the upstream never got, the step fails.
    #[default]
    Follow,
    /// What only this server has is thrown away.
    Rewind,
    /// All of its data is replaced by a copy of the upstream's.
    Copy,
}

/// Null is a proof that is missing, as a step that was left out registers it. That differs from a step without a proof.
fn given<'de, D: Deserializer<'de>>(value: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(value).map(Some)
}

fn lag() -> Size {
    Size(16 << 20)
}

fn yes() -> bool {
    true
}

/// The parameters of `pg.logical.state`, which are the same on publisher and subscriber.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LogicalState {
    pub connection: Connection,
    pub publication: String,
    /// A database that has this subscription is a standby.
    pub subscription: String,
    /// The subscription's replication slot on the publisher.
    pub slot: String,
    /// Tables that need not be replicated, as `schema.table`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignore_tables: Vec<String>,
}

/// The fields of `pg.state` that its `expect` can read. It registers three more for the bill, which older coordinators
/// would refuse in a group's file.
pub const REGISTERED: [&str; 11] = [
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

    /// The role moved to a standby that still streamed from a primary out of reach, and only the promotion was refused.
    #[test]
    fn a_proof_that_is_missing_is_told_from_none_that_was_asked_for() {
        let proof = |params: Value| serde_json::from_value::<Ready>(params).expect("parameters").proof;
        assert_eq!(proof(json!({ "server": "15/main" })), None);
        assert_eq!(proof(json!({ "server": "15/main", "proof": null })), Some(Value::Null));
    }
}
