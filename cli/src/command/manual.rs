//! `baton manual`: generates the man page for packaging. The command is hidden from help, because users have `man
//! baton`.
//!
//! The page is built from the same clap definitions as help and completion. `clap_mangen` is not used, because it would
//! generate forty pages, and a single page is easier to search.

use clap::{Arg, Args, Command, CommandFactory as _, builder::PossibleValue};

use crate::{
    arguments::BatonCliArgs,
    exit::{self, CliExitStatus},
    failure::CliError,
    terminal::StdOutputStream,
};

/// Print the man page that packages install
#[derive(Debug, Args)]
pub struct ManPageCommandArgs {}

impl ManPageCommandArgs {
    pub fn perform(&self) -> Result<CliExitStatus, CliError> {
        StdOutputStream::Stdout.write(render_page().as_bytes())?;
        Ok(CliExitStatus::Done)
    }
}

fn render_page() -> String {
    let mut root = BatonCliArgs::command();
    root.build();
    let mut page = format!(".TH BATON 1 \"\" \"baton {}\" \"Baton\"\n", env!("CARGO_PKG_VERSION"));
    page.push_str(&format!(".SH NAME\nbaton \\- {}\n", about(&root)));
    page.push_str(&format!(".SH SYNOPSIS\n{}\n", usage(&mut root)));
    page.push_str(".SH OPTIONS\n");
    root.get_arguments().for_each(|argument| append_argument(argument, &mut page));
    page.push_str(".SH COMMANDS\n");
    append_commands(&mut root, "baton", &mut page);
    page.push_str(&format!(".SH EXIT STATUS\n.nf\n{}\n.fi\n", escape_roff(exit::HELP)));
    page
}

/// Appends the subcommands of a command. Global options are described once, at the top of the page.
fn append_commands(parent: &mut Command, name: &str, page: &mut String) {
    for command in parent.get_subcommands_mut().filter(|command| !command.is_hide_set()) {
        let name = format!("{name} {}", command.get_name());
        page.push_str(&format!(".SS {}\n{}\n.PP\n{}\n", escape_roff(&name), about(command), usage(command)));
        let own = command.get_arguments().filter(|argument| !argument.is_global_set());
        own.filter(|argument| argument.get_id().as_str() != "help")
            .for_each(|argument| append_argument(argument, page));
        append_commands(command, &name, page);
    }
}

fn about(command: &Command) -> String {
    escape_roff(&command.get_long_about().or(command.get_about()).map(ToString::to_string).unwrap_or_default())
}

fn usage(command: &mut Command) -> String {
    let usage = command.render_usage().to_string();
    format!("\\fB{}\\fR", escape_roff(usage.trim_start_matches("Usage: ")))
}

fn append_argument(argument: &Arg, page: &mut String) {
    if argument.is_hide_set() {
        return;
    }
    let short = argument.get_short().filter(|_| argument.get_long().is_some());
    let short = short.map_or_else(String::new, |short| format!("-{short}, "));
    page.push_str(&format!(".TP\n\\fB{}\\fR\n", escape_roff(&format!("{short}{argument}"))));
    let values = argument.get_possible_values();
    let values: Vec<&str> = values.iter().filter(|value| !value.is_hide_set()).map(PossibleValue::get_name).collect();
    let help = argument.get_long_help().or(argument.get_help()).map(ToString::to_string);
    let values = (!values.is_empty()).then(|| format!("[possible values: {}]", values.join(", ")));
    for text in [help, values].into_iter().flatten() {
        page.push_str(&format!("{}\n", escape_roff(&text)));
    }
}

/// Escapes text for roff, the man page format. This keeps a line from being read as a roff directive, and keeps hyphens
/// in options copyable.
fn escape_roff(text: &str) -> String {
    let line = |line: &str| {
        let line = line.replace('\\', "\\e").replace('-', "\\-");
        if line.starts_with(['.', '\'']) { format!("\\&{line}") } else { line }
    };
    text.lines().map(line).collect::<Vec<_>>().join("\n")
}
