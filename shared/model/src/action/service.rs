//! Services: systemd units, SysV scripts, or a product's own start, stop and status commands.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::time::TimeSpan;

use super::{exec::CommandSpec, wait::ReadinessProbe};

/// The service manager. Default: systemd if the host runs it, otherwise SysV.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[expect(clippy::large_enum_variant, reason = "a step has one of them")]
#[schemars(rename = "Manager")]
pub enum ServiceManagerSpec {
    #[default]
    Auto,
    Systemd,
    Sysv,
    /// Custom commands. `status` must exit with 0 when running and 3 when stopped, as the Linux Standard Base
    /// specifies.
    Commands {
        start: CommandSpec,
        stop: CommandSpec,
        status: CommandSpec,
    },
}

/// When a started service counts as ready. All conditions that are given must hold.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Ready")]
pub struct ServiceReadiness {
    #[serde(default)]
    pub probe: Option<ReadinessProbe>,
    /// Other services that must be running too, such as those that this service starts. They must use the same service
    /// manager as this service.
    #[serde(default)]
    pub services: Vec<String>,
    /// How long to wait for the service to become ready. An action that starts the service waits 5m by default. An
    /// action that only checks the service waits only if this is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub within: Option<TimeSpan>,
}

impl ServiceReadiness {
    /// The readiness timeout after starting the service.
    pub fn within(&self) -> TimeSpan {
        self.within.unwrap_or(TimeSpan::from_secs(300))
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceStartParams {
    pub name: String,
    #[serde(default)]
    pub manager: ServiceManagerSpec,
    #[serde(default)]
    pub ready: Option<ServiceReadiness>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceStopParams {
    pub name: String,
    #[serde(default)]
    pub manager: ServiceManagerSpec,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceRestartParams {
    pub name: String,
    #[serde(default)]
    pub manager: ServiceManagerSpec,
    #[serde(default)]
    pub ready: Option<ServiceReadiness>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceReloadParams {
    pub name: String,
    #[serde(default)]
    pub manager: ServiceManagerSpec,
    #[serde(default)]
    pub ready: Option<ServiceReadiness>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceRunningParams {
    pub name: String,
    #[serde(default)]
    pub manager: ServiceManagerSpec,
    #[serde(default)]
    pub ready: Option<ServiceReadiness>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceStoppedParams {
    pub name: String,
    #[serde(default)]
    pub manager: ServiceManagerSpec,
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
