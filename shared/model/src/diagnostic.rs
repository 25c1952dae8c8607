//! Diagnostics for configuration files: the problem, its position and a remedy.

use std::fmt;

use crate::yaml::SourcePosition;

/// Maximum number of diagnostics reported per file. When a file has more, they usually share a single cause.
pub const DIAGNOSTICS_MAX: usize = 50;

/// An error or warning in a file: `group.yaml:12:5: BTN-0003 unknown key "sevice.stop" in a step; did you mean
/// "service.stop"?`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigDiagnostic {
    pub file: String,
    /// 1-based line number.
    pub line: u32,
    /// 1-based column, in characters.
    pub column: u32,
    /// `BTN-00NN`, see [`code`].
    pub code: &'static str,
    /// A description of the problem.
    pub message: String,
    /// How to fix it; may be empty.
    pub remedy: String,
}

impl ConfigDiagnostic {
    pub fn new(file: &str, at: SourcePosition, code: &'static str, message: String, remedy: impl Into<String>) -> Self {
        Self { file: file.to_owned(), line: at.line, column: at.column, code, message, remedy: remedy.into() }
    }
}

impl fmt::Display for ConfigDiagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}: {} {}", self.file, self.line, self.column, self.code, self.message)?;
        if self.remedy.is_empty() { Ok(()) } else { write!(f, "; {}", self.remedy) }
    }
}

impl std::error::Error for ConfigDiagnostic {}

/// Sorts by position, removes duplicates, and keeps the first [`DIAGNOSTICS_MAX`] of each file.
pub fn sort_and_limit(mut diagnostics: Vec<ConfigDiagnostic>) -> Vec<ConfigDiagnostic> {
    diagnostics.sort_by(|a, b| {
        (&a.file, a.line, a.column, a.code, &a.message).cmp(&(&b.file, b.line, b.column, b.code, &b.message))
    });
    diagnostics.dedup();
    let mut kept: Vec<ConfigDiagnostic> = Vec::new();
    let mut of_file = 0;
    for diagnostic in diagnostics {
        of_file = if kept.last().is_some_and(|last| last.file == diagnostic.file) { of_file + 1 } else { 1 };
        if of_file <= DIAGNOSTICS_MAX || kept.last().is_none_or(|last| last.file != diagnostic.file) {
            kept.push(diagnostic);
        }
    }
    kept
}

/// The known name most similar to `written`, if it is close enough to be a typo.
pub fn closest_name<'a>(written: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let written_plain = normalize_name(written);
    known
        .into_iter()
        .map(|name| {
            let distance =
                if normalize_name(name) == written_plain { 0 } else { strsim::damerau_levenshtein(written, name) };
            (distance, name)
        })
        .filter(|(distance, name)| *distance <= (name.chars().count() / 3).min(4))
        // Names that differ only in digits (pom3, pom1) are not typos.
        .filter(|(distance, name)| *distance == 0 || strip_digits(written) != strip_digits(name))
        .min()
        .map(|(_, name)| name)
}

fn strip_digits(name: &str) -> String {
    name.chars().filter(|c| !c.is_ascii_digit()).collect()
}

/// Ignores case and separators, so that `onFailure`, `on-failure` and `on_failure` are equal.
fn normalize_name(name: &str) -> String {
    name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}
