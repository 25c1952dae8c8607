//! A group: the hosts that fail over together, and their policies. Parsing validates everything in a group except its
//! references to runbooks.
//!
//! Site-specific host names appear only in the group file, so that the same runbooks can be reused unchanged at every
//! site.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_with::skip_serializing_none;

use crate::ids::{ComponentName, GroupName, HostName, HostRole, MemberName, RunbookName, SampleName, SiteName};

mod automatic;
mod component;
mod dependencies;
mod drills;
mod fencing;
mod lease;
mod comparison;
mod objective;
mod stop_verification;
mod ready;
mod repair;
mod replication;
mod sample;
mod window;

pub use automatic::{
    AutomaticFailoverSetting, FailoverCondition, FailoverPolicy, FailoverPolicyMode, RawAutomaticFailoverSetting,
    SplitBrainAcceptance,
};
pub use comparison::{ConfigDriftCheckDefinition, DriftReportingMode};
pub use component::{
    COMPONENTS_MAX, CommandProbe, ComponentProbe, ListedProbe, MonitoredComponent, ServiceProbe, jitter,
};
pub use dependencies::{DEPENDENCIES, DependencyGraph};
pub use drills::DrillSchedule;
pub use fencing::GroupConfigIssue;
pub use lease::{
    AGENT_RECONNECT_TIME, FIRST_MESSAGE_TIMEOUT, LASTS_MAX, LASTS_MIN, Lease, RENEWALS_PER_LEASE, STOP_DELAY_MAX,
    minimum_duration, with_clock_drift,
};
pub use objective::RecoveryObjective;
pub use ready::{
    READINESS_INTERVAL_MAX, READINESS_INTERVAL_MIN, RunbookReadinessCheckMode, RunbookReadinessCheckSchedule,
};
pub use repair::{REPAIR_MEMBER_INPUT, REPAIR_VARIABLES, RepairDefinition, RepairRateLimit};
pub use replication::{FencingMode, ManagedReplication, SynchronousSettings, SynchronousSite};
pub use sample::{HostSampleDefinition, SAMPLE_BYTES_MAX, SAMPLED_HOSTS_MAX, STORED_SAMPLE_BYTES_MAX};
pub use window::{DayOfWeek, MaintenanceWindow, TimeOfDay, TimeZoneName};

/// A group file.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Group {
    /// The group's name.
    #[serde(rename = "group")]
    pub name: GroupName,
    #[serde(default)]
    pub description: String,
    /// The name of the software product that this group's runbooks were written for, e.g. `horizon-daas`.
    pub product: Option<String>,
    /// The members that can hold the primary role. At least one is required.
    pub members: BTreeMap<MemberName, GroupMember>,
    /// The initial primary. Once the group is defined, the coordinators track the primary.
    pub primary: MemberName,
    /// Hosts that the whole group shares and that belong to no member, listed by host role (their function, such as
    /// `database`).
    #[serde(default)]
    pub roles: BTreeMap<HostRole, HostNameList>,
    /// Every host of the group.
    pub hosts: BTreeMap<HostName, HostDefinition>,
    /// Variables for runbooks. They override the runbooks' defaults.
    #[serde(default)]
    pub vars: BTreeMap<String, Value>,
    /// Database connections by name (see [`crate::action::sql::Connection`]). Strings may use templates over `host`,
    /// `vars`, `group`, `old` and `new`.
    #[serde(default)]
    pub connections: BTreeMap<String, Value>,
    /// The components to monitor.
    #[serde(default)]
    pub components: BTreeMap<ComponentName, MonitoredComponent>,
    /// The file's components with `replaced_only`. They say nothing about the service's health, so the parser moves
    /// them out of `components`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(skip)]
    pub replaced_components: BTreeMap<ComponentName, MonitoredComponent>,
    /// Status queries that Baton runs regularly on hosts, such as replication status. The last results remain available
    /// after a host fails.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub samples: BTreeMap<SampleName, HostSampleDefinition>,
    /// Settings that should match on all hosts, so that configuration drift is detected before a failover.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub alike: BTreeMap<SampleName, ConfigDriftCheckDefinition>,
    /// How often Baton checks that the runbooks are ready to run. Default: every 15m.
    pub ready: Option<RunbookReadinessCheckSchedule>,
    /// The group's recovery objectives (RTO and RPO). Reports compare each role change with them.
    pub objective: Option<RecoveryObjective>,
    /// The schedule for failover drills.
    pub drills: Option<DrillSchedule>,
    /// The schedule for rehearsals.
    pub rehearsal: Option<crate::rehearsal::RehearsalSchedule>,
    /// Maintenance windows by name.
    #[serde(default)]
    pub windows: BTreeMap<String, MaintenanceWindow>,
    /// The group's runbooks, as name → file path relative to the group file.
    #[serde(default)]
    pub runbooks: BTreeMap<RunbookName, String>,
    /// Declares that the group holds no data, so that a failover or a rejoin needs no acceptance of data loss.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stateless: bool,
    /// The automatic failover policy.
    pub automatic: Option<AutomaticFailoverSetting>,
    /// The primary's lease. If the coordinators do not renew the lease before it expires, the primary stops its
    /// primary-only (`exclusive`) components.
    pub lease: Option<Lease>,
    /// Makes the coordinators manage synchronous replication and verify each promotion.
    pub replication: Option<ManagedReplication>,
    /// The groups that this group needs, such as its database. A site move stops this group before they move and starts
    /// it afterwards. Steps can read their primaries as `dependencies.GROUP`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub depends_on: Vec<GroupName>,
}

/// A set of hosts that can hold the group's primary role.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Member")]
pub struct GroupMember {
    /// The member's site. Default: the site of its hosts.
    pub site: Option<SiteName>,
    /// The member's hosts by host role: `database: db1` or `database: [db1, db2]`.
    pub hosts: BTreeMap<HostRole, HostNameList>,
    /// Variables available to runbooks as `old.vars` and `new.vars`.
    #[serde(default)]
    pub vars: BTreeMap<String, Value>,
}

/// A machine that runs an agent.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Host")]
pub struct HostDefinition {
    /// The host's site.
    pub site: Option<SiteName>,
    /// The IP address or host name at which other hosts reach it.
    pub address: String,
    /// Variables available to runbooks as `host.vars`.
    #[serde(default)]
    pub vars: BTreeMap<String, Value>,
}

/// One or more hosts, in the order given. Serialized as a list.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(from = "OneOrManyHosts", into = "Vec<HostName>")]
#[schemars(with = "OneOrManyHosts")]
#[schemars(rename = "Hosts")]
pub struct HostNameList(pub Vec<HostName>);

/// A single host name, or a list of host names.
#[derive(Deserialize, JsonSchema)]
#[serde(untagged)]
enum OneOrManyHosts {
    One(HostName),
    Many(Vec<HostName>),
}

impl From<OneOrManyHosts> for HostNameList {
    fn from(written: OneOrManyHosts) -> Self {
        match written {
            OneOrManyHosts::One(host) => Self(vec![host]),
            OneOrManyHosts::Many(hosts) => Self(hosts),
        }
    }
}

impl From<HostNameList> for Vec<HostName> {
    fn from(hosts: HostNameList) -> Self {
        hosts.0
    }
}

impl fmt::Display for HostNameList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.0.iter().map(HostName::as_str).collect();
        f.pad(&names.join(", "))
    }
}

impl Group {
    /// The policy for automatic failover, unless the group has none or allows only manual moves.
    pub fn failover_policy(&self) -> Option<&FailoverPolicy> {
        match self.automatic.as_ref()? {
            AutomaticFailoverSetting::Policy(policy) => Some(policy),
            AutomaticFailoverSetting::ManualOnly(_) => None,
        }
    }

    /// Returns the component whose health is used to measure downtime. This is `objective.served_by`, if set. Otherwise
    /// it is chosen from the components that do not run on shared hosts. Components without `alert_when` come first,
    /// then primary-only (`exclusive`) ones, then name order decides. A virtual IP comes after the others, because it
    /// stays assigned while the service is down.
    pub fn served_by(&self) -> Option<&ComponentName> {
        let of_members = self.components.iter().filter(|(_, component)| !self.roles.contains_key(&component.on));
        let default = of_members
            .filter(|(_, component)| component.route.is_none() || component.exclusive)
            .min_by_key(|(_, component)| {
                (component.probe.get("virtual_ip").is_some(), component.alert_when.is_some(), !component.exclusive)
            })
            .map(|(name, _)| name);
        self.objective.as_ref().map(|objective| &objective.served_by).or(default)
    }

    /// The member's hosts with that role, in file order. Empty if the member or role is unknown.
    pub fn hosts_of(&self, member: &MemberName, role: &HostRole) -> &[HostName] {
        self.members.get(member).and_then(|member| member.hosts.get(role)).map_or(&[], |hosts| &hosts.0)
    }

    /// All hosts with that role, shared or in any member, without duplicates.
    pub fn hosts_with_role(&self, role: &HostRole) -> Vec<&HostName> {
        let shared = self.roles.get(role).into_iter();
        let of_members = self.members.values().filter_map(|member| member.hosts.get(role));
        let mut seen = BTreeSet::new();
        shared.chain(of_members).flat_map(|hosts| &hosts.0).filter(|host| seen.insert(*host)).collect()
    }

    pub fn all_hosts(&self) -> impl Iterator<Item = &HostName> {
        self.hosts.keys()
    }

    /// All host roles, shared or in any member.
    pub fn all_roles(&self) -> BTreeSet<&HostRole> {
        self.roles.keys().chain(self.member_roles()).collect()
    }

    /// Returns the host roles that occur in any member. A runbook step can select them as `old.ROLE`, `new.ROLE` or
    /// `others.ROLE`.
    pub fn member_roles(&self) -> impl Iterator<Item = &HostRole> {
        self.members.values().flat_map(|member| member.hosts.keys())
    }

    /// The member that a host belongs to, if it is not shared.
    pub fn member_of(&self, host: &HostName) -> Option<&MemberName> {
        let holds = |member: &GroupMember| member.hosts.values().any(|hosts| hosts.0.contains(host));
        self.members.iter().find(|(_, member)| holds(member)).map(|(name, _)| name)
    }

    /// A member's site, or else the site of its first host.
    pub fn site_of(&self, member: &MemberName) -> Option<&SiteName> {
        let member = self.members.get(member)?;
        let of_hosts =
            || member.hosts.values().flat_map(|hosts| &hosts.0).find_map(|host| self.hosts.get(host)?.site.as_ref());
        member.site.as_ref().or_else(of_hosts)
    }
}
