//! Forecasts what would happen if the primary's server, host or site were lost now.
//!
//! It has no rules of its own about which run starts. It removes the lost hosts from the snapshot, and [`automatic`]
//! calls the leader's `decide`. If that starts nothing, [`advice`] finds the operator's command.

use std::{collections::BTreeSet, sync::Arc};

use baton_encoding::join_truncated;
use baton_engine::{
    progress::is_in_hook_after_move,
    state::{self, ReplicatedState, Run},
};
use baton_model::{
    group::Group,
    ids::{HostName, RunbookName, SampleName, SiteName},
    outcome::Fault,
    replication::ReplicationRole,
    runbook::Runbook,
    time::Moment,
};
use baton_status::forecast::{DataLoss, ForecastOutcome, LossForecast, LossScope};

use self::quorum::QuorumAfterLoss;
use crate::{GroupSnapshot, definitions};

mod advice;
mod automatic;
mod downtime;
mod failed_runs;
mod power_fence;
mod quorum;
mod restart;
mod target;

pub use failed_runs::FailedRecoveries;
pub use power_fence::find_wrong_devices;
pub use quorum::VotingCoordinator;

const NO_STANDBY: &str = "no usable standby would be left";
/// The number of hosts that a forecast names.
const NAMED_HOSTS_MAX: usize = 3;

/// Everything that the forecast of one group depends on.
pub struct ForecastInput<'a> {
    pub snapshot: &'a GroupSnapshot,
    pub failed: &'a FailedRecoveries,
    /// The samples whose last query has failed.
    pub failing_samples: &'a [(SampleName, HostName)],
    pub coordinators: &'a [VotingCoordinator],
    /// Why the primary's lease would not fence it, if it would not.
    pub fencing_obstacle: Option<String>,
}

/// Returns the forecast for each loss, or nothing while a run moves the role.
pub fn forecast(input: &ForecastInput<'_>) -> Vec<LossForecast> {
    let ForecastInput { snapshot, .. } = input;
    let (state, group, definition) = (&*snapshot.state, snapshot.group(), &*snapshot.definition);
    let open_move = state.open_run(&definition.name).filter(|run| run.plan.transfer_stage().is_some());
    if open_move.is_some_and(|run| !is_stuck_in_outage(snapshot, run)) {
        return Vec::new();
    }

    let hosts_where = |is_lost: &dyn Fn(&HostName) -> bool| -> BTreeSet<HostName> {
        definition.all_hosts().filter(|host| is_lost(host)).cloned().collect()
    };
    let is_of_primary = |host: &HostName| definition.member_of(host) == Some(&group.primary);
    let own_hosts = hosts_where(&is_of_primary);
    let mut losses = vec![
        (LossScope::Server, group.primary.to_string(), BTreeSet::new(), None),
        (LossScope::Host, join_truncated(&own_hosts, NAMED_HOSTS_MAX), own_hosts, None),
    ];
    losses.extend(definition.site_of(&group.primary).map(|site| {
        let hosts = hosts_where(&|host| is_of_primary(host) || site_of_host(definition, host) == Some(site));
        (LossScope::Site, site.to_string(), hosts, Some(site))
    }));

    let forecast_one = |(scope, name, hosts, site): (LossScope, String, BTreeSet<HostName>, Option<&SiteName>)| {
        let quorum = QuorumAfterLoss::count(input.coordinators, definition, &hosts, site);
        let mut unreachable = quorum.hosts_missed_by_leader(definition, &hosts);
        // Whether the primary's host is lost follows from the scope alone.
        unreachable.retain(|host| !is_of_primary(host));
        unreachable.extend(hosts);
        let mut after = (*snapshot).clone();
        after.observed = snapshot.observed.after_loss(&group.primary, &unreachable);

        let is_host_lost = after.observed.is_primary_host_lost(group, definition);
        let failed_start = input.failed.start.as_deref().filter(|_| !is_host_lost);
        let (is_site_lost, now) = (site.is_some(), snapshot.now);
        let loss =
            Loss { input, state, group, definition, now, after, is_host_lost, is_site_lost, failed_start, quorum };
        LossForecast::new(scope, name, loss.outcome())
    };
    losses.into_iter().map(forecast_one).collect()
}

/// Whether the operator may need the command that supersedes the run, because the primary or its host is down.
fn is_stuck_in_outage(snapshot: &GroupSnapshot, run: &Run) -> bool {
    let (group, observed) = (snapshot.group(), &snapshot.observed);
    let is_host_lost = group.primary_database_host().is_some_and(|host| !observed.is_connected(host));
    // A primary that a switchover has stopped returns from a reboot as a standby.
    let role = observed.replication.get(&group.primary).map(|own| own.status.role);
    let is_down = matches!(role, Some(ReplicationRole::Down | ReplicationRole::Standby));
    let is_stuck = run.phase.is_halted() || is_in_hook_after_move(run);
    // A switchover would wait for the lost host until its step times out.
    let is_switchover = !run.plan.is_failover() && run.cause.is_none();
    (is_host_lost && is_switchover) || (is_stuck && (is_host_lost || is_down))
}

fn site_of_host<'a>(definition: &'a Group, host: &HostName) -> Option<&'a SiteName> {
    definition.hosts.get(host)?.site.as_ref().or_else(|| definition.site_of(definition.member_of(host)?))
}

/// A group just after one loss.
struct Loss<'a> {
    input: &'a ForecastInput<'a>,
    state: &'a ReplicatedState,
    group: &'a state::Group,
    definition: &'a Group,
    now: Moment,
    after: GroupSnapshot,
    is_host_lost: bool,
    is_site_lost: bool,
    /// Set if the primary's server has already failed to start, so that no recovery should rely on it.
    failed_start: Option<&'a str>,
    quorum: QuorumAfterLoss<'a>,
}

impl Loss<'_> {
    fn outcome(&self) -> ForecastOutcome {
        // A group that is not meant to fail over automatically needs no explanation of why it does not.
        let has_policy = self.definition.failover_policy().is_some();
        let outcome = automatic::outcome(self).unwrap_or_else(|reason| self.advise(has_policy.then_some(reason)));
        let mut outcome = self.quorum.apply_to(self.with_unprotected_commits(outcome));

        // A recovery of the coordinators voids the record of the synchronous standbys.
        let group = self.group;
        if let Some(host) = group.primary_database_host().filter(|_| group.is_fenced_by_standbys() && self.is_host_lost)
            && let Some((reason, to)) =
                outcome.reason.as_mut().zip(outcome.to.as_ref()).filter(|_| outcome.loses_quorum)
        {
            let command =
                format!("baton failover {} --to {to} --accept-data-loss --override lease=…", self.definition.name);
            reason.push_str(&format!("; make sure that {host} is off before you run \"{command}\""));
        }
        outcome
    }

    /// A proof covers only the commits that have waited for a standby, or at least for the primary's disk.
    fn with_unprotected_commits(&self, outcome: ForecastOutcome) -> ForecastOutcome {
        let primary = self.after.observed.replication.get(&self.group.primary);
        let unprotected = primary.and_then(|sampled| sampled.unprotected_commits.as_ref());
        match unprotected
            .filter(|own| outcome.data_loss == Some(DataLoss::None) && (self.is_host_lost || own.lost_in_crash))
        {
            Some(own) => {
                let advice = match self.is_host_lost && self.group.is_fenced_by_standbys() {
                    true => "; a replaced primary accepts such commits for up to 15 s, unless the group has a lease",
                    false => "",
                };
                ForecastOutcome {
                    data_loss: Some(DataLoss::Possible),
                    reason: Some(format!("{}{advice}", own.reason)),
                    ..outcome
                }
            }
            None => outcome,
        }
    }

    fn runbook(&self, name: &RunbookName) -> Option<Arc<Runbook>> {
        // Status has a warning for a stored runbook that does not parse.
        definitions::runbook_of(self.group, self.definition.name.as_str(), name).ok()
    }
}

fn describe(fault: &Fault) -> String {
    if fault.code == btn::NO_ELIGIBLE_TARGET { NO_STANDBY } else { fault.message.trim_end_matches('.') }.to_owned()
}

#[cfg(test)]
mod tests;
