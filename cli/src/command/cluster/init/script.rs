//! Renders the shell script that sets up one host of a new cluster.

use std::net::Ipv6Addr;

use baton_platform::{
    ca::{CA_CERTIFICATE_FILE, CERTIFICATE_FILE, IssuedCertificate, KEY_FILE},
    identity::IdentityName,
};

use super::NewCoordinator;

const TEMPLATE: &str = include_str!("setup.sh");
const IDENTITY: &str = "/etc/baton/identity";
/// The agent's identity directory on a coordinator's host, as `baton-agent join` would choose it.
const AGENT_IDENTITY: &str = "/etc/baton/agent-identity";
const POLICY: &str = "# Agent policy: everything is denied by default. The sample policy.toml explains every key.\n\
                      # Lets admins inspect this host with \"baton init\".\n\
                      discovery = true\n";

/// The files and services of one host.
#[derive(Default)]
pub struct HostSetupScript {
    /// Shell commands that pass each file to the function named by `$1`.
    files: String,
    services: Vec<&'static str>,
    bootstraps: bool,
    /// The coordinator's address, by which the script also recognizes its host.
    address: Option<String>,
}

impl HostSetupScript {
    /// Adds the coordinator `members[index]`. The first coordinator bootstraps the cluster.
    pub fn add_coordinator(&mut self, certificate: &IssuedCertificate, members: &[NewCoordinator], index: usize) {
        let own = &members[index].address;
        let interfaces = if own.host().parse::<Ipv6Addr>().is_ok() { "[::]" } else { "0.0.0.0" };
        let tables = (1..).zip(members).map(|(id, NewCoordinator { name, address })| {
            format!("\n[members.{id}]\nname = \"{name}\"\naddress = \"{address}\"\n")
        });
        let config = format!(
            "# Written by baton cluster init. The sample coordinator.toml explains every key.\n\
             id = {}\nlisten = \"{interfaces}:{}\"\nidentity = \"{IDENTITY}\"\n\
             data = \"/var/lib/baton-coordinator\"\n{}\n[secrets]\ndirectory = \"/etc/baton/notices\"\n",
            index + 1,
            own.port(),
            tables.collect::<String>()
        );
        self.add_identity(IDENTITY, certificate);
        self.add_file("/etc/baton/coordinator.toml", 0o644, &config);
        self.services.push("baton-coordinator");
        self.bootstraps = index == 0;
        self.address = Some(own.host().to_owned());
    }

    /// Adds the agent. On a host with a coordinator, call this after [`Self::add_coordinator`].
    pub fn add_agent(&mut self, certificate: &IssuedCertificate, coordinators: &[NewCoordinator]) {
        let identity = if self.services.is_empty() { IDENTITY } else { AGENT_IDENTITY };
        let config = format!(
            "# Written by baton cluster init. The sample agent.toml explains every key.\n\
             identity = \"{identity}\"\ncoordinators = {}\nstate = \"/var/lib/baton-agent\"\n\
             policy = \"/etc/baton/policy.toml\"\n\n[secrets]\ndirectory = \"/etc/baton/secrets\"\n",
            format_addresses(coordinators)
        );
        self.add_identity(identity, certificate);
        self.add_file("/etc/baton/policy.toml", 0o644, POLICY);
        self.add_file("/etc/baton/agent.toml", 0o644, &config);
        self.services.push("baton-agent");
    }

    pub fn render(&self, host: &IdentityName) -> String {
        let names: Vec<&str> = [host.as_str()].into_iter().chain(self.address.as_deref()).collect();
        TEMPLATE
            .replace("@names@", &names.join(" ").to_lowercase())
            .replace("@host@", host.as_str())
            .replace("@services@", &self.services.join(" "))
            .replace("@bootstrap@", &self.bootstraps.to_string())
            .replace("@files@\n", &self.files)
    }

    fn add_identity(&mut self, directory: &str, certificate: &IssuedCertificate) {
        self.add_file(&format!("{directory}/{CA_CERTIFICATE_FILE}"), 0o644, certificate.ca_pem());
        self.add_file(&format!("{directory}/{CERTIFICATE_FILE}"), 0o644, certificate.certificate_pem());
        if let Some(key) = certificate.key_pem() {
            self.add_file(&format!("{directory}/{KEY_FILE}"), 0o600, key);
        }
    }

    fn add_file(&mut self, path: &str, mode: u32, text: &str) {
        // No line of PEM or TOML can equal this delimiter. PEM written on Windows has CRLF line endings.
        let text = text.replace("\r\n", "\n");
        self.files += &format!("    \"$1\" {path} {mode:o} <<'END OF FILE'\n{}\nEND OF FILE\n", text.trim_end());
    }
}

/// Formats the coordinators' addresses as a TOML array.
pub fn format_addresses(coordinators: &[NewCoordinator]) -> String {
    let addresses: Vec<String> = coordinators.iter().map(|coordinator| coordinator.address.to_string()).collect();
    format!("{addresses:?}")
}
