//! The processes that the crash matrix kills, and the moments at which it does.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// The process or processes to kill.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProcessToCrash {
    /// The Raft leader, which sends the step's task to the agent.
    Leader,
    /// A coordinator other than the leader.
    Follower,
    /// The agent of the step's host.
    Agent,
    /// The database server that the step operates on.
    Database,
    /// The `baton` CLI process that started the run, and every `baton` process that watches the run.
    CommandLine,
    /// Every coordinator and every agent.
    Everything,
}

/// The point within each step at which the target process is killed. If a step is retried, only its first attempt is
/// interrupted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CrashTiming {
    /// Kill the process when the task is sent to the agent, or when the operator is prompted.
    Before,
    /// Kill the process once the agent has recorded in its journal that the task is starting to make changes.
    During,
    /// Kill the process after the task has finished, but before the agent has journaled or reported the outcome. At a
    /// step that prompts the operator, kill it after the confirmation is accepted.
    After,
    /// Kill the process as for `During`, and kill it again as soon as it has restarted or been replaced.
    Again,
    /// Crash SQL Server while it executes selected statements. It dies either before a statement takes effect, or
    /// between the effect and the response. This timing applies only to the database server, so it is not in
    /// [`Self::ALL`].
    Statement,
}

impl ProcessToCrash {
    pub const ALL: [Self; 6] =
        [Self::Leader, Self::Follower, Self::Agent, Self::Database, Self::CommandLine, Self::Everything];

    pub fn label(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Agent => "agent",
            Self::Database => "database",
            Self::CommandLine => "command-line",
            Self::Everything => "everything",
        }
    }

    /// Whether killing this kind of process can disconnect an agent from the coordinators for longer than the agent's
    /// timeout. This can happen when all coordinators are killed. It can also happen when the agent is killed
    /// repeatedly before it reconnects.
    pub fn can_isolate_agents(self) -> bool {
        matches!(self, Self::Agent | Self::Everything)
    }

    /// Whether agents and databases keep running when this kind of process is killed. They should then behave as in a
    /// run without faults.
    pub fn touches_no_host(self) -> bool {
        matches!(self, Self::Leader | Self::Follower | Self::CommandLine)
    }

    /// Whether this kind of process neither dispatches nor performs a step, so that its crash affects all runbooks alike.
    pub fn is_passive(self) -> bool {
        matches!(self, Self::Follower | Self::CommandLine)
    }

    /// Whether a run continues while this kind of process is down. If so, a single run can test all [`CrashTiming`]
    /// values, by starting a separate copy of the process for each.
    pub fn has_no_dependents(self) -> bool {
        matches!(self, Self::CommandLine)
    }

    /// Whether this kind of process is also killed at steps that prompt the operator. Agents and databases are not,
    /// because they take no part in those steps.
    pub fn is_involved_in_prompts(self) -> bool {
        !matches!(self, Self::Agent | Self::Database)
    }
}

impl CrashTiming {
    pub const ALL: [Self; 4] = [Self::Before, Self::During, Self::After, Self::Again];

    pub fn label(self) -> &'static str {
        match self {
            Self::Before => "before",
            Self::During => "during",
            Self::After => "after",
            Self::Again => "again",
            Self::Statement => "statement",
        }
    }
}

impl fmt::Display for ProcessToCrash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.label())
    }
}

impl fmt::Display for CrashTiming {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.label())
    }
}

impl FromStr for ProcessToCrash {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let all = Self::ALL.map(Self::label).join(", ");
        Self::ALL.into_iter().find(|one| one.label() == text).ok_or_else(|| format!("expected one of: {all}"))
    }
}

impl FromStr for CrashTiming {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let all = || Self::ALL.into_iter().chain([Self::Statement]);
        let labels = all().map(Self::label).collect::<Vec<_>>().join(", ");
        all().find(|one| one.label() == text).ok_or_else(|| format!("expected one of: {labels}"))
    }
}
