//! Gates: conditions that hold a run before one of its stages. They implement pauses and the order of a site move.
//!
//! Gates belong to the run and not to its plan, so a plan has the same digest in a site move as on its own.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    author::ChangeAuthor,
    ids::{GroupName, MemberName, RunId},
    time::Moment,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::{Run, RunPhase};

#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Gate {
    /// The stage that does not start while the gate exists.
    pub stage: usize,
    pub condition: GateCondition,
    /// When the run began to wait here.
    pub reached: Option<Moment>,
    /// Why the gate will not open unless an operator acts.
    pub blocked: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", tag = "until")]
pub enum GateCondition {
    /// An operator resumes the run.
    Resumed { paused_by: ChangeAuthor },
    /// All related groups have passed their prechecks, and these runs wait before their role transfers.
    DependentsStopped { runs: BTreeSet<RunId> },
    /// These groups have finished moving to these primaries.
    DependenciesMoved { primaries: BTreeMap<GroupName, MemberName> },
    /// These runs have rolled back. This gate holds the undo steps of an aborted run, instead of a stage.
    DependenciesRestored { runs: BTreeSet<RunId> },
}

impl Gate {
    pub fn new(stage: usize, condition: GateCondition) -> Self {
        Self { stage, condition, reached: None, blocked: None }
    }

    pub fn is_pause(&self) -> bool {
        matches!(self.condition, GateCondition::Resumed { .. })
    }
}

impl Run {
    /// Returns the gate that holds the run now.
    pub fn current_gate(&self) -> Option<&Gate> {
        self.current_gate_index().map(|index| &self.gates[index])
    }

    pub(crate) fn current_gate_index(&self) -> Option<usize> {
        let is_active = matches!(self.phase, RunPhase::Running | RunPhase::Aborting);
        self.gates.iter().position(|gate| is_active && gate.stage == self.stage)
    }

    /// Whether the run has reached its role transfer, and its dependencies have yet to move.
    pub fn awaits_dependencies(&self) -> bool {
        self.awaited_primaries().is_some()
    }

    /// The primaries that the run's dependencies must have before it transfers its own role, once it waits for them.
    pub fn awaited_primaries(&self) -> Option<&BTreeMap<GroupName, MemberName>> {
        let mut gates = self.gates.iter().filter(|gate| gate.stage == self.stage && !gate.is_pause());
        match &gates.next()?.condition {
            GateCondition::DependenciesMoved { primaries } => Some(primaries),
            _ => None,
        }
    }

    pub fn is_blocked_at_gate(&self) -> bool {
        self.current_gate().is_some_and(|gate| gate.blocked.is_some())
    }

    /// Returns the run's next pause, whether or not the run has reached it.
    pub fn pause(&self) -> Option<&Gate> {
        self.gates.iter().find(|gate| gate.is_pause())
    }

    /// The first stage of which no step has started.
    pub fn next_stage(&self) -> usize {
        let has_begun = |id| self.steps.get(id).is_some_and(|step| step.began.is_some());
        self.stage + usize::from(self.stage_begun || self.current_steps().iter().any(has_begun))
    }
}
