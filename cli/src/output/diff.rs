//! Renders the diff that `baton apply --dry-run` prints for a group.

use serde_json::Value;
use similar::{ChangeTag, TextDiff};

use super::{
    line::{StyledLine, draw_all},
    style::{OutputStyle, TextColor},
    text,
};
use crate::diff::{ChangeKind, GroupDiff, KeyChange, RunbookDiff, StepChange};

/// A change to at least this many steps is printed once. A new product version often changes a default of every step.
const REPEATED_MIN: usize = 3;
const REPEATED_HEADING: &str = "Changes to several steps";
/// The old and the new value share a line if together they have at most this many characters.
const INLINE_WIDTH_MAX: usize = 70;
/// The number of unchanged words kept on each side of the changed part of a long value.
const CONTEXT_WORDS: usize = 4;

pub fn render(diff: &GroupDiff, style: &OutputStyle) -> String {
    let mut writer = DiffWriter { output: String::new(), style };
    writer.heading(0, &format!("Changes to {} (stored revision {})", diff.group, diff.stored_revision));
    if diff.keys.is_empty() && diff.runbooks.is_empty() {
        writer.line(2, TextColor::Plain, "Only comments, layout or file paths differ.");
    }
    if !diff.changelog.is_empty() {
        writer.heading(2, "Changelog");
    }
    for entry in &diff.changelog {
        let after_upgrade = entry.after_upgrade.as_deref();
        writer.output +=
            &changelog_entry(4, &entry.product, &entry.summary, entry.earlier_versions_unsafe, after_upgrade, style);
    }
    if !diff.keys.is_empty() {
        writer.heading(2, "Group file");
    }
    diff.keys.iter().for_each(|change| writer.key_change(4, change, ""));
    let repeated = find_repeated_changes(diff);
    if !repeated.is_empty() {
        writer.heading(2, REPEATED_HEADING);
    }
    for (change, steps) in &repeated {
        writer.key_change(4, change, &format!(" ({steps} steps)"));
    }
    diff.runbooks.iter().for_each(|runbook| writer.runbook(runbook, &repeated));
    writer.output
}

/// Renders one entry of a product's changelog.
pub fn changelog_entry(
    indent: usize,
    version: &str,
    summary: &str,
    is_safety_fix: bool,
    after_upgrade: Option<&str>,
    style: &OutputStyle,
) -> String {
    let (color, remark) = if is_safety_fix { (TextColor::Warn, " (safety fix)") } else { (TextColor::Plain, "") };
    let first = StyledLine::new(indent).with(color, text::one_line(&format!("{version}{remark}: {summary}")));
    let mut lines = first.wrap(indent + 2, style);
    if let Some(task) = after_upgrade {
        let line =
            StyledLine::new(indent + 2).with(TextColor::Bold, text::one_line(&format!("After the upgrade: {task}")));
        lines.extend(line.wrap(indent + 4, style));
    }
    draw_all(&lines, style)
}

/// Returns the changes that many steps have in common, each with the number of those steps.
fn find_repeated_changes(diff: &GroupDiff) -> Vec<(KeyChange, usize)> {
    let steps = diff.runbooks.iter().flat_map(|runbook| &runbook.steps);
    let mut counts: Vec<(KeyChange, usize)> = Vec::new();
    for step in steps.filter(|step| step.change == ChangeKind::Changed) {
        let changes: Vec<KeyChange> = step.keys.iter().filter_map(as_parameter_change).collect();
        for (index, change) in changes.iter().enumerate() {
            match counts.iter_mut().find(|(known, _)| known == change) {
                Some((_, count)) => *count += usize::from(!changes[..index].contains(change)),
                None => counts.push((change.clone(), 1)),
            }
        }
    }
    counts.retain(|(_, count)| *count >= REPEATED_MIN);
    counts
}

/// Returns the change of an action's parameter without the action's name, so that it is equal for a family of actions.
/// Returns `None` for a step's own keys, such as `when` and `on_failure`, which are always shown with their step.
fn as_parameter_change(change: &KeyChange) -> Option<KeyChange> {
    let action = change.path.iter().position(|key| key.contains('.'))?;
    let path = change.path[action + 1..].to_vec();
    (!path.is_empty()).then(|| KeyChange { path, ..change.clone() })
}

struct DiffWriter<'a> {
    output: String,
    style: &'a OutputStyle,
}

impl DiffWriter<'_> {
    /// Lines are not wrapped, because whitespace in a value may be the difference.
    fn line(&mut self, indent: usize, color: TextColor, line: &str) {
        let line = self.style.paint(color, &text::printable(line).replace('\n', "\\n"));
        self.output += &format!("{}{line}\n", " ".repeat(indent));
    }

    fn heading(&mut self, indent: usize, heading: &str) {
        self.output.push('\n');
        self.line(indent, TextColor::Bold, heading);
    }

    fn runbook(&mut self, runbook: &RunbookDiff, repeated: &[(KeyChange, usize)]) {
        match runbook.change {
            ChangeKind::Removed => return self.heading(2, &format!("Runbook {} is removed", runbook.name)),
            ChangeKind::Added => self.heading(2, &format!("Runbook {} is added", runbook.name)),
            ChangeKind::Changed => self.heading(2, &format!("Runbook {}", runbook.name)),
        }
        runbook.keys.iter().for_each(|change| self.key_change(4, change, ""));
        let is_repeated = |change: &KeyChange| {
            as_parameter_change(change).is_some_and(|change| repeated.iter().any(|(known, _)| *known == change))
        };
        let (summarized, detailed): (Vec<&StepChange>, Vec<&StepChange>) = runbook
            .steps
            .iter()
            .partition(|step| step.change == ChangeKind::Changed && step.keys.iter().all(is_repeated));
        for step in detailed {
            let title = format!("step {}: {}", step.step, step.name);
            match step.change {
                ChangeKind::Removed => self.line(4, TextColor::Bad, &format!("- {title}")),
                ChangeKind::Added => {
                    self.line(4, TextColor::Good, &format!("+ {title}"));
                    for KeyChange { path, new, .. } in step.keys.iter().filter(|change| change.path != ["name"]) {
                        let value = new.as_ref().map(format_value).unwrap_or_default();
                        self.line(8, TextColor::Plain, &format!("{}: {value}", path.join(".")));
                    }
                }
                ChangeKind::Changed => {
                    self.line(4, TextColor::Warn, &format!("~ {title}"));
                    step.keys
                        .iter()
                        .filter(|change| !is_repeated(change))
                        .for_each(|change| self.key_change(8, change, ""));
                }
            }
        }
        if !summarized.is_empty() {
            let numbers: Vec<&str> = summarized.iter().map(|step| step.step.as_str()).collect();
            let noun = if numbers.len() == 1 { "step" } else { "steps" };
            let line = format!("~ {noun} {}: only as listed under \"{REPEATED_HEADING}\"", numbers.join(", "));
            self.line(4, TextColor::Dim, &line);
        }
    }

    fn key_change(&mut self, indent: usize, change: &KeyChange, remark: &str) {
        let key = change.path.join(".");
        let (old, new) = match (&change.old, &change.new) {
            (Some(old), Some(new)) => (old, new),
            (Some(old), None) => {
                return self.line(indent, TextColor::Bad, &format!("- {key}: {}{remark}", format_value(old)));
            }
            (None, new) => {
                let value = new.as_ref().map(format_value).unwrap_or_default();
                return self.line(indent, TextColor::Good, &format!("+ {key}: {value}{remark}"));
            }
        };
        let lines = match (old.as_str(), new.as_str()) {
            (Some(old), Some(new)) if old != new && [old, new].iter().all(|text| text.trim_end().contains('\n')) => {
                changed_lines(old, new)
            }
            _ => {
                let (old, new) = (format_value(old), format_value(new));
                if text::width(&old) + text::width(&new) <= INLINE_WIDTH_MAX {
                    let line = format!("{key}: {old} {} {new}{remark}", self.style.arrow());
                    return self.line(indent, TextColor::Plain, &line);
                }
                let [old, new] = omit_common_words(&old, &new, self.style.ellipsis());
                vec![(TextColor::Bad, format!("- {old}")), (TextColor::Good, format!("+ {new}"))]
            }
        };
        self.line(indent, TextColor::Plain, &format!("{key}:{remark}"));
        lines.iter().for_each(|(color, line)| self.line(indent + 2, *color, line));
    }
}

/// Returns the removed and added lines of a script.
fn changed_lines(old: &str, new: &str) -> Vec<(TextColor, String)> {
    let diff = TextDiff::from_lines(old, new);
    let lines = diff.iter_all_changes().filter_map(|change| {
        let line = change.value().trim_end_matches('\n');
        match change.tag() {
            ChangeTag::Equal => None,
            ChangeTag::Delete => Some((TextColor::Bad, format!("- {line}"))),
            ChangeTag::Insert => Some((TextColor::Good, format!("+ {line}"))),
        }
    });
    lines.collect()
}

/// Shortens two long values to the part that differs, with a few words around it.
fn omit_common_words(old: &str, new: &str, ellipsis: &str) -> [String; 2] {
    let [old, new] = [old, new].map(|value| value.split(' ').collect::<Vec<_>>());
    let start = old.iter().zip(&new).take_while(|(old, new)| old == new).count();
    let end = old[start..].iter().rev().zip(new[start..].iter().rev()).take_while(|(old, new)| old == new).count();
    let [start, end] = [start, end].map(|common| common.saturating_sub(CONTEXT_WORDS));
    [old, new].map(|words| {
        let [before, after] = [start, end].map(|omitted| (omitted > 0).then_some(ellipsis));
        let kept = words[start..words.len() - end].iter().copied();
        before.into_iter().chain(kept).chain(after).collect::<Vec<_>>().join(" ")
    })
}

/// Formats a value on one line, similar to YAML. A string is quoted only if it would otherwise be misread.
fn format_value(value: &Value) -> String {
    match value {
        Value::String(text) if text.is_empty() || text.trim() != text || text.parse::<Value>().is_ok() => {
            value.to_string()
        }
        Value::String(text) => text.clone(),
        Value::Array(items) => {
            let format_item = |item: &Value| match item.as_str() {
                Some(text) if text.contains(',') => item.to_string(),
                _ => format_value(item),
            };
            format!("[{}]", items.iter().map(format_item).collect::<Vec<_>>().join(", "))
        }
        Value::Object(entries) => {
            let entries: Vec<String> =
                entries.iter().map(|(key, inner)| format!("{key}: {}", format_value(inner))).collect();
            format!("{{{}}}", entries.join(", "))
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => value.to_string(),
    }
}
