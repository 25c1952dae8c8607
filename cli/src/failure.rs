//! The CLI's error type, which pairs a [`Fault`] with the process exit status.
//!
//! A failed command reports its error code, message and remedy through this type.

use std::io::Write as _;

use baton_model::outcome::Fault;
use baton_platform::{ca::CaError, config::ConfigError, tls::TlsError};
use serde_json::json;
use tonic::{Code, Status};

use crate::{exit::CliExitStatus, output::explanation, terminal::StdOutputStream, values::OutputFormat};

/// An error that ends a CLI command: the error code, message and remedy to print, and the process exit status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CliError {
    pub exit: CliExitStatus,
    pub fault: Fault,
}

impl CliError {
    pub fn new(exit: CliExitStatus, code: &str, message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { exit, fault: Fault::new(code, message, remedy) }
    }

    /// Converts a library error whose message starts with its error code, as all Baton errors do.
    pub fn from_message(exit: CliExitStatus, text: &str) -> Self {
        match text.split_once(' ') {
            Some((code, message)) if code.starts_with("BTN-") => Self::new(exit, code, message, ""),
            _ => Self::new(exit, btn::INVALID_ARGUMENT, text, ""),
        }
    }

    /// Converts a clap error, keeping its message, suggestion and usage line.
    pub fn from_clap_error(error: &clap::Error) -> Self {
        let text = error.to_string();
        let usage = text.lines().find(|line| line.starts_with("Usage:")).unwrap_or("See \"baton --help\".");
        // Without a subcommand, clap prints only the help.
        let message = match text.strip_prefix("error: ") {
            Some(details) => details
                .split("\n\nUsage:")
                .next()
                .and_then(|details| details.split("\n\nFor more").next())
                .unwrap_or(details),
            None => "a command is missing",
        };
        Self::new(
            CliExitStatus::Usage,
            btn::INVALID_ARGUMENT,
            format!("{}.", crate::output::text::one_line(message)),
            usage,
        )
    }

    /// Converts a fault from a coordinator. The gRPC status determines the exit code.
    pub fn from_status(status: &Status, fault: Fault) -> Self {
        let exit = match status.code() {
            Code::NotFound => CliExitStatus::NotFound,
            Code::InvalidArgument => CliExitStatus::Usage,
            _ => CliExitStatus::Refused,
        };
        Self { exit, fault }
    }

    /// Prints the error to stderr, as text or as a JSON document.
    pub fn print(&self, format: OutputFormat) {
        let text = match format {
            OutputFormat::Table => crate::output::text::printable(&self.fault.to_string()),
            OutputFormat::Json => {
                let Fault { code, message, remedy } = &self.fault;
                json!({"error": {"code": code, "message": message, "remedy": remedy}}).to_string()
            }
        };
        // If stderr is closed, only the exit code reports the error.
        let _ = writeln!(std::io::stderr(), "{text}");
    }

    /// Refers to `baton explain` after the error has been printed. Scripts get no hint, and neither do argument errors,
    /// for which the catalogue has nothing to add.
    pub fn print_explain_hint(&self, format: OutputFormat) {
        if format == OutputFormat::Table
            && StdOutputStream::Stderr.is_terminal()
            && self.fault.code != btn::INVALID_ARGUMENT
            && let Some(hint) = explanation::format_hint(&self.fault.code)
        {
            // If stderr is closed, the error itself could not be printed either.
            let _ = writeln!(std::io::stderr(), "{hint}");
        }
    }
}

impl From<CaError> for CliError {
    fn from(error: CaError) -> Self {
        Self::from_message(CliExitStatus::Usage, &error.to_string())
    }
}

impl From<TlsError> for CliError {
    fn from(error: TlsError) -> Self {
        Self::from_message(CliExitStatus::Usage, &error.to_string())
    }
}

impl From<ConfigError> for CliError {
    fn from(error: ConfigError) -> Self {
        Self::from_message(CliExitStatus::Usage, &error.to_string())
    }
}
