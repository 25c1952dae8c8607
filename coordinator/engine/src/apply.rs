//! Applies an entry of the log to the replicated state, which changes in no other way. Each command has a file.
//!
//! Every node applies the same entries in the same order and must come to the same bytes. Nothing here may read a clock,
//! draw a random number or do I/O.

use baton_model::{
    audit::Line,
    author::Author,
    digest::Digest,
    ids::{GroupName, RunId},
    outcome::Fault,
};

use crate::{
    audit,
    command::{Answer, Command, Proposal},
    level::Level,
    state::{Group, Happening, Phase, RECORD_MAX, REQUESTS_MAX, Run, State},
};

mod abort_run;
mod acknowledge_fence;
mod begin_anew;
mod bookings;
mod confirm_cause;
mod confirm_primary;
mod confirm_step;
mod declare_lost;
mod define_access;
mod define_group;
mod ended_runs;
mod follow_up;
mod end_lease;
mod events;
mod expire_task;
mod holding;
mod notices;
mod open_window;
mod override_guard;
mod pause_automatic;
mod raise_generation;
mod raise_level;
mod record_deeds;
mod record_dispatch;
mod record_readiness;
mod record_sample;
mod record_serving;
mod report_sightings;
mod report_task;
mod resume_run;
mod retry_tasks;
mod revoke;
mod skip_tasks;
mod skip_unreachable;
mod start_run;

pub use bookings::may_be_booked;
pub use define_group::busy;
pub use skip_tasks::{leaves_out_a_question, leaves_out_all_hosts, leaves_out_an_approval};
pub use start_run::{hindrance, loss_is_accepted};

/// Whether a host's report would change nothing. Such a report is not proposed, so that one host
/// cannot fill the log.
pub fn is_in_vain(state: &State, command: &Command) -> bool {
    match command {
        Command::ReportTask { task, .. } | Command::DeclineTask { task, .. } => !report_task::is_awaited(state, task),
        Command::RecordDeeds { host, deeds } => !record_deeds::is_news(state, host, deeds),
        _ => false,
    }
}

/// Where an entry stands in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    pub index: u64,
    pub term: u64,
}

/// What each command's function receives besides the state.
struct Context<'a> {
    index: u64,
    author: &'a Author,
}

/// Applies one entry. A refusal changes nothing but the index and the record of requests.
pub fn apply(state: &mut State, position: Position, proposal: &Proposal) -> Answer {
    recorded(state, position, proposal).0
}

/// Does the same as [`apply`], and also returns the line that the audit trail has gained.
pub fn recorded(state: &mut State, position: Position, proposal: &Proposal) -> (Answer, Option<Line>) {
    assert!(position.index > state.index, "entry {} after {} was applied", position.index, state.index);
    state.index = position.index;
    state.latest = state.latest.max(proposal.author.when);
    if let Some(request) = &proposal.request
        && let Some(answer) = state.answer_of(request)
    {
        return (answer.clone(), None);
    }
    let group = audit::group_of(&proposal.command);
    let epoch = audit::epoch(state, group);
    let context = Context { index: position.index, author: &proposal.author };
    let before = events::before(state, &proposal.command);
    let answer = match dispatch(state, &context, &proposal.command) {
        Ok(answer) => answer,
        Err(fault) => Answer::Refused { fault },
    };
    let mut line = None;
    if !matches!(answer, Answer::Refused { .. } | Answer::Already) {
        if let Some(before) = before {
            events::note(state, &context, &proposal.command, before);
        }
        let record = serde_json::to_string(&(&state.audit.digest, position.index, proposal))
            .expect("proposals have string keys and no failing serializers");
        state.audit.entries += 1;
        state.audit.digest = Digest::of_bytes(record.as_bytes());
        let moved = group.filter(|_| epoch.is_some() && audit::epoch(state, group) != epoch);
        line = audit::line(state, position.index, proposal, &answer, moved);
        if let Some(line) = &line {
            state.audit.trail = Some(line.head());
        }
    }
    if let Some(request) = &proposal.request {
        if state.requests.len() == REQUESTS_MAX {
            state.requests.pop_front();
        }
        state.requests.push_back((request.clone(), answer.clone()));
    }
    (answer, line)
}

fn dispatch(state: &mut State, context: &Context<'_>, command: &Command) -> Result<Answer, Fault> {
    confirm_primary::may_act(state, command)?;
    match command {
        Command::DefineGroup { group, definition, as_before } => {
            define_group::define(state, context, group, definition, as_before.as_ref())
        }
        Command::RemoveGroup { group } => define_group::remove(state, group),
        Command::DefineAccess { access } => Ok(define_access::define(state, access)),
        Command::StartRun { plan, digest, acceptance, cause } => {
            let said = start_run::Said { acceptance: acceptance.as_deref(), cause: cause.as_deref(), drill: None };
            start_run::start(state, context, plan, digest, &said)
        }
        Command::BookRun { at, inputs, plan } => bookings::book(state, context, *at, inputs, plan),
        Command::BookDrill { group, at, there, back } => bookings::book_drill(state, context, group, *at, there, back),
        Command::PutOffDrill { group } => bookings::put_off(state, context, group),
        Command::Unbook { group } => bookings::unbook(state, context, group),
        Command::StartBooked { booking, plan, digest } => bookings::start(state, context, *booking, plan, digest),
        Command::MissBooking { group, booking, why } => bookings::miss(state, context, group, *booking, why),
        Command::RecordSample { group, sample, host, sampled } => {
            record_sample::record(state, group, sample, host, sampled)
        }
        Command::ConfirmCause { run, evidence } => confirm_cause::confirm(state, context, run, evidence),
        Command::CallOffRun { run, why } => confirm_cause::call_off(state, context, run, why),
        Command::EndLease { run, step, index, host, how } => {
            end_lease::end(state, context, run, step, *index, host, how)
        }
        Command::ReopenLease { run, step, index, host, why } => {
            end_lease::reopen(state, context, run, step, *index, host, why)
        }
        Command::RecordHolding { group, host, epoch, index } => {
            Ok(holding::record(state, group, host, *epoch, index.unwrap_or(0)))
        }
        Command::DoubtHolding { group, host, epoch, why } => Ok(holding::doubt(state, group, host, *epoch, why)),
        Command::ForgetLease { group, defined } => Ok(holding::forget(state, group, *defined)),
        Command::GiveUpLease { run, step, index, why } => end_lease::give_up(state, context, run, step, *index, why),
        Command::SetAutomatic { group, word } => pause_automatic::say(state, context, group, *word),
        Command::RecordJudgement { group, what } => pause_automatic::judge(state, context, group, what),
        Command::RecordReadiness { group, found } => record_readiness::record(state, context, group, found),
        Command::RecordServing { run, outage } => Ok(record_serving::record(state, run, outage)),
        Command::RecordDeeds { host, deeds } => record_deeds::record(state, context, host, deeds),
        Command::ReportTask { task, report } => report_task::report(state, context, task, report),
        Command::DeclineTask { task, fault } => report_task::decline(state, context, task, fault),
        Command::ExpireTask { task } => expire_task::expire(state, context, task),
        Command::RecordDispatch { tasks } => record_dispatch::record(state, tasks),
        Command::SkipUnreachable { task, evidence, at_rest } => {
            skip_unreachable::skip(state, context, task, evidence, *at_rest)
        }
        Command::AcknowledgeFence { run, host, index } => {
            acknowledge_fence::acknowledge(state, context, run, host, *index)
        }
        Command::ConfirmStep { run, step } => confirm_step::confirm(state, context, run, step),
        Command::OpenWindow { run, stage, clocks, coordinators } => {
            open_window::open(state, context, run, *stage, clocks, *coordinators)
        }
        Command::ReportSightings { run, step, index, sightings, coordinators } => {
            let said = report_sightings::Said { index: *index, sightings, coordinators: *coordinators };
            report_sightings::report(state, context, run, step, &said)
        }
        Command::OverrideGuard { run, guard } => override_guard::override_guard(state, context, run, guard),
        Command::RetryTasks { run, target } => retry_tasks::retry(state, context, run, target),
        Command::SkipTasks { run, target } => skip_tasks::skip(state, context, run, target),
        Command::ResumeRun { run } => resume_run::resume(state, context, run),
        Command::AbortRun { run } => abort_run::abort(state, context, run),
        Command::DeclareLost { group, member } => declare_lost::declare(state, context, group, member),
        Command::DefineNotices { source, events } => Ok(notices::define(state, context, source, *events)),
        Command::NoteMatters { begun, ended, forgotten } => Ok(notices::note(state, context, begun, ended, forgotten)),
        Command::RecordTold { channel, taken } => Ok(notices::told(state, context, channel, taken)),
        Command::RaiseGeneration { generation } => raise_generation::raise(state, *generation),
        Command::BeginAnew { generation, leap, provisional, .. } => {
            begin_anew::begin(state, context, *generation, *leap, *provisional)
        }
        Command::DisputeGroup { group, evidence } => begin_anew::dispute(state, context, group, evidence),
        Command::ConfirmPrimary { group, member } => confirm_primary::confirm(state, context, group, member),
        Command::RaiseLevel { level } => Ok(raise_level::raise(state, *level)),
        Command::ChangeMembers { .. } => Ok(Answer::Done),
        Command::Revoke { identity, id } => revoke::revoke(state, context, identity, id.as_ref()),
    }
}

/// Takes a run out of the state, so that `work` can change both, and puts it back.
fn with_run<T>(
    state: &mut State,
    id: &RunId,
    work: impl FnOnce(&mut State, &mut Run) -> Result<T, Fault>,
) -> Result<T, Fault> {
    let mut run = state.runs.remove(id).ok_or_else(|| no_run(id))?;
    let was_open = !run.phase.is_over();
    let result = work(state, &mut run);
    let ends = was_open && run.phase.is_over();
    state.runs.insert(id.clone(), run);
    if ends {
        close(state, id);
    }
    result
}

/// Records what an operator did to a group outside of its runs, and why.
fn note(group: &mut Group, level: Level, context: &Context<'_>, what: String) {
    if level < Level(4) {
        return;
    }
    if group.record.len() == RECORD_MAX {
        group.record.pop_front();
    }
    group.record.push_back(Happening { author: context.author.clone(), what });
}

/// Frees the group of a run that has ended.
fn close(state: &mut State, id: &RunId) {
    if let Some(group) = state.groups.get_mut(&id.group)
        && group.open_run.as_ref() == Some(id)
    {
        group.open_run = None;
    }
    if state.level >= Level(4) {
        settle(state, id);
    }
    if state.level >= Level(5) {
        ended_runs::remember(state, id);
        bookings::follow_move(state, id);
    }
    if state.level >= Level(7) {
        follow_up::record(state, id);
    }
    ended_runs::forget(state, &id.group);
}

/// Marks an aborted run as settled once a run with the same runbook, target and inputs has succeeded.
fn settle(state: &mut State, id: &RunId) {
    let Some(run) = state.runs.get(id).filter(|run| run.phase == Phase::Succeeded) else { return };
    let is_the_same = |left: &&Run| {
        let (left, plan) = (&left.plan, &run.plan);
        (&left.runbook, &left.new, &left.inputs) == (&plan.runbook, &plan.new, &plan.inputs)
    };
    let left = state.given_up(&id.group).filter(is_the_same).map(|left| left.id.clone());
    if let Some(id) = left
        && let Some(left) = state.runs.get_mut(&id)
    {
        left.settled = true;
    }
}

fn no_run(id: &RunId) -> Fault {
    Fault::new("BTN-0111", format!("there is no run {id}."), "List the runs with \"baton runs\".")
}

fn no_group(group: &GroupName) -> Fault {
    Fault::new("BTN-0110", format!("there is no group {group}."), "List the groups with \"baton status\".")
}
