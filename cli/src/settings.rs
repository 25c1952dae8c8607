//! Resolves the coordinator addresses and the client identity from options, the environment and the config file, in
//! that order. Does not connect.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
    time::Duration,
};

use baton_platform::{address::HostPort, config, os};
use serde::Deserialize;

use crate::{
    exit::CliExitStatus,
    failure::CliError,
    values::{GlobalOptions, HostPortList},
};

/// The default `--timeout` for each coordinator request. For a dry run, it includes querying every host.
pub const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

/// The CLI config file: [`os::PERSONAL_CONFIGURATION`], or the file named by `BATON_CONFIG`.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct CliConfigFile {
    #[serde(default)]
    coordinators: Vec<HostPort>,
    /// The identity directory, relative to the config file.
    identity: Option<PathBuf>,
}

/// The settings needed to connect to the coordinators.
#[derive(Debug, Clone)]
pub struct CoordinatorConnectionSettings {
    /// The coordinator addresses. Never empty.
    pub coordinators: Vec<HostPort>,
    /// The directory that holds the client certificate and its key.
    pub identity: PathBuf,
    pub timeout: Duration,
}

impl CoordinatorConnectionSettings {
    /// Resolves the settings. Options override the environment, which overrides the config file.
    pub fn read(global: &GlobalOptions) -> Result<Self, CliError> {
        Self::resolve(global, &|name| std::env::var_os(name))
    }

    /// Resolves only the coordinator addresses, for commands that do not connect.
    pub fn coordinators(global: &GlobalOptions) -> Result<Vec<HostPort>, CliError> {
        let options = GlobalOptions { identity: Some(PathBuf::new()), ..global.clone() };
        Self::read(&options).map(|settings| settings.coordinators)
    }

    fn resolve(global: &GlobalOptions, environment: &dyn Fn(&str) -> Option<OsString>) -> Result<Self, CliError> {
        // Treat an empty variable as unset, because scripts clear variables that way.
        let variable = |name: &str| environment(name).filter(|value| !value.is_empty());
        let path = |name: &str| variable(name).map(PathBuf::from);
        let (file, directory) = match global.config.clone().or_else(|| path("BATON_CONFIG")) {
            Some(path) => (config::read(&path)?, directory_of(&path)),
            None => match default_path(&path) {
                Some(path) => (config::read(&path)?, directory_of(&path)),
                None => (CliConfigFile::default(), PathBuf::new()),
            },
        };
        let mut coordinators: Vec<HostPort> = global.coordinator.iter().flat_map(|list| list.0.clone()).collect();
        if let Some(value) = variable("BATON_COORDINATORS").filter(|_| coordinators.is_empty()) {
            coordinators = addresses(&value.to_string_lossy())?;
        }
        let coordinators = if coordinators.is_empty() { file.coordinators } else { coordinators };
        if coordinators.is_empty() {
            return Err(CliError::new(
                CliExitStatus::Usage,
                btn::NO_COORDINATOR_NAMED,
                "no coordinator is configured.",
                format!(
                    "Pass --coordinator HOST:PORT, set BATON_COORDINATORS, or add coordinators = [\"HOST:PORT\"] to {}.",
                    os::PERSONAL_CONFIGURATION
                ),
            ));
        }
        let identity = global.identity.clone().or_else(|| path("BATON_IDENTITY"));
        let identity = identity.or_else(|| file.identity.map(|path| directory.join(path)));
        let Some(identity) = identity else {
            return Err(CliError::new(
                CliExitStatus::Usage,
                btn::NO_IDENTITY_NAMED,
                "no identity is configured: the coordinators require a client certificate.",
                "Pass --identity DIR or set BATON_IDENTITY. Create an identity with \"baton ca operator \
                 NAME --role operator\".",
            ));
        };
        Ok(Self { coordinators, identity, timeout: global.timeout.unwrap_or(TIMEOUT_DEFAULT) })
    }
}

fn directory_of(path: &Path) -> PathBuf {
    path.parent().unwrap_or(Path::new("")).to_owned()
}

/// Parses the value of BATON_COORDINATORS.
fn addresses(value: &str) -> Result<Vec<HostPort>, CliError> {
    let list = value.parse::<HostPortList>().map_err(|error| {
        CliError::new(
            CliExitStatus::Usage,
            btn::INVALID_ARGUMENT,
            format!("cannot parse the environment variable BATON_COORDINATORS: {error}."),
            "Separate addresses with commas.",
        )
    })?;
    Ok(list.0)
}

/// Returns the default config file, if it exists. `variable` looks up a path in the environment.
fn default_path(variable: &dyn Fn(&str) -> Option<PathBuf>) -> Option<PathBuf> {
    default_paths(variable).into_iter().find(|path| path.exists())
}

/// Returns the possible locations of the default config file, in the order in which they are tried.
fn default_paths(variable: &dyn Fn(&str) -> Option<PathBuf>) -> Vec<PathBuf> {
    let base = variable("XDG_CONFIG_HOME").or_else(|| variable("HOME").map(|home| home.join(".config")));
    // Windows uses APPDATA, but some shells there also set HOME.
    base.into_iter().chain(variable("APPDATA")).map(|base| base.join("baton/config.toml")).collect()
}

/// Returns the config file that later commands with the same options and environment will read. It may not exist yet.
pub fn config_file_to_create(global: &GlobalOptions) -> Result<PathBuf, CliError> {
    let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let named = global.config.clone().or_else(|| variable("BATON_CONFIG"));
    named.or_else(|| default_path(&variable)).or_else(|| default_paths(&variable).into_iter().next()).ok_or_else(|| {
        let message = "cannot choose a location for the config file: HOME is not set.";
        CliError::new(CliExitStatus::Usage, btn::INVALID_ARGUMENT, message, "Pass --config FILE.")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_override_environment_and_empty_variables_are_ignored() {
        let read = |global: &GlobalOptions, variables: &[(&str, &str)]| {
            let value =
                |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| OsString::from(value));
            CoordinatorConnectionSettings::resolve(global, &value)
                .map(|settings| (settings.coordinators, settings.identity))
        };
        let addresses = |text: &str| text.parse::<HostPortList>().unwrap().0;
        let set = [("BATON_COORDINATORS", "a:1, b:2"), ("BATON_IDENTITY", "me"), ("BATON_CONFIG", "")];
        assert_eq!(read(&GlobalOptions::default(), &set).unwrap(), (addresses("a:1,b:2"), "me".into()));
        let typed = GlobalOptions {
            coordinator: vec![HostPortList(addresses("c:3"))],
            identity: Some("you".into()),
            ..GlobalOptions::default()
        };
        assert_eq!(read(&typed, &set).unwrap(), (addresses("c:3"), "you".into()));
        let refusal = |variables: &[(&str, &str)]| read(&GlobalOptions::default(), variables).unwrap_err().fault.code;
        assert_eq!(refusal(&[("BATON_COORDINATORS", ""), ("BATON_IDENTITY", "me")]), btn::NO_COORDINATOR_NAMED);
        assert_eq!(refusal(&[("BATON_COORDINATORS", "a:1"), ("BATON_IDENTITY", "")]), btn::NO_IDENTITY_NAMED);
        assert_eq!(refusal(&[("BATON_COORDINATORS", "a")]), btn::INVALID_ARGUMENT);
    }

    #[test]
    fn default_config_file_is_found_on_each_platform() {
        let (home, data) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let found = || {
            default_path(&|name| match name {
                "HOME" => Some(home.path().to_owned()),
                "APPDATA" => Some(data.path().to_owned()),
                _ => None,
            })
        };
        assert_eq!(found(), None);
        for base in [data.path().to_owned(), home.path().join(".config")] {
            let file = base.join("baton/config.toml");
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(&file, "").unwrap();
            assert_eq!(found(), Some(file));
        }
    }

    #[test]
    fn config_file_rejects_unknown_keys_in_every_table() {
        let sample = "coordinators = [\"127.0.0.1:7400\"]\nidentity = \"me\"\n";
        assert_eq!(
            baton_test_kit::config::tables_accepting_unknown_keys::<CliConfigFile>(sample),
            Vec::<String>::new()
        );
    }
}
