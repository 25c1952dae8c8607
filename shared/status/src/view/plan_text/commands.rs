//! The commands, SQL and standard input that tasks execute. They are never truncated, because they may be destructive.

use baton_encoding::{join_truncated, shell_quote};
use baton_model::{
    passwords,
    plan::{PlannedCommandStdin, PlannedTask},
    text::TextWithSecrets,
};
use serde::Deserialize as _;
use serde_json::Value;

use super::{condition, group_by_key};
use crate::view::{TextColor, TextLine, format_unquoted};

/// Returns what `tasks` execute, except for commands that their `dry_run` results already quote. An undo has no dry run.
pub(super) fn describe(tasks: &[PlannedTask], prefix: &str, dry_run: Option<&[TextLine]>) -> Vec<TextLine> {
    let in_words = |task: &PlannedTask| match task.deferred {
        true => PlannedTask { params: condition::describe_templates(&task.params), ..task.clone() },
        false => task.clone(),
    };
    let (tasks, mut texts) = (Vec::from_iter(tasks.iter().map(in_words)), Vec::new());
    for task in &tasks {
        let (spec, host) = (task.spec(), task.host.to_string());
        let results = dry_run.into_iter().flatten().filter(|line| line.hosts.contains(&host));
        let is_quoted = |text: &str| results.clone().any(|line| line.text.contains(text));
        // Without a dry run to describe the change, all parameters do.
        let shows_all = spec.executes.is_empty() && !spec.is_read_only() && (task.deferred || dry_run.is_none());
        let mut others = Vec::new();
        for (key, value) in task.params.as_object().into_iter().flatten() {
            if !shows_all && !spec.executes.contains(&key.as_str()) {
                continue;
            }
            match (key.as_str(), value) {
                ("argv", Value::Array(items)) => {
                    let arguments = passwords::mask_shown_arguments(&Vec::from_iter(items.iter().map(format_unquoted)));
                    if !is_quoted(&arguments.join(" ")) {
                        let quoted = arguments.iter().map(|argument| shell_quote(argument));
                        texts.push(("command", (Vec::from_iter(quoted).join(" "), host.clone())));
                    }
                }
                ("statements", Value::Array(items)) => {
                    let statements = Vec::from_iter(items.iter().map(format_statement)).join("\n");
                    texts.push(("SQL", (statements, host.clone())));
                }
                ("sql", _) => texts.push(("SQL", (format_statement(&task.params), host.clone()))),
                _ => others.push(format!("{key}: {}", format_parameter(&passwords::mask_value(key, value)))),
            }
        }
        texts.extend((!others.is_empty()).then(|| ("parameters", (others.join("\n"), host))));
    }
    let mut lines = Vec::new();
    for (label, texts) in group_by_key(texts.into_iter()) {
        let texts = group_by_key(texts.into_iter());
        let is_on_all = |hosts: &[String]| hosts.len() == tasks.len();
        lines.extend(
            texts.iter().map(|(text, hosts)| block(&format!("{prefix}{label}"), hosts, is_on_all(hosts), text)),
        );
    }
    lines.extend(describe_stdin(&PlannedCommandStdin::of(&tasks), prefix));
    lines
}

/// Formats a statement on lines of its own, so that a comment in it cannot seem to cover the next one.
fn format_statement(statement: &Value) -> String {
    let sql = format_unquoted(statement.get("sql").unwrap_or(statement));
    let text = passwords::mask_sql(sql.trim_end());
    match statement.get("params").filter(|params| params.as_array().is_none_or(|all| !all.is_empty())) {
        None => text,
        Some(_) if passwords::mentions_password(&sql) => format!("{text}\n  -- parameters: {}", passwords::HIDDEN),
        Some(params) => format!("{text}\n  -- parameters: {}", format_parameter(&passwords::mask_value("", params))),
    }
}

/// Formats a parameter as flow-style YAML. A connection or a server is shown as its address.
fn format_parameter(value: &Value) -> String {
    let join = |items: &mut dyn Iterator<Item = String>| Vec::from_iter(items).join(", ");
    match (value, TextWithSecrets::deserialize(value)) {
        (_, Ok(text)) => text.masked(),
        (Value::Array(items), _) => format!("[{}]", join(&mut items.iter().map(format_parameter))),
        (Value::Object(fields), _) => match fields.get("host").or(fields.get("address")) {
            Some(address) if fields.contains_key("user") => format_parameter(address),
            _ => format!(
                "{{ {} }}",
                join(&mut fields.iter().map(|(key, own)| format!("{key}: {}", format_parameter(own))))
            ),
        },
        _ => value.to_string(),
    }
}

/// Returns one block for each standard input of a step. `prefix` starts its label.
pub fn describe_stdin(given: &[PlannedCommandStdin], prefix: &str) -> Vec<TextLine> {
    let label = format!("{prefix}standard input");
    given.iter().map(|stdin| block(&label, &stdin.hosts, given.len() == 1, &stdin.text)).collect()
}

/// Names the hosts unless all of the step's hosts have this text.
fn block(label: &str, hosts: &[impl ToString], is_on_all: bool, text: &str) -> TextLine {
    let hosts = join_truncated(hosts.iter().map(ToString::to_string), usize::MAX);
    let title = if is_on_all { format!("{label}:") } else { format!("{label} on {hosts}:") };
    let block = text.trim_end().lines().map(|line| (TextColor::Plain, line.to_owned())).collect();
    TextLine { block, ..TextLine::new(TextColor::Dim, title) }
}
