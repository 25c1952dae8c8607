//! The operator CLI: sends requests to the coordinators and prints the responses.
//!
//! The CLI makes no decisions. The coordinators determine what a plan does, whether a run may start, and its outcome. A
//! run continues even if the CLI exits. Data goes to stdout, and messages go to stderr.
//!
//! The modules are listed in reading order.

pub mod arguments;
pub mod help;
pub mod values;
pub mod settings;

pub mod diff;
pub mod doctor;
pub mod exit;
pub mod failure;

pub mod client;
pub mod command;
pub mod files;
pub mod policy;
mod products;

pub mod output;
pub mod terminal;

use std::process::ExitCode;

use clap::FromArgMatches as _;

use crate::{arguments::BatonCliArgs, command::CliSession, failure::CliError, values::OutputFormat};

/// Parses the process arguments, runs the command and returns the exit code ([`exit::CliExitStatus`]).
pub fn start() -> ExitCode {
    baton_platform::tls::install_crypto_provider();
    let command_line = help::resolve_help_command(std::env::args_os().collect());
    let matches = help::command().try_get_matches_from(&command_line);
    let parsed = matches.and_then(|matches| BatonCliArgs::from_arg_matches(&matches));
    let arguments = match parsed.map_err(|error| help::with_hint(error, &command_line)) {
        Ok(arguments) => arguments,
        Err(error) if error.use_stderr() && arguments::requests_json(command_line) => {
            let failure = CliError::from_clap_error(&error);
            failure.print(OutputFormat::Json);
            return failure.exit.into();
        }
        // Help and version output are not errors: clap prints each to the right stream.
        Err(error) => error.exit(),
    };
    let format = arguments.global.output;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("the Tokio runtime can be created");
    let done = runtime.block_on(async {
        let session = CliSession::new(arguments.global)?;
        command::perform(&session, arguments.command).await
    });
    match done {
        Ok(exit) => exit.into(),
        Err(failure) => {
            failure.print(format);
            failure.print_explain_hint(format);
            failure.exit.into()
        }
    }
}
