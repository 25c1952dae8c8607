//! Probes a component by running a command, and reports it as running, stopped or unknown.
//!
//! The exit code alone is ambiguous: a database client usually exits with the same code for a refused login, a TLS
//! failure and a server that is down. A refused login never counts as "not running".

use baton_agent_host::{
    action::{ActionContext, exec::expectation::ProgramOutputExpectation},
    probe_result::ProbeResult,
    system::program::{OutputCaptureMode, ProgramError, ProgramOutput, ProgramSpec, db_client_errors, line},
};
use baton_model::{action::exec::CommandSpec, group::CommandProbe, outcome::Fault};

use super::server_name::ServerName;

pub(super) struct CommandProbeRunner {
    command: CommandSpec,
    /// An expression over the command's output, from the probe's `stopped` key. If it is true, the component is not
    /// running.
    stopped: Option<ProgramOutputExpectation>,
    server_name: Option<ServerName>,
}

impl CommandProbeRunner {
    pub(super) fn new(probe: &CommandProbe) -> Result<Self, Fault> {
        let read = |text: &str| ProgramOutputExpectation::parse("\"stopped\" of the command probe", text);
        let stopped = probe.stopped.as_deref().map(read).transpose()?;
        Ok(Self { command: probe.command(), stopped, server_name: ServerName::find(&probe.argv) })
    }

    pub(super) async fn check(&mut self, context: &ActionContext) -> ProbeResult {
        let mut command = self.command.clone();
        if let Some(name) = &mut self.server_name
            && let Err(reason) = name.resolve(&mut command.argv, context.time_left() / 4).await
        {
            return ProbeResult::Unknown(reason);
        }

        let program = match ProgramSpec::from_command(&command, context).await {
            Ok(program) => ProgramSpec { capture: OutputCaptureMode::Response, ..program },
            Err(fault) => return ProbeResult::Unknown(fault.to_string()),
        };
        match program.run(context).await {
            Ok(output) => self.evaluate(&output, context),
            // A command that was killed because it timed out means that the component is unhealthy. A command that was
            // cancelled does not.
            Err(ProgramError::Killed(fault)) if context.is_overdue() && !context.cancel_token().is_cancelled() => {
                ProbeResult::Unhealthy(fault.to_string())
            }
            Err(error) => ProbeResult::Unknown(error.to_string()),
        }
    }

    fn evaluate(&self, output: &ProgramOutput, context: &ActionContext) -> ProbeResult {
        // An alert quotes only the start of the description, which must include the output.
        let program = describe(&self.command.argv);
        let description = format!("{program}: {}{}", output.format_status(), output.quoted_last_line(context));
        let is_proven =
            self.stopped.as_ref().zip(output.code()).map(|(stopped, code)| stopped.evaluate(output, code, context));
        match is_proven {
            // Check for a refused login even if the `stopped` expression matches. A client that tries two addresses may
            // find no server on one and have its password rejected on the other.
            Some(Ok(true)) if db_client_errors::was_refused(output) => {
                return ProbeResult::Unknown(format!(
                    "{description}; the \"stopped\" expression is true, but the login was refused"
                ));
            }
            Some(Ok(true)) => return ProbeResult::Stopped(description),
            Some(Err(error)) => {
                return ProbeResult::Unknown(format!(
                    "{description}; cannot evaluate the \"stopped\" expression: {error}"
                ));
            }
            Some(Ok(false)) | None => {}
        }
        if output.is_success() {
            return ProbeResult::Healthy(format!("{program}: {}", output.format_status()));
        }
        match &self.stopped {
            Some(_) => ProbeResult::Unknown(format!("{description}, which is inconclusive")),
            // The probe has no `stopped` expression, so a refused login leaves the component's state unknown.
            None if db_client_errors::was_refused(output) => ProbeResult::Unknown(description),
            None => ProbeResult::Unhealthy(description),
        }
    }
}

/// `pg_isready -q` prints nothing, so its description must keep the host and the port.
fn describe(argv: &[String]) -> String {
    match argv.split_first() {
        Some((program, arguments)) if program.ends_with("/pg_isready") => format!("pg_isready {}", arguments.join(" ")),
        _ => line::brief(argv),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;

    use super::*;
    use baton_action_kit::ActionTestFixture;

    #[tokio::test]
    async fn command_probe_with_refused_login_returns_unknown() {
        const PROOF: Option<&str> = Some("output == '1' || stderr.matches('READONLY|Connection refused')");
        const TWO_ADDRESSES: &str = "connection to server at \"localhost\" (::1), port 5432 failed: Connection refused\n\
             connection to server at \"localhost\" (127.0.0.1), port 5432 failed: FATAL:  password authentication failed for user \"u\"";
        let refused = "ERROR 1045 (28000): Access denied for user 'baton'@'db1' (using password: YES)";
        for (stopped, code, stdout, stderr, expected) in [
            (None, 0, "", "", "runs"),
            (None, 1, "closed", "", "does not answer well"),
            (None, 1, "", "Could not connect to Redis at db1:6379: Connection refused", "does not answer well"),
            (None, 1, "", refused, "cannot tell"),
            (PROOF, 0, "0", "", "runs"),
            (PROOF, 0, "1", "", "stopped"),
            (PROOF, 1, "", "READONLY You can't write against a read only replica.", "stopped"),
            (PROOF, 1, "", "Could not connect to Redis at db1:6379: Connection refused", "stopped"),
            (PROOF, 1, "", refused, "cannot tell"),
            (PROOF, 1, "", "SSL_connect failed: certificate verify failed", "cannot tell"),
            (PROOF, 1, "", "ERR max number of clients reached", "cannot tell"),
            (PROOF, 2, "", "", "cannot tell"),
            (PROOF, 2, "", TWO_ADDRESSES, "cannot tell"),
            (Some("lines[3] == 'x'"), 1, "", "", "cannot tell"),
            (Some("exit_code == 3"), 3, "", "", "stopped"),
        ] {
            let probe = json!({ "argv": ["/bin/ask"], "stopped": stopped });
            let probe: CommandProbe = serde_json::from_value(probe).expect("a probe");
            let program = CommandProbeRunner::new(&probe).expect("a valid probe");
            let fixture = ActionTestFixture::new();
            let context = fixture.context("1", Duration::from_secs(1));
            let status = std::os::unix::process::ExitStatusExt::from_raw(code << 8);
            let output = ProgramOutput { status, stdout: stdout.into(), stderr: stderr.into(), last_output_line: None };
            let actual = match program.evaluate(&output, &context) {
                ProbeResult::Healthy(_) => "runs",
                ProbeResult::Unhealthy(_) => "does not answer well",
                ProbeResult::Stopped(_) => "stopped",
                ProbeResult::Unknown(_) => "cannot tell",
                other => panic!("{other:?}"),
            };
            assert_eq!(actual, expected, "{stopped:?}: {code}, {stdout:?}, {stderr:?}");
        }
    }
}
