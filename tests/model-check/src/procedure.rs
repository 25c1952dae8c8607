//! The failover group that the models use. It has two members of one host each, and one runbook, which transfers the
//! primary role between them.

use std::collections::BTreeMap;

use baton_engine::{
    command::{DefinitionSource, GroupDefinition, GroupLeaseSettings},
    state::ReplicatedState,
};
use baton_model::{
    ids::{GroupName, HostName, MemberName, RunbookName, StepId},
    plan::{
        ExecutionPlan, PlanStage, PlanStep, RetryPolicy, RunbookKind, StepCondition, StepFailurePolicy, StepOperation,
        UnreachableHostPolicy,
    },
    time::{Moment, TimeSpan},
};

/// The timestamp of all events except timeouts.
pub const NOW: Moment = Moment(1_000_000_000);

pub fn name<T: std::str::FromStr>(text: &str) -> T
where
    T::Err: std::fmt::Debug,
{
    text.parse().expect("a valid name")
}

pub fn group_name() -> GroupName {
    name("g")
}

pub fn host_name(number: usize) -> HostName {
    name(["h1", "h2"][number])
}

/// Returns the group member that a host belongs to. Member `a` is the initial primary.
pub fn member(host: usize) -> MemberName {
    name(["a", "b"][host])
}

pub fn definition(lease: Option<GroupLeaseSettings>) -> GroupDefinition {
    GroupDefinition {
        replication: None,
        members: [member(0), member(1)].into(),
        first_primary: member(0),
        hosts: [host_name(0), host_name(1)].into(),
        source: DefinitionSource { path: "g.yaml".to_owned(), text: "group: g".to_owned() },
        runbooks: BTreeMap::from([(name::<RunbookName>("move"), runbook())]),
        automatic: None,
        lease,
        depends_on: Default::default(),
    }
}

pub fn runbook() -> DefinitionSource {
    DefinitionSource { path: "move.yaml".to_owned(), text: "runbook: move".to_owned() }
}

pub fn step(id: &str, work: StepOperation) -> PlanStep {
    PlanStep {
        id: StepId(id.to_owned()),
        name: id.to_owned(),
        work,
        condition: StepCondition::Always,
        timeout: TimeSpan::from_secs(60),
        retry: RetryPolicy { attempts: 1, delay: TimeSpan(0) },
        on_failure: StepFailurePolicy::Halt,
        overwrite: None,
        depends_on_earlier_steps: false,
        independent: None,
        unreachable: UnreachableHostPolicy::Fail,
        parallel: None,
        register: None,
        keep: None,
        item: None,
        window: None,
        refusal: None,
        undo: Vec::new(),
    }
}

/// Builds a plan that transfers the primary role to the other member, with its steps run one at a time. `steps` creates
/// them from the host numbers of the old and new primary.
pub fn plan(
    state: &ReplicatedState,
    kind: RunbookKind,
    steps: impl FnOnce(usize, usize) -> Vec<PlanStep>,
) -> ExecutionPlan {
    let group = &state.groups[&group_name()];
    let (old, new) = if group.primary == member(0) { (0, 1) } else { (1, 0) };
    ExecutionPlan {
        group: group_name(),
        runbook: name("move"),
        kind,
        description: String::new(),
        reason: String::new(),
        old: group.primary.clone(),
        new: Some(member(new)),
        epoch: group.epoch,
        group_revision: group.revision,
        runbook_digest: runbook().digest(),
        inputs: BTreeMap::new(),
        overrides: BTreeMap::new(),
        loses_data: false,
        supersedes: None,
        scope: BTreeMap::new(),
        stages: steps(old, new).into_iter().map(|step| PlanStage { precheck: false, steps: vec![step] }).collect(),
    }
}
