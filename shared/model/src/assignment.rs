//! What an agent is told about its host's groups, and what it reports about them. It keeps its assignments on its own
//! disk, and follows them without a network too.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    fence::Fence,
    group::{ComponentProbe, Lease},
    ids::{ComponentName, Epoch, GroupName, MemberName},
    outcome::Fault,
    time::{Moment, Span},
};

/// The most groups of one host.
pub const GROUPS_MAX: usize = 256;
/// Interventions in one message; the agent sends the oldest first, and more once these are kept.
pub const INTERVENTIONS_MAX: usize = 64;
/// The greatest length of an agent's text about one component or intervention.
pub const WORDS_BYTES_MAX: usize = 1024;

/// A host's assignments, as of an index of the log.
#[derive(Debug, Clone, PartialEq)]
pub struct Assigning {
    pub request: u64,
    pub fence: Fence,
    pub assignments: Vec<Assignment>,
    /// The list is complete: the host has left every group that is not in it. Otherwise, its other assignments still hold.
    pub is_whole: bool,
}

/// One group on one host. Resolved: nothing is left to look up.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Assignment {
    pub group: GroupName,
    pub epoch: Epoch,
    /// The index of the log up to which this is true. An older one is refused.
    pub index: u64,
    /// The member that this host belongs to; none where it is shared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<MemberName>,
    pub part: Part,
    /// The host is yielding to a forced run: a component that outlasts `stop_within` is killed. Older agents ignore it.
    #[serde(default, skip_serializing_if = "is_false")]
    pub forced: bool,
    /// The group's lease, if it has one. Standbys get it too, because they must not follow old orders either.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<Lease>,
    pub components: Vec<Watched>,
}

/// The host's part in the group now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Part {
    /// The host is of the primary member. With a lease it serves only while that lives.
    Primary,
    /// The host is of the primary member, which is about to lose the role: it has no lease any more, and
    /// exclusive components are stopped.
    Yielding,
    /// The host is of another member: exclusive components must not run.
    Standby,
    /// The host is of no member.
    Shared,
}

impl Part {
    /// Exclusive components may run here.
    pub fn may_serve(self) -> bool {
        matches!(self, Part::Primary | Part::Shared)
    }
}

/// A component on this host.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Watched {
    pub component: ComponentName,
    /// The probe, or why there is none here: a template without a value.
    #[serde(flatten, with = "asked")]
    pub probe: Result<ComponentProbe, Fault>,
    pub every: Span,
    pub timeout: Span,
    pub checks: u32,
    pub exclusive: bool,
    /// The action that stops it, where there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop: Option<Stop>,
}

/// A probe as agents of every version read it. The proof that a component is stopped is written beside the command. An older agent
/// would refuse a command with a key that it does not know, and everything else in the message. It goes by the exit code instead.
mod asked {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use crate::{group::ComponentProbe, outcome::Fault};

    #[derive(Serialize, Deserialize)]
    struct Written {
        probe: Result<ComponentProbe, Fault>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        stopped: Option<String>,
    }

    pub fn serialize<S: Serializer>(probe: &Result<ComponentProbe, Fault>, serializer: S) -> Result<S::Ok, S::Error> {
        let mut probe = probe.clone();
        let stopped = match &mut probe {
            Ok(ComponentProbe::Command(command)) => command.stopped.take(),
            _ => None,
        };
        Written { probe, stopped }.serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Result<ComponentProbe, Fault>, D::Error> {
        let Written { mut probe, stopped } = Written::deserialize(deserializer)?;
        if let Ok(ComponentProbe::Command(command)) = &mut probe {
            command.stopped = stopped;
        }
        Ok(probe)
    }
}

/// An action by name, with its parameters.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Stop {
    pub action: String,
    pub params: Value,
}

/// What an agent last saw of a component.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen {
    pub group: GroupName,
    pub component: ComponentName,
    pub health: Health,
    /// By the host's clock: when this health began.
    pub since: Moment,
    /// By the host's clock: when it was asked last.
    pub at: Moment,
    /// In its own words: `active (running)`, `connection refused`.
    pub what: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// It answers as it should.
    Healthy,
    /// It does not, as often in a row as its `checks` say, or its process died.
    Failed,
    /// It failed less often than that, or it was not asked yet, or it cannot be asked.
    Unknown,
    /// It does not run, and must not: it is exclusive and the role is elsewhere.
    Stopped,
    /// It runs although it must not; it is being stopped.
    Intruding,
}

impl Health {
    pub fn as_str(self) -> &'static str {
        match self {
            Health::Healthy => "healthy",
            Health::Failed => "failed",
            Health::Unknown => "unknown",
            Health::Stopped => "stopped",
            Health::Intruding => "runs where the role is not",
        }
    }
}

/// A host's state in a group, at the moment of a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseReport {
    pub group: GroupName,
    pub epoch: Epoch,
    /// The index of the assignment that the host follows.
    pub index: u64,
    /// What is left of its lease; zero where it holds none.
    pub lease_left: Span,
    /// Under this assignment exclusive components may not run, and all of them were seen stopped since it came.
    pub quiet: bool,
    /// Why this agent could not stop exclusive components when the lease expires: its silence then proves nothing.
    /// Older agents never send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unable: Option<String>,
    /// Which exclusive components start with this host, whoever is primary, and what to do about it. Older agents never send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub starts_at_boot: Option<String>,
    /// This agent does not know yet whether it could stop exclusive components: it has just started, or was just told
    /// of one. Its silence then proves nothing new, and what was known before still holds. Older agents never send it.
    #[serde(default, skip_serializing_if = "is_false")]
    pub untried: bool,
    /// Which systems of this host are older than its agent supports. Older agents never send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outdated: Option<String>,
    /// Why the agent refused to reload its policy file. Older agents never send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy_error: Option<String>,
}

fn is_false(value: &bool) -> bool {
    !value
}

/// The renewal of a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Renewal {
    pub group: GroupName,
    pub epoch: Epoch,
    pub index: u64,
    pub lasts: Span,
}

/// Something that an agent did by itself. It reports it until a coordinator has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Intervention {
    /// Rises with each intervention of this host, and is never used again.
    pub number: u64,
    pub group: GroupName,
    pub component: Option<ComponentName>,
    /// By the host's clock.
    pub at: Moment,
    /// A sentence: "stopped daemon: it ran on dm2, which is not primary".
    pub what: String,
    /// It failed, and somebody must look.
    pub failed: bool,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_proves_that_it_is_stopped_stands_where_an_older_agent_does_not_look() {
        let command = json!({ "argv": ["/bin/ask"], "environment": {}, "user": null, "directory": null });
        let written = json!({
            "component": "writes", "probe": { "Ok": { "command": command } }, "stopped": "exit_code == 3",
            "every": "5s", "timeout": "5s", "checks": 3, "exclusive": true,
        });
        let watched: Watched = serde_json::from_value(written.clone()).expect("it is read");
        let Ok(ComponentProbe::Command(command)) = &watched.probe else { panic!("{watched:?}") };
        assert_eq!(command.stopped.as_deref(), Some("exit_code == 3"));
        assert_eq!(serde_json::to_value(&watched).expect("it is written"), written);
    }
}
