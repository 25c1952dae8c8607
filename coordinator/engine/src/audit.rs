//! The audit trail's lines, as every coordinator computes them.
//!
//! Each operator's change has a line, and so has each transfer of the role and whatever
//! coordinators and agents do by themselves. Every line contains the digest of the whole log, which
//! covers all other entries. The text is made from the entry, so that a new command has one too.
//! Another text for the same entry needs a new level.

use baton_model::{
    audit::Line,
    author::Actor,
    digest::Digest,
    ids::{Epoch, GroupName},
    plan::Plan,
};
use serde_json::Value;

use crate::{
    command::{Answer, Command, Proposal, Source},
    level::Level,
    state::State,
};

/// Bytes of an entry's text. A longer one is cut.
const WHAT_BYTES_MAX: usize = 2 * 1024;
/// Bytes of an operator's reason.
const WHY_BYTES_MAX: usize = 1024;

/// The line that an entry adds, if any. `state` is the one after the entry, and `moved` the group
/// whose role the entry has moved.
pub(crate) fn line(
    state: &State,
    index: u64,
    proposal: &Proposal,
    answer: &Answer,
    moved: Option<&GroupName>,
) -> Option<Line> {
    if state.level < Level(5) {
        return None;
    }
    let mut said = Vec::new();
    if is_told(proposal) {
        said.push(what(&proposal.command, answer));
    }
    if let Some((name, group)) = moved.and_then(|name| state.groups.get_key_value(name)) {
        said.push(format!("the role of {name} has moved to {}, epoch {}", group.primary, group.epoch));
    }
    if said.is_empty() {
        return None;
    }
    let (author, before) = (&proposal.author, state.audit.trail.as_ref());
    Some(Line {
        line: before.map_or(0, |head| head.lines) + 1,
        at: author.when.rfc3339(),
        who: author.who.to_string(),
        why: cut(author.why.clone(), WHY_BYTES_MAX),
        what: said.join("; "),
        entry: index,
        log: state.audit.digest.clone(),
        before: before.map_or_else(|| Digest::of_bytes(b""), |head| head.digest.clone()),
    })
}

fn is_told(proposal: &Proposal) -> bool {
    let by_itself = matches!(
        proposal.command,
        Command::StartRun { .. }
            | Command::BookDrill { .. }
            | Command::StartBooked { .. }
            | Command::MissBooking { .. }
            | Command::Unbook { .. }
            | Command::CallOffRun { .. }
            | Command::RecordDeeds { .. }
            | Command::RaiseGeneration { .. }
            | Command::BeginAnew { .. }
            | Command::DisputeGroup { .. }
            | Command::RaiseLevel { .. }
    );
    by_itself || matches!(proposal.author.who, Actor::Operator(_))
}

/// The group whose role an entry may move.
pub(crate) fn group_of(command: &Command) -> Option<&GroupName> {
    match command {
        Command::StartRun { plan, .. } | Command::StartBooked { plan, .. } => Some(&plan.group),
        Command::ConfirmPrimary { group, .. } => Some(group),
        Command::ReportTask { task, .. }
        | Command::DeclineTask { task, .. }
        | Command::ExpireTask { task }
        | Command::SkipUnreachable { task, .. } => Some(&task.run.group),
        Command::ConfirmCause { run, .. }
        | Command::CallOffRun { run, .. }
        | Command::EndLease { run, .. }
        | Command::ReopenLease { run, .. }
        | Command::GiveUpLease { run, .. }
        | Command::AcknowledgeFence { run, .. }
        | Command::ConfirmStep { run, .. }
        | Command::OpenWindow { run, .. }
        | Command::ReportSightings { run, .. }
        | Command::OverrideGuard { run, .. }
        | Command::RetryTasks { run, .. }
        | Command::SkipTasks { run, .. }
        | Command::ResumeRun { run }
        | Command::AbortRun { run } => Some(&run.group),
        _ => None,
    }
}

/// The epoch of this group, which counts the moves of its role.
pub(crate) fn epoch(state: &State, group: Option<&GroupName>) -> Option<Epoch> {
    state.groups.get(group?).map(|group| group.epoch)
}

/// A command in a few words: its name, and what it is about. `answer`: the engine's.
pub fn what(command: &Command, answer: &Answer) -> String {
    let said = match command {
        Command::DefineGroup { group, definition, .. } => {
            let files = std::iter::once(&definition.source).chain(definition.runbooks.values());
            let files: Vec<String> = files.map(named).collect();
            format!("define group {group}: {}", files.join(", "))
        }
        Command::StartRun { plan, digest, acceptance, cause } => {
            let lost = if acceptance.is_some() { ", with the loss of data accepted" } else { "" };
            let cause = cause.as_ref().map_or_else(String::new, |cause| format!(", by itself: {cause}"));
            format!("{}, plan {}{lost}{cause}", started(plan, answer), digest.short())
        }
        Command::StartBooked { plan, digest, .. } => {
            format!("{}, plan {}, as it was booked", started(plan, answer), digest.short())
        }
        Command::BookRun { at, plan, .. } => format!("book {} of {} for {}", plan.runbook, plan.group, at.utc()),
        Command::DefineAccess { access } => {
            let access = serde_json::to_string(access).expect("it has string keys and no failing serializers");
            format!("define access: {access}")
        }
        // Only the file's name: an address in it may be a secret, as that of a webhook is.
        Command::DefineNotices { source, .. } => format!("define notices: {}", named(source)),
        Command::RecordDeeds { host, deeds } => {
            let deeds: Vec<&str> = deeds.iter().map(|deed| deed.what.as_str()).collect();
            format!("record deeds of {host}: {}", deeds.join("; "))
        }
        short => plainly(short),
    };
    cut(said, WHAT_BYTES_MAX)
}

fn started(plan: &Plan, answer: &Answer) -> String {
    let run = match answer {
        Answer::Started { run } => run.to_string(),
        _ => plan.group.to_string(),
    };
    let to = plan.new.as_ref().map_or_else(String::new, |new| format!(" to {new}"));
    format!("start run {run}: {} from {}{to}", plan.runbook, plan.old)
}

/// A file by its name and the beginning of its text's SHA-256.
fn named(file: &Source) -> String {
    format!("{} {}", file.path, file.digest().short())
}

/// The name and all values of a short command.
fn plainly(command: &Command) -> String {
    let said = serde_json::to_value(command).expect("proposals have string keys and no failing serializers");
    let name = said["command"].as_str().unwrap_or_default().replace('_', " ");
    let mut words = Vec::new();
    for (key, value) in said.as_object().into_iter().flatten().filter(|(key, _)| *key != "command") {
        gather(key, value, &mut words);
    }
    // The order does not depend on how this program's maps are sorted.
    words.sort();
    if words.is_empty() { name } else { format!("{name}: {}", words.join(", ")) }
}

fn gather(key: &str, value: &Value, words: &mut Vec<String>) {
    match value {
        Value::Null => {}
        Value::Object(fields) => fields.iter().for_each(|(key, value)| gather(key, value, words)),
        Value::Array(items) => items.iter().for_each(|item| gather(key, item, words)),
        Value::String(text) => words.push(format!("{key} {text}")),
        other => words.push(format!("{key} {other}")),
    }
}

fn cut(mut text: String, bytes_max: usize) -> String {
    if text.len() > bytes_max {
        text.truncate(text.floor_char_boundary(bytes_max));
        text.push('…');
    }
    text
}
