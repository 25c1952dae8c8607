//! Discovers a MariaDB primary and its replica, and checks the server settings that the product requires.

use std::collections::BTreeMap;

use baton_model::{ids::HostName, outcome::Fault};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    draft::GroupDraft,
    login::ServerInspector,
    replication::{ReplicatedServer, ReplicationFindings},
};

const VERSION_MIN: [u32; 2] = [10, 10];
const PARALLEL_THREADS_MIN: u32 = 8;

/// The server's variables, and the columns of `SHOW SLAVE STATUS`.
#[derive(Deserialize)]
pub struct MariaDbServer(BTreeMap<String, String>);

impl ReplicatedServer for MariaDbServer {
    async fn inspect(inspector: &mut ServerInspector<'_>, _: &GroupDraft) -> Result<Self, Fault> {
        inspector.mariadb_fields().await
    }

    fn complete_draft(servers: &[(HostName, Self)], draft: &mut GroupDraft, product: &Value) -> ReplicationFindings {
        let mut findings = ReplicationFindings::default();
        for (index, (host, server)) in servers.iter().enumerate() {
            let description = format!("MariaDB {} on port {}", server.version(), server.field("port"));
            findings.add_server(host, &description, server.is_writable());
            let unmet = server.find_unmet_requirements();
            findings.warnings.extend(unmet.into_iter().map(|requirement| format!("{host}: {requirement}.")));
            let id = server.field("server_id");
            if let Some((other, _)) = servers[..index].iter().find(|(_, other)| other.field("server_id") == id) {
                findings.problems.push(format!("{other} and {host} both have server-id {id}, which must be unique."));
            }
            check_upstream(host, server, servers, draft, &mut findings);
        }
        let (first, port) = (&servers[0].0, servers[0].1.field("port"));
        match servers.iter().find(|(_, server)| server.field("port") != port) {
            Some((other, _)) => findings.warnings.push(format!("{first} and {other} must listen on the same port.")),
            None => port
                .parse::<u16>()
                .into_iter()
                .for_each(|port| draft.add_discovered(product, "port", json!(port), first)),
        }
        findings
    }
}

fn check_upstream(
    host: &HostName,
    server: &MariaDbServer,
    servers: &[(HostName, MariaDbServer)],
    draft: &GroupDraft,
    findings: &mut ReplicationFindings,
) {
    let address = server.field("Master_Host");
    let is_replicating = server.field("Slave_IO_Running") == "Yes" && server.field("Slave_SQL_Running") == "Yes";
    let upstream = servers.iter().find(|(_, other)| other.field("server_id") == server.field("Master_Server_Id"));
    match (server.is_writable(), is_replicating, upstream) {
        (true, false, _) => {}
        (true, true, _) => findings.problems.push(format!("{host} replicates from {address}, but is not read-only.")),
        (false, false, _) => findings.problems.push(format!("{host} is read-only, but does not replicate.")),
        (false, true, None) => {
            findings.problems.push(format!("{host} replicates from {address}, which is no inspected server."));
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

impl MariaDbServer {
    /// Empty if the server has no such column, as one that is no replica.
    fn field(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    fn version(&self) -> &str {
        self.field("version").split('-').next().unwrap_or_default()
    }

    fn is_writable(&self) -> bool {
        self.field("writable") == "1"
    }

    fn find_unmet_requirements(&self) -> Vec<String> {
        let mut unmet = Vec::new();
        let version: Vec<u32> = self.version().split('.').map_while(|number| number.parse().ok()).collect();
        if version[..] < VERSION_MIN[..] {
            unmet.push(format!("upgrade MariaDB to {}.{} or later", VERSION_MIN[0], VERSION_MIN[1]));
        }
        let switches = ["log_bin", "log_slave_updates", "gtid_strict_mode"].into_iter();
        let mut options: Vec<String> = switches
            .filter(|name| !matches!(self.field(name), "1" | "ON"))
            .map(|name| name.replace('_', "-"))
            .collect();
        if self.is_writable() && self.field("read_only_origin") != "SQL" {
            options.push("read-only".to_owned());
        }
        if !self.field("slave_parallel_threads").parse().is_ok_and(|threads: u32| threads >= PARALLEL_THREADS_MIN) {
            options.push(format!("slave-parallel-threads={PARALLEL_THREADS_MIN}"));
        }
        if !options.is_empty() {
            unmet.push(format!("add {} to the server's configuration", options.join(", ")));
        }
        if self.field("Using_Gtid") == "No" {
            unmet.push("replication does not use GTIDs. Run CHANGE MASTER TO MASTER_USE_GTID=slave_pos".to_owned());
        }
        if self.field("gtid_current_pos").contains(',') {
            unmet.push(format!("the GTID position {} must have only one domain", self.field("gtid_current_pos")));
        }
        let admins = self.field("read_only_admins");
        if !admins.is_empty() {
            unmet.push(format!("{admins} can write on a read-only server. Revoke READ_ONLY ADMIN from client users"));
        }
        unmet
    }
}
