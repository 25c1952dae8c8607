//! Repeats the replication logins of the dry runs between two readiness checks.
//!
//! A standby keeps its connection after a password has changed or a certificate has expired, so no sample shows that it
//! could not connect again.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use baton_decision::GroupSnapshot;
use baton_model::{
    action::Capability,
    ids::{GroupName, HostName, RunbookName},
    time::{Moment, TimeSpan},
};
use baton_platform::supervisor::spawn_child;
use futures::future::join_all;
use serde_json::Value;

use super::{MAX_QUERIES_PER_CHECK, RunbookReadinessChecker};
use crate::{
    admission::readiness::{self, DryRunFindings, HostCheckKey},
    blocking,
    state::definitions,
};

const LOGIN_INTERVAL: TimeSpan = TimeSpan::from_secs(10);
/// How long a failover waits for the logins. Clients are waiting too.
const FAILOVER_LOGIN_TIMEOUT: Duration = Duration::from_secs(2);

type LoginQueries = BTreeMap<HostCheckKey, Value>;

#[derive(Default)]
pub(super) struct LoginChecks {
    /// For each host, one login to a future primary and one to its current upstream. `None` until they are planned.
    queries: Option<LoginQueries>,
    failed: BTreeSet<HostCheckKey>,
    next: Moment,
    is_running: bool,
}

impl LoginChecks {
    pub fn forget_queries(&mut self) {
        self.queries = None;
    }
}

impl RunbookReadinessChecker {
    /// Returns the findings for the choice of a failover's target, after the surviving standbys have tried their logins
    /// again.
    pub async fn retry_logins(&self, snapshot: &GroupSnapshot) -> DryRunFindings {
        let GroupSnapshot { state, definition, observed, .. } = snapshot;
        let mut findings = snapshot.findings.clone();
        let Some(policy) = snapshot.policy() else { return findings };

        let primary = &snapshot.group().primary;
        let survives = |host: &HostName| observed.is_connected(host) && definition.member_of(host) != Some(primary);
        let plan = blocking::run_now(|| readiness::plan(state, definition, &policy.runbook, |_| None, snapshot.now));
        let mut tasks = Vec::new();
        for check in plan.map(|plan| plan.checks).unwrap_or_default() {
            let Some(address) = readiness::upstream_address(&check.task) else { continue };
            let has_upstream = definition.hosts.iter().any(|(name, host)| host.address == address && survives(name));
            if has_upstream && survives(&check.task.host) && readiness::logs_in(&check.task) {
                tasks.push(check.task);
            }
        }
        tasks.truncate(MAX_QUERIES_PER_CHECK);

        let mut logins = Vec::new();
        for task in &tasks {
            logins.push(self.sessions.observe(&task.host, &task.action, &task.params, FAILOVER_LOGIN_TIMEOUT));
        }
        let results = join_all(logins).await;
        for (task, result) in tasks.iter().zip(&results) {
            findings.update_login(task, result);
        }
        findings
    }

    pub(super) fn start_login_checks(&self, now: Moment) {
        for (name, schedule) in self.lock().groups.iter_mut().filter(|(_, schedule)| schedule.can_check()) {
            let logins = &mut schedule.logins;
            if logins.is_running || now < logins.next || logins.queries.as_ref().is_some_and(BTreeMap::is_empty) {
                continue;
            }
            (logins.is_running, logins.next) = (true, now.plus(LOGIN_INTERVAL));
            let (checker, name, queries) = (self.clone(), name.clone(), logins.queries.clone());
            spawn_child(async move { checker.check_logins(&name, queries).await });
        }
    }

    /// Starts a readiness check when a login begins or ceases to fail. Only that check changes the status.
    async fn check_logins(&self, name: &GroupName, queries: Option<LoginQueries>) {
        let tried = self.try_logins(name, queries).await;
        let mut term_state = self.lock();
        let Some(schedule) = term_state.groups.get_mut(name) else { return };
        schedule.logins.is_running = false;
        let Some((queries, failed)) = tried else { return };
        let awaits_confirmation = !failed.is_empty() && !schedule.failed_once.is_empty();
        if failed != schedule.logins.failed || awaits_confirmation {
            schedule.recheck = Some(self.proposer.now());
        }
        (schedule.logins.queries, schedule.logins.failed) = (Some(queries), failed);
    }

    /// Returns the logins and those that fail, or `None` if the group has changed meanwhile.
    async fn try_logins(
        &self,
        name: &GroupName,
        queries: Option<LoginQueries>,
    ) -> Option<(LoginQueries, BTreeSet<HostCheckKey>)> {
        let state = self.log.with(|replica| replica.group(name));
        let group = state.groups.get(name)?;
        let plan_logins = || {
            let definition = definitions::group_of(group).ok()?;
            let (mut moves, mut others) = (Vec::new(), Vec::new());
            for runbook in group.definition.runbooks.keys() {
                let Ok(own) = definitions::runbook_of(group, name.as_str(), runbook) else { continue };
                if !own.has_transfer() && !own.prechecks.is_empty() {
                    others.push(runbook);
                } else if own.has_transfer()
                    && own.all_actions().any(|(_, action)| action.spec().has(Capability::Follows))
                {
                    moves.push(runbook);
                }
            }
            if moves.is_empty() {
                return Some(LoginQueries::new());
            }

            let now = self.proposer.now();
            let checks_of = |runbook: &RunbookName| {
                readiness::plan(&state, &definition, runbook, |_| None, now).map(|plan| plan.checks).unwrap_or_default()
            };
            let mut logins = BTreeMap::new();
            for check in moves.into_iter().flat_map(checks_of).filter(|check| readiness::logs_in(&check.task)) {
                logins.insert((check.task.host.clone(), "future"), check);
            }
            for check in others.into_iter().flat_map(checks_of) {
                if readiness::upstream_address(&check.task).is_some() {
                    logins.insert((check.task.host.clone(), "current"), check);
                }
            }
            Some(logins.into_values().map(|check| (check.key(), check.task.params)).collect())
        };
        let queries = match queries {
            Some(queries) => queries,
            None => blocking::run_queued(plan_logins).await?,
        };
        let results = self.query_hosts(group, name, queries.clone()).await?;
        let failed = results
            .into_iter()
            .filter(|(_, result)| result.as_ref().is_err_and(|fault| !fault.is_no_response() && !fault.is_busy()));
        Some((queries, failed.map(|(login, _)| login).collect()))
    }
}
