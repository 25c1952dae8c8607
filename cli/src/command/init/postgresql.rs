//! Derives the primary, the addresses and the settings of a PostgreSQL group from what the agents found.
//!
//! The primary is never guessed: after `baton apply`, the agents stop every other server that accepts writes.

use baton_model::{
    discovery::{DiscoveredPgServer, DiscoveryResponse},
    ids::HostName,
};
use serde_json::{Value, json};

use super::{
    draft::{DraftSetting, GroupDraft, default_of, format_value},
    format_host_error,
};
use crate::{exit::CliExitStatus, failure::CliError};

pub const PRODUCT: &str = "postgresql";

type HostResponse = (HostName, DiscoveryResponse);
/// A host, and the server on it that belongs to the group.
type SelectedServer<'a> = (&'a HostName, &'a DiscoveredPgServer);

/// One line for each server that was found.
pub fn format_findings(responses: &[HostResponse]) -> impl Iterator<Item = String> {
    responses.iter().flat_map(|(host, response)| {
        servers_of(response).iter().map(move |server| {
            let role = match server.standby.as_ref().map(|standby| &standby.upstream) {
                None => "primary".to_owned(),
                Some(Some(upstream)) => format!("standby of {upstream}"),
                Some(None) => "standby, not streaming".to_owned(),
            };
            format!("{host}: PostgreSQL {} on port {}, {role}", format_server_name(server), server.port)
        })
    })
}

/// Returns the completed draft, and warnings about the findings that `--primary` overrides.
pub fn complete_draft(
    mut draft: GroupDraft,
    responses: &[HostResponse],
    product: &Value,
) -> Result<(GroupDraft, Vec<String>), CliError> {
    let mut servers = Vec::new();
    for (host, response) in responses {
        servers.extend(select_server(host, servers_of(response), &draft)?.map(|server| (host, server)));
    }
    let primaries: Vec<&HostName> =
        servers.iter().filter(|(_, server)| server.standby.is_none()).map(|(host, _)| *host).collect();
    let mut problems: Vec<String> = responses.iter().flat_map(find_host_problems).collect();
    problems.extend(find_replication_problems(&servers, &primaries));
    draft.primary = Some(choose_primary(draft.primary.as_ref(), &servers, &primaries, &problems)?);

    let verifies_host_name =
        servers.iter().any(|(_, server)| server.standby.as_ref().is_some_and(|standby| standby.verifies_host_name));
    let installations = distinct_values(&servers, installation);
    let needs_local_server = installations.len() > 1 && draft.setting("server").is_none();
    for host in &mut draft.hosts {
        let server = servers.iter().find(|(name, _)| **name == host.name).map(|(_, server)| *server);
        match server.and_then(|server| server.replication_address) {
            _ if host.is_address_given => {}
            _ if verifies_host_name => {
                host.address = Err("a name in this server's certificate, because the standbys use sslmode=verify-full");
            }
            Some(address) => host.address = Ok(address.to_string()),
            None => {}
        }
        let local_server = server.and_then(installation).filter(|_| needs_local_server);
        host.settings.extend(local_server.map(|value| ("local_server", value)));
    }
    let discovered = discover_settings(&draft, &servers, product)?;
    draft.settings.extend(discovered);
    Ok((draft, problems))
}

fn servers_of(response: &DiscoveryResponse) -> &[DiscoveredPgServer] {
    match response {
        DiscoveryResponse::Found(found) => &found.postgresql,
        DiscoveryResponse::Error(_) => &[],
    }
}

/// Returns the only server of a host that matches the `version`, `cluster` and `port` given with `--set`. Returns
/// `None` if no server runs on the host.
fn select_server<'a>(
    host: &HostName,
    servers: &'a [DiscoveredPgServer],
    draft: &GroupDraft,
) -> Result<Option<&'a DiscoveredPgServer>, CliError> {
    let is_selected = |server: &&DiscoveredPgServer| {
        let own =
            [("version", json!(server.version)), ("cluster", json!(server.cluster)), ("port", json!(server.port))];
        own.iter().all(|(name, value)| draft.setting(name).is_none_or(|wanted| wanted == value))
    };
    let problem = match servers.iter().filter(is_selected).collect::<Vec<_>>()[..] {
        [server] => return Ok(Some(server)),
        [] if servers.is_empty() => return Ok(None),
        [] => format!("no PostgreSQL server on {host} matches --set"),
        _ => format!("{host} runs several PostgreSQL servers"),
    };
    let found = servers.iter().map(|server| format!("{} on port {}", format_server_name(server), server.port));
    Err(CliError::new(
        CliExitStatus::Refused,
        btn::SERVER_NOT_SELECTED,
        format!("{problem} (found: {}). Nothing was written.", found.collect::<Vec<_>>().join(", ")),
        "Select one with --set cluster=NAME, --set version=NUMBER or --set port=NUMBER.",
    ))
}

fn find_host_problems(response: &HostResponse) -> Vec<String> {
    let (host, DiscoveryResponse::Found(found)) = response else {
        return format_host_error(response).into_iter().collect();
    };
    let errors = found.postgresql_errors.iter().map(|fault| format!("cannot inspect a server on {host}: {fault}"));
    let managers = found.failover_managers.iter().map(|program| {
        format!("{program} is running on {host}, and may promote a server. Stop it before you apply the group.")
    });
    let has_none = found.postgresql.is_empty() && found.postgresql_errors.is_empty();
    errors.chain(managers).chain(has_none.then(|| format!("no PostgreSQL server is running on {host}."))).collect()
}

fn find_replication_problems(servers: &[SelectedServer<'_>], primaries: &[&HostName]) -> Vec<String> {
    let mut problems = Vec::new();
    if primaries.is_empty() && !servers.is_empty() {
        problems.push("none of the inspected servers is a primary.".to_owned());
    }
    if primaries.len() > 1 {
        let hosts: Vec<&str> = primaries.iter().map(|host| host.as_str()).collect();
        problems.push(format!(
            "several servers accept writes: {}. Once the group is applied, the agents stop all but its primary.",
            hosts.join(", ")
        ));
    }
    let systems = distinct_values(servers, |server| Some(json!(server.system)));
    if systems.len() > 1 {
        let systems = format_distinct_values(&systems);
        problems.push(format!("the servers are not replicas of each other. Their system identifiers are {systems}."));
    }
    for (host, server) in servers {
        let is_upstream = |(_, other): &SelectedServer<'_>| {
            server.replication_address.is_some_and(|address| other.downstream.contains(&address))
        };
        problems.extend(match server.standby.as_ref().map(|standby| &standby.upstream) {
            Some(None) => Some(format!("the standby on {host} is not streaming.")),
            Some(Some(upstream)) if !servers.iter().any(is_upstream) => Some(format!(
                "the standby on {host} streams from {upstream}, but no inspected server lists it in \
                 pg_stat_replication."
            )),
            _ => None,
        });
    }
    problems
}

fn choose_primary(
    given: Option<&HostName>,
    servers: &[SelectedServer<'_>],
    primaries: &[&HostName],
    problems: &[String],
) -> Result<HostName, CliError> {
    let refuse = |message: String, remedy: &str| {
        Err(CliError::new(CliExitStatus::Refused, btn::PRIMARY_UNCERTAIN, message, remedy))
    };
    let is_standby = |host: &HostName| servers.iter().any(|(name, server)| *name == host && server.standby.is_some());
    match (given, primaries) {
        (Some(given), [primary, ..]) if is_standby(given) => refuse(
            format!("--primary {given} is a standby, and the server on {primary} accepts writes. Nothing was written."),
            "Name the host that is primary now. You can switch over after you have applied the group.",
        ),
        (Some(given), _) => Ok(given.clone()),
        (None, [primary]) if problems.is_empty() => Ok((*primary).clone()),
        (None, _) => refuse(
            format!("cannot determine the primary, so nothing was written:\n  - {}\n", problems.join("\n  - ")),
            "Fix this and run the command again, or name the primary with --primary HOST.",
        ),
    }
}

/// Returns the settings that are not given with `--set` and that differ from the product's defaults.
fn discover_settings(
    draft: &GroupDraft,
    servers: &[SelectedServer<'_>],
    product: &Value,
) -> Result<Vec<DraftSetting>, CliError> {
    let is_unset = |name: &str| draft.setting(name).is_none();
    for (host, server) in servers {
        if is_unset("server") && installation(server).is_none() {
            let problem = format!("the server on {host} was not started by a systemd service");
            return Err(setting_error("server", &problem, "server=\"{ data: DIRECTORY, service: NAME }\""));
        }
        if is_unset("process_match") && process_match(server).is_none() {
            let problem = format!("the arguments of the postmaster on {host} do not contain its data directory");
            return Err(setting_error("process_match", &problem, "process_match=TEXT"));
        }
    }
    let all = |value_of: fn(&DiscoveredPgServer) -> Option<Value>| distinct_values(servers, value_of);
    let mut candidates = vec![
        ("version", all(|server| Some(json!(server.version)))),
        ("port", all(|server| Some(json!(server.port)))),
        ("replicator", all(|server| Some(json!(server.standby.as_ref()?.user.as_ref()?)))),
        ("program", all(|server| Some(json!(server.program)))),
    ];
    // The defaults of server, process_match and bin_dir are derived from version and cluster, as on Debian.
    match &all(installation)[..] {
        [(Value::String(_), _)] => candidates.push(("cluster", all(|server| Some(json!(server.cluster.as_ref()?))))),
        [only] => candidates.extend([("server", vec![only.clone()]), ("process_match", all(process_match))]),
        _ => candidates.push(("process_match", all(process_match))),
    }
    if servers.iter().any(|(_, server)| server.bin_dir != format!("/usr/lib/postgresql/{}/bin", server.version)) {
        candidates.push(("bin_dir", all(|server| Some(json!(server.bin_dir)))));
    }
    let mut settings = Vec::new();
    for (name, mut values) in candidates.into_iter().filter(|(name, _)| is_unset(name)) {
        if values.len() > 1 {
            let problem = format!("the hosts differ: {}", format_distinct_values(&values));
            return Err(setting_error(name, &problem, &format!("{name}=VALUE")));
        }
        let default = default_of(product, name);
        let value = values.pop().filter(|(value, _)| Some(value) != default);
        settings.extend(value.map(|(value, discovered_on)| DraftSetting {
            name: name.to_owned(),
            value,
            discovered_on,
        }));
    }
    Ok(settings)
}

fn setting_error(name: &str, problem: &str, example: &str) -> CliError {
    let message = format!("cannot determine the setting {name}, because {problem}. Nothing was written.");
    let remedy = match name {
        // For these two, --set selects a server and cannot reconcile hosts that differ.
        "version" | "port" => format!("All servers of a group need the same {name}."),
        _ => format!("Give a value that is right for all hosts with --set {example}."),
    };
    CliError::new(CliExitStatus::Refused, btn::SETTING_UNCERTAIN, message, remedy)
}

/// The value of the setting `server` for this server.
fn installation(server: &DiscoveredPgServer) -> Option<Value> {
    match server.cluster {
        Some(_) => Some(json!(format_server_name(server))),
        None => Some(json!({ "data": server.data, "service": server.service.as_ref()? })),
    }
}

/// The value of the setting `process_match` for this server.
fn process_match(server: &DiscoveredPgServer) -> Option<Value> {
    match &server.cluster {
        Some(cluster) => Some(json!(format!("postgresql/{}/{cluster}", server.version))),
        None => server.arguments_contain_data.then(|| json!(server.data)),
    }
}

/// Each distinct value, with the hosts that have it.
fn distinct_values(
    servers: &[SelectedServer<'_>],
    value_of: fn(&DiscoveredPgServer) -> Option<Value>,
) -> Vec<(Value, Vec<String>)> {
    let mut values: Vec<(Value, Vec<String>)> = Vec::new();
    for (host, value) in servers.iter().filter_map(|(host, server)| Some((host.to_string(), value_of(server)?))) {
        match values.iter_mut().find(|(known, _)| *known == value) {
            Some((_, hosts)) => hosts.push(host),
            None => values.push((value, vec![host])),
        }
    }
    values
}

fn format_distinct_values(values: &[(Value, Vec<String>)]) -> String {
    let each = values.iter().map(|(value, hosts)| format!("{} on {}", format_value(value), hosts.join(" and ")));
    each.collect::<Vec<_>>().join(", ")
}

fn format_server_name(server: &DiscoveredPgServer) -> String {
    match &server.cluster {
        Some(cluster) => format!("{}/{cluster}", server.version),
        None => format!("{} in {}", server.version, server.data),
    }
}
