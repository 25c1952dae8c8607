//! `file.line`: ensures that a line is present or absent, preserving the file's line endings and encoding.

use async_trait::async_trait;
use baton_model::{action::file::FileLineParams, outcome::Fault};
use regex::bytes::Regex;

use super::{
    DesiredFileState, FileEdit, FileEditInputs, FileOperationWorker, FileSnapshot,
    edits::{desired_file, invalid_params_error},
    encoding::{DecodedFile, lookup_encoding},
    lines::{dominant_line_ending, lines, split_line_ending},
};

/// The `file.line` edit: its parameters and its compiled regular expression.
#[derive(Clone)]
pub struct FileLineEdit {
    parameters: FileLineParams,
    matching: Option<Regex>,
}

impl FileLineEdit {
    pub fn new(parameters: &FileLineParams) -> Result<Self, Fault> {
        if parameters.line.contains(['\n', '\r']) {
            let message = format!("file.line for {}: \"line\" contains a line break.", parameters.path);
            return Err(invalid_params_error(message, "Specify a single line, or use file.replace."));
        }
        if let Some(name) = &parameters.encoding {
            lookup_encoding(&parameters.path, name)?;
        }
        let compile = |text: &String| {
            Regex::new(text).map_err(|error| {
                let message = format!(
                    "file.line for {}: \"matching\" value {text:?} is not a valid regular expression: {error}.",
                    parameters.path
                );
                invalid_params_error(message, "Correct the expression.")
            })
        };
        let matching = parameters.matching.as_ref().map(compile).transpose()?;
        Ok(Self { parameters: parameters.clone(), matching })
    }

    /// Returns the new text and a summary of the edit.
    fn apply(&self, text: &str) -> Result<(String, String), Fault> {
        let FileLineParams { path, line, absent, .. } = &self.parameters;
        let lines = lines(text);
        let matches = |whole: &str| {
            let (content, _) = split_line_ending(whole);
            self.matching.as_ref().is_some_and(|matching| matching.is_match(content.as_bytes()))
        };
        let is_target_line = |whole: &str| split_line_ending(whole).0 == line;
        if *absent {
            // If a `matching` expression is given and `line` is empty, remove only the lines that match the expression,
            // not all blank lines.
            let named = self.matching.is_none() || !line.is_empty();
            let should_remove = |whole: &str| matches(whole) || (named && is_target_line(whole));
            let remaining: Vec<&str> = lines.iter().copied().filter(|whole| !should_remove(whole)).collect();
            return Ok((remaining.concat(), format!("removed {} line(s)", lines.len() - remaining.len())));
        }
        let found: Vec<usize> = (0..lines.len()).filter(|at| matches(lines[*at])).collect();
        if found.len() > 1 && !found.iter().all(|at| is_target_line(lines[*at])) {
            let numbers = found.iter().take(8).map(|at| (at + 1).to_string()).collect::<Vec<_>>().join(", ");
            return Err(Fault::new(
                btn::SEVERAL_LINES_MATCH,
                format!(
                    "the regular expression matches {} lines of {path} instead of one (lines {numbers}).",
                    found.len()
                ),
                "Make the expression match only one line, or use a separate step for each line.",
            ));
        }
        // Replace the matched line even if the desired line already exists elsewhere in the file, because that other
        // line may be in a different section.
        if let Some(at) = found.first().filter(|at| !is_target_line(lines[**at])) {
            let (_, end) = split_line_ending(lines[*at]);
            let (before, after) = (lines[..*at].concat(), lines[at + 1..].concat());
            return Ok((format!("{before}{line}{end}{after}"), format!("replaced line {}", at + 1)));
        }
        if !found.is_empty() || lines.iter().any(|whole| is_target_line(whole)) {
            return Ok((text.to_owned(), "the line was already present".to_owned()));
        }
        let end = dominant_line_ending(text);
        // If the file has no trailing newline, do not add one.
        let added = match lines.last() {
            Some(last) if split_line_ending(last).1.is_empty() => [text, end, line].concat(),
            _ => [text, line, end].concat(),
        };
        Ok((added, "added a line at the end".to_owned()))
    }
}

#[async_trait]
impl FileEdit for FileLineEdit {
    fn path(&self) -> &str {
        &self.parameters.path
    }

    fn desired_content(
        &self,
        original: &FileSnapshot,
        _: &FileEditInputs,
        _: &FileOperationWorker<'_>,
    ) -> Result<DesiredFileState, Fault> {
        let FileLineParams { path, line, matching, absent, encoding } = &self.parameters;
        if *absent && !original.exists() {
            return Ok(DesiredFileState {
                unchanged_reason: Some("the file does not exist".to_owned()),
                ..DesiredFileState::default()
            });
        }
        let bytes = original.required(path)?;
        let matching = matching.as_deref().unwrap_or_default();
        let texts = [matching, line.as_str()];
        let (searched, written) = if *absent { (&texts[..], &texts[..0]) } else { texts.split_at(1) };
        let decoded = DecodedFile::read(path, bytes, encoding.as_deref(), searched, written)?;
        let (text, summary) = self.apply(decoded.text())?;
        Ok(desired_file(decoded.encode_file(path, &text)?, summary))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edit(line: &str, matching: Option<&str>, absent: bool) -> FileLineEdit {
        let (path, matching) = ("f".to_owned(), matching.map(str::to_owned));
        FileLineEdit::new(&FileLineParams { path, line: line.to_owned(), matching, absent, encoding: None }).unwrap()
    }

    #[test]
    fn added_or_replaced_line_uses_existing_line_ending() {
        let first = Some("^first=");
        for (text, line, matching, after) in [
            ("first=1\rsecond=2\r", "first=2", first, "first=2\rsecond=2\r"),
            ("first=1\u{85}second=2\u{85}", "first=2", first, "first=2\u{85}second=2\u{85}"),
            ("first=1\r\nsecond=2\r\n", "third=3", None, "first=1\r\nsecond=2\r\nthird=3\r\n"),
            ("first=1\rsecond=2", "third=3", None, "first=1\rsecond=2\rthird=3"),
            ("one\ntwo\r\nthree\r\n", "four", None, "one\ntwo\r\nthree\r\nfour\r\n"),
            ("", "one", None, "one\n"),
        ] {
            let edit = edit(line, matching, false);
            assert_eq!(edit.apply(text).unwrap().0, after, "{text:?}");
            assert_eq!(edit.apply(after).unwrap().0, after, "again: {text:?}");
        }
    }

    #[test]
    fn removing_line_matches_by_exact_text_or_regex() {
        for (line, matching, after) in [
            ("one", Some("^nomatch"), "two\n\ntwo\n"),
            ("one", Some("^two"), "\n"),
            ("", Some("^two"), "one\n\n"),
            ("two", None, "one\n\n"),
            ("", None, "one\ntwo\ntwo\n"),
        ] {
            assert_eq!(
                edit(line, matching, true).apply("one\ntwo\n\ntwo\n").unwrap().0,
                after,
                "{line:?} {matching:?}"
            );
        }
    }

    #[test]
    fn matching_line_is_replaced_even_if_replacement_already_exists_elsewhere() {
        let text = "[a]\nport=1\n[b]\nport=2\n";
        assert_eq!(edit("port=2", Some("^port=1$"), false).apply(text).unwrap().0, "[a]\nport=2\n[b]\nport=2\n");
    }
}
