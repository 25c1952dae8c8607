//! Logging setup: format, destination and filter.
//!
//! Only `main` calls this, once for all crates. Logs never go to stdout, which is reserved for data, and logging never
//! blocks.

use std::fs::File;
use std::io::{self, IsTerminal};
use std::path::PathBuf;

// A dependency only for the feature that limits its level.
use log as _;
use tracing_subscriber::EnvFilter;

use crate::{os, private_files};

mod queue;

use queue::QUEUE;

/// The environment variable with the filter, for instance `info,baton_agent=debug`.
pub const FILTER_VARIABLE: &str = "BATON_LOG";

/// The log output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable lines.
    #[default]
    Plain,
    /// One JSON object per line.
    Json,
}

/// The log destination.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum LogTarget {
    /// Standard error, which systemd captures.
    #[default]
    Stderr,
    /// Logs are appended to this file, which is created with mode 0640.
    File(PathBuf),
}

/// Logging configuration.
#[derive(Debug, Clone)]
pub struct LogOptions {
    pub format: LogFormat,
    pub target: LogTarget,
    /// The filter to use if `BATON_LOG` is not set.
    pub filter: String,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self { format: LogFormat::Plain, target: LogTarget::Stderr, filter: "info".into() }
    }
}

/// Why logging could not be initialized.
#[derive(Debug, thiserror::Error)]
pub enum LoggingInitError {
    /// The filter is not valid.
    #[error(
        "BTN-0331 invalid log filter `{text}`: {reason}. Use a filter such as {FILTER_VARIABLE}=info,baton_agent=debug"
    )]
    Filter {
        /// The rejected filter.
        text: String,
        /// Why the filter is invalid.
        reason: String,
    },
    /// The file cannot be opened.
    #[error("BTN-0332 cannot open the log file {}: {source}", .path.display())]
    File {
        /// The path of the log file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// Logging was already initialized.
    #[error("BTN-0333 logging is already initialized")]
    AlreadyInitialized,
}

/// Initializes logging for this process. Call it only once.
pub fn init(options: &LogOptions) -> Result<(), LoggingInitError> {
    let given = std::env::var(FILTER_VARIABLE).ok().filter(|text| !text.trim().is_empty());
    let filter = parse_filter(given.as_deref().unwrap_or(&options.filter))?;
    let (file, colours) = open(&options.target)?;
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(|| &QUEUE).with_ansi(colours);
    match options.format {
        LogFormat::Plain => builder.try_init(),
        LogFormat::Json => builder.json().flatten_event(true).try_init(),
    }
    .map_err(|_| LoggingInitError::AlreadyInitialized)?;
    QUEUE.start(file, options.target.clone(), options.format).map_err(|source| cannot_open(&options.target, source))
}

/// Reopens the log file after log rotation.
pub fn reopen() {
    QUEUE.reopen();
}

/// Parses the filter strictly, so that a typo is reported at startup rather than when the logs are needed.
fn parse_filter(text: &str) -> Result<EnvFilter, LoggingInitError> {
    EnvFilter::try_new(text)
        .map_err(|error| LoggingInitError::Filter { text: text.to_owned(), reason: error.to_string() })
}

fn open(target: &LogTarget) -> Result<(File, bool), LoggingInitError> {
    let (file, colours) = match target {
        LogTarget::Stderr => (os::stderr(), io::stderr().is_terminal() && os::supports_ansi()),
        LogTarget::File(path) => (private_files::options_for_group().append(true).create(true).open(path), false),
    };
    Ok((file.map_err(|source| cannot_open(target, source))?, colours))
}

fn cannot_open(target: &LogTarget, source: io::Error) -> LoggingInitError {
    let path = match target {
        LogTarget::Stderr => PathBuf::from("/dev/stderr"),
        LogTarget::File(path) => path.clone(),
    };
    LoggingInitError::File { path, source }
}
