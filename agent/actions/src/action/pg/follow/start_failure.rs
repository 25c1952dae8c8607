//! Recognizes start failures that a rewind or a new base backup would not cure, because both keep the server's
//! configuration and its host.

use std::{fs, time::SystemTime};

use baton_model::outcome::Fault;

use super::context::{PgFollowContext, path_text};
use crate::{
    action::pg::server::{
        program::{run_pg_program, run_pg_program_to_exit, successful_output},
        recovery_limits::RECOVERY_LIMITS,
    },
    host::postmaster::PgServerMode,
};

/// The postmaster writes its command line to this file once it has loaded its configuration, libraries and
/// certificates, and has its shared memory and sockets. Recovery begins only afterwards.
const OPTIONS_FILE: &str = "postmaster.opts";

impl PgFollowContext<'_> {
    /// When the server last got as far as recovery.
    pub(super) fn last_start(&self) -> Option<SystemTime> {
        fs::metadata(self.server.data.join(OPTIONS_FILE)).and_then(|file| file.modified()).ok()
    }

    /// Explains `failure`, unless the server's data may have caused it. `last_start` was read before the attempt.
    pub(super) async fn diagnose_start_failure(
        &self,
        failure: &Fault,
        last_start: Option<SystemTime>,
    ) -> Option<Fault> {
        let status = self.server.inspect(self.context.lookup_timeout()).await.ok()?;
        let cause = match status.mode() {
            PgServerMode::Down if self.last_start() == last_start => match self.find_configuration_error().await {
                Some(error) => format!("its configuration is invalid: {error}"),
                None => format!(
                    "it exits before recovery begins, for example because its port is in use or a library is \
                     missing: {}",
                    failure.message
                ),
            },
            PgServerMode::Down => self.find_low_limit().await?,
            _ if status.accepts_connections() => failure.message.clone(),
            PgServerMode::ReadOnly | PgServerMode::Writable => return None,
        };
        let message = format!("cannot start {} as a standby: {cause}", self.server.name);
        let remedy = "Correct the problem on the host; the PostgreSQL log has the details. A new base backup would not \
                      help, so none was taken.";
        Some(Fault::new(btn::PG_STANDBY_NOT_STARTED, message, remedy))
    }

    /// The command that prints a setting from the server's configuration files.
    fn show_command(&self, setting: &str) -> Vec<String> {
        let command = ["postgres", "-C", setting, "-D", &path_text(&self.server.data)].map(str::to_owned);
        let file = self.server.configuration().map(|file| format!("--config-file={}", file.display()));
        command.into_iter().chain(file).collect()
    }

    async fn find_configuration_error(&self) -> Option<String> {
        let exit = run_pg_program_to_exit(self.server, self.show_command("port"), Vec::new(), self.context).await;
        successful_output("postgres", &exit.ok()?).err().map(|fault| fault.message)
    }

    async fn find_low_limit(&self) -> Option<String> {
        let options = fs::read_to_string(self.server.data.join(OPTIONS_FILE)).ok()?;
        for (setting, _) in RECOVERY_LIMITS {
            let command = self.show_command(setting).into_iter().chain(parse_options(&options)).collect();
            let own = run_pg_program(self.server, command, Vec::new(), self.context).await.ok()?;
            let required = self.upstream.show_setting(setting).await.ok()?;
            let (own, required): (u32, u32) = (own.trim().parse().ok()?, required.parse().ok()?);
            if own < required {
                return Some(format!("{setting} is {own}, but must be at least {required}, as on {}", self.address()));
            }
        }
        None
    }
}

/// Returns the arguments in [`OPTIONS_FILE`]. PostgreSQL quotes each, and escapes nothing.
fn parse_options(text: &str) -> impl Iterator<Item = String> {
    text.split('"').skip(1).step_by(2).map(str::to_owned)
}
