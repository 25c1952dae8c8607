//! Defines the bounds of the task dispatch model: how often each event may occur, and which safeguard is disabled.

/// Selects one safeguard of task dispatch to disable in the model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DisabledDispatchSafeguard {
    /// All safeguards are enabled, as in the product.
    Unmodified,
    /// The agent runs tasks without checking their fencing tokens.
    NoFenceCheck,
    /// The leader sends tasks to agents before the log entry that authorizes them is committed.
    DispatchBeforeCommit,
    /// When the agent crashes, it forgets the fencing tokens that it has seen and the leader that it had accepted.
    MarksNotPersisted,
    /// An agent crash loses the task journal.
    TasksNotPersisted,
    /// The leader sends tasks without first announcing its term. The agent obeys any leader, unless it has already seen
    /// a newer term.
    TermNotAnnounced,
    /// The agent acknowledges a new fencing token while tasks with older tokens are still running.
    FenceAcknowledgedEarly,
    /// The leader sends a task without first recording the dispatch in the Raft log, although the task can be skipped
    /// if its host is unreachable.
    OrderedUnrecorded,
    /// The agent starts a task while a task of an earlier run is still running.
    EarlierRunNotAwaited,
}

/// Whether the agent can observe that an action has already taken effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ActionEffectDetectability {
    /// The agent can observe the effect. It does not repeat an effect that is already in place, and checks for the
    /// effect before it resumes an interrupted task.
    Observed,
    /// The agent cannot observe whether the action has taken effect, so only its journal prevents a second execution.
    Blind,
}

/// Upper bounds for one exploration of the task dispatch model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DispatchModelBounds {
    pub switch: DisabledDispatchSafeguard,
    pub actions: ActionEffectDetectability,
    /// The number of leader terms: the number of elections plus one.
    pub terms: u64,
    /// Whether two coordinators both act as leader in term 2. This can happen if `baton cluster force-quorum` is run on
    /// both. Only one of them commits log entries.
    pub twin: bool,
    pub runs: u64,
    /// Whether the runs after the first are failovers, which may supersede the open run at any point.
    pub supersedes: bool,
    pub budget: DispatchModelEventLimits,
}

/// Limits how many more events of each kind (crashes, timeouts and so on) may occur, to keep the state space finite.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct DispatchModelEventLimits {
    /// The number of agent crashes and failed actions that may still occur.
    pub faults: u8,
    /// The number of agent sessions that may still be dropped without a crash.
    pub cuts: u8,
    /// The number of operator commands (abort, skip, retry or resume) that may still be issued.
    pub commands: u8,
    /// How many more times a task or a fencing request may time out.
    pub expiries: u8,
    /// The number of tasks that may still be skipped because their host stays unreachable.
    pub skips: u8,
}
