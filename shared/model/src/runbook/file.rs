//! The runbook file format: the types behind its JSON Schema. [`crate::schema`] adds the step actions.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::RunbookInput;
use crate::{
    ids::RunbookName,
    plan::{RunbookKind, StepFailurePolicy, UnreachableHostPolicy},
    time::TimeSpan,
};

/// A runbook file.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Runbook")]
pub(crate) struct RunbookFile {
    /// The runbook's name.
    pub(crate) runbook: RunbookName,
    #[serde(default)]
    pub(crate) description: String,
    /// The runbook kind. Default: `planned` if the runbook transfers the primary role, otherwise `maintenance`.
    /// `forced` is never the default and must be set explicitly.
    #[serde(default)]
    pub(crate) kind: Option<RunbookKind>,
    /// Inputs that the operator provides when starting a run.
    #[serde(default)]
    pub(crate) inputs: BTreeMap<String, RunbookInput>,
    /// Default values for variables. Variables in the group file override them.
    #[serde(default)]
    pub(crate) vars: BTreeMap<String, Value>,
    /// The maintenance window in which a run must start.
    #[serde(default)]
    pub(crate) window: Option<String>,
    /// The default `on_failure` for steps. Does not apply to prechecks.
    #[serde(default)]
    #[expect(dead_code, reason = "known to the schema; put into the steps as they are read")]
    on_failure: Option<DefaultStepFailurePolicy>,
    /// Settings for the periodic readiness check of this runbook.
    #[serde(default)]
    pub(crate) ready: RunbookReadinessSettings,
    /// Eligibility rules for the new primary.
    #[serde(default)]
    #[expect(dead_code, reason = "known to the schema; read rule by rule")]
    target: Vec<RunbookPreconditionSpec>,
    /// Preconditions for the run as a whole.
    #[serde(default)]
    #[expect(dead_code, reason = "known to the schema; read rule by rule")]
    require: Vec<RunbookPreconditionSpec>,
    /// Default parameters for each action, applied to all steps that use it.
    #[serde(default)]
    #[expect(dead_code, reason = "known to the schema; put into the steps before they are read")]
    defaults: BTreeMap<String, Value>,
    /// Read-only checks that run before the steps.
    #[serde(default)]
    #[expect(dead_code, reason = "known to the schema; read step by step")]
    prechecks: Vec<Value>,
    /// The steps to run, in order.
    #[serde(default)]
    #[expect(dead_code, reason = "known to the schema; read step by step")]
    steps: Vec<Value>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "DefaultOnFailure")]
enum DefaultStepFailurePolicy {
    Halt,
    Rollback,
}

/// Settings for the periodic readiness check of a runbook.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "RunbookReady")]
pub(crate) struct RunbookReadinessSettings {
    /// The input values to use when Baton checks whether the runbook could run, by name. If a required input is missing
    /// here, the runbook is not checked.
    #[serde(default)]
    pub(crate) inputs: BTreeMap<String, Value>,
}

/// Options that a step accepts in addition to its action.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "StepOptions")]
pub(crate) struct StepOptions {
    /// The maximum number of hosts that run the step concurrently. Default: all.
    #[serde(default)]
    #[schemars(range(min = 1, max = 10000))]
    pub(crate) parallel: Option<u32>,
    /// What to do if a host's agent is unreachable.
    #[serde(default)]
    pub(crate) unreachable: Option<UnreachableHostPolicy>,
    /// The timeout of each task of the step.
    #[serde(default)]
    pub(crate) timeout: Option<TimeSpan>,
    /// The total number of attempts, optionally with the delay between them.
    #[serde(default)]
    pub(crate) retry: Option<RetrySpec>,
    /// How the run reacts if the step fails.
    #[serde(default)]
    pub(crate) on_failure: Option<StepFailurePolicy>,
    /// The name of a variable that holds this step's result, so that later steps can read it.
    #[serde(default)]
    pub(crate) register: Option<String>,
    /// Stores the step's result in the group's state under this name. Later runs read it as `facts.NAME`.
    #[serde(default)]
    pub(crate) keep: Option<String>,
    /// The maintenance window in which this step must start.
    #[serde(default)]
    pub(crate) window: Option<String>,
    /// A name for this safety check. An operator can pass it to `--override` to bypass the check for one run. Only
    /// valid on a `coordinators.unreachable` step, or on a precheck that has `refuse`.
    #[serde(default)]
    pub(crate) guard: Option<String>,
    /// When this precheck is expected to pass. Use `later` if it passes only when the runbook is needed, for example
    /// during an outage. Periodic readiness checks then skip it. Default: `now`.
    #[serde(default)]
    pub(crate) holds: Option<PrecheckTiming>,
    /// Set to true if the step depends on changes made by earlier steps. The run may then start even if this step fails
    /// in the dry run.
    #[serde(default)]
    pub(crate) depends_on_earlier_steps: bool,
    /// A name for a sequence of steps that no other step relies on. If one of them fails, the run postpones the rest of
    /// the sequence, performs all other steps, and only then halts.
    #[serde(default)]
    pub(crate) independent: Option<String>,
    /// Consecutive steps with this option all run for one standby, and then for the next. `item` is the member's name.
    #[serde(default)]
    pub(crate) per_standby: bool,
}

/// When a precheck is expected to pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "Holds")]
pub(crate) enum PrecheckTiming {
    Now,
    Later,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
#[schemars(rename = "Retry")]
pub(crate) enum RetrySpec {
    Attempts(#[schemars(range(min = 1, max = 100))] u32),
    Spaced(RetryWithDelay),
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "SpacedRetry")]
pub(crate) struct RetryWithDelay {
    /// The total number of attempts; 1 means no retries.
    #[schemars(range(min = 1, max = 100))]
    pub(crate) attempts: u32,
    #[serde(default = "delay")]
    pub(crate) delay: TimeSpan,
}

fn delay() -> TimeSpan {
    RETRY_DELAY
}

/// The default delay between attempts.
pub(crate) const RETRY_DELAY: TimeSpan = TimeSpan::from_secs(5);

/// A precondition for starting a run.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Rule")]
pub(crate) struct RunbookPreconditionSpec {
    /// An expression that must be true.
    pub(crate) expect: String,
    /// The error message if the expression is false; may contain ${…}.
    pub(crate) because: String,
    /// The name by which an operator can override the rule for one run. Without a name it cannot be overridden.
    #[serde(default)]
    pub(crate) guard: Option<String>,
}

/// Parameters of `role.transfer`.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RoleTransferParams {
    /// Marks the old primary as detached (no longer a valid standby), so it must rejoin before the next role transfer.
    /// Default: true for forced runbooks.
    #[serde(default)]
    pub(crate) detach_old: Option<bool>,
    /// The reason for detaching the old primary, shown until it rejoins.
    #[serde(default)]
    pub(crate) because: Option<String>,
}

/// Parameters of `role.rejoined`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct MarkMemberRejoinedParams {
    /// The member that is a healthy standby again.
    pub(crate) member: String,
}

/// Parameters of `role.detached`.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct MarkMemberDetachedParams {
    /// The member to mark as detached (no longer a valid standby) until it rejoins.
    pub(crate) member: String,
    /// The reason, shown until the member rejoins.
    pub(crate) because: String,
    /// Takes the member out of service: no repair touches it, and its agent sends readers away. This lasts until the
    /// member rejoins, or until this run ends without success.
    #[serde(default)]
    pub(crate) maintenance: bool,
}

/// Parameters of `automatic.rearm`.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RearmFailoverParams {}

/// Parameters of `coordinators.unreachable`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UnreachableCheckParams {
    /// The HOST:PORT endpoints that the coordinators try to connect to. If the step has an `on` key, templates in this
    /// list are evaluated once for each selected host.
    #[schemars(length(min = 1))]
    pub tcp: Vec<String>,
    /// The minimum number of coordinators that must have tried to connect.
    #[serde(default = "two")]
    #[schemars(range(min = 1, max = 32))]
    pub from: u32,
}

fn two() -> u32 {
    2
}
