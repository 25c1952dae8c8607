//! Adds start conditions to systemd units, so that a primary-only service starts only if this agent permits it.
//!
//! The fencing supervisor stops components that run on the wrong host. At boot, however, systemd starts enabled units
//! before the agent is up. The agent therefore makes each such unit require a permit file (see `start_permits.rs`). If
//! the host's policy does not allow that, the agent only reports in its heartbeat which units start at boot.
//! Windows has no start conditions, so there it only reports the services that Windows starts by itself.
//!
//! This module never starts or stops a service. It is separate from the supervisor, because the supervisor must never
//! wait for the disk or for systemd.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
    sync::Arc,
    time::Duration,
};

use baton_agent_postgresql::postmaster::{LocalPgServer, SIGNAL_FILE};
use baton_model::{
    action::pg::PgServer,
    assignment::HostRole,
    ids::{Epoch, GroupName},
    outcome::Fault,
    policy::systemd_services,
};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::{
    assignments::{may_serve_stopped, server_of},
    executor::ExecutorOptions,
    fencing::start_permits::StartPermitFiles,
    host_state::ComponentKey,
    ledger::StoredRoleAssignments,
    policy::Policy,
    system::{
        blocking,
        services::{
            self,
            scm::Scm,
            systemd::{SystemdManager, SystemdUnitStartupInfo},
        },
        start_condition::StartPermitProvider as _,
    },
};

pub mod drop_in;

/// Interval between checks of the host policy and the role assignments.
const TICK: Duration = Duration::from_secs(1);
/// Interval between checks of the systemd units, which an operator may enable at any time.
const UNIT_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Retry delay after systemd or the disk failed to respond.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// Timeout for init scripts that run during a check.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(30);

/// The systemd service of a primary-only component. Whether it may start depends on this host's role.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PrimaryOnlyService {
    component: ComponentKey,
    service: String,
    /// Whether the service may run as a replica on a non-primary host. If so, systemd must be allowed to start it on
    /// such hosts.
    may_serve_stopped: bool,
    /// The PostgreSQL server, if the component is one. The server starts as a standby if it has a standby signal file.
    server: Option<PgServer>,
}

/// One pass that updates the systemd start conditions to match the host policy and the role assignments.
struct StartConditionReconciler<'a> {
    options: &'a ExecutorOptions,
    permits: &'a StartPermitFiles,
    policy: &'a Policy,
    services: &'a [PrimaryOnlyService],
    /// Whether a coordinator has sent role assignments yet. Until then the agent does not know its components, so it
    /// must not remove any start condition.
    has_assignments: bool,
}

/// The result of writing the drop-in files.
#[derive(Default)]
struct SystemdDropInWriteResult {
    is_changed: bool,
    /// The error messages, keyed by systemd unit name.
    failures: BTreeMap<String, String>,
}

/// Maintains the start conditions until the token is cancelled. The files remain for the next agent process.
pub async fn maintain(options: ExecutorOptions, permits: StartPermitFiles, stop: CancellationToken) {
    let mut last: Option<(Instant, Arc<Policy>, Vec<PrimaryOnlyService>)> = None;
    let mut failed = false;
    let mut epochs_at_start: BTreeMap<GroupName, Epoch> = options.host_state.read(|state, _| {
        let primary = state.assigned().list.iter().filter(|of| of.part == HostRole::Primary);
        primary.map(|of| (of.group.clone(), of.epoch)).collect()
    });
    loop {
        let policy = options.runner.policy.load_full();
        let (has_assignments, bound) =
            options.host_state.read(|state, _| (state.assigned().index > 0, role_bound_services(state.assigned())));
        let is_current = last.as_ref().is_some_and(|(until, last_policy, last_services)| {
            Instant::now() < *until && Arc::ptr_eq(last_policy, &policy) && *last_services == bound
        });
        if !is_current {
            let check = StartConditionReconciler {
                options: &options,
                permits: &permits,
                policy: &policy,
                services: &bound,
                has_assignments,
            };
            let result = check.reconcile().await;
            let pause = if result.is_ok() { UNIT_CHECK_INTERVAL } else { RETRY_DELAY };
            if let Err(fault) = &result
                && !failed
            {
                tracing::warn!(%fault, "cannot determine which units start at boot; will retry");
            }
            failed = result.is_err();
            for key in result.iter().flatten() {
                if let Some(epoch) = epochs_at_start.remove(&key.0) {
                    options.host_state.record_evidence(|state, now| state.record_kept_down(key, epoch, now));
                }
            }
            last = Some((Instant::now() + pause, policy, bound));
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(TICK) => {}
        }
    }
}

/// Returns the exclusive components that are systemd services and may start only in certain roles.
fn role_bound_services(assigned: &StoredRoleAssignments) -> Vec<PrimaryOnlyService> {
    let mut all = Vec::new();
    for assignment in assigned.list.iter().filter(|assignment| assignment.part != HostRole::Shared) {
        for watched in assignment.components.iter().filter(|watched| watched.exclusive) {
            let component = (assignment.group.clone(), watched.component.clone());
            let (may_serve_stopped, server) = (may_serve_stopped(watched), server_of(watched));
            let bound = |service| PrimaryOnlyService {
                component: component.clone(),
                service,
                may_serve_stopped,
                server: server.clone(),
            };
            all.extend(systemd_services(watched).into_iter().map(bound));
        }
    }
    all
}

/// Returns the exclusive components to which a Windows service belongs.
pub(super) fn components_of_service(
    assigned: &StoredRoleAssignments,
    service: &str,
) -> impl Iterator<Item = ComponentKey> {
    let is_match = move |bound: &PrimaryOnlyService| bound.service.eq_ignore_ascii_case(service);
    role_bound_services(assigned).into_iter().filter(is_match).map(|bound| bound.component)
}

impl StartConditionReconciler<'_> {
    /// Returns a warning for each component that Windows starts by itself.
    async fn windows_warnings(&self, scm: &Scm) -> Result<BTreeMap<ComponentKey, String>, Fault> {
        let mut warnings: BTreeMap<ComponentKey, String> = BTreeMap::new();
        // A service that may run as a replica is safe to start.
        for bound in self.services.iter().filter(|bound| !bound.may_serve_stopped) {
            let context = self.options.runner.context(SCRIPT_TIMEOUT);
            for Fault { code, message, remedy, .. } in scm.automatic_starts(&bound.service, &context).await? {
                let warning = warnings.entry(bound.component.clone()).or_insert_with(|| {
                    let (component, host) = (&bound.component.1, &self.options.host_name);
                    format!("{component} may start on {host} regardless of which member is primary:")
                });
                warning.push_str(&format!(" {message} {remedy} ({code})"));
            }
        }
        Ok(warnings)
    }

    /// Adds start conditions to the systemd units that need a permit file, and removes them from the others. Reports
    /// components that still start unconditionally at boot. Returns those that a start condition has kept from starting.
    async fn reconcile(&self) -> Result<Vec<ComponentKey>, Fault> {
        if let Some(api) = &self.options.runner.host.scm {
            self.options.host_state.set_enabled_at_boot(self.windows_warnings(&Scm::new(api.clone())).await?);
            return Ok(Vec::new());
        }
        let directory = self.permits.local_path(drop_in::UNIT_DIRECTORY);
        let listed = directory.clone();
        let present = run_blocking(move || drop_in::list(&listed)).await?;
        if !present.is_empty() {
            self.open_permits()?;
        }
        let Some(systemd) = services::systemd_of(&self.options.runner.host).await? else { return Ok(Vec::new()) };
        let mut startups = self.read_startups(&systemd).await?;
        let desired = self.desired_drop_ins(&startups, &self.signal_files().await);
        if !desired.is_empty()
            || startups.iter().any(|(_, units)| units.iter().any(|unit| !unit.required_permits.is_empty()))
        {
            self.open_permits()?;
            self.grant_permits().await;
        }
        let (texts, has_assignments) = (desired.clone(), self.has_assignments);
        let written = run_blocking(move || Ok(sync_drop_ins(&directory, &present, &texts, has_assignments))).await?;
        // systemd may need a reload even if no drop-in changed: an earlier agent process may have died between writing
        // the file and reloading.
        let needs_reload = |(bound, units): &(&PrimaryOnlyService, Vec<SystemdUnitStartupInfo>)| {
            units.iter().any(|unit| {
                unit.is_outdated
                    && desired.contains_key(&unit.unit)
                    && !unit.required_permits.contains(&bound.component)
            })
        };
        if written.is_changed || startups.iter().any(needs_reload) {
            systemd.reload().await?;
            startups = self.read_startups(&systemd).await?;
        }
        self.options.host_state.set_enabled_at_boot(self.boot_warnings(&startups, &written));

        let refused = startups.iter().filter(|(bound, units)| {
            units.iter().any(|unit| !unit.started_by.is_empty())
                && units.iter().all(|unit| unit.was_refused && unit.required_permits.contains(&bound.component))
        });
        Ok(refused.map(|(bound, _)| bound.component.clone()).collect())
    }

    fn open_permits(&self) -> Result<(), Fault> {
        self.permits.open().map_err(|error| write_error(&error))
    }

    async fn read_startups(
        &self,
        systemd: &SystemdManager,
    ) -> Result<Vec<(&PrimaryOnlyService, Vec<SystemdUnitStartupInfo>)>, Fault> {
        let mut startups = Vec::new();
        for bound in self.services {
            let mut runner = self.options.runner.clone();
            runner.host.other_groups_units = self.options.host_state.other_groups_units(&bound.component.0);
            let context = runner.context(SCRIPT_TIMEOUT);
            startups.push((bound, systemd.startups(&bound.service, &context).await?));
        }
        Ok(startups)
    }

    /// Creates the permit files of components that may run, before their systemd units begin to require those files.
    /// Otherwise systemd could refuse to restart a legitimately running service.
    async fn grant_permits(&self) {
        for bound in self.services {
            if self.permits.denial_reason(&bound.component).is_none() {
                let _ = self.permits.wait_until_granted(&bound.component).await;
            }
        }
    }

    /// Returns the path of the standby signal file for each component that is a PostgreSQL server.
    async fn signal_files(&self) -> BTreeMap<ComponentKey, String> {
        let mut signal_paths = BTreeMap::new();
        for bound in self.services {
            let Some(location) = &bound.server else { continue };
            // An empty data directory counts, because a rebuild starts the server as soon as it has filled it.
            if let Ok(server) = LocalPgServer::find_directory(location, blocking::io_timeout(SCRIPT_TIMEOUT)).await {
                signal_paths.insert(bound.component.clone(), server.data.join(SIGNAL_FILE).display().to_string());
            }
        }
        signal_paths
    }

    /// Returns the drop-in text for each systemd unit that is eligible for a start condition.
    fn desired_drop_ins(
        &self,
        startups: &[(&PrimaryOnlyService, Vec<SystemdUnitStartupInfo>)],
        signal_files: &BTreeMap<ComponentKey, String>,
    ) -> BTreeMap<String, String> {
        let mut required: BTreeMap<&str, BTreeSet<ComponentKey>> = BTreeMap::new();
        for (bound, units) in startups {
            if self.policy.check_start_condition(&bound.service).is_ok() {
                for unit in units.iter().filter(|unit| unit.blocked_boot_target.is_none()) {
                    required.entry(&unit.unit).or_default().insert(bound.component.clone());
                }
            }
        }
        let text = |unit: &str, components: BTreeSet<ComponentKey>| {
            let components: Vec<ComponentKey> = components.into_iter().collect();
            let signal_file =
                if let [only] = components.as_slice() { signal_files.get(only).map(String::as_str) } else { None };
            drop_in::text(unit, &components, signal_file)
        };
        required.into_iter().map(|(unit, components)| (unit.to_owned(), text(unit, components))).collect()
    }

    /// Returns a warning for each component that starts at boot without a permit check.
    fn boot_warnings(
        &self,
        startups: &[(&PrimaryOnlyService, Vec<SystemdUnitStartupInfo>)],
        written: &SystemdDropInWriteResult,
    ) -> BTreeMap<ComponentKey, String> {
        let mut found = BTreeMap::new();
        // A service that may run as a replica is safe to start at boot, so it normally needs no warning. It does need
        // one if the host's policy asks for a start condition on it, by listing it under `start_conditions`.
        let needs_warning = |bound: &PrimaryOnlyService| {
            !bound.may_serve_stopped || self.policy.check_start_condition(&bound.service).is_ok()
        };
        for (bound, units) in startups.iter().filter(|(bound, _)| needs_warning(bound)) {
            let is_unguarded = |unit: &&SystemdUnitStartupInfo| {
                !unit.started_by.is_empty() && !unit.required_permits.contains(&bound.component)
            };
            if let Some(unit) = units.iter().find(is_unguarded) {
                found.entry(bound.component.clone()).or_insert_with(|| self.format_boot_warning(bound, unit, written));
            }
        }
        found
    }

    fn format_boot_warning(
        &self,
        bound: &PrimaryOnlyService,
        unit: &SystemdUnitStartupInfo,
        written: &SystemdDropInWriteResult,
    ) -> String {
        let boot_critical = unit.blocked_boot_target.as_ref().map(|target| {
            let message = format!(
                "cannot add a start condition: {target} requires this systemd unit, so a blocked start \
                 could make the host boot into emergency mode"
            );
            Fault::new(
                btn::START_CONDITION_FAILED,
                message,
                "Add noauto or nofail to its mount in /etc/fstab on the host.",
            )
        });
        let fault =
            boot_critical.or_else(|| self.policy.check_start_condition(&bound.service).err()).unwrap_or_else(|| {
                let failure = written.failures.get(&unit.unit).cloned();
                let failure =
                    failure.unwrap_or_else(|| "systemd has not loaded Baton's drop-in for this unit".to_owned());
                let remedy = format!("Check {}/{}.d on the host.", drop_in::UNIT_DIRECTORY, unit.unit);
                Fault::new(btn::START_CONDITION_FAILED, failure, remedy)
            });
        format!(
            "{} starts at boot on {} regardless of which member is primary: {} starts {}, and {}. {} Or run \
             \"systemctl disable {}\" there. ({})",
            bound.component.1,
            self.options.host_name,
            unit.started_by.join(" and "),
            unit.unit,
            fault.message,
            fault.remedy,
            bound.service,
            fault.code
        )
    }
}

fn sync_drop_ins(
    directory: &Path,
    present: &BTreeMap<String, String>,
    desired: &BTreeMap<String, String>,
    removes: bool,
) -> SystemdDropInWriteResult {
    let mut written = SystemdDropInWriteResult::default();
    for (unit, text) in desired.iter().filter(|(unit, text)| present.get(*unit) != Some(*text)) {
        match drop_in::write(directory, unit, text) {
            Ok(()) => {
                tracing::info!(unit, "start condition installed; the unit now starts only with this agent's permit");
                written.is_changed = true;
            }
            Err(error) => {
                written.failures.insert(unit.clone(), format!("its start condition cannot be written: {error}"));
            }
        }
    }
    for unit in present.keys().filter(|unit| removes && !desired.contains_key(*unit)) {
        match drop_in::remove(directory, unit) {
            Ok(()) => {
                tracing::info!(unit, "start condition removed; the unit no longer needs this agent's permit");
                written.is_changed = true;
            }
            Err(error) => tracing::error!(unit, %error, "cannot remove the unit's start condition"),
        }
    }
    written
}

/// Runs the work on a thread that may block on disk I/O.
async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, Fault> {
    let done = tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(io::Error::other(error)));
    done.map_err(|error| write_error(&error))
}

fn write_error(error: &io::Error) -> Fault {
    let message = format!("cannot update the start conditions of this host's systemd units: {error}");
    Fault::new(btn::START_CONDITION_FAILED, message, format!("Check {} and /run on the host.", drop_in::UNIT_DIRECTORY))
}
