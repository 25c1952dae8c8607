//! Converts the plan page's form into a plan request, and a displayed plan into a start request.

use std::{
    collections::{HashMap, VecDeque},
    time::{Duration, Instant},
};

use baton_model::{
    ids::{GroupName, RunbookName},
    outcome::Fault,
    plan::ExecutionPlan,
    runbook::ADOPT,
    view::PlanView,
};
use baton_proto::v1::{PlanRequest, StartRequest};

/// Capacity and lifetime of the plan cache. An evicted plan must be generated again.
const CACHE_CAPACITY: usize = 16;
const CACHE_TTL: Duration = Duration::from_secs(30 * 60);

/// Builds a plan request from the plan page's form `fields`.
pub fn build_plan_request(group: &GroupName, runbook: &RunbookName, fields: &HashMap<String, String>) -> PlanRequest {
    let field = |name: &str| fields.get(name).map(|value| value.trim().to_owned()).unwrap_or_default();
    let given = |prefix: &'static str| {
        let given = fields.iter().filter(|(_, value)| !value.is_empty());
        given.filter_map(move |(name, value)| Some((name.strip_prefix(prefix)?.to_owned(), value.clone())))
    };
    let guard = Some(field("guard")).filter(|guard| !guard.is_empty());
    PlanRequest {
        group: group.to_string(),
        runbook: runbook.to_string(),
        to: field("to"),
        inputs: given("input.").collect(),
        reason: field("reason"),
        overrides: given("override.").chain(guard.map(|guard| (guard, field("because")))).collect(),
        observe: true,
        accept_data_loss: false,
        at_unix_ms: 0,
    }
}

/// Finds the console's plan page that is equivalent to a `baton plan` or `baton adopt` command line. Returns the page's
/// URL path and the runbook's name. If the command line lacks values, the page asks the operator for them.
pub fn plan_page_for_command(command: &str) -> Option<(String, &str)> {
    if let Some(adopted) = command.strip_prefix("baton adopt ") {
        return Some((format!("group/{}/plan/{ADOPT}", adopted.split(' ').next()?), ADOPT));
    }
    let mut args = command.strip_prefix("baton plan ")?.split(' ');
    let (group, runbook) = (args.next()?, args.next()?);
    let to = args.skip_while(|word| *word != "--to").nth(1).filter(|to| *to != "…");
    let to = to.map_or_else(String::new, |to| format!("?to={to}"));
    Some((format!("group/{group}/plan/{runbook}{to}"), runbook))
}

/// A plan that has been displayed to an operator.
#[derive(Debug, Clone, PartialEq)]
pub struct DisplayedPlan {
    pub request: PlanRequest,
    pub view: PlanView,
}

impl DisplayedPlan {
    /// Adds the operator's `reason` for starting the run to the displayed plan. `fresh` is a new plan that was
    /// requested with that reason. Fails if the two plans differ in anything else.
    pub fn with_reason(mut self, reason: &str, fresh: PlanView) -> Result<Self, Fault> {
        let as_before = ExecutionPlan { reason: self.view.plan.reason.clone(), ..fresh.plan.clone() };
        if as_before != self.view.plan {
            let message = "the plan is out of date: planning again gives a different result.";
            return Err(Fault::new("BTN-0102", message, "Review the new plan and start it instead."));
        }
        reason.clone_into(&mut self.request.reason);
        (self.view.plan, self.view.digest) = (fresh.plan, fresh.digest);
        Ok(self)
    }

    /// Builds the request that starts this plan. Requests with the same `id` start only one run. `typed` is the group
    /// name that the operator typed to accept data loss.
    pub fn start_request(self, id: &str, typed: &str) -> StartRequest {
        let data_loss_estimate = self.view.bill.map(|data_loss_estimate| {
            serde_json::to_vec(&data_loss_estimate).expect("a data-loss estimate serializes to JSON")
        });
        StartRequest {
            request_id: id.to_owned(),
            plan: Some(PlanRequest { observe: false, ..self.request }),
            digest: self.view.digest.0,
            shown: serde_json::to_vec(&self.view.plan).expect("a plan serializes to JSON").into(),
            accepted_data_loss: typed.to_owned(),
            shown_bill: data_loss_estimate.unwrap_or_default().into(),
        }
    }
}

/// The most recently displayed plans, by ID.
#[derive(Default)]
pub struct DisplayedPlanCache(VecDeque<(String, Instant, DisplayedPlan)>);

impl DisplayedPlanCache {
    pub fn insert(&mut self, id: String, shown: DisplayedPlan, now: Instant) {
        self.0.push_front((id, now, shown));
        self.0.truncate(CACHE_CAPACITY);
    }

    /// Replaces a cached plan with the version that includes the operator's reason for the run. If the operator retries
    /// the start, the console can then resend the identical request. It must not plan again: the first attempt may have
    /// started the run, so a new plan could differ.
    pub fn update(&mut self, id: &str, renewed: DisplayedPlan) {
        if let Some((_, _, shown)) = self.0.iter_mut().find(|(known, _, _)| known == id) {
            *shown = renewed;
        }
    }

    pub fn find(&self, id: &str, now: Instant) -> Option<DisplayedPlan> {
        let (_, since, shown) = self.0.iter().find(|(known, _, _)| known == id)?;
        (now.saturating_duration_since(*since) <= CACHE_TTL).then(|| shown.clone())
    }
}

#[cfg(test)]
mod tests {
    use baton_model::{digest::Digest, ids::Epoch};

    use super::*;
    use crate::run_commands::parse_form;

    fn displayed_plan() -> DisplayedPlan {
        let plan = ExecutionPlan {
            group: "pom".parse().unwrap(),
            runbook: "switchover".parse().unwrap(),
            kind: baton_model::plan::RunbookKind::Planned,
            description: String::new(),
            reason: String::new(),
            old: "db1".parse().unwrap(),
            new: None,
            epoch: Epoch(1),
            group_revision: 1,
            runbook_digest: Digest::of_bytes(b"runbook"),
            inputs: Default::default(),
            overrides: Default::default(),
            loses_data: false,
            scope: Default::default(),
            stages: Vec::new(),
        };
        let view = PlanView {
            digest: plan.digest(),
            plan,
            consequence: String::new(),
            bill: None,
            observations: Vec::new(),
            warnings: Vec::new(),
            fails_after_move: Vec::new(),
            data_at_risk: Vec::new(),
            blockers: Vec::new(),
            refused: None,
        };
        DisplayedPlan { request: PlanRequest::default(), view }
    }

    #[test]
    fn plan_form_ignores_safety_check_override_without_reason() {
        let overrides = |form: &str| {
            let request = build_plan_request(
                &"pom".parse().unwrap(),
                &"switchover".parse().unwrap(),
                &parse_form(form.as_bytes()),
            );
            let mut overrides: Vec<(String, String)> = request.overrides.into_iter().collect();
            overrides.sort();
            overrides
        };
        let pair = |guard: &str, because: &str| (guard.to_owned(), because.to_owned());
        assert_eq!(overrides("override.window=tonight&override.lease=&guard="), [pair("window", "tonight")]);
        let both = [pair("moved", "by me"), pair("window", "tonight")];
        assert_eq!(overrides("override.window=tonight&guard=+moved+&because=by+me"), both);
    }

    #[test]
    fn suggested_cli_plan_command_links_to_matching_console_page() {
        let page = |command| plan_page_for_command(command).map(|(path, _)| path);
        let plain = Some("group/pom/plan/failover".to_owned());
        assert_eq!(page("baton plan pom failover"), plain);
        assert_eq!(page("baton plan pom failover --to … -i mode=…"), plain);
        assert_eq!(page("baton plan pom failover --to db2"), plain.map(|plain| plain + "?to=db2"));
        assert_eq!(page("baton adopt pom --reason …").as_deref(), Some("group/pom/plan/adopt"));
        assert_eq!(page("baton auto resume pom"), None);
    }

    #[test]
    fn plan_cache_evicts_by_age_and_capacity() {
        let (mut cache, now) = (DisplayedPlanCache::default(), Instant::now());
        cache.insert("first".into(), displayed_plan(), now);
        assert_eq!(cache.find("first", now + CACHE_TTL), Some(displayed_plan()));
        assert_eq!(cache.find("first", now + CACHE_TTL + Duration::from_millis(1)), None);
        for number in 1..CACHE_CAPACITY {
            cache.insert(number.to_string(), displayed_plan(), now);
        }
        assert!(cache.find("first", now).is_some() && cache.find("other", now).is_none());
        cache.insert("last".into(), displayed_plan(), now);
        assert!(cache.find("first", now).is_none() && cache.find("last", now).is_some());
    }
}
