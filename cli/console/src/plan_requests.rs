//! The form on a plan's page becomes a request for a plan, and a plan that was shown becomes the request to start it.

use std::{
    collections::{HashMap, VecDeque},
    time::{Duration, Instant},
};

use baton_model::{
    ids::{GroupName, RunbookName},
    outcome::Fault,
    plan::Plan,
    runbook::ADOPT,
    view::PlanView,
};
use baton_proto::v1::{PlanRequest, StartRequest};

/// How many plans are remembered, and for how long. After that, a plan is made again.
const SHOWN_MAX: usize = 16;
const SHOWN_LASTS: Duration = Duration::from_secs(30 * 60);

/// `fields` are those of the page's form.
pub fn request(group: &GroupName, runbook: &RunbookName, fields: &HashMap<String, String>) -> PlanRequest {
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

/// The page for a command that shows a plan, and the plan's runbook. The page asks for what only a person knows.
pub fn page_of(command: &str) -> Option<(String, &str)> {
    if let Some(adopted) = command.strip_prefix("baton adopt ") {
        return Some((format!("group/{}/plan/{ADOPT}", adopted.split(' ').next()?), ADOPT));
    }
    let mut words = command.strip_prefix("baton plan ")?.split(' ');
    let (group, runbook) = (words.next()?, words.next()?);
    let to = words.skip_while(|word| *word != "--to").nth(1).filter(|to| *to != "…");
    let to = to.map_or_else(String::new, |to| format!("?to={to}"));
    Some((format!("group/{group}/plan/{runbook}{to}"), runbook))
}

/// A plan that an operator has on the screen.
#[derive(Debug, Clone, PartialEq)]
pub struct Shown {
    pub request: PlanRequest,
    pub view: PlanView,
}

impl Shown {
    /// The same plan with the reason that was typed below it. `again` is the plan as it would be made now with that
    /// reason, and must not differ in anything else.
    pub fn because(mut self, reason: &str, again: PlanView) -> Result<Self, Fault> {
        let as_before = Plan { reason: self.view.plan.reason.clone(), ..again.plan.clone() };
        if as_before != self.view.plan {
            let message = "the plan is out of date: by now it would be another one.";
            return Err(Fault::new("BTN-0102", message, "Read the new one, and start that."));
        }
        reason.clone_into(&mut self.request.reason);
        (self.view.plan, self.view.digest) = (again.plan, again.digest);
        Ok(self)
    }

    /// The request to start it. Sent twice under the same `id`, it starts one run. `typed` is the name that accepts a loss.
    pub fn order(self, id: &str, typed: &str) -> StartRequest {
        let bill = self.view.bill.map(|bill| serde_json::to_vec(&bill).expect("a bill has string keys"));
        StartRequest {
            request_id: id.to_owned(),
            plan: Some(PlanRequest { observe: false, ..self.request }),
            digest: self.view.digest.0,
            shown: serde_json::to_vec(&self.view.plan).expect("a plan has string keys").into(),
            accepted_data_loss: typed.to_owned(),
            shown_bill: bill.unwrap_or_default().into(),
        }
    }
}

/// The plans that were shown last, each under a name of its own.
#[derive(Default)]
pub struct Shelf(VecDeque<(String, Instant, Shown)>);

impl Shelf {
    pub fn keep(&mut self, id: String, shown: Shown, now: Instant) {
        self.0.push_front((id, now, shown));
        self.0.truncate(SHOWN_MAX);
    }

    /// Keeps the plan with its new reason. So a start that is repeated under its name is the same request,
    /// whatever the run has changed since.
    pub fn renew(&mut self, id: &str, renewed: Shown) {
        if let Some((_, _, shown)) = self.0.iter_mut().find(|(known, _, _)| known == id) {
            *shown = renewed;
        }
    }

    pub fn find(&self, id: &str, now: Instant) -> Option<Shown> {
        let (_, since, shown) = self.0.iter().find(|(known, _, _)| known == id)?;
        (now.saturating_duration_since(*since) <= SHOWN_LASTS).then(|| shown.clone())
    }
}

#[cfg(test)]
mod tests {
    use baton_model::{digest::Digest, ids::Epoch};

    use super::*;
    use crate::run_commands::fields;

    fn shown() -> Shown {
        let plan = Plan {
            group: "pom".parse().unwrap(),
            runbook: "switchover".parse().unwrap(),
            kind: baton_model::plan::Kind::Planned,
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
        };
        Shown { request: PlanRequest::default(), view }
    }

    #[test]
    fn a_form_keeps_the_guards_that_were_lifted_before_until_their_reason_is_taken_out() {
        let lifted = |form: &str| {
            let request = request(&"pom".parse().unwrap(), &"switchover".parse().unwrap(), &fields(form.as_bytes()));
            let mut lifted: Vec<(String, String)> = request.overrides.into_iter().collect();
            lifted.sort();
            lifted
        };
        let pair = |guard: &str, because: &str| (guard.to_owned(), because.to_owned());
        assert_eq!(lifted("override.window=tonight&override.lease=&guard="), [pair("window", "tonight")]);
        let both = [pair("moved", "by me"), pair("window", "tonight")];
        assert_eq!(lifted("override.window=tonight&guard=+moved+&because=by+me"), both);
    }

    #[test]
    fn a_command_that_plans_has_its_page() {
        let page = |command| page_of(command).map(|(path, _)| path);
        let plain = Some("group/pom/plan/failover".to_owned());
        assert_eq!(page("baton plan pom failover"), plain);
        assert_eq!(page("baton plan pom failover --to … -i mode=…"), plain);
        assert_eq!(page("baton plan pom failover --to db2"), plain.map(|plain| plain + "?to=db2"));
        assert_eq!(page("baton adopt pom --reason …").as_deref(), Some("group/pom/plan/adopt"));
        assert_eq!(page("baton auto resume pom"), None);
    }

    #[test]
    fn a_plan_is_remembered_for_half_an_hour_and_until_many_others_were_shown() {
        let (mut shelf, now) = (Shelf::default(), Instant::now());
        shelf.keep("first".into(), shown(), now);
        assert_eq!(shelf.find("first", now + SHOWN_LASTS), Some(shown()));
        assert_eq!(shelf.find("first", now + SHOWN_LASTS + Duration::from_millis(1)), None);
        for number in 1..SHOWN_MAX {
            shelf.keep(number.to_string(), shown(), now);
        }
        assert!(shelf.find("first", now).is_some() && shelf.find("other", now).is_none());
        shelf.keep("last".into(), shown(), now);
        assert!(shelf.find("first", now).is_none() && shelf.find("last", now).is_some());
    }
}
