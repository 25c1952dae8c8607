//! The `file.replace` action, which replaces one text with another in a file.
//!
//! If the old text is missing, either it was already replaced or the runbook was written for a different file. The
//! action tells these cases apart by looking for the new text. If that is inconclusive, it checks the backups that
//! earlier runs of the group saved.

use std::borrow::Cow;

use async_trait::async_trait;
use baton_model::{action::file::FileReplaceParams, outcome::Fault};

use super::{
    DesiredFileState, FileEdit, FileEditInputs, FileOperationWorker, FileSnapshot,
    edits::{desired_file, invalid_params_error},
    encoding::{DecodedFile, lookup_encoding},
    lines::{dominant_line_ending, lines, split_line_ending},
    undo_store,
};

pub fn validate(replace: &FileReplaceParams) -> Result<(), Fault> {
    if replace.find.is_empty() {
        return Err(invalid_params_error(
            format!("file.replace for {}: \"find\" is empty.", replace.path),
            "Specify the text to find.",
        ));
    }
    if let Some(name) = &replace.encoding {
        lookup_encoding(&replace.path, name)?;
    }
    Ok(())
}

/// File text with line endings normalized to LF. An LF in a runbook stands for the file's own line ending.
struct LfNormalizedText<'a> {
    text: Cow<'a, str>,
    /// Pairs of (offset in the normalized text, offset in the original). There is one pair for each line start and one
    /// for the end of the text. Empty if the two texts are identical.
    line_offsets: Vec<(usize, usize)>,
    /// The file's own line ending, which is written wherever the runbook's text has an LF.
    end: &'static str,
}

impl<'a> LfNormalizedText<'a> {
    fn of(original_text: &'a str, FileReplaceParams { find, with, .. }: &FileReplaceParams) -> Self {
        let has = |end: char| find.contains(end) || with.contains(end);
        if !has('\n') || has('\r') {
            return Self { text: original_text.into(), line_offsets: Vec::new(), end: "\n" };
        }
        let mut text = String::with_capacity(original_text.len());
        let (mut line_offsets, mut at) = (vec![(0, 0)], 0);
        for line in lines(original_text) {
            let (content, end) = split_line_ending(line);
            text.push_str(content);
            if !end.is_empty() {
                text.push('\n');
            }
            at += line.len();
            line_offsets.push((text.len(), at));
        }
        Self { text: text.into(), line_offsets, end: dominant_line_ending(original_text) }
    }

    /// Converts an offset in the normalized text to an offset in the original.
    fn original_offset(&self, at: usize) -> usize {
        let next = self.line_offsets.partition_point(|(here, _)| *here <= at);
        match next.checked_sub(1).map(|line| self.line_offsets[line]) {
            Some((here, original_text)) => original_text + at - here,
            None => at,
        }
    }
}

/// The occurrences of the old and the new text in a file.
#[derive(Debug, Default, PartialEq, Eq)]
struct SearchAndReplaceMatches {
    /// The offsets of the search text (`find`). Matches inside the replacement text (`with`) are left out, because they
    /// are already replaced.
    found: Vec<usize>,
    /// The number of occurrences of the replacement text (`with`).
    replacement_count: usize,
}

impl SearchAndReplaceMatches {
    fn of(text: &str, FileReplaceParams { find, with, .. }: &FileReplaceParams) -> Self {
        if !with.contains(find.as_str()) {
            let found = text.match_indices(find.as_str()).map(|(at, _)| at).collect();
            let replacement_count = if with.is_empty() { 0 } else { text.matches(with.as_str()).count() };
            return Self { found, replacement_count };
        }
        let (mut matches, mut at) = (Self::default(), 0);
        while at < text.len() {
            let rest = &text.as_bytes()[at..];
            if rest.starts_with(with.as_bytes()) {
                matches.replacement_count += 1;
                at += with.len();
            } else if rest.starts_with(find.as_bytes()) {
                matches.found.push(at);
                at += find.len();
            } else {
                at += 1;
            }
        }
        matches
    }
}

#[derive(Debug, PartialEq, Eq)]
enum TextReplacementOutcome {
    Replaced {
        bytes: Vec<u8>,
        times: usize,
    },
    /// The search text was not found. The replacement text occurs `replacement_count` times.
    NoMatch {
        replacement_count: usize,
    },
}

fn apply_replacement(replace: &FileReplaceParams, bytes: &[u8]) -> Result<TextReplacementOutcome, Fault> {
    let FileReplaceParams { path, find, with, count, encoding } = replace;
    let decoded = DecodedFile::read(path, bytes, encoding.as_deref(), &[find], &[with])?;
    let original_text = decoded.text();
    let normalized = LfNormalizedText::of(original_text, replace);
    let SearchAndReplaceMatches { found, replacement_count } = SearchAndReplaceMatches::of(&normalized.text, replace);
    if found.is_empty() {
        return Ok(TextReplacementOutcome::NoMatch { replacement_count });
    }
    if count.is_some_and(|count| count as usize != found.len()) {
        return Err(match_count_error(replace, found.len(), replacement_count));
    }
    let replacement = with.replace('\n', normalized.end);
    let (mut text, mut from) = (String::with_capacity(original_text.len()), 0);
    for at in &found {
        text.push_str(&original_text[from..normalized.original_offset(*at)]);
        text.push_str(&replacement);
        from = normalized.original_offset(at + find.len());
    }
    text.push_str(&original_text[from..]);
    if !SearchAndReplaceMatches::of(&LfNormalizedText::of(&text, replace).text, replace).found.is_empty() {
        let message = format!("file.replace for {path}: replacing {find:?} with {with:?} would create a new match.");
        return Err(invalid_params_error(message, "Include more of the surrounding text in \"find\"."));
    }
    Ok(TextReplacementOutcome::Replaced { bytes: decoded.encode_file(path, &text)?, times: found.len() })
}

fn match_count_error(replace: &FileReplaceParams, found: usize, replacement_count: usize) -> Fault {
    let expected = replace.count.map_or("at least once".to_owned(), |count| format!("{count} times"));
    let replacement = match replacement_count {
        0 => String::new(),
        times => format!(" The replacement text occurs {times} times."),
    };
    let message = format!(
        "the text to replace occurs {found} times in {}, but the step expects it {expected}.{replacement}",
        replace.path
    );
    Fault::new(btn::TEXT_NOT_FOUND, message, "Inspect the file: its content is not what the runbook expects.")
}

/// Whether an earlier run already made the replacement. This is evaluated when a file does not contain the search text.
#[derive(Debug, PartialEq, Eq)]
enum AlreadyReplacedVerdict {
    Done,
    /// It is unknown whether the replacement was made: either the replacement text is empty, or it occurs more often
    /// than expected.
    Unclear,
    None,
}

fn replacement_evidence(replace: &FileReplaceParams, replacement_count: usize) -> AlreadyReplacedVerdict {
    let is_removal = replace.with.is_empty();
    match replace.count.map(|count| count as usize) {
        Some(0) => AlreadyReplacedVerdict::Done,
        None if is_removal || replacement_count > 0 => AlreadyReplacedVerdict::Done,
        Some(count) if !is_removal && replacement_count == count => AlreadyReplacedVerdict::Done,
        Some(count) if is_removal || replacement_count > count => AlreadyReplacedVerdict::Unclear,
        _ => AlreadyReplacedVerdict::None,
    }
}

/// Whether a run of this group has already made exactly this replacement in the file.
fn was_already_applied(replace: &FileReplaceParams, worker: &FileOperationWorker<'_>) -> Result<bool, Fault> {
    let make = |before: &[u8]| match apply_replacement(replace, before) {
        Ok(TextReplacementOutcome::Replaced { bytes, .. }) => Some(bytes),
        Ok(TextReplacementOutcome::NoMatch { .. }) | Err(_) => None,
    };
    undo_store::was_edit_applied(&worker.originals, &worker.allowed_path(&replace.path)?, make)
}

#[async_trait]
impl FileEdit for FileReplaceParams {
    fn path(&self) -> &str {
        &self.path
    }

    fn desired_content(
        &self,
        original: &FileSnapshot,
        _: &FileEditInputs,
        worker: &FileOperationWorker<'_>,
    ) -> Result<DesiredFileState, Fault> {
        let before = original.required(&self.path)?;
        let replacement_count = match apply_replacement(self, before)? {
            TextReplacementOutcome::Replaced { bytes, times } => {
                return Ok(desired_file(bytes, format!("replaced {times} times")));
            }
            TextReplacementOutcome::NoMatch { replacement_count } => replacement_count,
        };
        let unchanged = || desired_file(before.to_vec(), "the text was already replaced");
        let replacement = match replacement_count {
            0 => String::new(),
            times => format!(", and the replacement text occurs {times} times"),
        };
        match replacement_evidence(self, replacement_count) {
            AlreadyReplacedVerdict::Done => {
                let in_place = format!("it contains nothing to replace{replacement}");
                Ok(DesiredFileState { unchanged_reason: Some(in_place), ..unchanged() })
            }
            AlreadyReplacedVerdict::Unclear if worker.originals.is_dry_run() => {
                let unknown_reason = format!(
                    "{} contains nothing to replace{replacement}. A dry run cannot determine whether an earlier \
                     run replaced the text or the file differs from what the runbook expects",
                    self.path
                );
                Ok(DesiredFileState { unknown_reason: Some(unknown_reason), ..unchanged() })
            }
            AlreadyReplacedVerdict::Unclear if was_already_applied(self, worker)? => Ok(DesiredFileState {
                unchanged_reason: Some("a run of this group already replaced the text".to_owned()),
                ..unchanged()
            }),
            AlreadyReplacedVerdict::Unclear | AlreadyReplacedVerdict::None => {
                Err(match_count_error(self, 0, replacement_count))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replace(find: &str, with: &str, count: Option<u32>) -> FileReplaceParams {
        FileReplaceParams { path: "f".into(), find: find.into(), with: with.into(), count, encoding: None }
    }

    #[test]
    fn replace_is_idempotent_when_old_and_new_text_overlap() {
        for (before, find, with, after) in [
            ("level=debug_all\n", "level=debug_all", "level=debug", "level=debug\n"),
            ("url=http://db:8080/x\n", "http://db:8080/", "http://db/", "url=http://db/x\n"),
            ("k=1\n", "k=1", "k=", "k=\n"),
            ("k=\n", "k=", "k=1", "k=1\n"),
            ("b a\n", "a", "old a", "b old a\n"),
            ("old a\n", "old a", "a", "a\n"),
            ("aba", "ba", "ab", "aab"),
            ("x=1 x=12", "x=1", "x=12", "x=12 x=12"),
            ("one, two", ", two", "", "one"),
            ("a\r\nb\r\nc\r\n", "a\nb\n", "x\ny\nz\n", "x\r\ny\r\nz\r\nc\r\n"),
            ("a\rb\r", "b", "b\nc", "a\rb\rc\r"),
            ("a\r\nb\r\n", "\r\n", "\n", "a\nb\n"),
        ] {
            let replace = replace(find, with, None);
            let TextReplacementOutcome::Replaced { bytes, .. } =
                apply_replacement(&replace, before.as_bytes()).unwrap()
            else {
                panic!("{find:?} was not replaced in {before:?}")
            };
            assert_eq!(String::from_utf8(bytes).unwrap(), after, "{find:?} by {with:?}");
            let TextReplacementOutcome::NoMatch { replacement_count } =
                apply_replacement(&replace, after.as_bytes()).unwrap()
            else {
                panic!("{find:?} was replaced twice in {before:?}")
            };
            assert_eq!(
                replacement_evidence(&replace, replacement_count),
                AlreadyReplacedVerdict::Done,
                "{find:?} by {with:?}"
            );
        }
    }

    #[test]
    fn file_of_mixed_encodings_keeps_its_bytes_and_takes_only_ascii_edits() {
        let mixed = b"# Gr\xf6\xdfe\ncity=K\xc3\xb6ln\n";
        let done = apply_replacement(&replace("city", "town", None), mixed).unwrap();
        let bytes = b"# Gr\xf6\xdfe\ntown=K\xc3\xb6ln\n".to_vec();
        assert_eq!(done, TextReplacementOutcome::Replaced { bytes, times: 1 });
        assert_eq!(apply_replacement(&replace("Köln", "Bonn", None), mixed).unwrap_err().code, "BTN-0529");
    }

    #[test]
    fn replacement_is_not_repeated_in_file_with_mixed_line_endings() {
        let done = apply_replacement(&replace("a", "a\nb", None), b"a\nb\r\nc\r\nd\r\n").unwrap();
        assert_eq!(done, TextReplacementOutcome::NoMatch { replacement_count: 1 });
    }

    #[test]
    fn replacement_that_creates_new_match_is_rejected() {
        assert_eq!(apply_replacement(&replace("//", "/", None), b"a///b").unwrap_err().code, "BTN-0524");
    }

    #[test]
    fn replace_counts_as_already_done_if_new_text_occurs_as_expected() {
        for (with, count, replacement_count, wanted) in [
            ("mode", None, 1, AlreadyReplacedVerdict::Done),
            ("mode", None, 0, AlreadyReplacedVerdict::None),
            ("mode", Some(2), 2, AlreadyReplacedVerdict::Done),
            ("mode", Some(2), 3, AlreadyReplacedVerdict::Unclear),
            ("mode", Some(2), 1, AlreadyReplacedVerdict::None),
            ("mode", Some(0), 0, AlreadyReplacedVerdict::Done),
            ("", None, 0, AlreadyReplacedVerdict::Done),
            ("", Some(2), 0, AlreadyReplacedVerdict::Unclear),
        ] {
            assert_eq!(
                replacement_evidence(&replace("port=5432", with, count), replacement_count),
                wanted,
                "{with:?} {count:?} {replacement_count}"
            );
        }
    }
}
