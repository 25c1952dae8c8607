//! Renews primary leases, and determines when a lease is guaranteed to have expired.
//!
//! The leader renews a lease in reply to a heartbeat. Before it replies, a quorum must confirm that it is still the
//! leader. The agent counts the lease from the moment it sent the heartbeat, which is before that confirmation. So every
//! lease from an earlier leader began before the last contact between that leader and the voters of the new one.
//!
//! Only the monotonic clock is used. It cannot jump, and at worst makes the leader wait longer.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use baton_engine::{assign::is_demoting, lease, state::ReplicatedState};
use baton_log::RaftLog;
use baton_model::{
    assignment::LeaseRenewalMessage,
    group::{AGENT_RECONNECT_TIME, Lease},
    ids::{GroupName, HostName},
    time::TimeSpan,
};
use baton_platform::clock::Clock;
use baton_proto::v1::{HeartbeatReply, to_agent};
use baton_wire::assignment::renewal;
use tokio::sync::mpsc;

use crate::{
    agents::{
        role_confirmation,
        sessions::{AgentSessionRegistry, SessionId},
    },
    leader_task::{LeaderTask, LeaderTaskActivation, leader_term},
    state::{replica::StateReplica, revocation},
};

/// Capacity of the queue of heartbeats that wait for a quorum to confirm the leader. If the queue is full, the
/// heartbeat is answered without renewing the lease. The agent's next heartbeat still arrives before the lease expires.
const MAX_QUEUED_HEARTBEATS: usize = 8192;
/// Interval between leadership checks while no heartbeats arrive.
const TICK_INTERVAL: Duration = Duration::from_millis(100);

/// Renews leases and tracks their expiry. Clones share state.
#[derive(Clone)]
pub struct LeaseRenewalManager {
    log: RaftLog<StateReplica>,
    sessions: AgentSessionRegistry,
    clock: Arc<dyn Clock>,
    term_state: Arc<Mutex<LeaseGrantsInLeaderTerm>>,
    queue: mpsc::Sender<PendingHeartbeat>,
}

/// A received heartbeat that awaits its reply.
#[derive(Debug, Clone)]
struct PendingHeartbeat {
    host: HostName,
    session: SessionId,
    sequence: u64,
    sent_monotonic_ms: u64,
}

/// The leases granted during one leader term.
#[derive(Debug, Default)]
struct LeaseGrantsInLeaderTerm {
    term: u64,
    /// When this node learned that it is the leader, in monotonic milliseconds.
    leading_since: Option<u64>,
    /// How long before that the last lease of an earlier leader began, at least.
    inherited_age_ms: u64,
    /// The time until which each host may rely on its lease.
    granted_until: HashMap<(GroupName, HostName), u64>,
    /// The longest lease duration that each group has had in this leader term. The maximum is kept because shortening
    /// the lease in the group file does not shorten leases that were already granted.
    longest: BTreeMap<GroupName, TimeSpan>,
    /// The log index at which `longest` was last updated.
    longest_index: u64,
}

/// Replies to queued heartbeats after confirming leadership with a quorum.
pub struct LeaseRenewalTask {
    renewal: LeaseRenewalManager,
    heartbeats: mpsc::Receiver<PendingHeartbeat>,
    batch: Vec<PendingHeartbeat>,
}

impl LeaderTask for LeaseRenewalTask {
    const NAME: &'static str = "lease renewal";
    const INTERVAL: Duration = TICK_INTERVAL;
    const WAKES_ON_ELECTION: bool = true;
    type TermState = ();

    async fn tick(&mut self, LeaderTaskActivation { term, .. }: LeaderTaskActivation, _: &mut ()) -> Duration {
        let renewal = &self.renewal;
        renewal.set_term(Some(term));
        if self.batch.is_empty() {
            return Self::INTERVAL;
        }
        // Confirm leadership with a quorum. All heartbeats in the batch arrived earlier, so one confirmation covers
        // them all.
        let confirmed = renewal.log.read_index().await.is_ok();
        let confirmed = confirmed && leader_term(&renewal.log.leadership().borrow()) == Some(term);
        for heartbeat in self.batch.drain(..) {
            let renewals = if confirmed { renewal.renewals(&heartbeat.host) } else { Vec::new() };
            renewal.reply(&heartbeat, if confirmed { term } else { 0 }, &renewals);
        }
        Self::INTERVAL
    }

    fn tick_as_follower(&mut self) {
        for heartbeat in self.batch.drain(..) {
            self.renewal.reply(&heartbeat, 0, &[]);
        }
    }

    async fn next_event(&mut self) {
        // The channel stays open, because `renewal` holds a sender.
        self.heartbeats.recv_many(&mut self.batch, MAX_QUEUED_HEARTBEATS).await;
    }

    fn reset(&mut self, term: Option<u64>) {
        self.renewal.set_term(term);
    }
}

impl LeaseRenewalManager {
    pub fn new(
        log: RaftLog<StateReplica>,
        sessions: AgentSessionRegistry,
        clock: Arc<dyn Clock>,
    ) -> (Self, LeaseRenewalTask) {
        let (queue, heartbeats) = mpsc::channel(MAX_QUEUED_HEARTBEATS);
        let renewal = Self { log, sessions, clock, term_state: Arc::default(), queue };
        (renewal.clone(), LeaseRenewalTask { renewal, heartbeats, batch: Vec::new() })
    }

    fn lock(&self) -> MutexGuard<'_, LeaseGrantsInLeaderTerm> {
        self.term_state.lock().expect("the term state lock is not poisoned")
    }

    /// Replies to a heartbeat: immediately if the host has no lease or this node is not the leader, otherwise after the
    /// next leadership confirmation.
    pub fn handle_heartbeat(&self, host: &HostName, session: SessionId, sequence: u64, sent_monotonic_ms: u64) {
        let heartbeat = PendingHeartbeat { host: host.clone(), session, sequence, sent_monotonic_ms };
        let is_leader = self.log.leadership().borrow().is_self;
        let needs_confirmation = is_leader && self.log.with(|replica| is_leased(&replica.state, host));
        if !needs_confirmation || self.queue.try_send(heartbeat.clone()).is_err() {
            self.reply(&heartbeat, 0, &[]);
        }
    }

    /// How long an agent may send nothing before it counts as disconnected. If the host's group uses a lease, this is
    /// at most half the lease duration. The other half leaves time to transfer Raft leadership to a coordinator that
    /// can reach the agent.
    pub fn heartbeat_timeout(&self, host: &HostName, heartbeat_ms: u64, missed_max: u32) -> Duration {
        let default_timeout = Duration::from_millis(heartbeat_ms) * missed_max;
        let shortest = self.log.with(|replica| {
            let groups = replica.state.groups.values().filter(|group| group.definition.hosts.contains(host));
            groups.filter_map(|group| group.order_lifetime()).min()
        });
        shortest.map_or(default_timeout, |lasts| default_timeout.min(lasts.to_std() / 2))
    }

    fn reply(&self, heartbeat: &PendingHeartbeat, confirmed_term: u64, renewals: &[LeaseRenewalMessage]) {
        let reply = HeartbeatReply {
            sequence: heartbeat.sequence,
            sent_monotonic_ms: heartbeat.sent_monotonic_ms,
            confirmed_term,
            renewals: renewals.iter().map(renewal).collect(),
            confirmation: Some(role_confirmation::for_host(&self.log, &self.sessions, &heartbeat.host)),
            coordinators: role_confirmation::coordinators(&self.log),
            revoked: self.log.with(|replica| revocation::coordinators(&replica.state.revoked)),
            revocation_ids: self.log.with(|replica| revocation::coordinator_ids(&replica.state.revocation_ids)),
        };
        self.sessions.send(&heartbeat.host, heartbeat.session, to_agent::Message::HeartbeatReply(reply));
    }

    /// Records the current leader term. The leader does not know the leases that earlier leaders granted, so it assumes
    /// that they last one full lease duration from the last contact with those leaders.
    pub(super) fn set_term(&self, term: Option<u64>) {
        let mut term_state = self.lock();
        match term {
            None => *term_state = LeaseGrantsInLeaderTerm::default(),
            Some(term) if term_state.leading_since.is_none() || term_state.term != term => {
                let silent_for = self.log.earlier_leaders_silent_for(term);
                *term_state = LeaseGrantsInLeaderTerm {
                    term,
                    inherited_age_ms: u64::try_from(silent_for.as_millis()).unwrap_or(0),
                    leading_since: Some(self.clock.monotonic_ms()),
                    ..LeaseGrantsInLeaderTerm::default()
                };
            }
            Some(_) => {}
        }
        let longest: Vec<(GroupName, TimeSpan)> = self.log.with(|replica| {
            if std::mem::replace(&mut term_state.longest_index, replica.state.index) == replica.state.index {
                return Vec::new();
            }
            let leased = replica.state.groups.iter();
            leased.filter_map(|(name, group)| Some((name.clone(), lease::max_lease_validity(group)?))).collect()
        });
        for (name, span) in longest {
            let entry = term_state.longest.entry(name).or_insert(span);
            *entry = (*entry).max(span);
        }
    }

    /// Returns the lease renewals for this host, and records them as granted before they are sent. A host that is being
    /// demoted gets no renewal. While that host stays connected, the leader instead postpones its own record of the
    /// expiry, which gives the host more time to stop its components.
    fn renewals(&self, host: &HostName) -> Vec<LeaseRenewalMessage> {
        let due: Vec<(GroupName, Lease, baton_model::ids::Epoch, bool)> = self.log.with(|replica| {
            let state = &replica.state;
            let held = state.groups.iter().filter_map(|(name, group)| {
                let rule = group.definition.lease.as_ref()?;
                let holds = rule.holders.get(&group.primary).is_some_and(|hosts| hosts.contains(host));
                (holds && group.unsettled.is_none())
                    .then(|| (name.clone(), rule.lease, group.epoch, is_demoting(state, name)))
            });
            held.collect()
        });
        let has_duplicate_agent = self.sessions.has_duplicate_agent(host);
        let mut renewals = Vec::new();
        for (group, lease, epoch, yields) in due {
            // Renew only if the host reports the group's current epoch. The agent checks the other conditions itself.
            let Some((lease_report, _)) =
                self.sessions.lease_report(host, &group).filter(|(lease_report, _)| lease_report.epoch == epoch)
            else {
                continue;
            };
            // Do not renew the lease if two agents are running under this host name, because both would then serve as
            // primary.
            let may_rely = if yields { !lease_report.quiet } else { !has_duplicate_agent };
            if !may_rely {
                continue;
            }
            self.record_grant(&group, host, &lease);
            if !yields {
                renewals.push(LeaseRenewalMessage { group, epoch, index: lease_report.index, lasts: lease.lasts });
            }
        }
        renewals
    }

    /// Records that the host may rely on its lease for a full duration from now. Call this before sending anything.
    pub fn record_grant(&self, group: &GroupName, host: &HostName, lease: &Lease) {
        let until = self.clock.monotonic_ms().saturating_add(lease.guaranteed_expiry().as_millis());
        let mut term_state = self.lock();
        let entry = term_state.granted_until.entry((group.clone(), host.clone())).or_default();
        *entry = (*entry).max(until);
    }

    /// Returns `Ok` with the time since expiry if all of the host's leases have expired. Otherwise returns `Err` with
    /// the time that a lease may still be valid. `term` is the caller's leader term.
    pub fn expired_for(&self, term: u64, group: &GroupName, host: &HostName) -> Result<TimeSpan, TimeSpan> {
        let now = self.clock.monotonic_ms();
        let term_state = self.lock();
        let Some(since) = term_state.leading_since.filter(|_| term_state.term == term) else {
            return Err(TimeSpan::from_secs(1));
        };
        let longest = term_state.longest.get(group).map_or(0, |span| span.as_millis());
        // After a long outage the leases have expired, but a host that failed to stop needs time to report that.
        let left = longest.saturating_sub(term_state.inherited_age_ms).max(longest.min(AGENT_RECONNECT_TIME.0));
        let inherited = since.saturating_add(left);
        let granted_until = term_state.granted_until.get(&(group.clone(), host.clone())).copied().unwrap_or(0);
        let end = inherited.max(granted_until);
        if now >= end { Ok(TimeSpan(now - end)) } else { Err(TimeSpan(end - now)) }
    }
}

/// Whether the host belongs to a group with fencing, as primary or as standby. Standbys count too, because they
/// also need heartbeat replies from a quorum-confirmed leader to know that their role is current.
fn is_leased(state: &ReplicatedState, host: &HostName) -> bool {
    let leased = state.groups.values().filter(|group| group.order_lifetime().is_some());
    leased.into_iter().any(|group| group.definition.hosts.contains(host))
}
