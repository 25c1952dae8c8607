//! Decisions about Windows services, from their status and configuration.

use baton_model::outcome::Fault;

use super::api::{
    ScmErrorKind, ScmExit, ScmRestartPolicy, ScmServiceConfig, ScmServiceState, ScmServiceStatus, ScmStartType,
};
use crate::system::services::ManagedServiceState;

pub fn state_of(status: &ScmServiceStatus) -> ManagedServiceState {
    let pending = |text| ManagedServiceState::Transitioning(format!("{text} (checkpoint {})", status.checkpoint));
    match status.state {
        ScmServiceState::Stopped => ManagedServiceState::Stopped(match &status.exit {
            ScmExit::Clean => "stopped".to_owned(),
            ScmExit::Failed(error) => format!("stopped, {error}"),
            ScmExit::Crashed => "stopped, its process exited unexpectedly".to_owned(),
        }),
        ScmServiceState::Running => ManagedServiceState::Running("running".to_owned()),
        ScmServiceState::Paused => {
            ManagedServiceState::Unknown("paused: the process is running but may be idle".to_owned())
        }
        ScmServiceState::Starting => pending("starting"),
        ScmServiceState::Stopping => pending("stopping"),
        ScmServiceState::PausingOrResuming => pending("changing state"),
    }
}

/// Whether a rejected stop request may succeed later. `status` was read after the rejection.
///
/// A starting service that accepts no stop yet yields `NotAccepted`, not `Busy`: see the table of states in Microsoft's
/// documentation of `ControlService`. A running service that accepts no stop yields the same error, permanently.
pub fn may_accept_stop_later(error: ScmErrorKind, status: &ScmServiceStatus) -> bool {
    let is_settled = matches!(status.state, ScmServiceState::Running | ScmServiceState::Paused);
    error == ScmErrorKind::Busy || error == ScmErrorKind::NotAccepted && (status.accepts_stop || !is_settled)
}

/// Whether Windows may start the service again after it has ended in this way.
///
/// A queued restart cannot be queried or cancelled, and only a disabled service is not restarted: see the remarks in
/// Microsoft's documentation of `ChangeServiceConfig2`.
pub fn may_restart_after(exit: &ScmExit, config: ScmServiceConfig) -> bool {
    config.start_type != ScmStartType::Disabled
        && match (exit, config.restart) {
            (ScmExit::Clean, _) | (_, ScmRestartPolicy::Never) => false,
            (ScmExit::Failed(_), ScmRestartPolicy::AfterCrash) => false,
            (ScmExit::Crashed, ScmRestartPolicy::AfterCrash) => true,
            (_, ScmRestartPolicy::AfterAnyFailure | ScmRestartPolicy::Unknown) => true,
        }
}

/// Returns a warning for each way in which Windows starts the service by itself. `dependents` holds the start types of
/// the services that depend on it, because starting one of them starts it too.
pub fn automatic_starts(name: &str, config: ScmServiceConfig, dependents: &[(String, ScmStartType)]) -> Vec<Fault> {
    if config.start_type == ScmStartType::Disabled {
        return Vec::new();
    }
    let at_boot = |service: &str, reason: String| {
        let remedy = format!("Run \"Set-Service '{service}' -StartupType Manual\" there.");
        Fault::new(btn::STARTS_AT_BOOT, format!("Windows starts {name} at boot, because {reason}."), remedy)
    };
    let mut warnings = Vec::new();
    if config.start_type == ScmStartType::Automatic {
        warnings.push(at_boot(name, "its start type is Automatic".to_owned()));
    }
    for (dependent, _) in dependents.iter().filter(|(_, start_type)| *start_type == ScmStartType::Automatic) {
        warnings.push(at_boot(dependent, format!("{dependent} depends on it and has the start type Automatic")));
    }
    if matches!(config.restart, ScmRestartPolicy::AfterCrash | ScmRestartPolicy::AfterAnyFailure) {
        warnings.push(Fault::new(
            btn::RECOVERY_ACTIONS_RESTART,
            format!("the recovery actions of {name} may restart it after a failure."),
            "Select \"Take No Action\" for every failure on the service's Recovery tab.",
        ));
    }
    warnings
}
