//! Defines the named model-checking configurations. The small configurations run as tests, and the full ones take
//! minutes.

use self::ModelSize::{Bounded, Full, Small};
use crate::{
    auto_start::{AutoStartModel, InjectedAutoStartBug},
    availability::{AvailabilityModel, AvailabilityModelBounds},
    closing::{ClosingModel, ClosingModelBounds},
    exploration::{ModelCheckResult, explore},
    lease::{self, LeaseModel},
    orders::{self, ActionEffectDetectability, TaskDispatchModel},
    standby_set::{StandbySetEventLimits, StandbySetModel, StandbySetModelBounds},
};

/// A named model-checking configuration with all of Baton's safeguards enabled.
#[derive(Debug, Clone, Copy)]
pub struct NamedModelCheckConfig {
    pub name: &'static str,
    pub extent: ModelCheckBounds,
    pub size: ModelSize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ModelSize {
    /// Runs as a test.
    Small,
    /// Runs in the release suite.
    Full,
    /// Too large to finish. The soak searches it up to the state limit.
    Bounded,
}

impl ModelSize {
    /// The limit of visited states, including duplicates.
    pub fn states_max(self) -> usize {
        match self {
            Small => 20_000_000,
            Full | Bounded => 150_000_000,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub enum ModelCheckBounds {
    Orders(orders::DispatchModelBounds),
    Lease(lease::LeaseModelBounds),
    StandbySet(StandbySetModelBounds),
    Availability(AvailabilityModelBounds),
    Closing(ClosingModelBounds),
    AutoStart(Option<InjectedAutoStartBug>),
}

impl ModelCheckBounds {
    pub fn explore(self, states_max: usize) -> ModelCheckResult {
        match self {
            ModelCheckBounds::Orders(extent) => explore(TaskDispatchModel::new(extent), states_max),
            ModelCheckBounds::Lease(extent) => explore(LeaseModel::new(extent), states_max),
            ModelCheckBounds::StandbySet(extent) => explore(StandbySetModel::new(extent), states_max),
            ModelCheckBounds::Availability(extent) => explore(AvailabilityModel::new(extent), states_max),
            ModelCheckBounds::Closing(extent) => explore(ClosingModel::new(extent), states_max),
            ModelCheckBounds::AutoStart(bug) => explore(AutoStartModel::new(bug), states_max),
        }
    }
}

/// The default bounds for the model of task dispatch from coordinators to agents. They allow one run of a runbook, one
/// leader change and no injected faults.
pub const ORDERS: orders::DispatchModelBounds = orders::DispatchModelBounds {
    switch: orders::DisabledDispatchSafeguard::Unmodified,
    actions: ActionEffectDetectability::Observed,
    terms: 2,
    twin: false,
    runs: 1,
    supersedes: false,
    budget: orders::DispatchModelEventLimits { faults: 0, cuts: 0, commands: 0, expiries: 0, skips: 0 },
};

/// A failover may supersede the first run.
pub const SUPERSEDED: orders::DispatchModelBounds = orders::DispatchModelBounds {
    runs: 2,
    supersedes: true,
    terms: 1,
    actions: ActionEffectDetectability::Blind,
    ..ORDERS
};

/// The default bounds of the lease model. They allow one leader change, and let the primary become unreachable. There
/// is enough time for its lease to expire and for the other host to take over.
pub const LEASE: lease::LeaseModelBounds = lease::LeaseModelBounds {
    switch: lease::DisabledLeaseSafeguard::Unmodified,
    ticks: 5,
    terms: 2,
    runs: 1,
    late_heartbeats: false,
    lenient: false,
    overridden: false,
    budget: lease::LeaseModelEventLimits {
        crashes: 0,
        losses: 1,
        beats: [2, 1],
        hangs: 0,
        retries: 0,
        exits: 0,
        restarts: 0,
        pauses: 0,
    },
};

/// The default bounds of the standby set model. They allow one failover, after a change of the set and a restore.
pub const STANDBY_SET: StandbySetModelBounds = StandbySetModelBounds {
    bug: None,
    count: 1,
    after_failover: false,
    rolls_back: false,
    budget: StandbySetEventLimits {
        commits: 1,
        set_changes: 1,
        restores: 1,
        restarts: 0,
        switchovers: 0,
        failovers: 1,
        accepted_losses: 0,
        call_offs: 1,
    },
};

/// The primary's agent exits, and asks for a suspension. The ticks just suffice for the lease to expire.
pub const SUSPENSION_FOR_EXIT: lease::LeaseModelBounds = suspension(1, 0);
pub const SUSPENSION_FOR_PAUSE: lease::LeaseModelBounds = suspension(0, 1);
pub const SUSPENSION_FOR_BOTH: lease::LeaseModelBounds = suspension(1, 1);

const fn suspension(exits: u8, pauses: u8) -> lease::LeaseModelBounds {
    let budget = lease::LeaseModelEventLimits { beats: [1, 1], exits, pauses, ..LEASE.budget };
    lease::LeaseModelBounds { ticks: 3, terms: 1, budget, ..LEASE }
}

const ONE_FAILOVER: StandbySetEventLimits =
    StandbySetEventLimits { set_changes: 0, restores: 0, call_offs: 0, ..STANDBY_SET.budget };

/// A failover may interrupt the restart of the primary.
pub const RESTART: StandbySetModelBounds =
    StandbySetModelBounds { budget: StandbySetEventLimits { restarts: 1, ..ONE_FAILOVER }, ..STANDBY_SET };
pub const ACCEPTED_LOSS: StandbySetModelBounds =
    StandbySetModelBounds { budget: StandbySetEventLimits { accepted_losses: 1, ..RESTART.budget }, ..STANDBY_SET };
const SWITCHOVER: StandbySetModelBounds =
    StandbySetModelBounds { budget: StandbySetEventLimits { switchovers: 1, ..ONE_FAILOVER }, ..STANDBY_SET };
/// Two failovers, which may be rolled back or abandoned.
pub const ROLLBACK: StandbySetModelBounds = StandbySetModelBounds {
    rolls_back: true,
    budget: StandbySetEventLimits { failovers: 2, call_offs: 1, ..ONE_FAILOVER },
    ..STANDBY_SET
};

pub const AVAILABILITY: AvailabilityModelBounds = AvailabilityModelBounds { bug: None, events: 3 };

pub const CLOSING: ClosingModelBounds = ClosingModelBounds { bug: None, events: 2 };

/// Returns all named model-checking configurations.
pub fn all() -> Vec<NamedModelCheckConfig> {
    let budget = ORDERS.budget;
    let small = |name, extent| NamedModelCheckConfig { name, extent: ModelCheckBounds::Orders(extent), size: Small };
    let full = |name, extent| NamedModelCheckConfig { name, extent: ModelCheckBounds::Orders(extent), size: Full };
    let blind = orders::DispatchModelBounds { actions: ActionEffectDetectability::Blind, ..ORDERS };
    let with_lease = |name, extent, size| NamedModelCheckConfig { name, extent: ModelCheckBounds::Lease(extent), size };
    let with_set =
        |name, extent, size| NamedModelCheckConfig { name, extent: ModelCheckBounds::StandbySet(extent), size };
    let two_failovers = |set_changes, restores, call_offs| StandbySetModelBounds {
        budget: StandbySetEventLimits {
            commits: 2,
            set_changes,
            restores,
            failovers: 2,
            call_offs,
            ..STANDBY_SET.budget
        },
        ..STANDBY_SET
    };
    vec![
        small(
            "orders-word",
            orders::DispatchModelBounds {
                budget: orders::DispatchModelEventLimits { commands: 1, ..budget },
                ..ORDERS
            },
        ),
        small(
            "orders-doubt",
            orders::DispatchModelBounds {
                budget: orders::DispatchModelEventLimits { faults: 1, expiries: 1, ..budget },
                ..blind
            },
        ),
        small(
            "orders-retry",
            orders::DispatchModelBounds {
                terms: 1,
                budget: orders::DispatchModelEventLimits { commands: 2, expiries: 1, ..budget },
                ..ORDERS
            },
        ),
        small("orders-twice", orders::DispatchModelBounds { runs: 2, ..ORDERS }),
        small(
            "orders-left-out",
            orders::DispatchModelBounds {
                budget: orders::DispatchModelEventLimits { skips: 2, cuts: 1, ..budget },
                ..ORDERS
            },
        ),
        small("orders-superseded", SUPERSEDED),
        full(
            "orders-superseded-abort",
            orders::DispatchModelBounds {
                budget: orders::DispatchModelEventLimits { commands: 1, ..budget },
                ..SUPERSEDED
            },
        ),
        NamedModelCheckConfig {
            name: "orders-superseded-election",
            extent: ModelCheckBounds::Orders(orders::DispatchModelBounds { terms: 2, ..SUPERSEDED }),
            size: Bounded,
        },
        small("orders-twin", orders::DispatchModelBounds { twin: true, ..ORDERS }),
        small("orders-leaders", orders::DispatchModelBounds { terms: 3, ..ORDERS }),
        with_lease("lease-silence", LEASE, Small),
        with_lease(
            "lease-death",
            lease::LeaseModelBounds {
                terms: 1,
                budget: lease::LeaseModelEventLimits { crashes: 1, ..LEASE.budget },
                ..LEASE
            },
            Small,
        ),
        with_lease(
            "lease-hang",
            lease::LeaseModelBounds {
                terms: 1,
                budget: lease::LeaseModelEventLimits { hangs: 1, retries: 1, ..LEASE.budget },
                ..LEASE
            },
            Small,
        ),
        with_lease("lease-file", lease::LeaseModelBounds { terms: 1, lenient: true, ..LEASE }, Small),
        with_lease("lease-overridden", lease::LeaseModelBounds { terms: 1, overridden: true, ..LEASE }, Small),
        full(
            "orders-word-fault",
            orders::DispatchModelBounds {
                budget: orders::DispatchModelEventLimits { faults: 1, commands: 1, ..budget },
                ..ORDERS
            },
        ),
        full(
            "orders-cut-fault",
            orders::DispatchModelBounds {
                budget: orders::DispatchModelEventLimits { faults: 1, cuts: 1, ..budget },
                ..ORDERS
            },
        ),
        full(
            "orders-left-out-word-fault",
            orders::DispatchModelBounds {
                budget: orders::DispatchModelEventLimits { skips: 1, faults: 1, commands: 1, ..budget },
                ..ORDERS
            },
        ),
        full(
            "orders-words-fault",
            orders::DispatchModelBounds {
                terms: 1,
                budget: orders::DispatchModelEventLimits { faults: 1, commands: 2, ..budget },
                ..blind
            },
        ),
        with_lease(
            "lease-silence-death",
            lease::LeaseModelBounds { budget: lease::LeaseModelEventLimits { crashes: 1, ..LEASE.budget }, ..LEASE },
            Full,
        ),
        with_lease("lease-late-questions", lease::LeaseModelBounds { late_heartbeats: true, ..LEASE }, Full),
        with_set("standby-set-change", STANDBY_SET, Small),
        with_set("standby-set-rejoin", StandbySetModelBounds { after_failover: true, ..STANDBY_SET }, Small),
        with_set("standby-set-two-acks", StandbySetModelBounds { count: 2, ..STANDBY_SET }, Full),
        with_set("standby-set-failovers-change", two_failovers(1, 0, 0), Full),
        with_set("standby-set-failovers-restore", two_failovers(0, 1, 1), Full),
        with_set("standby-set-failovers-all", two_failovers(1, 1, 1), Bounded),
        with_set("standby-set-restart", RESTART, Small),
        with_set("standby-set-accepted-loss", ACCEPTED_LOSS, Small),
        with_set("standby-set-switchover", SWITCHOVER, Small),
        with_set("standby-set-rollback", ROLLBACK, Small),
        with_set("standby-set-switchover-rollback", StandbySetModelBounds { rolls_back: true, ..SWITCHOVER }, Full),
        with_set(
            "standby-set-switchover-restart",
            StandbySetModelBounds { budget: StandbySetEventLimits { restarts: 1, ..SWITCHOVER.budget }, ..SWITCHOVER },
            Full,
        ),
        with_lease("lease-exit", SUSPENSION_FOR_EXIT, Small),
        with_lease("lease-pause", SUSPENSION_FOR_PAUSE, Small),
        with_lease("lease-exit-pause", SUSPENSION_FOR_BOTH, Full),
        with_lease(
            "lease-exit-restart",
            lease::LeaseModelBounds {
                late_heartbeats: true,
                budget: lease::LeaseModelEventLimits { restarts: 1, ..SUSPENSION_FOR_EXIT.budget },
                ..SUSPENSION_FOR_EXIT
            },
            Full,
        ),
        with_lease("lease-pause-election", lease::LeaseModelBounds { terms: 2, ..SUSPENSION_FOR_PAUSE }, Full),
        NamedModelCheckConfig {
            name: "availability",
            extent: ModelCheckBounds::Availability(AVAILABILITY),
            size: Small,
        },
        NamedModelCheckConfig {
            name: "availability-four-events",
            extent: ModelCheckBounds::Availability(AvailabilityModelBounds { events: 4, ..AVAILABILITY }),
            size: Full,
        },
        NamedModelCheckConfig { name: "closing", extent: ModelCheckBounds::Closing(CLOSING), size: Small },
        NamedModelCheckConfig {
            name: "closing-three-events",
            extent: ModelCheckBounds::Closing(ClosingModelBounds { events: 3, ..CLOSING }),
            size: Full,
        },
        NamedModelCheckConfig { name: "auto-start", extent: ModelCheckBounds::AutoStart(None), size: Small },
    ]
}
