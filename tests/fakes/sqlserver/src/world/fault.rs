//! Injected faults, stored in the shared simulation state so that a test can set them while instances are running and
//! every process sees them.

use serde::{Deserialize, Serialize};

/// A fault that a test injects into the SQL statements that match a text pattern.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct InjectedStatementFault {
    /// The affected instance, or `None` for all.
    pub instance: Option<String>,
    /// A substring of the statement text, ignoring case and repeated whitespace. If empty, matches every statement.
    pub statement: String,
    /// How many more times the fault triggers. `None` means until it is removed.
    pub times: Option<u32>,
    pub what: StatementFaultKind,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum StatementFaultKind {
    /// Delays the start of the statement.
    Delay { ms: u64 },
    /// The statement takes effect immediately, but its response is delayed.
    AnswerLate { ms: u64 },
    /// The process kills itself before the statement takes effect.
    DieBefore,
    /// The process kills itself after the statement takes effect, before responding.
    DieAfter,
    /// The statement returns an error and has no effect.
    Refuse { number: i32, text: Option<String> },
    /// The statement takes effect but still returns an error, as SQL Server does with errors 41131 and 41149.
    FailAfterEffect { number: i32, text: Option<String> },
    /// The connection closes before the statement takes effect.
    DropBefore,
    /// The connection closes after the statement takes effect, before the response.
    DropAfter,
    /// The statement takes effect but never responds.
    Hang,
}

/// How an instance handles client connections.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientConnectionMode {
    #[default]
    Served,
    /// Connections are closed immediately.
    Refused,
    /// New connections are accepted but get no response, and existing ones stop responding.
    Silent,
}

impl InjectedStatementFault {
    pub fn matches(&self, instance: &str, normalized: &str) -> bool {
        self.times != Some(0)
            && self.instance.as_deref().is_none_or(|name| name.eq_ignore_ascii_case(instance))
            && normalized.contains(&normalize(&self.statement))
    }
}

/// Converts to lower case and collapses each run of whitespace to one space.
pub fn normalize(statement: &str) -> String {
    statement.split_whitespace().collect::<Vec<_>>().join(" ").to_lowercase()
}
