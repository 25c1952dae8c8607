//! The three dependent groups of the site scenario. Each runs one service, which has the name of the group.

use baton_proto::v1::SourceFile;
use serde::{Deserialize, Serialize};

pub const GROUPS: [&str; 3] = ["db", "api", "web"];
// The groups share one host per site, because every agent adds to the cost of a seed.
pub const OLD_HOST: &str = "e1";
pub const NEW_HOST: &str = "w1";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DependencyShape {
    /// `web` depends on `api`, which depends on `db`.
    Chain,
    /// `web` and `api` both depend on `db`.
    SharedDatabase,
}

impl DependencyShape {
    pub fn dependency_of(self, group: &str) -> Option<&'static str> {
        match (self, group) {
            (_, "db") => None,
            (Self::Chain, "web") => Some("api"),
            _ => Some("db"),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteScenario {
    pub shape: DependencyShape,
    /// Whether the operator requests a failover instead of a switchover.
    pub forced: bool,
    /// Whether a failed step of a switchover rolls its run back instead of halting it.
    pub rolls_back: bool,
}

const SWITCHOVER: &str = "runbook: switchover
prechecks:
  - { on: new.service, timeout: 2s, service.stopped: { name: '${group.name}' } }
steps:
  - on: old.service
    timeout: 2s
    service.stop: { name: '${group.name}' }
    undo: { service.start: { name: '${group.name}' } }
  - role.transfer: {}
  - { on: new.service, timeout: 2s, service.start: { name: '${group.name}' } }
";

const FAILOVER: &str = "runbook: failover
kind: forced
steps:
  - { on: old.service, timeout: 2s, unreachable: skip, service.stop: { name: '${group.name}' } }
  - role.transfer: {}
  - { on: new.service, timeout: 2s, service.start: { name: '${group.name}' } }
";

pub fn files(scenario: SiteScenario) -> Vec<SourceFile> {
    let runbook = match scenario {
        SiteScenario { forced: true, .. } => ("failover", FAILOVER.to_owned()),
        SiteScenario { rolls_back: true, .. } => ("switchover", format!("{SWITCHOVER}on_failure: rollback\n")),
        _ => ("switchover", SWITCHOVER.to_owned()),
    };
    let groups = GROUPS.map(|group| {
        let depends_on = scenario.shape.dependency_of(group).map(|name| format!("depends_on: [{name}]\n"));
        let text = format!(
            "group: {group}
stateless: true
primary: east
members:
  east: {{ site: east, hosts: {{ service: {OLD_HOST} }} }}
  west: {{ site: west, hosts: {{ service: {NEW_HOST} }} }}
hosts: {{ {OLD_HOST}: {{ address: {OLD_HOST} }}, {NEW_HOST}: {{ address: {NEW_HOST} }} }}
runbooks: {{ {0}: {0}.yaml }}
{1}",
            runbook.0,
            depends_on.unwrap_or_default()
        );
        (group, text)
    });
    groups.into_iter().chain([runbook]).map(|(name, text)| SourceFile { path: format!("{name}.yaml"), text }).collect()
}
