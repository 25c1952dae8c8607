//! `wait.log`: waits for a new line in a log file or in the journal of a systemd unit.
//!
//! Old lines never match. A step without `matches` registers the end of the log, and a later step reads from there. The
//! coordinators keep that offset, so the wait survives a restart of the agent.

use std::time::Duration;

use async_trait::async_trait;
use baton_encoding::to_hex;
use baton_model::{
    action::wait_log::WaitLogParams,
    outcome::{DryRunObservation, Fault},
    time::TimeSpan,
};
use regex::Regex;
use serde_json::json;
use sha2::{Digest, Sha256};

use crate::{
    action::{ActionContext, ActionFailure, ActionSuccess, BindAction, HostAction, PollBackoff, http::reject_invalid},
    output,
    secrets::passwords,
};

mod file;
mod journal;
mod rotation;

const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);

/// Reads a log from a position. A position is text that only the same kind of reader understands.
#[async_trait]
trait LogReader: Send {
    /// Returns the position of the log's current end. It is empty if the log does not exist yet.
    async fn end(&mut self, context: &ActionContext) -> Result<String, Fault>;
    /// Continues at this position. Returns false if it is malformed.
    fn seek(&mut self, position: &str) -> bool;
    /// Passes the next complete lines to `search`, until it finds one.
    async fn read(&mut self, search: &LogLineSearch, context: &ActionContext) -> Result<LogBatch, Fault>;
}

#[derive(Default)]
struct LogBatch {
    /// The last line that was read.
    last_line: Option<String>,
    /// The position after `last_line`, if that line ends the search.
    found_at: Option<String>,
    /// Whether more may be readable without waiting.
    has_more: bool,
}

#[derive(Clone)]
struct LogLineSearch {
    matches: Regex,
    fail_on: Option<Regex>,
}

impl LogLineSearch {
    fn is_failure(&self, line: &str) -> bool {
        self.fail_on.as_ref().is_some_and(|fail_on| fail_on.is_match(line))
    }

    fn ends_at(&self, line: &str) -> bool {
        self.matches.is_match(line) || self.is_failure(line)
    }
}

struct WaitLogAction {
    params: WaitLogParams,
    search: Option<LogLineSearch>,
}

impl BindAction for WaitLogParams {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        reject_invalid(btn::INVALID_LOG_WAIT, self.find_invalid_params())?;
        let compile = |pattern: &Option<String>| {
            let compiled = pattern.as_deref().map(Regex::new).transpose();
            compiled.map_err(|error| Fault::new(btn::INVALID_LOG_WAIT, error.to_string(), "Correct the runbook."))
        };
        let fail_on = compile(&self.fail_on)?;
        let search = compile(&self.matches)?.map(|matches| LogLineSearch { matches, fail_on });
        Ok(Box::new(WaitLogAction { params: self.clone(), search }))
    }
}

impl WaitLogAction {
    fn log_name(&self) -> String {
        match &self.params.unit {
            Some(unit) => format!("the journal of {unit}"),
            None => self.params.path.clone().unwrap_or_default(),
        }
    }

    async fn open(&self, context: &ActionContext) -> Result<Box<dyn LogReader>, Fault> {
        Ok(match &self.params.unit {
            Some(unit) => Box::new(journal::JournalReader::open(unit, context).await?),
            None => Box::new(file::LogFileReader::new(self.log_name())),
        })
    }

    /// Returns the prefix that ties an offset to this host and log. Any other log would look as if it had been rotated,
    /// and its old lines would match.
    fn offset_prefix(&self, context: &ActionContext) -> String {
        let host = context.task().map(|task| task.host.to_string()).unwrap_or_default();
        format!("{}:", to_hex(&Sha256::digest(format!("{host} {}", self.log_name()))[..4]))
    }

    async fn open_at_start(&self, context: &ActionContext) -> Result<Box<dyn LogReader>, Fault> {
        let mut reader = self.open(context).await?;
        let offset = match &self.params.since {
            Some(since) => since.clone(),
            None => self.offset_prefix(context) + reader.end(context).await?.as_str(),
        };
        if offset.strip_prefix(&self.offset_prefix(context)).is_some_and(|position| reader.seek(position)) {
            return Ok(reader);
        }
        let message = format!("since {offset:?} is not an offset in {} on this host.", self.log_name());
        let remedy = "Use the \"offset\" that an earlier wait.log step registered for the same log and host.";
        Err(Fault::new(btn::INVALID_LOG_WAIT, message, remedy))
    }

    async fn wait(&self, search: &LogLineSearch, context: &ActionContext) -> Result<ActionSuccess, Fault> {
        let (log, started) = (self.log_name(), tokio::time::Instant::now());
        let mut reader = self.open_at_start(context).await?;
        let awaited = format!("a line that matches \"{}\" in {log}", search.matches);
        context.progress(format!("waiting for {awaited}"), None);
        let (mut backoff, mut last_line) = (PollBackoff::up_to(POLL_INTERVAL_MAX), None);
        while !context.is_cancelled() {
            let batch = match reader.read(search, context).await {
                Ok(batch) => batch,
                // The deadline interrupted the read, and the timeout is the more useful error.
                Err(_) if context.is_cancelled() => break,
                Err(fault) => return Err(fault),
            };
            last_line = batch.last_line.or(last_line);
            if let (Some(position), Some(line)) = (batch.found_at, &last_line) {
                let shown = redact_line(line, context);
                if search.is_failure(line) {
                    let message = format!("{log} has a line that matches \"fail_on\": {shown}");
                    return Err(Fault::new(
                        btn::LOG_REPORTS_FAILURE,
                        message,
                        "Fix the problem that the line reports.",
                    ));
                }
                let data = json!({ "line": shown, "offset": self.offset_prefix(context) + position.as_str() });
                return Ok(ActionSuccess::unchanged(format!("found in {log}: {shown}"), data));
            }
            if !batch.has_more {
                backoff.pause(context).await;
            }
        }
        let waited = TimeSpan(started.elapsed().as_millis() as u64);
        let last =
            last_line.map_or("no new lines".to_owned(), |line| format!("last line: {}", redact_line(&line, context)));
        let remedy = "Check the log and the pattern. If the line was logged before this step, set \"since\". If it \
             comes later, increase the step's timeout.";
        Err(Fault::new(btn::WAIT_TIMED_OUT, format!("timed out after {waited} waiting for {awaited}; {last}."), remedy))
    }
}

fn redact_line(line: &str, context: &ActionContext) -> String {
    output::last_line(&passwords::mask_file_content(&context.redact(line))).unwrap_or_default()
}

#[async_trait]
impl HostAction for WaitLogAction {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let is_missing = self.open(context).await?.end(context).await?.is_empty();
        let log = self.log_name() + if is_missing { ", which does not exist yet" } else { "" };
        Ok(match &self.search {
            None => DryRunObservation::InPlace { note: format!("register the end of {log}") },
            Some(search) => DryRunObservation::Differs {
                change: format!("wait for a new line that matches \"{}\" in {log}", search.matches),
            },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        if let Some(search) = &self.search {
            return Ok(self.wait(search, context).await?);
        }
        let position = self.open(context).await?.end(context).await?;
        Ok(ActionSuccess::unchanged(
            format!("registered the end of {}", self.log_name()),
            json!({ "offset": self.offset_prefix(context) + position.as_str() }),
        ))
    }
}

#[cfg(test)]
mod tests;
