//! Keeps the outages that a run causes on purpose from counting as failures of the primary.

use std::borrow::Cow;

use baton_engine::{failure_detection::CoordinatorHealthReport, supersession::PlannedDowntime};
use baton_model::ids::GroupName;

use super::AutomaticFailoverMonitor;

impl AutomaticFailoverMonitor {
    /// Returns the reports without what the group's unfinished run may have caused. That lasts for the policy's grace
    /// period after the run, because services need time to start.
    pub(super) fn without_planned_downtime<'r>(
        &self,
        name: &GroupName,
        reports: &'r [CoordinatorHealthReport],
    ) -> Cow<'r, [CoordinatorHealthReport]> {
        let now = self.now();
        let current = self.log.with(|replica| PlannedDowntime::of(&replica.state, name, now));
        let mut term_state = self.lock();
        let Some(watched) = term_state.watched.get_mut(name) else { return Cow::Borrowed(reports) };
        if let Some(monitored) = watched.policy.as_ref().filter(|_| current != PlannedDowntime::default()) {
            watched.planned = Some((current, now.plus(monitored.policy.grace)));
        }
        watched.planned.take_if(|(_, until)| *until < now);
        let Some((planned, _)) = &watched.planned else { return Cow::Borrowed(reports) };
        let mut reports = reports.to_vec();
        for report in &mut reports {
            report.observations.retain(|host, _| !planned.stopped.contains(host));
            report.connected.extend(planned.rebooting.iter().cloned());
        }
        Cow::Owned(reports)
    }
}
