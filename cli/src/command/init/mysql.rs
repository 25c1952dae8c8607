//! Discovers a MariaDB or MySQL primary and its replicas, and checks the server settings that the products require.

use baton_model::{database::mysql::MySqlState, ids::HostName, outcome::Fault};
use serde_json::{Value, json};

use super::{
    draft::GroupDraft,
    login::ServerInspector,
    replication::{ReplicatedServer, ReplicationFindings},
};

impl ReplicatedServer for MySqlState {
    async fn inspect(inspector: &mut ServerInspector<'_>, _: &GroupDraft) -> Result<Self, Fault> {
        inspector.mysql_state().await
    }

    fn complete_draft(servers: &[(HostName, Self)], draft: &mut GroupDraft, product: &Value) -> ReplicationFindings {
        let mut findings = ReplicationFindings::default();
        for (index, (host, server)) in servers.iter().enumerate() {
            let description = format!("{} {} on port {}", server.flavor.name(), server.version, server.port);
            findings.add_server(host, &description, server.is_writable);
            let unmet = find_unmet_requirements(server);
            findings.warnings.extend(unmet.into_iter().map(|requirement| format!("{host}: {requirement}.")));
            let unsupported = server.unsupported.iter();
            findings
                .problems
                .extend(unsupported.map(|kind| format!("{host} uses {kind}, which Baton does not handle.")));

            let id = server.server_id;
            if let Some((other, _)) = servers[..index].iter().find(|(_, other)| other.server_id == id) {
                findings.problems.push(format!("{other} and {host} both have server-id {id}, which must be unique."));
            }
            check_upstream(host, server, servers, draft, &mut findings);
        }

        let (first, port) = (&servers[0].0, servers[0].1.port);
        match servers.iter().find(|(_, server)| server.port != port) {
            Some((other, _)) => findings.warnings.push(format!("{first} and {other} must listen on the same port.")),
            None => draft.add_discovered(product, "port", json!(port), first),
        }
        findings
    }
}

fn check_upstream(
    host: &HostName,
    server: &MySqlState,
    servers: &[(HostName, MySqlState)],
    draft: &GroupDraft,
    findings: &mut ReplicationFindings,
) {
    let channel = server.replica.clone().unwrap_or_default();
    let address = channel.source_host.as_str();
    let upstream = servers.iter().find(|(_, other)| other.server_id == channel.source_server_id);
    match (server.is_writable, server.is_replicating(), upstream) {
        (true, false, _) => {}
        (true, true, _) => findings.problems.push(format!("{host} replicates from {address}, but is not read-only.")),
        (false, false, _) => {
            findings.problems.push(format!("{host} is read-only, but does not replicate on the default channel."));
        }
        (false, true, None) => {
            findings.problems.push(format!("{host} replicates from {address}, which is no inspected server."));
        }
        (false, true, Some((upstream, source))) if !source.is_writable => {
            findings.warnings.push(format!("{host} replicates from the replica {upstream}. Point it at the primary."));
        }
        (false, true, Some((upstream, _))) => {
            if draft.hosts.iter().any(|known| known.name == *upstream && known.address.as_deref() != Ok(address)) {
                findings.warnings.push(format!(
                    "{host} replicates from {address}, but a switchover or rejoin uses the addresses in the group file. \
                     To keep this one, write the host as {upstream}={address}."
                ));
            }
        }
    }
}

fn find_unmet_requirements(server: &MySqlState) -> Vec<String> {
    let mut unmet = Vec::new();
    let version: Vec<u32> = server.version.split('.').map_while(|number| number.parse().ok()).collect();
    let [major, minor] = server.flavor.pick([10, 10], [8, 4]);
    if version[..] < [major, minor][..] {
        unmet.push(format!("upgrade {} to {major}.{minor} or later", server.flavor.name()));
    }

    let options = [&server.missing_options[..], &server.recommended_options].concat();
    if !options.is_empty() {
        unmet.push(format!("add {} to the server's configuration", options.join(", ")));
    }
    if server.replica.as_ref().is_some_and(|channel| !channel.uses_gtids) {
        let change = server
            .flavor
            .pick("CHANGE MASTER TO MASTER_USE_GTID=slave_pos", "CHANGE REPLICATION SOURCE TO SOURCE_AUTO_POSITION=1");
        unmet.push(format!("replication does not use GTIDs. Run {change}"));
    }
    unmet.extend(server.warnings.clone());
    unmet
}
