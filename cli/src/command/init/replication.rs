//! Completes a draft from the replication that the hosts' database servers report.
//!
//! The primary is never guessed. It is left empty unless every server was inspected and all of them agree.

use baton_model::{database::mysql::MySqlState, discovery::DiscoveryResponse, ids::HostName, outcome::Fault};
use serde_json::{Map, Value};

use super::{
    availability_group::AvailabilityGroupServer,
    draft::{GroupDraft, declared_settings},
    format_host_error,
    log_shipping::LogShippingServer,
    login::{ProductLogin, ReplicationKind, ServerInspector},
    slony::SlonyServer,
};
use crate::{client::CoordinatorClient, exit::CliExitStatus, failure::CliError};

/// What discovery reads from one server, for one kind of replication.
pub trait ReplicatedServer: Sized {
    async fn inspect(inspector: &mut ServerInspector<'_>, draft: &GroupDraft) -> Result<Self, Fault>;

    /// Adds the settings to the draft. `servers` is not empty.
    fn complete_draft(servers: &[(HostName, Self)], draft: &mut GroupDraft, product: &Value) -> ReplicationFindings;
}

#[derive(Default)]
pub struct ReplicationFindings {
    /// One line for each server.
    pub descriptions: Vec<String>,
    pub primaries: Vec<HostName>,
    pub standbys: Vec<HostName>,
    /// Reasons to doubt which server is the primary.
    pub problems: Vec<String>,
    pub warnings: Vec<String>,
}

impl ReplicationFindings {
    pub fn add_server(&mut self, host: &HostName, description: &str, is_primary: bool) {
        let (role, hosts) = if is_primary { ("primary", &mut self.primaries) } else { ("standby", &mut self.standbys) };
        hosts.push(host.clone());
        self.descriptions.push(format!("{host}: {description}, {role}"));
    }
}

pub struct ReplicationDiscovery<'a> {
    pub client: &'a mut CoordinatorClient,
    pub login: &'a ProductLogin,
    /// From `--connection`.
    pub overrides: &'a Map<String, Value>,
    pub product: &'a Value,
    /// In the order of the draft's hosts.
    pub responses: &'a [(HostName, DiscoveryResponse)],
}

impl ReplicationDiscovery<'_> {
    pub async fn complete_draft(&mut self, draft: &mut GroupDraft) -> Result<ReplicationFindings, CliError> {
        let mut findings = match self.login.replication {
            ReplicationKind::AvailabilityGroup => self.inspect::<AvailabilityGroupServer>(draft).await,
            ReplicationKind::LogShipping => self.inspect::<LogShippingServer>(draft).await,
            ReplicationKind::Slony => self.inspect::<SlonyServer>(draft).await,
            ReplicationKind::MySql(_) => self.inspect::<MySqlState>(draft).await,
        };
        draft.connections = self.login.connection_overrides(draft, self.overrides);
        if findings.primaries.len() > 1 {
            let hosts: Vec<&str> = findings.primaries.iter().map(HostName::as_str).collect();
            findings.problems.push(format!("several servers are primary: {}.", hosts.join(", ")));
        }
        if findings.primaries.is_empty() && !findings.standbys.is_empty() {
            findings.problems.push("none of the inspected servers is a primary.".to_owned());
        }
        match (&draft.primary, &findings.primaries[..]) {
            (Some(given), [primary, ..]) if findings.standbys.contains(given) => {
                return Err(CliError::new(
                    CliExitStatus::Refused,
                    btn::PRIMARY_UNCERTAIN,
                    format!("--primary {given} is a standby, and {primary} is primary. Nothing was written."),
                    "Name the host that is primary now. You can switch over after you have applied the group.",
                ));
            }
            (Some(_), _) => draft.member_role = Some(self.login.role),
            (None, [primary]) if findings.problems.is_empty() => draft.primary = Some(primary.clone()),
            (None, _) => {}
        }
        Ok(findings)
    }

    async fn inspect<T: ReplicatedServer>(&mut self, draft: &mut GroupDraft) -> ReplicationFindings {
        let (mut servers, mut errors) = (Vec::new(), Vec::new());
        for (index, response) in self.responses.iter().enumerate() {
            let host = &response.0;
            if let Some(error) = format_host_error(response) {
                errors.push(error);
                continue;
            }
            let Some(address) = self.login.server_address(&draft.hosts[index], draft) else {
                errors.push(format!("cannot inspect the server of {host}: its address is unknown."));
                continue;
            };
            let connection = self.login.connection(&address, draft, self.overrides);
            let mut inspector = ServerInspector { client: self.client, login: self.login, host, connection };
            match T::inspect(&mut inspector, draft).await {
                Ok(server) => {
                    let is_required = |name: &str| {
                        declared_settings(self.product)
                            .any(|(known, setting)| known == name && setting["required"] == true)
                    };
                    self.login.record_address(&mut draft.hosts[index], &address, is_required);
                    servers.push((host.clone(), server));
                }
                Err(fault) => errors.push(format!("cannot inspect the server of {host} at {address}: {fault}")),
            }
        }
        let mut findings = ReplicationFindings::default();
        if !servers.is_empty() {
            draft.member_role = Some(self.login.role);
            findings = T::complete_draft(&servers, draft, self.product);
        }
        if !errors.is_empty() {
            findings.warnings.push(self.login.format_requirements(draft));
        }
        findings.problems.extend(errors);
        findings
    }
}

/// Returns the value of `--set SETTING`, or else the only one of the names that were `found`. `kind` is a plural.
pub fn select_name<'a>(
    draft: &GroupDraft,
    setting: &str,
    kind: &str,
    found: impl Iterator<Item = &'a str>,
) -> Result<String, String> {
    let mut found: Vec<&str> = found.collect();
    found.sort_unstable();
    found.dedup();
    match (draft.setting(setting).and_then(Value::as_str), &found[..]) {
        (_, []) => Err(format!("the servers have no {kind}, or the login may not see them.")),
        (None, [only]) => Ok((*only).to_owned()),
        (Some(given), _) if found.contains(&given) => Ok(given.to_owned()),
        _ => Err(format!("the servers have these {kind}: {}. Select one with --set {setting}=NAME.", found.join(", "))),
    }
}
