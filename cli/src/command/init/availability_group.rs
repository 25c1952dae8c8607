//! Discovers a SQL Server availability group: its replicas, databases and listener.

use baton_model::{ids::HostName, outcome::Fault};
use baton_planner::discovery::CatalogQuery;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    draft::GroupDraft,
    login::ServerInspector,
    replication::{ReplicatedServer, ReplicationFindings, select_name},
    sql_server::{MASTER, SqlServerInstance, record_instances},
};

pub struct AvailabilityGroupServer {
    instance: SqlServerInstance,
    replicas: Vec<ReplicaRow>,
    databases: Vec<DatabaseRow>,
    listeners: Vec<ListenerRow>,
}

#[derive(Deserialize)]
struct ReplicaRow {
    ag: String,
    instance: String,
    /// A secondary knows only its own role.
    role: Option<String>,
}

#[derive(Deserialize)]
struct DatabaseRow {
    ag: String,
    name: String,
}

#[derive(Deserialize)]
struct ListenerRow {
    ag: String,
    dns_name: String,
    port: Option<u16>,
}

impl ReplicatedServer for AvailabilityGroupServer {
    async fn inspect(inspector: &mut ServerInspector<'_>, _: &GroupDraft) -> Result<Self, Fault> {
        Ok(Self {
            instance: SqlServerInstance::inspect(inspector).await?,
            replicas: inspector.rows(MASTER, CatalogQuery::AvailabilityReplicas).await?,
            databases: inspector.rows(MASTER, CatalogQuery::AvailabilityDatabases).await?,
            listeners: inspector.rows(MASTER, CatalogQuery::AvailabilityListeners).await?,
        })
    }

    fn complete_draft(servers: &[(HostName, Self)], draft: &mut GroupDraft, product: &Value) -> ReplicationFindings {
        let mut findings =
            record_instances(servers.iter().map(|(host, server)| (host, &server.instance)), draft, product);
        let names = servers.iter().flat_map(|(_, server)| &server.replicas).map(|replica| replica.ag.as_str());
        let ag = match select_name(draft, "ag", "availability groups", names) {
            Ok(ag) => ag,
            Err(problem) => {
                findings.problems.push(problem);
                return findings;
            }
        };
        for (host, server) in servers {
            let description = format!("SQL Server {} in availability group {ag}", server.instance.name);
            let own = server.replicas.iter().find(|replica| replica.ag == ag && server.instance.is(&replica.instance));
            match own.map(|replica| replica.role.as_deref().unwrap_or("unknown")) {
                Some(role @ ("PRIMARY" | "SECONDARY")) => findings.add_server(host, &description, role == "PRIMARY"),
                Some(role) => findings.problems.push(format!("the role of {host} in {ag} is {role}.")),
                None => findings.problems.push(format!("the server of {host} has no replica of {ag}.")),
            }
        }
        // A disconnected secondary may have an outdated configuration.
        let members = servers.iter().filter(|(_, server)| server.replicas.iter().any(|replica| replica.ag == ag));
        let Some((source, server)) = members.min_by_key(|(host, _)| !findings.primaries.contains(host)) else {
            return findings;
        };
        for ReplicaRow { instance, .. } in server.replicas.iter().filter(|replica| replica.ag == ag) {
            if !servers.iter().any(|(_, server)| server.instance.is(instance)) {
                let warning =
                    format!("the replica {instance} of {ag} is on none of the inspected hosts. List every replica.");
                findings.warnings.push(warning);
            }
        }
        draft.add_discovered(product, "ag", json!(ag), source);
        let databases: Vec<&str> =
            server.databases.iter().filter(|row| row.ag == ag).map(|row| row.name.as_str()).collect();
        if !databases.is_empty() {
            draft.add_discovered(product, "databases", json!(databases), source);
        }
        let listeners: Vec<&ListenerRow> = server.listeners.iter().filter(|row| row.ag == ag).collect();
        if let [ListenerRow { dns_name, port: Some(port), .. }] = listeners[..] {
            draft.add_discovered(product, "listener", json!({ "host": dns_name, "port": port }), source);
        }
        findings
    }
}
