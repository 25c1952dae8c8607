//! Newtypes for names and numbers, so that a host name cannot be passed where a group name is expected.

use std::{fmt, str::FromStr};

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};

/// A name with an invalid length or characters.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{value:?} is not a valid {kind} name: use 1 to 63 {letters}, digits, '-', '_' or '.', starting with a \
     letter or digit",
    letters = if is_certificate_name(kind) { "lower-case letters" } else { "letters" }
)]
pub struct InvalidNameError {
    pub kind: &'static str,
    pub value: String,
}

/// Whether names of this kind appear in certificates. Such names must be lower case: a host named `DB1` could never
/// connect.
fn is_certificate_name(kind: &str) -> bool {
    matches!(kind, "host" | "operator")
}

fn check_name(kind: &'static str, value: &str) -> Result<(), InvalidNameError> {
    let lower_only = is_certificate_name(kind);
    let plain = |c: char| c.is_ascii_alphanumeric() && !(lower_only && c.is_ascii_uppercase());
    let begins = value.chars().next().is_some_and(plain);
    let allowed = value.chars().all(|c| plain(c) || matches!(c, '-' | '_' | '.'));
    if begins && allowed && value.len() <= 63 {
        Ok(())
    } else {
        Err(InvalidNameError { kind, value: value.to_owned() })
    }
}

macro_rules! name {
    ($(#[$doc:meta])* $type:ident, $kind:literal) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(try_from = "String", into = "String")]
        pub struct $type(String);

        impl $type {
            /// Validates the name. This is the only constructor.
            pub fn new(value: impl Into<String>) -> Result<Self, InvalidNameError> {
                let value = value.into();
                check_name($kind, &value)?;
                Ok(Self(value))
            }
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }
        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }
        impl FromStr for $type {
            type Err = InvalidNameError;
            fn from_str(value: &str) -> Result<Self, InvalidNameError> {
                Self::new(value)
            }
        }
        impl TryFrom<String> for $type {
            type Error = InvalidNameError;
            fn try_from(value: String) -> Result<Self, InvalidNameError> {
                Self::new(value)
            }
        }
        impl From<$type> for String {
            fn from(value: $type) -> String {
                value.0
            }
        }
        impl JsonSchema for $type {
            fn schema_name() -> std::borrow::Cow<'static, str> {
                stringify!($type).into()
            }
            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                schemars::json_schema!({ "type": "string", "pattern": "^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$" })
            }
        }
        impl std::borrow::Borrow<str> for $type {
            fn borrow(&self) -> &str {
                &self.0
            }
        }
    };
}

name!(
    /// The name of a site: a failure domain such as a data center.
    SiteName,
    "site"
);
name!(
    /// The name of a machine with an agent, as in its certificate.
    HostName,
    "host"
);
name!(
    /// The name of a user or program that operates Baton, as in its certificate.
    OperatorName,
    "operator"
);
name!(
    /// The name of a group of hosts that fail over together.
    GroupName,
    "group"
);
name!(
    /// The name of a member, which can hold a group's primary role.
    MemberName,
    "member"
);
name!(
    /// A host's function in its group: `database`, `appliance`, `pom-aux`.
    HostRole,
    "host role"
);
name!(
    /// The name of a monitored component.
    ComponentName,
    "component"
);
name!(
    /// The name of a runbook.
    RunbookName,
    "runbook"
);
name!(
    /// The name of a periodic query on hosts.
    SampleName,
    "sample"
);
name!(
    /// The name of a notification channel.
    ChannelName,
    "channel"
);
name!(
    /// The name that identifies an installation in its notifications.
    WatchName,
    "watch"
);

/// A fencing token incremented on each change of a group's primary. A new group starts at epoch 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Epoch(pub u64);

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies a run, e.g. `pom-17`. Numbers are sequential per group and never reused.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct RunId {
    pub group: GroupName,
    pub number: u64,
}

impl RunId {
    /// A stored alert names its run only by this command, so the text is a storage format and must not be reworded.
    const SHOW_COMMAND: &str = "baton show ";

    /// The command of an alert about this run.
    pub fn show_command(&self) -> String {
        format!("{}{self}", Self::SHOW_COMMAND)
    }

    /// The inverse of [`Self::show_command`].
    pub fn from_show_command(command: &str) -> Option<Self> {
        command.strip_prefix(Self::SHOW_COMMAND)?.parse().ok()
    }
}

impl fmt::Display for RunId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}-{}", self.group, self.number))
    }
}

/// A string that is not a valid run id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid run id: expected a group name, '-' and a number, such as pom-17")]
pub struct InvalidRunId(pub String);

impl FromStr for RunId {
    type Err = InvalidRunId;
    fn from_str(value: &str) -> Result<Self, InvalidRunId> {
        let wrong = || InvalidRunId(value.to_owned());
        let (group, number) = value.rsplit_once('-').ok_or_else(wrong)?;
        Ok(Self { group: GroupName::new(group).map_err(|_| wrong())?, number: number.parse().map_err(|_| wrong())? })
    }
}

impl TryFrom<String> for RunId {
    type Error = InvalidRunId;
    fn try_from(value: String) -> Result<Self, InvalidRunId> {
        value.parse()
    }
}

impl From<RunId> for String {
    fn from(value: RunId) -> String {
        value.to_string()
    }
}

impl JsonSchema for RunId {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "RunId".into()
    }
    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        schemars::json_schema!({ "type": "string" })
    }
}

/// Identifies a site move by the site that it leaves, e.g. `site/east-3`. Numbers are sequential across all sites.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(with = "String")]
pub struct SiteMoveId {
    pub site: SiteName,
    pub number: u64,
}

impl SiteMoveId {
    /// No run ID starts with this, because a group name cannot contain a slash.
    pub const PREFIX: &str = "site/";
}

impl fmt::Display for SiteMoveId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}{}-{}", Self::PREFIX, self.site, self.number))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid site move id: expected site/, a site name, '-' and a number, such as site/east-3")]
pub struct InvalidSiteMoveId(pub String);

impl FromStr for SiteMoveId {
    type Err = InvalidSiteMoveId;
    fn from_str(value: &str) -> Result<Self, InvalidSiteMoveId> {
        let parse = || {
            let (site, number) = value.strip_prefix(Self::PREFIX)?.rsplit_once('-')?;
            Some(Self { site: site.parse().ok()?, number: number.parse().ok()? })
        };
        parse().ok_or_else(|| InvalidSiteMoveId(value.to_owned()))
    }
}

impl TryFrom<String> for SiteMoveId {
    type Error = InvalidSiteMoveId;
    fn try_from(value: String) -> Result<Self, InvalidSiteMoveId> {
        value.parse()
    }
}

impl From<SiteMoveId> for String {
    fn from(value: SiteMoveId) -> String {
        value.to_string()
    }
}

/// Identifies a step within its plan. Examples: `p1` is a precheck, `4` is an ordinary step, `4.2` is the second step
/// of a parallel (`together`) block, `5[edb]` is one iteration of a `for` loop, and `4/undo` undoes step 4.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct StepId(pub String);

impl StepId {
    /// Whether the step is a precheck, which is read-only.
    pub fn is_precheck(&self) -> bool {
        self.0.strip_prefix('p').is_some_and(|number| number.starts_with(|c: char| c.is_ascii_digit()))
    }
}

impl fmt::Display for StepId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// One execution of a step on one host. An agent never executes the same id twice; a manual or automatic retry is a new
/// attempt with a new id.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
pub struct TaskId {
    pub run: RunId,
    pub step: StepId,
    pub host: HostName,
    /// 1-based attempt number.
    pub attempt: u32,
}

impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}@{}#{}", self.run, self.step, self.host, self.attempt)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn precheck_is_recognized_by_step_id() {
        for (step, is) in
            [("p1", true), ("p12.2", true), ("p3[edb]", true), ("4", false), ("5[p1]", false), ("4/undo", false)]
        {
            assert_eq!(StepId(step.to_owned()).is_precheck(), is, "{step}");
        }
    }

    #[test]
    fn run_id_preserves_dashes_in_group_name() {
        let id: RunId = "desktone-org1000-12".parse().expect("a valid run id");
        assert_eq!(id.group.as_str(), "desktone-org1000");
        assert_eq!(id.number, 12);
        assert_eq!(id.to_string(), "desktone-org1000-12");
    }

    #[test]
    fn unsafe_or_malformed_host_names_are_rejected() {
        for bad in ["", "-a", "../x", "a b", "a/b", "ä", "DB1", &"x".repeat(64)] {
            assert!(HostName::new(bad).is_err(), "{bad:?}");
        }
    }
}
