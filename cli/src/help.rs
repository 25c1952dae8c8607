//! The parts of `baton --help` that clap cannot derive: commands grouped by task, examples, and hints for users who
//! type a command from another tool.

use std::ffi::OsString;

use clap::{
    Command, CommandFactory as _,
    builder::StyledStr,
    error::{ContextKind, ContextValue, ErrorKind},
};

use crate::arguments::BatonCliArgs;

/// The visible top-level commands, in the order of `baton --help`.
pub const GROUPS: [(&str, &[&str]); 5] = [
    (
        "Inspect",
        &[
            "status",
            "doctor",
            "hosts",
            "runs",
            "show",
            "watch",
            "output",
            "explain",
            "lost-rows",
            "report",
            "web",
            "version",
        ],
    ),
    (
        "Move the primary and maintain the servers",
        &[
            "plan",
            "switchover",
            "failover",
            "drain",
            "rejoin",
            "restart",
            "adopt",
            "run",
            "schedule",
            "auto",
            "lost",
            "rehearse",
            "drill",
        ],
    ),
    (
        "Handle a halted or waiting run",
        &["retry", "skip", "pause", "resume", "abort", "confirm", "approve", "override"],
    ),
    (
        "Configure",
        &[
            "init",
            "check",
            "apply",
            "files",
            "remove",
            "product",
            "expand",
            "policy",
            "schema",
            "notifications",
            "completion",
        ],
    ),
    ("Manage the coordinators and certificates", &["cluster", "audit", "ca", "revoke"]),
];

/// Example command lines, one per line. Each command's help shows the first three examples that start with that
/// command.
pub const EXAMPLES: &str = include_str!("help/examples.txt");

/// The complete command line definition.
pub fn command() -> Command {
    let root = BatonCliArgs::command();
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{}Options:\n{{options}}{{after-help}}",
        format_groups(&root)
    );
    with_examples(root.help_template(template), "baton")
}

fn format_groups(root: &Command) -> String {
    let mut text = String::new();
    for (heading, names) in GROUPS {
        text.push_str(&format!("{heading}:\n"));
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            text.push_str(&format!("  {:<15}{about}\n", command.get_name()));
        }
        text.push('\n');
    }
    text
}

fn with_examples(parent: Command, path: &str) -> Command {
    parent.mut_subcommands(|command| {
        let path = format!("{path} {}", command.get_name());
        let examples = EXAMPLES.lines().filter(|line| format!("{line} ").starts_with(&format!("{path} ")));
        let lines: Vec<String> = examples.take(3).map(|line| format!("  {line}")).collect();
        with_examples(command.after_help(format!("Examples:\n{}", lines.join("\n"))), &path)
    })
}

/// Reads `baton help COMMAND` as `baton COMMAND --help`.
pub fn resolve_help_command(mut arguments: Vec<OsString>) -> Vec<OsString> {
    if arguments.get(1).is_some_and(|first| first == "help") {
        arguments.remove(1);
        arguments.push("--help".into());
    }
    arguments
}

/// Adds a hint to a clap error if the arguments use a command name that is common in other tools.
pub fn with_hint(mut error: clap::Error, arguments: &[OsString]) -> clap::Error {
    let rejected = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let has = |name: &str| arguments.iter().any(|argument| argument == name);
    let hint = match (rejected(ContextKind::InvalidSubcommand).as_str(), rejected(ContextKind::InvalidArg).as_str()) {
        ("logs" | "log", _) => {
            "use 'baton show RUN' for a run's history, or 'baton output RUN STEP HOST' for a task's output"
        }
        ("cancel", _) => "use 'baton abort RUN' for an open run, or 'baton schedule cancel GROUP' for a scheduled one",
        ("error" | "errors", _) => "use 'baton explain CODE' for the cause and remedy of an error",
        ("list", _) => "use 'baton status' for the groups, or 'baton runs' for the runs",
        (_, "--json") => "use '-o json'",
        _ if error.kind() == ErrorKind::ValueValidation
            && rejected(ContextKind::InvalidArg) == "<RUN>"
            && (has("pause") || has("resume")) =>
        {
            "to pause or resume the automatic failover of a group, use 'baton auto pause GROUP' or 'baton auto resume GROUP'"
        }
        (_, "--dry-run") if has("switchover") => "use 'baton plan GROUP switchover' for a dry run",
        (_, "--dry-run") if has("failover") => "use 'baton plan GROUP failover' for a dry run",
        (_, "--dry-run") if has("run") => "use 'baton plan GROUP RUNBOOK' for a dry run",
        _ => return error,
    };
    error.remove(ContextKind::SuggestedSubcommand);
    error.remove(ContextKind::SuggestedArg);
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![StyledStr::from(hint)]));
    error
}
