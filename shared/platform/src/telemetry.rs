//! Logging setup: format, destination and filter.
//!
//! Only `main` calls this, once for all crates. Logs never go to stdout, which is reserved for data, and logging never
//! blocks.

use std::fs::File;
use std::io::{self, IsTerminal};
use std::path::PathBuf;

use tracing_subscriber::EnvFilter;

use crate::{os, private_files};

mod queue;

use queue::QUEUE;

/// The environment variable with the filter, for instance `info,baton_agent=debug`.
pub const FILTER_VARIABLE: &str = "BATON_LOG";

/// Old and new names of renamed modules, so that existing log filters keep working.
const RENAMED: [(&str, &str); 15] = [
    ("baton_agent::action", "baton_agent_actions::action"),
    ("baton_agent::guard::account", "baton_agent::guard::recorder"),
    ("baton_agent::guard::post", "baton_agent::shared_state"),
    ("baton_agent::guard::sentry", "baton_agent::guard::component"),
    ("baton_agent::host", "baton_agent_actions::host"),
    ("baton_agent::output", "baton_agent_actions::output"),
    ("baton_agent::policy", "baton_agent_actions::policy"),
    ("baton_agent::probe", "baton_agent_actions::probe"),
    ("baton_agent::secrets", "baton_agent_actions::secrets"),
    ("baton_coordinator::leader::holders", "baton_coordinator::leader::old_primary"),
    ("baton_coordinator::leader::lessor", "baton_coordinator::leader::lease_renewal"),
    ("baton_coordinator::leader::questions", "baton_coordinator::leader::peer_checks"),
    ("baton_coordinator::leader::successor", "baton_coordinator::leader::handover"),
    ("baton_coordinator::leader::watchman", "baton_coordinator::leader::automatic_failover"),
    ("baton_coordinator::look", "baton_coordinator::dry_run"),
];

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
    EnvFilter::try_new(add_moved_modules(&update_module_names(text)))
        .map_err(|error| LoggingInitError::Filter { text: text.to_owned(), reason: error.to_string() })
}

/// A table of modules that were moved or renamed after the release built from commit 8625b53a. Only modules that emit
/// logs are listed. Each line holds the old name and the current name.
const MOVED_MODULES: &str = include_str!("telemetry/moved_modules.txt");

/// Extends a log filter so that directives for a module's old name also apply to its current name.
fn add_moved_modules(filter: &str) -> String {
    let split = |directive: &str| directive.find(['=', '[']).unwrap_or(directive.len());
    let mut directives: Vec<_> =
        filter.split(',').map(str::trim).map(|directive| directive.split_at(split(directive))).collect();
    // Sort the log filter directives from general to specific, because the last directive for a module takes
    // precedence.
    directives.sort_by_key(|(target, _)| target.len());
    let mut expanded = filter.to_owned();
    for (target, rest) in directives.into_iter().filter(|(target, _)| !target.is_empty()) {
        let moved = MOVED_MODULES.lines().filter_map(|line| line.split_once(' '));
        for (_, current) in
            moved.filter(|(released, current)| released.starts_with(target) && !current.starts_with(target))
        {
            expanded.push_str(&format!(",{current}{rest}"));
        }
    }
    expanded
}

/// Replaces old module names in a filter with their current names.
fn update_module_names(filter: &str) -> String {
    let is_identifier_char = |letter: char| letter.is_alphanumeric() || letter == '_';
    let present = |word: &str| {
        let renamed = RENAMED.iter().find_map(|(before, now)| {
            let rest = word.strip_prefix(*before)?;
            (!rest.starts_with(is_identifier_char)).then(|| format!("{now}{rest}"))
        });
        renamed.unwrap_or_else(|| word.to_owned())
    };
    filter.split_inclusive([',', '=', '[', ' ']).map(present).collect()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_filter_for_old_module_path_also_applies_to_new_path() {
        let expanded = add_moved_modules("baton_coordinator::leader::dispatcher=warn,baton_coordinator::leader=debug");
        assert!(expanded.contains(",baton_coordinator::triggers::scheduler=debug,"), "{expanded}");
        let mut dispatcher = expanded
            .split(',')
            .filter_map(|directive| directive.strip_prefix("baton_coordinator::dispatch::dispatcher="));
        assert_eq!(dispatcher.next_back(), Some("warn"), "{expanded}");
        assert_eq!(add_moved_modules("info,baton_agent=debug"), "info,baton_agent=debug");
    }

    #[test]
    fn log_filter_maps_old_module_names_to_new() {
        let before = "info,baton_agent::action=debug, baton_agent::host::services[task]=trace,baton_agent::hosts=off,baton_agent=warn";
        let now = "info,baton_agent_actions::action=debug, baton_agent_actions::host::services[task]=trace,baton_agent::hosts=off,baton_agent=warn";
        assert_eq!(update_module_names(before), now);
        assert_eq!(update_module_names(now), now);
        assert!(parse_filter("info,baton_agent::action=debug").is_ok());
    }
}
