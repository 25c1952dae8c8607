//! Builds the lines of the audit trail, identically on every coordinator.
//!
//! The audit trail has a line for every change by an operator, every change of primary, and every automatic action by a
//! coordinator or agent. Each line includes a digest of the whole Raft log so far. The trail therefore also protects
//! the log entries that have no line of their own.
//!
//! The text of a line is derived from its log entry, so new commands need no extra code. A changed text may be used
//! only once all coordinators support it (a new feature level).

use baton_encoding::truncate_bytes;
use baton_model::{
    audit::AuditRecord,
    author::ChangeActor,
    digest::Digest,
    ids::{Epoch, GroupName},
    plan::ExecutionPlan,
};
use serde_json::Value;

use crate::{
    command::{DefinitionSource, LogCommand, Proposal, ProposalResult, SiteMoveRun, SiteMoveStart},
    level::{FeatureLevel, GatedClusterFeature},
    state::ReplicatedState,
};

/// Maximum length of the description in an audit trail line. Longer text is truncated.
const DESCRIPTION_BYTES_MAX: usize = 2 * 1024;
/// Maximum length of an operator's reason.
const REASON_BYTES_MAX: usize = 1024;

/// Builds the audit trail line for a Raft log entry, or returns `None` if the entry is not audited. `state` is the
/// state after applying the entry. `moved` names the groups whose primaries the entry changed.
pub(crate) fn audit_line<'a>(
    state: &ReplicatedState,
    index: u64,
    proposal: &Proposal,
    result: &ProposalResult,
    moved: impl Iterator<Item = &'a GroupName>,
) -> Option<AuditRecord> {
    if !state.level.has(GatedClusterFeature::AuditTrail) {
        return None;
    }
    let mut parts = Vec::new();
    if is_audited(proposal) {
        parts.push(describe_command(&proposal.command, result, state.level));
    }
    for (name, group) in moved.filter_map(|name| state.groups.get_key_value(name)) {
        parts.push(format!("the role of {name} has moved to {}, epoch {}", group.primary, group.epoch));
    }
    if parts.is_empty() {
        return None;
    }
    let (author, before) = (&proposal.author, state.audit.trail.as_ref());
    Some(AuditRecord {
        line: before.map_or(0, |head| head.lines) + 1,
        at: author.when.rfc3339(),
        who: author.who.to_string(),
        why: truncate_bytes(&author.why, REASON_BYTES_MAX),
        what: parts.join("; "),
        entry: index,
        log: state.audit.digest.clone(),
        before: before.map_or_else(|| Digest::of_bytes(b""), |head| head.digest.clone()),
    })
}

fn is_audited(proposal: &Proposal) -> bool {
    let is_automatic = matches!(
        proposal.command,
        LogCommand::StartRun { .. }
            | LogCommand::StartRepair { .. }
            | LogCommand::BookDrill { .. }
            | LogCommand::StartBooked { .. }
            | LogCommand::MissBooking { .. }
            | LogCommand::Unbook { .. }
            | LogCommand::CallOffRun { .. }
            | LogCommand::RecordDeeds { .. }
            | LogCommand::RecordEmergency { .. }
            | LogCommand::RaiseGeneration { .. }
            | LogCommand::BeginAnew { .. }
            | LogCommand::DisputeGroup { .. }
            | LogCommand::RaiseLevel { .. }
    );
    let is_scheduled = matches!(&proposal.command, LogCommand::StartSiteMove { start } if start.scheduled.is_some());
    is_automatic || is_scheduled || matches!(proposal.author.who, ChangeActor::Operator(_))
}

pub(crate) fn may_move_role(command: &LogCommand) -> bool {
    matches!(
        command,
        LogCommand::StartRun { .. }
            | LogCommand::StartRepair { .. }
            | LogCommand::StartBooked { .. }
            | LogCommand::ConfirmPrimary { .. }
            | LogCommand::ReportTask { .. }
            | LogCommand::DeclineTask { .. }
            | LogCommand::ExpireTask { .. }
            | LogCommand::SkipUnreachable { .. }
            | LogCommand::ConfirmCause { .. }
            | LogCommand::CallOffRun { .. }
            | LogCommand::EndLease { .. }
            | LogCommand::ReopenLease { .. }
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

/// Returns the group's epoch, which increases with each role transfer.
pub(crate) fn epoch(state: &ReplicatedState, group: &GroupName) -> Option<Epoch> {
    state.groups.get(group).map(|group| group.epoch)
}

/// Describes a log command briefly by its name and subject. `result` is the result of applying it.
pub fn describe_command(command: &LogCommand, result: &ProposalResult, level: FeatureLevel) -> String {
    // A replay must yield the same hash chain.
    let wording =
        |current, earlier| if level.has(GatedClusterFeature::StandardAuditWording) { current } else { earlier };
    let description = match command {
        LogCommand::DefineGroup { group, definition, .. } => {
            let files = std::iter::once(&definition.source).chain(definition.runbooks.values());
            let files: Vec<String> = files.map(describe_file).collect();
            format!("define group {group}: {}", files.join(", "))
        }
        LogCommand::StartRun { plan, digest, acceptance, cause } => {
            let lost = if acceptance.is_some() { ", with the loss of data accepted" } else { "" };
            let cause = cause.as_ref().map_or_else(String::new, |cause| {
                format!(", {}: {cause}", wording("started automatically", "by itself"))
            });
            format!("{}, plan {}{lost}{cause}", describe_start(plan, result), digest.short())
        }
        LogCommand::StartRepair { plan, digest, repair } => {
            format!(
                "{}, plan {}, repair {} of {}",
                describe_start(plan, result),
                digest.short(),
                repair.name,
                repair.member
            )
        }
        // The line is not truncated, because it is the only one that names these runs.
        LogCommand::StartSiteMove { start } => return describe_site_move(start, result),
        LogCommand::StartBooked { plan, digest, .. } => {
            format!(
                "{}, plan {}, {}",
                describe_start(plan, result),
                digest.short(),
                wording("as scheduled", "as it was booked")
            )
        }
        LogCommand::BookSiteMove { at, start, .. } => {
            format!("schedule for {}: {}", at.utc(), describe_site_move(start, result))
        }
        LogCommand::BookRun { at, plan, .. } => {
            format!("{} {} of {} for {}", wording("schedule", "book"), plan.runbook, plan.group, at.utc())
        }
        LogCommand::DefineAccess { access } => {
            let access = serde_json::to_string(access).expect("it has string keys and no failing serializers");
            format!("define access: {access}")
        }
        // Log only the file name: a webhook URL in the file may be a secret.
        LogCommand::DefineNotices { source, .. } => format!("define notices: {}", describe_file(source)),
        LogCommand::RecordEmergency { host, record, .. } => crate::apply::emergency::describe(host, record.as_ref()),
        LogCommand::RecordDeeds { host, deeds: interventions } => {
            let interventions: Vec<&str> =
                interventions.iter().map(|intervention| intervention.what.as_str()).collect();
            format!("record {} {host}: {}", wording("interventions on", "deeds of"), interventions.join("; "))
        }
        short => describe_generic(short),
    };
    truncate_bytes(&description, DESCRIPTION_BYTES_MAX)
}

fn describe_site_move(start: &SiteMoveStart, result: &ProposalResult) -> String {
    let id = match result {
        ProposalResult::SiteMoveStarted { id } => id.to_string(),
        _ => "site move".to_owned(),
    };
    let runs = start.runs.iter().map(|SiteMoveRun { plan, digest, acceptance, .. }| {
        let loss = if acceptance.is_some() { ", with the loss of data accepted" } else { "" };
        format!("; {}, plan {}{loss}", describe_start(plan, result), digest.short())
    });
    let is_drill = start.runs.iter().any(|run| run.drill.is_some());
    let kind = if is_drill { "drill" } else { baton_status::view::site_move_kind(start.forced) };
    format!("start {id}: {kind} from {} to {}{}", start.from, start.to, runs.collect::<String>())
}

fn describe_start(plan: &ExecutionPlan, result: &ProposalResult) -> String {
    let run = match result {
        ProposalResult::Started { run } => run.to_string(),
        _ => plan.group.to_string(),
    };
    let to = plan.new.as_ref().map_or_else(String::new, |new| format!(" to {new}"));
    format!("start run {run}: {} from {}{to}", plan.runbook, plan.old)
}

/// Formats a file as its name and a prefix of its SHA-256.
fn describe_file(file: &DefinitionSource) -> String {
    format!("{} {}", file.path, file.digest().short())
}

/// Describes a log command that has no special format by listing its name and all its field values.
fn describe_generic(command: &LogCommand) -> String {
    let serialized = serde_json::to_value(command).expect("proposals have string keys and no failing serializers");
    let name = serialized["command"].as_str().unwrap_or_default().replace('_', " ");
    let mut fields = Vec::new();
    for (key, value) in serialized.as_object().into_iter().flatten().filter(|(key, _)| *key != "command") {
        collect_fields(key, value, &mut fields);
    }
    // Sort the fields, so that every coordinator produces the same text regardless of its JSON map ordering.
    fields.sort();
    if fields.is_empty() { name } else { format!("{name}: {}", fields.join(", ")) }
}

fn collect_fields(key: &str, value: &Value, parts: &mut Vec<String>) {
    match value {
        Value::Null => {}
        Value::Object(fields) => fields.iter().for_each(|(key, value)| collect_fields(key, value, parts)),
        Value::Array(items) => items.iter().for_each(|item| collect_fields(key, item, parts)),
        Value::String(text) => parts.push(format!("{key} {text}")),
        other => parts.push(format!("{key} {other}")),
    }
}
