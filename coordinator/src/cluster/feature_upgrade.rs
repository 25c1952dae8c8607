//! Raises the cluster's feature level once every coordinator supports a higher one. The feature level is the
//! cluster-wide compatibility version (see [`baton_engine::level`]).
//!
//! Each new leader resumes polling the coordinators, so the upgrade still happens if a leader fails before committing
//! it.

use std::time::Duration;

use baton_engine::level::FeatureLevel;
use baton_log::RaftLog;

use crate::{
    leader_task::{LeaderTask, LeaderTaskActivation},
    peers::feature_levels::MemberFeatureLevels,
    proposer::RaftProposer,
    state::replica::StateReplica,
};

/// Initial poll interval. It is short because the other coordinators may also have just started.
const INITIAL_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Poll interval while the cluster runs mixed versions.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The leader task that raises the feature level.
pub struct FeatureLevelUpgradeTask {
    pub log: RaftLog<StateReplica>,
    pub proposer: RaftProposer,
}

/// State of the feature level polling in one leader term.
#[derive(Default)]
pub struct FeatureLevelPollState {
    delay: Duration,
    logged: MemberFeatureLevels,
}

impl LeaderTask for FeatureLevelUpgradeTask {
    const NAME: &'static str = "feature level";
    const INTERVAL: Duration = MAX_POLL_INTERVAL;
    const WAKES_ON_ELECTION: bool = true;
    type TermState = FeatureLevelPollState;

    async fn tick(&mut self, _: LeaderTaskActivation, polling: &mut FeatureLevelPollState) -> Duration {
        if self.log.with(|replica| replica.state.level) < FeatureLevel::SUPPORTED {
            match self.proposer.raise_level().await {
                Ok(levels) if levels != polling.logged => {
                    tracing::info!(%levels, "feature levels supported by the coordinators");
                    polling.logged = levels;
                }
                Ok(_) => {}
                Err(error) => tracing::debug!(%error, "failed to raise the feature level"),
            }
        }
        polling.delay = (polling.delay * 2).clamp(INITIAL_POLL_INTERVAL, MAX_POLL_INTERVAL);
        polling.delay
    }
}
