//! Actions that use a standard fence agent. To power off a lost primary, use the add-on
//! [`power-fence@1`](../../how-to/power-fencing.md).
//!
//! A program whose name starts with `fence_` gets its options on standard input, if they all have the form `--NAME` or
//! `--NAME=VALUE`. Otherwise they stay arguments, and `-S` names a command that prints the password.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    exec::CommandSpec,
    requirements::PolicyRequirements,
    spec::spec,
    validate::{InvalidActionParams, check_program},
};
use crate::{policy::CommandPurpose, text::TextWithSecrets};

/// The variable that holds the password, if the options are arguments.
pub const PASSWORD_VARIABLE: &str = "POWER_FENCE";

/// The device that switches the power of another host.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PowerDevice {
    /// The fence agent's absolute path, then its options.
    pub argv: Vec<String>,
    /// The device's password. A secret that does not exist means that it has none.
    pub password: TextWithSecrets,
    /// The name of the host that the device switches.
    pub host: String,
    /// That host's address.
    pub address: String,
    /// A TCP port. If it accepts connections, the host is on, whatever the device says.
    pub port: u16,
}

impl PowerDevice {
    fn require(&self, needs: &mut PolicyRequirements) {
        let environment = [(PASSWORD_VARIABLE.to_owned(), self.password.clone())].into();
        needs.command_for(CommandPurpose::Fence, &CommandSpec { environment, ..CommandSpec::new(self.argv.clone()) });
    }

    /// A line break would add an option on standard input.
    pub fn find_invalid(&self, action: &str) -> Option<InvalidActionParams> {
        check_program(action, &self.argv).or_else(|| {
            let option = self.argv.iter().find(|option| option.contains(['\n', '\r']))?;
            Some((format!("{action}: the option {option:?} has a line break"), "remove it"))
        })
    }
}

/// Asks a device whether its host is on.
///
/// - Policy: the fence agent, and the secret.
/// - Registers: `is_on`, and `wrong_device_of`, which is the host's name if the device says "off" while the host responds.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FenceStatusParams {
    /// The device.
    pub device: PowerDevice,
}

spec! {
    FenceStatusParams = "fence.status", ReadOnly, level: 9, timeout: 60, [LinuxOnly], executes: &["device"];
    policy: |p, needs| p.device.require(needs);
    check: |p, name| p.device.find_invalid(name);
}

/// Powers a host off.
///
/// - Observed by: the device's status.
/// - Policy: the fence agent, and the secret.
///
/// It fails if the host still responds. It also fails if this agent has seen the device say "off" while the host
/// responded, and has not seen it say "on" since.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FenceOffParams {
    /// The device.
    pub device: PowerDevice,
}

spec! {
    FenceOffParams = "fence.off", Mutating, level: 9, timeout: 60, [RunsProgram, PowersOff, LinuxOnly],
        executes: &["device"];
    policy: |p, needs| p.device.require(needs);
    check: |p, name| p.device.find_invalid(name);
}
