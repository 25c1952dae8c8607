//! Discovers SQL Server log shipping: the database, its primary, and the directories of the log backups.

use baton_model::{ids::HostName, outcome::Fault};
use baton_planner::discovery::CatalogQuery;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    draft::{GroupDraft, default_of},
    login::ServerInspector,
    replication::{ReplicatedServer, ReplicationFindings, select_name},
    sql_server::{MASTER, SqlServerInstance, path_separator, record_instances},
};

pub struct LogShippingServer {
    instance: SqlServerInstance,
    primaries: Vec<PrimaryRow>,
    secondaries: Vec<SecondaryRow>,
}

#[derive(Deserialize)]
struct PrimaryRow {
    primary_database: String,
    backup_directory: String,
    backup_share: String,
    /// In minutes.
    backup_retention_period: u32,
}

#[derive(Deserialize)]
struct SecondaryRow {
    secondary_database: String,
    primary_server: String,
    backup_destination_directory: String,
}

impl ReplicatedServer for LogShippingServer {
    async fn inspect(inspector: &mut ServerInspector<'_>, _: &GroupDraft) -> Result<Self, Fault> {
        Ok(Self {
            instance: SqlServerInstance::inspect(inspector).await?,
            primaries: inspector.rows(MASTER, CatalogQuery::LogShippingPrimaries).await?,
            secondaries: inspector.rows(MASTER, CatalogQuery::LogShippingSecondaries).await?,
        })
    }

    fn complete_draft(servers: &[(HostName, Self)], draft: &mut GroupDraft, product: &Value) -> ReplicationFindings {
        let mut findings =
            record_instances(servers.iter().map(|(host, server)| (host, &server.instance)), draft, product);
        let database = match select_database(servers, draft, product) {
            Ok(database) => database,
            Err(problem) => {
                findings.problems.push(problem);
                return findings;
            }
        };
        let (mut sources, mut targets) = (Vec::new(), Vec::new());
        for (host, server) in servers {
            let source = server.primaries.iter().find(|row| row.primary_database == database);
            let target = server.secondaries.iter().find(|row| row.secondary_database == database);
            match (source, target) {
                (Some(source), None) => sources.push((host, &server.instance, source)),
                (None, Some(target)) => targets.push((host, target)),
                _ => {
                    let state = if source.is_some() { "both a primary and" } else { "neither a primary nor" };
                    findings.problems.push(format!("{database} on {host} is {state} a secondary of log shipping."));
                    continue;
                }
            }
            let description = format!("SQL Server {} with log shipping of {database}", server.instance.name);
            findings.add_server(host, &description, source.is_some());
        }
        for (host, SecondaryRow { primary_server, backup_destination_directory, .. }) in &targets {
            draft.add_host_setting(product, host, "received", json!(backup_destination_directory));
            if !sources.iter().any(|(_, instance, _)| instance.is(&without_domain_and_port(primary_server))) {
                let problem = format!("{host} restores the log of {primary_server}, which is no inspected primary.");
                findings.problems.push(problem);
            }
        }
        let [(primary, instance, source)] = sources[..] else { return findings };
        record_primary(draft, product, primary, instance, source);
        // The primary has no copy job until a failback reverses the direction.
        if let Some((standby, SecondaryRow { backup_destination_directory: directory, .. })) = targets.first() {
            draft.add_host_setting(product, primary, "received", json!(directory));
            findings.warnings.push(format!(
                "the setting \"received\" of {primary} is copied from {standby}. Create {directory} on {primary}, or \
                 change the setting."
            ));
        }
        findings
    }
}

/// Log shipping stores the server's name as it was typed, such as `sql1.example.com\RTC,1433`.
fn without_domain_and_port(server: &str) -> String {
    let server = server.split(',').next().unwrap_or(server);
    let (host, instance) = server.split_at(server.find('\\').unwrap_or(server.len()));
    format!("{}{instance}", host.split('.').next().unwrap_or(host))
}

/// Prefers the product's usual database to others that the same servers ship.
fn select_database(
    servers: &[(HostName, LogShippingServer)],
    draft: &GroupDraft,
    product: &Value,
) -> Result<String, String> {
    let names = servers.iter().flat_map(|(_, server)| {
        let sent = server.primaries.iter().map(|row| row.primary_database.as_str());
        sent.chain(server.secondaries.iter().map(|row| row.secondary_database.as_str()))
    });
    let usual = default_of(product, "database").and_then(Value::as_str);
    match usual.filter(|usual| draft.setting("database").is_none() && names.clone().any(|name| name == *usual)) {
        Some(usual) => Ok(usual.to_owned()),
        None => select_name(draft, "database", "databases with log shipping", names),
    }
}

fn record_primary(
    draft: &mut GroupDraft,
    product: &Value,
    host: &HostName,
    instance: &SqlServerInstance,
    row: &PrimaryRow,
) {
    let retention = match row.backup_retention_period {
        minutes if minutes % 60 == 0 => format!("{}h", minutes / 60),
        minutes => format!("{minutes}m"),
    };
    draft.add_discovered(product, "database", json!(row.primary_database), host);
    draft.add_discovered(product, "share", json!(row.backup_share), host);
    draft.add_discovered(product, "separator", json!(path_separator(&row.backup_share)), host);
    draft.add_discovered(product, "retention", json!(retention), host);
    if let Some((_, name)) = instance.name.split_once('\\') {
        draft.add_discovered(product, "sql_instance", json!(name), host);
    }
    if row.backup_directory != row.backup_share {
        draft.add_host_setting(product, host, "backup_directory", json!(row.backup_directory));
    }
}
