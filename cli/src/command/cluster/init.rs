//! `baton cluster init`: creates the CA, the identities and the configuration of a new installation.

use std::{
    collections::BTreeMap,
    io::{self, Write as _},
    path::{Path, PathBuf},
    str::FromStr,
};

use baton_platform::{
    address::HostPort,
    ca::{CA_CERTIFICATE_FILE, CA_KEY_FILE, CA_VALIDITY_DEFAULT, CaOptions, CertificateAuthority, CertificateOptions},
    clock::SystemClock,
    identity::{IdentityName, OperatorRole},
    private_files,
};
use clap::Args;
use serde_json::json;

use self::script::HostSetupScript;
use crate::{command::CliSession, exit::CliExitStatus, failure::CliError, output::text, settings};

mod script;

const CA_NAME: &str = "baton";
const PORT_DEFAULT: u16 = 7400;
/// The name of the operator's identity directory, which is next to the config file.
const IDENTITY_DIRECTORY: &str = "identity";

/// Create the certificates and configuration of a new cluster
///
/// Writes the CA to ca/, your admin identity and config file to ~/.config/baton/ (or next to --config), and one script
/// per host to setup/HOST.sh. Run each script as root on its host, where the packages must be installed: it writes the
/// host's keys and configuration, and starts the services with systemd. Works offline, and overwrites no file.
#[derive(Debug, Args)]
pub struct ClusterInitArgs {
    /// The coordinators' hosts, usually three, each as NAME or NAME=ADDRESS[:PORT]. The address defaults to the name,
    /// and the port to 7400
    #[arg(required = true, value_name = "COORDINATOR")]
    coordinators: Vec<NewCoordinator>,
    /// The hosts that run an agent, separated by commas. A host can run both a coordinator and an agent
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    agents: Vec<IdentityName>,
    /// Your name in the audit trail
    #[arg(long, value_name = "NAME", default_value = "admin")]
    operator: IdentityName,
    /// The directory in which to create ca/ and setup/
    #[arg(long, value_name = "DIRECTORY", default_value = ".")]
    to: PathBuf,
}

/// A coordinator of the new cluster. It is named after its host.
#[derive(Debug, Clone)]
struct NewCoordinator {
    name: IdentityName,
    address: HostPort,
}

impl FromStr for NewCoordinator {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (name, address) = text.split_once('=').unwrap_or((text, text));
        let name = name.parse().map_err(|error| format!("{error}. Write NAME or NAME=ADDRESS[:PORT]"))?;
        let has_port = address.contains(':') && !address.ends_with(']');
        let address = if has_port { address.to_owned() } else { format!("{address}:{PORT_DEFAULT}") };
        let address = address.parse::<HostPort>().map_err(|error| error.to_string())?;
        match address.warning() {
            Some(warning) => Err(warning.to_owned()),
            None => Ok(Self { name, address }),
        }
    }
}

impl ClusterInitArgs {
    pub fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        self.check_arguments()?;
        let to = self.to.strip_prefix(".").unwrap_or(&self.to);
        let (ca_directory, setup) = (to.join("ca"), to.join("setup"));
        let config = settings::config_file_to_create(&session.global)?;
        let identity = config.with_file_name(IDENTITY_DIRECTORY);
        let ca_files = [CA_KEY_FILE, CA_CERTIFICATE_FILE].map(|file| ca_directory.join(file));
        refuse_existing(ca_files.iter().chain([&setup]), "Pass --to with an empty directory.")?;
        refuse_existing([&config, &identity], "For a second cluster, pass --config with a file in a new directory.")?;

        let clock = SystemClock::new();
        let name = CA_NAME.parse().expect("the default CA name is valid");
        let ca =
            CertificateAuthority::create(&ca_directory, &CaOptions { name, validity: CA_VALIDITY_DEFAULT }, &clock)?;
        let mut scripts = BTreeMap::new();
        for (host, script) in self.build_scripts(&ca)? {
            let path = setup.join(format!("{host}.sh"));
            write_private_file(&path, &script.render(host))?;
            scripts.insert(host.to_string(), path.display().to_string());
        }
        ca.issue_operator(&self.operator, OperatorRole::Admin, &CertificateOptions::default(), &clock)?
            .write(&identity)?;
        let addresses = script::format_addresses(&self.coordinators);
        write_private_file(&config, &format!("coordinators = {addresses}\nidentity = {IDENTITY_DIRECTORY:?}\n"))?;

        let [ca_key, ca_directory, setup, config] =
            [&ca_files[0], &ca_directory, &setup, &config].map(|path| path.display().to_string());
        session.print_result(&json!({ "ca": ca_directory, "config": config, "scripts": scripts }), || {
            let count = text::count(scripts.len(), "script");
            text::printable(&format!("Wrote the CA to {ca_directory}, {count} to {setup}, and {config}.\n"))
        })?;
        let commands: Vec<String> =
            scripts.iter().map(|(host, path)| format!("       ssh root@{host} sh < {path}")).collect();
        session.print_message(format!(
            "Next steps:\n  1. Run each script as root on its host:\n{}\n  2. Check the result: baton hosts\n  \
             3. Delete {setup}, which contains the hosts' private keys.\n  \
             4. Back up {ca_key}, and keep it off the coordinators' hosts.",
            commands.join("\n")
        ))?;
        Ok(CliExitStatus::Done)
    }

    fn check_arguments(&self) -> Result<(), CliError> {
        let names = self.coordinators.iter().map(|coordinator| format!("coordinator {}", coordinator.name));
        let addresses =
            self.coordinators.iter().map(|coordinator| format!("address {}", coordinator.address).to_lowercase());
        let agents = self.agents.iter().map(|agent| format!("agent {agent}"));
        let all: Vec<String> = names.chain(addresses).chain(agents).collect();
        if let Some(duplicate) = crate::command::init::first_duplicate(all.iter()) {
            let message = format!("{duplicate} is given twice.");
            return Err(CliError::new(
                CliExitStatus::Usage,
                btn::INVALID_ARGUMENT,
                message,
                "Correct or remove one of them.",
            ));
        }
        let count = self.coordinators.len();
        if count.is_multiple_of(2) {
            let message = format!("{count} coordinators tolerate no more failures than {}.", count - 1);
            let remedy = "List an odd number of coordinators, usually three.";
            return Err(CliError::new(CliExitStatus::Usage, btn::INVALID_ARGUMENT, message, remedy));
        }
        Ok(())
    }

    /// Issues the certificates of all coordinators and agents, and returns the script of each host.
    fn build_scripts(&self, ca: &CertificateAuthority) -> Result<BTreeMap<&IdentityName, HostSetupScript>, CliError> {
        let (options, clock) = (CertificateOptions::default(), SystemClock::new());
        let mut scripts: BTreeMap<_, HostSetupScript> = BTreeMap::new();
        for (index, NewCoordinator { name, address }) in self.coordinators.iter().enumerate() {
            let certificate = ca.issue_coordinator(name, &[address.host().to_owned()], &options, &clock)?;
            scripts.entry(name).or_default().add_coordinator(&certificate, &self.coordinators, index);
        }
        for host in &self.agents {
            let certificate = ca.issue_agent(host, &options, &clock)?;
            scripts.entry(host).or_default().add_agent(&certificate, &self.coordinators);
        }
        Ok(scripts)
    }
}

fn refuse_existing<'a>(paths: impl IntoIterator<Item = &'a PathBuf>, remedy: &str) -> Result<(), CliError> {
    match paths.into_iter().find(|path| path.symlink_metadata().is_ok()) {
        None => Ok(()),
        Some(path) => {
            let message = format!("{} already exists, so nothing was written.", path.display());
            Err(CliError::new(CliExitStatus::Usage, btn::LOCAL_FILE_UNUSABLE, message, remedy))
        }
    }
}

/// Creates a file, and its directory, that only the owner can read.
fn write_private_file(path: &Path, text: &str) -> Result<(), CliError> {
    let write = || -> io::Result<()> {
        path.parent().map_or(Ok(()), private_files::create_dir_all)?;
        private_files::options().write(true).create_new(true).open(path)?.write_all(text.as_bytes())
    };
    write().map_err(|error| {
        let message = format!("cannot write {}: {error}.", path.display());
        let remedy = "Remove the files that this command has created, and use a directory that you can write to.";
        CliError::new(CliExitStatus::Usage, btn::LOCAL_FILE_UNUSABLE, message, remedy)
    })
}
