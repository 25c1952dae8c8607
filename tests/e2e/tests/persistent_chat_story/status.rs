//! What status says about the pool after changes that were made without Baton.

mod long {
    use std::time::Duration;

    use anyhow::ensure;
    use baton_lab::{
        persistent_chat::{CHAT, DATABASE, GROUP, PersistentChatSite::Atlanta, PersistentChatSite::Dallas},
        sqlserver::world::{SimulationState, database::DatabaseState},
        story::{RunOutputVerbosity, ScenarioReporter, command},
    };
    use baton_system_tests::{
        contract::ProductLab as _,
        verdict::{wait_for_service, wait_until_healthy},
    };
    use baton_test_kit::poll::poll_until;

    use crate::{contract::Lab, standby_health::assert_refused};

    const FAST_CHECKS: &str = "
components: { database: { every: 1s }, pool: { every: 1s }, pool-servers: { every: 1s } }
samples: { log-shipping: { every: 1s } }";

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn status_follows_changes_that_were_made_without_baton() {
        let mut lab = Lab::start(false).await.expect("a lab");
        lab.apply_overrides(FAST_CHECKS).expect("faster checks");
        wait_until_healthy(lab.cluster(), GROUP);

        service_is_down_without_any_chat_server(&lab).await;
        read_only_database_is_not_serving(&lab).await;
        mirror_failover_keeps_serving_and_blocks_switchover(&lab);
        leftover_secondary_configuration_does_not_hide_the_primary(&mut lab).await;
    }

    fn wait_for_status(lab: &Lab, expected: &str) -> String {
        let shown = poll_until(Duration::from_secs(120), expected, || {
            let status = String::from_utf8(lab.cluster().baton(&["status", GROUP])?.stdout)?;
            ensure!(status.contains(expected), "{status}");
            Ok(status)
        });
        shown.expect("the status")
    }

    async fn service_is_down_without_any_chat_server(lab: &Lab) {
        for (machine, expected) in Atlanta.chat().iter().zip(["degraded", "down"]) {
            lab.chat.fleet.service(machine, CHAT, "stop").await.expect("stopped");
            wait_for_service(lab.cluster(), GROUP, expected, "pool");
        }

        for machine in Atlanta.chat() {
            lab.chat.fleet.service(&machine, CHAT, "start").await.expect("started");
        }
        wait_until_healthy(lab.cluster(), GROUP);
    }

    async fn read_only_database_is_not_serving(lab: &Lab) {
        let alter = |option| format!("ALTER DATABASE mgc SET {option} WITH ROLLBACK IMMEDIATE");
        lab.chat.run_in_master(Atlanta, &alter("READ_ONLY")).await.expect("altered");
        wait_for_service(lab.cluster(), GROUP, "no_commits", "SET READ_WRITE");

        lab.chat.run_in_master(Atlanta, &alter("READ_WRITE")).await.expect("altered");
        wait_until_healthy(lab.cluster(), GROUP);
    }

    fn mirror_failover_keeps_serving_and_blocks_switchover(lab: &Lab) {
        let set_state = |state: DatabaseState, principal: Option<&str>| {
            let changed = lab.chat.control().change(|world| {
                let copy = world.database_mut(&Atlanta.instance(), DATABASE).expect("mgc");
                (copy.state, copy.mirror_of) = (state, principal.map(str::to_owned));
            });
            changed.expect("the simulator's state");
        };

        set_state(DatabaseState::Restoring, Some("TCP://atl-sql-2:5022"));
        wait_for_status(lab, "served by its mirror");
        wait_until_healthy(lab.cluster(), GROUP);
        assert_refused(&lab.chat, &["switchover", GROUP, "--reason", "a test"], &[], &["Invoke-CsDatabaseFailover"]);
        set_state(DatabaseState::Online, None);
    }

    /// Microsoft's "Change roles" leaves a disabled secondary configuration on the primary.
    async fn leftover_secondary_configuration_does_not_hide_the_primary(lab: &mut Lab) {
        let leave_behind = |world: &mut SimulationState| {
            let leftover = world.servers[&Dallas.instance()].msdb.shipped_to.clone();
            world.servers.get_mut(&Atlanta.instance()).expect("the primary").msdb.shipped_to = leftover;
        };
        lab.chat.control().change(leave_behind).expect("the simulator's state");

        for runbook in ["start", "switchover"] {
            let (reporter, run) = (&mut ScenarioReporter::new(GROUP), ["run", GROUP, runbook, "--reason", "a test"]);
            command::run(lab.cluster(), reporter, RunOutputVerbosity::Quiet, &run).expect("the run succeeds");
            assert!(!wait_for_status(lab, "service: serving").contains("recovered manually"));
        }
        lab.check_replicates_from(1).await.expect("the pair works");
    }
}
