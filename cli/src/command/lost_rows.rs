//! `baton lost-rows`: lists rows that the old primary committed but never replicated.
//!
//! These rows exist only in the old primary's Slony log. They are therefore found when the old primary rejoins, in a
//! later run than the failover itself.

use baton_model::{
    action::{ActionSpec, Capability},
    ids::RunId,
    plan::RunbookKind,
};
use baton_status::view::{RunSummary, RunView, TaskView};
use clap::{Args, ValueEnum};
use serde_json::{Value, json};

use super::{CliSession, task_output};
use crate::{
    client::CoordinatorClient,
    exit::CliExitStatus,
    failure::CliError,
    output::{lost_rows, text},
    terminal::StdOutputStream,
    values::OutputFormat,
};

/// List the rows lost in a failover
///
/// The list comes from the old primary. It is available only once that server is back, and includes only the rows that
/// the server reported.
#[derive(Debug, Args)]
pub struct LostRowsArgs {
    /// The failover run, or the run in which the old primary rejoined
    run: RunId,
    #[arg(long, value_enum, default_value_t)]
    format: LostRowsOutputFormat,
    /// Show only this database
    #[arg(long, value_name = "NAME")]
    database: Option<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
enum LostRowsOutputFormat {
    #[default]
    Table,
    /// SQL statements that restore the rows; review them before you run them
    Sql,
    Csv,
}

/// The task that produced a list of lost rows.
struct LostRowsSourceTask {
    run: RunId,
    step: String,
    task: TaskView,
}

impl LostRowsArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let mut client = session.client()?;
        let source = self.find(&mut client).await?;
        let databases = self.databases(&source)?;
        let origin = format!("as found by step {} of {} on {}", source.step, source.run, source.task.host);
        for database in databases.iter().filter(|database| source.task.data[database]["complete"] == false) {
            session.print_message(format!(
                "The list for {database} is incomplete. Keep the dump that slony.subscribe saves."
            ))?;
        }
        if self.format == LostRowsOutputFormat::Sql {
            session.print_message(format!("{} {origin}", databases.join(", ")))?;
            for database in &databases {
                let sql = fetch(&mut client, &source, &format!("lost-rows-{database}.sql")).await?;
                StdOutputStream::Stdout.write(format!("-- database {database}, {origin}\n").as_bytes())?;
                StdOutputStream::Stdout.write(sql.as_bytes())?;
            }
            return Ok(CliExitStatus::Done);
        }
        let mut all = Vec::new();
        for database in &databases {
            let csv = fetch(&mut client, &source, &format!("lost-rows-{database}.csv")).await?;
            all.push(lost_rows::DatabaseLostRows::read(database, &csv));
        }
        match (session.format, self.format) {
            (OutputFormat::Json, _) => session.print_json(&json_document(&source, &all))?,
            (OutputFormat::Table, LostRowsOutputFormat::Csv) => {
                StdOutputStream::Stdout.write(lost_rows::csv(&all).as_bytes())?
            }
            (OutputFormat::Table, LostRowsOutputFormat::Table | LostRowsOutputFormat::Sql) => {
                StdOutputStream::Stdout.write(lost_rows::tables(&all, &session.style).as_bytes())?;
                let rows = all.iter().map(|lost| lost.rows.len()).sum();
                session.print_message(format!("{} in total, {origin}", text::count(rows, "row")))?;
            }
        }
        Ok(CliExitStatus::Done)
    }

    /// Finds the task that produced the newest list of lost rows in the requested run. If that run is a failover and
    /// has no list, searches the group's later runs, up to the next failover.
    async fn find(&self, client: &mut CoordinatorClient) -> Result<LostRowsSourceTask, CliError> {
        let view: RunView = client.get("run", &self.run.to_string()).await?;
        if let Some(source) = find_in_run(&view) {
            return Ok(source);
        }
        let mut searched = vec![self.run.to_string()];
        if view.summary.kind == RunbookKind::Forced {
            let mut runs: Vec<RunSummary> = client.list("runs", self.run.group.as_str()).await?;
            runs.retain(|run| run.id.number > self.run.number);
            runs.sort_by_key(|run| run.id.number);
            let until_next_failover = runs.iter().position(|run| run.kind == RunbookKind::Forced).unwrap_or(runs.len());
            for run in runs[..until_next_failover].iter().rev() {
                let view: RunView = client.get("run", &run.id.to_string()).await?;
                if let Some(source) = find_in_run(&view) {
                    return Ok(source);
                }
                searched.push(run.id.to_string());
            }
        }
        Err(CliError::new(
            CliExitStatus::NotFound,
            btn::NO_LOST_ROWS,
            format!("no list of lost rows was found in these runs: {}.", searched.join(", ")),
            "Only a rejoin runbook with a slony.lost_rows step creates the list. Any other may overwrite \
             the old primary, so save its data first.",
        ))
    }

    fn databases(&self, source: &LostRowsSourceTask) -> Result<Vec<String>, CliError> {
        let names = source.task.attachments.iter().filter_map(|file| database_of(&file.name));
        let known: Vec<String> = names.map(str::to_owned).collect();
        match &self.database {
            None => Ok(known),
            Some(requested) if known.contains(requested) => Ok(vec![requested.clone()]),
            Some(requested) => Err(CliError::new(
                CliExitStatus::NotFound,
                btn::NO_LOST_ROWS,
                format!("run {} has no list of lost rows for database {requested}.", source.run),
                format!("Available: {}.", known.join(", ")),
            )),
        }
    }
}

fn database_of(file: &str) -> Option<&str> {
    file.strip_prefix("lost-rows-")?.strip_suffix(".csv")
}

fn find_in_run(view: &RunView) -> Option<LostRowsSourceTask> {
    let mut tasks = view.steps.iter().flat_map(|step| step.tasks.iter().map(move |task| (step, task)));
    let lists = |task: &TaskView| {
        ActionSpec::of(&task.action).has(Capability::ListsLostRows)
            && task.attachments.iter().any(|file| database_of(&file.name).is_some())
    };
    let (step, task) = tasks.rfind(|(_, task)| lists(task))?;
    Some(LostRowsSourceTask { run: view.summary.id.clone(), step: step.id.0.clone(), task: task.clone() })
}

async fn fetch(client: &mut CoordinatorClient, source: &LostRowsSourceTask, name: &str) -> Result<String, CliError> {
    let content = task_output::fetch(client, &source.run, &source.step, &source.task, name).await?;
    String::from_utf8(content).map_err(|error| {
        let message = format!("lost-rows file {name} on host {} is not valid UTF-8: {error}.", source.task.host);
        CliError::new(CliExitStatus::Failed, btn::TASK_FILE_DAMAGED, message, "Inspect the file on the host.")
    })
}

fn json_document(source: &LostRowsSourceTask, all: &[lost_rows::DatabaseLostRows]) -> Value {
    let database = |lost: &lost_rows::DatabaseLostRows| {
        let row = |row: &Vec<String>| -> Value {
            lost.columns
                .iter()
                .cloned()
                .zip(row.iter().cloned().map(Value::from))
                .collect::<serde_json::Map<_, _>>()
                .into()
        };
        json!({
            "database": lost.database,
            "count": lost.rows.len(),
            "rows": lost.rows.iter().map(row).collect::<Vec<_>>(),
        })
    };
    json!({
        "run": source.run,
        "step": source.step,
        "host": source.task.host,
        "count": all.iter().map(|lost| lost.rows.len()).sum::<usize>(),
        "databases": all.iter().map(database).collect::<Vec<_>>(),
    })
}
