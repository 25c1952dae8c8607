//! Checks that the forecast names the first run after a loss of the primary, in a group whose standby may be impaired.

use baton_engine::state::{Group, Run};
use baton_model::time::TimeSpan;
use baton_status::forecast::{LossForecast, LossScope, Recovery};

use super::Simulator;
use crate::{
    operator::{OperatorCommand, advice::FORECAST},
    plan::{
        InjectedFault,
        outage::{GROUP, LOST, OutageScenario, SERVER_FAULTS},
    },
    random_streams::NamedRandomStream,
};

/// Longer than the product's `grace`, and than the delay of each of its repairs.
const QUIET_TICKS: u64 = 1_200;
const SETTLE_TICKS_MAX: u64 = 6_000;
/// How long the first run may take to start.
const WATCH_TICKS: u64 = 1_500;
/// If the cooldown ends about when the restart is due, the time that a status request takes decides which comes first.
const COOLDOWN_MARGIN: TimeSpan = TimeSpan::from_secs(5);

impl Simulator {
    pub(super) fn check_forecast(&mut self, scenario: OutageScenario) {
        let mut rng = NamedRandomStream::of(self.plan.seed, &["forecast"]);
        let primary = self.with_group(|group| group.primary.to_string());
        let standbys = Vec::from_iter(scenario.hosts().iter().filter(|host| **host != primary));
        let standby = rng.pick(&standbys).to_string();
        match rng.up_to(4) {
            0 => self.inject_fault(&InjectedFault::PowerCut { who: standby, ticks: LOST }),
            1 => self.inject_fault(&InjectedFault::Dies { host: standby, service: "postgresql".to_owned() }),
            2 => self.inject_fault(&InjectedFault::Impairs {
                host: standby,
                fault: *rng.pick(&SERVER_FAULTS),
                ticks: LOST,
            }),
            _ => {}
        }
        if !self.wait_until_quiet() || !self.wait_for_command(OperatorCommand::ReadForecast) {
            return;
        }

        let (scope, loss) = match rng.one_in(2) {
            true => (LossScope::Server, InjectedFault::Dies { host: primary, service: "postgresql".to_owned() }),
            false => (LossScope::Host, InjectedFault::PowerCut { who: primary, ticks: LOST }),
        };
        let Some(record) = self.operator_log.all().into_iter().rfind(|record| record.verb == FORECAST) else {
            return self.record_violation("forecast", "status has failed");
        };
        let forecasts: Vec<LossForecast> = serde_json::from_str(&record.token).expect("forecasts");
        let Some(forecast) = forecasts.into_iter().find(|own| own.loss == scope) else {
            return self.record_violation("forecast", "status has no forecast");
        };

        self.trace.record("", format!("== {forecast}"));
        let last_run = self.with_group(|group| group.last_run);
        self.inject_fault(&loss);
        let deadline = self.tick + WATCH_TICKS;
        let mut first_run = None;
        while first_run.is_none() && self.tick < deadline && self.step() {
            let is_recovery =
                |run: &&Run| run.id.number > last_run && ["failover", "start"].contains(&run.plan.runbook.as_str());
            let state = self.history.latest();
            first_run =
                state.runs.values().find(is_recovery).map(|run| (run.plan.runbook.clone(), run.plan.new.clone()));
        }

        let outcome = &forecast.outcome;
        let automatic = outcome.runbook.clone().filter(|_| outcome.recovery == Recovery::Automatic);
        self.coverage.add("forecast", &format!("{} {}:", scope.as_str(), outcome.recovery.as_str()), 1);
        if self.violation.is_none() && automatic.map(|runbook| (runbook, outcome.to.clone())) != first_run {
            self.record_violation("forecast", format!("{forecast}; but the first run was {first_run:?}"));
        }
    }

    fn with_group<T>(&self, read: impl FnOnce(&Group) -> T) -> T {
        let state = self.history.latest();
        read(state.groups.iter().find(|(name, _)| name.as_str() == GROUP).expect("the group was applied").1)
    }

    /// Returns false if an invariant was violated, or the repairs keep running.
    fn wait_until_quiet(&mut self) -> bool {
        let (deadline, mut busy_at) = (self.tick + SETTLE_TICKS_MAX, self.tick);
        while self.tick < deadline && self.step() {
            let now = self.history.latest().latest;
            let (has_run, is_near_cooldown_end) = self.with_group(|group| {
                let cooldown = group.definition.automatic.as_ref().map(|rule| rule.cooldown);
                let left = cooldown.and_then(|cooldown| group.automatic.remaining_cooldown(cooldown, now));
                (group.open_run.is_some(), left.is_some_and(|left| left < COOLDOWN_MARGIN))
            });
            if has_run {
                busy_at = self.tick;
            } else if self.tick - busy_at >= QUIET_TICKS && !is_near_cooldown_end {
                return true;
            }
        }
        self.coverage.add("forecast", "not checked:", 1);
        false
    }
}
