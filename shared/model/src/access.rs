//! The access file given to `baton apply`, which restricts what operators may do.
//!
//! It never grants more than an operator's certificate does.

use std::collections::BTreeMap;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use crate::ids::{GroupName, HostName, OperatorName, RunbookName};

/// An access file: permissions per operator.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct AccessRules {
    /// The permissions of each user or program, keyed by the name in its certificate.
    #[serde(rename = "access")]
    pub operators: BTreeMap<OperatorName, OperatorPermissions>,
    /// The highest role allowed for operators that this file does not list. By default, they have the role in their
    /// certificate.
    pub others: Option<OperatorRole>,
}

/// The maximum permissions of a user or program.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Right")]
pub struct OperatorPermissions {
    pub role: OperatorRole,
    /// The groups that the operator may view and use; `*` is a wildcard. Default: all groups.
    pub groups: Option<Vec<WildcardNamePattern>>,
    /// The hosts that may be part of this operator's groups. Default: any host that no other group uses.
    pub hosts: Option<Vec<WildcardNamePattern>>,
    /// The runbooks that the operator may start and control. Default: all runbooks.
    pub runbooks: Option<Vec<WildcardNamePattern>>,
    /// Whether this operator is a person. Set to false for a script: it then cannot answer prompts, approve runs or
    /// accept data loss.
    #[serde(default = "crate::default_true", skip_serializing_if = "is_true")]
    pub person: bool,
    /// The name of another certificate that belongs to the same person. This prevents the person from starting a run
    /// under one name and approving it under the other.
    pub same_as: Option<OperatorName>,
}

fn is_true(flag: &bool) -> bool {
    *flag
}

/// Certificate roles. Each role includes the permissions of the previous ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "Role")]
pub enum OperatorRole {
    Viewer,
    Operator,
    Approver,
    Admin,
}

impl OperatorRole {
    pub fn as_str(self) -> &'static str {
        match self {
            OperatorRole::Viewer => "viewer",
            OperatorRole::Operator => "operator",
            OperatorRole::Approver => "approver",
            OperatorRole::Admin => "admin",
        }
    }
}

/// A name pattern in which `*` matches zero or more characters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct WildcardNamePattern(String);

/// A name pattern that is empty or contains invalid characters.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid name pattern {0:?}: use letters, digits, '-', '_', '.' and the wildcard '*'")]
pub struct InvalidNamePattern(pub String);

impl WildcardNamePattern {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn matches(&self, name: &str) -> bool {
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

impl TryFrom<String> for WildcardNamePattern {
    type Error = InvalidNamePattern;
    fn try_from(text: String) -> Result<Self, InvalidNamePattern> {
        let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '*');
        if !text.is_empty() && text.chars().all(allowed) { Ok(Self(text)) } else { Err(InvalidNamePattern(text)) }
    }
}

impl From<WildcardNamePattern> for String {
    fn from(pattern: WildcardNamePattern) -> String {
        pattern.0
    }
}

impl JsonSchema for WildcardNamePattern {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Pattern".into()
    }
    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        schemars::json_schema!({ "type": "string", "pattern": "^[A-Za-z0-9._*-]+$" })
    }
}

impl AccessRules {
    /// Returns the operator's permissions. Returns `None` if this file does not restrict the operator, so that the role
    /// in the certificate applies.
    pub fn permissions_of(&self, operator: &str) -> Option<OperatorPermissions> {
        let unrestricted =
            |role| OperatorPermissions { role, groups: None, hosts: None, runbooks: None, person: true, same_as: None };
        self.operators.get(operator).cloned().or_else(|| self.others.map(unrestricted))
    }

    /// Returns the canonical name of the person behind an operator identity. One person may hold certificates under
    /// several names.
    pub fn person<'a>(&'a self, operator: &'a str) -> &'a str {
        let other = self.operators.get(operator).and_then(|permissions| permissions.same_as.as_ref());
        other.map_or(operator, OperatorName::as_str)
    }
}

impl OperatorPermissions {
    pub fn has_group(&self, group: &GroupName) -> bool {
        self.groups.as_ref().is_none_or(|groups| groups.iter().any(|pattern| pattern.matches(group.as_str())))
    }

    /// Whether the operator's `hosts` patterns match this host. Returns false if no `hosts` patterns are set.
    pub fn grants_host(&self, host: &HostName) -> bool {
        self.hosts.iter().flatten().any(|pattern| pattern.matches(host.as_str()))
    }

    pub fn has_runbook(&self, runbook: &RunbookName) -> bool {
        self.runbooks.as_ref().is_none_or(|runbooks| runbooks.iter().any(|pattern| pattern.matches(runbook.as_str())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_pattern_wildcard_matches_any_characters() {
        let fits =
            |pattern: &str, name: &str| WildcardNamePattern::try_from(pattern.to_owned()).expect(pattern).matches(name);
        for (pattern, name) in
            [("pom", "pom"), ("*", "pom"), ("dm*", "dm"), ("dm*", "dm-2"), ("*-test", "a-test"), ("a*b*c", "a-b-b-c")]
        {
            assert!(fits(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in [("pom", "pom2"), ("dm*", "adm"), ("*-test", "test"), ("a*a", "a"), ("a*b*c", "a-c-b")] {
            assert!(!fits(pattern, name), "{pattern} {name}");
        }
        for wrong in ["", "dm?", "[ab]*", "a b"] {
            assert!(WildcardNamePattern::try_from(wrong.to_owned()).is_err(), "{wrong:?}");
        }
    }
}
