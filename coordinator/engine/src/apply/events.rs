//! Generates notification events: a run starts or finishes, the primary role moves, or an operator changes a group or
//! overrides a safety check.
//!
//! Command handlers do not emit events. This module derives them by comparing a group before and after a Raft log
//! entry.
//!
//! The event texts are part of the replicated state, so every coordinator must produce the same text. New wording may
//! therefore be used only after all coordinators have been upgraded to support it.

use baton_model::{
    author::ChangeAuthor,
    ids::{Epoch, GroupName, RunId},
    notifications::NotificationSeverity,
};

use crate::{
    command::{LogCommand, RaisedAlert},
    state::{Group, HistoryEvent, ReplicatedState, Run, RunPhase},
};

use super::{LogApplyContext, notifications::raise_alert};

/// The state of a group just before a Raft log entry is applied. It is compared with the state afterwards to derive
/// notification events.
pub(super) struct GroupStateBeforeLogEntry {
    group: GroupName,
    last_run: u64,
    open_run: Option<RunId>,
    epoch: Option<Epoch>,
    recorded: Option<HistoryEvent>,
}

/// Takes a snapshot of the group that `command` may change. Returns `None` if no notification channel subscribes to
/// events, or if the command changes no group.
pub(super) fn capture(
    state: &ReplicatedState,
    command: &LogCommand,
    name: &GroupName,
) -> Option<GroupStateBeforeLogEntry> {
    state.notices.as_ref().filter(|notifications| notifications.events && may_cause_events(command))?;
    let group = state.groups.get(name);
    Some(GroupStateBeforeLogEntry {
        group: name.clone(),
        last_run: group.map_or(0, |group| group.last_run),
        open_run: group.and_then(|group| group.open_run.clone()),
        epoch: group.map(|group| group.epoch),
        recorded: group.and_then(|group| group.record.back().cloned()),
    })
}

/// Compares the group with its snapshot in `before`, and records a notification event for each change.
pub(super) fn record(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    command: &LogCommand,
    before: GroupStateBeforeLogEntry,
) {
    let mut events = match state.groups.get(&before.group) {
        Some(group) => group_events(state, group, &before),
        None => vec![(format!("the group was removed{}", author_suffix(context.author)), None)],
    };
    if let LogCommand::OverrideGuard { run, guard } = command {
        events.push((
            format!("safety check {guard} of {run} was overridden{by}", by = author_suffix(context.author)),
            Some(run.clone()),
        ));
    }
    let Some(notifications) = &mut state.notices else { return };
    for (number, (message, run)) in events.into_iter().enumerate() {
        let key = format!("{}/event/{}.{number}", before.group, context.index);
        let command = run.map(|run| run.show_command());
        let (group, since) = (Some(before.group.clone()), context.author.when);
        let event =
            RaisedAlert { key: key.clone(), grade: NotificationSeverity::Info, group, since, says: message, command };
        if raise_alert(notifications, context.index, &event)
            && let Some(alert) = notifications.noted.get_mut(&key)
        {
            // Events are stored as alerts. An event has no duration, so mark its alert as resolved immediately.
            alert.ended = Some(since);
        }
    }
}

fn group_events(
    state: &ReplicatedState,
    group: &Group,
    before: &GroupStateBeforeLogEntry,
) -> Vec<(String, Option<RunId>)> {
    let mut events = Vec::new();
    if group.record.back() != before.recorded.as_ref()
        && let Some(HistoryEvent { author, what }) = group.record.back()
    {
        events.push((format!("{what}{}", author_suffix(author)), None));
    }
    let started =
        (group.last_run > before.last_run).then(|| RunId { group: before.group.clone(), number: group.last_run });
    if let Some(run) = started.as_ref().and_then(|id| state.runs.get(id)) {
        let loss = if run.accepted_loss.is_some() { "; a loss of data is accepted" } else { "" };
        let message = format!(
            "{run} ({runbook}) started{by}{loss}",
            run = run.id,
            runbook = run.plan.runbook,
            by = author_suffix(&run.started)
        );
        events.push((message, Some(run.id.clone())));
    }
    if before.epoch.is_some_and(|epoch| epoch != group.epoch) {
        events.push((format!("the role has moved to {}", group.primary), None));
    }
    let ran = started.or_else(|| before.open_run.clone()).and_then(|id| state.runs.get(&id));
    events.extend(ran.and_then(|run| {
        Some((format!("{} ({}) {}", run.id, run.plan.runbook, outcome_text(run)?), Some(run.id.clone())))
    }));
    events
}

/// Describes how the run finished, such as "was aborted". Returns `None` if the run has not finished.
fn outcome_text(run: &Run) -> Option<&'static str> {
    match run.phase {
        RunPhase::Succeeded => Some("has succeeded"),
        RunPhase::Aborted { .. } => Some("was aborted"),
        RunPhase::RolledBack => Some("was rolled back"),
        RunPhase::Checking
        | RunPhase::Running
        | RunPhase::Halted { .. }
        | RunPhase::Aborting
        | RunPhase::AbortHalted { .. } => None,
    }
}

fn author_suffix(author: &ChangeAuthor) -> String {
    let why = if author.why.is_empty() { String::new() } else { format!(": {}", author.why) };
    format!(", by {}{why}", author.who)
}

/// False for commands that only record observations.
fn may_cause_events(command: &LogCommand) -> bool {
    matches!(
        command,
        LogCommand::DefineGroup { .. }
            | LogCommand::RemoveGroup { .. }
            | LogCommand::SetAutomatic { .. }
            | LogCommand::DeclareLost { .. }
            | LogCommand::RecordEmergency { .. }
            | LogCommand::ConfirmPrimary { .. }
            | LogCommand::BookDrill { .. }
            | LogCommand::PutOffDrill { .. }
            | LogCommand::Unbook { .. }
            | LogCommand::MissBooking { .. }
            | LogCommand::StartRun { .. }
            | LogCommand::StartRepair { .. }
            | LogCommand::BookSiteMove { .. }
            | LogCommand::BookRun { .. }
            | LogCommand::StartBooked { .. }
            | LogCommand::ReportTask { .. }
            | LogCommand::DeclineTask { .. }
            | LogCommand::ExpireTask { .. }
            | LogCommand::SkipUnreachable { .. }
            | LogCommand::ConfirmCause { .. }
            | LogCommand::CallOffRun { .. }
            | LogCommand::EndLease { .. }
            | LogCommand::GiveUpLease { .. }
            | LogCommand::AcknowledgeFence { .. }
            | LogCommand::ConfirmStep { .. }
            | LogCommand::OpenWindow { .. }
            | LogCommand::ReportSightings { .. }
            | LogCommand::OverrideGuard { .. }
            | LogCommand::RetryTasks { .. }
            | LogCommand::SkipTasks { .. }
            | LogCommand::ResumeRun { .. }
            | LogCommand::PauseRun { .. }
            | LogCommand::ResolveGate { .. }
            | LogCommand::StartSiteMove { .. }
            | LogCommand::ControlSiteMove { .. }
            | LogCommand::AbortRun { .. }
    )
}
