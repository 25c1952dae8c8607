//! The level of the cluster: what every coordinator understands. Nothing newer is written into the
//! log or computed from it.
//!
//! A coordinator stops at an entry that it does not know, and when two of three stop, the cluster has no
//! majority. So the state has a level. [`Command::RaiseLevel`](crate::command::Command::RaiseLevel) raises
//! it when every coordinator knows the next one, and what came with a level is proposed only after that.
//!
//! Coordinators of different versions must compute the same state. So anything that `apply` computes in
//! a new way begins with `if state.level >= Level(N)`, and so does a new function in expressions.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{command::Proposal, state::State};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Level(pub u32);

impl Level {
    /// The level of the first release, which knows nothing of levels.
    pub const FIRST: Level = Level(1);
    /// What this program knows.
    pub const OURS: Level = Level(7);

    pub fn is_first(&self) -> bool {
        *self == Level::FIRST
    }
}

impl Default for Level {
    fn default() -> Self {
        Level::FIRST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Everything that came after the first level, with the level that brought it. A test finds what is
/// missing here.
///
/// A path leads through a proposal or, if it begins with `state`, through a state. `.*` is each item of
/// a list or a map, `[key=word]` an object whose `key` is `word`, and `=word` the value `word` itself.
/// A path covers everything below it. A field that is missing or null needs no level.
pub const BROUGHT: &[(Level, &str)] = &[
    (Level(2), "command[command=raise_level]"),
    (Level(2), "state.level"),
    (Level(3), "command[command=define_group].as_before"),
    (Level(3), "command[command=reopen_lease]"),
    (Level(3), "command[command=record_holding].index"),
    (Level(3), "command[command=doubt_holding]"),
    (Level(3), "command[command=forget_lease]"),
    (Level(3), "state.groups.*.doubted"),
    (Level(3), "state.groups.*.defined"),
    (Level(4), "state.groups.*.record"),
    (Level(4), "state.removed.*.hosts"),
    (Level(4), "state.runs.*.before"),
    (Level(4), "state.runs.*.settled"),
    (Level(4), "state.runs.*.steps.*.name"),
    (Level(4), "state.runs.*.steps.*.question"),
    (Level(4), "state.runs.*.steps.*.tasks.*.spent"),
    (Level(5), "command[command=change_members]"),
    (Level(5), "command[command=revoke]"),
    (Level(5), "state.revoked"),
    (Level(5), "state.audit.trail"),
    (Level(5), "command[command=define_access]"),
    (Level(5), "state.access"),
    (Level(5), "command[command=define_notices]"),
    (Level(5), "command[command=note_matters]"),
    (Level(5), "command[command=record_told]"),
    (Level(5), "state.notices"),
    (Level(5), "command[command=record_readiness]"),
    (Level(5), "state.groups.*.readiness"),
    (Level(5), "command[command=begin_anew]"),
    (Level(5), "command[command=confirm_primary]"),
    (Level(5), "state.begun"),
    (Level(5), "state.anew"),
    (Level(5), "state.groups.*.unsettled"),
    (Level(5), "command[command=record_serving]"),
    (Level(5), "state.runs.*.outage"),
    (Level(5), "state.groups.*.ended"),
    (Level(5), "state.groups.*.ends"),
    (Level(5), "command[command=book_run]"),
    (Level(5), "command[command=unbook]"),
    (Level(5), "command[command=start_booked]"),
    (Level(5), "command[command=miss_booking]"),
    (Level(5), "state.groups.*.booking"),
    (Level(5), "command[command=book_drill]"),
    (Level(5), "command[command=put_off_drill]"),
    (Level(5), "state.groups.*.drill_put_off"),
    (Level(5), "state.runs.*.drill"),
    (Level(7), "command[command=start_run].plan.stages.*.steps.*.on_failure=rollback"),
    (Level(7), "command[command=start_run].plan.stages.*.steps.*.overwrite"),
    (Level(7), "command[command=start_run].plan.stages.*.steps.*.depends_on_earlier_steps"),
    (Level(7), "command[command=book_run].plan.stages.*.steps.*.on_failure=rollback"),
    (Level(7), "command[command=book_run].plan.stages.*.steps.*.overwrite"),
    (Level(7), "command[command=book_run].plan.stages.*.steps.*.depends_on_earlier_steps"),
    (Level(7), "command[command=start_booked].plan.stages.*.steps.*.on_failure=rollback"),
    (Level(7), "command[command=start_booked].plan.stages.*.steps.*.overwrite"),
    (Level(7), "command[command=start_booked].plan.stages.*.steps.*.depends_on_earlier_steps"),
    (Level(7), "state.runs.*.plan.stages.*.steps.*.on_failure=rollback"),
    (Level(7), "state.runs.*.plan.stages.*.steps.*.overwrite"),
    (Level(7), "state.runs.*.plan.stages.*.steps.*.depends_on_earlier_steps"),
    (Level(7), "state.groups.*.booking.shown.stages.*.steps.*.on_failure=rollback"),
    (Level(7), "state.groups.*.booking.shown.stages.*.steps.*.overwrite"),
    (Level(7), "state.groups.*.booking.shown.stages.*.steps.*.depends_on_earlier_steps"),
    (Level(7), "command[command=define_access].access.access.*.hosts"),
    (Level(7), "state.access.access.*.hosts"),
    (Level(7), "command[command=revoke].id"),
    (Level(7), "state.revocation_ids"),
    (Level(7), "state.superseded_revocations"),
    (Level(7), "command[command=record_sample].sampled.progress"),
    (Level(7), "state.groups.*.samples.*.*.latest.progress"),
    (Level(7), "state.groups.*.samples.*.*.as_primary.progress"),
    (Level(7), "command[command=begin_anew].provisional"),
    (Level(7), "state.anew.provisional"),
    (Level(7), "command[command=dispute_group]"),
    (Level(7), "state.groups.*.disputed"),
    (Level(7), "state.groups.*.rollback"),
    (Level(7), "state.groups.*.skipped"),
    (Level(7), "state.runs.*.rollback_cause"),
];

/// The level that a coordinator needs to understand this proposal.
pub fn of_proposal(proposal: &Proposal) -> Level {
    needed(BROUGHT, &serde_json::to_value(proposal).expect("proposals have string keys and no failing serializers"))
}

/// The level that a coordinator needs to understand this state.
pub fn of_state(state: &State) -> Level {
    needed(BROUGHT, &json!({ "state": state }))
}

fn needed(brought: &[(Level, &str)], said: &Value) -> Level {
    let levels = brought.iter().filter(|(_, path)| says(said, path)).map(|(level, _)| *level);
    levels.max().unwrap_or(Level::FIRST)
}

/// Whether anything stands at this path. The first key has no dot before it.
fn says(value: &Value, path: &str) -> bool {
    if path.is_empty() {
        return !value.is_null();
    }
    if let Some(word) = path.strip_prefix('=') {
        return value == word;
    }
    if let Some((tag, below)) = path.strip_prefix('[').and_then(|path| path.split_once(']')) {
        let tagged = tag.split_once('=').is_some_and(|(key, word)| value.get(key).is_some_and(|said| said == word));
        return tagged && says(value, below);
    }
    let path = path.strip_prefix('.').unwrap_or(path);
    let (key, below) = path.split_at(path.find(['.', '[', '=']).unwrap_or(path.len()));
    match value {
        Value::Object(fields) if key == "*" => fields.values().any(|value| says(value, below)),
        Value::Object(fields) => fields.get(key).is_some_and(|value| says(value, below)),
        Value::Array(items) if key == "*" => items.iter().any(|value| says(value, below)),
        Value::Array(items) => key.parse().ok().and_then(|at: usize| items.get(at)).is_some_and(|it| says(it, below)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_said_needs_the_level_that_brought_it_and_what_is_left_out_needs_none() {
        let brought = &[
            (Level(2), "command[command=frobnicate]"),
            (Level(3), "command[command=start].plan.stages.*.steps.*.gently"),
            (Level(4), "command[command=start].plan.mode=wild"),
            (Level(5), "command[command=start].pair.1.new"),
        ];
        let start = |plan: Value| json!({ "command": { "command": "start", "plan": plan, "pair": [1, {}] } });
        let gently = |how: Value| start(json!({ "stages": [{ "steps": [{ "id": 1 }, { "gently": how }] }] }));
        for (said, level) in [
            (json!({ "command": { "command": "frobnicate" } }), 2),
            (json!({ "command": { "command": "stop", "plan": { "mode": "wild" } } }), 1),
            (gently(json!(false)), 3),
            (gently(Value::Null), 1),
            (start(json!({ "stages": [] })), 1),
            (start(json!({ "mode": "tame" })), 1),
            (start(json!({ "mode": "wild" })), 4),
            (json!({ "command": { "command": "start", "pair": [{ "new": 1 }, { "new": 1 }] } }), 5),
        ] {
            assert_eq!(needed(brought, &said), Level(level), "{said}");
        }
    }
}
