//! Collects every CLI flag, action parameter and configuration key that needs a test, from Baton's clap definitions,
//! JSON Schemas and sample files.

use std::{collections::BTreeSet, path::Path};

use baton_cli::{arguments::BatonCliArgs, settings::CoordinatorConnectionSettings, values::GlobalOptions};
use baton_model::{action, schema};
use baton_platform::config;
use clap::{Command, CommandFactory as _};
use serde_json::Value;

use super::read;

/// Pairs of names that refer to the same JSON Schema definition. The first name is replaced with the second, so that
/// the definition's keys are collected only once.
const SCHEMA_ALIASES: [(&str, &str); 2] = [("Connection", "group.connections"), ("Component.probe", "ComponentProbe")];

/// Returns every command, flag, parameter and key.
pub fn all() -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    collect_command(&BatonCliArgs::command(), "", &mut found);
    collect_binary_flags("agent", &mut found);
    collect_binary_flags("coordinator", &mut found);
    collect_schemas(&mut found);
    for file in ["agent.toml", "policy.toml", "coordinator.toml"] {
        collect_sample(file, &mut found);
    }
    collect_cli_settings(&mut found);
    found
}

/// Collects leaf commands, their flags and their optional arguments. Asserts that every flag has help text.
fn collect_command(command: &Command, prefix: &str, found: &mut BTreeSet<String>) {
    let name = format!("{prefix}{}", command.get_name());
    for argument in command.get_arguments().filter(|argument| !argument.is_hide_set()) {
        if let Some(flag) = argument.get_long() {
            let has_help = argument.get_help().is_some() || !argument.get_possible_values().is_empty();
            assert!(has_help, "{name}: --{flag} has no help text");
            found.insert(format!("{name} --{flag}"));
        } else if !argument.is_required_set() {
            found.insert(format!("{name} [{}]", argument.get_id().as_str().to_uppercase()));
        }
    }
    let mut is_leaf = true;
    for below in command.get_subcommands().filter(|below| !below.is_hide_set()) {
        is_leaf = false;
        collect_command(below, &format!("{name} "), found);
    }
    if is_leaf {
        found.insert(name);
    }
}

/// Collects the flags of the agent or coordinator, which are defined only in that binary's source.
fn collect_binary_flags(part: &str, found: &mut BTreeSet<String>) {
    let subcommand = if part == "agent" { read("agent/src/commands/self_test/command.rs") } else { String::new() };
    let text = read(format!("{part}/src/main.rs")) + &subcommand;
    let mut lines = text.lines().map(str::trim);
    while lines.any(|line| line.starts_with("#[arg(long")) {
        let (field, _) =
            lines.next().and_then(|line| line.split_once(':')).expect("a field follows the #[arg] attribute");
        found.insert(format!("baton-{part} --{}", field.replace('_', "-")));
    }
}

/// Collects the keys of the configuration file schemas and the parameters of each action. Each is named `OWNER.KEY`,
/// such as `group.connections`. `OWNER` is the file, type, parent key or action that contains the key.
fn collect_schemas(found: &mut BTreeSet<String>) {
    let actions: BTreeSet<&str> = action::SPECS.iter().map(|action| action.name).collect();
    let (group, runbook) = (schema::group_schema(), schema::runbook_schema());
    let (access, notices) = (schema::access_schema(), schema::notices_schema());
    for (file, schema) in [("group", &group), ("runbook", &runbook), ("access", &access), ("notices", &notices)] {
        collect_schema(file, schema, &actions, found);
        for (name, definition) in schema["$defs"].as_object().expect("definitions") {
            // Use only the last part of a definition's name, so that `exec.run.Command` becomes `Command`.
            let name = name.rsplit('.').next().unwrap_or_default();
            collect_schema(name, definition, &actions, found);
        }
    }
    for action in &actions {
        collect_schema(action, &runbook["$defs"]["Step"]["properties"][action], &actions, found);
    }
}

fn collect_schema(owner: &str, schema: &Value, actions: &BTreeSet<&str>, found: &mut BTreeSet<String>) {
    if let Value::Array(items) = schema {
        items.iter().for_each(|item| collect_schema(owner, item, actions, found));
    }
    for (word, below) in schema.as_object().into_iter().flatten() {
        match below {
            Value::Object(keys) if word == "properties" => {
                let owner = SCHEMA_ALIASES.iter().find(|(name, _)| *name == owner).map_or(owner, |(_, other)| *other);
                for (key, of_key) in keys.iter().filter(|(key, _)| !actions.contains(key.as_str())) {
                    let name = format!("{owner}.{key}");
                    collect_schema(&name, of_key, actions, found);
                    found.insert(name);
                }
            }
            _ if word == "$defs" => {}
            _ => collect_schema(owner, below, actions, found),
        }
    }
}

/// Collects the keys of a sample config file. Each binary's own tests ensure that the samples list every key.
fn collect_sample(file: &str, found: &mut BTreeSet<String>) {
    let text = read(format!("deploy/samples/{file}"));
    // A commented-out setting looks like "# key = " or "# [table]".
    let is_commented_setting = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        matches!(words.as_slice(), ["#", _, "=", _, ..])
            || matches!(words.as_slice(), ["#", table] if table.starts_with('['))
    };
    let lines: Vec<&str> =
        text.lines().map(|line| if is_commented_setting(line) { &line[2..] } else { line }).collect();
    let whole: Value = config::parse(&lines.join("\n"), Path::new(file)).expect("the sample parses");
    collect_table(&format!("{file} "), &whole, found);
}

fn collect_table(prefix: &str, table: &Value, found: &mut BTreeSet<String>) {
    for (key, value) in table.as_object().into_iter().flatten() {
        // Replace a numeric key with `N`, because each cluster member has its own table keyed by its number.
        let key = if key.parse::<u64>().is_ok() { "N" } else { key.as_str() };
        let name = format!("{prefix}{key}");
        match value {
            Value::Object(_) => collect_table(&format!("{name}."), value, found),
            _ => {
                found.insert(name);
            }
        }
    }
}

/// Collects the keys of the CLI's config file. That file has no sample, so the keys are read from the error message for
/// an unknown key, which lists the valid ones.
fn collect_cli_settings(found: &mut BTreeSet<String>) {
    let directory = tempfile::tempdir().expect("a temporary directory is created");
    let path = directory.path().join("config.toml");
    std::fs::write(&path, "colour = 1\n").expect("the config file is written");
    let refused =
        CoordinatorConnectionSettings::read(&GlobalOptions { config: Some(path), ..GlobalOptions::default() })
            .expect_err("the unknown key is rejected");
    let refused = refused.fault.to_string();
    let (_, known) = refused.split_once("expected one of ").expect("the error lists the valid keys");
    let known = known.lines().next().unwrap_or_default();
    found.extend(known.split(", ").map(|key| format!("config.toml {key}")));
}
