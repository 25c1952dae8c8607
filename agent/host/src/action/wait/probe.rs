//! Runs one TCP, HTTP or command probe, for the `wait.*` actions and for service readiness checks. A network probe
//! takes at most [`NETWORK_PROBE_TIMEOUT`]. A failed probe is returned as a `ProbeOutcome`, never as an error.

use std::{io, net::SocketAddr, time::Duration};

use baton_model::{action::wait::ReadinessProbe, time::TimeSpan};
use baton_platform::dial::{HostResolver, SystemResolver, connect_any, resolve};
use tokio::time::{Instant, timeout_at};

use super::http;
use crate::{
    action::ActionContext,
    system::program::{OutputCaptureMode, ProgramError, ProgramSpec, line},
};

pub(super) const NETWORK_PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The outcome of a probe, with a description for the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeOutcome {
    Passed(String),
    /// The host refused the connection, so nothing is listening.
    Refused(String),
    NotYet(String),
    /// The probe could not run, because a program, secret or DNS record is missing. This says nothing about the
    /// service.
    NotRun(String),
}

pub fn describe_probe(probe: &ReadinessProbe) -> String {
    match probe {
        ReadinessProbe::Tcp(tcp) => format!("{}:{}", tcp.host, tcp.port),
        ReadinessProbe::Http(http) => http.url.clone(),
        ReadinessProbe::Command(command) => line::short(&command.argv),
    }
}

/// Runs the probe once.
pub async fn run_probe(probe: &ReadinessProbe, context: &ActionContext) -> ProbeOutcome {
    run_probe_with_timeout(probe, NETWORK_PROBE_TIMEOUT, context).await
}

/// Like [`run_probe`], but a network probe times out after `time_limit` instead of [`NETWORK_PROBE_TIMEOUT`]. A command
/// probe ignores `time_limit`, and may run until the task's deadline.
pub async fn run_probe_with_timeout(
    probe: &ReadinessProbe,
    time_limit: Duration,
    context: &ActionContext,
) -> ProbeOutcome {
    run_probe_with_resolver(&SystemResolver, probe, time_limit, context).await
}

/// Runs the probe with a custom resolver, for tests.
pub(super) async fn run_probe_with_resolver(
    resolver: &dyn HostResolver,
    probe: &ReadinessProbe,
    time_limit: Duration,
    context: &ActionContext,
) -> ProbeOutcome {
    let timeout_message = || format!("no response within {}", TimeSpan(time_limit.as_millis() as u64));
    let endpoint = describe_probe(probe);
    let deadline = Instant::now() + time_limit;
    let probing = async {
        match probe {
            ReadinessProbe::Tcp(tcp) => {
                let addresses = match resolve_addresses(resolver, &tcp.host, tcp.port, deadline).await {
                    Ok(addresses) => addresses,
                    Err(reason) => return ProbeOutcome::NotRun(format!("{endpoint}: {reason}")),
                };
                match timeout_at(deadline, connect_any(addresses)).await {
                    Ok(Ok(_)) => ProbeOutcome::Passed(format!("{endpoint} accepts connections")),
                    Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                        ProbeOutcome::Refused(format!("{endpoint} refuses connections"))
                    }
                    Ok(Err(error)) => ProbeOutcome::NotYet(format!("{endpoint}: {error}")),
                    Err(_) => ProbeOutcome::NotYet(format!("{endpoint}: {}", timeout_message())),
                }
            }
            ReadinessProbe::Http(expected) => {
                let target = match http::ParsedHttpUrl::parse(&expected.url) {
                    Ok(target) => target,
                    Err(fault) => return ProbeOutcome::NotRun(fault.to_string()),
                };
                let addresses = match resolve_addresses(resolver, &target.host, target.port, deadline).await {
                    Ok(addresses) => addresses,
                    Err(reason) => return ProbeOutcome::NotRun(format!("{endpoint}: {reason}")),
                };
                match timeout_at(deadline, http::get(expected, &target, addresses)).await {
                    Err(_) => ProbeOutcome::NotYet(format!("{endpoint}: {}", timeout_message())),
                    Ok(Err(error)) => ProbeOutcome::NotYet(format!("{endpoint}: {error}")),
                    Ok(Ok(response)) if response.status != expected.status => ProbeOutcome::NotYet(format!(
                        "{endpoint} returned status {}, expected {}",
                        response.status, expected.status
                    )),
                    Ok(Ok(response)) => match &expected.body_contains {
                        Some(text) if !String::from_utf8_lossy(&response.body).contains(text.as_str()) => {
                            ProbeOutcome::NotYet(format!(
                                "{endpoint} returned status {}, but the body does not contain {text:?}",
                                response.status
                            ))
                        }
                        _ => ProbeOutcome::Passed(format!("{endpoint} returned status {}", response.status)),
                    },
                }
            }
            ReadinessProbe::Command(command) => {
                let program = match ProgramSpec::from_command(command, context).await {
                    Ok(program) => ProgramSpec { capture: OutputCaptureMode::Response, ..program },
                    Err(fault) => return ProbeOutcome::NotRun(fault.to_string()),
                };
                match program.run(context).await {
                    Ok(ended) if ended.is_success() => ProbeOutcome::Passed(format!("{endpoint}: exit code 0")),
                    Ok(ended) => ProbeOutcome::NotYet(format!(
                        "{endpoint}: {}{}",
                        ended.format_status(),
                        ended.quoted_last_line(context)
                    )),
                    Err(ProgramError::Killed(fault)) if context.is_overdue() => ProbeOutcome::NotYet(fault.to_string()),
                    Err(error) => ProbeOutcome::NotRun(error.to_string()),
                }
            }
        }
    };
    // A command probe handles cancellation itself, by killing the program and its children. Wait for it to finish.
    if matches!(probe, ReadinessProbe::Command(_)) {
        return probing.await;
    }
    tokio::select! {
        biased;
        outcome = probing => outcome,
        () = context.cancelled() => ProbeOutcome::NotYet(format!("{endpoint}: no response yet")),
    }
}

/// Resolves a host name. Callers report a failure or timeout as "probe not run", because a DNS problem does not show
/// whether the service is healthy.
async fn resolve_addresses(
    resolver: &dyn HostResolver,
    host: &str,
    port: u16,
    deadline: Instant,
) -> Result<Vec<SocketAddr>, String> {
    // The caller's own timeout must not come first, because it would blame the service.
    let margin = deadline.saturating_duration_since(Instant::now()) / 10;
    match timeout_at(deadline - margin, resolve(resolver, host, port)).await {
        Ok(resolved) => resolved.map_err(|error| error.to_string()),
        Err(_) => Err(format!("timed out resolving {host}")),
    }
}
