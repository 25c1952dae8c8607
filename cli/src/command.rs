//! The CLI commands. Each file holds one command's arguments, requests and output.

use serde::Serialize;

use crate::{
    arguments::BatonSubcommand,
    client::CoordinatorClient,
    exit::CliExitStatus,
    failure::CliError,
    output::{style::OutputStyle, text},
    settings::CoordinatorConnectionSettings,
    terminal::StdOutputStream,
    values::{GlobalOptions, OutputFormat},
};

pub mod status;
pub mod hosts;
pub mod doctor;
pub mod notifications;

pub mod plan_arguments;
pub mod acceptance;
pub mod plan;
pub mod start;
pub mod switchover;
pub mod failover;
pub mod adopt;
pub mod run;
pub mod schedule;
pub mod drill;
pub mod site_arguments;
pub mod site_move;

pub mod runs;
pub mod show;
pub mod watch;
pub mod run_commands;
pub mod auto;
pub mod lost;
pub mod task_output;
pub mod lost_rows;
pub mod explain;

pub mod web;
pub mod report;

pub mod init;
pub mod check;
pub mod apply;
pub mod remove;
pub mod product;
pub mod rehearse;
pub mod drain;
pub mod rejoin;
pub mod restart;
pub mod expand;
pub mod files;
pub mod policy;
pub mod schema;

pub mod cluster;
pub mod audit;
pub mod ca;
pub mod revoke;
pub mod completion;
pub mod manual;
pub mod version;

/// Context shared by all commands: connection settings and output options.
pub struct CliSession {
    pub global: GlobalOptions,
    pub format: OutputFormat,
    /// The style for data on stdout.
    pub style: OutputStyle,
    /// The style for messages on stderr.
    pub stderr_style: OutputStyle,
}

impl CliSession {
    pub fn new(global: GlobalOptions) -> Result<Self, CliError> {
        let (style, stderr_style) = (StdOutputStream::Stdout.style(&global), StdOutputStream::Stderr.style(&global));
        Ok(Self { format: global.output, style, stderr_style, global })
    }

    pub fn settings(&self) -> Result<CoordinatorConnectionSettings, CliError> {
        CoordinatorConnectionSettings::read(&self.global)
    }

    pub fn client(&self) -> Result<CoordinatorClient, CliError> {
        let client = CoordinatorClient::open(&self.settings()?)?;
        if let Some(days) = client.days_to_renew() {
            let days = text::count(usize::try_from(days).unwrap_or(usize::MAX).saturating_add(1), "day");
            self.print_message(format!(
                "Your certificate expires within {days}. Renew it with \"baton ca operator NAME --role ROLE \
                 --replace\"."
            ))?;
        }
        Ok(client)
    }

    /// Prints a result to stdout: `document` as JSON, or `text` in table format.
    pub fn print_result<T: Serialize>(&self, document: &T, text: impl FnOnce() -> String) -> Result<(), CliError> {
        match self.format {
            OutputFormat::Table => StdOutputStream::Stdout.write(text().as_bytes()),
            OutputFormat::Json => self.print_json(document),
        }
    }

    /// Prints one pretty-printed JSON document.
    pub fn print_json<T: Serialize>(&self, document: &T) -> Result<(), CliError> {
        let mut json = serde_json::to_vec_pretty(document).expect("the document serializes to JSON");
        json.push(b'\n');
        StdOutputStream::Stdout.write(&json)
    }

    /// Prints a JSON document on one line, for streams of documents.
    pub fn print_json_line<T: Serialize>(&self, document: &T) -> Result<(), CliError> {
        let mut json = serde_json::to_vec(document).expect("the document serializes to JSON");
        json.push(b'\n');
        StdOutputStream::Stdout.write(&json)
    }

    /// Prints a line to stderr.
    pub fn print_message(&self, message: impl AsRef<str>) -> Result<(), CliError> {
        self.write_stderr(&format!("{}\n", text::printable(message.as_ref())))
    }

    /// Prints already rendered text to stderr without escaping it, so that its color codes are kept. The renderer has
    /// escaped any untrusted text.
    pub fn print_rendered(&self, rendered: &str) -> Result<(), CliError> {
        self.write_stderr(&format!("{rendered}\n"))
    }

    /// Writes `text` to stderr. With JSON output, the text is dropped unless stderr is a terminal, because scripts
    /// expect only the JSON error document there.
    fn write_stderr(&self, text: &str) -> Result<(), CliError> {
        if self.format == OutputFormat::Json && !StdOutputStream::Stderr.is_terminal() {
            return Ok(());
        }
        StdOutputStream::Stderr.write(text.as_bytes())
    }
}

pub async fn perform(session: &CliSession, command: BatonSubcommand) -> Result<CliExitStatus, CliError> {
    match command {
        BatonSubcommand::Status(command) => command.perform(session).await,
        BatonSubcommand::Hosts(command) => command.perform(session).await,
        BatonSubcommand::Notices(command) => command.perform(session).await,
        BatonSubcommand::Plan(command) => command.perform(session).await,
        BatonSubcommand::Switchover(command) => command.perform(session).await,
        BatonSubcommand::Failover(command) => command.perform(session).await,
        BatonSubcommand::Adopt(command) => command.perform(session).await,
        BatonSubcommand::Run(command) => command.perform(session).await,
        BatonSubcommand::Schedule(command) => command.perform(session).await,
        BatonSubcommand::Drill(command) => command.perform(session).await,
        BatonSubcommand::Drain(command) => command.perform(session).await,
        BatonSubcommand::Rejoin(command) => command.perform(session).await,
        BatonSubcommand::Restart(command) => command.perform(session).await,
        BatonSubcommand::Doctor(command) => command.perform(session).await,
        BatonSubcommand::Rehearse(command) => command.perform(session).await,
        BatonSubcommand::Runs(command) => command.perform(session).await,
        BatonSubcommand::Show(command) => command.perform(session).await,
        BatonSubcommand::Watch(command) => command.perform(session).await,
        BatonSubcommand::Pause(command) => command.perform(session).await,
        BatonSubcommand::Resume(command) => command.perform(session).await,
        BatonSubcommand::Retry(command) => command.perform(session).await,
        BatonSubcommand::Skip(command) => command.perform(session).await,
        BatonSubcommand::Abort(command) => command.perform(session).await,
        BatonSubcommand::Confirm(command) => command.perform(session).await,
        BatonSubcommand::Approve(command) => command.perform(session).await,
        BatonSubcommand::Override(command) => command.perform(session).await,
        BatonSubcommand::Auto(command) => command.perform(session).await,
        BatonSubcommand::Lost(command) => command.perform(session).await,
        BatonSubcommand::Output(command) => command.perform(session).await,
        BatonSubcommand::LostRows(command) => command.perform(session).await,
        BatonSubcommand::Explain(command) => command.perform(session),
        BatonSubcommand::Web(command) => command.perform(session).await,
        BatonSubcommand::Report(command) => command.perform(session).await,
        BatonSubcommand::Init(command) => command.perform(session).await,
        BatonSubcommand::Check(command) => command.perform(session),
        BatonSubcommand::Apply(command) => command.perform(session).await,
        BatonSubcommand::Remove(command) => command.perform(session).await,
        BatonSubcommand::Product(command) => command.perform(session),
        BatonSubcommand::Files(command) => command.perform(session).await,
        BatonSubcommand::Expand(command) => command.perform(session),
        BatonSubcommand::Policy(command) => command.perform(session),
        BatonSubcommand::Schema(command) => command.perform(session),
        BatonSubcommand::Cluster(command) => command.perform(session).await,
        BatonSubcommand::Audit(command) => command.perform(session).await,
        BatonSubcommand::Ca(command) => command.perform(session).await,
        BatonSubcommand::Revoke(command) => command.perform(session).await,
        BatonSubcommand::Completion(command) => command.perform(),
        BatonSubcommand::Manual(command) => command.perform(),
        BatonSubcommand::Version(command) => command.perform(session),
    }
}
