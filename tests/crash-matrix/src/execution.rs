//! Runs one runbook in one test environment, and kills the target process at every step. Produces a result for each
//! test case that the run covers.
//!
//! A run that fails a check is never repeated. A run is repeated only if its kills missed the intended moments, because
//! it then tested less than it should have.

use std::{
    collections::BTreeMap,
    path::Path,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use baton_lab::story::command;
use baton_test_kit::poll::poll_until;

use crate::{
    cell::{CrashFreeBaselineRun, CrashTestPhaseDurations, CrashTestVerdict},
    crash_target::{CrashTiming, ProcessToCrash},
    drive::{RunExecutionTrace, RunObserver, drive, step_count},
    end_state::ObservedEndState,
    environment::CrashTestEnvironment,
    injector::wait_for_leader,
    injector_set::CrashInjectorSet,
    limits::{FAST_ELECTION_CONFIG, RUN_TIMEOUT, SHORT_TIMEOUT, STABILIZE_TIMEOUT, STALL_TIMEOUT},
    log_events::ClusterLogReader,
    procedure::{CrashTestBinaries, DynRunbookFixture, ShippedRunbook, start_fixture_run},
    run_checks::{baseline_deviations, mistimed_kills},
    series::CrashTestRun,
};

/// The maximum number of attempts for a crash test case whose kills keep missing the intended moment.
pub const MAX_ATTEMPTS: usize = 3;

/// The result of a run, plus its test environment if that ended in the expected state and can be reused.
pub struct CompletedRunWithEnvironment<T> {
    pub outcome: T,
    pub world: Option<CrashTestEnvironment>,
}

/// Runs the runbook without faults, in the given environment or a new one.
pub async fn run_baseline(
    runbook: &ShippedRunbook,
    world: Option<CrashTestEnvironment>,
    programs: &CrashTestBinaries,
) -> Result<CompletedRunWithEnvironment<CrashFreeBaselineRun>> {
    let begun = Instant::now();
    let mut world = reuse_or_build(runbook, world, programs).await?;
    let stage = world.fixture();
    let mut log_reader = ClusterLogReader::of(stage.cluster())?;
    let run = start_fixture_run(stage)?;
    let trace = drive(stage, &mut log_reader, &run, RUN_TIMEOUT, &mut CrashFreeRunObserver).await?;
    let expected = stage.expected();
    let mut before = ObservedEndState::default();
    let end_state = wait_until_stable(stage, |state| {
        let mismatches = expected.iter().filter(|(fact, wanted)| state.get(fact) != Some(wanted.as_str()));
        let mismatches =
            mismatches.map(|(fact, wanted)| format!("{fact}: got {:?}, expected {wanted:?}", state.get(fact)));
        // Besides the expected values, require two consecutive polls to return the same state. This state becomes the
        // reference for every crash test of this runbook, so it must be final.
        let moves = state.differences(&std::mem::replace(&mut before, state.clone()), &[]);
        mismatches.chain(moves.into_iter().map(|change| format!("the state is still changing: {change}"))).collect()
    })
    .await?;
    ensure!(
        end_state.mismatches.is_empty(),
        "the baseline run ended in an unexpected state: {}",
        end_state.mismatches.join("; ")
    );
    let steps = step_count(&trace.view);
    let RunExecutionTrace { ordered, begun: began, asked, .. } = trace;
    ensure!(!ordered.is_empty(), "no step was dispatched");
    let seconds = begun.elapsed().as_secs_f64();
    let outcome = CrashFreeBaselineRun { end_state: end_state.observed, ordered, begun: began, asked, steps, seconds };
    Ok(CompletedRunWithEnvironment { outcome, world: Some(world) })
}

/// A run observer that injects no faults. It only drives simulated background activity, such as scheduled jobs.
struct CrashFreeRunObserver;

impl RunObserver<DynRunbookFixture> for CrashFreeRunObserver {
    async fn on_tick(&mut self, world: &mut DynRunbookFixture, trace: &RunExecutionTrace) -> Result<()> {
        world.run_background_work(trace).await
    }
}

/// Executes one run with injected crashes. If `world` holds a test environment, the first attempt reuses it.
///
/// The callback `wanted` returns the result of the run without faults, and blocks until it is available. The logs of
/// attempts that did not pass are saved in the directory `logs`.
pub async fn execute(
    test_run: &CrashTestRun,
    mut world: Option<CrashTestEnvironment>,
    programs: &CrashTestBinaries,
    wanted: impl Fn() -> Result<CrashFreeBaselineRun>,
    logs: Option<&Path>,
    max_attempts: usize,
) -> CompletedRunWithEnvironment<Vec<CrashTestVerdict>> {
    let mut left = None;
    let outcome = retry_mistimed_kills(&test_run.moments, max_attempts, async |number, moments| {
        let test_run = CrashTestRun { moments, ..*test_run };
        let logs = logs.map(|logs| logs.join(format!("{}-try{number}", test_run.id().replace(['/', ' '], "-"))));
        let tried = attempt(&test_run, world.take(), programs, &wanted, logs.as_deref()).await;
        left = tried.world;
        tried.outcome
    })
    .await;
    CompletedRunWithEnvironment { outcome, world: left }
}

/// Repeats the run until the kills happen at the intended moments, at most `max_attempts` times. Only test cases with
/// mistimed kills are retried. A failed run is never retried.
async fn retry_mistimed_kills(
    moments: &[CrashTiming],
    max_attempts: usize,
    mut attempt: impl AsyncFnMut(usize, Vec<CrashTiming>) -> Vec<CrashTestVerdict>,
) -> Vec<CrashTestVerdict> {
    let mut verdicts: BTreeMap<CrashTiming, CrashTestVerdict> = BTreeMap::new();
    let mut open = moments.to_vec();
    for number in 1..=max_attempts {
        let tried = attempt(number, open.clone()).await;
        for (moment, verdict) in open.iter().zip(tried) {
            let known = verdicts.remove(moment).unwrap_or_default();
            let mut before = known.before;
            before.extend(known.missed.iter().map(|missed| format!("try {}: {missed}", number - 1)));
            let mut spent = verdict.spent;
            spent.add(&known.spent);
            verdicts
                .insert(*moment, CrashTestVerdict { tries: number, before, seconds: spent.sum(), spent, ..verdict });
        }
        open.retain(|moment| verdicts[moment].should_retry());
        if open.is_empty() {
            break;
        }
    }
    moments.iter().filter_map(|moment| verdicts.remove(moment)).collect()
}

async fn attempt(
    test_run: &CrashTestRun,
    world: Option<CrashTestEnvironment>,
    programs: &CrashTestBinaries,
    wanted: &impl Fn() -> Result<CrashFreeBaselineRun>,
    logs: Option<&Path>,
) -> CompletedRunWithEnvironment<Vec<CrashTestVerdict>> {
    let begun = Instant::now();
    let mut verdicts = vec![CrashTestVerdict::default(); test_run.moments.len()];
    let mut world = match reuse_or_build(&test_run.runbook, world, programs).await {
        Ok(world) => world,
        Err(error) => {
            fail_all(&mut verdicts, &[format!("{error:#}")]);
            let spent =
                CrashTestPhaseDurations { world: begun.elapsed().as_secs_f64(), ..CrashTestPhaseDurations::default() };
            verdicts.iter_mut().for_each(|verdict| verdict.spent = spent.share(test_run.moments.len()));
            return CompletedRunWithEnvironment { outcome: verdicts, world: None };
        }
    };
    let mut spent = CrashTestPhaseDurations { world: world.seconds(), ..CrashTestPhaseDurations::default() };
    let ended = run_with_crashes(test_run, world.fixture(), wanted, &mut verdicts, &mut spent).await;
    let matches_baseline = ended.unwrap_or_else(|error| {
        fail_all(&mut verdicts, &[format!("{error:#}")]);
        false
    });
    if let Some(logs) = logs.filter(|_| !verdicts.iter().all(CrashTestVerdict::is_green))
        && let Err(error) = save_logs(world.fixture(), logs)
    {
        fail_all(&mut verdicts, &[format!("{error:#}")]);
    }
    for verdict in &mut verdicts {
        (verdict.behind, verdict.spent) = (world.previous_runbooks().to_vec(), spent.share(test_run.moments.len()));
    }
    CompletedRunWithEnvironment { outcome: verdicts, world: matches_baseline.then_some(world) }
}

/// Adds the failures of a run to the verdict of every test case that the run covers.
fn fail_all(verdicts: &mut [CrashTestVerdict], mismatches: &[String]) {
    verdicts.iter_mut().for_each(|verdict| verdict.red.extend_from_slice(mismatches));
}

/// Returns the given test environment, or builds a new one.
async fn reuse_or_build(
    runbook: &ShippedRunbook,
    world: Option<CrashTestEnvironment>,
    programs: &CrashTestBinaries,
) -> Result<CrashTestEnvironment> {
    match world {
        Some(world) => Ok(world),
        None => CrashTestEnvironment::build(runbook, programs).await,
    }
}

/// Executes the runbook with injected crashes. Returns whether the test environment can be reused. That requires
/// exactly the same final state as after a run without faults, with no tolerances applied.
async fn run_with_crashes(
    test_run: &CrashTestRun,
    world: &mut DynRunbookFixture,
    wanted: &impl Fn() -> Result<CrashFreeBaselineRun>,
    verdicts: &mut [CrashTestVerdict],
    spent: &mut CrashTestPhaseDurations,
) -> Result<bool> {
    // Speed up leader elections, unless the group uses a lease and the kills can disconnect agents from the
    // coordinators. In that case, a delayed election could let the lease expire, and the agent would stop a component.
    if !(world.has_lease() && test_run.party.can_isolate_agents()) {
        world.process_handles().0.set_timing_config(FAST_ELECTION_CONFIG)?;
    }
    let begun = Instant::now();
    let mut log_reader = ClusterLogReader::of(world.cluster())?;
    let leader_index = wait_for_leader(world)?;
    let runs = run_count(world)?;
    let in_statement = test_run.moments.contains(&CrashTiming::Statement);
    let dying_servers = if in_statement { world.inject_statement_crashes()? } else { Vec::new() };
    let run = match test_run.party {
        ProcessToCrash::CommandLine => start_run_with_cli_crashes(world)?,
        _ => start_fixture_run(world)?,
    };
    let mut injectors = CrashInjectorSet::of(test_run, &run, leader_index);
    injectors.0.iter_mut().for_each(|injector| injector.expect_statement_crashes(&dying_servers));
    let driven = drive(world, &mut log_reader, &run, RUN_TIMEOUT, &mut injectors).await;
    spent.run = begun.elapsed().as_secs_f64();
    for (verdict, injector) in verdicts.iter_mut().zip(&injectors.0) {
        let kills = &injector.kills;
        (verdict.struck, verdict.late, verdict.again) = (kills.killed.len(), kills.late.len(), kills.again);
    }
    let trace = driven.with_context(|| {
        let killed_steps: Vec<_> = injectors.0.iter().map(|injector| &injector.kills.killed).collect();
        format!("killed at steps {killed_steps:?}")
    })?;
    for ((verdict, injector), moment) in verdicts.iter_mut().zip(&injectors.0).zip(&test_run.moments) {
        verdict.halts.clone_from(&trace.halts);
        verdict.steps = trace.ordered.len() + trace.asked.len();
        verdict.missed = mistimed_kills(test_run.party, *moment, &injector.kills, &trace);
    }
    injectors.finish(world, &trace.view).await?;
    if let Err(error) = wait_for_recovery(world) {
        fail_all(verdicts, &[format!("the killed processes did not recover: {error:#}")]);
    }

    let waits = Instant::now();
    let wanted = wanted()?;
    let waited = waits.elapsed().as_secs_f64();
    // Undo steps, conditional steps and the operator's other runs have no counterpart in the baseline.
    if test_run.party != ProcessToCrash::Database || !world.needs_operator_after_database_crash() {
        fail_all(verdicts, &baseline_deviations(test_run.party, &trace, &wanted));
        let more = poll_until(SHORT_TIMEOUT, "list of runs", || self::run_count(world))? - runs;
        if more != 1 {
            fail_all(verdicts, &[format!("expected one run, but {more} were started")]);
        }
    }
    let tolerances = world.tolerances(test_run.party);
    let end = wait_until_stable(world, |state| state.differences(&wanted.end_state, tolerances)).await?;
    // Compute how long the environment took to stabilize. Do not count the time spent waiting for the result of the run
    // without faults.
    spent.rest = begun.elapsed().as_secs_f64() - spent.run - waited;
    fail_all(verdicts, &end.mismatches);
    verdicts.iter_mut().for_each(|verdict| verdict.facts = end.observed.fact_count());
    let is_red = verdicts.iter().any(|verdict| !verdict.red.is_empty());
    Ok(!is_red && end.observed.differences(&wanted.end_state, &[]).is_empty())
}

/// Waits until every restarted coordinator responds, and every agent is connected to all of them.
fn wait_for_recovery(world: &DynRunbookFixture) -> Result<()> {
    let agents = world.cluster().running_agents();
    world.cluster().wait_for_agents(&agents.iter().map(String::as_str).collect::<Vec<_>>(), SHORT_TIMEOUT)
}

/// The state observed after the test environment has stabilized, and how it still differs from the expected state.
struct StabilizedEndState {
    observed: ObservedEndState,
    mismatches: Vec<String>,
}

/// Polls the test environment until it reaches the expected state. Gives up if the differences from that state stay the
/// same for `STALL_TIMEOUT`, or once `STABILIZE_TIMEOUT` has passed.
async fn wait_until_stable(
    world: &mut DynRunbookFixture,
    mut mismatches: impl FnMut(&ObservedEndState) -> Vec<String>,
) -> Result<StabilizedEndState> {
    let begun = Instant::now();
    let (mut last, mut changed) = (None, begun);
    loop {
        let observed = world.end_state().await.context("observe the end state")?;
        let found = mismatches(&observed);
        if last.as_ref() != Some(&found) {
            changed = Instant::now();
        }
        if found.is_empty() || changed.elapsed() > STALL_TIMEOUT || begun.elapsed() > STABILIZE_TIMEOUT {
            return Ok(StabilizedEndState { observed, mismatches: found });
        }
        last = Some(found);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Returns the number of runs that the group has had.
fn run_count(world: &DynRunbookFixture) -> Result<usize> {
    let runs = world.cluster().json(&["runs", world.group()])?;
    Ok(runs.as_array().context("a list of runs")?.len())
}

/// Starts the run in a test that kills the CLI. Launches the CLI repeatedly, and lets it live a little longer each time
/// before killing it. Stops when one attempt has managed to start the run.
fn start_run_with_cli_crashes(world: &DynRunbookFixture) -> Result<String> {
    let cluster = world.cluster();
    let newest = || poll_until(SHORT_TIMEOUT, "list of runs", || command::newest_run(cluster, world.group()));
    let before = newest()?;
    let args = world.start_args();
    let (begun, mut lifetime) = (Instant::now(), Duration::from_millis(5));
    while begun.elapsed() < RUN_TIMEOUT {
        let mut baton = cluster.command(&args.iter().map(String::as_str).collect::<Vec<_>>());
        baton.args(["--yes", "--reason", "a test"]).stdout(Stdio::null()).stderr(Stdio::piped());
        let failed = spawn_and_kill(baton, lifetime)?;
        lifetime = lifetime.mul_f64(1.15);
        match newest()? {
            Some(run) if Some(&run) != before.as_ref() => return Ok(run),
            _ => {}
        }
        // Give up if the CLI failed by itself before it was killed. Letting it live longer would not start a run
        // either.
        if let Some(stderr) = failed {
            bail!("baton {}: {stderr}", args.join(" "));
        }
    }
    bail!("baton {} started no run, however late it was killed", args.join(" "))
}

/// Starts the command and kills it after the delay `after`. Returns the command's stderr if it had already failed by
/// itself.
///
/// The sleep is deliberate: it sets the moment of the crash.
fn spawn_and_kill(mut command: Command, after: Duration) -> Result<Option<String>> {
    let mut child = command.spawn().context("start baton")?;
    std::thread::sleep(after);
    let ended = child.try_wait().context("check the status of baton")?;
    child.kill().context("kill baton")?;
    let output = child.wait_with_output().context("wait for baton")?;
    let has_failed = ended.is_some_and(|status| !status.success());
    Ok(has_failed.then(|| String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}

/// Saves all logs for investigating a failed crash test case.
fn save_logs(world: &DynRunbookFixture, directory: &Path) -> Result<()> {
    std::fs::create_dir_all(directory).with_context(|| format!("create {}", directory.display()))?;
    let cluster = world.cluster();
    let coordinators = (0..cluster.coordinator_count())
        .map(|number| (format!("c{}.log", number + 1), cluster.coordinator_log(number).to_owned()));
    let agents =
        cluster.agents().into_iter().map(|host| (format!("{host}.log"), cluster.agent_directory(&host).join("log")));
    for (name, log) in coordinators.chain(agents) {
        std::fs::copy(&log, directory.join(name)).with_context(|| format!("copy {}", log.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mistimed_verdict() -> CrashTestVerdict {
        CrashTestVerdict { missed: vec!["nobody was killed at any step".to_owned()], ..CrashTestVerdict::default() }
    }

    #[tokio::test]
    async fn crash_test_is_retried_only_if_kill_missed_intended_moment() {
        let green = CrashTestVerdict { struck: 3, ..CrashTestVerdict::default() };
        let missed = mistimed_verdict();
        let mismatches = CrashTestVerdict { red: vec!["epoch: \"3\", undisturbed \"2\"".to_owned()], ..missed.clone() };
        let cases = [
            (vec![&green], 1, true),
            (vec![&missed, &green], 2, true),
            (vec![&missed, &missed, &green], 3, true),
            (vec![&missed, &missed, &missed, &green], 3, false),
            (vec![&mismatches, &green], 1, false),
            (vec![&missed, &mismatches, &green], 2, false),
        ];
        for (ends, tries, fine) in cases {
            let attempt = async |number: usize, _: Vec<CrashTiming>| vec![ends[number - 1].clone()];
            let verdict = retry_mistimed_kills(&[CrashTiming::During], MAX_ATTEMPTS, attempt).await.remove(0);
            assert_eq!((verdict.tries, verdict.is_green()), (tries, fine), "{ends:?}");
            let before: Vec<_> = (1..tries).map(|number| format!("try {number}: {}", missed.missed[0])).collect();
            assert_eq!(verdict.before, before);
            assert_eq!((&verdict.red, &verdict.missed), (&ends[tries - 1].red, &ends[tries - 1].missed));
        }
    }

    #[tokio::test]
    async fn mistimed_kill_fails_if_one_attempt_is_allowed() {
        let ends = [mistimed_verdict(), CrashTestVerdict::default()];
        let attempt = async |number: usize, _: Vec<CrashTiming>| vec![ends[number - 1].clone()];
        assert!(!retry_mistimed_kills(&[CrashTiming::During], 1, attempt).await[0].is_green());
    }

    #[tokio::test]
    async fn only_mistimed_kills_are_retried_when_tests_share_a_run() {
        let mut tried = Vec::new();
        let verdicts = retry_mistimed_kills(&CrashTiming::ALL, MAX_ATTEMPTS, async |number, moments| {
            tried.push(moments.clone());
            // Simulate a mistimed kill, so that the test case for the `During` moment needs two attempts.
            let of = |moment: &CrashTiming| {
                if *moment == CrashTiming::During && number == 1 {
                    mistimed_verdict()
                } else {
                    CrashTestVerdict::default()
                }
            };
            moments.iter().map(of).collect()
        })
        .await;
        assert_eq!(tried, [CrashTiming::ALL.to_vec(), vec![CrashTiming::During]]);
        assert_eq!(verdicts.iter().map(|verdict| verdict.tries).collect::<Vec<_>>(), [1, 2, 1, 1]);
        assert!(verdicts.iter().all(CrashTestVerdict::is_green));
    }
}
