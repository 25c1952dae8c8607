//! `policy.d`: one file of permissions for each group, next to the host's own policy file.
//!
//! These files only add entries. Whether discovery is allowed stays with the host's own file.

use std::{collections::BTreeMap, fs, io, path::Path};

use baton_platform::config::{ConfigError, ConfigSource};
use serde::de::IgnoredAny;

use super::{Policy, PolicyError};
use crate::system::file_permissions;

const OWN_KEYS: [&str; 2] = ["probes", "discovery"];

impl Policy {
    /// Reads a file that belongs into the directory.
    pub fn load_addition(path: &Path) -> Result<Self, PolicyError> {
        let source = ConfigSource::read(path)
            .map_err(|error| PolicyError::Unusable { path: path.to_owned(), reason: error.reason() })?;
        let unusable = |error: ConfigError| PolicyError::Unusable { path: path.to_owned(), reason: error.reason() };
        let keys: BTreeMap<String, IgnoredAny> = source.parse().map_err(unusable)?;
        if let Some(key) = OWN_KEYS.into_iter().find(|key| keys.contains_key(*key)) {
            return Err(unusable(
                source.invalid_value(&[key], format!("only the host's own policy file can set {key}")),
            ));
        }
        Self::from_source(path, &source)
    }

    /// Adds every `*.toml` in `directory`, if that exists. Editors and Ansible hide their temporary files with a dot.
    pub(super) fn add_directory(&mut self, directory: &Path) -> Result<(), PolicyError> {
        let listed = fs::read_dir(directory).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
        let mut files: Vec<std::path::PathBuf> = match listed {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            listed => listed.map_err(|source| PolicyError::Read { path: directory.to_owned(), source })?,
        };
        files.retain(|file| {
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            !name.starts_with('.') && file.extension().is_some_and(|extension| extension == "toml")
        });
        files.sort();
        for file in files {
            if let Some(warning) = file_permissions::find_insecure_path(&file) {
                return Err(PolicyError::Unusable { path: file, reason: warning.to_string() });
            }
            self.add(Self::load_addition(&file)?);
        }
        Ok(())
    }

    fn add(&mut self, other: Self) {
        macro_rules! append {
            ($($list:ident),*) => {
                // No `..`, so that a new list cannot be forgotten.
                let Self { file: _, probes: _, discovery: _, $($list),* } = other;
                $(self.$list.extend($list);)*
            };
        }
        append!(
            services,
            paths,
            directories,
            commands,
            programs,
            processes,
            databases,
            windows_auth_hosts,
            users,
            secrets,
            environment,
            cmdlets,
            dns_names,
            urls,
            start_conditions,
            postgres,
            virtual_ips,
            warnings
        );
    }
}
