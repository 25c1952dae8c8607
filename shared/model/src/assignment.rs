//! The role assignments that an agent receives, and the status that it reports back. A role assignment tells a host its
//! role in one group, such as primary or standby. The agent persists its assignments and follows them even when
//! disconnected.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_with::skip_serializing_none;

use crate::{
    fence::FencingToken,
    group::{ComponentProbe, Lease},
    ids::{ComponentName, Epoch, GroupName, HostName, MemberName},
    outcome::Fault,
    time::{Moment, TimeSpan},
};

mod emergency;
mod evidence;
mod supervision;

pub use emergency::{EmergencyControl, EmergencyHost};
pub use evidence::{PROBE_TRIAL, ProbeEvidence, ProbeHistory, ProbeTrial};
pub use supervision::{LeaseSuspension, LocalStep, StandbyFence, SupervisionSettings};

/// Maximum number of groups per host.
pub const GROUPS_MAX: usize = 256;
/// Maximum number of agent interventions (actions that an agent took on its own) in one message. The agent sends the
/// oldest ones first. It sends the rest after the coordinator has stored those.
pub const INTERVENTIONS_MAX: usize = 64;
/// Maximum length of the text in which an agent describes a component's state or an action that it took on its own.
pub const DESCRIPTION_BYTES_MAX: usize = 1024;

/// A host's role assignments for its groups, as of a Raft log index.
#[derive(Debug, Clone, PartialEq)]
pub struct RoleAssignmentList {
    pub request: u64,
    pub fence: FencingToken,
    pub assignments: Vec<RoleAssignment>,
    /// If true, the list is complete, so the host no longer belongs to any unlisted group. If false, the host keeps its
    /// earlier assignments for unlisted groups.
    pub is_complete: bool,
}

/// A host's role in one group, with the components and lease that the agent must manage. All templates are resolved.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RoleAssignment {
    pub group: GroupName,
    pub epoch: Epoch,
    /// The Raft log index that this role assignment reflects. The agent rejects an older role assignment.
    pub index: u64,
    /// The member that this host belongs to; `None` for a shared host.
    pub member: Option<MemberName>,
    pub part: HostRole,
    /// True if the host is giving up the primary role because of a forced failover. In that case, the agent kills any
    /// component that is still running after the lease's `stop_within` timeout. Older agents ignore this field.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub forced: bool,
    /// Set if the group sets `automatic.unreachable_after`. Older agents ignore this field.
    pub fast_detection: Option<FastFailureDetection>,
    /// In failsafe mode, the standbys that must all flush a heartbeat record for the primary to extend its own lease.
    /// The record is written to the server of the component that uses `pg.stop`. Older agents ignore this field.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub failsafe_standbys: BTreeSet<HostName>,
    /// Older agents ignore this field.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub supervision: SupervisionSettings,
    /// The group's lease settings, if any. Standbys receive them too: if the group uses a lease, a standby's agent must
    /// also reject coordinator commands that are too old.
    pub lease: Option<Lease>,
    pub components: Vec<AssignedComponent>,
}

impl RoleAssignment {
    /// The maximum age of an order and the time allowed for a stop, if the old primary of this group is fenced.
    pub fn timeouts(&self) -> Option<Lease> {
        self.lease
            .or_else(|| Some(Lease::timeouts_without_lease(self.supervision.standby_fence.as_ref()?.unreachable_after)))
    }

    pub fn is_lease_suspended(&self) -> bool {
        self.supervision.suspension == LeaseSuspension::Granted
    }
}

/// The agent's settings in a group that sets `automatic.unreachable_after`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FastFailureDetection {
    pub unreachable_after: TimeSpan,
    /// Whether the primary role can move before the lease expires. The HTTP endpoints then cannot rely on the lease
    /// alone.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub needs_leader_contact: bool,
}

impl FastFailureDetection {
    /// The heartbeat period. A host is silent once it has missed three heartbeats.
    pub fn heartbeat_period(self) -> TimeSpan {
        TimeSpan(self.unreachable_after.0 / 3)
    }
}

/// A host's current role in a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HostRole {
    /// The host belongs to the primary member. If the group has a lease, it serves only while the lease is valid.
    Primary,
    /// The host belongs to a primary that is being demoted. It no longer has a lease, and its primary-only services are
    /// stopped.
    Yielding,
    /// The host belongs to a standby member. It must not run primary-only services.
    Standby,
    /// The host is shared by the whole group, and does not belong to any member.
    Shared,
}

impl HostRole {
    /// Whether primary-only services may run on this host.
    pub fn may_serve(self) -> bool {
        matches!(self, HostRole::Primary | HostRole::Shared)
    }
}

/// A component that the agent monitors on this host.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AssignedComponent {
    pub component: ComponentName,
    /// The probe, or the error from resolving it, such as a template variable without a value.
    #[serde(flatten, with = "asked")]
    pub probe: Result<ComponentProbe, Fault>,
    pub every: TimeSpan,
    pub timeout: TimeSpan,
    pub checks: u32,
    pub exclusive: bool,
    /// The action that stops the component, if any.
    pub stop: Option<StopAction>,
}

/// The form of a component's probe in messages and in the agent's journal. A command probe's `stopped` is a sibling of the
/// probe.
///
/// So is a kind of probe that an agent before 0.5.0 does not know: it would reject all of its assignments, and lose its leases.
/// The coordinators of 0.5.0 do not tell `--may-restart` of such agents. Journals keep needing the reader.
mod asked {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use crate::{group::ComponentProbe, outcome::Fault};

    #[derive(Serialize, Deserialize)]
    struct SerializedProbe {
        probe: Result<ComponentProbe, Fault>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        stopped: Option<String>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        route_probe: Option<ComponentProbe>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        newer_probe: Option<ComponentProbe>,
    }

    pub fn serialize<S: Serializer>(probe: &Result<ComponentProbe, Fault>, serializer: S) -> Result<S::Ok, S::Error> {
        let mut probe = probe.clone();
        let stopped = match &mut probe {
            Ok(ComponentProbe::Command(command)) => command.stopped.take(),
            _ => None,
        };
        let is_route = matches!(probe, Ok(ComponentProbe::DnsRecord(_) | ComponentProbe::Pgbouncer(_)));
        let is_newer = matches!(probe, Ok(ComponentProbe::All(_) | ComponentProbe::Any(_) | ComponentProbe::Mysql(_)));
        let mut hide = |message: &str| {
            let too_old = Fault::new(btn::ORDER_NOT_UNDERSTOOD, message, "Upgrade baton-agent on this host.");
            std::mem::replace(&mut probe, Err(too_old)).ok()
        };
        let (route_probe, newer_probe) = match (is_route, is_newer) {
            (true, _) => (hide("this agent is too old for the probe, and for the steps that restore the route."), None),
            (_, true) => (None, hide("this agent is too old for the probe.")),
            _ => (None, None),
        };
        SerializedProbe { probe, stopped, route_probe, newer_probe }.serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Result<ComponentProbe, Fault>, D::Error> {
        let SerializedProbe { mut probe, stopped, route_probe, newer_probe } =
            SerializedProbe::deserialize(deserializer)?;
        if let Ok(ComponentProbe::Command(command)) = &mut probe {
            command.stopped = stopped;
        }
        Ok(route_probe.or(newer_probe).map_or(probe, Ok))
    }
}

/// The name and parameters of the action that stops a component.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StopAction {
    pub action: String,
    pub params: Value,
}

/// An agent's latest probe result for a component.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComponentProbeResult {
    pub group: GroupName,
    pub component: ComponentName,
    pub health: ComponentHealth,
    /// When the component entered this health state, by the host's clock.
    pub since: Moment,
    /// When the component was last probed, by the host's clock.
    pub at: Moment,
    /// The probe's own description, e.g. `active (running)` or `connection refused`.
    pub what: String,
    /// Whether the probe has found a difference that its action would remove, as opposed to a server that is down or a
    /// value that belongs to another owner. Older agents do not send this.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub repairable: bool,
    /// Older agents do not send this.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub evidence: ProbeEvidence,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ComponentHealth {
    /// The probe succeeds.
    Healthy,
    /// The process died, or the probe failed as many times in a row as the component's `checks` setting specifies.
    Failed,
    /// The probe has not run yet, cannot run, or has not yet failed often enough (see the component's `checks`
    /// setting).
    Unknown,
    /// Stopped as expected: the component may run only on the primary, and this host is not primary.
    Stopped,
    /// Running on a host where it must not run; the agent is stopping it.
    Intruding,
}

impl ComponentHealth {
    pub fn as_str(self) -> &'static str {
        match self {
            ComponentHealth::Healthy => "healthy",
            ComponentHealth::Failed => "failed",
            ComponentHealth::Unknown => "unknown",
            ComponentHealth::Stopped => "stopped",
            ComponentHealth::Intruding => "running, must be stopped",
        }
    }
}

/// The state of the agent's HTTP endpoint for the health checks of load balancers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HttpEndpointState {
    /// The agent's configuration has no `[http]` table.
    Disabled,
    /// The host's role in the group is requested as regularly as a load balancer does.
    Polled,
    /// The host's role in the group has not been requested for longer than any load balancer waits.
    Unpolled,
}

/// A host's lease state for one group, sent with each heartbeat.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseReport {
    pub group: GroupName,
    pub epoch: Epoch,
    /// The Raft log index of the role assignment that the host follows.
    pub index: u64,
    /// Remaining lease time; zero if the host holds no lease.
    pub lease_left: TimeSpan,
    /// True if the host's role forbids primary-only services, and the agent has confirmed that they are all stopped.
    /// Only a check made after the agent received that role counts.
    pub quiet: bool,
    /// Why this agent would be unable to stop its primary-only services when its lease expires. If set, the host cannot
    /// be assumed fenced when it is unreachable. Older agents do not send this.
    pub unable: Option<String>,
    /// Warnings about primary-only services that start at boot even on a standby, and about the agent's disk. They share
    /// this field because older coordinators also raise its text as an alert. Not sent by older agents.
    pub starts_at_boot: Option<String>,
    /// True if the agent has not yet checked whether it can stop its primary-only services. This happens just after the
    /// agent starts, or after such a service is added. If the host becomes unreachable before the check is done, the
    /// leader uses the result of the previous check. Older agents do not send this.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub untried: bool,
    /// Software on this host that is older than the agent supports. Not sent by older agents.
    pub outdated: Option<String>,
    /// Why the agent cannot load its policy files. Older agents never send it.
    pub policy_error: Option<String>,
    /// `None` from older agents, and while it is unclear whether the endpoint is polled for this group.
    pub http_endpoint: Option<HttpEndpointState>,
    /// The agent is exiting, and asks to leave the components running.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub wants_suspension: bool,
    /// The agent has stored a suspension, and does not enforce the lease.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub is_suspended: bool,
    pub emergency: Option<EmergencyControl>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseRenewalMessage {
    pub group: GroupName,
    pub epoch: Epoch,
    pub index: u64,
    pub lasts: TimeSpan,
}

/// An action that an agent took on its own. The agent resends it until a coordinator has stored it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AgentIntervention {
    /// Per-host sequence number, never reused.
    pub number: u64,
    pub group: GroupName,
    pub component: Option<ComponentName>,
    /// When it happened, by the host's clock.
    pub at: Moment,
    /// A description, e.g. "stopped daemon: it ran on dm2, which is not primary".
    pub what: String,
    /// True if the agent's action failed and needs an operator's attention.
    pub failed: bool,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn older_agents_get_an_error_instead_of_a_route_probe() {
        let key = json!({ "name": "baton", "secret": "" });
        let record = json!({ "server": "ns", "zone": "test", "name": "db.test", "values": [], "expected_values": [], "key": key });
        let written = json!({
            "component": "dns", "probe": { "Ok": { "dns_record": record } },
            "every": "5s", "timeout": "5s", "checks": 3, "exclusive": false,
        });
        let watched: AssignedComponent = serde_json::from_value(written).expect("it is read");
        let sent = serde_json::to_value(&watched).expect("it is written");
        assert!(sent["probe"]["Err"].to_string().contains("too old"), "{sent}");
        assert_eq!(serde_json::from_value::<AssignedComponent>(sent).expect("it is read"), watched);
    }

    #[test]
    fn stopped_expression_is_serialized_outside_probe_for_older_agents() {
        let command = json!({ "argv": ["/bin/ask"], "environment": {}, "user": null, "directory": null });
        let written = json!({
            "component": "writes", "probe": { "Ok": { "command": command } }, "stopped": "exit_code == 3",
            "every": "5s", "timeout": "5s", "checks": 3, "exclusive": true,
        });
        let watched: AssignedComponent = serde_json::from_value(written.clone()).expect("it is read");
        let Ok(ComponentProbe::Command(command)) = &watched.probe else { panic!("{watched:?}") };
        assert_eq!(command.stopped.as_deref(), Some("exit_code == 3"));
        assert_eq!(serde_json::to_value(&watched).expect("it is written"), written);
    }
}
