//! Finds and describes the running PostgreSQL servers of this host, for `host.discover`.

use std::{net::IpAddr, path::Path};

use baton_agent_host::{
    action::ActionContext,
    system::{
        addresses::source_address_to,
        paths,
        processes::{self, ProcessInfo},
    },
};
use baton_model::{
    action::pg::{PgInstallation, PgServer},
    discovery::{DiscoveredPgServer, DiscoveredPgStandby},
    outcome::Fault,
};

use super::server::{
    conninfo::conninfo_value,
    find_and_inspect, open_session,
    state::{read_confirmed_standby_state, read_wal_senders},
};
use crate::postmaster::{DEBIAN_CONFIG_ROOT, SERVER_PROGRAM_NAMES};

const SETTINGS_QUERY: &str =
    "SELECT pg_is_in_recovery(), current_setting('port')::int4, current_setting('primary_conninfo')";

/// Returns a description of each running server, or the reason why it cannot be inspected.
pub async fn discover_servers(
    processes: &[ProcessInfo],
    context: &ActionContext,
) -> Vec<Result<DiscoveredPgServer, Fault>> {
    let is_server = |process: &&ProcessInfo| {
        process.executable().is_some_and(|path| SERVER_PROGRAM_NAMES.contains(&paths::last_component(path)))
    };
    let servers: Vec<&ProcessInfo> = processes.iter().filter(is_server).collect();
    let postmasters = servers.iter().filter(|process| servers.iter().all(|other| other.pid != process.parent));
    futures::future::join_all(postmasters.map(|postmaster| describe_server(postmaster, context))).await
}

async fn describe_server(postmaster: &ProcessInfo, context: &ActionContext) -> Result<DiscoveredPgServer, Fault> {
    // A postmaster's working directory is its data directory.
    let data = processes::working_directory(postmaster.pid).map_err(|error| {
        let message = format!("cannot find the data directory of {postmaster}: {error}");
        Fault::new(btn::PG_NO_PERMISSION, message, "Run the agent as root, or as the server's own user.")
    })?;
    let data = data.display().to_string();
    let debian_name = debian_cluster_name(&postmaster.arguments);
    let service = processes::unit_of(postmaster.pid).map(|unit| unit.trim_end_matches(".service").to_owned());
    let server_spec = match debian_name {
        Some(name) => PgServer::Cluster(name.to_owned()),
        None => {
            PgServer::Installation(PgInstallation { data: data.clone(), service: service.clone().unwrap_or_default() })
        }
    };
    let (server, status) = find_and_inspect(&server_spec, context).await?;
    let session = open_session(&server, &status, context).await?;
    let row = session.row(SETTINGS_QUERY, &[]).await?;
    let (is_standby, port, conninfo): (bool, i32, String) = (row.get(0), row.get(1), row.get(2));
    // PostgreSQL accepts only ports from 1 to 65535.
    let port = port as u16;
    let standby = match is_standby {
        true => Some(DiscoveredPgStandby {
            upstream: read_confirmed_standby_state(&session).await?.upstream,
            // Without a role in the connection string, libpq logs in as the operating system user.
            user: (!conninfo.is_empty())
                .then(|| conninfo_value(&conninfo, "user").unwrap_or_else(|| server.owner.clone())),
            verifies_host_name: conninfo_value(&conninfo, "sslmode").is_some_and(|mode| mode == "verify-full"),
        }),
        false => None,
    };
    // A client on a Unix socket has no address.
    let downstream: Vec<IpAddr> =
        read_wal_senders(&session).await?.iter().filter_map(|sender| sender.address.parse().ok()).collect();
    let peer = match &standby {
        Some(standby) => standby.upstream.as_deref().and_then(|at| Some(at.rsplit_once(':')?.0.to_owned())),
        // A local client, such as a backup tool, does not show which address other hosts can reach.
        None => downstream.iter().find(|address| !address.is_loopback()).map(IpAddr::to_string),
    };
    let replication_address = match peer {
        Some(peer) => source_address_to(&peer, port).await,
        None => None,
    };
    let executable = postmaster.executable().unwrap_or_default();
    Ok(DiscoveredPgServer {
        version: server.version,
        cluster: debian_name.and_then(|name| name.split_once('/')).map(|(_, cluster)| cluster.to_owned()),
        arguments_contain_data: postmaster.command_line().contains(&data),
        data,
        service,
        program: paths::last_component(executable).to_owned(),
        bin_dir: Path::new(executable).parent().map(|parent| parent.display().to_string()).unwrap_or_default(),
        port,
        system: status.control.system.to_string(),
        standby,
        downstream,
        replication_address,
    })
}

/// Returns a name such as `15/main` if the arguments name a configuration file of Debian's tools.
fn debian_cluster_name(arguments: &[String]) -> Option<&str> {
    arguments.iter().find_map(|argument| {
        let (_, file) = argument.split_once("config_file=").or_else(|| argument.split_once("config-file="))?;
        let name = file.strip_prefix(DEBIAN_CONFIG_ROOT)?.strip_prefix('/')?.strip_suffix("/postgresql.conf")?;
        (name.split('/').count() == 2).then_some(name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debian_cluster_name_is_read_from_postmaster_arguments() {
        for (arguments, expected) in [
            ("-D /srv/pg -c config_file=/etc/postgresql/15/main/postgresql.conf", Some("15/main")),
            ("--config-file=/etc/postgresql/16/shop/postgresql.conf", Some("16/shop")),
            ("-c config_file=/etc/postgresql/postgresql.conf", None),
            ("-c config_file=/etc/postgresql/main/postgresql.conf", None),
            ("-D /var/lib/pgsql/15/data/", None),
        ] {
            let split: Vec<String> = arguments.split(' ').map(str::to_owned).collect();
            assert_eq!(debian_cluster_name(&split), expected, "{arguments}");
        }
    }
}
