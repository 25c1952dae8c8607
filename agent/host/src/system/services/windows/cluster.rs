//! Finds the services that a failover cluster manages. The cluster lists them in the registry while it runs.

use std::io;

use windows_registry::{Key, LOCAL_MACHINE};

use super::scm_api::optional;

/// Returns the name of the Windows failover cluster resource that manages a service, if any.
pub fn resource_of(service: &str) -> io::Result<Option<String>> {
    let Some(resources) = optional(LOCAL_MACHINE.open(r"Cluster\Resources"))? else { return Ok(None) };
    let resource = resources.keys()?.find_map(|id| {
        // Skip a resource that cannot be read, so that an unrelated resource cannot prevent fencing.
        let resource = resources.open(&id).ok()?;
        service_of(&resource)?.eq_ignore_ascii_case(service).then(|| resource.get_string("Name").unwrap_or(id))
    });
    Ok(resource)
}

fn service_of(resource: &Key) -> Option<String> {
    let parameters = resource.open("Parameters").ok()?;
    parameters.get_string("ServiceName").ok().or_else(|| {
        service_of_instance(&resource.get_string("Type").ok()?, &parameters.get_string("InstanceName").ok()?)
    })
}

/// Derives the Windows service name from a SQL Server cluster resource, which records only the instance name.
fn service_of_instance(kind: &str, instance: &str) -> Option<String> {
    let is_default = instance.is_empty() || instance.eq_ignore_ascii_case("MSSQLSERVER");
    match (kind, is_default) {
        ("SQL Server", true) => Some("MSSQLSERVER".to_owned()),
        ("SQL Server", false) => Some(format!("MSSQL${instance}")),
        ("SQL Server Agent", true) => Some("SQLSERVERAGENT".to_owned()),
        ("SQL Server Agent", false) => Some(format!("SQLAgent${instance}")),
        _ => None,
    }
}
