//! Finds out what can start a systemd unit without Baton, such as a boot target or a socket. Also finds the start
//! permits that the unit requires: files that the agent creates to allow a start.
//!
//! The agent reads most of this ahead of time. During a boot it would be too late, because an enabled unit starts
//! before the agent does.

use std::collections::BTreeSet;

use baton_model::outcome::Fault;

use super::{
    SystemdManager, SystemdUnitKind,
    bus::{SystemdUnitStartCheck, UnitProxy, call_systemd, empty_if_unsupported},
    unit_name,
};
use crate::{
    action::{ActionContext, ActionFailure},
    system::{
        services::ManagedServiceState,
        start_condition::{self, StartPermitKey, StartPermitProvider},
    },
};

/// The systemd targets that mount file systems. If a boot fails to reach one of them, the host can end up in emergency
/// mode.
const FILE_SYSTEMS: [&str; 2] = ["local-fs.target", "remote-fs.target"];

/// Describes what starts a systemd unit and what it checks before starting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SystemdUnitStartupInfo {
    pub unit: String,
    /// The units that start it, such as a boot target or a listening socket. Empty if it is only started by hand.
    pub started_by: Vec<String>,
    /// The start permits that the unit checks for before it starts. A start permit is a file that the agent creates to
    /// allow a component to start on this host.
    pub required_permits: Vec<StartPermitKey>,
    /// The file system target, such as `local-fs.target`, that depends on this unit, if any. Such a unit must not
    /// require the agent's permission to start, because the host could then fail to boot.
    pub blocked_boot_target: Option<String>,
    /// Whether the unit's files have changed since systemd read them.
    pub is_outdated: bool,
    /// Whether an assertion has prevented its latest start.
    pub was_refused: bool,
}

impl SystemdManager {
    /// Returns the startup information of the unit and of its `PartOf` units. `started_by` lists only units outside
    /// this set.
    pub async fn startups(&self, name: &str, context: &ActionContext) -> Result<Vec<SystemdUnitStartupInfo>, Fault> {
        let unit = self.unit(name).await?;
        let own = call_systemd(&format!("load {name}"), unit.id()).await?;
        let (parts, is_shared) = match self.classify_unit(&unit, name, context, 0).await? {
            SystemdUnitKind::Wrapper { parts, is_shared } => (parts, is_shared),
            SystemdUnitKind::Plain | SystemdUnitKind::Script(..) => (Vec::new(), false),
        };
        // Leave out a wrapper unit that is shared with other failover groups. It must be able to start even if this
        // group's service may not run here. The start permit is checked by this group's `PartOf` units instead.
        let own = (!is_shared).then_some(own);
        let units: Vec<String> = own.into_iter().chain(parts.into_iter().map(|part| part.unit)).collect();
        let mut startups = Vec::new();
        for name in &units {
            let operation = format!("list the units that start {name}");
            let unit = self.unit(name).await?;
            if matches!(call_systemd(&operation, unit.load_state()).await?.as_str(), "not-found" | "masked") {
                continue;
            }
            let mut started_by = call_systemd(&operation, unit.wanted_by()).await?;
            started_by.extend(call_systemd(&operation, unit.required_by()).await?);
            started_by.extend(call_systemd(&operation, unit.bound_by()).await?);
            started_by.extend(call_systemd(&operation, empty_if_unsupported(unit.upheld_by())).await?);
            started_by.extend(self.active_triggers(&unit, &operation).await?);
            started_by.retain(|by| !units.contains(by));
            let required_permits = referenced_permits(&self.checks(&unit, &operation).await?);
            let blocked_boot_target = self.find_blocked_boot_target(name, &operation).await?;
            let is_outdated = call_systemd(&operation, unit.need_daemon_reload()).await?;
            let was_refused = call_systemd(&operation, unit.assert_timestamp()).await? > 0
                && !call_systemd(&operation, unit.assert_result()).await?;
            startups.push(SystemdUnitStartupInfo {
                unit: name.clone(),
                started_by,
                required_permits,
                blocked_boot_target,
                is_outdated,
                was_refused,
            });
        }
        Ok(startups)
    }

    /// Returns the file system target that a boot would fail to reach if this unit could not start. The target may
    /// require the unit directly or through a mount.
    async fn find_blocked_boot_target(&self, name: &str, operation: &str) -> Result<Option<String>, Fault> {
        let mut seen = BTreeSet::new();
        let mut next = vec![name.to_owned()];
        while let Some(name) = next.pop() {
            if FILE_SYSTEMS.contains(&name.as_str()) {
                return Ok(Some(name));
            }
            let unit = self.unit(&name).await?;
            let mut needed_by = call_systemd(operation, unit.required_by()).await?;
            needed_by.extend(call_systemd(operation, unit.bound_by()).await?);
            next.extend(needed_by.into_iter().filter(|by| seen.insert(by.clone())));
        }
        Ok(None)
    }

    /// Whether systemd refuses every start of the unit.
    pub async fn is_masked(&self, name: &str) -> Result<bool, Fault> {
        Ok(call_systemd(&format!("load {name}"), self.unit(name).await?.load_state()).await? == "masked")
    }

    /// Makes systemd read all unit files again.
    pub async fn reload(&self) -> Result<(), Fault> {
        call_systemd("reload its unit files", self.manager.reload()).await
    }

    /// If the systemd unit requires a start permit that this agent currently denies, returns the reason for the denial.
    pub(super) async fn permit_denial_reason(
        &self,
        name: &str,
        context: &ActionContext,
    ) -> Result<Option<String>, Fault> {
        let Some(permits) = &context.host().permits else { return Ok(None) };
        let checks = self.checks(&self.unit(name).await?, &format!("list the start conditions of {name}")).await?;
        Ok(needed_permits(&checks, permits.as_ref()).iter().find_map(|key| permits.denial_reason(key)))
    }

    /// If the systemd unit requires a start permit (a file granted by the agent), waits until the agent grants it.
    pub(super) async fn wait_for_permit(
        &self,
        unit: &UnitProxy<'static>,
        name: &str,
        context: &ActionContext,
    ) -> Result<(), ActionFailure> {
        let Some(permits) = &context.host().permits else { return Ok(()) };
        // Ignore a failure to read the unit's start conditions, because systemd still enforces them.
        let checks = self.checks(unit, &format!("list the start conditions of {name}")).await.unwrap_or_default();
        for key in needed_permits(&checks, permits.as_ref()) {
            tokio::select! {
                granted = permits.wait_until_granted(&key) => granted.map_err(|reason| start_denied_error(name, &key, &reason))?,
                // The task was cancelled or timed out. Return `Ok`, because the caller next tries to start the unit and
                // reports the timeout then.
                () = context.cancelled() => return Ok(()),
            }
        }
        Ok(())
    }

    /// Builds the error for a start that systemd refused because an assertion failed.
    pub(super) async fn failed_assertion_error(&self, unit: &UnitProxy<'static>, name: &str) -> Fault {
        let checks =
            call_systemd(&format!("list the start conditions of {name}"), unit.asserts()).await.unwrap_or_default();
        let unmet: Vec<&SystemdUnitStartCheck> = checks.iter().filter(|(.., result)| *result < 0).collect();
        if let Some(key) = unmet.iter().find_map(|(_, _, _, path, _)| start_condition::key(path)) {
            return start_denied_error(name, &key, &format!("{} does not exist", start_condition::path(&key)));
        }
        let failed_checks = unmet.iter().map(|(kind, _, is_negated, parameter, _)| {
            format!("{kind}={}{parameter}", if *is_negated { "!" } else { "" })
        });
        let failed_checks = failed_checks.collect::<Vec<_>>().join(", ");
        Fault::new(
            btn::SERVICE_NOT_STARTED,
            format!("systemd did not start {name}: an assertion of the unit failed ({failed_checks})."),
            format!("Run \"systemctl cat {}\" on the host, fix the cause, then retry the step.", unit_name(name)),
        )
    }

    /// Notes in a stopped service's state text which sockets, timers or paths could start it again.
    pub(super) async fn with_triggers(
        &self,
        state: ManagedServiceState,
        unit: &UnitProxy<'static>,
        operation: &str,
    ) -> Result<ManagedServiceState, Fault> {
        let ManagedServiceState::Stopped(text) = state else { return Ok(state) };
        let triggers = self.active_triggers(unit, operation).await?;
        Ok(ManagedServiceState::Stopped(if triggers.is_empty() {
            text
        } else {
            format!("{text}; {} can start it", triggers.join(", "))
        }))
    }

    /// The active sockets, timers and paths that would start the unit.
    async fn active_triggers(&self, unit: &UnitProxy<'static>, operation: &str) -> Result<Vec<String>, Fault> {
        let mut triggers = Vec::new();
        for trigger in call_systemd(operation, unit.triggered_by()).await? {
            if call_systemd(operation, self.unit(&trigger).await?.active_state()).await? == "active" {
                triggers.push(trigger);
            }
        }
        Ok(triggers)
    }

    async fn checks(&self, unit: &UnitProxy<'static>, operation: &str) -> Result<Vec<SystemdUnitStartCheck>, Fault> {
        let mut checks = call_systemd(operation, unit.asserts()).await?;
        checks.extend(call_systemd(operation, unit.conditions()).await?);
        Ok(checks)
    }
}

fn referenced_permits(checks: &[SystemdUnitStartCheck]) -> Vec<StartPermitKey> {
    let positive = checks.iter().filter(|(_, _, is_negated, ..)| !is_negated);
    positive.filter_map(|(_, _, _, path, _)| start_condition::key(path)).collect()
}

/// Returns the start permits (files created by the agent) that the systemd unit currently needs. Returns none if the
/// unit's start conditions accept another file in place of a permit, and that file exists.
fn needed_permits(checks: &[SystemdUnitStartCheck], permits: &dyn StartPermitProvider) -> Vec<StartPermitKey> {
    let is_enough = |(_, is_one_of, is_negated, path, _): &SystemdUnitStartCheck| {
        *is_one_of && !is_negated && start_condition::key(path).is_none() && permits.local_path(path).exists()
    };
    if checks.iter().any(is_enough) { Vec::new() } else { referenced_permits(checks) }
}

fn start_denied_error(name: &str, (group, component): &StartPermitKey, reason: &str) -> Fault {
    Fault::new(
        btn::START_NOT_ALLOWED,
        format!(
            "cannot start service {name}: component {component} of {group} is not permitted to run on this host: {reason}."
        ),
        "Start the service on the primary's host, or move the primary role here first. If this host is \
         already the primary, check that it can reach the coordinators.",
    )
}
