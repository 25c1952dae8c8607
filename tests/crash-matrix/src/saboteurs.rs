//! Combines the crash injectors of one run, one for each crash moment. A run has several only if no other process
//! depends on the process that is killed.

use anyhow::Result;
use serde_json::Value;

use crate::{
    drive::{RunExecutionTrace, RunObserver},
    news::ClusterLogEvent,
    procedure::DynRunbookFixture,
    saboteur::CrashInjector,
    series::CrashTestRun,
};

/// The crash injectors of a run, in the order of its moments.
#[derive(Debug)]
pub struct CrashInjectorSet(pub Vec<CrashInjector>);

impl CrashInjectorSet {
    /// Creates the injectors for a run that starts now under this leader.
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

    async fn on_tick(&mut self, world: &mut DynRunbookFixture, trace: &RunExecutionTrace) -> Result<()> {
        for injector in &mut self.0 {
            injector.on_tick(world, trace).await?;
        }
        Ok(())
    }
}
