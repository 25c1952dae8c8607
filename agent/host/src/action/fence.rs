//! `fence.status` and `fence.off`: query and switch another host's power with a fence agent.

use std::{path::Path, time::Duration};

use async_trait::async_trait;
use baton_model::{
    action::fence::{FenceOffParams, FenceStatusParams, PASSWORD_VARIABLE, PowerDevice},
    digest::Digest,
    outcome::{DryRunObservation, Fault},
};
use baton_platform::dial::{self, SystemResolver};
use serde_json::json;

use super::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use crate::{
    secrets::Secret,
    system::{
        blocking, files,
        program::{OutputCaptureMode, ProgramError, ProgramSpec},
    },
};

/// The exit code of the action `status` for a host that is off.
const STATUS_OFF: i32 = 2;
/// A failover waits this long for a host that really is off.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PowerState {
    On,
    Off,
    WrongDevice,
}

/// Returns the options as a fence agent reads them from standard input, if it can.
fn format_options(argv: &[String], action: &str) -> Option<String> {
    let (program, options) = argv.split_first()?;
    Path::new(program).file_name()?.to_str().filter(|name| name.starts_with("fence_"))?;
    let line = |option: &String| {
        let option = option.strip_prefix("--")?;
        let (name, value) = option.split_once('=').unwrap_or((option, "1"));
        Some(format!("{}={value}\n", name.replace('-', "_")))
    };
    options.iter().map(line).chain([Some(format!("action={action}\n"))]).collect()
}

/// Returns the exit code, which is 0 or `accepted`.
async fn run_agent(device: &PowerDevice, action: &str, accepted: i32, context: &ActionContext) -> Result<i32, Fault> {
    let password = match context.resolve(&device.password).await {
        Err(fault) if fault.code == btn::NO_SUCH_SECRET => None,
        resolved => Some(resolved?),
    };
    let mut program = ProgramSpec { capture: OutputCaptureMode::Copy, ..ProgramSpec::new(&device.argv) };
    if let Some(options) = format_options(&device.argv, action) {
        let text = |text: &str| Secret::new(text.to_owned());
        let login = password.into_iter().flat_map(|password| [text("password="), password, text("\n")]);
        program.stdin = Some(Secret::joined(&Vec::from_iter(login.chain([text(&options)]))));
        program.argv.truncate(1);
    } else {
        // Every user of the host can read the arguments, so the password is in the environment.
        if let Some(password) = password {
            program.argv.extend(["-S".to_owned(), format!("/usr/bin/printenv {PASSWORD_VARIABLE}")]);
            program.environment.push((PASSWORD_VARIABLE.to_owned(), password));
        }
        program.argv.push(format!("--action={action}"));
    }

    let output = program.run(context).await.map_err(ProgramError::fault)?;
    output.code().filter(|code| [0, accepted].contains(code)).ok_or_else(|| {
        let (status, line) = (output.format_status(), output.quoted_last_line(context));
        let message = format!("the fence agent for {} ended with {status}{line}", device.host);
        Fault::new(btn::UNEXPECTED_EXIT_CODE, message, "Check the device's address, options and password.")
    })
}

async fn responds(device: &PowerDevice) -> bool {
    let connecting = dial::connect(&SystemResolver, &device.address, device.port);
    matches!(tokio::time::timeout(CONNECT_TIMEOUT, connecting).await, Ok(Ok(_)))
}

/// Returns whether the device is known to belong to another machine, after recording `verdict`. Once the host is cut off,
/// nothing else shows that, so the record must survive a restart of the agent.
async fn is_known_wrong(device: &PowerDevice, verdict: Option<bool>, context: &ActionContext) -> Result<bool, Fault> {
    let Some(directory) = context.host().state_directory.as_deref().or(context.group_directory()) else {
        return Ok(verdict == Some(true));
    };
    let path = directory.join(format!("wrong-power-device-{}.json", Digest::of(&(&device.host, &device.argv)).short()));
    let updated = blocking::run_blocking_io(context.lookup_timeout(), move |_| {
        let known = files::read_json(&path)?.unwrap_or(false);
        match verdict.filter(|verdict| *verdict != known) {
            Some(verdict) => files::write_json(&path, &verdict).map(|()| verdict),
            None => Ok(known),
        }
    });
    updated.await.map_err(|error| {
        let message = format!("cannot read or save the last check of the power device of {}: {error}", device.host);
        Fault::new(btn::ORIGINAL_FILE_IO, message, "Check the disk of the agent's state directory.")
    })
}

async fn read_state(device: &PowerDevice, context: &ActionContext) -> Result<PowerState, Fault> {
    let is_off = run_agent(device, "status", STATUS_OFF, context).await? == STATUS_OFF;
    let verdict = if is_off { responds(device).await.then_some(true) } else { Some(false) };
    Ok(match is_known_wrong(device, verdict, context).await? {
        true => PowerState::WrongDevice,
        false if is_off => PowerState::Off,
        false => PowerState::On,
    })
}

fn describe(device: &PowerDevice, state: PowerState) -> String {
    match state {
        PowerState::On => format!("{} is on", device.host),
        PowerState::Off => format!("{} is off", device.host),
        PowerState::WrongDevice => {
            format!("the power device of {} said \"off\" while that host responded", device.host)
        }
    }
}

fn wrong_device_fault(device: &PowerDevice) -> Fault {
    let remedy = "The device belongs to another machine. Power the host off by hand, then skip the step.";
    Fault::new(btn::CHECK_FAILED, describe(device, PowerState::WrongDevice), remedy)
}

fn validate(device: &PowerDevice, action: &str) -> Result<(), Fault> {
    device
        .find_invalid(action)
        .map_or(Ok(()), |(message, remedy)| Err(Fault::new(btn::INVALID_PARAMS, message, remedy)))
}

#[async_trait]
impl HostAction for FenceStatusParams {
    fn validate(&self) -> Result<(), Fault> {
        validate(&self.device, "fence.status")
    }

    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        Ok(DryRunObservation::InPlace { note: describe(&self.device, read_state(&self.device, context).await?) })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let state = read_state(&self.device, context).await?;
        let wrong_device_of = (state == PowerState::WrongDevice).then_some(&self.device.host);
        let data = json!({ "is_on": state == PowerState::On, "wrong_device_of": wrong_device_of });
        Ok(ActionSuccess::unchanged(describe(&self.device, state), data))
    }
}

#[async_trait]
impl HostAction for FenceOffParams {
    fn validate(&self) -> Result<(), Fault> {
        validate(&self.device, "fence.off")
    }

    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        match read_state(&self.device, context).await? {
            PowerState::On => Ok(DryRunObservation::Differs { change: format!("power off {}", self.device.host) }),
            PowerState::Off => Ok(DryRunObservation::InPlace { note: describe(&self.device, PowerState::Off) }),
            PowerState::WrongDevice => Err(wrong_device_fault(&self.device)),
        }
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let is_wrong = is_known_wrong(&self.device, None, context).await?;
        if !is_wrong {
            run_agent(&self.device, "off", 0, context).await?;
        }
        if is_wrong || responds(&self.device).await {
            return Err(wrong_device_fault(&self.device).into());
        }
        Ok(ActionSuccess::changed(format!("powered off {}", self.device.host), json!({})))
    }

    fn verifies_effect(&self) -> bool {
        true
    }

    fn repeatable_without_check(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_options_of_a_fence_agent_go_to_standard_input() {
        let format = |argv: &[&str]| format_options(&Vec::from_iter(argv.iter().map(|word| word.to_string())), "off");
        let options = format(&["/sbin/fence_x", "--lanplus", "--ssl-insecure", "--ip=a=b"]);
        assert_eq!(options.as_deref(), Some("lanplus=1\nssl_insecure=1\nip=a=b\naction=off\n"));
        assert_eq!(format(&["/sbin/fence_x", "--ip", "a"]), None);
        assert_eq!(format(&["/usr/local/bin/wrapper", "--ip=a"]), None);
    }
}
