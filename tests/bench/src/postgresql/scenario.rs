//! The installations in which downtime is measured: the tools' settings, the load, and the network.

use std::{thread, time::Duration};

use anyhow::{Result, anyhow};
use baton_lab::namespaces::wan::{WanLinkProfile, WanSimulator};

use super::compared_tool::OutageEvent;

/// Half of the round trip between distant sites.
pub const DISTANT_LATENCY: Duration = Duration::from_millis(15);

/// A value of Baton's setting `timing`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Timing {
    Standard,
    Fast,
    Distant,
}

impl Timing {
    pub fn name(self) -> &'static str {
        match self {
            Self::Standard => "standard",
            Self::Fast => "fast",
            Self::Distant => "distant",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Scenario {
    /// Every tool has its default timeouts
    Defaults,
    /// Baton has "timing: fast", and the others their shortest timeouts
    Tuned,
    /// As tuned, while pgbench dirties a large buffer cache
    Loaded,
    /// As tuned, but with "timing: distant" and round trips of 30 ms
    Distant,
}

impl Scenario {
    pub const ALL: [Self; 4] = [Self::Defaults, Self::Tuned, Self::Loaded, Self::Distant];

    pub fn label(self) -> &'static str {
        match self {
            Self::Defaults => "defaults",
            Self::Tuned => "tuned",
            Self::Loaded => "under load",
            Self::Distant => "30 ms apart",
        }
    }

    pub fn timing(self) -> Timing {
        match self {
            Self::Defaults => Timing::Standard,
            Self::Tuned | Self::Loaded => Timing::Fast,
            Self::Distant => Timing::Distant,
        }
    }

    /// Whether the other tools have their shortest timeouts.
    pub fn is_tuned(self) -> bool {
        self != Self::Defaults
    }

    pub fn events(self) -> &'static [OutageEvent] {
        use OutageEvent::{HostLost, ServerKilled, StandbyLost, Switchover};
        match self {
            Self::Defaults => &[ServerKilled, HostLost],
            Self::Tuned => &[Switchover, ServerKilled, HostLost, StandbyLost],
            Self::Loaded => &[Switchover, ServerKilled],
            Self::Distant => &[HostLost],
        }
    }

    pub fn link(self) -> Option<WanLinkProfile> {
        (self == Self::Distant).then_some(WanLinkProfile { latency: DISTANT_LATENCY, loses_one_in: u32::MAX })
    }
}

/// Runs `measure` on a runtime of its own. With a `link`, all of its TCP traffic crosses that link.
pub fn run_on_network(link: Option<WanLinkProfile>, measure: impl AsyncFnOnce() -> Result<()> + Send) -> Result<()> {
    let run = || {
        let _network = link.map(|link| WanSimulator::enter_slow_loopback(link, 0)).transpose()?;
        tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(measure())
    };
    thread::scope(|scope| scope.spawn(run).join()).map_err(|_| anyhow!("the benchmark panicked"))?
}
