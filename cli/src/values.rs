//! Global options, and value parsers shared by several commands.

use std::{path::PathBuf, str::FromStr, time::Duration};

use baton_model::{
    ids::{RunId, SiteMoveId},
    time::TimeSpan,
};
use baton_platform::address::{AddressError, HostPort};
use clap::{Args, ValueEnum};

// Environment variables are read in settings.rs instead of by clap. That way an empty variable can count as unset, and
// clap's usage errors mention only arguments that the user typed.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Global options")]
pub struct GlobalOptions {
    /// A coordinator's HOST:PORT; can be repeated or comma-separated [env: BATON_COORDINATORS]
    #[arg(long, global = true, value_name = "ADDR")]
    pub coordinator: Vec<HostPortList>,
    /// The directory with your ca.pem, cert.pem and key.pem [env: BATON_IDENTITY]
    #[arg(long, global = true, value_name = "DIR")]
    pub identity: Option<PathBuf>,
    /// The CLI's config file [default: ~/.config/baton/config.toml] [env: BATON_CONFIG]
    #[arg(long, global = true, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// The output format, which also applies to errors
    #[arg(short, long, global = true, value_enum, default_value_t)]
    pub output: OutputFormat,
    /// Disable colors; same as setting NO_COLOR
    #[arg(long, global = true)]
    pub no_color: bool,
    /// The request timeout, such as 500ms, 30s or 5m [default: 30s]
    #[arg(long, global = true, value_name = "TIME", value_parser = parse_duration)]
    pub timeout: Option<Duration>,
}

/// The format of data on stdout.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    #[default]
    Table,
    Json,
}

/// A comma-separated list of addresses, such as `a:1,b:2`.
#[derive(Debug, Clone)]
pub struct HostPortList(pub Vec<HostPort>);

impl FromStr for HostPortList {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
        Ok(Self(parts.map(str::parse).collect::<Result<_, _>>()?))
    }
}

/// A `name=value` argument, used for inputs and overrides.
#[derive(Debug, Clone)]
pub struct KeyValueArg {
    pub name: String,
    pub value: String,
}

impl FromStr for KeyValueArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once('=') {
            Some((name, value)) if !name.trim().is_empty() => {
                Ok(Self { name: name.trim().to_owned(), value: value.to_owned() })
            }
            _ => Err("expected name=value".to_owned()),
        }
    }
}

/// The ID of a run, such as `pom-17`, or of a site move, such as `site/east-3`.
#[derive(Debug, Clone)]
pub enum RunOrSiteMove {
    Run(RunId),
    SiteMove(SiteMoveId),
}

impl FromStr for RunOrSiteMove {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.starts_with(SiteMoveId::PREFIX) {
            true => SiteMoveId::from_str(text).map(Self::SiteMove).map_err(|error| error.to_string()),
            false => RunId::from_str(text).map(Self::Run).map_err(|error| error.to_string()),
        }
    }
}

impl std::fmt::Display for RunOrSiteMove {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Run(id) => id.fmt(f),
            Self::SiteMove(id) => id.fmt(f),
        }
    }
}

/// Parses a required reason. Rejects blank text, such as an empty script variable, so that the audit trail stays
/// meaningful.
pub(crate) fn parse_reason(text: &str) -> Result<String, String> {
    if text.trim().is_empty() { Err("the reason must not be empty".to_owned()) } else { Ok(text.to_owned()) }
}

/// Parses a non-zero duration such as `30s` or `5m`.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    let span: TimeSpan = text.parse().map_err(|error: baton_model::time::InvalidDuration| error.to_string())?;
    if span.as_millis() == 0 { Err("the duration must be greater than zero".to_owned()) } else { Ok(span.to_std()) }
}
