//! `baton policy`: prints or writes the agent policies that group files need.

use std::path::PathBuf;

use baton_model::diagnostic::closest_name;
use clap::Args;
use serde_json::json;

use super::{CliSession, check, expand::write_new_files};
use crate::{exit::CliExitStatus, failure::CliError, policy::format_policies};

/// Maximum number of host names in an error message.
const HOSTS_SHOWN_MAX: usize = 20;

/// Print the least-privilege agent policy that a host needs
///
/// The policy covers the runbooks, probes, stop actions and samples of all the given groups. Permissions that depend on
/// an input or a run are listed as comments. Works offline, without a cluster, and installs nothing.
#[derive(Debug, Args)]
pub struct HostPolicyArgs {
    /// The files of all groups that the host belongs to
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// The host, as named in the group file
    #[arg(long, required_unless_present = "to")]
    host: Option<String>,
    /// Write HOST.toml to this directory, for every host unless --host is given. Existing files are never overwritten
    #[arg(long, value_name = "DIRECTORY")]
    to: Option<PathBuf>,
}

impl HostPolicyArgs {
    pub fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let files = check::load_valid_files(session, &self.files, "no policy was generated")?.files;
        let mut policies = format_policies(&files)?;
        let no_host = |message: String, remedy: String| {
            CliError::new(CliExitStatus::Usage, btn::NO_SUCH_POLICY_HOST, message, remedy)
        };
        if policies.is_empty() {
            return Err(no_host("none of the files is a group file.".to_owned(), "Specify a group file.".to_owned()));
        }
        if let Some(host) = &self.host {
            if !policies.contains_key(host) {
                let known = baton_encoding::join_truncated(policies.keys(), HOSTS_SHOWN_MAX);
                let remedy = match closest_name(host, policies.keys().map(String::as_str)) {
                    Some(name) => format!("Did you mean {name}?"),
                    None => "Specify one of them, or add the file of the host's group.".to_owned(),
                };
                return Err(no_host(format!("the group files have no host {host:?} (hosts: {known})."), remedy));
            }
            policies.retain(|name, _| name == host);
        }
        if let Some(directory) = &self.to {
            let names: Vec<String> = policies.keys().map(|host| format!("{host}.toml")).collect();
            let files = names.iter().map(String::as_str).zip(policies.values().map(String::as_str));
            write_new_files(session, directory, files)?;
        } else {
            for (host, policy) in &policies {
                session.print_result(&json!({ "host": host, "policy": policy }), || policy.clone())?;
            }
        }
        Ok(CliExitStatus::Done)
    }
}
