//! A parsed and validated runbook, independent of any group. The planner combines it with a group to build a plan.
//!
//! Templates remain strings here; [`crate::expression::render`] resolves them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    str::FromStr,
};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    action::{ActionSpec, Capability},
    digest::Digest,
    ids::{HostRole, RunbookName},
    plan::{RetryPolicy, RunbookKind, StepFailurePolicy, UnreachableHostPolicy},
    replication::slots::SLOTS_GUARD,
    time::TimeSpan,
};

mod file;
mod input;
mod references;

pub use file::UnreachableCheckParams;
pub(crate) use file::{
    MarkMemberDetachedParams, MarkMemberRejoinedParams, PrecheckTiming, RETRY_DELAY, RearmFailoverParams, RetrySpec,
    RoleTransferParams, RunbookFile, RunbookPreconditionSpec, StepOptions,
};
pub use input::{RunbookInput, RunbookInputType};
pub use references::{collect_strings, expressions_of};

/// A runbook file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Runbook {
    pub name: RunbookName,
    pub description: String,
    pub kind: RunbookKind,
    pub inputs: BTreeMap<String, RunbookInput>,
    /// Default values of variables, which the group's variables override. They are literal values, not templates.
    pub vars: BTreeMap<String, Value>,
    /// The maintenance window in which the run must start.
    pub window: Option<String>,
    /// The input values that Baton uses when it periodically checks whether the runbook could run. They are stored as
    /// they would be typed on the command line.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tried_with: BTreeMap<String, String>,
    /// Rules that a member must satisfy to become the new primary. In their expressions, the variable `candidate` is
    /// the member being checked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub target: Vec<RunbookPrecondition>,
    /// Preconditions for the run as a whole.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub require: Vec<RunbookPrecondition>,
    /// Read-only checks that run before the steps.
    pub prechecks: Vec<SingleOrParallelSteps>,
    pub steps: Vec<SingleOrParallelSteps>,
    /// The digest of the source text.
    pub digest: Digest,
}

impl Runbook {
    /// Every step, prechecks first, in the order they are written.
    pub fn all_steps(&self) -> impl Iterator<Item = &StepDefinition> {
        self.prechecks.iter().chain(&self.steps).flat_map(SingleOrParallelSteps::steps)
    }

    /// Returns the names of the safety checks (guards) that this runbook defines. An operator can override each for one
    /// run.
    pub fn guards(&self) -> BTreeSet<&str> {
        let rules = self.target.iter().chain(&self.require).filter_map(|rule| rule.guard.as_deref());
        rules.chain(self.all_steps().filter_map(|step| step.guard.as_deref())).collect()
    }

    /// All safety checks that an operator can override when starting this runbook.
    pub fn overridable_guards(&self) -> Vec<&str> {
        let slots_guard =
            self.all_actions().any(|(_, action)| action.spec().has(Capability::CopiesSlots)).then_some(SLOTS_GUARD);
        BUILT_IN_GUARDS
            .into_iter()
            .chain([MOVED_GUARD, STANDBY_GUARD])
            .chain(self.guards())
            .chain(slots_guard)
            .collect()
    }

    /// All actions of all steps, including undo actions.
    pub fn all_actions(&self) -> impl Iterator<Item = (&StepDefinition, &ActionDefinition)> {
        self.all_steps().flat_map(|step| step.actions().map(move |action| (step, action)))
    }

    /// The inputs that an operator must provide.
    pub fn required_inputs(&self) -> impl Iterator<Item = &str> {
        let required = self.inputs.iter().filter(|(_, input)| input.required && input.default.is_none());
        required.map(|(name, _)| name.as_str())
    }

    /// Whether the runbook has a `role.transfer` step and therefore needs a target member.
    pub fn has_transfer(&self) -> bool {
        self.all_steps().any(|step| matches!(step.work, StepOperationDefinition::Transfer { .. }))
    }

    /// Whether the runbook tests a failover on a copy of its target member.
    pub fn is_rehearsal(&self) -> bool {
        self.all_actions().any(|(_, action)| action.spec().has(Capability::Rehearses))
    }

    /// Whether the runbook has an unconditional `role.rejoined` step for the new primary before its `role.transfer`
    /// step. That step marks the member as a valid standby again. Such a runbook may therefore promote a member that is
    /// not a valid standby when the run starts.
    pub fn rejoins_target(&self) -> bool {
        let before = self.all_steps().take_while(|step| !matches!(step.work, StepOperationDefinition::Transfer { .. }));
        let rejoins = |work: &StepOperationDefinition| matches!(work, StepOperationDefinition::Rejoined { member } if member.replace(' ', "") == "${new.name}");
        before.filter(|step| step.when.is_none()).any(|step| rejoins(&step.work))
    }
}

/// The names of the overridable safety checks (guards) that every runbook has.
pub const BUILT_IN_GUARDS: [&str; 3] = ["window", "detached", "lease"];
/// The name of the built-in safety check that blocks a run if the primary was changed outside Baton. A runbook may
/// define its own check with the same name.
pub const MOVED_GUARD: &str = "moved";
/// The name of the safety check that blocks moving the primary role to a standby that is not ready. The coordinators
/// perform this check.
pub const STANDBY_GUARD: &str = "standby";
/// The name of the built-in runbook that executes the steps that an earlier run skipped because a host was unreachable.
pub const CATCH_UP: &str = "catch-up";

/// The runbook that starts the service on the primary.
pub const START: &str = "start";

/// The built-in repair that runs [`START`] after an agent has stopped a healthy primary.
pub const AUTO_START: &str = "auto-start";
/// The name of the built-in runbook that records a change of primary made outside Baton. Every group has this runbook,
/// even if it has no file for it.
pub const ADOPT: &str = "adopt";

/// A precondition that the planner checks before a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RunbookPrecondition {
    /// The expression that must be true, written without `${}`.
    pub expect: String,
    /// The error message if the rule fails. May contain templates.
    pub because: String,
    /// The name by which an operator can override the rule for one run. Without a name it cannot be overridden.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guard: Option<String>,
    /// The line number in the runbook file.
    pub line: u32,
}

/// A single step, or several steps that run in parallel.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::large_enum_variant, reason = "a runbook has tens of them, nearly all of the large kind")]
pub enum SingleOrParallelSteps {
    One(StepDefinition),
    Together(Vec<StepDefinition>),
}

impl SingleOrParallelSteps {
    pub fn steps(&self) -> &[StepDefinition] {
        match self {
            SingleOrParallelSteps::One(step) => std::slice::from_ref(step),
            SingleOrParallelSteps::Together(steps) => steps,
        }
    }
}

/// A step as written in the runbook, with templates unresolved.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StepDefinition {
    /// The given name (may contain templates), or a default such as `service.stop POM`.
    pub name: String,
    /// The target hosts. Empty for steps performed by the coordinator or an operator.
    pub on: Vec<HostSelector>,
    pub work: StepOperationDefinition,
    /// The condition under which the step runs: an expression written without `${}`.
    pub when: Option<String>,
    /// The list that the step loops over, or a single `${…}` template that evaluates to a list. In each iteration, the
    /// variable `item` holds the current element.
    pub for_each: Option<Value>,
    /// Whether the step is part of a loop over the standbys, together with its neighbours that have this option.
    pub per_standby: bool,
    /// The maximum number of hosts that run the step concurrently. Default: all.
    pub parallel: Option<u32>,
    pub unreachable: UnreachableHostPolicy,
    /// The timeout of each task. Default: the action's own timeout.
    pub timeout: Option<TimeSpan>,
    pub retry: RetryPolicy,
    /// The actions that `abort` runs to undo this step, in file order.
    pub undo: Vec<ActionDefinition>,
    pub on_failure: StepFailurePolicy,
    pub register: Option<String>,
    pub keep: Option<String>,
    pub window: Option<String>,
    /// If set, this step is a precheck that must pass before the run can start. The text tells the operator what to do
    /// if it fails, and may contain templates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refuse: Option<String>,
    /// If this step is a safety check, the name that an operator passes to `--override` to bypass it for one run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guard: Option<String>,
    /// Whether this precheck is expected to pass only when the runbook is actually needed, for example during an
    /// outage.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub holds_later: bool,
    /// A condition that is true if the step destroys the data of the member on which it runs. It is an expression
    /// written without `${}`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overwrites_data: Option<String>,
    /// Where earlier steps saved a copy of the data that this step destroys. May contain templates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub saved_to: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub depends_on_earlier_steps: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub independent: Option<String>,
    /// The line number in the runbook file.
    pub line: u32,
}

/// The operation of a step as written in the runbook.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepOperationDefinition {
    Action(ActionDefinition),
    /// Transfers the primary role. The run cannot be rolled back after this step. `detach_old` marks the old primary as
    /// no longer a valid standby, and defaults to true for forced runbooks.
    Transfer {
        detach_old: Option<bool>,
        /// The reason why the old primary is no longer a valid standby, if `detach_old` applies. May contain templates.
        because: Option<String>,
    },
    /// Marks the member (a name or template) as a healthy standby again.
    Rejoined {
        member: String,
    },
    /// Marks the member as detached (no longer a valid standby), with a reason. The member is given as a name or
    /// template.
    Detached {
        member: String,
        because: String,
        maintenance: bool,
    },
    /// Re-enables automatic failover for the group.
    Rearm,
    /// Checks that no coordinator can connect to the given endpoints. `params` is an [`UnreachableCheckParams`] with
    /// templates unresolved.
    Unreachable {
        params: Value,
    },
    /// Waits for an operator's confirmation. May contain templates.
    Confirm(String),
    /// Waits for approval by a second operator. May contain templates.
    Approval(String),
}

/// An action and its parameters, with templates unresolved. For `sql` actions, the `connection` parameter may be the
/// name of a connection in the group file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ActionDefinition {
    /// The action's name, as listed in [`crate::action::catalogue`].
    pub name: String,
    pub params: Value,
}

impl ActionDefinition {
    pub fn spec(&self) -> &'static ActionSpec {
        ActionSpec::of(&self.name)
    }
}

/// Selects the hosts on which a step runs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum HostSelector {
    /// `ROLE`: all hosts that have this host role, such as `database`. This includes the hosts of every member, and
    /// shared hosts that belong to no member. See [`crate::group::Group::hosts_with_role`].
    Role(HostRole),
    /// `old.ROLE`: hosts of the member that is primary when the run starts.
    Old(HostRole),
    /// `new.ROLE`: hosts of the target member.
    New(HostRole),
    /// `others.ROLE`: hosts of all members except the old primary and the target.
    Others(HostRole),
    /// `host:NAME`: a single host. The name may be a template.
    Host(String),
    /// `input.NAME.ROLE`: hosts of the member named by an input.
    Input { name: String, role: HostRole },
}

impl FromStr for HostSelector {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(host) = text.strip_prefix("host:") {
            let host = host.trim();
            if host.is_empty() {
                return Err("missing host name after \"host:\"".to_owned());
            }
            if !host.contains("${") {
                crate::ids::HostName::new(host).map_err(|error| error.to_string())?;
            }
            return Ok(Self::Host(host.to_owned()));
        }
        let role = |name: &str| match name.contains('.') {
            true => Err(format!(
                "invalid host selector {text:?}: expected ROLE, old.ROLE, new.ROLE, others.ROLE or host:NAME"
            )),
            false => HostRole::new(name).map_err(|error| error.to_string()),
        };
        match text.split_once('.') {
            Some(("old", name)) => role(name).map(Self::Old),
            Some(("new", name)) => role(name).map(Self::New),
            Some(("others", name)) => role(name).map(Self::Others),
            Some(("input", rest)) => match rest.split_once('.') {
                Some((input, of)) if !input.is_empty() => {
                    role(of).map(|role| Self::Input { name: input.to_owned(), role })
                }
                _ => role(text).map(Self::Role),
            },
            _ => role(text).map(Self::Role),
        }
    }
}

impl fmt::Display for HostSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&match self {
            Self::Role(role) => role.to_string(),
            Self::Old(role) => format!("old.{role}"),
            Self::New(role) => format!("new.{role}"),
            Self::Others(role) => format!("others.{role}"),
            Self::Host(host) => format!("host:{host}"),
            Self::Input { name, role } => format!("input.{name}.{role}"),
        })
    }
}

impl TryFrom<String> for HostSelector {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<HostSelector> for String {
    fn from(selector: HostSelector) -> String {
        selector.to_string()
    }
}
