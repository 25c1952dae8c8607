//! Kills a chosen kind of process at the same point in every step of a run. Then restarts it, as an init system or
//! administrator would.
//!
//! Only processes of this test environment are signalled. Coordinators, agents and servers are found in the
//! environment's process registry, and the CLI is a child of this process.

use std::{
    collections::BTreeSet,
    process::{Child, Stdio},
    time::Instant,
};

use anyhow::{Context as _, Result, bail, ensure};
use baton_lab::cluster::TestBatonCluster;
use baton_test_kit::poll::poll_until;
use serde_json::Value;

use crate::{
    agent_log::AgentLogExcerpt,
    crash_target::{CrashTiming, ProcessToCrash},
    drive::{RunExecutionTrace, RunObserver, halt_reason, summarize_run},
    limits::{DATABASE_DOWNTIME, SHORT_TIMEOUT},
    log::LoggedTaskId,
    log_events::ClusterLogEvent,
    procedure::{DynRunbookFixture, start_fixture_run},
    run_checks::InjectedProcessKills,
};

/// How often a halted run is retried with all servers up, before the operator aborts it.
const RETRIES_BEFORE_ABORT: usize = 2;

/// Kills and restarts one kind of process at a chosen moment of every step.
#[derive(Debug)]
pub struct CrashInjector {
    party: ProcessToCrash,
    moment: CrashTiming,
    run: String,
    /// The index of the current Raft leader: the coordinator that most recently dispatched a task or won an election.
    leader: usize,
    /// The kills injected so far in this run.
    pub kills: InjectedProcessKills,
    /// The steps at which the database server was not running, so it could not be killed. Either an earlier step had
    /// stopped it, or this step is the one that starts it.
    idle: BTreeSet<String>,
    awaited: Vec<ProcessRecoveryEvent>,
    down_database: Option<KilledDatabaseServer>,
    /// All database servers killed so far.
    killed: BTreeSet<String>,
    /// The number of halts since a database server was last killed.
    halts_since_kill: usize,
    /// Whether a database server was killed since the run was last started or repeated.
    has_killed_in_run: bool,
    watcher: Option<Child>,
}

/// A log event showing that a killed process is recovering. In tests that kill during recovery, this event triggers the
/// second kill.
#[derive(Debug, Clone, PartialEq, Eq)]
enum ProcessRecoveryEvent {
    LeaderElected,
    Listening(usize),
    LeaderAcknowledged(String),
}

/// A database server that was killed and has not been restarted yet. It is left down long enough for the run to notice.
#[derive(Debug)]
struct KilledDatabaseServer {
    machine: String,
    since: Instant,
    /// Whether to kill the database server a second time as soon as it restarts.
    again: bool,
}

/// Returns the error codes of the tasks in the reason for a halt.
fn error_codes(reason: &str) -> impl Iterator<Item = &str> {
    reason.split("\"code\":\"").skip(1).filter_map(|rest| rest.split('"').next())
}

/// Whether the reason for a halted run contains at least one error code, and only codes from `tolerated_codes`.
fn is_tolerated_halt(reason: &str, tolerated_codes: &[&str]) -> bool {
    // A rollback cancels the tasks that still run on other hosts.
    let causes = || error_codes(reason).filter(|code| *code != "BTN-0462");
    causes().next().is_some() && causes().all(|code| tolerated_codes.contains(&code))
}

impl CrashInjector {
    /// Creates a crash injector for a run that is just starting. `leader` is the index of the current Raft leader.
    pub fn new(party: ProcessToCrash, moment: CrashTiming, run: &str, leader: usize) -> Self {
        Self {
            party,
            moment,
            run: run.to_owned(),
            leader,
            kills: InjectedProcessKills::default(),
            idle: BTreeSet::new(),
            awaited: Vec::new(),
            down_database: None,
            killed: BTreeSet::new(),
            halts_since_kill: 0,
            has_killed_in_run: false,
            watcher: None,
        }
    }

    /// Records that the database servers on these machines will crash while executing a SQL statement. The injector
    /// restarts them when the run halts.
    pub fn expect_statement_crashes(&mut self, machines: &[String]) {
        self.killed.extend(machines.iter().cloned());
    }

    /// Cleans up after the run by restarting a database server that is still down, and repairing what its crash
    /// has left for the operator.
    ///
    /// The kills may also have disconnected an agent from the coordinators, which makes the agent stop its components.
    /// Such a component is restarted too, but only if it was stopped after the last runbook step that checks it.
    pub async fn finish(&mut self, world: &mut DynRunbookFixture, view: &Value) -> Result<()> {
        if let Some(down) = self.down_database.take() {
            world.start_database(&down.machine).await?;
        }
        if !self.killed.is_empty() {
            world.repair_after_database_crash(view).await.context("repair the group after the run")?;
        }
        let pending = world.pending_statement_crashes()?;
        ensure!(pending.is_empty(), "the run never executed these statements, so no server died in them: {pending:?}");
        if self.party.can_isolate_agents() {
            world.restart_fenced_components(&self.run, view).await?;
        }
        self.stop_watcher()
    }

    /// Kills the target process, unless it was already killed at this step.
    async fn kill_at_step(
        &mut self,
        world: &mut DynRunbookFixture,
        step: &str,
        task: Option<&LoggedTaskId>,
    ) -> Result<()> {
        if self.kills.killed.contains(step) || self.idle.contains(step) {
            return Ok(());
        }
        let again = self.moment == CrashTiming::Again;
        match self.party {
            ProcessToCrash::Leader => {
                restart_coordinators(world, &[self.leader])?;
                self.await_recovery(again.then_some(ProcessRecoveryEvent::LeaderElected));
            }
            ProcessToCrash::Follower => {
                let running = world.cluster().running_coordinators();
                let follower = running.into_iter().find(|number| *number != self.leader);
                let follower = follower.context("there is no second coordinator")?;
                restart_coordinators(world, &[follower])?;
                self.await_recovery(again.then_some(ProcessRecoveryEvent::Listening(follower)));
            }
            ProcessToCrash::Agent => {
                let Some(task) = task else { return Ok(()) };
                restart_agent(world, &task.host)?;
                self.await_recovery(again.then(|| ProcessRecoveryEvent::LeaderAcknowledged(task.host.clone())));
            }
            ProcessToCrash::Database => {
                let Some(machine) = task.map(|task| world.database(task)).transpose()?.flatten() else {
                    return Ok(());
                };
                while self.down_database.is_some() {
                    self.restart_database(world).await?;
                }
                if !world.kill_database(&machine).await? {
                    self.idle.insert(step.to_owned());
                    return Ok(());
                }
                self.killed.insert(machine.clone());
                (self.halts_since_kill, self.has_killed_in_run) = (0, true);
                self.down_database = Some(KilledDatabaseServer { machine, since: Instant::now(), again });
            }
            ProcessToCrash::CommandLine => {
                self.kill_watcher(world)?;
                if again {
                    // For the second kill, kill the new `baton watch` process while it is still looking for the leader.
                    self.kill_watcher(world)?;
                    self.kills.again += 1;
                }
            }
            ProcessToCrash::Everything => {
                restart_everything(world, task)?;
                self.await_recovery(again.then_some(ProcessRecoveryEvent::LeaderElected));
            }
        }
        self.kills.killed.insert(step.to_owned());
        if let Some(task) = task.filter(|_| matches!(self.moment, CrashTiming::During | CrashTiming::Again))
            && AgentLogExcerpt::read(&world.cluster().agent_directory(&task.host).join("log"), 0)?
                .finished_before_restart(task)
        {
            self.kills.late.insert(step.to_owned());
        }
        Ok(())
    }

    /// Schedules a second kill for when the event `recovery` appears in the logs.
    ///
    /// That kill may still be scheduled from the previous step, which means that the process had not recovered yet. In
    /// that case, the kill that just happened is counted as a kill during recovery.
    fn await_recovery(&mut self, recovery: Option<ProcessRecoveryEvent>) {
        let Some(recovery) = recovery else { return };
        match self.awaited.contains(&recovery) {
            true => self.kills.again += 1,
            false => self.awaited.push(recovery),
        }
    }

    /// Kills a recovering process again, if a second kill was scheduled.
    async fn kill_during_recovery(&mut self, world: &mut DynRunbookFixture, event: &ClusterLogEvent) -> Result<()> {
        let recovery = match event {
            ClusterLogEvent::LeaderElected(_) => ProcessRecoveryEvent::LeaderElected,
            ClusterLogEvent::Listening(number) => ProcessRecoveryEvent::Listening(*number),
            ClusterLogEvent::LeaderAcknowledged(host) => ProcessRecoveryEvent::LeaderAcknowledged(host.clone()),
            ClusterLogEvent::Ordered { .. } | ClusterLogEvent::Begun(_) | ClusterLogEvent::Ended(_) => return Ok(()),
        };
        let Some(index) = self.awaited.iter().position(|awaited| *awaited == recovery) else { return Ok(()) };
        self.awaited.swap_remove(index);
        self.kills.again += 1;
        match (self.party, event) {
            (ProcessToCrash::Everything, _) => restart_everything(world, None),
            (_, ClusterLogEvent::LeaderElected(number) | ClusterLogEvent::Listening(number)) => {
                restart_coordinators(world, &[*number])
            }
            (_, ClusterLogEvent::LeaderAcknowledged(host)) => restart_agent(world, host),
            (_, ClusterLogEvent::Ordered { .. } | ClusterLogEvent::Begun(_) | ClusterLogEvent::Ended(_)) => Ok(()),
        }
    }

    /// Restarts the killed database server. If the test also kills during recovery, kills the server again immediately.
    /// It then stays down for another `DATABASE_DOWNTIME`.
    async fn restart_database(&mut self, world: &mut DynRunbookFixture) -> Result<()> {
        let Some(down) = self.down_database.take() else { return Ok(()) };
        world.start_database(&down.machine).await?;
        // A step may have stopped the server already. The kill is then not counted, so too many of these fail the cell.
        if down.again && world.kill_database(&down.machine).await? {
            self.kills.again += 1;
            self.down_database = Some(KilledDatabaseServer { since: Instant::now(), again: false, ..down });
        }
        Ok(())
    }

    /// Kills the `baton watch` process that follows the run, and starts another one.
    fn kill_watcher(&mut self, world: &mut DynRunbookFixture) -> Result<()> {
        // `baton watch` exits at a confirmation prompt. If it has exited, start a new one so that there is a process to
        // kill.
        if let Some(watcher) = &mut self.watcher
            && watcher.try_wait().context("check the status of baton watch")?.is_some()
        {
            self.watcher = None;
        }
        if self.watcher.is_none() {
            self.watcher = Some(watch(world, &self.run)?);
        }
        self.stop_watcher()?;
        self.watcher = Some(watch(world, &self.run)?);
        Ok(())
    }

    fn stop_watcher(&mut self) -> Result<()> {
        if let Some(mut watcher) = self.watcher.take() {
            watcher.kill().context("kill baton watch")?;
            watcher.wait().context("wait for baton watch")?;
        }
        Ok(())
    }
}

impl Drop for CrashInjector {
    fn drop(&mut self) {
        if let Err(error) = self.stop_watcher() {
            eprintln!("could not stop the baton process that watches {}: {error:#}", self.run);
        }
    }
}

impl RunObserver<DynRunbookFixture> for CrashInjector {
    async fn on_event(&mut self, world: &mut DynRunbookFixture, event: &ClusterLogEvent) -> Result<()> {
        match event {
            ClusterLogEvent::Ordered { coordinator, .. } => self.leader = *coordinator,
            ClusterLogEvent::LeaderElected(number) => self.leader = *number,
            ClusterLogEvent::Begun(_)
            | ClusterLogEvent::Ended(_)
            | ClusterLogEvent::Listening(_)
            | ClusterLogEvent::LeaderAcknowledged(_) => {}
        }
        self.kill_during_recovery(world, event).await?;
        let task = match (self.moment, event) {
            (CrashTiming::Before, ClusterLogEvent::Ordered { task, .. })
            | (CrashTiming::During | CrashTiming::Again, ClusterLogEvent::Begun(task))
            | (CrashTiming::After, ClusterLogEvent::Ended(task)) => task,
            _ => return Ok(()),
        };
        self.kill_at_step(world, &task.step, Some(task)).await
    }

    async fn on_prompt(&mut self, world: &mut DynRunbookFixture, step: &str) -> Result<()> {
        if self.moment == CrashTiming::Before && self.party.is_involved_in_prompts() {
            self.kill_at_step(world, step, None).await?;
        }
        Ok(())
    }

    async fn on_confirmed(&mut self, world: &mut DynRunbookFixture, step: &str) -> Result<()> {
        if self.moment == CrashTiming::After && self.party.is_involved_in_prompts() {
            self.kill_at_step(world, step, None).await?;
        }
        Ok(())
    }

    async fn on_halt(&mut self, world: &mut DynRunbookFixture, reason: &str) -> Result<()> {
        // A halt is acceptable only if a killed database server caused it. All its error codes must indicate a server
        // that is down or recovering.
        let names: Vec<String> = self.killed.iter().flat_map(|machine| world.database_names(machine)).collect();
        let tolerated = world.tolerated_error_codes();
        let is_explained = if world.needs_operator_after_database_crash() {
            // The run may halt on the killed server's peer, or without a failed task if a step has found the server down.
            self.has_killed_in_run && error_codes(reason).all(|code| tolerated.contains(&code))
        } else {
            names.iter().any(|name| reason.contains(name)) && is_tolerated_halt(reason, tolerated)
        };
        if !is_explained {
            bail!("the run halted for a reason not explained by the killed database servers ({names:?}): {reason}");
        }
        while self.down_database.is_some() {
            self.restart_database(world).await?;
        }
        if self.moment == CrashTiming::Statement {
            self.kills.killed.insert(format!("crash {}", self.kills.killed.len() + 1));
            for machine in &self.killed {
                world.start_database(machine).await?;
            }
        }
        self.halts_since_kill += 1;
        world.wait_for_database_recovery().await
    }

    fn should_abort(&self, world: &DynRunbookFixture) -> bool {
        world.needs_operator_after_database_crash() && self.halts_since_kill > RETRIES_BEFORE_ABORT
    }

    /// Repeats a run that a killed database server has ended. Each step kills only once, so each repetition gets further.
    async fn on_failure(&mut self, world: &mut DynRunbookFixture, run: &str, view: &Value) -> Result<String> {
        ensure!(
            self.has_killed_in_run && world.needs_operator_after_database_crash(),
            "{run}: {}",
            summarize_run(view)
        );
        self.on_halt(world, &halt_reason(view)).await?;
        (self.halts_since_kill, self.has_killed_in_run) = (0, false);
        world.prepare_repeated_run().await.with_context(|| format!("prepare to repeat {run}"))?;
        // Baton refuses the run until its samples show that the servers have recovered.
        self.run = poll_until(SHORT_TIMEOUT, "a repeated run", || start_fixture_run(world))?;
        Ok(self.run.clone())
    }

    async fn on_tick(&mut self, world: &mut DynRunbookFixture, trace: &RunExecutionTrace) -> Result<()> {
        if self.down_database.as_ref().is_some_and(|down| down.since.elapsed() > DATABASE_DOWNTIME) {
            self.restart_database(world).await?;
        }
        world.run_background_work(trace).await
    }
}

/// Fails if any of these processes has already exited, because restarting it would hide that crash.
fn ensure_running(cluster: &mut TestBatonCluster, coordinators: &[usize], agents: &[String]) -> Result<()> {
    for number in coordinators {
        let exit_status = cluster.coordinator_exit_status(*number);
        ensure!(exit_status.is_none(), "coordinator c{} exited unexpectedly: {exit_status:?}", number + 1);
    }
    for host in agents {
        let exit_status = cluster.agent_exit_status(host);
        ensure!(exit_status.is_none(), "the agent on {host} exited unexpectedly: {exit_status:?}");
    }
    Ok(())
}

fn restart_coordinators(world: &mut DynRunbookFixture, numbers: &[usize]) -> Result<()> {
    let (cluster, registry) = world.process_handles();
    ensure_running(cluster, numbers, &[])?;
    numbers.iter().for_each(|number| cluster.kill_coordinator(*number));
    numbers.iter().try_for_each(|number| cluster.start_coordinator(registry, *number))
}

fn restart_agent(world: &mut DynRunbookFixture, host: &str) -> Result<()> {
    let (cluster, registry) = world.process_handles();
    ensure_running(cluster, &[], &[host.to_owned()])?;
    cluster.kill_agent(host);
    cluster.start_agent(registry, host)
}

/// Kills and restarts all running coordinators and agents. Those on powered-off hosts stay down. The agent that runs
/// `task` is killed first, so that the kill comes before the task finishes.
fn restart_everything(world: &mut DynRunbookFixture, task: Option<&LoggedTaskId>) -> Result<()> {
    let (cluster, registry) = world.process_handles();
    let (coordinators, mut agents) = (cluster.running_coordinators(), cluster.running_agents());
    ensure_running(cluster, &coordinators, &agents)?;
    agents.sort_by_key(|host| task.is_none_or(|task| task.host != *host));
    agents.iter().for_each(|host| cluster.kill_agent(host));
    coordinators.iter().for_each(|number| cluster.kill_coordinator(*number));
    agents.iter().try_for_each(|host| cluster.start_agent(registry, host))?;
    coordinators.iter().try_for_each(|number| cluster.start_coordinator(registry, *number))
}

fn watch(world: &mut DynRunbookFixture, run: &str) -> Result<Child> {
    let mut command = world.cluster().command(&["watch", run]);
    command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().context("start baton watch")
}

/// Waits until the coordinators have elected a leader, and returns its index.
pub fn wait_for_leader(world: &DynRunbookFixture) -> Result<usize> {
    world.cluster().wait_for_leader(SHORT_TIMEOUT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn halted_run_is_tolerated_only_for_database_outage_errors() {
        let fault = |code: &str| format!(r#"{{"code":"{code}","message":"NODE2: x","remedy":""}}"#);
        let excused = |reason: &str| is_tolerated_halt(reason, &["BTN-0601", "BTN-0608"]);
        assert!(excused(&format!("step 3 failed on node2: BTN-0601 x {}", fault("BTN-0601"))));
        assert!(excused(&format!("step 3 failed {}; {}", fault("BTN-0608"), fault("BTN-0601"))));
        assert!(!excused(&format!("step 3 failed {}; {}", fault("BTN-0601"), fault("BTN-0673"))));
        assert!(!excused("step 3 is unknown on node2"));
    }

    #[test]
    fn killing_process_again_before_it_recovers_counts_as_second_kill() {
        let mut injector = CrashInjector::new(ProcessToCrash::Follower, CrashTiming::Again, "pom-1", 1);
        injector.await_recovery(Some(ProcessRecoveryEvent::Listening(2)));
        assert_eq!((injector.kills.again, injector.awaited.len()), (0, 1));
        injector.await_recovery(Some(ProcessRecoveryEvent::Listening(2)));
        assert_eq!((injector.kills.again, injector.awaited.len()), (1, 1));
    }
}
