//! Errors and informational messages with SQL Server's own numbers, severity classes and texts. The simulator invents
//! no error numbers: it reports an unsupported feature as error 50000 with an explanation.

mod catalogue;

use crate::interface::SqlServerMessage;
use catalogue::CATALOGUE;
use std::fmt;

/// An error or informational message produced by a statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SqlError {
    pub number: i32,
    pub class: u8,
    pub state: u8,
    pub text: String,
    pub procedure: String,
    /// Further errors that are sent to the client after this one, such as SQL Server errors 3013, 5069 or 18456.
    pub then: Vec<SqlError>,
}

impl SqlError {
    /// Builds an error from the catalog, substituting `values` for its `%s` placeholders in order.
    pub fn new(number: i32, values: &[&str]) -> SqlError {
        let (class, template) = match CATALOGUE.binary_search_by_key(&number, |(number, _, _)| *number) {
            Ok(found) => (CATALOGUE[found].1, CATALOGUE[found].2),
            Err(_) => (16, "%s"),
        };
        let mut text = String::new();
        let mut values = values.iter();
        let mut rest = template;
        while let Some(at) = rest.find('%') {
            text.push_str(&rest[..at]);
            if rest[at..].starts_with("%s") {
                text.push_str(values.next().copied().unwrap_or(""));
            } else {
                text.push('%');
            }
            rest = rest.get(at + 2..).unwrap_or("");
        }
        text.push_str(rest);
        SqlError { number, class, state: 1, text, procedure: String::new(), then: Vec::new() }
    }

    /// Builds the error for a T-SQL feature that the simulator does not support. Unsupported statements must fail
    /// rather than appear to succeed.
    pub fn unsupported(feature: impl fmt::Display) -> SqlError {
        SqlError::new(50000, &[&format!("The simulator does not know this: {feature}.")])
    }

    pub fn syntax(near: &str) -> SqlError {
        SqlError::new(102, &[near])
    }

    #[must_use]
    pub fn then(mut self, next: SqlError) -> SqlError {
        self.then.push(next);
        self
    }

    /// Appends error 3013, which follows the cause of a failed backup or restore.
    #[must_use]
    pub fn terminating(self, command: &str) -> SqlError {
        self.then(SqlError::new(3013, &[command]))
    }

    #[must_use]
    pub fn in_procedure(mut self, procedure: &str) -> SqlError {
        self.procedure = procedure.to_owned();
        self
    }

    /// Converts this error and the errors chained to it into messages for the client, in order.
    pub fn messages(&self, line: i32) -> Vec<SqlServerMessage> {
        let own = SqlServerMessage {
            number: self.number,
            state: self.state,
            // SQL Server sends informational messages (severity 10 or below) with class 0.
            class: if self.class <= 10 { 0 } else { self.class },
            text: self.text.clone(),
            procedure: self.procedure.clone(),
            line,
        };
        std::iter::once(own).chain(self.then.iter().flat_map(|next| next.messages(line))).collect()
    }
}

impl fmt::Display for SqlError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Msg {}, Level {}, State {}: {}", self.number, self.class, self.state, self.text)
    }
}

impl std::error::Error for SqlError {}
