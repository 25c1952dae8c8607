//! Checks that the current binaries still accept the command lines recorded with each earlier release. Users' scripts
//! rely on them.

use std::{collections::BTreeSet, process};

use baton_cli::arguments::BatonCliArgs;
use clap::{Command, CommandFactory as _, parser::ValueSource};

use crate::RecordedRelease;

/// A command line recorded with a release, split into the program name and its arguments.
pub struct RecordedCommandLine(pub Vec<String>);

impl RecordedCommandLine {
    /// Parses one command per line of `text`. Skips empty lines and lines that start with `#`.
    pub fn all(text: &str) -> Vec<Self> {
        let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        lines.map(Self::read).collect()
    }

    fn read(line: &str) -> Self {
        let words = process::Command::new("sh").args(["-fc", &format!("printf '%s\\0' {line}")]).output().expect("sh");
        assert!(words.status.success() && words.stderr.is_empty(), "the shell cannot parse {line}: {words:?}");
        let words = String::from_utf8(words.stdout).expect("text");
        Self(words.split_terminator('\0').map(str::to_owned).collect())
    }

    fn program(&self) -> &str {
        &self.0[0]
    }

    /// Returns the arguments of every recorded `baton plan` command. These commands plan the runbooks that shipped with
    /// the release.
    pub fn plans(lines: &[Self]) -> Vec<Vec<String>> {
        let plans =
            lines.iter().filter(|line| line.program() == "baton" && line.0.get(1).is_some_and(|word| word == "plan"));
        plans.map(|line| line.0[1..].to_vec()).collect()
    }
}

/// Returns the `baton` subcommands and flags that no recorded command line uses. The compatibility tests would not
/// notice if these were removed.
pub fn uncovered_options(lines: &[RecordedCommandLine]) -> Vec<String> {
    let mut known = BTreeSet::new();
    collect_options("baton", &BatonCliArgs::command(), &mut known);
    for line in lines.iter().filter(|line| line.program() == "baton") {
        // Skip command lines for which clap returns an error, which includes those with `--help` or `--version`.
        let Ok(matches) = BatonCliArgs::command().try_get_matches_from(&line.0) else { continue };
        let (mut command_path, mut matches) = ("baton".to_owned(), &matches);
        loop {
            for id in matches.ids().filter(|id| matches.value_source(id.as_str()) == Some(ValueSource::CommandLine)) {
                known.remove(&format!("{command_path} --{id}"));
                known.remove(&format!("baton --{id}"));
            }
            known.remove(&command_path);
            let Some((name, subcommand)) = matches.subcommand() else { break };
            (command_path, matches) = (format!("{command_path} {name}"), subcommand);
        }
    }
    known.into_iter().collect()
}

fn collect_options(command_path: &str, command: &Command, known: &mut BTreeSet<String>) {
    let flags = command.get_arguments().filter(|flag| !flag.is_hide_set());
    known.extend(flags.map(|flag| format!("{command_path} --{}", flag.get_id())));
    for subcommand in command.get_subcommands() {
        let command_path = format!("{command_path} {}", subcommand.get_name());
        collect_options(&command_path, subcommand, known);
        if !subcommand.is_subcommand_required_set() {
            known.insert(command_path);
        }
    }
}

#[test]
fn command_lines_from_all_releases_still_parse() {
    for release in RecordedRelease::recorded() {
        let lines = release.commands();
        let refused: Vec<String> = lines
            .iter()
            .filter(|line| line.program() == "baton")
            .filter_map(|line| {
                let error = <BatonCliArgs as clap::Parser>::try_parse_from(&line.0).err()?;
                // clap reports `--help` and `--version` as errors with exit code 0. They are valid command lines.
                (error.exit_code() != 0).then(|| format!("{}\n{error}", line.0.join(" ")))
            })
            .collect();
        assert!(
            refused.is_empty(),
            "{} accepted these command lines, but the current CLI rejects them:\n{}",
            release.directory.display(),
            refused.join("\n")
        );
        assert!(lines.len() >= 60, "only {} lines", lines.len());
    }
}
