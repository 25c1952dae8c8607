//! Controls systemd services over D-Bus.
//!
//! systemd runs each start or stop as a job, and reports the result when the job ends. A unit can stay "active" after
//! its process has exited. The state of such a unit is derived from its init script, its remaining processes, or its
//! `PartOf` units.

use std::{collections::BTreeSet, path::Path};

use async_trait::async_trait;
use baton_model::{action::service::is_same_unit, outcome::Fault};
use futures::{future::BoxFuture, stream::SelectAll};
use zbus::{
    fdo::{PropertiesChangedStream, PropertiesProxy},
    proxy::CacheProperties,
};

use super::{ManagedServiceState, ServiceManager, ServiceStartOutcome, scripts::SysvServiceManager};
use crate::{
    action::{ActionContext, ActionFailure},
    system::program::line,
};

mod bus;
mod cgroup;
mod changes;
mod jobs;
mod journal;
mod parts;
mod reload;
mod startup;

use bus::{ManagerProxy, ServiceProxy, UnitProxy, bus_failure, call_systemd, empty_if_unsupported, systemd_error_name};
pub use changes::ServiceStateChangeStream;
use jobs::SystemdJobKind;
use parts::{SystemdChildUnit, SystemdWrapperUnitState};
pub use startup::SystemdUnitStartupInfo;

/// Maximum depth to which nested systemd wrapper units are followed. Without a limit, units that are `PartOf` each
/// other would cause endless recursion.
const DEPTH_MAX: u32 = 3;
/// Maximum number of `PartOf` units read per unit. Debian's wrapper has one per PostgreSQL cluster.
const PARTS_MAX: usize = 200;

/// A connection to the systemd of this host.
pub struct SystemdManager {
    connection: zbus::Connection,
    manager: ManagerProxy<'static>,
}

/// How a systemd unit relates to the processes of the service that it represents.
enum SystemdUnitKind {
    /// The unit has its own processes while it runs.
    Plain,
    /// A unit that groups other units: a systemd target, or a service that stays active after its commands have exited.
    /// `parts` lists the units that are `PartOf` this wrapper.
    ///
    /// `is_shared` is true if some `PartOf` units belong to other failover groups. A shared wrapper must not be
    /// stopped, because that would stop those units too.
    Wrapper { parts: Vec<SystemdChildUnit>, is_shared: bool },
    /// The unit was generated from this init script. Only the script knows about daemons that were started manually or
    /// have left their cgroup.
    Script(SysvServiceManager, String),
}

/// Adds the unit suffix if missing: `postgresql` means `postgresql.service`.
fn unit_name(name: &str) -> String {
    const KINDS: [&str; 7] = [".service", ".target", ".socket", ".timer", ".mount", ".path", ".scope"];
    if KINDS.iter().any(|kind| name.ends_with(kind)) { name.to_owned() } else { format!("{name}.service") }
}

fn format_unit_state(active: &str, sub: &str) -> String {
    format!("{active} ({sub})")
}

impl SystemdManager {
    /// `bus` is a D-Bus address; without it the system bus is used.
    pub async fn connect(bus: Option<&str>) -> Result<Self, Fault> {
        let builder = match bus {
            Some(address) => zbus::connection::Builder::address(address),
            None => zbus::connection::Builder::system(),
        };
        let connection = call_systemd("connect", builder.build()).await?;
        let proxy = ManagerProxy::builder(&connection).cache_properties(CacheProperties::No).build();
        let manager = call_systemd("connect", proxy).await?;
        call_systemd("report its version", manager.version()).await?;
        Ok(Self { connection, manager })
    }

    async fn unit(&self, name: &str) -> Result<UnitProxy<'static>, Fault> {
        let path = call_systemd(&format!("load {name}"), self.manager.load_unit(&unit_name(name))).await?;
        let unit = UnitProxy::builder(&self.connection).path(path).cache_properties(CacheProperties::No).build();
        call_systemd(&format!("load {name}"), unit).await
    }

    /// Returns a proxy for the unit's D-Bus `Service` interface, which only service units have.
    async fn service(&self, unit: &UnitProxy<'static>, name: &str) -> Result<ServiceProxy<'static>, Fault> {
        let path = unit.inner().path().to_owned();
        let service = ServiceProxy::builder(&self.connection).path(path).cache_properties(CacheProperties::No).build();
        call_systemd(&format!("load {name}"), service).await
    }

    /// Asks systemd to send signals on this connection. If the connection is already subscribed, systemd rejects the
    /// request but keeps sending signals.
    async fn subscribe(&self) -> Result<(), Fault> {
        let subscribed = async {
            match self.manager.subscribe().await {
                Err(error) if systemd_error_name(&error) == Some("AlreadySubscribed") => Ok(()),
                other => other,
            }
        };
        call_systemd("subscribe", subscribed).await
    }

    /// Returns the service's state, and whether it comes from systemd itself. A state that comes from an init script is
    /// less reliable.
    fn evaluate_state<'a>(
        &'a self,
        name: &'a str,
        context: &'a ActionContext,
        depth: u32,
    ) -> BoxFuture<'a, Result<(ManagedServiceState, bool), Fault>> {
        Box::pin(async move {
            let unit = self.unit(name).await?;
            let operation = format!("report the state of {name}");
            let load = call_systemd(&operation, unit.load_state()).await?;
            let active = call_systemd(&operation, unit.active_state()).await?;
            let sub = call_systemd(&operation, unit.sub_state()).await?;
            // For a failed unit, show its result (such as "exit-code") instead of its sub-state, which would only
            // repeat "failed".
            let result = if active == "failed" { self.last_result(&unit, name).await? } else { None };
            let text = format_unit_state(&active, result.as_deref().unwrap_or(&sub));
            let is_up = match (load.as_str(), active.as_str()) {
                // A systemd unit whose file was removed may still be running, so it counts as missing only if it is
                // also inactive or failed.
                ("not-found", "inactive" | "failed") => {
                    return Ok((
                        ManagedServiceState::Missing(format!("unit {} does not exist", unit_name(name))),
                        true,
                    ));
                }
                (_, "active" | "reloading" | "refreshing") => true,
                (_, "inactive" | "failed") => false,
                (_, "activating" | "deactivating" | "maintenance") => {
                    return Ok((ManagedServiceState::Transitioning(text), true));
                }
                _ => return Ok((ManagedServiceState::Unknown(text), true)),
            };
            // An active unit has running processes, unless its sub-state is "exited" (a service whose command has
            // finished) or "active" (a target).
            if is_up && sub != "exited" && sub != "active" {
                return Ok((ManagedServiceState::Running(text), true));
            }
            if !is_up && call_systemd(&operation, unit.unit_file_state()).await? == "alias" {
                let reason = format!("{text}; {} is an alias that systemd cannot resolve to a unit", unit_name(name));
                return Ok((ManagedServiceState::Unknown(reason), true));
            }
            let state = match self.classify_unit(&unit, name, context, depth).await? {
                SystemdUnitKind::Script(sysv, script) if is_up => match sysv.state(&script, context).await? {
                    ManagedServiceState::Unknown(observed) | ManagedServiceState::Missing(observed) => {
                        ManagedServiceState::Untracked(format!("{text}; {observed}"))
                    }
                    observed => return Ok((observed.with_prefix(&text), false)),
                },
                SystemdUnitKind::Script(sysv, script) => match sysv.state_outside_systemd(&script, context).await? {
                    // The script cannot determine the state, so systemd's result is used.
                    ManagedServiceState::Unknown(_) | ManagedServiceState::Missing(_) => {
                        ManagedServiceState::Stopped(text)
                    }
                    // The daemon was started manually or has left its cgroup.
                    observed => return Ok((observed.with_prefix(&text), false)),
                },
                SystemdUnitKind::Wrapper { parts, is_shared } => {
                    let own = if is_up && !self.processes(&unit_name(name)).await?.is_empty() {
                        SystemdWrapperUnitState::HasProcesses
                    } else if is_up && !is_shared {
                        SystemdWrapperUnitState::Empty
                    } else {
                        SystemdWrapperUnitState::Down
                    };
                    parts::combine_states(&text, own, &parts)
                }
                SystemdUnitKind::Plain if is_up => {
                    ManagedServiceState::Stopped(format!("{text}, its process has exited"))
                }
                SystemdUnitKind::Plain => ManagedServiceState::Stopped(text),
            };
            Ok((self.with_triggers(state, &unit, &operation).await?, true))
        })
    }

    /// Classifies a systemd unit as a plain service, a wrapper for other units, or an init script. The kind decides how
    /// the state is determined when the unit has no process of its own.
    async fn classify_unit(
        &self,
        unit: &UnitProxy<'static>,
        name: &str,
        context: &ActionContext,
        depth: u32,
    ) -> Result<SystemdUnitKind, Fault> {
        let operation = format!("list the parts of {name}");
        let id = call_systemd(&operation, unit.id()).await?;
        let mut wraps = id.ends_with(".target");
        if id.ends_with(".service") {
            let source = call_systemd(&operation, unit.source_path()).await?;
            let path = Path::new(&source);
            if let (Some(scripts), Some(script)) = (path.parent(), path.file_name().and_then(|name| name.to_str()))
                && scripts.ends_with("init.d")
            {
                return Ok(SystemdUnitKind::Script(SysvServiceManager::bypassing_systemd(scripts), script.to_owned()));
            }
            let service = self.service(unit, name).await?;
            let kind = call_systemd(&operation, service.kind()).await?;
            // A service unit with an empty `Type` counts as a wrapper too. systemd reports an empty type once a unit is
            // masked or its file is removed, although its `PartOf` units keep running.
            wraps =
                kind.is_empty() || kind == "oneshot" || call_systemd(&operation, service.remain_after_exit()).await?;
        }
        let consists = call_systemd(&operation, unit.consists_of()).await?;
        if !wraps || depth >= DEPTH_MAX {
            return Ok(if wraps {
                SystemdUnitKind::Wrapper { parts: Vec::new(), is_shared: false }
            } else {
                SystemdUnitKind::Plain
            });
        }
        let mut wanted: BTreeSet<String> = call_systemd(&operation, unit.wants()).await?.into_iter().collect();
        wanted.extend(call_systemd(&operation, unit.requires()).await?);
        wanted.extend(call_systemd(&operation, unit.binds_to()).await?);
        wanted.extend(call_systemd(&operation, empty_if_unsupported(unit.upholds())).await?);
        let is_other_groups =
            |unit: &String| context.host().other_groups_units.iter().any(|other| is_same_unit(other, unit));
        let (others, own): (Vec<String>, Vec<String>) = consists.into_iter().partition(is_other_groups);
        let mut parts = Vec::new();
        for unit in own.into_iter().take(PARTS_MAX) {
            let (state, _) = self.evaluate_state(&unit, context, depth + 1).await?;
            parts.push(SystemdChildUnit { wanted: wanted.contains(&unit), unit, state });
        }
        Ok(SystemdUnitKind::Wrapper { parts, is_shared: !others.is_empty() })
    }

    /// Returns the systemd units that are `PartOf` a wrapper unit. For any other kind of unit the list is empty, even
    /// if some units stop with it.
    async fn parts(&self, name: &str, context: &ActionContext) -> Result<Vec<SystemdChildUnit>, Fault> {
        let unit = self.unit(name).await?;
        Ok(match self.classify_unit(&unit, name, context, 0).await? {
            SystemdUnitKind::Wrapper { parts, .. } => parts,
            SystemdUnitKind::Plain | SystemdUnitKind::Script(..) => Vec::new(),
        })
    }

    async fn processes(&self, unit: &str) -> Result<Vec<String>, Fault> {
        // A systemd target has no processes and no control group.
        if unit.ends_with(".target") {
            return Ok(Vec::new());
        }
        let operation = format!("list the processes of {unit}");
        let listed = async {
            match self.manager.get_unit_processes(unit).await {
                Ok(listed) => Ok(Some(listed)),
                Err(error) if systemd_error_name(&error) == Some("NoSuchUnit") => Ok(Some(Vec::new())),
                // Older systemd versions, such as the one in RHEL 7, lack the `GetUnitProcesses` method.
                Err(zbus::Error::FDO(error)) if matches!(*error, zbus::fdo::Error::UnknownMethod(_)) => Ok(None),
                Err(error) => Err(error),
            }
        };
        if let Some(listed) = call_systemd(&operation, listed).await? {
            return Ok(listed
                .into_iter()
                .map(|(_, pid, command)| format!("{}[{pid}]", line::joined(&command)))
                .collect());
        }
        let proxy = self.unit(unit).await?;
        let group = call_systemd(&operation, self.service(&proxy, unit).await?.control_group()).await?;
        let found = cgroup::processes(&group).map_err(|error| bus_failure(&operation, &error.to_string()))?;
        Ok(found.into_iter().map(|pid| format!("process {pid}")).collect())
    }

    /// Returns the service's main pid if systemd would restart the service even after a clean exit, such as on SIGTERM.
    /// Returns `None` if it would not, or if `RestartPreventExitStatus=` is set.
    pub async fn auto_restarted_pid(&self, name: &str) -> Result<Option<i32>, Fault> {
        let operation = format!("report the restart policy of {name}");
        let service = self.service(&self.unit(name).await?, name).await?;
        let (codes, signals) = call_systemd(&operation, service.restart_prevent_exit_status()).await?;
        let restarts = matches!(call_systemd(&operation, service.restart()).await?.as_str(), "always" | "on-success");
        let main = i32::try_from(call_systemd(&operation, service.main_pid()).await?).unwrap_or_default();
        Ok((restarts && codes.is_empty() && signals.is_empty() && main > 0).then_some(main))
    }

    /// Whether a service has exited and is waiting to be restarted (`RestartSec=`).
    pub async fn is_restart_pending(&self, name: &str) -> Result<bool, Fault> {
        let unit = self.unit(name).await?;
        Ok(call_systemd(&format!("report the state of {name}"), unit.sub_state()).await?.starts_with("auto-restart"))
    }

    /// Kills every process of a unit, and prevents systemd from restarting it.
    async fn kill_unit(&self, unit: &str) -> Result<(), Fault> {
        const KILL: i32 = 9;
        let killed = async {
            // Queue a stop job before killing the processes. Otherwise systemd would restart a unit that has
            // `Restart=`. Since systemd 254, such a restart even skips the unit's `Assert...=` checks.
            self.manager.queue_stop(unit, "replace").await?;
            match self.manager.kill_unit(unit, "all", KILL).await {
                // No process is left.
                Err(error) if matches!(systemd_error_name(&error), Some("NoSuchUnit" | "NoSuchProcess")) => Ok(()),
                // The unit is a target and never has processes.
                Err(zbus::Error::FDO(error)) if matches!(*error, zbus::fdo::Error::NotSupported(_)) => Ok(()),
                other => other,
            }
        };
        call_systemd(&format!("kill {unit}"), killed).await
    }
}

#[async_trait]
impl ServiceManager for SystemdManager {
    async fn last_messages(&self, name: &str, context: &ActionContext) -> Result<Vec<String>, Fault> {
        Ok(journal::read_tail(name, context).await?.into_iter().map(|entry| entry.message).collect())
    }

    async fn state(&self, name: &str, context: &ActionContext) -> Result<ManagedServiceState, Fault> {
        Ok(self.evaluate_state(name, context, 0).await?.0)
    }

    async fn state_with_certainty(
        &self,
        name: &str,
        context: &ActionContext,
    ) -> Result<(ManagedServiceState, bool), Fault> {
        self.evaluate_state(name, context, 0).await
    }

    async fn start(&self, name: &str, context: &ActionContext) -> Result<ServiceStartOutcome, ActionFailure> {
        let unit = self.unit(name).await?;
        let active = call_systemd(&format!("report the state of {name}"), unit.active_state()).await?;
        let kind = self.classify_unit(&unit, name, context, 0).await?;
        if active != "active" {
            self.run_job(name, SystemdJobKind::Start, context).await?;
        } else if !matches!(&kind, SystemdUnitKind::Wrapper { parts, .. } if !parts.is_empty()) {
            // systemd considers the unit active, so a start job would have no effect even if the unit's process has
            // exited. Restart the unit instead, but only if the service is known to have stopped.
            match (self.evaluate_state(name, context, 0).await?.0, &kind) {
                (ManagedServiceState::Stopped(_), _) => self.run_job(name, SystemdJobKind::Restart, context).await?,
                (ManagedServiceState::Untracked(_), SystemdUnitKind::Script(sysv, script)) => {
                    self.wait_for_permit(&unit, name, context).await?;
                    sysv.start_if_not_running(script, context).await?;
                }
                _ => {}
            }
        }
        // Starting a wrapper unit also starts the units that it lists in `Wants=` or `Requires=`, but systemd does not
        // wait for them. Start and verify each of those units explicitly.
        for part in self.parts(name, context).await?.into_iter().filter(|part| part.wanted) {
            if !matches!(part.state, ManagedServiceState::Running(_)) {
                self.run_job(&part.unit, SystemdJobKind::Start, context).await?;
                self.verify_start(&part.unit, context).await?;
            }
        }
        self.verify_start(name, context).await
    }

    /// For a unit that is already active, the agent may run the init script itself.
    async fn starts_in_background(&self, name: &str) -> Result<bool, Fault> {
        let unit = self.unit(name).await?;
        Ok(call_systemd(&format!("report the state of {name}"), unit.active_state()).await? != "active")
    }

    async fn stop(&self, name: &str, context: &ActionContext) -> Result<Option<String>, ActionFailure> {
        let unit = self.unit(name).await?;
        let active = call_systemd(&format!("report the state of {name}"), unit.active_state()).await?;
        let kind = self.classify_unit(&unit, name, context, 0).await?;
        let mut stopped = Vec::new();
        // Stopping a systemd unit also stops all units that are `PartOf` it, so do not stop a wrapper that other groups
        // share.
        if !matches!(kind, SystemdUnitKind::Wrapper { is_shared: true, .. }) {
            self.run_job(name, SystemdJobKind::Stop, context).await?;
            if !matches!(active.as_str(), "inactive" | "failed") {
                stopped.push(unit_name(name));
            }
        }
        match kind {
            // Stop each `PartOf` unit explicitly, because systemd reports the wrapper as stopped before those units
            // have stopped.
            SystemdUnitKind::Wrapper { parts, .. } => {
                for part in parts.into_iter().filter(|part| !matches!(part.state, ManagedServiceState::Stopped(_))) {
                    self.run_job(&part.unit, SystemdJobKind::Stop, context).await?;
                    stopped.push(part.unit);
                }
            }
            // systemd does not stop a daemon that was started by hand.
            SystemdUnitKind::Script(sysv, script) => {
                if let ManagedServiceState::Running(_) = sysv.state_outside_systemd(&script, context).await? {
                    sysv.stop(&script, context).await?;
                }
            }
            SystemdUnitKind::Plain => {}
        }
        let mut forced = Vec::new();
        for unit in stopped {
            if self.last_result(&self.unit(&unit).await?, &unit).await?.as_deref() == Some("timeout") {
                forced.push(unit);
            }
        }
        let note = || format!("{} did not stop in time, and systemd killed the remaining processes", forced.join(", "));
        Ok((!forced.is_empty()).then(note))
    }

    async fn check_reloadable(&self, name: &str, context: &ActionContext) -> Result<(), Fault> {
        self.reloadable_units(name, context).await.map(drop)
    }

    async fn reload_service(&self, name: &str, context: &ActionContext) -> Result<(), ActionFailure> {
        self.reload_units(name, context).await
    }

    /// With `KillMode=process` or `none`, a stopped unit may have left processes behind.
    async fn leftover_processes(&self, name: &str, context: &ActionContext) -> Result<Vec<String>, Fault> {
        let mut leftovers = self.processes(&unit_name(name)).await?;
        for part in self.parts(name, context).await? {
            leftovers.extend(self.processes(&part.unit).await?);
        }
        Ok(leftovers)
    }

    async fn start_denial_reason(&self, name: &str, context: &ActionContext) -> Result<Option<String>, Fault> {
        self.permit_denial_reason(name, context).await
    }

    async fn kill(&self, name: &str, context: &ActionContext) -> Result<(), Fault> {
        let kind = async { self.classify_unit(&self.unit(name).await?, name, context, 0).await };
        // If killing one systemd unit fails, the others are still killed.
        let (mut units, mut result) = (vec![unit_name(name)], Ok(()));
        match kind.await {
            Ok(SystemdUnitKind::Wrapper { parts, is_shared }) => {
                if is_shared {
                    units.clear();
                }
                units.extend(parts.into_iter().map(|part| part.unit));
            }
            Ok(SystemdUnitKind::Plain | SystemdUnitKind::Script(..)) => {}
            Err(fault) => {
                // If the `PartOf` units cannot be listed, do not kill the unit, because that could also kill services
                // of other failover groups.
                if !context.host().other_groups_units.is_empty() {
                    units.clear();
                }
                result = Err(fault);
            }
        }
        for unit in units {
            result = result.and(self.kill_unit(&unit).await);
        }
        result
    }

    async fn changes(&self, name: &str, context: &ActionContext) -> Result<Option<ServiceStateChangeStream>, Fault> {
        let operation = format!("report state changes of {name}");
        self.subscribe().await?;
        let mut signals = SelectAll::new();
        let parts = self.parts(name, context).await?;
        for unit in std::iter::once(unit_name(name)).chain(parts.into_iter().map(|part| part.unit)) {
            signals.push(self.signals(&unit, &operation).await?);
        }
        Ok(Some(ServiceStateChangeStream { signals }))
    }
}

impl SystemdManager {
    async fn signals(&self, unit: &str, operation: &str) -> Result<PropertiesChangedStream, Fault> {
        let path = call_systemd(operation, self.manager.load_unit(unit)).await?;
        let builder = PropertiesProxy::builder(&self.connection).destination("org.freedesktop.systemd1").path(path);
        let properties = call_systemd(operation, builder.cache_properties(CacheProperties::No).build()).await?;
        let of_units = [(0, "org.freedesktop.systemd1.Unit")];
        call_systemd(operation, properties.receive_properties_changed_with_args(&of_units)).await
    }
}
