//! Drives a run to completion as an operator would: confirms prompts, and retries a halted run once its cause is fixed.
//!
//! The driver waits only on logs and run status, and gives up on timeout. A [`RunObserver`] decides which halts are
//! acceptable and fixes their cause.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use baton_lab::cluster::TestBatonCluster;
use serde_json::Value;
use tokio::task::JoinHandle;

use crate::log_events::{ClusterLogEvent, ClusterLogReader};

/// How long the logs must be quiet before the run's status is polled.
///
/// Polling is expensive, because it starts a `baton show` process. It is only needed when the logs go quiet, which may
/// mean that the run has finished, halted or prompted the operator.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The longest poll interval. The interval doubles as long as the run stays idle.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(800);
/// A run that halts more often than this is considered stuck in a loop.
const HALTS_MAX: usize = 40;

/// A test environment that contains a Baton cluster.
pub trait ClusterEnvironment {
    fn cluster(&self) -> &TestBatonCluster;
}

/// Callbacks that observe a run and may inject faults. The default callbacks do nothing, except that they treat a
/// halted run as an error.
#[allow(async_fn_in_trait, reason = "one thread drives one run")]
pub trait RunObserver<W: ?Sized> {
    /// Called for each log event about this run, a coordinator or an agent.
    async fn on_event(&mut self, _world: &mut W, _news: &ClusterLogEvent) -> Result<()> {
        Ok(())
    }

    /// Called when a step prompts for confirmation, before it is confirmed.
    async fn on_prompt(&mut self, _world: &mut W, _step: &str) -> Result<()> {
        Ok(())
    }

    /// Called after the coordinators have accepted the confirmation.
    async fn on_confirmed(&mut self, _world: &mut W, _step: &str) -> Result<()> {
        Ok(())
    }

    /// Called when the run has halted. The run is retried when this returns.
    async fn on_halt(&mut self, _world: &mut W, reason: &str) -> Result<()> {
        bail!("the run halted: {reason}")
    }

    /// Whether to abort the halted run instead of retrying it. Called after [`Self::on_halt`].
    fn should_abort(&self, _world: &W) -> bool {
        false
    }

    /// Called when the run has ended without success. Returns the name of a run that repeats it, which is driven next.
    async fn on_failure(&mut self, _world: &mut W, run: &str, view: &Value) -> Result<String> {
        bail!("{run}: {}", summarize_run(view))
    }

    /// Called on every iteration of the driver loop.
    async fn on_tick(&mut self, _world: &mut W, _way: &RunExecutionTrace) -> Result<()> {
        Ok(())
    }
}

/// A run observer that injects no faults, and treats a halted run as an error.
#[derive(Debug, Clone, Copy)]
pub struct NoopObserver;

impl<W: ?Sized> RunObserver<W> for NoopObserver {}

/// The steps and halts recorded during a run.
#[derive(Debug, Clone, Default)]
pub struct RunExecutionTrace {
    /// The IDs of the steps that a coordinator sent to an agent. The next three fields hold the IDs of the steps that
    /// started, that finished, and that prompted the operator.
    pub ordered: BTreeSet<String>,
    pub begun: BTreeSet<String>,
    pub ended: BTreeSet<String>,
    pub asked: BTreeSet<String>,
    /// The reason for each halt of the run, and for each repetition.
    pub halts: Vec<String>,
    pub view: Value,
}

/// Starts a run without watching it, and returns its name.
pub fn start_run(cluster: &TestBatonCluster, args: &[&str]) -> Result<String> {
    let all = [args, &["--yes", "--detach", "--reason", "a test"]].concat();
    let output = cluster.baton(&all).context("run baton")?;
    ensure!(output.status.success(), "baton {}: {}", all.join(" "), String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Starts a run and drives it to completion without injecting faults. Returns an error unless the run succeeds.
pub async fn complete<W: ClusterEnvironment + ?Sized>(
    world: &mut W,
    args: &[&str],
    timeout: Duration,
) -> Result<RunExecutionTrace> {
    let mut events = ClusterLogReader::of(world.cluster())?;
    let run = start_run(world.cluster(), args)?;
    drive(world, &mut events, &run, timeout, &mut NoopObserver).await
}

/// Drives a started run to completion. Returns an error unless the run succeeds.
///
/// `events` must have been created before the run started.
pub async fn drive<W: ClusterEnvironment + ?Sized>(
    world: &mut W,
    events: &mut ClusterLogReader,
    run: &str,
    timeout: Duration,
    observer: &mut impl RunObserver<W>,
) -> Result<RunExecutionTrace> {
    let (started, mut trace, mut run) = (Instant::now(), RunExecutionTrace::default(), run.to_owned());
    let (mut pending_poll, mut schedule) = (None, RunPollSchedule::from(started));
    // Status polls fail while the cluster has no leader, and are repeated. Keep the last error to show it if the run
    // times out.
    let mut last_error = String::new();
    loop {
        ensure!(
            started.elapsed() < timeout,
            "{run} has not finished after {timeout:?}: {}; {last_error}",
            summarize_run(&trace.view)
        );
        let log_event = events.read_events()?;
        if !log_event.is_empty() {
            schedule.record_activity(Instant::now());
        }
        for event in &log_event {
            if record_event(&mut trace, &run, event) {
                observer.on_event(world, event).await?;
            }
        }
        observer.on_tick(world, &trace).await?;
        if pending_poll.is_none() && schedule.is_due(Instant::now()) {
            pending_poll = Some(poll_run(world.cluster(), &run));
        }
        if log_event.is_empty()
            && let Some(polled) = pending_poll.take_if(|pending_poll| pending_poll.is_finished())
        {
            schedule.record_poll(Instant::now());
            match polled.await.context("the poll task panicked")? {
                Err(error) => last_error = format!("{error:#}"),
                Ok(view) => {
                    trace.view = view;
                    if trace.view["over"] == true {
                        // Process the events logged since the last poll.
                        for event in events.read_events()? {
                            if record_event(&mut trace, &run, &event) {
                                observer.on_event(world, &event).await?;
                            }
                        }
                        if trace.view["phase"] == "succeeded" {
                            return Ok(trace);
                        }
                        trace.halts.push(halt_reason(&trace.view));
                        run = observer.on_failure(world, &run, &trace.view).await?;
                        continue;
                    }
                    match respond_as_operator(world, &run, &mut trace, observer).await? {
                        // The run has resumed and may prompt again immediately, so reset the poll interval.
                        Ok(true) => schedule.record_activity(Instant::now()),
                        Ok(false) => {}
                        Err(error) => last_error = format!("{error:#}"),
                    }
                }
            }
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Decides when to poll the run next, with exponential backoff.
#[derive(Debug)]
struct RunPollSchedule {
    /// The time of the last event or poll.
    last: Instant,
    last_poll: Instant,
    interval: Duration,
}

impl From<Instant> for RunPollSchedule {
    fn from(now: Instant) -> Self {
        Self { last: now, last_poll: now, interval: POLL_INTERVAL_MIN }
    }
}

impl RunPollSchedule {
    fn record_activity(&mut self, now: Instant) {
        (self.last, self.interval) = (now, POLL_INTERVAL_MIN);
    }

    fn record_poll(&mut self, now: Instant) {
        (self.last, self.last_poll, self.interval) = (now, now, (self.interval * 2).min(POLL_INTERVAL_MAX));
    }

    /// Whether to poll the run's status now. A poll is due when nothing has happened for the current interval. Even
    /// during activity, it is due `POLL_INTERVAL_MAX` after the last poll.
    fn is_due(&self, now: Instant) -> bool {
        now >= self.last + self.interval || now >= self.last_poll + POLL_INTERVAL_MAX
    }
}

/// Acts as the operator: retries a halted run or confirms a prompt. Returns `Ok(Ok(false))` if there is nothing to do.
/// Returns `Ok(Err(_))` if no coordinator responded, and `Err(_)` if the test must fail.
async fn respond_as_operator<W: ClusterEnvironment + ?Sized>(
    world: &mut W,
    run: &str,
    trace: &mut RunExecutionTrace,
    observer: &mut impl RunObserver<W>,
) -> Result<Result<bool>> {
    if trace.view["phase"] == "halted" || trace.view["phase"] == "abort halted" {
        let reason = halt_reason(&trace.view);
        trace.halts.push(reason.clone());
        ensure!(trace.halts.len() < HALTS_MAX, "{run} halted too many times: {:#?}", trace.halts);
        observer.on_halt(world, &reason).await?;
        let command = if observer.should_abort(world) { "abort" } else { "retry" };
        return Ok(world.cluster().json(&[command, run, "--reason", "mended"]).map(|_| true));
    }
    let waiting = trace.view["steps"].as_array().into_iter().flatten().find(|step| step["state"] == "waiting");
    let Some(step) = waiting.and_then(|step| step["id"].as_str()).map(str::to_owned) else { return Ok(Ok(false)) };
    trace.asked.insert(step.clone());
    observer.on_prompt(world, &step).await?;
    let answered = world.cluster().json(&["confirm", run, "--reason", "seen"]).map(|_| true);
    if answered.is_ok() {
        observer.on_confirmed(world, &step).await?;
    }
    Ok(answered)
}

/// Records an event in the trace. Returns `false` if it belongs to another run.
fn record_event(trace: &mut RunExecutionTrace, run: &str, event: &ClusterLogEvent) -> bool {
    let (steps, task) = match event {
        ClusterLogEvent::Ordered { task, .. } => (&mut trace.ordered, task),
        ClusterLogEvent::Begun(task) => (&mut trace.begun, task),
        ClusterLogEvent::Ended(task) => (&mut trace.ended, task),
        ClusterLogEvent::LeaderElected(_) | ClusterLogEvent::Listening(_) | ClusterLogEvent::LeaderAcknowledged(_) => {
            return true;
        }
    };
    if task.run == run {
        steps.insert(task.step.clone());
    }
    task.run == run
}

/// Runs `baton show` in the background.
fn poll_run(cluster: &TestBatonCluster, run: &str) -> JoinHandle<Result<Value>> {
    let mut command = cluster.command(&["show", run, "-o", "json"]);
    let run = run.to_owned();
    tokio::task::spawn_blocking(move || {
        let output = command.output().context("run baton")?;
        ensure!(output.status.success(), "baton show {run}: {}", String::from_utf8_lossy(&output.stderr).trim());
        serde_json::from_slice(&output.stdout).context("the output of baton show")
    })
}

/// Returns the tasks of a run that have an error, given the JSON output of `baton show`.
pub fn failed_tasks(view: &Value) -> Vec<&Value> {
    let steps = view["steps"].as_array().into_iter().flatten();
    let tasks = steps.flat_map(|step| step["tasks"].as_array().into_iter().flatten());
    tasks.filter(|task| !task["fault"].is_null()).collect()
}

/// Returns the reason why a run has halted or failed, with every task's error.
pub fn halt_reason(view: &Value) -> String {
    let faults = failed_tasks(view).into_iter().map(|task| task["fault"].to_string());
    format!("{} {}", view["why"].as_str().unwrap_or_default(), faults.collect::<Vec<_>>().join("; "))
}

/// Returns the number of steps in a run, given the JSON output of `baton show`.
pub fn step_count(view: &Value) -> usize {
    view["steps"].as_array().map_or(0, Vec::len)
}

/// Summarizes a run for an error message: its phase, and every step that is not done, pending or skipped.
pub fn summarize_run(view: &Value) -> String {
    let steps = view["steps"].as_array().into_iter().flatten();
    let open = steps.filter(|step| step["state"] != "done" && step["state"] != "pending" && step["state"] != "skipped");
    let open = open.map(|step| {
        let tasks = step["tasks"].as_array().into_iter().flatten();
        let tasks = tasks.map(|task| {
            format!("{}#{} {} {} {}", task["host"], task["attempt"], task["state"], task["summary"], task["fault"])
        });
        format!("step {} {} [{}]", step["id"], step["state"], tasks.collect::<Vec<_>>().join("; "))
    });
    format!("{} {} {}", view["phase"], view["why"], open.collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_polling_backs_off_while_idle_and_resets_on_events() {
        let started = Instant::now();
        let at = |ms| started + Duration::from_millis(ms);
        let mut schedule = RunPollSchedule::from(started);
        let mut polled = Vec::new();
        for ms in 0..4_000 {
            // Simulate log activity during the third second only.
            if (2_000..3_000).contains(&ms) && ms % 50 == 0 {
                schedule.record_activity(at(ms));
            }
            if schedule.is_due(at(ms)) {
                schedule.record_poll(at(ms));
                polled.push(ms);
            }
        }
        assert_eq!(polled, [100, 300, 700, 1_500, 2_300, 3_050, 3_250, 3_650]);
    }
}
