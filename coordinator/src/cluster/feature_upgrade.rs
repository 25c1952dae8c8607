//! Raises the cluster's feature level once every coordinator supports a higher one. The feature level is the
//! cluster-wide compatibility version (see [`baton_engine::level`]).
//!
//! Each new leader resumes polling the coordinators, so the upgrade still happens if a leader fails before committing
//! it.
//!
//! Below [`FeatureLevel::OLDEST_LIVE`], no leader task that acts on groups runs.

use std::time::Duration;

use baton_engine::level::FeatureLevel;
use baton_log::{LeadershipState, RaftLog};
use baton_status::view::FeatureLevelUpgradeBlocker;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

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
                Ok(levels) => {
                    if levels != polling.logged {
                        tracing::info!(%levels, "feature levels supported by the coordinators");
                    }
                    if !is_live(&self.log) {
                        self.yield_to_older_voter(&levels).await;
                    }
                    polling.logged = levels;
                }
                Err(error) => tracing::debug!(%error, "failed to raise the feature level"),
            }
        }
        polling.delay = (polling.delay * 2).clamp(INITIAL_POLL_INTERVAL, MAX_POLL_INTERVAL);
        polling.delay
    }
}

impl FeatureLevelUpgradeTask {
    /// An older coordinator can still renew leases and fail over at its level, and this one cannot.
    async fn yield_to_older_voter(&self, levels: &MemberFeatureLevels) {
        let is_older = |name| levels.behind(name, FeatureLevel::OLDEST_LIVE) == Some(FeatureLevelUpgradeBlocker::Older);
        let members = self.log.status().members;
        for (id, member) in members.iter().filter(|(_, member)| member.voter && is_older(&member.node.name)) {
            let name = &member.node.name;
            match self.log.transfer_leadership(Some(*id)).await {
                Ok(_) => return tracing::warn!("{name} leads until a majority of the coordinators is upgraded"),
                Err(error) => tracing::warn!(%error, "cannot transfer leadership to {name}"),
            }
        }
    }
}

fn is_live(log: &RaftLog<StateReplica>) -> bool {
    log.with(|replica| replica.state.level) >= FeatureLevel::OLDEST_LIVE
}

/// Publishes the log's leadership for the other leader tasks. A leader is not ready below [`FeatureLevel::OLDEST_LIVE`].
pub async fn publish_live_leadership(
    log: RaftLog<StateReplica>,
    sender: watch::Sender<LeadershipState>,
    stop: CancellationToken,
) {
    let (mut leadership, mut applied) = (log.leadership(), log.applied());
    loop {
        applied.mark_unchanged();
        let is_live = is_live(&log);
        let mut current = leadership.borrow_and_update().clone();
        current.ready &= is_live;
        sender.send_if_modified(|published| std::mem::replace(published, current.clone()) != current);

        let changed = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = leadership.changed() => changed,
            changed = applied.changed(), if !is_live => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}
