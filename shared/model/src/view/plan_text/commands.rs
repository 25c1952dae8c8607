//! The commands, SQL and standard input that tasks execute. They are never truncated, because they may be destructive.

use baton_encoding::join_truncated;
use serde_json::Value;

use super::group_by_key;
use crate::{
    passwords,
    plan::{PlannedCommandStdin, PlannedTask},
    view::{TextColor, TextLine, format_unquoted},
};

/// The parameters that hold something to execute, each with its label and the separator of its items.
const EXECUTED_PARAMETERS: [(&str, &str, &str); 2] = [("argv", "command", " "), ("statements", "SQL", "; ")];

/// Returns what `tasks` execute, except for commands that the `shown` dry-run results already quote.
pub(super) fn describe(tasks: &[PlannedTask], prefix: &str, shown: &[TextLine]) -> Vec<TextLine> {
    let is_quoted =
        |text: &str, host: &String| shown.iter().any(|line| line.hosts.contains(host) && line.text.contains(text));
    let mut lines = Vec::new();
    for (key, label, separator) in EXECUTED_PARAMETERS {
        let texts = group_by_key(tasks.iter().filter_map(|task| {
            let value = passwords::mask_value(key, task.params.get(key)?);
            let items = value.as_array().map_or(std::slice::from_ref(&value), Vec::as_slice).iter();
            let items = items.map(|item: &Value| format_unquoted(item.get("sql").unwrap_or(item)));
            Some((Vec::from_iter(items).join(separator), task.host.to_string()))
        }));
        let unquoted = texts.iter().filter(|(text, hosts)| !is_quoted(text, &hosts[0]));
        lines.extend(unquoted.map(|(text, hosts)| block(&format!("{prefix}{label}"), hosts, texts.len(), text)));
    }
    lines.extend(describe_stdin(&PlannedCommandStdin::of(tasks), prefix));
    lines
}

/// Returns one block for each standard input of a step. `prefix` starts its label.
pub fn describe_stdin(given: &[PlannedCommandStdin], prefix: &str) -> Vec<TextLine> {
    let label = format!("{prefix}standard input");
    given.iter().map(|stdin| block(&label, &stdin.hosts, given.len(), &stdin.text)).collect()
}

/// Names the hosts only if the step has several variants of the text.
fn block(label: &str, hosts: &[impl ToString], variants: usize, text: &str) -> TextLine {
    let hosts = join_truncated(hosts.iter().map(ToString::to_string), usize::MAX);
    let title = if variants == 1 { format!("{label}:") } else { format!("{label} on {hosts}:") };
    let block = text.trim_end().lines().map(|line| (TextColor::Plain, line.to_owned())).collect();
    TextLine { block, ..TextLine::new(TextColor::Dim, title) }
}
