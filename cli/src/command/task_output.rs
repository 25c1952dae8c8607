//! `baton output`: fetches a task's output or another of its files from the host.

use baton_model::{
    ids::{HostName, RunId},
    outcome::{OUTPUT_FILE, TaskOutput},
};
use baton_proto::v1::ReadTaskFileRequest;
use baton_status::view::{RunView, TaskView};
use clap::Args;

use super::CliSession;
use crate::{client::CoordinatorClient, exit::CliExitStatus, failure::CliError, terminal::StdOutputStream};

/// Print the full output of a task, or another of its files
///
/// The content is printed as it is on the host, even with -o json.
#[derive(Debug, Args)]
pub struct TaskOutputArgs {
    /// The run ID, such as pom-17
    run: RunId,
    /// The step ID, such as 4 or 5[edb]
    step: String,
    host: HostName,
    /// Print this file instead of the output; "baton show RUN" lists the files
    #[arg(long, value_name = "NAME")]
    file: Option<String>,
}

impl TaskOutputArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let mut client = session.client()?;
        let view = client.run_with_output(&self.run, &self.step, &self.host).await?;
        let task = self.find_task(&view)?;
        let has = |name: &str| task.attachments.iter().any(|file| file.name == name);
        match &self.file {
            Some(name) if !has(name) => Err(self.no_such_file(task, name)),
            None if !has(OUTPUT_FILE) && task.output.omitted_bytes == 0 => {
                // The coordinators have stored this task's complete output, so print it without contacting the host.
                // For an old run they may have only the end of the output; the next match arm then fetches the file
                // from the host.
                StdOutputStream::Stdout.write(task.output.head.as_bytes())?;
                StdOutputStream::Stdout.write(task.output.tail.as_bytes())?;
                Ok(CliExitStatus::Done)
            }
            name => {
                let name = name.as_deref().unwrap_or(OUTPUT_FILE);
                match fetch(&mut client, &self.run, &self.step, task, name).await {
                    Ok(content) => {
                        StdOutputStream::Stdout.write(&content)?;
                        Ok(CliExitStatus::Done)
                    }
                    Err(failure) if self.file.is_none() => Err(print_excerpt(&task.output, failure)?),
                    Err(failure) => Err(failure),
                }
            }
        }
    }

    fn find_task<'a>(&self, view: &'a RunView) -> Result<&'a TaskView, CliError> {
        let absent = |message: String, known: Vec<&str>| {
            let remedy = format!("Available: {}.", if known.is_empty() { "none".to_owned() } else { known.join(", ") });
            CliError::new(CliExitStatus::NotFound, btn::NO_SUCH_TASK, message, remedy)
        };
        let step = view.steps.iter().find(|step| step.id.0 == self.step).ok_or_else(|| {
            let known = view.steps.iter().map(|step| step.id.0.as_str()).collect();
            absent(format!("run {} has no step {}.", self.run, self.step), known)
        })?;
        step.tasks.iter().find(|task| task.host == self.host).ok_or_else(|| {
            let known = step.tasks.iter().map(|task| task.host.as_str()).collect();
            absent(format!("step {} of run {} has no task on host {}.", self.step, self.run, self.host), known)
        })
    }

    fn no_such_file(&self, task: &TaskView, name: &str) -> CliError {
        let known: Vec<&str> = task.attachments.iter().map(|file| file.name.as_str()).collect();
        let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        let message = format!("step {} of run {} on host {} has no file {name}.", self.step, self.run, self.host);
        CliError::new(CliExitStatus::NotFound, btn::NO_SUCH_TASK, message, format!("Available: {known}."))
    }
}

/// Prints the output excerpt that the coordinators store, for when the full file cannot be fetched from the host.
/// Returns `failure` with a note that only the excerpt was printed.
fn print_excerpt(output: &TaskOutput, mut failure: CliError) -> Result<CliError, CliError> {
    if output.is_empty() || failure.fault.code == btn::TASK_FILE_DAMAGED {
        return Ok(failure);
    }
    let gap = format!("\n[{} bytes omitted]\n", output.omitted_bytes);
    for part in [&output.head, &gap, &output.tail] {
        StdOutputStream::Stdout.write(part.as_bytes())?;
    }
    let message = failure.fault.message.trim_end_matches('.');
    failure.fault.message = format!("{message}. Only the excerpt stored by the coordinators was printed.");
    Ok(failure)
}

/// Returns a task's full output as text. If the file is unavailable, returns the coordinators' excerpt with an
/// explanatory line.
pub async fn fetch_full_output(
    client: &mut CoordinatorClient,
    run: &RunId,
    step: &str,
    host: &HostName,
) -> Result<String, CliError> {
    let args = TaskOutputArgs { run: run.clone(), step: step.to_owned(), host: host.clone(), file: None };
    let view = client.run_with_output(run, step, host).await?;
    let task = args.find_task(&view)?;
    let TaskOutput { head, omitted_bytes, tail } = &task.output;
    if *omitted_bytes == 0 && !task.attachments.iter().any(|file| file.name == OUTPUT_FILE) {
        return Ok(format!("{head}{tail}"));
    }
    match fetch(client, run, step, task, OUTPUT_FILE).await {
        Ok(content) => Ok(String::from_utf8_lossy(&content).into_owned()),
        Err(failure) if task.output.is_empty() || failure.fault.code == btn::TASK_FILE_DAMAGED => Err(failure),
        Err(failure) => Ok(format!(
            "[{} This is the excerpt stored by the coordinators.]\n{head}\n[{omitted_bytes} bytes omitted]\n{tail}",
            failure.fault.message
        )),
    }
}

/// Fetches one file of a task and verifies it against the recorded digest, so that a modified file is never printed.
pub async fn fetch(
    client: &mut CoordinatorClient,
    run: &RunId,
    step: &str,
    task: &TaskView,
    name: &str,
) -> Result<Vec<u8>, CliError> {
    let request = ReadTaskFileRequest {
        run: run.to_string(),
        step: step.to_owned(),
        host: task.host.to_string(),
        attempt: task.attempt,
        name: name.to_owned(),
    };
    let content = client.read_task_file(request).await?;
    let recorded = task.attachments.iter().find(|file| file.name == name);
    let digest = baton_model::digest::Digest::of_bytes(&content);
    match recorded {
        Some(file) if file.sha256 != digest.0 => Err(CliError::new(
            CliExitStatus::Failed,
            btn::TASK_FILE_DAMAGED,
            format!(
                "checksum mismatch for file {name} on host {}: got {} bytes with SHA-256 {}, expected {} bytes with {}.",
                task.host,
                content.len(),
                digest.short(),
                file.bytes,
                file.sha256.get(..12).unwrap_or(&file.sha256),
            ),
            "The file was modified on the host. Do not rely on it.",
        )),
        _ => Ok(content),
    }
}
