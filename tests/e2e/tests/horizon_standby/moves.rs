//! Regression tests for switchovers, failovers and rejoins that lost data, left the service down or raised false
//! alerts.

use std::{fs, path::PathBuf, process::Command};

use anyhow::ensure;
use baton_lab::{
    horizon::{ApplianceDatabase, HorizonOrganization, appliance::ApplianceService},
    story::command::PRIMARY_IS_OFF,
};
use baton_system_tests::verdict::{wait_for_service, wait_until_healthy};
use baton_test_kit::poll::poll_until;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::lab::{HorizonTestEnvironment, PROVIDER, TENANT, WAIT_TIMEOUT};

const ACCEPT_PROVIDER: &str = "--accept-data-loss=desktone-provider";

/// Returns the path of the database dump that the run's `slony.subscribe` step reports.
fn saved_dump(run: &Value) -> String {
    let text = run.to_string();
    let (_, rest) = text.split_once("and backed up to ").unwrap_or_else(|| panic!("no dump: {run}"));
    rest.split_inclusive(".dump").next().expect("a path").to_owned()
}

async fn create_table_outside_the_set(lab: &HorizonTestEnvironment) {
    for appliance in ["sp-a", "sp-b"] {
        lab.sql(appliance, "create table upgrade (id int primary key, note text)").await;
    }
    lab.sql("sp-a", "insert into upgrade select n, 'it''s row ' || n from generate_series(1, 50) n").await;
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn promote_finishes_although_database_of_living_appliance_is_down() {
        let lab = HorizonTestEnvironment::build(false).await;
        lab.wait_for_standby(PROVIDER, "b", "ready", "replicating");
        lab.installation.world.server(&lab.appliance("sp-a")).stop().await.expect("stopped");
        lab.run(&["failover", PROVIDER, ACCEPT_PROVIDER]);
        lab.run(&["run", PROVIDER, "promote"]);
        lab.assert_serves("sp-b").await;
        lab.sql("sp-b", "insert into canary values ('after the promotion')").await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn rows_not_replicated_by_slony_are_recoverable_after_failover_and_rejoin() {
        let mut lab = HorizonTestEnvironment::build(false).await;
        create_table_outside_the_set(&lab).await;
        lab.wait_for_standby(PROVIDER, "b", "not_ready", "table fdb.public.upgrade");
        lab.assert_refused(&["switchover", PROVIDER]);

        lab.crash("sp-a");
        lab.assert_refused(&["failover", PROVIDER]);
        lab.run(&["failover", PROVIDER, ACCEPT_PROVIDER, PRIMARY_IS_OFF]);
        lab.assert_serves("sp-b").await;

        // Boot the old primary, which still considers itself the Slony origin. The new primary has no Slony schema yet.
        lab.boot("sp-a").await;
        let alert = lab.wait_for_alert(PROVIDER, "drift");
        assert!(alert.contains("TWO ACTIVE"), "{alert}");
        lab.run(&["run", PROVIDER, "promote"]);
        // Insert a row on the old primary. The `promote` runbook has dropped that server's Slony log, so the row is not
        // queued for replication.
        lab.sql("sp-a", "insert into canary values ('after the promotion')").await;

        let rejoin = lab.run(&["run", PROVIDER, "rejoin", "-i", "member=a"]);
        assert_eq!(lab.count("sp-a", "upgrade").await, 0, "the subscription has replaced the rows");
        let listed = lab.installation.cluster.baton(&["lost-rows", &rejoin, "--format", "sql"]).expect("baton starts");
        lab.sql("sp-b", &String::from_utf8_lossy(&listed.stdout)).await;
        assert_eq!(lab.count("sp-b", "upgrade where note = 'it''s row ' || id").await, 50);
        assert_eq!(lab.count("sp-b", "canary where id = 'after the promotion'").await, 1);
        let dump = saved_dump(&lab.newest_run(PROVIDER));
        let restored = Command::new("pg_restore").args(["-a", "-t", "upgrade", "-f", "-", &dump]).output();
        assert_eq!(
            String::from_utf8_lossy(&restored.expect("pg_restore starts").stdout).matches("it's row").count(),
            50
        );
        lab.wait_for_standby(PROVIDER, "a", "ready", "replicating");
        lab.wait_for_no_alerts(PROVIDER);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn status_raises_alerts_only_for_faults_of_the_origin() {
        let lab = HorizonTestEnvironment::build(false).await;
        switchover_prechecks_pass_under_write_load(&lab).await;
        status_prints_repair_for_origin_table_that_rejects_writes(&lab).await;
        hung_or_stopped_service_degrades_the_group(&lab).await;
    }

    async fn switchover_prechecks_pass_under_write_load(lab: &HorizonTestEnvironment) {
        let writers = lab.installation.start_writers();
        // Request a plan to run the prechecks. It performs the same dry run as Baton's periodic check of whether a runbook
        // could run.
        let plan = poll_until(WAIT_TIMEOUT, "plan with changes in transit", || {
            let plan = lab.installation.cluster.json(&["plan", PROVIDER, "switchover"])?.to_string();
            ensure!(
                plan.contains("changes are in transit") || plan.contains("sp-b is missing"),
                "no change is pending"
            );
            Ok(plan)
        });
        assert!(!plan.expect("a plan").contains("sp-b is missing"), "changes in transit fail the precheck");
        lab.wait_for_standby(PROVIDER, "b", "ready", "replicating");
        lab.wait_for_no_alerts(PROVIDER);
        for (_, writer) in writers {
            writer.stop().await.expect("stopped");
        }
    }

    async fn hung_or_stopped_service_degrades_the_group(lab: &HorizonTestEnvironment) {
        let (cluster, primary) = (&lab.installation.cluster, lab.appliance("sp-a"));
        let file = lab.installation.group_file(HorizonOrganization::Provider);
        file.apply_overrides(cluster, "components: { services: { every: 1s, timeout: 2s } }").expect("a faster probe");
        wait_until_healthy(cluster, PROVIDER);

        let pid = fs::read_to_string(primary.path("/run/dtService.pid")).expect("its pid");
        let pid = Pid::from_raw(pid.trim().parse().expect("a number")).expect("a pid");
        kill_process(pid, Signal::STOP).expect("frozen");
        wait_for_service(cluster, PROVIDER, "degraded", "services");
        kill_process(pid, Signal::CONT).expect("thawed");
        wait_until_healthy(cluster, PROVIDER);

        lab.installation.world.service(&primary, ApplianceService::DtService, "stop").await.expect("stopped");
        wait_for_service(cluster, PROVIDER, "degraded", "dtService");
    }

    async fn status_prints_repair_for_origin_table_that_rejects_writes(lab: &HorizonTestEnvironment) {
        let cluster = &lab.installation.cluster;
        lab.sql("sp-a", "alter table canary disable trigger user; alter table canary enable trigger user").await;
        wait_for_service(cluster, PROVIDER, "degraded", "public.canary");
        let refusal = lab.assert_refused(&["run", PROVIDER, "start"]);
        assert!(refusal.contains("canary"), "{refusal}");

        let status = cluster.json(&["status", PROVIDER]).expect("a status");
        let cause = status["verdict"]["cause"].as_str().expect("a cause");
        lab.sql("sp-a", &cause[cause.find("SELECT").expect("a statement")..]).await;
        lab.sql("sp-a", "insert into canary values ('repaired')").await;
        lab.wait_for_no_alerts(PROVIDER);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn tables_of_an_upgrade_are_replicated_after_rejoin_and_failover() {
        let mut lab = HorizonTestEnvironment::build(false).await;
        let upgrade = r#"create table upgrade (id serial primary key); create table pool_member (person text not null);
                         create unique index "Member key" on pool_member (person)"#;
        for appliance in ["sp-a", "sp-b"] {
            lab.sql(appliance, upgrade).await;
        }
        lab.sql("sp-a", "insert into upgrade default values; insert into pool_member values ('before')").await;
        lab.sql("sp-a", "alter table session disable trigger _slony_logtrigger").await;
        // Only Baton names a node after its host.
        lab.sql("sp-a", "update _slony.sl_node set no_comment = 'Slave node' where no_id = 2").await;
        lab.wait_for_standby(PROVIDER, "b", "not_ready", "table fdb.public.upgrade");

        let rejoin = ["run", PROVIDER, "rejoin", "-i", "member=b"];
        lab.sql("sp-b", "create sequence stray").await;
        let refusal = lab.assert_refused(&rejoin);
        assert!(refusal.contains("public.stray"), "{refusal}");
        lab.sql("sp-b", "drop sequence stray").await;
        lab.run(&rejoin);
        lab.wait_for_standby(PROVIDER, "b", "ready", "replicating");
        assert_eq!(lab.count("sp-b", "upgrade, pool_member").await, 1);

        // The failover builds a new set.
        lab.crash("sp-a");
        lab.run(&["failover", PROVIDER, ACCEPT_PROVIDER, PRIMARY_IS_OFF, "-i", "permanent=true"]);
        assert_eq!(lab.count("sp-b", "_slony.sl_table where tab_idxname = 'Member key'").await, 1);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn horizon_tenant_promotion_requires_current_provider_primary_as_input() {
        let mut lab = HorizonTestEnvironment::build(true).await;
        lab.wait_for_standby(PROVIDER, "b", "ready", "replicating");
        lab.wait_for_standby(TENANT, "b", "ready", "replicating");
        // Switch the service provider's servers over to sp-b. Horizon's own `appliance` table still lists sp-a as the
        // primary afterwards.
        lab.run(&["switchover", PROVIDER]);
        lab.crash("ta-a");
        for wrong in ["provider=sp-a", "provider=ta-b"] {
            let refusal =
                lab.assert_refused(&["failover", TENANT, PRIMARY_IS_OFF, "-i", "permanent=true", "-i", wrong]);
            assert!(refusal.contains("current primary"), "{refusal}");
        }
        lab.run(&["failover", TENANT, &format!("--accept-data-loss={TENANT}"), PRIMARY_IS_OFF]);
        let refusal = lab.assert_refused(&["run", TENANT, "promote", "-i", "provider=sp-a"]);
        assert!(refusal.contains("current primary"), "{refusal}");
        lab.run(&["run", TENANT, "promote", "-i", "provider=sp-b"]);
        assert_eq!(lab.count("sp-b", "appliance where name = 'ta-b' and capabilities & 192 = 192").await, 1);

        // Fail over the service provider pair, then boot its old primary. That server comes back as a second Slony origin.
        lab.wait_for_standby(PROVIDER, "a", "ready", "replicating");
        lab.crash("sp-b");
        lab.run(&["failover", PROVIDER, ACCEPT_PROVIDER, PRIMARY_IS_OFF, "-i", "permanent=true"]);
        lab.boot("sp-b").await;
        lab.wait_for_alert(PROVIDER, "drift");
        let stops = lab.service_stops();
        let (_, output) = lab.attempt(&["run", TENANT, "promote", "-i", "provider=sp-b"]);
        assert_eq!(lab.service_stops(), stops, "{output}");
        lab.abort_halted_run(TENANT);
        lab.run(&["run", TENANT, "promote", "-i", "provider=sp-a"]);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn tenant_switchover_stops_nothing_while_provider_primary_is_lost() {
        let mut lab = HorizonTestEnvironment::build(true).await;
        lab.wait_for_standby(TENANT, "b", "ready", "replicating");
        lab.crash("sp-a");
        lab.wait_for_alert(PROVIDER, "hosts");
        let (_, output) = lab.attempt(&["switchover", TENANT]);
        assert!(lab.service_stops() == 0 && output.contains("provider_is_writable"), "{output}");
        lab.abort_halted_run(TENANT);

        lab.boot("sp-a").await;
        lab.run(&["switchover", TENANT]);
        assert_eq!(lab.count("sp-a", "appliance where name = 'ta-b' and capabilities & 192 = 192").await, 1);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn failed_switchover_leaves_service_running() {
        let lab = HorizonTestEnvironment::build(false).await;

        // Use `--override` to bypass the replication health check that would refuse the run. The run then starts, but a
        // precheck in the runbook must still halt it.
        create_table_outside_the_set(&lab).await;
        let (_, output) =
            lab.attempt(&["switchover", PROVIDER, "--override", "standby=test", ACCEPT_PROVIDER, "--anyway"]);
        assert!(output.contains("BTN-0791") && output.contains("table fdb.public.upgrade"), "{output}");
        assert_eq!(lab.service_stops(), 0);
        lab.abort_halted_run(PROVIDER);
        for appliance in ["sp-a", "sp-b"] {
            lab.sql(appliance, "drop table upgrade").await;
        }

        // These are the locks of a pg_dump of the standby.
        lab.wait_for_standby(PROVIDER, "b", "ready", "replicating");
        let backup = lab.connect("sp-b").await;
        backup.batch_execute("begin; lock _slony.sl_config_lock in access share mode").await.expect("locked");
        let (_, output) = lab.attempt(&["switchover", PROVIDER, "--anyway"]);
        assert!(output.contains("BTN-0770"), "{output}");
        assert_eq!(lab.service_stops(), 0);
        backup.batch_execute("commit").await.expect("ended");
        lab.abort_halted_run(PROVIDER);

        // An old write transaction is refused in advance, whichever database it is in.
        lab.wait_for_standby(PROVIDER, "b", "ready", "replicating");
        let mut endpoint = lab.installation.world.superuser(&lab.appliance("sp-a"), ApplianceDatabase::Fdb);
        "postgres".clone_into(&mut endpoint.database);
        let other = endpoint.connect().await.expect("a session");
        let pid: i32 = other.query_one("select pg_backend_pid()", &[]).await.expect("its process").get(0);
        // The precheck tolerates transactions of up to ten seconds.
        other.batch_execute("begin; create table report (id int); select pg_sleep(10)").await.expect("a transaction");
        let refusal = lab.assert_refused(&["switchover", PROVIDER]);
        let refusal = refusal.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(refusal.contains(&format!("pid {pid} in postgres")), "{refusal}");
        other.batch_execute("rollback").await.expect("ended");

        // A transaction that passes the precheck makes LOCK SET fail, after the services have stopped.
        let writer = lab.connect("sp-a").await;
        writer.batch_execute("begin; insert into canary values ('open')").await.expect("a transaction");
        let (_, output) = lab.attempt(&["switchover", PROVIDER, "--override", "transactions=test"]);
        lab.wait_for_alert(PROVIDER, "rollback");
        assert!(lab.service_stops() > 0, "{output}");
        lab.assert_serves("sp-a").await;
        writer.batch_execute("commit; insert into canary values ('afterwards')").await.expect("the set is unlocked");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn switchover_moves_only_the_addresses_and_capabilities() {
        let lab = HorizonTestEnvironment::build(false).await;
        missing_column_default_refuses_switchover_until_added(&lab).await;
        let expected = customize_properties(&lab);
        lab.run(&["switchover", PROVIDER]);

        lab.sql("sp-b", "insert into ledger_session (writer, number) values ('a client', 1)").await;
        for (path, text) in expected {
            assert_eq!(fs::read_to_string(path).expect("a file"), text);
        }
        for (name, primaries) in [("sp-a", 0), ("sp-b", 1)] {
            let capable = format!("appliance where name = '{name}' and capabilities & 192 = 192");
            assert_eq!(lab.count("sp-b", &capable).await, primaries, "{name}");
            let effects = lab.installation.world.effects(&lab.appliance(name)).expect("its journal");
            assert!(effects.iter().any(|effect| effect.subject == "av-setup" && effect.verb == "run"), "{name}");
        }
    }

    async fn missing_column_default_refuses_switchover_until_added(lab: &HorizonTestEnvironment) {
        let file = lab.installation.group_file(HorizonOrganization::Provider);
        file.apply_overrides(&lab.installation.cluster, "samples: { replication: { every: 1s } }")
            .expect("a faster sample");
        // The same default is printed differently with these settings.
        lab.sql(
            "sp-b",
            "alter database fdb set timezone = 'Asia/Tokyo'; alter database fdb set datestyle = 'ISO, DMY'",
        )
        .await;
        let change = "alter table ledger_session alter payload set default timestamptz '2030-01-02 00:00+00'";

        lab.sql("sp-a", change).await;
        lab.wait_for_standby(PROVIDER, "b", "not_ready", "table fdb.public.ledger_session");
        lab.wait_for_alert(PROVIDER, "databases/b");
        assert!(lab.assert_refused(&["switchover", PROVIDER]).contains("fdb.public.ledger_session"));

        lab.sql("sp-b", change).await;
        lab.wait_for_standby(PROVIDER, "b", "ready", "replicating");
    }

    /// Returns each changed file with the text that it must have after a switchover.
    fn customize_properties(lab: &HorizonTestEnvironment) -> Vec<(PathBuf, String)> {
        let [a, b] = ["sp-a", "sp-b"].map(|name| lab.appliance(name).server().ip().to_string());
        let (a_first, b_first) = (format!("db.hosts={a},{b}"), format!("db.hosts={b},127.0.0.9,{a}"));
        let mut expected = Vec::new();
        for name in ["sp-a", "sp-b"] {
            let appliance = lab.appliance(name);
            let (diagnose, fdb) = (appliance.application_properties(), appliance.properties(ApplianceDatabase::Fdb));
            let urls =
                fs::read_to_string(&diagnose).expect("a file").replace("ssl=true", &format!("ssl=true&tag={name}"));
            fs::write(&diagnose, &urls).expect("written");
            expected.push((diagnose, urls.replace(&format!("//{a}:"), &format!("//{b}:"))));
            let hosts = fs::read_to_string(&fdb).expect("a file");
            fs::write(&fdb, hosts.replace(&a_first, &format!("{a_first},127.0.0.9"))).expect("written");
            expected.push((fdb, hosts.replace(&a_first, &b_first)));
        }
        expected
    }
}
