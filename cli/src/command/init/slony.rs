//! Discovers the Slony-I sets of a pair of Horizon DaaS appliances: the cluster, its databases and their origin.

use std::cmp::Reverse;

use baton_model::{ids::HostName, outcome::Fault};
use baton_planner::discovery::CatalogQuery;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    draft::GroupDraft,
    login::ServerInspector,
    replication::{ReplicatedServer, ReplicationFindings, select_name},
};

/// The databases of a tenant's appliance. A provider's appliance has only the first.
pub const DATABASES: [&str; 3] = ["fdb", "edb", "avdb"];

pub struct SlonyServer {
    sets: Vec<SlonySet>,
}

struct SlonySet {
    database: String,
    cluster: String,
    state: SetRow,
}

#[derive(Deserialize)]
struct SetRow {
    id: i32,
    origin: i32,
    local_node: i32,
    is_subscribed: bool,
}

#[derive(Deserialize)]
struct NameRow {
    name: String,
}

pub fn is_tenant(draft: &GroupDraft) -> bool {
    draft.setting("kind").is_some_and(|kind| kind == "tenant")
}

impl ReplicatedServer for SlonyServer {
    async fn inspect(inspector: &mut ServerInspector<'_>, draft: &GroupDraft) -> Result<Self, Fault> {
        let wanted: Vec<&str> = match draft.setting("databases").and_then(Value::as_array) {
            Some(given) => given.iter().filter_map(Value::as_str).collect(),
            None => DATABASES.to_vec(),
        };
        let existing: Vec<NameRow> = inspector.rows(DATABASES[0], CatalogQuery::PostgresDatabases).await?;
        let mut sets = Vec::new();
        for database in wanted.into_iter().filter(|database| existing.iter().any(|row| row.name == *database)) {
            for NameRow { name: cluster } in inspector.rows(database, CatalogQuery::SlonyClusters).await? {
                let rows = inspector.rows(database, CatalogQuery::SlonySets { cluster: cluster.clone() }).await?;
                let to_set = |state| SlonySet { database: database.to_owned(), cluster: cluster.clone(), state };
                sets.extend(rows.into_iter().map(to_set));
            }
        }
        Ok(Self { sets })
    }

    fn complete_draft(servers: &[(HostName, Self)], draft: &mut GroupDraft, product: &Value) -> ReplicationFindings {
        let mut findings = ReplicationFindings::default();
        let clusters = servers.iter().flat_map(|(_, server)| &server.sets).map(|set| set.cluster.as_str());
        let cluster = match select_name(draft, "cluster", "Slony clusters", clusters) {
            Ok(cluster) => cluster,
            Err(problem) => return ReplicationFindings { problems: vec![problem], ..findings },
        };
        let Some((source, fullest)) = servers.iter().min_by_key(|(_, server)| Reverse(server.sets(&cluster).count()))
        else {
            return findings;
        };
        for (host, server) in servers {
            let is_origin = |set: &SlonySet| set.state.origin == set.state.local_node;
            let is_primary = server.sets(&cluster).all(is_origin);
            let fits_role = |expected: &SlonySet| {
                let key = |set: &SlonySet| (set.database.clone(), set.state.id, set.state.origin);
                let own = server.sets(&cluster).find(|set| key(set) == key(expected));
                own.is_some_and(|set| is_primary || (!is_origin(set) && set.state.is_subscribed))
            };
            match fullest.sets(&cluster).find(|set| !fits_role(set)) {
                None => {
                    let description = format!("Slony cluster {cluster} in {}", server.databases(&cluster).join(", "));
                    findings.add_server(host, &description, is_primary);
                }
                Some(SlonySet { database, state, .. }) => findings.problems.push(format!(
                    "{host} is not the origin of all Slony sets, and does not subscribe to set {} of {database} from \
                     node {}.",
                    state.id, state.origin
                )),
            }
        }
        let databases = fullest.databases(&cluster);
        let kind = if databases.contains(&DATABASES[1]) { "tenant" } else { "provider" };
        draft.add_discovered(product, "kind", json!(kind), source);
        draft.add_discovered(product, "cluster", json!(cluster), source);
        if databases != DATABASES[..if is_tenant(draft) { DATABASES.len() } else { 1 }] {
            draft.add_discovered(product, "databases", json!(databases), source);
        }
        if is_tenant(draft) {
            draft.shared_roles.push("provider");
        }
        findings
    }
}

impl SlonyServer {
    fn sets<'a>(&'a self, cluster: &'a str) -> impl Iterator<Item = &'a SlonySet> {
        self.sets.iter().filter(move |set| set.cluster == cluster)
    }

    fn databases<'a>(&'a self, cluster: &'a str) -> Vec<&'a str> {
        let mut databases: Vec<&str> = self.sets(cluster).map(|set| set.database.as_str()).collect();
        databases.dedup();
        databases
    }
}
