//! Converts the plan page's form into a plan request, and a displayed plan into a start request.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use baton_model::{
    outcome::Fault,
    plan::ExecutionPlan,
    runbook::{ADOPT, RunbookInput, RunbookInputType},
};
use baton_proto::{
    act::{ActCommand, DrillAction},
    v1::{ActRequest, PlanRequest, StartRequest},
};
use baton_status::view::{GroupView, PlanView, RunbookView};
use jiff::{civil::DateTime, tz::TimeZone};
use serde_json::Value;

use crate::{format::shell_quote, query::PageQuery};

/// Capacity and lifetime of the plan cache. An evicted plan must be generated again.
const CACHE_CAPACITY: usize = 16;
const CACHE_TTL: Duration = Duration::from_secs(30 * 60);
/// The form field that chooses the variant of a plan that accepts data loss.
pub const ACCEPT_FIELD: &str = "accept";
const TIME_FORMAT: &str = "%Y-%m-%d %H:%M";

/// Builds a plan request from the plan page's form `fields`.
pub fn build_plan_request(group: &str, runbook: &str, fields: &PageQuery) -> PlanRequest {
    let field = |name: &str| fields.get(name).trim().to_owned();
    let given = |prefix: &'static str| {
        fields
            .iter()
            .filter_map(move |(name, value)| Some((name.strip_prefix(prefix)?.to_owned(), value.replace("\r\n", "\n"))))
    };
    // A list is sent as JSON, because its items may contain commas.
    let lists = given("lines.").map(|(name, text)| {
        (name, Value::from_iter(text.lines().map(str::trim).filter(|line| !line.is_empty())).to_string())
    });
    let guard = Some(field("guard")).filter(|guard| !guard.is_empty());
    PlanRequest {
        group: group.to_string(),
        runbook: runbook.to_string(),
        to: field("to"),
        inputs: given("input.").chain(lists).collect(),
        reason: field("reason"),
        overrides: given("override.").chain(guard.map(|guard| (guard, field("because")))).collect(),
        observe: true,
        accept_data_loss: fields.has(ACCEPT_FIELD),
        at_unix_ms: 0,
    }
}

/// Parses the field "Start at" into Unix milliseconds. An empty field gives 0, which means now.
///
/// It is a text field, because a browser submits an incomplete `datetime-local` field as an empty one.
pub fn parse_start_time(text: &str, zone: &TimeZone) -> Result<u64, Fault> {
    let written = text.trim().replacen('T', " ", 1);
    if written.is_empty() {
        return Ok(0);
    }

    // The parser alone would take "02:3" for 02:03.
    let time = DateTime::strptime(TIME_FORMAT, &written).ok();
    let time = time.filter(|time| time.strftime(TIME_FORMAT).to_string() == written);
    let at = time.and_then(|time| u64::try_from(zone.to_timestamp(time).ok()?.as_millisecond()).ok());
    at.filter(|at| *at > 0).ok_or_else(|| {
        Fault::new(
            btn::INVALID_ARGUMENT,
            format!("the start time {text:?} is incomplete or invalid."),
            "Write a date and a 24-hour time, such as 2026-12-05 02:00, or leave \"Start at\" empty to start now.",
        )
    })
}

/// Whether two requests choose the same target, inputs and overrides. A form spells out what a request may omit: the
/// `implied_target`, and the defaults of the `declared` inputs.
pub fn has_same_options(
    requests: [&PlanRequest; 2],
    declared: &BTreeMap<String, RunbookInput>,
    implied_target: &str,
) -> bool {
    let [one, other] = requests.map(|request| {
        let target = if request.to.is_empty() { implied_target } else { request.to.as_str() };
        let inputs = request.inputs.iter().filter_map(|(name, text)| {
            let input = declared.get(name);
            let value = input.and_then(|input| input.parse_value(text).ok()).unwrap_or_else(|| text.as_str().into());
            (input.and_then(|input| input.default.as_ref()) != Some(&value)).then_some((name, value))
        });
        (target, BTreeMap::from_iter(inputs), &request.overrides)
    });
    one == other
}

/// Checks that the operator has typed the `name` of the group or site whose data may be lost.
pub(crate) fn check_typed_name(noun: &str, name: &str, typed: &str) -> Result<(), Fault> {
    if typed == name {
        return Ok(());
    }
    let message = format!("data loss was not accepted: expected the {noun} name {name:?}, got {typed:?}.");
    Err(Fault::new(btn::WRONG_GROUP_TYPED, message, format!("Review the plan, and type the name of the {noun}.")))
}

/// Returns why the request's value for an input is invalid.
pub fn input_error(group: &GroupView, runbook: &RunbookView, request: &PlanRequest, name: &str) -> Option<String> {
    let (input, text) = (runbook.inputs.get(name)?, request.inputs.get(name).filter(|text| !text.is_empty())?);
    let is_stranger =
        input.kind == RunbookInputType::Member && group.members.iter().all(|member| member.name.as_str() != text);
    input.parse_value(text).err().or_else(|| is_stranger.then(|| format!("{} has no member {text:?}", group.name)))
}

/// Returns the equivalent CLI command, without the reason.
pub fn format_command(request: &PlanRequest) -> String {
    let PlanRequest { group, runbook, to, .. } = request;
    let command = match runbook.as_str() {
        "switchover" | "failover" | ADOPT => format!("baton {runbook} {group}"),
        _ => format!("baton run {group} {runbook}"),
    };
    let target = if to.is_empty() { String::new() } else { format!(" --to {}", shell_quote(to)) };
    command
        + &target
        + &format_options("--input", "", &request.inputs)
        + &format_options("--override", "", &request.overrides)
}

pub(crate) fn format_options<'a>(
    option: &str,
    prefix: &str,
    values: impl IntoIterator<Item = (&'a String, &'a String)>,
) -> String {
    let values = BTreeMap::from_iter(values).into_iter();
    values.map(|(name, value)| format!(" {option} {}", shell_quote(&format!("{prefix}{name}={value}")))).collect()
}

/// Finds the plan page for a `baton plan`, `run` or `adopt` command that an alert suggests. Returns the page's URL path
/// and the runbook's name. If the command lacks values, the page asks the operator for them.
pub fn plan_page_for_command(command: &str) -> Option<(String, &str)> {
    let words: Vec<&str> = command.split(' ').collect();
    let (group, runbook) = match words[..] {
        ["baton", ADOPT, group, ..] => (group, ADOPT),
        ["baton", "plan" | "run", group, runbook, ..] => (group, runbook),
        _ => return None,
    };
    let given = words.windows(2).filter(|pair| !pair[1].ends_with('…'));
    let query = given.fold(PageQuery::default(), |query, pair| match (pair[0], pair[1].split_once('=')) {
        ("--to", _) => query.with("to", pair[1]),
        ("-i", Some((name, value))) => query.with(&format!("input.{name}"), value),
        _ => query,
    });
    Some((format!("group/{group}/plan/{runbook}{query}"), runbook))
}

pub(crate) fn plan_out_of_date() -> Fault {
    let message = "the plan is out of date: planning again gives a different result.";
    Fault::new(btn::PLAN_OUTDATED, message, "Review the new plan and start it instead.")
}

pub(crate) fn options_changed() -> Fault {
    let message = "nothing was started, because the options differ from those of the plan that was shown.";
    Fault::new(btn::PLAN_OUTDATED, message, "Review the plan for the new options, and start it instead.")
}

/// A plan that has been displayed to an operator.
#[derive(Debug, Clone, PartialEq)]
pub struct DisplayedPlan {
    pub request: PlanRequest,
    pub view: PlanView,
    /// The inputs that the runbook declares.
    pub inputs: BTreeMap<String, RunbookInput>,
    pub is_drill: bool,
}

impl DisplayedPlan {
    /// Checks that the submitted form asks for this plan. Returns the group name that accepts data loss, or an empty
    /// string unless the operator chose the variant that accepts it.
    pub fn check_form<'a>(&self, form: &'a PageQuery, zone: &TimeZone) -> Result<&'a str, Fault> {
        // A drill has no options.
        if self.is_drill {
            return Ok("");
        }

        let shown = &self.request;
        let submitted = build_plan_request(&shown.group, &shown.runbook, form);
        let target = self.view.plan.new.as_ref().map_or("", |member| member.as_str());
        let is_unchanged = parse_start_time(form.get("at"), zone)? == shown.at_unix_ms
            && submitted.accept_data_loss == shown.accept_data_loss
            && has_same_options([shown, &submitted], &self.inputs, target);
        if !is_unchanged {
            return Err(options_changed());
        }

        if !shown.accept_data_loss {
            return Ok("");
        }
        // The coordinators check the name only if they expect a loss, but the steps of this variant may accept one.
        let typed = form.get("typed").trim();
        check_typed_name("group", &shown.group, typed).map(|()| typed)
    }

    /// Adds the operator's `reason` for starting the run to the displayed plan. `fresh` is a new plan that was
    /// requested with that reason. Fails if the two plans differ in anything else.
    pub fn with_reason(mut self, reason: &str, fresh: PlanView) -> Result<Self, Fault> {
        let as_before = ExecutionPlan { reason: self.view.plan.reason.clone(), ..fresh.plan.clone() };
        if as_before != self.view.plan {
            return Err(plan_out_of_date());
        }
        reason.clone_into(&mut self.request.reason);
        (self.view.plan, self.view.digest) = (fresh.plan, fresh.digest);
        Ok(self)
    }

    /// Builds the command that schedules this plan or starts it as a drill. `None` if it is to start as it is, now.
    pub fn group_command(&self, id: &str) -> Option<ActRequest> {
        let group = &self.request.group;
        let start = self.clone().start_request(id, "");
        let command = match (self.is_drill, self.request.at_unix_ms) {
            (true, _) => ActCommand::Drill { group, action: DrillAction::Start { shown: Some(&start) } },
            (false, 0) => return None,
            // Unless the operator has seen that the run would halt after the move, it must not start if it would.
            (false, _) => {
                ActCommand::ScheduleRun { start: Some(&start), must_complete: self.view.fails_after_move.is_empty() }
            }
        };
        Some(ActRequest { group: group.clone(), ..command.into_request(id.to_owned(), &self.request.reason) })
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
pub struct DisplayedPlanCache<Plan>(VecDeque<(String, Instant, Plan)>);

impl<Plan> Default for DisplayedPlanCache<Plan> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<Plan: Clone> DisplayedPlanCache<Plan> {
    pub fn insert(&mut self, id: String, shown: Plan, now: Instant) {
        self.0.push_front((id, now, shown));
        self.0.truncate(CACHE_CAPACITY);
    }

    /// Replaces a cached plan with the version that includes the operator's reason for the run. If the operator retries
    /// the start, the console can then resend the identical request. It must not plan again: the first attempt may have
    /// started the run, so a new plan could differ.
    pub fn update(&mut self, id: &str, renewed: Plan) {
        if let Some((_, _, shown)) = self.0.iter_mut().find(|(known, _, _)| known == id) {
            *shown = renewed;
        }
    }

    pub fn find(&self, id: &str, now: Instant) -> Option<Plan> {
        let (_, since, shown) = self.0.iter().find(|(known, _, _)| known == id)?;
        (now.saturating_duration_since(*since) <= CACHE_TTL).then(|| shown.clone())
    }
}

#[cfg(test)]
mod tests {
    use baton_model::{digest::Digest, ids::Epoch};

    use super::*;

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
            supersedes: None,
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
        DisplayedPlan { is_drill: false, request: PlanRequest::default(), inputs: BTreeMap::new(), view }
    }

    #[test]
    fn plan_form_ignores_safety_check_override_without_reason() {
        let overrides = |form: &str| {
            let request = build_plan_request("pom", "switchover", &PageQuery::parse(form));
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
    fn multi_line_input_keeps_unix_line_endings() {
        let request = build_plan_request("pom", "switchover", &PageQuery::parse("input.sql=one%0D%0Atwo"));
        assert_eq!(request.inputs["sql"], "one\ntwo");
    }

    #[test]
    fn suggested_cli_plan_command_links_to_matching_console_page() {
        let page = |command| plan_page_for_command(command).map(|(path, _)| path);
        let plain = Some("group/pom/plan/failover".to_owned());
        assert_eq!(page("baton plan pom failover"), plain);
        assert_eq!(page("baton plan pom failover --to … -i mode=…"), plain);
        assert_eq!(page("baton plan pom failover --to db2"), plain.map(|plain| plain + "?to=db2"));
        assert_eq!(page("baton adopt pom --reason …").as_deref(), Some("group/pom/plan/adopt"));
        assert_eq!(
            page("baton run pom rejoin -i member=db1").as_deref(),
            Some("group/pom/plan/rejoin?input.member=db1")
        );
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
