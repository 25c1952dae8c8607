//! Checks the decisions, the forecast and the advice against each other, for generated outages.

use std::cell::RefCell;

use baton_planner::PlanRequest;
use baton_status::forecast::{ForecastOutcome, LossScope, Recovery};
use proptest::{
    prelude::*,
    sample::select,
    test_runner::{Config, TestRunner},
};

use super::{Server::*, *};
use crate::forecast::{FailedRecoveries, ForecastInput, VotingCoordinator, forecast};

#[derive(Debug)]
struct Outage {
    setup: Setup,
    /// The primary first.
    servers: Vec<Server>,
}

fn outages() -> impl Strategy<Value = Outage> {
    use Automation::*;
    let automation = select(vec![On, On, On, InCooldown, Observe, Paused, Disarmed]);
    let setup = (2..=3_usize, 2..=3_u8, select(vec![true, true, false]), automation, select(vec![0, 0, 0, 1, 2]));
    let standby = || {
        prop_oneof![
            (0..10_u64).prop_map(Running),
            (0..100_u64).prop_map(Running),
            select(vec![Impaired, Restarted, Server::Paused, Silent, Down, HostLost]),
        ]
    };

    (setup, select(vec![Down, HostLost]), standby(), standby()).prop_map(|(setup, primary, second, third)| {
        let (servers, version, is_synchronous, automation, detached) = setup;
        let setup = Setup { servers, version, is_synchronous, automation, detached: detached.min(servers - 1) };
        Outage { setup, servers: [primary, second, third][..servers].to_vec() }
    })
}

pub(super) fn forecast_of(snapshot: &GroupSnapshot, scope: LossScope) -> ForecastOutcome {
    let coordinators = [VotingCoordinator { is_up: true, ..VotingCoordinator::default() }];
    let failed = &FailedRecoveries::find(&snapshot.state, snapshot.name(), &snapshot.observed).unwrap();
    let input =
        ForecastInput { snapshot, failed, failing_samples: &[], coordinators: &coordinators, fencing_obstacle: None };
    forecast(&input).into_iter().find(|own| own.loss == scope).unwrap().outcome
}

/// Reads the command as `baton` does, and asks the planner and admission.
pub(super) fn check_admitted(snapshot: &GroupSnapshot, command: &str) {
    let words = Vec::from_iter(command.split(' '));
    let (runbook, options) = match &words[1..] {
        ["run", "orders", runbook, options @ ..] | [runbook, "orders", options @ ..] => (runbook, options),
        _ => panic!("unknown command: {command}"),
    };
    let values = |option: &'static str| options.windows(2).filter(move |pair| pair[0] == option).map(|pair| pair[1]);
    let request = PlanRequest {
        overrides: values("--override").map(|own| (own.trim_end_matches("=…").to_owned(), "off".to_owned())).collect(),
        accepted_data_loss: options.contains(&"--accept-data-loss"),
        ..snapshot.request(&name(runbook), values("--to").next().map(name))
    };

    let plan = snapshot.plan_for_operator(&request).unwrap_or_else(|fault| panic!("{command}: {fault}"));
    let admission = snapshot.observed.decide(&snapshot.state, &plan, RunTrigger::Operator);
    assert_eq!(admission.blockers, [], "{command}");
    assert!(request.accepted_data_loss || (admission.data_at_risk.is_empty() && !plan.loses_data), "{command}");
}

impl Outage {
    /// Whether a standby can get every acknowledged commit, and the old primary cannot acknowledge more.
    fn has_safe_target(&self) -> bool {
        let in_service = &self.servers[1..=self.setup.in_service().len()];
        let has_its_wal = |server: &Server| matches!(server, Running(_) | Impaired);
        match self.servers[0] {
            Down => in_service.iter().any(|server| has_its_wal(server) || *server == Restarted),
            _ => self.setup.is_synchronous && !in_service.is_empty() && in_service.iter().all(has_its_wal),
        }
    }

    /// Returns how the service is restored.
    fn check(&self, base: &GroupSnapshot) -> Recovery {
        let (snapshot, is_host_lost) = (observe(base, &self.servers), self.servers[0] == HostLost);
        let mut leader = ModelLeader::new(snapshot.clone());
        let first_run = leader.run(5, is_recovery).and_then(|(_, step)| match step {
            NextStep::Start(run) => Some((run.plan.runbook.clone(), run.plan.new.clone())),
            _ => None,
        });

        let during = forecast_of(&snapshot, LossScope::Server);
        // The leader tries a failover that needs a silent standby, but the forecast does not count on it.
        if !self.servers.contains(&Silent) {
            let is_armed =
                [Automation::On, Automation::InCooldown][..=usize::from(is_host_lost)].contains(&self.setup.automation);
            let fails_over = first_run.as_ref().is_some_and(|(_, to)| to.is_some());
            assert_eq!(fails_over, is_armed && self.has_safe_target());

            let healthy = observe(base, &[&[UP], &self.servers[1..]].concat());
            let before = forecast_of(&healthy, if is_host_lost { LossScope::Host } else { LossScope::Server });
            for outcome in [&before, &during] {
                let automatic = outcome.runbook.clone().filter(|_| outcome.recovery == Recovery::Automatic);
                assert_eq!(automatic.map(|runbook| (runbook, outcome.to.clone())), first_run, "{outcome}");
            }
        }

        let has_host = self.servers.iter().any(|server| *server != HostLost);
        assert_eq!(during.recovery != Recovery::None, has_host, "{during}");
        during.command.iter().for_each(|command| check_admitted(&snapshot, command));
        during.recovery
    }
}

fn check_outages(cases: u32) {
    let (bases, recoveries) = (RefCell::new(BTreeMap::new()), RefCell::new(BTreeSet::new()));
    let config = Config { cases, failure_persistence: None, ..Config::default() };
    let result = TestRunner::new(config).run(&outages(), |outage| {
        let base = bases.borrow_mut().entry(outage.setup).or_insert_with(|| outage.setup.snapshot()).clone();
        let recovery = outage.check(&base);
        recoveries.borrow_mut().insert(recovery);
        Ok(())
    });
    result.unwrap_or_else(|failure| panic!("{failure}"));
    assert!(recoveries.borrow().is_superset(&[Recovery::Automatic, Recovery::Manual].into()));
}

mod slow {
    #[test]
    fn every_outage_has_the_forecast_run_or_admitted_advice() {
        super::check_outages(150);
    }
}

mod long {
    #[test]
    fn every_outage_has_the_forecast_run_or_admitted_advice() {
        let cases = std::env::var("BATON_CASES").map_or(2_000, |text| text.parse().expect("a number of cases"));
        super::check_outages(cases);
    }
}
