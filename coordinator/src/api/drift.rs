//! Checks of requests that depend on who is primary according to the hosts. The sampler asks them,
//! and [`crate::adoption`] decides.

use baton_engine::{level::Level, state};
use baton_model::{
    ids::GroupName,
    plan::{Kind, Plan},
    runbook::ADOPT,
};
use baton_proto::v1::PlanRequest;
use tonic::Status;

use super::{operator::OperatorApi, refusal::status_of};
use crate::adoption::{self, Truth};

/// A host's answer only counts when it is given twice in a row.
const ASKED_MAX: usize = 2;

impl OperatorApi {
    /// Before an adoption is planned, asks both sides who is primary now.
    pub(super) async fn ask_who_is_primary(&self, wish: &PlanRequest) {
        let Ok(group) = GroupName::new(&*wish.group) else { return };
        if wish.runbook != ADOPT {
            return;
        }
        for _ in 0..ASKED_MAX {
            self.sampler.refresh(&group).await;
            if self.sampler.drift(&group).is_some() {
                return;
            }
        }
    }

    pub(super) fn truth(&self, group: &GroupName) -> Truth {
        Truth { drift: self.sampler.drift(group), back: self.sampler.back(group) }
    }

    /// Coordinators of older versions do not know an adoption without a file, so it needs a level.
    pub(super) async fn may_adopt(&self, wish: &PlanRequest) -> Result<(), Status> {
        if wish.runbook != ADOPT {
            return Ok(());
        }
        let has_none = |group: &state::Group| !group.definition.runbooks.keys().any(|name| name.as_str() == ADOPT);
        let is_news = self.log.with(|replica| {
            let group = GroupName::new(&*wish.group).ok()?;
            replica.state.groups.get(&group).map(has_none)
        });
        match is_news {
            Some(true) => self.proposer.require(Level(4)).await.map_err(status_of),
            _ => Ok(()),
        }
    }

    /// A warning for forced runs and adoptions, which are not refused for this.
    pub(super) fn moved_meanwhile(&self, plan: &Plan) -> Option<String> {
        if plan.kind == Kind::Planned && plan.runbook.as_str() != ADOPT {
            return None;
        }
        let drift = self.sampler.drift(&plan.group)?;
        if plan.runbook.as_str() == ADOPT {
            return self.log.with(|replica| {
                let stored = replica.state.groups.get(&plan.group)?;
                adoption::instead(stored, &plan.group, &drift)
            });
        }
        Some(format!("{}; this is planned with {} as primary", drift.says(), plan.old))
    }
}

#[cfg(test)]
mod tests {
    use baton_engine::command::Command;
    use baton_model::{bill::Sampled, time::Span, view::StatusView};
    use serde_json::json;

    use super::*;
    use crate::{
        api::{documents::tests::api, rights::Sight},
        definitions::tests::UNFENCED,
    };

    #[tokio::test]
    async fn planned_runs_wait_until_the_record_follows_whoever_has_moved_the_role() {
        let sample = "{ on: database, action: { service.running: { name: db } }, primary: is_primary }";
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), &format!("{UNFENCED}samples: {{ db: {sample} }}\n")).await;
        let shop: GroupName = "shop".parse().expect("a name");
        let wish = |runbook: &str| PlanRequest {
            group: shop.to_string(),
            runbook: runbook.to_owned(),
            ..PlanRequest::default()
        };
        let refused = |runbook: &str| {
            let plan = api.make_plan(&wish(runbook)).expect("a plan");
            api.admission().check_cached(&plan, crate::admission::Trigger::Operator).first_blocker()
        };
        assert_eq!(refused("failover"), None);
        let now = api.proposer.now();
        for later in [1, 2] {
            for (host, is_primary) in [("db1", false), ("db2", true)] {
                let data = json!({ "is_primary": is_primary });
                api.sampler.hears(&shop, host, &Sampled::new(now.plus(Span(later)), data));
            }
        }
        assert_eq!(refused("failover"), None, "no record could follow while a coordinator is older");
        api.may_adopt(&wish("adopt")).await.expect("every coordinator knows it");
        assert_eq!(refused("failover").map(|fault| fault.code).as_deref(), Some("BTN-0178"));
        let status: StatusView =
            serde_json::from_slice(&api.status(&Sight::default()).await.expect("a status")).expect("a document");
        assert!(status.matters.iter().any(|matter| matter.key == "shop/drift"), "{:#?}", status.matters);

        assert_eq!(refused("adopt"), None);
        let plan = api.make_plan(&wish("adopt")).expect("a plan");
        let told = api.moved_meanwhile(&plan).expect("the applications are still there");
        assert!(told.contains("\"baton run shop failover --to b --override moved=REASON\""), "{told}");
        let start = Command::StartRun { digest: plan.digest(), plan: Box::new(plan), acceptance: None, cause: None };
        api.proposer.propose(api.proposer.itself(), "by hand", None, start).await.expect("it starts");
        assert_eq!(api.log.with(|replica| replica.state.groups[&shop].primary.to_string()), "b");
        assert_eq!(refused("failover"), None);
    }
}
