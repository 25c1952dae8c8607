//! The wording of stored messages at feature levels 1 to 6. Never edit these strings.
//!
//! Run and group history, halt reasons, notification events and audit lines are replicated, and so are refusals (in
//! `State::requests`). Coordinators of different versions must store the same bytes, so a message changes only with
//! the feature level. The same holds for stored messages that are not listed here, such as `ExpressionErrorReason::Other`:
//! they have one wording at every level. `tests/engine/released_text.rs` pins the bytes.

use baton_model::{
    data_loss::{DataLossEstimate, DatabaseLossEstimate, EstimatedLoss, FailoverTargetEligibility, ReplicaPosition},
    expression::{ExpressionError, ExpressionErrorReason},
    plan::StepMaintenanceWindow,
    time::{Moment, TimeSpan},
};

use crate::level::{FeatureLevel, GatedClusterFeature};

/// Formats a stored message: `text!(level, key, "current wording {name}", name, other = value)`.
///
/// Below [`GatedClusterFeature::StandardWording`] it formats the entry `key` of `released!` with the same arguments.
macro_rules! text {
    (@value $name:ident) => { $name };
    (@value $name:ident $value:expr) => { $value };
    ($level:expr, $key:ident, $current:literal $(, $name:ident $(= $value:expr)?)* $(,)?) => {
        if $level.has($crate::level::GatedClusterFeature::StandardWording) {
            format!($current $(, $name = text!(@value $name $($value)?))*)
        } else {
            format!(released!($key) $(, $name = text!(@value $name $($value)?))*)
        }
    };
}

/// The released format string of each message.
#[rustfmt::skip]
macro_rules! released {
    // apply/abort_run.rs
    (undo_running) => { "an undo step of {run} is still at work." };
    (undo_running_remedy) => { "Watch it with \"baton watch {run}\", and abort then." };

    // apply/recover_cluster.rs
    (recovered) => { "the cluster has begun anew: see what was done meanwhile" };

    // apply/scheduled_runs.rs
    (failback_reserved) => { "{run} is a drill, and what is booked next is its way back." };
    (failback_reserved_remedy) => { "Book it when the role is back: see \"baton bookings\"." };
    (already_scheduled) => { "{runbook} of {name} is booked for {at} already, by {author}." };
    (already_scheduled_remedy) => { "Take it out first: \"baton unbook {name}\"." };
    (scheduled) => { "{subject} is booked for {at}" };
    (drills_postponed) => { "no drill begins by itself before {until}" };
    (time_in_past) => { "{at} is over: nothing can start then." };
    (time_in_past_remedy) => { "Give a later time, or start it now, without --at." };
    (not_schedulable) => { "{runbook} of {group} is not for a later time: somebody has to look when it starts." };
    (not_schedulable_remedy) => { "Start it when it is needed, without --at." };
    (schedule_cancelled) => { "{runbook} for {at} is booked no more" };
    (no_longer_scheduled) => { "that run of {group} is booked no more." };
    (started_as_drill) => { "it is a drill" };
    (started_as_scheduled) => { "it was booked at {at}" };
    (schedule_missed) => { "{runbook}, booked for {at}, did not start" };

    // apply/confirm_cause.rs
    (failure_confirmed) => { "still so: {evidence}" };
    (run_cancelled) => { "called off before anything was done: {reason}" };

    // apply/confirm_primary.rs
    (detached_by_recovery) => { "another member was primary when the cluster began anew" };
    (not_a_member) => { "{member} is no member of group {name}." };
    (not_a_member_remedy) => { "There is: {members}. If the group's file is newer, apply it first." };
    (nothing_to_confirm) => { "{primary} is primary of {name}, and nothing speaks against it." };
    (nothing_to_confirm_remedy) => {
        "Move the role with \"baton switchover {name}\"; if it has moved already, \
                 \"baton adopt {name} --reason …\"."
    };
    (confirmation_needs_reason) => { "saying who is primary of {name} needs a reason." };
    (primary_confirmed) => { "{member} is primary: said after the cluster had begun anew" };
    (planned_for_other_primary) => {
        "{run} cannot go on: {primary} is primary of {name}, and it was made for another one."
    };
    (planned_for_other_primary_remedy) => { "End it with \"baton abort {run} --reason …\"." };
    (shared_host_unconfirmed) => {
        "{host} is told nothing of {group} before somebody has said who is primary of {other}."
    };
    (shared_host_unconfirmed_remedy) => {
        "See who it is, and say so: \"baton cluster confirm-primary {other} MEMBER --reason …\"."
    };
    (primary_unconfirmed) => { "the cluster has begun anew, and nobody has said since who is primary of {name}." };
    (primary_unconfirmed_remedy) => {
        "See who it is, and say so: \"baton cluster confirm-primary {name} MEMBER --reason …\"."
    };

    // apply/confirm_step.rs
    (not_awaiting_confirmation) => { "step {step} of {id} is not waiting for an answer." };
    (second_person_remedy) => { "Somebody else with the role approver or admin approves it." };

    // apply/define_group.rs
    (group_created) => { "defined, at revision {revision}" };
    (group_updated) => { "defined anew, at revision {revision}" };
    (only_additions_remedy) => {
        "Apply a file that keeps the members and hosts of before, and adds the new ones. End the run \
                          once the primary is confirmed, and apply your file then."
    };
    (lease_holder_removed) => {
        "group {name}: {host} may hold the lease of {primary}, which is primary now, and the new definition takes it away from it."
    };
    (lease_holder_removed_remedy) => { "Move the role to another member first, and apply the file then." };
    (too_many_removed) => { "{REMOVED_MAX} groups were removed already, and their names are remembered." };
    (too_many_removed_remedy) => { "Define a removed group again under its name instead of a new one." };
    (group_busy) => { "group {group} is busy: run {open} is open." };
    (group_busy_remedy) => { "Watch it with \"baton watch {open}\"; if it is halted, resume or abort it." };

    // apply/end_lease.rs
    (lease_reopened) => { "the lease of {host} is waited for again: {why}" };

    // apply/events.rs
    (event_override) => { "guard {guard} of {run} was overridden{by}" };
    (event_started) => { "{run} ({runbook}) has begun{by}{loss}" };

    // apply/expire_task.rs
    (task_timed_out) => { "no report within {timeout} and a grace of {grace}" };
    (outcome_unknown) => { "{host}: {waited}; whether it acted is not known." };
    (outcome_unknown_remedy) => {
        "Look at the host. Then \"baton retry {run}\" (it observes first), or \"baton skip {run} {step} --reason …\"."
    };

    // apply/lease_holders.rs
    (definition_unacknowledged) => {
        "its agent was not heard to go by the group's newest file, which asks more of it"
    };

    // apply/open_window.rs
    (window_opened) => {
        "window {window} is open by the clocks of {count} of {coordinators} coordinators ({names}): step {step} begins"
    };

    // apply/override_guard.rs
    (no_such_safety_check) => { "{id} has no guard {guard:?} to override while it runs (there are: {available})." };

    // apply/pause_automatic.rs
    (automatic_needs_reason) => { "to {verb} the automatic failover of {name} needs a reason." };
    (rearmed) => { "armed again by {who} ({why}), after {run}" };
    (leftovers_resolved) => { "what it left is settled" };

    // apply/raise_generation.rs
    (generation_too_low) => { "generation {generation} is not above the present {current}." };

    // apply/record_interventions.rs
    (too_many_interventions) => { "{host} reports {count} interventions at once; at most {INTERVENTIONS_MAX}." };

    // apply/record_sample.rs
    (sample_discarded) => { "a sample of {host} is not kept: {reason}." };
    (sample_discarded_remedy) => { "Look at the group's samples." };
    (sample_host_unknown) => { "it is no host of group {name}" };
    (sample_too_large) => { "it says {bytes} bytes, and {SAMPLE_BYTES_MAX} are kept" };

    // apply/report_connection_checks.rs
    (connection_results_too_large) => { "what {count} coordinators saw is more than {endpoints} short lines each." };

    // apply/report_task.rs
    (halt_resolved) => { "nothing holds it up any more: {id} is {outcome} after all" };
    (order_rejected) => { "not admitted; nothing was done" };
    (report_too_large_remedy) => { "Agents cut to 16 KiB each and 64 attachments; look at this agent's version." };

    // apply/resume_run.rs
    (cannot_resume) => { "{id} cannot go on: {reason}." };
    (cannot_resume_remedy) => { "Decide about it: {options}" };
    (cannot_resume_before_level_4) => { "{id} cannot go on: {why}." };

    // apply/retry_tasks.rs
    (not_blocked_there) => { "{run} is not held up at {step} on {host}; it is held up at: {open}." };

    // apply/revoke.rs
    (too_many_revocations) => {
        "certificates of {REVOKED_MAX} others are revoked already, and no more are remembered."
    };
    (too_many_revocations_remedy) => { "Nothing was changed. Replace the authority: docs/security.md says how." };

    // apply/skip_tasks.rs
    (several_steps_blocked) => { "{run} is held up at {count} steps: {steps}." };
    (several_steps_blocked_remedy) => { "Decide about each: \"baton skip {run} {step} --reason …\"." };
    (step_has_no_hosts) => { "step {step} of {run} is not done host by host." };
    (step_has_no_hosts_remedy) => { "\"baton skip {run} {step} --reason …\", without --host, is for the whole step." };
    (nothing_to_skip_on_host) => { "step {step} of {run} has nothing to leave out on that host; it is for {hosts}." };
    (transfer_not_skippable_remedy) => { "\"baton retry {run}\", or \"baton abort {run} --reason …\"." };

    // apply/start_run.rs
    (plan_epoch_changed) => { "made when {old} was primary in epoch {old_epoch}, now {primary} is, in epoch {epoch}" };
    (plan_revision_changed) => { "made at revision {old} of group {group}, now {current}" };
    (plan_runbook_changed) => { "made from runbook {runbook} with digest {old}, now {current}" };
    (started_automatically) => { "it started by itself: {cause}" };
    (accept_data_loss_remedy) => { "Give --accept-data-loss={group} once you have read the bill." };
    (data_loss_not_accepted) => { "runbook {runbook} of {group} can lose data, and nobody has accepted that." };
    (parallel_is_zero) => { "step {step} works on no host at once" };
    (action_needs_forced_run) => { "step {step} is {action}, and the run is not forced" };
    (member_detached) => { "{member} is detached since {by} took the role from it, and has not rejoined." };
    (member_detached_because) => { "{because}: {member} is detached since {by}, and has not rejoined." };
    (member_detached_remedy) => {
        "Run its rejoin runbook, or say that it is gone: \"baton lost {group} {member} --reason …\"."
    };

    // apply/start_run/automatic.rs
    (automatic_by_operator_remedy) => { "Only coordinators judge that; start the runbook yourself." };
    (automatic_not_configured) => { "group {name} does not start {runbook} by itself." };
    (automatic_not_configured_remedy) => { "Its file says so under automatic; apply another one to change that." };
    (automatic_paused_remedy) => { "Go on with \"baton auto resume {name}\"." };
    (automatic_disarmed) => { "group {name} is limited since {run}, which began by itself ({cause})." };
    (automatic_disarmed_before_level_4) => {
        "group {name} is limited since {run}: it failed over by itself ({cause})."
    };
    (automatic_disarmed_remedy) => { "Switch back, or arm it again with \"baton auto rearm {name} --reason …\"." };
    (automatic_cooldown) => { "group {name} started a run by itself {since} ago, and its cooldown is {cooldown}." };
    (automatic_cooldown_remedy) => { "It is judged again afterwards." };

    // audit.rs
    (audit_automatic) => { ", by itself: {cause}" };
    (audit_as_scheduled) => { "{started}, plan {plan}, as it was booked" };
    (audit_schedule) => { "book {runbook} of {group} for {at}" };
    (audit_interventions) => { "record deeds of {host}: {interventions}" };

    // connection_check.rs
    (too_few_coordinators) => {
        "it takes the word of {from} coordinators, and the cluster has {coordinators}; write a smaller from"
    };
    (endpoint_reachable) => { "it is not unreachable: {connected}. Seen: {results}" };
    (no_results) => { "nobody answered" };
    (too_few_results) => {
        "the word of {from} coordinators is wanted, and {conclusive} of {coordinators} could tell. Seen: {result}"
    };
    (endpoints_unreachable) => { "{conclusive} of {coordinators} coordinators could connect to nothing. Seen: {results}" };
    (connection_failed) => { "{endpoint} not ({reason})" };
    (connection_inconclusive) => { "{endpoint} cannot tell ({reason})" };

    // progress.rs
    (step_without_hosts) => { "no host" };
    (lease_overridden) => { "the old primary's silent hosts are not waited for: lease is overridden: {reason}" };
    (lease_overridden_before_level_3) => { "the old primary's lease is not waited for: lease is overridden: {reason}" };
    (run_finished) => { "the run is over: {outcome}" };

    // progress/attempt.rs
    (step_retry) => { "step {step} tries again on {host} in {delay}" };

    // progress/results.rs
    (result_too_large) => { "its hosts found {bytes} bytes of data together; at most {STEP_RESULT_BYTES_MAX} are kept" };
    (too_many_facts) => { "the group keeps {FACTS_MAX} facts already; at most {FACTS_MAX}, so {name} is not kept" };

    // progress/role.rs
    (role_moved_since_plan) => {
        "the role moved meanwhile: {primary} is primary in epoch {epoch}, the plan said {old} in {old_epoch}"
    };
    (rejoin_skipped) => { "{member} is detached since {by} and has not rejoined: the step that says so was left out" };
    (member_restored) => { "{member} is {restored} as before: the role has not moved" };
    (disarmed_again) => { "the group is limited by {run} as before: the role has not moved" };
    (cannot_detach) => { "{member} is primary or no member; only another member can be detached" };
    (rearmed_by_step) => { "the group is no longer limited by {run}" };
    (already_armed_before_level_5) => { "the group was not limited" };

    // progress/undo.rs
    (no_undo_action) => { "stays done, since it has no undo: {remaining}" };
    (other_primary_confirmed) => {
        "{primary} is primary, which this run did not want: see what is to be undone of its steps by hand"
    };
    (steps_left_after_transfer) => {
        "the role has moved: {new} is primary. Not done: {steps}. Do that by hand, also before you run a switchover to {old}"
    };

    // state/run.rs
    (failback_cancelled) => { "; nothing goes back by itself any more" };
}

/// Describes the maintenance window that a step waits for.
pub(crate) fn window_wait(window: &StepMaintenanceWindow, now: Moment, level: FeatureLevel) -> String {
    if level.has(GatedClusterFeature::StandardWording) {
        return window.describe_wait(now);
    }
    match window.next_opening(now) {
        _ if window.is_open(now) => {
            format!("window {}, which is open: the coordinators compare their clocks", window.name)
        }
        Some(opening) => format!("window {}, which opens {}", window.name, opening.description),
        None => format!("window {}, which does not open again in this plan", window.name),
    }
}

/// Summarises a data-loss estimate.
pub(crate) fn data_loss_summary(estimate: &DataLossEstimate, level: FeatureLevel) -> String {
    if level.has(GatedClusterFeature::StandardWording) {
        return estimate.verdict();
    }
    let Some(worst) = estimate.databases.first() else {
        let why = estimate.cautions.first().map_or("no database was ever seen", String::as_str);
        return format!("unknown: {why}");
    };
    let others = match estimate.databases.len() {
        1 => String::new(),
        2 => " (the other database no worse)".to_owned(),
        more => format!(" (the {} other databases no worse)", more - 1),
    };
    format!("{}: {}{others}", worst.name, database_loss(worst, estimate.made))
}

fn database_loss(database: &DatabaseLossEstimate, made: Moment) -> String {
    let name = |side: &ReplicaPosition| side.replica.clone().or_else(|| side.host.as_ref().map(ToString::to_string));
    let target = name(&database.target).unwrap_or_else(|| "the target".to_owned());
    let old = name(&database.old).unwrap_or_else(|| "the primary".to_owned());
    let loss = match &database.loss {
        EstimatedLoss::NothingIfReady { seen } => format!(
            "nothing, if {target} was up when {old} failed (it said {} ago that it is ready for a failover)",
            duration(made.since(*seen))
        ),
        EstimatedLoss::AtMost { commits: TimeSpan(0), since } => {
            format!("no commit that was seen, but whatever happened in the {} since the last sample", duration(*since))
        }
        EstimatedLoss::AtMost { commits, since } => format!(
            "at most {} of commits, plus what happened in the {} since the last sample",
            duration(*commits),
            duration(*since)
        ),
        EstimatedLoss::Unknown { why } => format!("unknown: {why}"),
    };
    match &database.fitness {
        FailoverTargetEligibility::Unfit(state) => format!("not to be taken: it is {state} on {target}; loss: {loss}"),
        FailoverTargetEligibility::Fit | FailoverTargetEligibility::Unknown => loss,
    }
}

fn duration(span: TimeSpan) -> String {
    let seconds = span.as_millis().div_ceil(1000);
    let pair = |large: u64, large_unit: &str, small: u64, small_unit: &str| match small {
        0 => format!("{large} {large_unit}"),
        _ => format!("{large} {large_unit} {small} {small_unit}"),
    };
    match seconds {
        0..60 => format!("{seconds} s"),
        60..3600 => pair(seconds / 60, "min", seconds % 60, "s"),
        3600..86_400 => pair(seconds / 3600, "h", (seconds % 3600).div_ceil(60), "min"),
        _ => pair(seconds / 86_400, "d", (seconds % 86_400).div_ceil(3600), "h"),
    }
}

/// Formats an expression error for a halt reason.
pub(crate) fn expression_error(error: &ExpressionError, level: FeatureLevel) -> String {
    if level.has(GatedClusterFeature::StandardWording) {
        return error.to_string();
    }
    match error {
        ExpressionError::Syntax { expression, reason } => {
            format!("{expression:?} is not an expression: {}", expression_reason(reason))
        }
        ExpressionError::Evaluation { expression, reason } => format!("{expression:?}: {}", expression_reason(reason)),
        ExpressionError::Missing { .. }
        | ExpressionError::UnclosedBrace { .. }
        | ExpressionError::EmbeddedSecret { .. } => error.to_string(),
    }
}

fn expression_reason(reason: &ExpressionErrorReason) -> String {
    match reason {
        ExpressionErrorReason::WrongOperator { found, expected } => format!("{found:?} is written {expected:?} here"),
        ExpressionErrorReason::ReservedWord(word) => format!("{word:?} is a word of the language and cannot be a name"),
        ExpressionErrorReason::UnexpectedEnd => "it ends too early: something is missing at its end".to_owned(),
        ExpressionErrorReason::UnexpectedText(rest) => format!("it cannot be read from {rest:?} on"),
        ExpressionErrorReason::IndexOutOfRange => "the list is shorter than that".to_owned(),
        ExpressionErrorReason::NotText(kind) => format!("is {kind}, which cannot stand inside text"),
        ExpressionErrorReason::NotFinite(value) => format!("{value} is no number that can be written"),
        ExpressionErrorReason::SecretEvaluated => {
            "a secret is never evaluated; it can only stand alone in ${secret('name')}".to_owned()
        }
        ExpressionErrorReason::Other(text) => text.clone(),
    }
}
