//! Runs several crash injectors in one run. Each kills its process at a different point in a step. Several injectors
//! are used only for a process that the run can continue without, such as the CLI.

use anyhow::{Context as _, Result};
use serde_json::Value;

use crate::{
    drive::{RunExecutionTrace, RunObserver},
    injector::CrashInjector,
    log_events::ClusterLogEvent,
    procedure::DynRunbookFixture,
    series::CrashTestRun,
};

/// The crash injectors of one test run, one for each crash moment that the run tests.
#[derive(Debug)]
pub struct CrashInjectorSet(pub Vec<CrashInjector>);

impl CrashInjectorSet {
    /// Creates the crash injectors for a run that is just starting. `leader` is the index of the current Raft leader.
    pub fn of(test_run: &CrashTestRun, run: &str, leader: usize) -> Self {
        Self(test_run.moments.iter().map(|moment| CrashInjector::new(test_run.party, *moment, run, leader)).collect())
    }

    /// Calls [`CrashInjector::finish`] on each injector.
    pub async fn finish(&mut self, world: &mut DynRunbookFixture, view: &Value) -> Result<()> {
        for injector in &mut self.0 {
            injector.finish(world, view).await?;
        }
        Ok(())
    }
}

impl RunObserver<DynRunbookFixture> for CrashInjectorSet {
    async fn on_event(&mut self, world: &mut DynRunbookFixture, event: &ClusterLogEvent) -> Result<()> {
        for injector in &mut self.0 {
            injector.on_event(world, event).await?;
        }
        Ok(())
    }

    async fn on_prompt(&mut self, world: &mut DynRunbookFixture, step: &str) -> Result<()> {
        for injector in &mut self.0 {
            injector.on_prompt(world, step).await?;
        }
        Ok(())
    }

    async fn on_confirmed(&mut self, world: &mut DynRunbookFixture, step: &str) -> Result<()> {
        for injector in &mut self.0 {
            injector.on_confirmed(world, step).await?;
        }
        Ok(())
    }

    async fn on_halt(&mut self, world: &mut DynRunbookFixture, reason: &str) -> Result<()> {
        for injector in &mut self.0 {
            injector.on_halt(world, reason).await?;
        }
        Ok(())
    }

    fn should_abort(&self, world: &DynRunbookFixture) -> bool {
        self.0.iter().any(|injector| injector.should_abort(world))
    }

    /// Asks the first injector. Only a database crash may end a run, and such a run has one injector.
    async fn on_failure(&mut self, world: &mut DynRunbookFixture, run: &str, view: &Value) -> Result<String> {
        self.0.first_mut().context("a run has an injector")?.on_failure(world, run, view).await
    }

    async fn on_tick(&mut self, world: &mut DynRunbookFixture, trace: &RunExecutionTrace) -> Result<()> {
        for injector in &mut self.0 {
            injector.on_tick(world, trace).await?;
        }
        Ok(())
    }
}
