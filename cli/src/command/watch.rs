//! `baton watch`: follows a run until it finishes or waits for an operator.
//!
//! Watching never affects the run: Ctrl-C, a closed terminal or a network failure only stop the watch. If a coordinator
//! fails, the watch continues on the next one.

use std::time::Duration;

use baton_model::{ids::RunId, time::TimeSpan};
use baton_status::view::{CatchUpProgress, RunView, TaskDisplayState};
use clap::Args;
use tokio::time::Instant;
use tonic::Status;

use super::{CliSession, site_move};
use crate::{
    client::{CoordinatorClient, parse_document},
    exit::CliExitStatus,
    failure::CliError,
    output::{
        changes,
        tree::{self, RunTreeRenderInput},
    },
    terminal::StdOutputStream,
    values::{OutputFormat, RunOrSiteMove},
};

/// The interval between spinner frames.
const REDRAW_INTERVAL: Duration = Duration::from_millis(100);
/// The delay before reopening a stream, to avoid a busy loop if the coordinator closes it immediately.
const REOPEN_PAUSE: Duration = Duration::from_millis(100);

/// Watch a run until it finishes or waits for an operator
///
/// Ctrl-C stops watching; it never stops the run.
#[derive(Debug, Args)]
pub struct WatchRunArgs {
    /// The run ID, such as pom-17, or a site move, such as site/east-3
    run: RunOrSiteMove,
}

impl WatchRunArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let mut client = session.client()?;
        match &self.run {
            RunOrSiteMove::Run(id) => follow(session, &mut client, id).await,
            RunOrSiteMove::SiteMove(id) => {
                let view = client.get("site-move", &id.to_string()).await?;
                site_move::follow(session, &mut client, view).await
            }
        }
    }
}

/// Displays the run until it finishes, waits for an operator, or Ctrl-C is pressed. The exit code says which.
pub async fn follow(
    session: &CliSession,
    client: &mut CoordinatorClient,
    run: &RunId,
) -> Result<CliExitStatus, CliError> {
    let mut display = RunWatchDisplay::new(session);
    let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
    let mut redraw = tokio::time::interval(REDRAW_INTERVAL);
    loop {
        let opened = {
            let mut opening = std::pin::pin!(client.watch(run));
            loop {
                tokio::select! {
                    opened = &mut opening => break opened,
                    _ = redraw.tick() => display.redraw()?,
                    _ = &mut interrupted => return detached(session, display, run),
                }
            }
        };
        let mut views = match opened {
            Ok(views) => views,
            Err(failure) => return Err(display.watch_failure(failure, run)?),
        };
        let status = loop {
            tokio::select! {
                message = views.message() => match message {
                    Ok(Some(reply)) => {
                        let view: RunView = parse_document(&reply.document)?;
                        let exit = exit_of(&view);
                        let catch_up = describe_catch_up(&view);
                        display.show(view)?;
                        if let Some(exit) = exit {
                            display.finish()?;
                            if let Some(message) = catch_up {
                                session.print_message(message)?;
                                return Ok(exit);
                            }
                            // Print this hint only without the live view, because the live view already lists the
                            // available commands.
                            if exit == CliExitStatus::Waiting && !display.live {
                                session.print_message(format!("{run} is waiting for an operator. Run \"baton show {run}\" to see the \
                                 available commands."))?;
                            }
                            return Ok(exit);
                        }
                    }
                    Ok(None) => break Status::unavailable("the coordinator closed the watch stream"),
                    Err(status) => break status,
                },
                _ = redraw.tick() => display.redraw()?,
                _ = &mut interrupted => return detached(session, display, run),
            }
        };
        client.handle_stream_error(&status).map_err(|failure| display.finish().err().unwrap_or(failure))?;
        display.connection_lost(session, client.current_address().to_string())?;
        tokio::time::sleep(REOPEN_PAUSE).await;
    }
}

/// Returns the exit code if watching should stop: the run has finished, or cannot progress without an operator.
fn exit_of(view: &RunView) -> Option<CliExitStatus> {
    let summary = &view.summary;
    if summary.over {
        return match view.catch_up {
            Some(CatchUpProgress::Running) => None,
            Some(CatchUpProgress::Waiting) => Some(CliExitStatus::Waiting),
            Some(CatchUpProgress::Complete) => Some(CliExitStatus::Done),
            None if summary.has_succeeded() => Some(CliExitStatus::Done),
            None => Some(CliExitStatus::Failed),
        };
    }
    let is_active =
        |state| matches!(state, TaskDisplayState::Dispatched | TaskDisplayState::Running | TaskDisplayState::Fencing);
    let any_active = view.steps.iter().flat_map(|step| &step.tasks).any(|task| is_active(task.state));
    (summary.waiting && !any_active).then_some(CliExitStatus::Waiting)
}

/// Says what has become of the steps that a finished run has handed over.
pub fn describe_catch_up(view: &RunView) -> Option<String> {
    let run = &view.summary.id;
    Some(match view.catch_up? {
        CatchUpProgress::Waiting => format!("{run} still owes steps. Run \"baton status {}\" to see why.", run.group),
        CatchUpProgress::Running => format!("The owed steps are running. Wait for them with \"baton watch {run}\"."),
        CatchUpProgress::Complete => format!("The remaining steps of {run} have since been performed or waived."),
    })
}

fn detached(session: &CliSession, mut display: RunWatchDisplay<'_>, run: &RunId) -> Result<CliExitStatus, CliError> {
    display.finish()?;
    session.print_message(format!("Stopped watching; {run} continues. Watch it again with \"baton watch {run}\"."))?;
    Ok(CliExitStatus::Detached)
}

/// The watch output: a live view on a terminal, or log lines otherwise.
struct RunWatchDisplay<'a> {
    session: &'a CliSession,
    /// True for table output on a terminal, where the step tree is redrawn in place.
    live: bool,
    last: Option<(RunView, Instant)>,
    lines_drawn: usize,
    notice: Option<(String, Instant)>,
}

impl<'a> RunWatchDisplay<'a> {
    fn new(session: &'a CliSession) -> Self {
        let live = session.format == OutputFormat::Table && StdOutputStream::Stdout.supports_escapes();
        Self { session, live, last: None, lines_drawn: 0, notice: None }
    }

    fn show(&mut self, view: RunView) -> Result<(), CliError> {
        self.notice = None;
        let before = self.last.replace((view, Instant::now()));
        let Some((view, _)) = &self.last else { return Ok(()) };
        match self.session.format {
            OutputFormat::Json => self.session.print_json_line(view),
            OutputFormat::Table if self.live => self.draw(true),
            OutputFormat::Table => {
                let lines = changes::between(before.as_ref().map(|(view, _)| view), view, &self.session.style);
                let text: String = lines.into_iter().map(|line| line + "\n").collect();
                StdOutputStream::Stdout.write(text.as_bytes())
            }
        }
    }

    fn redraw(&mut self) -> Result<(), CliError> {
        if self.live { self.draw(true) } else { Ok(()) }
    }

    /// Handles a broken stream: keeps the last view and marks it as stale.
    fn connection_lost(&mut self, session: &CliSession, address: String) -> Result<(), CliError> {
        let message = format!("Lost the connection to the coordinator; the run continues. Trying {address}");
        if !self.live && self.notice.is_none() {
            session.print_message(format!("{message}."))?;
        }
        let since = self.notice.as_ref().map_or_else(Instant::now, |(_, since)| *since);
        self.notice = Some((message, since));
        self.redraw()
    }

    /// Draws the run's step tree over the previous frame. If `fit` is set, the tree is shortened to the terminal's
    /// height.
    fn draw(&mut self, fit: bool) -> Result<(), CliError> {
        let Some((view, received)) = &self.last else { return Ok(()) };
        let mut style = self.session.style.clone();
        style.width = StdOutputStream::Stdout.width();
        let height = StdOutputStream::Stdout.size().map(|(_, height)| height).filter(|_| fit);
        let passed = if view.summary.over { 0 } else { received.elapsed().as_millis() as u64 };
        let notice = self.notice.as_ref().map(|(message, since)| {
            let elapsed = crate::output::time::format_duration(TimeSpan(since.elapsed().as_millis() as u64));
            format!("{message} for {elapsed}")
        });
        let frame =
            RunTreeRenderInput { view, now: view.now.plus(TimeSpan(passed)), height, notice: notice.as_deref() };
        let text = tree::render(&frame, &style);
        // Move to the first line of the previous frame and clear from there, in a single write to avoid flicker.
        let up = if self.lines_drawn > 0 { format!("\x1b[{}A", self.lines_drawn) } else { String::new() };
        self.lines_drawn = text.lines().count();
        StdOutputStream::Stdout.write(format!("{up}\r\x1b[J{text}").as_bytes())
    }

    /// Leaves the complete tree on the screen.
    fn finish(&mut self) -> Result<(), CliError> {
        if self.live { self.draw(false) } else { Ok(()) }
    }

    /// Builds the error for a watch stream that cannot be opened. If the run was already displayed and no coordinator
    /// is reachable, the error tells the operator that the run continues.
    fn watch_failure(&mut self, failure: CliError, run: &RunId) -> Result<CliError, CliError> {
        self.finish()?;
        if self.last.is_none() || failure.exit != CliExitStatus::Unreachable {
            return Ok(failure);
        }
        Ok(CliError::new(
            CliExitStatus::Unreachable,
            btn::WATCH_LOST,
            format!("cannot watch {run} any longer: {} The run continues.", failure.fault.message),
            format!("Watch it again with \"baton watch {run}\"."),
        ))
    }
}
