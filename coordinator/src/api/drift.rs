//! Checks operator requests against role drift: the hosts report a different primary than the one Baton has recorded.
//! The sampler queries the hosts, and [`crate::admission::role_drift`] evaluates their responses.

use baton_model::{
    ids::GroupName,
    plan::{ExecutionPlan, RunbookKind},
    runbook::ADOPT,
};
use baton_proto::v1::PlanRequest;

use super::operator::OperatorApi;
use crate::admission::role_drift::{self, ObservedRoleChanges};

/// How many times the hosts are polled to refresh their roles. A host's role counts only after two consecutive polls
/// agree.
const SAMPLE_ROUNDS_MAX: usize = 2;

impl OperatorApi {
    /// Polls the hosts for their current roles before the `adopt` runbook is planned. That runbook records a change of
    /// primary made outside Baton.
    pub(super) async fn refresh_roles_for_adoption(&self, request: &PlanRequest) {
        let Ok(group) = GroupName::new(&*request.group) else { return };
        if request.runbook != ADOPT {
            return;
        }
        for _ in 0..SAMPLE_ROUNDS_MAX {
            self.sampler.refresh(&group).await;
            if self.sampler.drift(&group).is_some() {
                return;
            }
        }
    }

    pub(super) fn observed_roles(&self, group: &GroupName) -> ObservedRoleChanges {
        ObservedRoleChanges { drift: self.sampler.drift(group), rejoined: self.sampler.reattached_members(group) }
    }

    /// Returns a warning if the hosts report a different primary than the recorded one. The warning is for the runs
    /// that this mismatch does not block, such as forced runs and `baton adopt`.
    pub(super) fn role_drift_warning(&self, plan: &ExecutionPlan) -> Option<String> {
        if plan.kind == RunbookKind::Planned && plan.runbook.as_str() != ADOPT {
            return None;
        }
        let drift = self.sampler.drift(&plan.group)?;
        if plan.runbook.as_str() == ADOPT {
            return self.log.with(|replica| {
                let stored = replica.state.groups.get(&plan.group)?;
                role_drift::suggest_alternative(stored, &plan.group, &drift)
            });
        }
        Some(format!("{}; this plan assumes that {} is primary", drift.describe(), plan.old))
    }
}

#[cfg(test)]
mod tests {
    use baton_engine::command::LogCommand;
    use baton_model::{data_loss::TimestampedHostSample, time::TimeSpan};
    use baton_status::view::SystemStatusView;
    use serde_json::json;

    use super::*;
    use crate::{api::views::tests::api, authorization::VisibleGroups, fixtures::UNFENCED};

    #[tokio::test]
    async fn external_primary_change_blocks_switchover_until_it_is_recorded() {
        let sample = "{ on: database, action: { service.running: { name: db } }, primary: is_primary }";
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), &format!("{UNFENCED}samples: {{ db: {sample} }}\n")).await;
        api.sessions.open(&"db1".parse().expect("a name"), Default::default());
        let shop: GroupName = "shop".parse().expect("a name");
        let request = |runbook: &str| PlanRequest {
            group: shop.to_string(),
            runbook: runbook.to_owned(),
            ..PlanRequest::default()
        };
        let refused = |runbook: &str| {
            let plan = api.make_plan(&request(runbook)).expect("a plan");
            api.admission().check_cached(&plan, crate::admission::RunTrigger::Operator).first_blocker()
        };
        assert_eq!(refused("failover"), None);
        let now = api.proposer.now();
        for later in [1, 2] {
            for (host, is_primary) in [("db1", false), ("db2", true)] {
                let data = json!({ "is_primary": is_primary });
                api.sampler.inject_response(&shop, host, &TimestampedHostSample::new(now.plus(TimeSpan(later)), data));
            }
        }

        assert_eq!(refused("failover").map(|fault| fault.code).as_deref(), Some("BTN-0178"));
        let status: SystemStatusView =
            serde_json::from_slice(&api.status(&VisibleGroups::default()).await.expect("a status"))
                .expect("a document");
        assert!(status.matters.iter().any(|matter| matter.key == "shop/drift"), "{:#?}", status.matters);

        assert_eq!(refused("adopt"), None);
        let plan = api.make_plan(&request("adopt")).expect("a plan");
        let warning = api.role_drift_warning(&plan).expect("the applications are still there");
        assert!(warning.contains("\"baton run shop failover --to b --override moved=REASON\""), "{warning}");
        let start = LogCommand::StartRun { digest: plan.digest(), plan: Box::new(plan), acceptance: None, cause: None };
        api.proposer.propose(api.proposer.local_actor(), "by hand", None, start).await.expect("the run starts");
        assert_eq!(api.log.with(|replica| replica.state.groups[&shop].primary.to_string()), "b");
        assert_ne!(refused("failover").map(|fault| fault.code).as_deref(), Some("BTN-0178"));
    }
}
