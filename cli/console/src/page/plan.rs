//! A plan before it runs: what it costs, what would change on each host, and below it the button that starts exactly that.
//!
//! Nothing is shortened, because a person says yes to all of it.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use baton_model::{
    action::only_looks,
    bill::Bill,
    ids::{HostName, StepId},
    outcome::{Fault, Observation},
    plan::{Condition, Kind, OnFailure, Plan, Sentence, Step, Task, Unreachable, Work},
    time::{Moment, shown},
    view::{GroupView, ObservedTask, PlanView, RunSummary, RunbookView},
};
use baton_platform::identity::Role;
use baton_proto::v1::PlanRequest;
use jiff::tz::TimeZone;
use maud::{Markup, html};
use serde_json::Value;

use super::{Part, Reader, Sheet, Sign, fault};

/// What the page is about.
pub struct Wanted<'a> {
    pub group: &'a GroupView,
    pub runbook: &'a RunbookView,
    /// As it was asked for.
    pub request: &'a PlanRequest,
    pub now: Moment,
}

/// A plan that can be started as it is shown. It is remembered under its `id`.
pub struct Offer<'a> {
    pub id: &'a str,
    pub view: &'a PlanView,
}

/// `refused` is why it was not started, or why there is no plan.
pub fn sheet(wanted: &Wanted, offer: Option<&Offer>, refused: Option<&Fault>, reader: &Reader) -> Sheet {
    let Wanted { group, runbook, now, .. } = wanted;
    let markup = html! {
        @if let Some(refused) = refused { (fault(refused, reader)) }
        @if let Some(offer) = offer { (heading(offer.view, *now, reader)) }
        @else { h1 { "Plan " (runbook.name) " of " (group.name) } }
        @if let Some(run) = &group.open_run { (busy(run, reader)) }
        (wish(wanted, offer.map(|offer| &offer.view.plan), reader))
        @if let Some(offer) = offer {
            (too_late(offer.view))
            @if let Some(bill) = &offer.view.bill { (loss(bill)) }
            (steps(offer.view))
            (start(wanted, offer, reader))
            (paper(offer.view, *now, reader))
        }
    };
    let title = format!("{} of {}", runbook.name, group.name);
    Sheet { title, now: *now, is_typed_in: true, parts: vec![Part { id: "plan", markup }] }
}

/// The coordinators would refuse the start, and the way on is to that run.
fn busy(run: &RunSummary, reader: &Reader) -> Markup {
    html! {
        section.sheet.first.mild.noprint {
            p { b { (run.id) " is " (run.phase) } ": nothing else starts in " (run.group) " before it is over" }
            p.do { a.button href=(reader.to(format_args!("run/{}", run.id))) { "Look at " (run.id) } }
        }
    }
}

fn heading(view: &PlanView, now: Moment, reader: &Reader) -> Markup {
    let plan = &view.plan;
    html! {
        h1 {
            (plan.runbook) " of " (plan.group) ": "
            @match (&plan.new, plan.transfer_stage()) {
                (Some(new), Some(_)) => { (plan.old) " → " (new) }
                (Some(target), None) => { (plan.old) " stays primary, " (target) " is the target" }
                (None, _) => { (plan.old) " stays primary" }
            }
            @if plan.kind == Kind::Forced { " " span.bad { "by force" } }
        }
        p.soft {
            "made at " (reader.at(now, now)) " from epoch " (plan.epoch) ", revision " (plan.group_revision) " · digest "
            code { (view.digest.short()) }
            @if !plan.description.is_empty() { " · " (plan.description) }
        }
    }
}

/// The form for the target, inputs and guards. It is open if there is no plan yet, because then it has to be filled in.
fn wish(wanted: &Wanted, plan: Option<&Plan>, reader: &Reader) -> Markup {
    let Wanted { group, runbook, request, .. } = wanted;
    let others = group.members.iter().filter(|member| !member.primary);
    let lifted: BTreeMap<&String, &String> = request.overrides.iter().collect();
    html! {
        details.sheet.noprint open[plan.is_none()] {
            summary { "Another target, inputs, or a guard that is lifted" }
            // The path is written out, because this page may also be the answer to a start.
            form.wish method="get" action=(reader.to(format_args!("group/{}/plan/{}", group.name, runbook.name))) {
                label {
                    span { "To" }
                    select name="to" {
                        option value="" { "as the group says" }
                        @for member in others {
                            option value=(member.name) selected[member.name.as_str() == request.to] { (member.name) }
                        }
                    }
                }
                @for (name, given, taken) in inputs(runbook, request, plan) {
                    label {
                        span { "Input " (name) }
                        input name={ "input." (name) } value=(given) placeholder=(taken) autocomplete="off";
                    }
                }
                label { span { "Why, for the record" } input name="reason" value=(request.reason) autocomplete="off"; }
                @for (guard, because) in lifted {
                    label { span { "Lift " (guard) ", because" } input name={ "override." (guard) } value=(because) autocomplete="off"; }
                }
                label {
                    span { "Lift a guard" }
                    input name="guard" placeholder="window, detached, lease, moved, standby" autocomplete="off";
                }
                label { span { "because" } input name="because" autocomplete="off"; }
                p.do { button { "Show the plan" } }
            }
        }
    }
}

/// The runbook's inputs, each with the value that was given, and with the one that the plan has taken. Without a plan only
/// those are known that somebody must give.
fn inputs<'a>(
    runbook: &'a RunbookView,
    request: &'a PlanRequest,
    plan: Option<&'a Plan>,
) -> Vec<(&'a str, &'a str, String)> {
    let planned = plan.into_iter().flat_map(|plan| plan.inputs.keys());
    let names: BTreeSet<&String> = runbook.asks.iter().chain(request.inputs.keys()).chain(planned).collect();
    let input = |name: &'a String| {
        let given = request.inputs.get(name).map(String::as_str).unwrap_or_default();
        let taken = plan.and_then(|plan| plan.inputs.get(name)).map(typed).unwrap_or_default();
        (name.as_str(), given, taken)
    };
    names.into_iter().map(input).collect()
}

/// A value as it would be typed.
fn typed(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(typed).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

/// What would halt the run after the role has moved, when nothing can be undone any more.
fn too_late(view: &PlanView) -> Markup {
    if view.fails_after_move.is_empty() {
        return Markup::default();
    }
    html! {
        section.sheet.first {
            h2 { (Sign::Bad) " As things are now this run would halt after the role has moved, and nothing undoes the move" }
            ul { @for told in &view.fails_after_move { li { (told) } } }
        }
    }
}

fn loss(bill: &Bill) -> Markup {
    let cautions = bill.databases.iter().flat_map(|one| one.cautions.iter().map(move |told| (one.name.as_str(), told)));
    html! {
        section.sheet.first {
            h2 { "What this would lose: " (bill.verdict()) }
            table.wide {
                thead { tr { th { "database" } th { "last commit of the old primary" } th { "of the target" } th { "loss" } } }
                tbody {
                    @for one in &bill.databases {
                        tr {
                            td { b { (one.name) } }
                            td data-of="old" { (one.old.last_commit.value().map_or("unknown", String::as_str)) }
                            td data-of="target" { (one.target.last_commit.value().map_or("unknown", String::as_str)) }
                            td data-of="loss" { (one.sentence(bill.made)) }
                        }
                    }
                }
            }
            @for caution in &bill.cautions { p.wait { (caution) } }
            @for (database, caution) in cautions { p.wait { (database) ": " (caution) } }
            p.soft { "The worst database governs, since all of them move. Unknown counts as worse than any number." }
        }
    }
}

fn steps(view: &PlanView) -> Markup {
    let observed: HashMap<_, _> = view.observations.iter().map(|seen| ((&seen.step, &seen.host), seen)).collect();
    let plan = &view.plan;
    html! {
        section.sheet {
            h2 { (plan.steps().count()) " steps" }
            @for warning in &view.warnings { p.wait { (warning) } }
            ol.plan {
                @for stage in &plan.stages {
                    @for step in &stage.steps {
                        li.turn[matches!(step.work, Work::Transfer { .. })] {
                            span.id { (step.id) }
                            div {
                                b { (step.name) } " " span.soft { (remarks(step, plan)) }
                                (condition(step))
                                @if !matches!(step.condition, Condition::Never(_)) { (work(step, stage.precheck, &observed, plan)) }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn remarks(step: &Step, plan: &Plan) -> String {
    let mut remarks = Vec::new();
    if let Some(window) = &step.window {
        remarks.push(match plan.overrides.contains_key("window") {
            true => format!("does not wait for window {}, which is overridden", window.name),
            false => format!("waits for window {} ({})", window.name, window.definition),
        });
    }
    if step.unreachable == Unreachable::Skip {
        remarks.push("hosts out of reach are skipped".to_owned());
    }
    if step.on_failure == OnFailure::Continue {
        remarks.push("goes on if it fails".to_owned());
    }
    remarks.join(", ")
}

fn condition(step: &Step) -> Markup {
    html! {
        @match &step.condition {
            Condition::Always => {}
            Condition::Never(why) => { p.soft { (Sign::LeftOut) " skipped: " (why) " is false" } }
            Condition::Deferred(when) => { p.soft { "only if " (when) ", which earlier steps decide" } }
        }
        @if let Some(refusal) = &step.refusal { p.soft { "The start is refused unless it holds: " (refusal.remedy) } }
    }
}

type Observed<'a> = HashMap<(&'a StepId, &'a HostName), &'a ObservedTask>;

fn work(step: &Step, is_precheck: bool, observed: &Observed, plan: &Plan) -> Markup {
    match &step.work {
        Work::Act { tasks } => html! {
            @for task in tasks { (act(step, task, observed.get(&(&step.id, &task.host)).copied(), is_precheck)) }
        },
        Work::Transfer { detach_old, because } => {
            let new = plan.new.as_ref().map_or("the target", |new| new.as_str());
            html! {
                p { "Point of no return: " (new) " becomes primary, in epoch " (plan.epoch.0 + 1) }
                @if *detach_old { p { (detached(plan.old.as_str(), because.as_ref())) } }
            }
        }
        Work::Detach { member, because } => html! { p.wait { (detached(member.as_str(), Some(because))) } },
        Work::Rejoin { member } => html! { p { (member) " counts as a good standby again" } },
        Work::Rearm => html! { p { "the group may fail over by itself again" } },
        Work::ProveUnreachable { endpoints, from, .. } => html! {
            p { "at least " (from) " coordinators must find that nothing answers at " (endpoints.join(", ")) }
        },
        Work::Confirm { text } => html! { p.wait { "a person confirms: " (text) } },
        Work::Approval { text } => html! { p.wait { "a second person approves: " (text) } },
    }
}

fn detached(member: &str, because: Option<&Sentence>) -> String {
    let why = match because {
        Some(because) if because.deferred => " (why: earlier steps decide)".to_owned(),
        Some(because) => format!(" ({})", because.text),
        None => String::new(),
    };
    format!("{member} is detached{why}: it must rejoin before the role can move again")
}

/// What a host would do, as it said in the dry run.
fn act(step: &Step, task: &Task, seen: Option<&ObservedTask>, is_precheck: bool) -> Markup {
    let fault = seen.and_then(|seen| seen.fault.as_ref());
    let (sign, words, change) = match seen.map(|seen| &seen.observation) {
        _ if task.deferred => (Sign::ToDo, "depends on what earlier steps find".to_owned(), None),
        _ if fault.is_some() => (Sign::Bad, "could not be asked".to_owned(), None),
        None => (Sign::ToDo, "not asked".to_owned(), None),
        Some(None) => (Sign::Unknown, "no answer".to_owned(), None),
        Some(Some(Observation::InPlace { note })) if note.is_empty() => (Sign::Well, "nothing to do".to_owned(), None),
        Some(Some(Observation::InPlace { note })) => (Sign::Well, format!("nothing to do: {note}"), None),
        Some(Some(Observation::CannotTell { why })) => (Sign::Unknown, format!("cannot tell: {why}"), None),
        Some(Some(Observation::Differs { change })) => {
            let (sign, words) = match (is_precheck, only_looks(&task.action)) {
                (true, _) => (Sign::Bad, "does not hold now"),
                (false, true) if step.on_failure == OnFailure::Continue => {
                    (Sign::ToDo, "is not so now; if it stays so, the run goes on all the same")
                }
                (false, true) => (Sign::ToDo, "is not so now; if it stays so, the run waits or halts here"),
                (false, false) => (Sign::Change, "would change"),
            };
            (sign, words.to_owned(), Some(change.trim_end()))
        }
    };
    html! {
        div.t {
            (sign)
            span { (task.host) }
            span { span.soft { (task.action) ": " } (words) @if let Some(fault) = fault { ": " (fault.message) " " (fault.remedy) } }
        }
        @if let Some(change) = change {
            pre.diff { @for line in change.lines() { span.add[line.starts_with('+')].del[line.starts_with('-')] { (line) } } }
        }
    }
}

/// The reason, the name that accepts a loss, and the button.
fn start(wanted: &Wanted, offer: &Offer, reader: &Reader) -> Markup {
    let Offer { id, view } = offer;
    let (plan, accepts) = (&view.plan, wanted.request.accept_data_loss || view.needs_acceptance());
    let dead = match reader.role {
        _ if reader.read_only => Some("These pages only look".to_owned()),
        role if role < Role::Operator => Some(format!("It takes the role {}, and you are {role}", Role::Operator)),
        _ => None,
    };
    html! {
        section.sheet.first.mild[!accepts].noprint {
            h2 { "Start it?" }
            p { b { (view.consequence) } }
            form method="post" action=(reader.to("start")) {
                button hidden disabled {}
                input type="hidden" name="plan" value=(id);
                div.go {
                    label { "Why, for the record" input name="reason" value=(plan.reason) autocomplete="off" maxlength="500"; }
                    @if accepts {
                        label {
                            "To accept that data may be lost, type the group's name"
                            input name="typed" data-wants=[dead.is_none().then_some(&plan.group)] autocomplete="off" autocapitalize="off" spellcheck="false";
                        }
                    }
                    button.main disabled[dead.is_some()] { "Start " (plan.runbook) }
                }
            }
            @if let Some(why) = dead { p.wait { (why) } }
            p { code.soft { (command(wanted.request, accepts)) } }
        }
    }
}

/// A line for a printed page: the page's head has neither the date nor the reader's name.
fn paper(view: &PlanView, now: Moment, reader: &Reader) -> Markup {
    let [own, utc] = [&reader.zone, &TimeZone::UTC].map(|zone| shown::stamp(now, zone));
    html! {
        p.paper {
            "Baton, plan " (view.digest) " of " (view.plan.group) ", shown to " (reader.who) " at " (own) " (" (utc) " UTC). "
            "What was shown is what runs."
            @if view.plan.reason.is_empty() { " A reason that is given only at the start changes the digest." }
        }
    }
}

/// The command that starts the same, as it is typed.
fn command(request: &PlanRequest, accepts: bool) -> String {
    let own = ["switchover", "failover", "adopt"].contains(&request.runbook.as_str());
    let mut words = vec!["baton".to_owned()];
    match own {
        true => words.extend([request.runbook.clone(), request.group.clone()]),
        false => words.extend(["run".to_owned(), request.group.clone(), request.runbook.clone()]),
    }
    if !request.to.is_empty() {
        words.extend(["--to".to_owned(), request.to.clone()]);
    }
    let mut pairs: Vec<(&str, &String, &String)> =
        request.inputs.iter().map(|(name, value)| ("--input", name, value)).collect();
    pairs.extend(request.overrides.iter().map(|(name, value)| ("--override", name, value)));
    pairs.sort();
    for (option, name, value) in pairs {
        words.extend([option.to_owned(), format!("{name}='{}'", value.replace('\'', r"'\''"))]);
    }
    words.push("--reason …".to_owned());
    if accepts {
        words.push("--accept-data-loss".to_owned());
    }
    words.join(" ")
}
