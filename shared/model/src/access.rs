//! An access file, which limits what operators may do, as `baton apply` takes it.
//!
//! It never gives anybody more than their certificate does.

use std::collections::BTreeMap;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};

use crate::ids::{GroupName, HostName, OperatorName, RunbookName};

/// An access file.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Access {
    /// The rights of each person or program, by the name in its certificate.
    #[serde(rename = "access")]
    pub operators: BTreeMap<OperatorName, Right>,
    /// The most that everybody else may do. Without it, their certificates decide.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub others: Option<Role>,
}

/// The most that one person or program may do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Right {
    pub role: Role,
    /// The groups that may be seen and used; `*` stands for any letters. Without it: every group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub groups: Option<Vec<Pattern>>,
    /// The only hosts that these groups may use. Without it: every host that no other group uses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hosts: Option<Vec<Pattern>>,
    /// The runbooks that may be started and steered. Without it: every runbook.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runbooks: Option<Vec<Pattern>>,
    /// False for a script: it answers no question, approves nothing and accepts no loss of data.
    #[serde(default = "yes", skip_serializing_if = "is_yes")]
    pub person: bool,
    /// Another name of the same person, who cannot approve what they have started themselves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub same_as: Option<OperatorName>,
}

fn yes() -> bool {
    true
}

fn is_yes(flag: &bool) -> bool {
    *flag
}

/// The roles of certificates. Each includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    Viewer,
    Operator,
    Approver,
    Admin,
}

impl Role {
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Viewer => "viewer",
            Role::Operator => "operator",
            Role::Approver => "approver",
            Role::Admin => "admin",
        }
    }
}

/// A name in which `*` stands for any letters, or for none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Pattern(String);

/// Why a pattern was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} fits no name: names have letters, digits, '-', '_' and '.', and '*' stands for any of them")]
pub struct InvalidPattern(pub String);

impl Pattern {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn fits(&self, name: &str) -> bool {
        let mut parts = self.0.split('*');
        let first = parts.next().unwrap_or_default();
        let Some(mut rest) = name.strip_prefix(first) else { return false };
        let Some(last) = parts.next_back() else { return rest.is_empty() };
        for part in parts {
            let Some(at) = rest.find(part) else { return false };
            rest = &rest[at + part.len()..];
        }
        rest.ends_with(last)
    }
}

impl TryFrom<String> for Pattern {
    type Error = InvalidPattern;
    fn try_from(text: String) -> Result<Self, InvalidPattern> {
        let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '*');
        if !text.is_empty() && text.chars().all(allowed) { Ok(Self(text)) } else { Err(InvalidPattern(text)) }
    }
}

impl From<Pattern> for String {
    fn from(pattern: Pattern) -> String {
        pattern.0
    }
}

impl JsonSchema for Pattern {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Pattern".into()
    }
    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        schemars::json_schema!({ "type": "string", "pattern": "^[A-Za-z0-9._*-]+$" })
    }
}

impl Access {
    /// None if only the certificate counts.
    pub fn right_of(&self, who: &str) -> Option<Right> {
        let of_all = |role| Right { role, groups: None, hosts: None, runbooks: None, person: true, same_as: None };
        self.operators.get(who).cloned().or_else(|| self.others.map(of_all))
    }

    /// One name for all certificates of a person.
    pub fn person<'a>(&'a self, who: &'a str) -> &'a str {
        let other = self.operators.get(who).and_then(|right| right.same_as.as_ref());
        other.map_or(who, OperatorName::as_str)
    }
}

impl Right {
    pub fn has_group(&self, group: &GroupName) -> bool {
        self.groups.as_ref().is_none_or(|groups| groups.iter().any(|pattern| pattern.fits(group.as_str())))
    }

    /// Whether `hosts` names this host. False without that key.
    pub fn grants_host(&self, host: &HostName) -> bool {
        self.hosts.iter().flatten().any(|pattern| pattern.fits(host.as_str()))
    }

    pub fn has_runbook(&self, runbook: &RunbookName) -> bool {
        self.runbooks.as_ref().is_none_or(|runbooks| runbooks.iter().any(|pattern| pattern.fits(runbook.as_str())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stands_for_any_letters() {
        let fits = |pattern: &str, name: &str| Pattern::try_from(pattern.to_owned()).expect(pattern).fits(name);
        for (pattern, name) in
            [("pom", "pom"), ("*", "pom"), ("dm*", "dm"), ("dm*", "dm-2"), ("*-test", "a-test"), ("a*b*c", "a-b-b-c")]
        {
            assert!(fits(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in [("pom", "pom2"), ("dm*", "adm"), ("*-test", "test"), ("a*a", "a"), ("a*b*c", "a-c-b")] {
            assert!(!fits(pattern, name), "{pattern} {name}");
        }
        for wrong in ["", "dm?", "[ab]*", "a b"] {
            assert!(Pattern::try_from(wrong.to_owned()).is_err(), "{wrong:?}");
        }
    }
}
