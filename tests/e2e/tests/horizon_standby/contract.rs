//! Tests Horizon DaaS against the contract of all products.

use anyhow::{Result, ensure};
use baton_lab::{
    cluster::TestBatonCluster,
    horizon::{ApplianceDatabase, HorizonOrganization, appliance::ApplianceService},
};
use baton_system_tests::contract::{self, Case, LabService, Loss, ProductLab};

use crate::lab::{HorizonTestEnvironment, PROVIDER};

const APPLIANCES: [&str; 2] = ["sp-a", "sp-b"];

mod long {
    use baton_lab::story::{RunOutputVerbosity, ScenarioReporter, command};

    use super::*;
    use crate::lab::WAIT_TIMEOUT;

    baton_system_tests::contract_tests!(check_contract);
    baton_system_tests::application_tests!(check_contract);

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn start_brings_up_standby_but_not_former_primary() {
        let mut lab = Lab::start().await;
        lab.stop_services().await;
        for name in APPLIANCES {
            lab.horizon.installation.world.stop_slons(&lab.horizon.appliance(name)).expect("stopped");
        }
        lab.horizon.run(&["run", PROVIDER, "start"]);
        lab.check_replicates_from(0).await.expect("the pair works");
        assert!(lab.runs_dtservice("sp-b").await);

        lab.horizon.run(&["failover", PROVIDER, &format!("--accept-data-loss={PROVIDER}")]);
        lab.stop_services().await;
        lab.horizon.run(&["run", PROVIDER, "start"]);
        lab.horizon.assert_serves("sp-b").await;
        assert!(!lab.runs_dtservice("sp-a").await);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn start_leaves_writable_appliance_stopped_after_aborted_rejoin() {
        let lab = Lab::start().await;
        let (horizon, rejoin) = (&lab.horizon, ["run", PROVIDER, "rejoin", "-i", "member=a"]);
        horizon.wait_for_standby(PROVIDER, "b", "ready", "replicating");
        horizon.run(&["failover", PROVIDER, &format!("--accept-data-loss={PROVIDER}")]);
        horizon.sql("sp-b", "alter table session add note text").await;
        assert!(horizon.assert_refused(&rejoin).contains("public.session.note"));
        horizon.sql("sp-a", "alter table session add note text").await;

        // The run halts after it has dropped the replication schema of sp-a.
        std::fs::remove_file(horizon.appliance("sp-a").slon_script(ApplianceDatabase::Fdb)).expect("the script");
        let (cluster, mut reporter) = (&horizon.installation.cluster, ScenarioReporter::new("horizon-daas"));
        let rejoin = [&rejoin[..], &["--reason", "test"]].concat();
        assert!(command::run(cluster, &mut reporter, RunOutputVerbosity::Quiet, &rejoin).is_err());
        horizon.abort_halted_run(PROVIDER);
        horizon.sql("sp-a", "insert into canary values ('still writable')").await;

        horizon.run(&["run", PROVIDER, "start"]);
        horizon.assert_serves("sp-b").await;
        assert!(!lab.runs_dtservice("sp-a").await);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn failed_av_setup_halts_switchover_after_the_services_have_started() {
        let lab = Lab::start().await;
        lab.horizon.wait_for_standby(PROVIDER, "b", "ready", "replicating");
        std::fs::write(lab.horizon.appliance("sp-b").av_setup(), "#!/bin/sh\nexit 1\n").expect("the script");

        let (_, output) = lab.horizon.attempt(&["switchover", PROVIDER]);
        assert_eq!(lab.horizon.newest_run(PROVIDER)["phase"], "halted", "{output}");
        lab.horizon.assert_serves("sp-b").await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn adopt_points_services_to_origin_that_was_moved_by_hand() {
        let mut lab = Lab::start().await;
        let (horizon, world) = (&lab.horizon, &lab.horizon.installation.world);
        horizon.wait_for_standby(PROVIDER, "b", "ready", "replicating");
        horizon.assert_refused(&["adopt", PROVIDER]);
        let script = world.pairs()[0].preamble()
            + "lock set (id = 1, origin = 1);\nmove set (id = 1, old origin = 1, new origin = 2);\n\
               wait for event (origin = 1, confirmed = 2, wait on = 1, timeout = 60);\n";
        world.slonik("move the set", &script, WAIT_TIMEOUT).await.expect("moved");
        horizon.wait_for_alert(PROVIDER, "drift");

        horizon.run(&["adopt", PROVIDER]);
        assert_eq!(horizon.count("sp-b", "appliance where name = 'sp-b' and capabilities & 192 = 192").await, 1);
        assert!(horizon.count("sp-b", "av_setup_run").await > 0);
        let [old, new] = APPLIANCES.map(|name| horizon.appliance(name).server().to_string());
        for name in APPLIANCES {
            let urls = std::fs::read_to_string(horizon.appliance(name).application_properties()).expect("a file");
            assert!(urls.contains(&new) && !urls.contains(&old), "{name}: {urls}");
            assert!(lab.runs_dtservice(name).await);
        }
        lab.check_replicates_from(1).await.expect("the pair works");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn rejoin_of_healthy_standby_lists_no_lost_rows() {
        let mut lab = Lab::start().await;
        lab.horizon.wait_for_standby(PROVIDER, "b", "ready", "replicating");
        lab.horizon.run(&["failover", PROVIDER, &format!("--accept-data-loss={PROVIDER}")]);
        lab.horizon.run(&["run", PROVIDER, "rejoin", "-i", "member=a"]);
        lab.check_replicates_from(1).await.expect("the pair works");
        lab.horizon.wait_for_standby(PROVIDER, "a", "ready", "replicating");
        // b is now node 1, like the origin in the failover's evidence.
        lab.horizon.run(&["switchover", PROVIDER]);
        lab.horizon.wait_for_standby(PROVIDER, "b", "ready", "replicating");

        let run = lab.horizon.run(&["run", PROVIDER, "rejoin", "-i", "member=b"]);
        let (_, listed) = lab.horizon.baton(&["lost-rows", &run, "--format", "sql"]);
        assert!(!listed.contains("contract 1"), "{listed}");
        lab.check_replicates_from(0).await.expect("the pair works");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn returned_primary_stops_serving_and_keeps_its_lost_rows() {
    let mut lab = Lab::start().await;
    lab.horizon.wait_for_standby(PROVIDER, "b", "ready", "replicating");
    lab.horizon.crash("sp-a");
    lab.horizon.run(&[
        "failover",
        PROVIDER,
        &format!("--accept-data-loss={PROVIDER}"),
        "--override",
        "lease=it is off",
    ]);

    let stops = lab.horizon.service_stops();
    lab.horizon.boot("sp-a").await;
    baton_test_kit::poll::until("the services of sp-a have stopped", || {
        lab.horizon.service_stops() >= stops + ApplianceService::ALL.len()
    })
    .await;
    lab.horizon.assert_serves("sp-b").await;

    assert!(!lab.runs_dtservice("sp-a").await);
    lab.horizon.sql("sp-a", "insert into canary values ('only on sp-a')").await;
    let rejoin = lab.horizon.run(&["run", PROVIDER, "rejoin", "-i", "member=a"]);
    let (_, listed) = lab.horizon.baton(&["lost-rows", &rejoin, "--format", "sql"]);
    assert!(listed.contains("only on sp-a"), "{listed}");
    lab.check_replicates_from(1).await.expect("the pair works");
    assert!(lab.runs_dtservice("sp-a").await);
}

async fn check_contract(case: Case) {
    contract::check(&mut Lab::start().await, case).await.expect("the contract holds");
}

struct Lab {
    horizon: HorizonTestEnvironment,
    commits: i64,
}

impl Lab {
    async fn start() -> Self {
        Self { horizon: HorizonTestEnvironment::build(false).await, commits: 0 }
    }

    async fn stop_services(&self) {
        let world = &self.horizon.installation.world;
        for (name, service) in APPLIANCES.iter().flat_map(|name| ApplianceService::ALL.map(|service| (name, service))) {
            world.service(&self.horizon.appliance(name), service, "stop").await.expect("stopped");
        }
    }

    async fn runs_dtservice(&self, name: &str) -> bool {
        let world = &self.horizon.installation.world;
        world.service(&self.horizon.appliance(name), ApplianceService::DtService, "status").await.is_ok()
    }
}

impl ProductLab for Lab {
    fn cluster(&self) -> &TestBatonCluster {
        &self.horizon.installation.cluster
    }

    fn group(&self) -> &'static str {
        PROVIDER
    }

    fn apply_overrides(&self, overrides: &str) -> Result<()> {
        self.horizon.installation.group_file(HorizonOrganization::Provider).apply_overrides(self.cluster(), overrides)
    }

    fn services(&self) -> Vec<LabService> {
        let of_appliance = |name: &str| {
            let appliance = self.horizon.appliance(name);
            ApplianceService::ALL.map(|service| LabService {
                name: service.name().to_owned(),
                host: [appliance.name.clone(), appliance.server().ip().to_string()],
                command: appliance.service_command(),
                effects: appliance.effects(),
                is_primary_only: false,
            })
        };
        APPLIANCES.into_iter().flat_map(of_appliance).collect()
    }

    async fn settings(&self) -> Result<String> {
        let files = self.horizon.installation.properties()?.into_values();
        let mut settings: String = files.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).collect();
        let query = "select string_agg(name || ' ' || capabilities, ', ' order by name) from appliance";
        settings += self.horizon.connect(APPLIANCES[0]).await.query_one(query, &[]).await?.get(0);
        Ok(settings)
    }

    async fn lose(&mut self, member: usize, loss: Loss) -> Result<()> {
        match loss {
            Loss::Server => {
                self.horizon.installation.world.server(&self.horizon.appliance(APPLIANCES[member])).stop().await?
            }
            Loss::Host => self.horizon.crash(APPLIANCES[member]),
        }
        Ok(())
    }

    async fn restart(&mut self, member: usize, loss: Loss) -> Result<()> {
        match loss {
            Loss::Server => {
                self.horizon.installation.world.server(&self.horizon.appliance(APPLIANCES[member])).start().await?
            }
            Loss::Host => self.horizon.boot(APPLIANCES[member]).await,
        }
        Ok(())
    }

    async fn check_replicates_from(&mut self, primary: usize) -> Result<()> {
        let (horizon, [origin, subscriber]) = (&self.horizon, [APPLIANCES[primary], APPLIANCES[1 - primary]]);
        horizon.assert_serves(origin).await;
        self.commits += 1;
        let insert = format!("insert into canary values ('contract {}')", self.commits);
        ensure!(horizon.connect(subscriber).await.batch_execute(&insert).await.is_err(), "{subscriber} accepts writes");
        horizon.sql(origin, &insert).await;
        // Its test row is committed later, so it also arrives later.
        let world = &horizon.installation.world;
        world.verify(&horizon.appliance(origin), &horizon.appliance(subscriber), ApplianceDatabase::Fdb).await?;
        for name in APPLIANCES {
            ensure!(
                horizon.count(name, "canary where id like 'contract %'").await == self.commits,
                "{name} lacks rows"
            );
        }
        Ok(())
    }
}
