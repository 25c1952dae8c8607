//! Tests the wait for a secondary that cannot catch up.

mod long {
    use baton_agent_host::action::ActionFailure;
    use baton_sqlserver::world::{database::DatabaseState, group::AvailabilityGroupClusterType};
    use serde_json::json;

    use crate::test_support::{SqlServerFixture, SqlServerFixtureConfig};

    #[tokio::test(flavor = "multi_thread")]
    async fn wait_for_database_that_cannot_recover_ends() {
        let servers = SqlServerFixture::start(SqlServerFixtureConfig::new(AvailabilityGroupClusterType::Wsfc)).await;
        let changed = servers.control.change(|world| {
            let copy = world.database_mut("S2", "db2").expect("the database");
            (copy.state, copy.lacks_file) = (DatabaseState::RecoveryPending, true);
        });
        changed.expect("the simulator's state");

        let result = servers.act("mssql.ag.synchronized", "S2", json!({ "wait": true }), 90).await;
        let Err(ActionFailure::Failed(fault)) = result else { panic!("{result:?}") };
        assert!(fault.message.contains("no progress for 30 s"), "{fault}");
    }
}
