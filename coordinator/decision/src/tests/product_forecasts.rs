//! Tests the forecast for the example group of each application, whose database replicates asynchronously.

use baton_model::{ids::HostName, time::TimeSpan};
use baton_planner::expand::{ExpansionFileSources, NEWEST_LEVEL, expand_group};
use baton_status::forecast::{DataLoss, LossScope, Recovery};
use baton_test_kit::repository;
use serde_json::json;

use super::{BUILT_IN_PRODUCTS, LOSS_TIME, generated::forecast_of, name};
use crate::{
    GroupSnapshot,
    fixtures::{snapshot_of, stored_files},
};

/// A file below `deploy/products`, and its database hosts, the primary first.
type Example = (&'static str, &'static [&'static str]);

const CHAT: Example = ("persistent-chat/1/example.yaml", &["atl-sql-1.litwareinc.com", "dal-sql-1.litwareinc.com"]);
const DATA_MOVER: Example = ("teradata-data-mover/1/example.yaml", &["dm1", "dm2"]);
const GENESYS: Example = ("genesys-framework/1/example.yaml", &["node1", "node2"]);
const HORIZON: Example = ("horizon-daas/1/example-provider.yaml", &["sp-a", "sp-b"]);
const POM: Example = ("avaya-pom/1/example.yaml", &["pomdb1", "pomdb2", "pomdb3"]);

#[derive(Debug, Clone, Copy)]
enum Standby {
    Healthy,
    Paused,
    Broken,
    /// Its sample fails, as that of a stopped SQL Server does.
    Silent,
    Down,
}

/// Turns on automatic failover if the example has it.
fn observe_example((path, hosts): Example, standby: Standby) -> GroupSnapshot {
    let file = repository::read(format!("deploy/products/{path}"));
    let file = file.replace("{ mode: observe,", "{ mode: on, max_data_loss: 2m,");
    let read_file = |_: &str| Err(String::new());
    let sources =
        ExpansionFileSources { read_file: &read_file, built_in: &BUILT_IN_PRODUCTS, level: NEWEST_LEVEL, stored: &[] };
    let (definition, group) = stored_files(&expand_group("example.yaml", &file, sources).unwrap().unwrap().files);

    let mut snapshot = snapshot_of(group);
    (snapshot.now, snapshot.clock) = (LOSS_TIME, LOSS_TIME);
    for &host in hosts {
        let mut status = match standby {
            _ if host == hosts[0] => json!({ "role": "primary" }),
            Standby::Healthy => json!({ "role": "standby", "state": "replicating", "lag": TimeSpan::from_secs(1) }),
            Standby::Paused => json!({ "role": "standby", "state": "paused", "problem": "paused" }),
            Standby::Broken => json!({ "role": "standby", "state": "broken", "problem": "broken" }),
            Standby::Silent => json!({ "problem": "no_answer" }),
            Standby::Down => json!({ "role": "down", "problem": "down" }),
        };
        (status["sample"], status["host"]) = (json!("replication"), json!(host));
        let member = definition.member_of(&name::<HostName>(host)).unwrap().clone();
        snapshot.observed.replication.insert(member, serde_json::from_value(status).unwrap());
    }
    snapshot
}

#[test]
fn forecast_of_each_product_follows_the_state_of_its_standby() {
    for (example, standby, loss, expected) in [
        (CHAT, Standby::Paused, LossScope::Host, Recovery::Manual),
        (CHAT, Standby::Silent, LossScope::Host, Recovery::None),
        (DATA_MOVER, Standby::Healthy, LossScope::Server, Recovery::Automatic),
        (DATA_MOVER, Standby::Healthy, LossScope::Host, Recovery::Automatic),
        (DATA_MOVER, Standby::Paused, LossScope::Server, Recovery::Manual),
        (DATA_MOVER, Standby::Down, LossScope::Server, Recovery::None),
        (GENESYS, Standby::Paused, LossScope::Host, Recovery::Manual),
        (GENESYS, Standby::Silent, LossScope::Server, Recovery::None),
        (HORIZON, Standby::Broken, LossScope::Host, Recovery::Manual),
        // POM has no forced runbook.
        (POM, Standby::Healthy, LossScope::Server, Recovery::None),
        (POM, Standby::Healthy, LossScope::Host, Recovery::None),
    ] {
        let outcome = forecast_of(&observe_example(example, standby), loss);

        let case = format!("{} with {standby:?} after {loss:?}: {outcome}", example.0);
        assert_eq!(outcome.recovery, expected, "{case}");
        assert_eq!(outcome.data_loss == Some(DataLoss::Possible), expected != Recovery::None, "{case}");
        let accepts_loss = outcome.command.is_some_and(|command| command.contains("--accept-data-loss"));
        assert_eq!(accepts_loss, expected == Recovery::Manual, "{case}");
    }
}
