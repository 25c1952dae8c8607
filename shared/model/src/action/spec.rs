//! The properties of an action, which [`spec!`] declares beside its parameters. Code outside the action modules asks
//! for these, and never compares an action's name.
//!
//! The engine reads some of them, and every coordinator must compute the same state. A golden file therefore pins those
//! of released actions.

use serde_json::Value;

use super::{InvalidActionParams, requirements::PolicyRequirements};
use crate::{database::Database, time::TimeSpan};

#[derive(Debug, Clone, Copy)]
pub struct ActionSpec {
    pub name: &'static str,
    pub effect: ActionEffect,
    /// The feature level that the coordinators need in order to read a file that uses the action.
    pub level: u32,
    /// Applies if the step sets no `timeout`.
    pub timeout: TimeSpan,
    pub capabilities: &'static [Capability],
    /// The parameters that say what the user's command, statement or request is. A plan shows them.
    pub executes: &'static [&'static str],
    /// The parameters that need a higher feature level than the action.
    pub parameter_levels: &'static [(u32, &'static [&'static str])],
    /// The variables of the `expect` parameter.
    pub expect: Option<ExpectVariables>,
    /// Whether an unknown variable in `expect` keeps a runbook from parsing. If not, stored runbooks may have one, and
    /// it gets a warning.
    pub parser_checks_expect: bool,
    /// The fields that a sample's expressions may read, if the result always has the same ones.
    pub result_fields: &'static [&'static str],
    /// Reads the replication status from the result, if the action is used as a sample.
    pub database: Option<&'static dyn Database>,
    /// The action's part in the protocol by which the engine manages a group's replication.
    pub replica: Option<ReplicaOperation>,
    /// Whether the action replaces its host's copy of the data, given these parameters.
    pub overwrites_data: fn(&Value) -> bool,
    /// The parameters of which one makes the action safe to repeat. `None` if it always is.
    pub repeatable_with: Option<&'static [&'static str]>,
    /// The path to the parameter with the user's query, which must have no side effects.
    pub query_parameter: Option<&'static [&'static str]>,
    /// A text parameter whose value always comes from an earlier step.
    pub run_time_parameter: Option<&'static str>,
    /// The action to use instead for a planned switchover, if this one loses data.
    pub planned_alternative: Option<&'static str>,
    /// The action to use instead in a group with a `replication` section, which this one would bypass.
    pub managed_alternative: Option<&'static str>,
    /// For an action that stops a server with these parameters, the action that starts it again as a standby.
    pub standby_start: fn(&Value) -> Option<(&'static str, Value)>,
}

/// What an action does to its host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ActionEffect {
    /// Only observes or waits.
    ReadOnly,
    /// Checks replication by sending a marker through it, which has no lasting effect.
    Probing,
    /// Reads a server, and saves its findings with the run.
    Recording,
    /// Changes the host, but leaves nothing to undo.
    Transient,
    Mutating,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Capability {
    /// Starts the service in its `name` parameter.
    StartsService,
    /// Stops the service in its `name` parameter.
    StopsService,
    ReloadsService,
    StopsProcesses,
    /// Starts a local database server.
    StartsServer,
    /// Stops a local database server.
    StopsServer,
    /// On the primary, stops the group on purpose, so that neither a failover nor a repair may react.
    StopsGroup,
    /// May be the `stop` action of a component, because it can verify that the component has stopped.
    StopsComponent,
    /// As a component's `stop`, names a server that the agent can kill if the action does not succeed in time.
    KillsServer,
    /// Assigns an address, or removes it with `absent`.
    HoldsAddress,
    /// Sends clients to a host. After a move, they have no service before it has finished.
    RoutesClients,
    EditsFiles,
    /// Reads files that its run has saved. In a later run, the `origin` parameter names that run.
    RestoresFiles,
    /// Runs the user's program. When it skips the program, it reports an exit code of success.
    RunsProgram,
    /// Reports no data if its work is already done, so the result of the run that did the work applies.
    RunsOnce,
    Waits,
    /// Returns named values that can be compared between hosts.
    Comparable,
    /// Reaches a database server through a connection, possibly on another host.
    ConnectsToDatabase,
    /// Works on the database server of its own host, without the engine's knowledge.
    UsesLocalServer,
    /// Promotes a standby, and refuses one that may lack an acknowledged commit.
    PromotesWithProof,
    /// Moves the role together with the old primary, and fails without it.
    DemotesOldPrimary,
    /// A move relies on it to give the new primary every commit that is reachable, also in a failover.
    SecuresCommits,
    /// Can lose commits that the old primary acknowledged.
    LosesData,
    /// Although it loses data, stored runbooks of any kind may use it. They get a warning instead of a refusal.
    AllowedUnforced,
    /// On a former primary, discards the transactions that the new primary lacks.
    DiscardsDivergedWrites,
    /// Keeps a copy of the data that it overwrites.
    SavesOverwrittenData,
    /// Powers off the host in its `device` parameter.
    PowersOff,
    /// Points a standby at the server in its `upstream` parameter, and may restart it.
    Follows,
    /// After a role transfer it concerns only a standby, which a repair can rejoin later.
    ConcernsStandby,
    /// After a role transfer it stays owed until it succeeds, even if its run may continue without it.
    StaysOwed,
    /// Turns synchronous replication off.
    ResetsSynchronous,
    SetsSynchronous,
    /// Copies replication slots to a standby.
    CopiesSlots,
    /// Attaches the rows that a failover has lost.
    ListsLostRows,
    /// Tests a failover on a copy, and reports a [`RehearsalResult`](crate::rehearsal::RehearsalResult).
    Rehearses,
    /// Runs without a task directory if the agent's disk is full, because blocked commits may wait for it. It must
    /// neither keep files there nor start a program that could outlive the agent.
    NeedsNoDirectory,
    LinuxOnly,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaOperation {
    Status,
    CheckUpstream,
    Stop,
    StopReplication,
    ResumeReplication,
    CatchUp,
    Promote,
    ForcePromote,
    SetSynchronous,
}

/// The variables of an expression that an agent evaluates.
#[derive(Debug, Clone, Copy)]
pub struct ExpectVariables {
    pub names: &'static [&'static str],
    /// Expressions to show in an error.
    pub examples: &'static str,
}

impl ActionSpec {
    /// The spec of a name that is no action, and the source of the optional properties.
    pub(super) const UNKNOWN: Self = Self {
        name: "",
        effect: ActionEffect::Mutating,
        level: 1,
        timeout: TimeSpan::from_secs(60),
        capabilities: &[],
        executes: &[],
        parameter_levels: &[],
        expect: None,
        parser_checks_expect: true,
        result_fields: &[],
        database: None,
        replica: None,
        overwrites_data: |_| false,
        repeatable_with: None,
        query_parameter: None,
        run_time_parameter: None,
        planned_alternative: None,
        managed_alternative: None,
        standby_start: |_| None,
    };

    /// Returns the spec of the action with this name. An unknown name counts as mutating, and has no capabilities.
    pub fn of(name: &str) -> &'static Self {
        super::SPECS.iter().find(|spec| spec.name == name).unwrap_or(&Self::UNKNOWN)
    }

    pub fn has(&self, capability: Capability) -> bool {
        self.capabilities.contains(&capability)
    }

    pub fn has_any(&self, capabilities: &[Capability]) -> bool {
        capabilities.iter().any(|capability| self.has(*capability))
    }

    pub fn manages_service(&self) -> bool {
        self.has_any(&[Capability::StartsService, Capability::StopsService, Capability::ReloadsService])
    }

    /// Whether the action works on the database server of its own host.
    pub fn acts_on_local_server(&self) -> bool {
        self.replica.is_some() || self.has(Capability::UsesLocalServer)
    }

    pub fn is_repeatable(&self, params: &Value) -> bool {
        let is_set = |name: &&str| !matches!(params[*name], Value::Null | Value::Bool(false));
        self.repeatable_with.is_none_or(|names| names.iter().any(is_set))
    }

    pub fn is_read_only(&self) -> bool {
        self.effect == ActionEffect::ReadOnly
    }

    /// Whether the action has no desired state. The agent performs it every time, and it ends as unchanged or failed.
    pub fn is_check(&self) -> bool {
        self.is_allowed_in_precheck() || self.effect == ActionEffect::Recording
    }

    pub fn is_allowed_in_precheck(&self) -> bool {
        matches!(self.effect, ActionEffect::ReadOnly | ActionEffect::Probing)
    }

    /// Whether the action is allowed only in a runbook of kind `forced`, whose data loss an operator must accept.
    pub fn needs_forced_run(&self) -> bool {
        self.has(Capability::LosesData) && !self.has(Capability::AllowedUnforced)
    }

    /// Whether the action may move a database that the proof of a promotion does not cover. A user's SQL statement
    /// counts as little as a user's program does.
    pub fn moves_other_database(&self) -> bool {
        self.has(Capability::ConnectsToDatabase) && !self.is_read_only() && !self.has(Capability::RunsOnce)
    }

    /// Returns the message and the remedy for a runbook that is not forced, if the action can lose data.
    pub fn describe_unforced_loss(&self) -> Option<(String, String)> {
        let planned = self.planned_alternative.unwrap_or("another action");
        self.has(Capability::LosesData).then(|| {
            let remedy =
                format!("move it to a separate runbook with kind: forced, or use {planned} for a planned switchover");
            (format!("{} can lose data, but the runbook is not forced", self.name), remedy)
        })
    }
}

/// The parameters of an action. [`spec!`] implements it.
pub trait ActionParams {
    const SPEC: ActionSpec;

    /// Adds what the host's policy must allow, in the order of the parameters.
    fn require(&self, needs: &mut PolicyRequirements);

    /// Finds a parameter that is well-typed but invalid on every host.
    fn find_invalid(&self) -> Option<InvalidActionParams> {
        None
    }
}

/// Declares an action: its name, effect, feature level, timeout in seconds, capabilities and policy requirements.
/// Other fields of [`ActionSpec`] may follow the capabilities. `check` gets the parameters and the action's name.
///
/// A family's macro, which adds the parameters that its actions share, passes their requirements as `shared`.
macro_rules! spec {
    (
        $([shared: $shared:expr])?
        $type:ident = $name:literal, $effect:ident, level: $level:literal, timeout: $seconds:expr,
            [$($capability:ident),*] $(, $field:ident: $value:expr)*;
        $(policy: $policy:expr;)?
        $(check: $check:expr;)?
    ) => {
        impl $crate::action::ActionParams for $type {
            const SPEC: $crate::action::ActionSpec = $crate::action::ActionSpec {
                name: $name,
                effect: $crate::action::ActionEffect::$effect,
                level: $level,
                timeout: $crate::time::TimeSpan::from_secs($seconds),
                capabilities: &[$($crate::action::Capability::$capability),*],
                $($field: $value,)*
                ..$crate::action::ActionSpec::UNKNOWN
            };

            fn require(&self, needs: &mut $crate::action::requirements::PolicyRequirements) {
                const RULES: &[fn(&$type, &mut $crate::action::requirements::PolicyRequirements)] = &[$($shared,)? $($policy)?];
                const { assert!(!RULES.is_empty(), "declare the action's policy requirements") };
                RULES.iter().for_each(|rule| rule(self, needs));
            }

            $(fn find_invalid(&self) -> Option<$crate::action::InvalidActionParams> {
                let check: fn(&Self, &str) -> Option<$crate::action::InvalidActionParams> = $check;
                check(self, $name)
            })?
        }
    };
}

pub(super) use spec;
