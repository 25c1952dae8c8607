//! `baton init`: writes a first group file, and the hosts' policies, from what the agents find on the hosts.

use std::{collections::BTreeMap, net::IpAddr, path::PathBuf, str::FromStr};

use baton_model::{
    diagnostic::{ConfigDiagnostic, closest_name},
    discovery::DiscoveryResponse,
    ids::{GroupName, HostName},
    lint::check_files,
    yaml,
};
use baton_planner::expand::{ExpansionFileSources, NEWEST_LEVEL, expand_group};
use clap::Args;
use serde_json::Value;

use super::{CliSession, expand::write_new_files, product};
use crate::{exit::CliExitStatus, failure::CliError, policy::format_policies, products::BUILT_IN};

mod availability_group;
mod draft;
mod log_shipping;
mod login;
mod mysql;
mod postgresql;
mod replication;
mod slony;
mod sql_server;

use draft::{DraftHost, DraftSetting, GroupDraft};
use login::ProductLogin;
use replication::ReplicationDiscovery;

/// Inspect hosts, and write a group file and their policies
///
/// The agents discover the primary and the database's settings, for PostgreSQL, SQL Server, Slony-I, MariaDB and MySQL. The
/// file lists the other required settings for you to fill in. Applies nothing and overwrites no file. Requires the
/// admin role, and "discovery = true" in each host's policy.
///
/// Except for PostgreSQL, the agents log in with the product's secret, which the policy must allow. If a login fails,
/// a warning lists the policy entries that it needs.
#[derive(Debug, Args)]
pub struct InitGroupArgs {
    /// The product, such as postgresql. Without a version, the latest
    product: String,
    /// The database hosts, as "baton hosts" lists them
    ///
    /// Write HOST=ADDRESS if the server has another address than its agent, or needs the name in its certificate.
    #[arg(required = true, value_name = "HOST")]
    hosts: Vec<HostArgument>,
    /// The name of the group and of its file [default: the product's name]
    #[arg(long)]
    group: Option<GroupName>,
    /// The host that is primary now. Needed only if the findings are inconclusive
    #[arg(long, value_name = "HOST")]
    primary: Option<HostName>,
    /// Set one of the product's settings. Can be repeated
    ///
    /// If a host runs several PostgreSQL servers, version, cluster and port select one of them.
    #[arg(long, value_name = "NAME=VALUE")]
    set: Vec<String>,
    /// Set tls, ca_file, port or user of the database connection, for discovery and in the file. Can be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    connection: Vec<String>,
    /// The directory to write to
    #[arg(long, value_name = "DIRECTORY", default_value = ".")]
    to: PathBuf,
}

/// `HOST` or `HOST=ADDRESS`.
#[derive(Debug, Clone)]
struct HostArgument {
    name: HostName,
    address: Option<String>,
}

impl FromStr for HostArgument {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, address) = text.split_once('=').map_or((text, None), |(name, address)| (name, Some(address)));
        let is_dns_name = |name: &str| {
            name.starts_with(|c: char| c.is_ascii_alphanumeric())
                && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
        };
        if let Some(address) = address.filter(|address| !is_dns_name(address) && address.parse::<IpAddr>().is_err()) {
            return Err(format!("{address:?} is not a DNS name or an IP address. Write it without a port"));
        }
        Ok(Self { name: HostName::new(name).map_err(|error| error.to_string())?, address: address.map(str::to_owned) })
    }
}

impl InitGroupArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let built_in = product::find(&self.product)?;
        let product = product::describe(built_in)?;
        let product_name = built_in.id.split('@').next().unwrap_or_default();
        let login = ProductLogin::find(product_name);
        self.check_arguments(built_in.id, &product, login.is_some())?;
        let overrides = ProductLogin::parse_overrides(login, &self.connection)?;
        let settings = self.set.iter().map(|text| parse_setting(text, &product)).collect::<Result<Vec<_>, _>>()?;
        if let Some(name) = first_duplicate(settings.iter().map(|setting| &setting.name)) {
            return Err(argument_error(format!("--set {name} is given twice."), "Remove one of them."));
        }

        let mut client = session.client()?;
        let mut responses = Vec::new();
        for HostArgument { name: host, .. } in &self.hosts {
            responses.push((host.clone(), client.get::<DiscoveryResponse>("discovery", host.as_str()).await?));
        }
        let hosts = self.hosts.iter().zip(&responses);
        let mut draft = GroupDraft {
            group: self.group.as_ref().map_or(product_name, GroupName::as_str).to_owned(),
            primary: self.primary.clone(),
            hosts: hosts
                .map(|(host, (_, response))| DraftHost::new(&host.name, host.address.as_deref(), response))
                .collect(),
            settings,
            ..GroupDraft::default()
        };
        let (draft, warnings) = match (product_name, login) {
            (postgresql::PRODUCT, _) => {
                postgresql::format_findings(&responses).try_for_each(|line| session.print_message(line))?;
                postgresql::complete_draft(draft, &responses, &product)?
            }
            (_, Some(login)) => {
                let (client, overrides, product, responses) = (&mut client, &overrides, &product, &responses[..]);
                let mut discovery = ReplicationDiscovery { client, login, overrides, product, responses };
                let findings = discovery.complete_draft(&mut draft).await?;
                findings.descriptions.iter().try_for_each(|line| session.print_message(line))?;
                (draft, [findings.problems, findings.warnings].concat())
            }
            (_, None) => (draft, responses.iter().filter_map(format_host_error).collect()),
        };
        warnings.iter().try_for_each(|warning| session.print_message(format!("warning: {warning}")))?;

        let (name, file) = (format!("{}.yaml", draft.group), draft.render(&product));
        let policies = if file.blanks == 0 { compute_policies(&name, &file.text)? } else { BTreeMap::new() };
        let mut files = vec![(name.clone(), file.text)];
        files.extend(policies.into_iter().map(|(host, text)| (format!("policy/{host}.toml"), text)));
        write_new_files(session, &self.to, files.iter().map(|(name, text)| (name.as_str(), text.as_str())))?;
        session.print_message(self.format_next_steps(&draft.group, file.blanks, &product))?;
        Ok(CliExitStatus::Done)
    }

    fn check_arguments(&self, id: &str, product: &Value, has_discovery: bool) -> Result<(), CliError> {
        if BUILT_IN.iter().any(|product| product.id == id && product.is_add_on()) {
            let remedy = format!("Run \"baton init\" for the main product, then add {id} to \"use\" in its file.");
            return Err(argument_error(format!("{id} is an add-on, and cannot be a group by itself."), remedy));
        }
        if let Some(host) = first_duplicate(self.hosts.iter().map(|host| &host.name)) {
            return Err(argument_error(format!("host {host} is given twice."), "Remove one of them."));
        }
        if self.hosts.len() < 2 {
            let message = format!("a group needs at least two hosts, but only {} is given.", self.hosts[0].name);
            return Err(argument_error(message, "List the primary and all standbys."));
        }
        match &self.primary {
            Some(primary) if self.hosts.iter().all(|host| host.name != *primary) => {
                Err(argument_error(format!("--primary {primary} is not one of the hosts."), "Check the spelling."))
            }
            Some(_) if !has_discovery && draft::single_role(product).is_none() => Err(argument_error(
                format!("--primary does not apply to {id}, whose hosts have different roles."),
                "Remove it, and fill in \"primary\" in the group file.",
            )),
            _ => Ok(()),
        }
    }

    fn format_next_steps(&self, group: &str, blanks: usize, product: &Value) -> String {
        let path = |name: &str| {
            let path = self.to.join(name);
            path.strip_prefix(".").unwrap_or(&path).display().to_string()
        };
        let (file, policy) = (path(&format!("{group}.yaml")), path("policy/HOST.toml"));
        let mut steps = match blanks {
            0 => vec![format!("Review {file} and {policy}.")],
            _ => vec![
                format!("Fill in the empty values in {file}, and run: baton check {file}"),
                format!("For each host, run: baton policy {file} --host HOST"),
            ],
        };
        let source = if blanks == 0 { policy.as_str() } else { "that output" };
        steps.push(format!(
            "On each host, install {source} as /etc/baton/policy.toml, and run: systemctl reload baton-agent"
        ));
        let secrets: Vec<&str> = product["secrets"].as_array().into_iter().flatten().flat_map(Value::as_str).collect();
        if !secrets.is_empty() {
            steps.push(format!("Store these secrets in /etc/baton/secrets on the hosts: {}", secrets.join(", ")));
        }
        steps.push(format!("baton apply {file} --reason initial"));
        steps.push(format!("baton status {group}"));
        let lines: Vec<String> = (1..).zip(steps).map(|(number, step)| format!("  {number}. {step}")).collect();
        let note = product["note"].as_str().unwrap_or_default();
        format!("{note}Nothing was applied. Next steps:\n{}", lines.join("\n"))
    }
}

/// Parses the value of `--set`. The value is text for a setting of type string, and YAML for any other.
fn parse_setting(text: &str, product: &Value) -> Result<DraftSetting, CliError> {
    let Some((name, written)) = text.split_once('=').filter(|(_, written)| !written.is_empty()) else {
        return Err(argument_error(format!("--set {text:?} has no value."), "Write --set NAME=VALUE."));
    };
    let declared = || {
        let all = draft::declared_settings(product);
        all.filter(|(name, declaration)| declaration["on"].is_null() && !name.contains('.'))
    };
    let Some((_, declaration)) = declared().find(|(known, _)| *known == name) else {
        let id = product["product"].as_str().unwrap_or_default();
        let remedy = match closest_name(name, declared().map(|(known, _)| known)) {
            Some(known) => format!("Did you mean {known}?"),
            None => format!("Run \"baton product show {id}\". Write fields and settings of hosts in the group file."),
        };
        return Err(argument_error(format!("--set {name}: {id} has no such setting for the whole group."), remedy));
    };
    let kind = declaration["type"].as_str().unwrap_or_default();
    let value = match kind {
        "string" => Some(Value::from(written)),
        _ => yaml::parse("--set", written).ok().map(|node| node.to_json()),
    };
    let has_type = |value: &Value| match kind {
        "integer" => value.is_i64(),
        "boolean" => value.is_boolean(),
        "list" => value.is_array(),
        "mapping" => value.is_object(),
        "choice" => declaration["choices"].as_array().is_some_and(|choices| choices.contains(value)),
        _ => !value.is_null(),
    };
    let value = value.filter(has_type).ok_or_else(|| {
        let message = format!("--set {name}: {written:?} is not a valid value of type {kind}.");
        match &declaration["choices"] {
            Value::Null => argument_error(message, "Write the value as in a group file."),
            choices => argument_error(message, format!("Use one of {choices}.")),
        }
    })?;
    Ok(DraftSetting { name: name.to_owned(), value, discovered_on: Vec::new() })
}

/// Validates a complete group file, and returns the policy of each host.
fn compute_policies(name: &str, text: &str) -> Result<BTreeMap<String, String>, CliError> {
    let invalid = |errors: Vec<ConfigDiagnostic>| {
        let errors: Vec<String> = errors.iter().map(|error| error.message.clone()).collect();
        let message = format!("the group file would be invalid, so nothing was written: {}.", errors.join("; "));
        CliError::new(CliExitStatus::Usage, btn::INVALID_FILES, message, "Correct the setting with --set NAME=VALUE.")
    };
    let read_file = |path: &str| Err(format!("{path} is not part of a built-in product"));
    let expanded = expand_group(
        name,
        text,
        ExpansionFileSources { read_file: &read_file, built_in: BUILT_IN, level: NEWEST_LEVEL, stored: &[] },
    );
    let files = expanded.map_err(invalid)?.map_or_else(|| vec![(name.to_owned(), text.to_owned())], |all| all.files);
    let errors = check_files(&files);
    if errors.is_empty() { format_policies(&files) } else { Err(invalid(errors)) }
}

fn format_host_error((host, response): &(HostName, DiscoveryResponse)) -> Option<String> {
    match response {
        DiscoveryResponse::Found(_) => None,
        DiscoveryResponse::Error(fault) => Some(format!("cannot inspect {host}: {fault}")),
    }
}

pub(super) fn first_duplicate<T: Ord + Copy>(mut items: impl Iterator<Item = T>) -> Option<T> {
    let mut seen = std::collections::BTreeSet::new();
    items.find(|item| !seen.insert(*item))
}

fn argument_error(message: String, remedy: impl Into<String>) -> CliError {
    CliError::new(CliExitStatus::Usage, btn::INVALID_ARGUMENT, message, remedy)
}
