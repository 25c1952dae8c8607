//! Discovers a SQL Server instance, for availability groups and log shipping alike.

use baton_model::{ids::HostName, outcome::Fault};
use baton_planner::discovery::CatalogQuery;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{draft::GroupDraft, login::ServerInspector, replication::ReplicationFindings};

pub const MASTER: &str = "master";

#[derive(Deserialize)]
pub struct SqlServerInstance {
    /// `@@SERVERNAME`.
    pub name: String,
    backup_directory: Option<String>,
}

impl SqlServerInstance {
    pub async fn inspect(inspector: &mut ServerInspector<'_>) -> Result<Self, Fault> {
        inspector.rows(MASTER, CatalogQuery::SqlServerInstance).await?.pop().ok_or_else(|| {
            Fault::new(btn::INVALID_DISCOVERY, "the server did not report its name.", "Run SELECT @@SERVERNAME on it.")
        })
    }

    pub fn is(&self, name: &str) -> bool {
        self.name.eq_ignore_ascii_case(name)
    }
}

/// Adds the settings of each instance to its host, and reports hosts that reach the same instance.
pub fn record_instances<'a>(
    instances: impl Iterator<Item = (&'a HostName, &'a SqlServerInstance)>,
    draft: &mut GroupDraft,
    product: &Value,
) -> ReplicationFindings {
    let (instances, mut findings) = (instances.collect::<Vec<_>>(), ReplicationFindings::default());
    for (index, (host, instance)) in instances.iter().enumerate() {
        draft.add_host_setting(product, host, "instance", json!(instance.name));
        if let Some(directory) = &instance.backup_directory {
            let separator = path_separator(directory);
            let directory = format!("{}{separator}", directory.trim_end_matches(separator));
            draft.add_host_setting(product, host, "backups", json!(directory));
        }
        if let Some((other, _)) = instances[..index].iter().find(|(_, other)| other.is(&instance.name)) {
            findings.problems.push(format!(
                "{other} and {host} both reach the instance {}. Give each server's own address as HOST=ADDRESS.",
                instance.name
            ));
        }
    }
    findings
}

pub fn path_separator(path: &str) -> char {
    if path.starts_with('/') { '/' } else { '\\' }
}
