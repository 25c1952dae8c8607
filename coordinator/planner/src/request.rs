//! What an operator asks for, and the guards that need nothing but the request: inputs and the maintenance window.

use std::collections::BTreeMap;

use baton_model::{
    group::{Group, Window},
    ids::{Epoch, MemberName, RunbookName},
    outcome::Fault,
    runbook::{GUARDS, Input, InputType, MOVED, Runbook, STANDBY},
    time::Moment,
};
use serde_json::Value;

/// Bytes of all inputs of a run together. The plan keeps them, and the result of an expression is
/// no longer either.
pub const INPUTS_BYTES_MAX: usize = 64 * 1024;

/// A request for a plan, before it is checked.
#[derive(Debug, Clone, PartialEq)]
pub struct Request {
    /// The runbook's name in the group.
    pub runbook: RunbookName,
    pub to: Option<MemberName>,
    /// As the operator typed them. Each is read by the input's declared type.
    pub inputs: BTreeMap<String, String>,
    pub reason: String,
    /// Guard → reason.
    pub overrides: BTreeMap<String, String>,
    /// An operator accepts that data may be lost in this run. Steps see it as `accepted_data_loss`.
    pub accepted_data_loss: bool,
    /// The proposer's stamp: decides whether a window is open.
    pub now: Moment,
}

/// The group's replicated state, as far as plans depend on it.
#[derive(Debug, Clone, PartialEq)]
pub struct Situation {
    pub primary: MemberName,
    pub epoch: Epoch,
    pub revision: u64,
    pub facts: BTreeMap<String, Value>,
    /// Members that are not good standbys, with the reason: `detached` or `lost`.
    pub standings: BTreeMap<MemberName, String>,
}

/// Reads the inputs by their types. All errors at once.
pub(crate) fn inputs(
    group: &Group,
    runbook: &Runbook,
    given: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, Value>, Fault> {
    let bytes: usize = given.iter().map(|(name, text)| name.len() + text.len()).sum();
    if bytes > INPUTS_BYTES_MAX {
        let message = format!("the inputs of runbook {} are {} KiB together.", runbook.name, bytes.div_ceil(1024));
        let remedy =
            format!("Give {} KiB at most; what is longer belongs into a file on the host.", INPUTS_BYTES_MAX / 1024);
        return Err(Fault::new("BTN-0190", message, remedy));
    }
    let mut wrong = Vec::new();
    let mut values = BTreeMap::new();
    for (name, text) in given {
        match runbook.inputs.get(name) {
            None => {
                let known: Vec<&str> = runbook.inputs.keys().map(String::as_str).collect();
                let known = if known.is_empty() {
                    "it takes none".to_owned()
                } else {
                    format!("it takes {}", known.join(", "))
                };
                wrong.push(format!("there is no input {name:?} ({known})"));
            }
            Some(input) => match input.read(text) {
                Ok(value) => {
                    values.insert(name.clone(), value);
                }
                Err(why) => wrong.push(format!("input {name}{}: {why}", meant(input))),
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
                wrong.push(format!("input {name}{} is missing: {}", meant(input), input.expected()));
            }
            None => {
                values.insert(name.clone(), Value::Null);
            }
        }
    }
    let of_member = |name: &String| runbook.inputs.get(name).is_some_and(|input| input.kind == InputType::Member);
    for (name, value) in values.iter().filter(|(name, _)| of_member(name)) {
        let Some(member) = value.as_str().filter(|member| !group.members.contains_key(*member)) else { continue };
        let known: Vec<&str> = group.members.keys().map(MemberName::as_str).collect();
        let (members, group) = (known.join(", "), &group.name);
        let meant = runbook.inputs.get(name).map(meant).unwrap_or_default();
        wrong.push(format!("input {name}{meant}: {member:?} is no member of {group}, whose members are {members}"));
    }
    if wrong.is_empty() {
        return Ok(values);
    }
    Err(Fault::new(
        "BTN-0130",
        format!("runbook {} cannot start: {}.", runbook.name, wrong.join("; ")),
        "Give inputs as -i name=value.",
    ))
}

/// The runbook's description of an input, for the operator who has to give it.
fn meant(input: &Input) -> String {
    let description = input.description.trim();
    if description.is_empty() { String::new() } else { format!(" ({description})") }
}

/// Refuses an override that is misspelt or has no reason, because it would have no effect.
pub(crate) fn overrides(runbook: &Runbook, request: &Request) -> Result<(), Fault> {
    for (guard, reason) in &request.overrides {
        let known: Vec<&str> = GUARDS.into_iter().chain([MOVED, STANDBY]).chain(runbook.guards()).collect();
        let wrong = if !known.contains(&guard.as_str()) {
            format!("there is no guard {guard:?} to override (there are {})", known.join(", "))
        } else if reason.trim().is_empty() {
            format!("overriding {guard} needs a reason")
        } else {
            continue;
        };
        return Err(Fault::new("BTN-0138", format!("{wrong}."), "Override with --override GUARD=REASON."));
    }
    Ok(())
}

/// A runbook with a window is refused outside it, with the next opening.
pub(crate) fn window(group: &Group, runbook: &Runbook, request: &Request) -> Result<(), Fault> {
    if request.overrides.contains_key("window") {
        return Ok(());
    }
    // A step's own window does not refuse the plan: the run waits for it.
    let Some(name) = &runbook.window else { return Ok(()) };
    let window = named_window(group, runbook, name)?;
    if window.is_open(request.now) {
        return Ok(());
    }
    let next = window
        .next_opening(request.now)
        .map_or("it never opens".to_owned(), |at| format!("it opens next at {}", window.told(at)));
    Err(Fault::new(
        "BTN-0105",
        format!("window {name} of group {} is closed; {next}.", group.name),
        "Wait for it, or override with --override window=REASON.",
    ))
}

/// The group's window of that name.
pub(crate) fn named_window<'a>(group: &'a Group, runbook: &Runbook, name: &str) -> Result<&'a Window, Fault> {
    group.windows.get(name).ok_or_else(|| {
        let known: Vec<&str> = group.windows.keys().map(String::as_str).collect();
        Fault::new(
            "BTN-0131",
            format!("runbook {} runs in window {name:?}, which group {} does not define.", runbook.name, group.name),
            format!(
                "Define it under \"windows\" (now there: {}).",
                if known.is_empty() { "none".to_owned() } else { known.join(", ") }
            ),
        )
    })
}
