//! Models a host in a group that uses a lease. The host has an agent, the agent's persisted state, and one service that
//! may run only on the primary. The code calls that service an exclusive component.
//!
//! Baton's real code decides which leader terms and role assignments the host accepts, and updates the host's state for
//! them and for lease renewals.
//!
//! Only two things are simulated. The supervisor in `guard/*` stops the service after a delay, and then observes that
//! it has stopped. A runbook run starts the service whenever the agent allows it.

use std::{fmt, sync::Arc};

use baton_agent_engine::{
    assignments, decide,
    host_state::{ComponentKey, ComponentSupervisorAction, DesiredWatchdogState, HostState},
    lease,
    ledger::{JournalChange, JournalContents},
};
use baton_model::{
    assignment::{
        AssignedComponent, ComponentHealth, HostRole, LeaseRenewalMessage, LeaseSuspension, RoleAssignment,
        RoleAssignmentList, SupervisionSettings,
    },
    fence::FencingToken,
    group::FIRST_MESSAGE_TIMEOUT,
    ids::Epoch,
    outcome::Fault,
    time::{Moment, TimeSpan},
};

use super::{
    DisabledLeaseSafeguard,
    record::{LEASE, ModelHostRole},
};
use crate::{
    orders::{host::leader_term, message::LeaderIdentity},
    procedure::{group_name, member, name},
};

/// The longest time that it may take to stop a service that must no longer run. It is the stop timeout plus three
/// seconds, which allow for restarting a crashed agent.
const STOP_DELAY_MAX_MS: u64 = 3_000 + LEASE.stop_within.0;
/// The length of one model tick, which equals the lease duration. Shorter events happen within one tick.
const TICK_MS: u64 = LEASE.lasts.0;
/// The status message for all health checks of the service. No decision depends on it, and varying it would only add
/// model states.
const NOT_PROBED: &str = "not probed yet";
/// The initial value of the model's clock, which is deliberately not zero.
const START_MS: u64 = 100_000;

pub fn ms(tick: u8) -> u64 {
    START_MS + u64::from(tick) * TICK_MS
}

#[derive(Clone)]
pub struct LeaseModelHost {
    number: usize,
    /// The agent's persisted journal state, which survives a crash.
    ledger: JournalContents,
    /// The agent's in-memory state, which is lost when the agent crashes.
    state: HostState,
    /// Whether the component is actually running, regardless of what the agent believes.
    pub serves: bool,
    /// When the service lost its right to run. `None` if it has stopped or is allowed to run.
    overdue_ms: Option<u64>,
    /// Whether an attempt to stop the component is hanging, so that the component keeps running.
    pub hangs: bool,
    pub phase: AgentPhase,
}

/// Hosts are interned by this output. It omits a time that only a primary with a standby fence reads, and that would
/// double the number of states.
impl fmt::Debug for LeaseModelHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { number, ledger, state, serves, overdue_ms, hangs, phase } = self;
        for part in format!("{state:?}").split("tracked_since_ms: ") {
            f.write_str(part.trim_start_matches(|c: char| c.is_ascii_digit()))?;
        }
        (number, ledger, serves, overdue_ms, hangs, phase).fmt(f)
    }
}

/// The progress of the agent's `prepare_exit`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgentPhase {
    Running,
    AwaitingSuspension,
    ShuttingDown,
    Exited,
}

/// A role assignment that a coordinator has sent to a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RoleAssignmentMessage {
    pub leader: LeaderIdentity,
    pub host: usize,
    pub index: u64,
    pub role: ModelHostRole,
    pub epoch: Epoch,
    /// Whether the group file declares that the service may run only on the primary.
    pub strict: bool,
    pub is_suspended: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LeaseModelHostAction {
    /// A coordinator announces its leadership.
    AnnounceLeader(LeaderIdentity),
    ReceiveAssignment(RoleAssignmentMessage),
    /// The host receives the response to the heartbeat that it sent at tick `sent`. The response may renew its lease.
    Renew {
        leader: LeaderIdentity,
        sent: u8,
        renews: Option<(Epoch, u64)>,
    },
    /// The supervisor stops the component and observes it stopped.
    Stop,
    /// The supervisor's attempt to stop the component hangs.
    Hang,
    /// A runbook run starts the service.
    Start,
    /// The agent crashes and restarts.
    Crash,
    /// The agent receives SIGTERM, and asks for a suspension.
    Terminate,
    /// The suspension has arrived, or the wait for it has timed out.
    BeginShutdown,
    Exit,
    /// The agent starts again after its exit. A reboot is assumed to bring a running service back.
    Restart {
        rebooted: bool,
    },
    /// Time advances by one tick.
    Tick,
}

/// The lease information in a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ModelLeaseReport {
    pub epoch: Epoch,
    pub index: u64,
    pub holds: bool,
    pub quiet: bool,
    pub wants_suspension: bool,
    pub is_suspended: bool,
}

impl LeaseModelHost {
    /// Creates a host that has received its first role assignment from the first leader. Only the first host, `h1`,
    /// starts with the service running. It has not had a lease renewal yet.
    pub fn new(number: usize, sent_assignment: RoleAssignmentMessage) -> Self {
        let mut ledger = JournalContents::default();
        let changes = decide::accept_leader(
            &ledger,
            sent_assignment.leader.coordinator,
            leader_term(sent_assignment.leader),
            &[],
            &[],
        );
        changes.expect("there is no earlier leader").into_iter().for_each(|change| ledger.apply(change));
        let (state, serves) = (HostState::default(), number == 0);
        let mut host =
            Self { number, ledger, state, serves, overdue_ms: None, hangs: false, phase: AgentPhase::Running };
        host.start_agent(0, false);
        host.receive_assignment(sent_assignment, 0);
        host.observe_other_components(0);
        // The standby has already observed that its component is stopped.
        host.after(LeaseModelHostAction::Stop, 0, DisabledLeaseSafeguard::Unmodified).unwrap_or(host)
    }

    fn key(&self) -> ComponentKey {
        (group_name(), name("worker"))
    }

    fn start_agent(&mut self, now: u8, rebooted: bool) {
        self.phase = AgentPhase::Running;
        if rebooted {
            self.ledger.apply(JournalChange::Assignments(self.ledger.assigned.after_reboot().into()));
        }

        let waiting = lease::first_renewal_wait(self.ledger.waiting.as_ref(), "machine", rebooted, ms(now));
        let waiting = self.ledger.assigned.list.iter().any(lease::is_leased).then_some(waiting);
        let since_ms = waiting.as_ref().map_or(ms(now), |waiting| waiting.since_ms);
        self.ledger.apply(JournalChange::Waiting(waiting));
        let (assigned, leader) = (self.ledger.assigned.clone(), self.ledger.leader.clone());
        self.state = HostState::new(assigned, leader, since_ms, ms(now), Moment(0));
    }

    fn receive_assignment(&mut self, sent_assignment: RoleAssignmentMessage, now: u8) {
        let fence = FencingToken { generation: 1, term: sent_assignment.leader.term, index: sent_assignment.index };
        let assignments = vec![assignment(self.number, sent_assignment)];
        let assigning = RoleAssignmentList { request: 0, fence, assignments, is_complete: true };
        let Ok(changes) = assignments::admit(&self.ledger, sent_assignment.leader.coordinator, &assigning) else {
            return;
        };
        // Skip a duplicate role assignment. Applying it would only increment a version number, which would make the
        // state space infinite.
        if changes.is_empty() {
            return;
        }
        changes.into_iter().for_each(|change| self.ledger.apply(change));
        self.state.assign(Arc::clone(&self.ledger.assigned), ms(now), Moment(0));
    }

    /// Whether the host can never accept this role assignment again, because it has seen a higher leader term or log
    /// index.
    pub fn is_obsolete(&self, sent_assignment: RoleAssignmentMessage) -> bool {
        self.follows_later_leader(sent_assignment.leader) || sent_assignment.index <= self.ledger.assigned.index
    }

    pub fn follows_later_leader(&self, leader_id: LeaderIdentity) -> bool {
        self.ledger.leader.term > leader_term(leader_id)
    }

    /// Returns the host after this action, or `None` if the action is not enabled.
    pub fn after(&self, step: LeaseModelHostAction, now: u8, switch: DisabledLeaseSafeguard) -> Option<Self> {
        let mut next = self.clone();
        match step {
            LeaseModelHostAction::Restart { rebooted } => next.start_agent(now, rebooted),
            _ if self.phase == AgentPhase::Exited => return (step == LeaseModelHostAction::Tick).then_some(next),
            LeaseModelHostAction::Terminate => {
                next.state.request_suspension(ms(now));
                next.phase = AgentPhase::AwaitingSuspension;
            }
            LeaseModelHostAction::BeginShutdown => {
                next.state.begin_shutdown(ms(now));
                next.phase = AgentPhase::ShuttingDown;
            }
            LeaseModelHostAction::Exit => {
                let may_exit = self.state.watchdog_demand(ms(now)) == DesiredWatchdogState::Off
                    || switch == DisabledLeaseSafeguard::ExitWithoutSuspension;
                let state = HostState::default();
                return may_exit.then_some(Self { phase: AgentPhase::Exited, state, overdue_ms: None, ..next });
            }
            LeaseModelHostAction::AnnounceLeader(leader_id) => {
                let changes =
                    decide::accept_leader(&self.ledger, leader_id.coordinator, leader_term(leader_id), &[], &[])
                        .ok()?;
                changes.into_iter().for_each(|change| next.ledger.apply(change));
                next.state.accept_leader(next.ledger.leader.clone());
            }
            LeaseModelHostAction::ReceiveAssignment(sent_assignment) => next.receive_assignment(sent_assignment, now),
            LeaseModelHostAction::Renew { leader: leader_id, sent, renews } => {
                let sent = if switch == DisabledLeaseSafeguard::CountedFromReceipt { now } else { sent };
                let renewal =
                    |(epoch, index)| LeaseRenewalMessage { group: group_name(), epoch, index, lasts: LEASE.lasts };
                let renewals: Vec<LeaseRenewalMessage> = renews.map(renewal).into_iter().collect();
                next.state.on_heartbeat_reply(leader_id.coordinator, leader_id.term, ms(sent), &renewals, ms(now))?;
            }
            LeaseModelHostAction::Stop => {
                let index = self.must_stop(now)?;
                (next.serves, next.hangs) = (false, false);
                next.state.record_observation(
                    &self.key(),
                    ComponentHealth::Unknown,
                    NOT_PROBED.to_owned(),
                    Some(index),
                    ms(now),
                    Moment(0),
                );
            }
            LeaseModelHostAction::Hang => {
                self.must_stop(now).filter(|_| self.serves && !self.hangs)?;
                next.hangs = true;
            }
            LeaseModelHostAction::Start => {
                // Runbooks start the service only on the primary, even if the group's configuration lets it run on
                // other hosts.
                let starts = !self.serves && self.must_stop(now).is_none() && self.believes_to_be_primary();
                if !starts || self.state.may_begin(&group_name(), Some(ms(now)), ms(now)).is_err() {
                    return None;
                }
                next.serves = true;
                next.state.record_observation(
                    &self.key(),
                    ComponentHealth::Unknown,
                    NOT_PROBED.to_owned(),
                    None,
                    ms(now),
                    Moment(0),
                );
            }
            LeaseModelHostAction::Crash => {
                // A restarted agent stops no service until it receives a message from a leader, or
                // `FIRST_MESSAGE_TIMEOUT` passes. Give it that much extra time to stop the service.
                next.overdue_ms = self.overdue_ms.map(|since_ms| since_ms + FIRST_MESSAGE_TIMEOUT.0);
                next.start_agent(now, false);
            }
            LeaseModelHostAction::Tick => next.advance(now)?,
        }
        if (next.hangs || next.is_suspended()) && next.must_stop(now).is_none() {
            // The service is allowed to run again, so clear the hang and the deadline for stopping it.
            (next.hangs, next.overdue_ms) = (false, None);
        }
        next.observe_other_components(now);
        // A restarted agent waits for a first message from the leader. Clear that wait once the message has arrived or
        // the wait has timed out.
        if next.ledger.waiting.is_some() && !next.state.needs_renewal(ms(now)) {
            next.ledger.apply(JournalChange::Waiting(None));
        }
        Some(next)
    }

    /// Advances the host by one tick, to `now`. Returns `None` if that would pass the deadline for stopping the
    /// component.
    fn advance(&mut self, now: u8) -> Option<()> {
        let before = now - 1;
        let since_ms = match self.must_stop(before) {
            Some(_) => Some(ms(before)),
            None if self.is_suspended() => None,
            None => self.state.next_lease_expiry(ms(before)).filter(|end_ms| *end_ms <= ms(now)),
        };
        self.overdue_ms = self.overdue_ms.or(since_ms).filter(|_| self.serves && self.is_exclusive());
        if !self.hangs && self.overdue_ms.is_some_and(|since_ms| ms(now) > since_ms + STOP_DELAY_MAX_MS) {
            return None;
        }
        self.state.tick(ms(now));
        if self.lease_report(now).is_some_and(|lease_report| lease_report.holds) {
            self.overdue_ms = None;
        }
        Some(())
    }

    /// If the component must not run now, returns the log index of the role assignment that forbids it.
    fn must_stop(&self, now: u8) -> Option<u64> {
        let duties = self.state.supervisor_actions(ms(now));
        duties.into_iter().find_map(|(key, _, duty)| match duty {
            ComponentSupervisorAction::Stop(stopping) if key == self.key() => Some(stopping.index),
            ComponentSupervisorAction::Stop(_) | ComponentSupervisorAction::Probe(_) => None,
        })
    }

    /// Marks the placeholder service `engine` as stopped, if the group has it. That service exists only so that the
    /// group has a lease, and it never runs in this model.
    fn observe_other_components(&mut self, now: u8) {
        if self.ledger.assigned.list.iter().all(|assignment| assignment.components.len() == 1) {
            return;
        }
        for (key, _, duty) in self.state.supervisor_actions(ms(now)) {
            if let ComponentSupervisorAction::Stop(stopping) = duty
                && key != self.key()
            {
                self.state.record_observation(
                    &key,
                    ComponentHealth::Unknown,
                    NOT_PROBED.to_owned(),
                    Some(stopping.index),
                    ms(now),
                    Moment(0),
                );
            }
        }
    }

    /// Whether the latest role assignment declares that the component may run on only one host at a time.
    fn is_exclusive(&self) -> bool {
        let (_, component) = self.key();
        let watched = self.ledger.assigned.list.iter().flat_map(|assignment| &assignment.components);
        watched.into_iter().any(|watched| watched.component == component && watched.exclusive)
    }

    pub fn lease_report(&self, now: u8) -> Option<ModelLeaseReport> {
        let lease_report = self.state.lease_reports(ms(now)).into_iter().next()?;
        let (epoch, index, quiet) = (lease_report.epoch, lease_report.index, lease_report.quiet);
        Some(ModelLeaseReport {
            epoch,
            index,
            holds: lease_report.lease_left.0 > 0,
            quiet,
            wants_suspension: lease_report.wants_suspension,
            is_suspended: lease_report.is_suspended,
        })
    }

    pub fn is_suspended(&self) -> bool {
        self.ledger.assigned.list.iter().any(RoleAssignment::is_lease_suspended)
    }

    /// Whether this host's lease reports can affect a coordinator. They can if the host runs the component, is the
    /// primary, or is giving up the primary role.
    pub fn reports_affect_coordinator(&self) -> bool {
        self.serves || self.ledger.assigned.list.iter().any(|assignment| assignment.part != HostRole::Standby)
    }

    /// Whether the host's persisted role is primary.
    pub fn believes_to_be_primary(&self) -> bool {
        self.ledger.assigned.list.iter().any(|assignment| assignment.part == HostRole::Primary)
    }
}

fn assignment(host: usize, sent_assignment: RoleAssignmentMessage) -> RoleAssignment {
    let part = match sent_assignment.role {
        ModelHostRole::Primary => HostRole::Primary,
        ModelHostRole::Yielding => HostRole::Yielding,
        ModelHostRole::Standby => HostRole::Standby,
    };
    let suspension = if sent_assignment.is_suspended { LeaseSuspension::Granted } else { LeaseSuspension::Available };
    RoleAssignment {
        group: group_name(),
        epoch: sent_assignment.epoch,
        index: sent_assignment.index,
        member: Some(member(host)),
        part,
        lease: Some(LEASE),
        components: match sent_assignment.strict {
            true => vec![watched("worker", true)],
            // The modelled service `worker` may run on any host here. But a group has a lease only if some service is
            // restricted to the primary, so add the placeholder service `engine`.
            false => vec![watched("engine", true), watched("worker", false)],
        },
        forced: false,
        fast_detection: None,
        failsafe_standbys: Default::default(),
        supervision: SupervisionSettings { suspension, ..SupervisionSettings::default() },
    }
}

pub fn watched(component: &str, exclusive: bool) -> AssignedComponent {
    AssignedComponent {
        component: name(component),
        probe: Err(Fault::new("BTN-0174", "the model does not probe components", "")),
        every: TimeSpan(TICK_MS),
        timeout: TimeSpan(TICK_MS),
        checks: 1,
        exclusive,
        stop: None,
    }
}
