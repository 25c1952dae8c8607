//! Tests how status judges the `application_name` of a PostgreSQL standby.

use baton_model::{
    database::{Database as _, PostgreSql, ServerSample},
    ids::HostName,
    replication::ReplicationState,
};
use serde_json::json;

#[test]
fn standby_replicates_only_under_the_name_of_its_host() {
    let host = HostName::new("pg2").expect("a name");
    for (name, expected) in [("pg2", ReplicationState::Replicating), ("walreceiver", ReplicationState::Broken)] {
        let data = json!({
            "role": "standby", "system": "7", "timeline": 1, "upstream": "pg1:5432", "name": name, "replica": {},
        });
        let sample = ServerSample { host: &host, data: &data, primary: None, peers: &[], databases: &[] };
        assert_eq!(PostgreSql.read(&sample).expect("a report").status.state, expected, "{name}");
    }
}
