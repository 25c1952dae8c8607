//! Plan requests, and the checks that depend only on the request: inputs, overrides and the maintenance window.

use std::collections::BTreeMap;

use baton_model::{
    group::{Group, MaintenanceWindow},
    ids::{Epoch, GroupName, MemberName, RunbookName},
    outcome::Fault,
    runbook::{Runbook, RunbookInput, RunbookInputType},
    time::Moment,
};
use serde_json::Value;

/// Maximum total size of a run's inputs, which are stored in the plan. Expression results have the same limit.
pub const INPUTS_BYTES_MAX: usize = 64 * 1024;

/// An unvalidated request for a plan.
#[derive(Debug, Clone, PartialEq)]
pub struct PlanRequest {
    /// The name under which the group refers to the runbook.
    pub runbook: RunbookName,
    pub to: Option<MemberName>,
    /// The inputs as typed by the operator. Each is parsed according to its declared type.
    pub inputs: BTreeMap<String, String>,
    pub reason: String,
    /// Overridden safety checks, each with the operator's reason.
    pub overrides: BTreeMap<String, String>,
    /// Whether the operator accepts data loss in this run. Available to steps as `accepted_data_loss`.
    pub accepted_data_loss: bool,
    /// The time at which the coordinator received the request. It is used to check maintenance windows.
    pub now: Moment,
}

/// The primary of each group in `depends_on`, as [`crate::scope::dependency`] describes it.
pub type DependencyPrimaries = BTreeMap<GroupName, Value>;

/// The part of a group's replicated state that planning depends on.
#[derive(Debug, Clone, PartialEq)]
pub struct GroupPlanningState {
    pub primary: MemberName,
    pub epoch: Epoch,
    pub revision: u64,
    pub facts: BTreeMap<String, Value>,
    /// Members that are not usable standbys, with their status: `detached` or `lost`.
    pub member_statuses: BTreeMap<MemberName, MemberUnavailableReason>,
    pub dependencies: DependencyPrimaries,
    /// The database settings that move with the role, as last sampled on a primary.
    pub primary_settings: Option<Value>,
}

/// Parses the inputs according to their declared types. Reports all errors at once.
pub(crate) fn parse_inputs(
    group: &Group,
    runbook: &Runbook,
    given: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, Value>, Fault> {
    let bytes: usize = given.iter().map(|(name, text)| name.len() + text.len()).sum();
    if bytes > INPUTS_BYTES_MAX {
        let message =
            format!("the inputs of runbook {} are too large: {} KiB in total.", runbook.name, bytes.div_ceil(1024));
        let remedy = format!("Pass at most {} KiB. Put larger values in a file on the host.", INPUTS_BYTES_MAX / 1024);
        return Err(Fault::new(btn::INPUTS_TOO_LARGE, message, remedy));
    }
    let mut errors = Vec::new();
    let mut values = BTreeMap::new();
    for (name, text) in given {
        match runbook.inputs.get(name) {
            None => {
                let known: Vec<&str> = runbook.inputs.keys().map(String::as_str).collect();
                let known = if known.is_empty() {
                    "the runbook has no inputs".to_owned()
                } else {
                    format!("valid inputs: {}", known.join(", "))
                };
                errors.push(format!("unknown input {name:?} ({known})"));
            }
            Some(input) => match input.parse_value(text) {
                Ok(value) => {
                    values.insert(name.clone(), value);
                }
                Err(error) => errors.push(format!("input {name}{}: {error}", description_suffix(input))),
            },
        }
    }
    for (name, input) in &runbook.inputs {
        if values.contains_key(name) || given.contains_key(name) {
            continue;
        }
        match &input.default {
            Some(default) => {
                values.insert(name.clone(), default.clone());
            }
            None if input.required => {
                errors.push(format!("input {name}{} is missing: {}", description_suffix(input), input.expected()));
            }
            None => {
                values.insert(name.clone(), Value::Null);
            }
        }
    }
    let of_member =
        |name: &String| runbook.inputs.get(name).is_some_and(|input| input.kind == RunbookInputType::Member);
    for (name, value) in values.iter().filter(|(name, _)| of_member(name)) {
        let Some(member) = value.as_str().filter(|member| !group.members.contains_key(*member)) else { continue };
        let known: Vec<&str> = group.members.keys().map(MemberName::as_str).collect();
        let (members, group) = (known.join(", "), &group.name);
        let description = runbook.inputs.get(name).map(description_suffix).unwrap_or_default();
        errors.push(format!("input {name}{description}: {member:?} is not a member of {group} (members: {members})"));
    }
    if errors.is_empty() {
        return Ok(values);
    }
    Err(Fault::new(
        btn::INVALID_INPUTS,
        format!("runbook {} cannot start: {}.", runbook.name, errors.join("; ")),
        "Pass inputs as -i name=value.",
    ))
}

/// Formats an input's description for use in an error message.
fn description_suffix(input: &RunbookInput) -> String {
    let description = input.description.trim();
    if description.is_empty() { String::new() } else { format!(" ({description})") }
}

/// Rejects an override that is misspelled or has no reason, because it would have no effect.
pub(crate) fn check_overrides(runbook: &Runbook, request: &PlanRequest) -> Result<(), Fault> {
    for (guard, reason) in &request.overrides {
        let known = runbook.overridable_guards();
        let message = if !known.contains(&guard.as_str()) {
            format!("cannot override unknown safety check {guard:?} (valid checks: {})", known.join(", "))
        } else if reason.trim().is_empty() {
            format!("overriding {guard} requires a reason")
        } else {
            continue;
        };
        return Err(Fault::new(
            btn::INVALID_OVERRIDE,
            format!("{message}."),
            "Override a safety check with --override GUARD=REASON, where GUARD is the name of the check.",
        ));
    }
    Ok(())
}

/// Rejects a request outside the runbook's maintenance window. The error gives the next opening.
pub(crate) fn check_window(group: &Group, runbook: &Runbook, request: &PlanRequest) -> Result<(), Fault> {
    if request.overrides.contains_key("window") {
        return Ok(());
    }
    // Only the maintenance window of the whole runbook is checked here. A window on an individual step does not reject
    // the request: the run waits at that step until the window opens.
    let Some(name) = &runbook.window else { return Ok(()) };
    let window = named_window(group, runbook, name)?;
    if window.is_open(request.now) {
        return Ok(());
    }
    let next = window
        .next_opening(request.now)
        .map_or("it never opens".to_owned(), |at| format!("it opens next at {}", window.format_time(at)));
    Err(Fault::new(
        btn::WINDOW_CLOSED,
        format!("maintenance window {name} of group {} is closed; {next}.", group.name),
        "Wait for the window, or override with --override window=REASON.",
    ))
}

/// Looks up one of the group's maintenance windows by name.
pub(crate) fn named_window<'a>(
    group: &'a Group,
    runbook: &Runbook,
    name: &str,
) -> Result<&'a MaintenanceWindow, Fault> {
    group.windows.get(name).ok_or_else(|| {
        let known: Vec<&str> = group.windows.keys().map(String::as_str).collect();
        Fault::new(
            btn::NO_SUCH_WINDOW,
            format!(
                "runbook {} uses maintenance window {name:?}, which group {} does not define.",
                runbook.name, group.name
            ),
            format!(
                "Define it under \"windows\" (currently defined: {}).",
                if known.is_empty() { "none".to_owned() } else { known.join(", ") }
            ),
        )
    })
}

/// The reason why a member cannot become primary. Each variant holds the description that is shown in a plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberUnavailableReason {
    /// The member is detached from replication, but can rejoin as a standby.
    Detached(String),
    /// The member is detached, but has not left the synchronous standby set. It may have the only copy of a commit.
    DetachedSynchronous(String),
    Lost(String),
}

impl MemberUnavailableReason {
    pub fn can_rejoin(&self) -> bool {
        matches!(self, Self::Detached(_) | Self::DetachedSynchronous(_))
    }
}

impl std::fmt::Display for MemberUnavailableReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (Self::Detached(description) | Self::DetachedSynchronous(description) | Self::Lost(description)) = self;
        f.write_str(description)
    }
}
