//! Actions that start, stop and check services.
//!
//! A service is a systemd unit, a SysV init script, an Upstart job, a [Windows service](../../how-to/windows.md), or a
//! set of your own commands. The host's policy must list it under `services`. Any commands in `manager` or `ready` need
//! the same policy entries as `exec.run`.
//!
//! # How the state of a service is determined
//!
//! Normally the service manager reports the state. These cases need more care:
//!
//! - Debian's `postgresql` unit has no process of its own, and stands for all servers that are `PartOf` it. Stopping it
//!   stops all of them. If several groups have servers on one host, name the instance instead, such as
//!   `postgresql@15-main`. When an agent stops an [exclusive component](../../concepts/leases.md) on its own, it leaves
//!   alone the units that another group names.
//! - For a systemd unit that was generated from an init script, the script's `status` command decides. A service that
//!   was started by hand counts as running, although its unit is inactive, if `status` exits with 0 and prints either
//!   `is running` or the PID of a live process (`pid 123`). If the script declares a PID file
//!   (`# pidfile: /run/pomd.pid`) and that process is alive, the service is running regardless of `status`. If the unit
//!   is active but `status` is inconclusive, `service.start` runs the script with `start`, which has no effect on a
//!   running service.
//! - A service manager often does not know about a program that was started by hand. A service therefore counts as
//!   stopped only if the `process` probe of its component finds no process either. Its component is the one that has
//!   the service's name, or whose `stop` action stops the service. Processes in the unit of another service are
//!   ignored.
//! - If the state cannot be determined, the service counts as neither running nor stopped. This includes an init script
//!   whose `status` fails because a command or user that it needs is missing.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::time::TimeSpan;

use super::{exec::CommandSpec, spec::spec, validate::check_service, wait::ReadinessProbe};

/// The service manager is one of these values, or a mapping with the key `commands`:
///
/// - `auto`: systemd if the host runs it, otherwise SysV.
/// - `systemd`: systemd, which the agent controls over D-Bus.
/// - `sysv`: the scripts in the agent's `init_scripts` directory, and Upstart jobs.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[expect(clippy::large_enum_variant, reason = "a step has one of them")]
#[schemars(rename = "Manager")]
pub enum ServiceManagerSpec {
    #[default]
    Auto,
    Systemd,
    Sysv,
    /// Your own commands for a service that no service manager controls.
    Commands {
        /// The command that starts the service.
        start: CommandSpec,
        /// The command that stops the service.
        stop: CommandSpec,
        /// The command that reports the state. It must exit with 0 if the service is running, and with 3 if it is
        /// stopped. After any other exit code, the state is unknown.
        status: CommandSpec,
    },
}

/// When a started service counts as ready. All conditions that are given must hold.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Ready")]
pub struct ServiceReadiness {
    /// A probe that must succeed.
    #[serde(default)]
    pub probe: Option<ReadinessProbe>,
    /// Other services that must be running too, such as those that this service starts. They must use the same service
    /// manager, and the policy must list them.
    #[serde(default)]
    pub services: Vec<String>,
    /// How long to wait for the service to become ready. Default: 5m, but `service.running` checks only once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub within: Option<TimeSpan>,
}

impl ServiceReadiness {
    /// The readiness timeout after starting the service.
    pub fn within(&self) -> TimeSpan {
        self.within.unwrap_or(TimeSpan::from_secs(300))
    }
}

/// Starts a service, and waits until it is running and ready.
///
/// - Observed by: the state of the service, and the readiness probe.
///
/// The service must stay up for a moment before it counts as running.
///
/// When this action undoes a `service.stop` that was interrupted, it first completes the stop, because an init script
/// reports a service as running until it has exited. A systemd unit does not need the second stop.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceStartParams {
    /// The name of the service, such as `nginx`, without a path.
    pub name: String,
    /// The service manager.
    #[serde(default)]
    pub manager: ServiceManagerSpec,
    /// Further conditions that must hold before the service counts as ready.
    #[serde(default)]
    pub ready: Option<ServiceReadiness>,
}

spec! {
    ServiceStartParams = "service.start", Mutating, level: 1, timeout: 300, [StartsService];
    policy: |p, needs| needs.service(&p.name, &p.manager, p.ready.as_ref());
    check: |p, name| check_service(name, &p.manager, p.ready.as_ref());
}

/// Stops a service, and waits until it and all its parts have stopped and left no process behind.
///
/// - Observed by: the state of the service.
///
/// The output reports whether systemd had to kill the service, and names any socket or timer that can start it again. A
/// service that does not exist is an error, and does not count as stopped.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceStopParams {
    /// The name of the service, such as `nginx`, without a path.
    pub name: String,
    /// The service manager.
    #[serde(default)]
    pub manager: ServiceManagerSpec,
}

spec! {
    ServiceStopParams = "service.stop", Mutating, level: 1, timeout: 300, [StopsService, StopsComponent];
    policy: |p, needs| needs.service(&p.name, &p.manager, None);
    check: |p, name| check_service(name, &p.manager, None);
}

/// Stops a service and starts it again.
///
/// - Repeatable: no.
///
/// A restart cannot be observed, so its outcome is unknown after a crash. Prefer `service.stop` followed by
/// `service.start`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceRestartParams {
    /// The name of the service, such as `nginx`, without a path.
    pub name: String,
    /// The service manager.
    #[serde(default)]
    pub manager: ServiceManagerSpec,
    /// Further conditions that must hold before the service counts as ready.
    #[serde(default)]
    pub ready: Option<ServiceReadiness>,
}

spec! {
    ServiceRestartParams = "service.restart", Mutating, level: 1, timeout: 300, [StartsService, StopsService],
        repeatable_with: Some(&[]);
    policy: |p, needs| needs.service(&p.name, &p.manager, p.ready.as_ref());
    check: |p, name| check_service(name, &p.manager, p.ready.as_ref());
}

/// Makes a running service reread its configuration, like `systemctl reload` or an init script's `reload`.
///
/// A reload cannot be observed, so it runs every time. The step fails if the service is stopped, has no reload
/// operation, reports an error, or exits. For a unit such as Debian's `postgresql`, the running servers that are part
/// of it are reloaded too.
///
/// To reload with your own command, or on Windows, use `exec.run`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceReloadParams {
    /// The name of the service, such as `nginx`, without a path.
    pub name: String,
    /// The service manager: `auto`, `systemd` or `sysv`.
    #[serde(default)]
    pub manager: ServiceManagerSpec,
    /// When the reload counts as complete. Many services apply a reload after the command has returned, so probe for
    /// the new behaviour.
    #[serde(default)]
    pub ready: Option<ServiceReadiness>,
}

spec! {
    ServiceReloadParams = "service.reload", Mutating, level: 7, timeout: 300, [ReloadsService];
    policy: |p, needs| needs.service(&p.name, &p.manager, p.ready.as_ref());
    check: |p, name| match p.manager {
        ServiceManagerSpec::Commands { .. } => {
            Some((format!("{name} cannot use manager.commands"), "run the reload command with exec.run"))
        }
        _ => check_service(name, &p.manager, p.ready.as_ref()),
    };
}

/// Checks that a service is running and ready.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceRunningParams {
    /// The name of the service, such as `nginx`, without a path.
    pub name: String,
    /// The service manager.
    #[serde(default)]
    pub manager: ServiceManagerSpec,
    /// Further conditions that must hold before the service counts as ready.
    #[serde(default)]
    pub ready: Option<ServiceReadiness>,
}

spec! {
    ServiceRunningParams = "service.running", ReadOnly, level: 1, timeout: 60, [];
    policy: |p, needs| needs.service(&p.name, &p.manager, p.ready.as_ref());
    check: |p, name| check_service(name, &p.manager, p.ready.as_ref());
}

/// Checks that a service is stopped.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceStoppedParams {
    /// The name of the service, such as `nginx`, without a path.
    pub name: String,
    /// The service manager.
    #[serde(default)]
    pub manager: ServiceManagerSpec,
}

spec! {
    ServiceStoppedParams = "service.stopped", ReadOnly, level: 1, timeout: 60, [];
    policy: |p, needs| needs.service(&p.name, &p.manager, None);
    check: |p, name| check_service(name, &p.manager, None);
}

/// Whether both names refer to the same systemd unit, such as `postgresql` and `postgresql.service`.
pub fn is_same_unit(one: &str, other: &str) -> bool {
    strip_service_suffix(one) == strip_service_suffix(other)
}

fn strip_service_suffix(unit: &str) -> &str {
    unit.strip_suffix(".service").unwrap_or(unit)
}

/// Whether the two systemd units are the same, or one is an instance of the other. For example, stopping `postgresql`
/// also stops `postgresql@15-main`.
pub fn is_same_or_instance(one: &str, other: &str) -> bool {
    let is_instance = |unit: &str, of: &str| {
        strip_service_suffix(unit).strip_prefix(strip_service_suffix(of)).is_some_and(|rest| rest.starts_with('@'))
    };
    is_same_unit(one, other) || is_instance(one, other) || is_instance(other, one)
}
