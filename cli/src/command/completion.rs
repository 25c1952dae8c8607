//! `baton completion`: completion scripts for shells.

use clap::{Args, Command, CommandFactory as _, ValueHint};
use clap_complete::Shell;

use crate::{arguments::BatonCliArgs, exit::CliExitStatus, failure::CliError, terminal::StdOutputStream};

/// Print a shell completion script
#[derive(Debug, Args)]
pub struct ShellCompletionArgs {
    #[arg(value_enum)]
    shell: Shell,
}

impl ShellCompletionArgs {
    pub fn perform(&self) -> Result<CliExitStatus, CliError> {
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut BatonCliArgs::command(), "baton", &mut script);
        if self.shell == Shell::Bash {
            script = add_file_completion(&String::from_utf8_lossy(&script)).into_bytes();
        }
        StdOutputStream::Stdout.write(&script)?;
        Ok(CliExitStatus::Done)
    }
}

/// Adds file name completion to the bash script that clap generates. That script suggests options even where a path is
/// expected. A wrapper removes those suggestions, so that bash falls back to completing file names.
fn add_file_completion(script: &str) -> String {
    let commands: Vec<String> =
        commands_with_paths(&BatonCliArgs::command(), "").iter().map(|typed| format!("*\"{typed} \"*")).collect();
    let wrapped = script.replace("complete -F _baton ", "complete -F _baton_or_files ");
    format!(
        "{wrapped}
_baton_or_files() {{
    _baton \"$@\"
    if [[ \"$2\" != -* && \"${{COMPREPLY[0]}}\" == -* ]]; then
        case \" ${{COMP_WORDS[*]}} \" in
            {}) COMPREPLY=() ;;
        esac
    fi
}}
",
        commands.join(" | ")
    )
}

/// Returns the subcommands that take a path argument. Each is given in full and with a leading space, such as ` ca
/// show`.
fn commands_with_paths(command: &Command, prefix: &str) -> Vec<String> {
    let mut found = Vec::new();
    for subcommand in command.get_subcommands() {
        let typed = format!("{prefix} {}", subcommand.get_name());
        found.extend(commands_with_paths(subcommand, &typed));
        if subcommand.get_positionals().any(|argument| argument.get_value_hint() == ValueHint::AnyPath) {
            found.push(typed);
        }
    }
    found
}
