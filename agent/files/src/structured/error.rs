//! The reasons why `file.edit` refuses an edit. They name keys and lines, but never values, which may be secret.

use baton_model::{
    action::file::{edit::EditedFileFormat, key_path::KeyPath},
    outcome::Fault,
};

use super::layout::line_number;

#[derive(Debug)]
pub enum DocumentError {
    /// The file is not valid in its format. The text says where and why.
    Syntax(String),
    /// The key path does not exist. `can_create` is whether `create: true` would add it.
    Missing { reason: String, can_create: bool },
    /// One step of the key path matches the entries on all these lines.
    Ambiguous { step: String, lines: Vec<usize> },
    /// The edit is not safe with the file's layout.
    Layout { line: usize, reason: &'static str },
    /// The format cannot hold the value.
    Value(&'static str),
    /// The edited text does not have the intended content.
    Verification(&'static str),
}

impl DocumentError {
    pub fn layout(text: &str, at: usize, reason: &'static str) -> Self {
        Self::Layout { line: line_number(text, at), reason }
    }

    pub fn too_deep(text: &str, at: usize) -> Self {
        Self::layout(text, at, "the file is nested too deeply")
    }

    pub fn to_fault(&self, file: &str, format: EditedFileFormat, key: Option<&KeyPath>) -> Fault {
        let subject = key.map_or_else(|| file.to_owned(), |key| format!("{key} in {file}"));
        let message = |reason: &str| format!("cannot edit {subject}: {reason}; nothing was changed.");
        match self {
            Self::Syntax(reason) => Fault::new(
                btn::WRONG_FILE_FORMAT,
                message(&format!("the file is not valid {format}: {reason}")),
                "Correct the file, or the step's \"format\".",
            ),
            Self::Missing { reason, can_create } => {
                let remedy = match can_create {
                    true => "Correct the key path, or set \"create: true\" to add the key.",
                    false => "Correct the key path.",
                };
                Fault::new(btn::NO_SUCH_KEY_PATH, message(reason), remedy)
            }
            Self::Ambiguous { step, lines } => {
                let lines = lines.iter().map(usize::to_string).collect::<Vec<_>>().join(", ");
                let remedy = match format {
                    EditedFileFormat::Xml => "Select one element with a filter such as [@name='x'] or [2].",
                    _ => "Remove the duplicate from the file, or use file.line.",
                };
                Fault::new(
                    btn::AMBIGUOUS_KEY_PATH,
                    message(&format!("{step:?} occurs more than once (lines {lines})")),
                    remedy,
                )
            }
            Self::Layout { line, reason } => Fault::new(
                btn::UNSAFE_FILE_LAYOUT,
                message(&format!("at line {line}, {reason}")),
                "Change the key path or that part of the file, or use file.line or file.replace.",
            ),
            Self::Value(reason) => Fault::new(
                btn::VALUE_DOES_NOT_FIT,
                message(reason),
                "Use a different value, or write it with file.template.",
            ),
            Self::Verification(reason) => Fault::new(
                btn::EDIT_UNVERIFIED,
                message(reason),
                "Check the step's key paths, or use file.line or file.replace.",
            ),
        }
    }
}
