//! Peer identity, taken from the `baton://` URI in the TLS certificate.
//!
//! Identities are never taken from message contents. The API decides what each role may do.

mod revocation;
mod certificate;
mod name;
mod peer;

use std::fmt;
use std::str::FromStr;

pub(crate) use certificate::{CertificateDetails, contents, description, format_unix_time, public_key, unix_s};
pub use certificate::{CertificateIdentityError, CertificateValidity, of_certificate, read_certificate};
pub use name::{IdentityName, IdentityNameError};
pub(crate) use peer::reject_revoked;
pub use peer::{PeerAuthError, of_request, require_agent, require_coordinator, require_operator};
pub use revocation::{
    CertificateSubject, ReplacementTime, RevocationId, RevocationIdError, RevocationList, SubjectParseError,
};

/// The identity in a certificate.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Identity {
    /// A member of the coordinator cluster: `baton://coordinator/NAME`.
    Coordinator {
        /// The name of this coordinator within its cluster.
        name: IdentityName,
    },
    /// The agent of one host: `baton://agent/HOST`.
    Agent {
        /// The only host that this agent may act for.
        host: IdentityName,
    },
    /// A user or automation client: `baton://operator/NAME?role=ROLE`.
    Operator {
        /// The operator's name, which the audit trail records as the author of changes.
        name: IdentityName,
        /// The operator's role, which limits what the holder of this certificate may do.
        role: OperatorRole,
    },
    /// An invitation, which only allows requesting one certificate: `baton://invited/agent/HOST`.
    Invited {
        /// The invited agent or coordinator.
        invitee: Box<Identity>,
    },
}

/// The role granted by an operator's certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum OperatorRole {
    /// Has read-only access to everything.
    Viewer,
    /// Plans, starts and controls runs.
    Operator,
    /// Approves runs that another operator started.
    Approver,
    /// Defines groups and runbooks, and changes the cluster.
    Admin,
}

/// The error for a string that is not a valid identity.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdentityParseError {
    /// The URI has none of the supported forms.
    #[error(
        "invalid Baton identity `{text}`: {reason}. Expected baton://coordinator/NAME, baton://agent/HOST \
         or baton://operator/NAME?role=ROLE"
    )]
    Form {
        /// The rejected input.
        text: String,
        /// Why the input is invalid.
        reason: &'static str,
    },
    /// The URI contains an invalid name.
    #[error("invalid Baton identity `{text}`: {source}")]
    Name {
        /// The rejected input.
        text: String,
        /// Why the name is invalid.
        source: IdentityNameError,
    },
    /// The role is not one that Baton knows.
    #[error("unknown role `{text}`: expected viewer, operator, approver or admin")]
    Role {
        /// The rejected input.
        text: String,
    },
}

impl OperatorRole {
    /// All roles, in display order.
    pub const ALL: [OperatorRole; 4] =
        [OperatorRole::Viewer, OperatorRole::Operator, OperatorRole::Approver, OperatorRole::Admin];

    /// The role name as it appears in certificates.
    pub fn as_str(self) -> &'static str {
        match self {
            OperatorRole::Viewer => "viewer",
            OperatorRole::Operator => "operator",
            OperatorRole::Approver => "approver",
            OperatorRole::Admin => "admin",
        }
    }
}

impl Identity {
    /// The identity's kind: `coordinator`, `agent`, `operator` or `invited`.
    pub fn kind(&self) -> &'static str {
        match self {
            Identity::Coordinator { .. } => "coordinator",
            Identity::Agent { .. } => "agent",
            Identity::Operator { .. } => "operator",
            Identity::Invited { .. } => "invited",
        }
    }

    /// The coordinator, host or operator name.
    pub fn name(&self) -> &IdentityName {
        match self {
            Identity::Coordinator { name } | Identity::Operator { name, .. } => name,
            Identity::Agent { host } => host,
            Identity::Invited { invitee } => invitee.name(),
        }
    }
}

impl fmt::Display for OperatorRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for OperatorRole {
    type Err = IdentityParseError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        OperatorRole::ALL
            .into_iter()
            .find(|role| role.as_str() == text)
            .ok_or_else(|| IdentityParseError::Role { text: text.to_owned() })
    }
}

/// Formats the URI used in certificates and the audit trail.
impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Identity::Coordinator { name } => write!(f, "baton://coordinator/{name}"),
            Identity::Agent { host } => write!(f, "baton://agent/{host}"),
            Identity::Operator { name, role } => write!(f, "baton://operator/{name}?role={role}"),
            Identity::Invited { invitee } => write!(f, "baton://invited/{}/{}", invitee.kind(), invitee.name()),
        }
    }
}

impl FromStr for Identity {
    type Err = IdentityParseError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let form = |reason| IdentityParseError::Form { text: text.to_owned(), reason };
        let named = |name: &str| {
            name.parse::<IdentityName>().map_err(|source| IdentityParseError::Name { text: text.to_owned(), source })
        };
        let rest = text.strip_prefix("baton://").ok_or_else(|| form("it does not begin with baton://"))?;
        let (kind, rest) = rest.split_once('/').ok_or_else(|| form("the name is missing"))?;
        match (kind, rest.split_once('?')) {
            ("coordinator", None) => Ok(Identity::Coordinator { name: named(rest)? }),
            ("agent", None) => Ok(Identity::Agent { host: named(rest)? }),
            ("operator", Some((name, query))) => {
                let role = query.strip_prefix("role=").ok_or_else(|| form("the role is missing"))?;
                Ok(Identity::Operator { name: named(name)?, role: role.parse()? })
            }
            ("operator", None) => Err(form("the role is missing")),
            ("invited", None) => {
                let invitee = match rest.split_once('/') {
                    Some(("agent", host)) => Identity::Agent { host: named(host)? },
                    Some(("coordinator", name)) => Identity::Coordinator { name: named(name)? },
                    _ => return Err(form("only an agent or a coordinator can be invited")),
                };
                Ok(Identity::Invited { invitee: Box::new(invitee) })
            }
            ("coordinator" | "agent", Some(_)) => Err(form("only an operator has a role")),
            _ => Err(form("unknown identity kind")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identity_uri_round_trips_through_string() {
        for text in [
            "baton://coordinator/c1",
            "baton://agent/pomdb1.example.org",
            "baton://operator/ana?role=viewer",
            "baton://operator/ana?role=operator",
            "baton://operator/ana?role=approver",
            "baton://operator/ana?role=admin",
            "baton://invited/agent/db1",
            "baton://invited/coordinator/c4",
        ] {
            assert_eq!(text.parse::<Identity>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn malformed_identity_uris_are_rejected() {
        for text in [
            "https://agent/db1",
            "baton://agent",
            "baton://agent/",
            "baton://agent/DB1",
            "baton://agent/db1/db2",
            "baton://agent/db1?role=admin",
            "baton://agent/db1#x",
            "baton://operator/ana",
            "baton://operator/ana?role=root",
            "baton://operator/ana?role=admin&role=viewer",
            "baton://operator/ana?roles=admin",
            "baton://robot/r2",
            "baton://invited/operator/ana",
            "baton://invited/invited/agent/db1",
            "baton://invited/agent",
            "BATON://agent/db1",
        ] {
            let error = text.parse::<Identity>().expect_err(text);
            assert!(!error.to_string().is_empty());
        }
    }
}
