//! Raises the cluster's level ([`baton_engine::level`]) when every coordinator understands a higher one.
//!
//! Every leader asks again until that is so. So nothing is lost if a leader ends before it has
//! written the answer.

use std::time::Duration;

use baton_engine::level::Level;
use baton_log::Log;

use super::{Activation, LeaderTask};
use crate::{levels::Levels, proposer::Proposer, replica::Replica};

/// Time between two questions at first. The other coordinators may have just started too.
const ASK_FIRST: Duration = Duration::from_millis(100);
/// Time between two questions while the cluster has coordinators of two versions.
const ASK_EVERY: Duration = Duration::from_secs(5);

/// Owned by one task.
pub struct Leveller {
    pub log: Log<Replica>,
    pub proposer: Proposer,
}

/// The polling of the other coordinators in one leader term.
#[derive(Default)]
pub struct LevelPolling {
    delay: Duration,
    logged: Levels,
}

impl LeaderTask for Leveller {
    const NAME: &'static str = "feature level";
    const INTERVAL: Duration = ASK_EVERY;
    const WAKES_ON_ELECTION: bool = true;
    type TermState = LevelPolling;

    async fn tick(&mut self, _: Activation, polling: &mut LevelPolling) -> Duration {
        if self.log.with(|replica| replica.state.level) < Level::OURS {
            match self.proposer.raise_level().await {
                Ok(levels) if levels != polling.logged => {
                    tracing::info!(%levels, "coordinators know these levels");
                    polling.logged = levels;
                }
                Ok(_) => {}
                Err(error) => tracing::debug!(%error, "the level was not raised"),
            }
        }
        polling.delay = (polling.delay * 2).clamp(ASK_FIRST, ASK_EVERY);
        polling.delay
    }
}
