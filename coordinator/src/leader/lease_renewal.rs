//! Renews leases, and knows when one has certainly expired.
//!
//! The leader answers the heartbeat of a host with a lease only after a majority has confirmed that
//! this node leads. The confirmation must be later than the heartbeat. The agent counts from when
//! it sent the heartbeat, which is earlier still. So once a new leader has led for the length of a
//! lease, no lease from an older leader is valid any more.
//!
//! Only a monotonic clock is used, which cannot jump and can at worst make the leader wait longer.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use baton_engine::{
    assign::{self, yielding},
    state::State,
};
use baton_log::Log;
use baton_model::{
    assignment::Renewal,
    group::Lease,
    ids::{GroupName, HostName},
    time::Span,
};
use baton_platform::clock::Clock;
use baton_proto::v1::{HeartbeatReply, to_agent};
use baton_wire::assignment::renewal;
use tokio::sync::mpsc;

use super::{Activation, LeaderTask, task::leader_term};
use crate::{
    confirmation,
    replica::Replica,
    revocation,
    sessions::{SessionId, Sessions},
};

/// Heartbeats that wait for the next confirmation. One that does not fit is answered without a
/// renewal, and the next one still comes in time.
const WAITING_MAX: usize = 8192;
/// Time between two looks at who leads, if no heartbeat comes.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// A cheap handle.
#[derive(Clone)]
pub struct LeaseRenewal {
    log: Log<Replica>,
    sessions: Sessions,
    clock: Arc<dyn Clock>,
    memory: Arc<Mutex<Memory>>,
    waiting: mpsc::Sender<Beat>,
}

/// A heartbeat that has arrived.
#[derive(Debug, Clone)]
struct Beat {
    host: HostName,
    session: SessionId,
    sequence: u64,
    sent_monotonic_ms: u64,
}

/// What is remembered in one leader term.
#[derive(Debug, Default)]
struct Memory {
    term: u64,
    /// Since when this node has known that it leads, in milliseconds of the clock.
    leading_since: Option<u64>,
    /// Until when each host may rely on its lease.
    promised: HashMap<(GroupName, HostName), u64>,
    /// The longest lease of each group in this leader term. A file that shortens the lease does not
    /// shorten what was renewed before.
    longest: BTreeMap<GroupName, Span>,
}

/// Answers the heartbeats that wait for a confirmation of the leadership.
pub struct LeaseRenewalTask {
    renewal: LeaseRenewal,
    beats: mpsc::Receiver<Beat>,
    batch: Vec<Beat>,
}

impl LeaderTask for LeaseRenewalTask {
    const NAME: &'static str = "lease renewal";
    const INTERVAL: Duration = LOOK_EVERY;
    const WAKES_ON_ELECTION: bool = true;
    type TermState = ();

    async fn tick(&mut self, Activation { term, .. }: Activation, _: &mut ()) -> Duration {
        let renewal = &self.renewal;
        renewal.note_reign(Some(term));
        if self.batch.is_empty() {
            return Self::INTERVAL;
        }
        // Every heartbeat in the batch came before this question, so the answer is later than each of them.
        let confirmed = renewal.log.read_index().await.is_ok();
        let confirmed = confirmed && leader_term(&renewal.log.leadership().borrow()) == Some(term);
        for beat in self.batch.drain(..) {
            let renewals = if confirmed { renewal.renewals(&beat.host) } else { Vec::new() };
            renewal.reply(&beat, if confirmed { term } else { 0 }, &renewals);
        }
        Self::INTERVAL
    }

    fn tick_as_follower(&mut self) {
        for beat in self.batch.drain(..) {
            self.renewal.reply(&beat, 0, &[]);
        }
    }

    async fn next_event(&mut self) {
        // The channel stays open, because `renewal` holds a sender.
        self.beats.recv_many(&mut self.batch, WAITING_MAX).await;
    }

    fn reset(&mut self, term: Option<u64>) {
        self.renewal.note_reign(term);
    }
}

impl LeaseRenewal {
    pub fn new(log: Log<Replica>, sessions: Sessions, clock: Arc<dyn Clock>) -> (Self, LeaseRenewalTask) {
        let (waiting, beats) = mpsc::channel(WAITING_MAX);
        let renewal = Self { log, sessions, clock, memory: Arc::default(), waiting };
        (renewal.clone(), LeaseRenewalTask { renewal, beats, batch: Vec::new() })
    }

    fn lock(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().expect("nothing panics while it holds the memory")
    }

    /// Answers a heartbeat. The answer comes at once if the host has no lease or this node does not
    /// lead, else after the next confirmation.
    pub fn answer(&self, host: &HostName, session: SessionId, sequence: u64, sent_monotonic_ms: u64) {
        let beat = Beat { host: host.clone(), session, sequence, sent_monotonic_ms };
        let leads = self.log.leadership().borrow().is_self;
        let hangs = leads && self.log.with(|replica| is_leased(&replica.state, host));
        if !hangs || self.waiting.try_send(beat.clone()).is_err() {
            self.reply(&beat, 0, &[]);
        }
    }

    /// How long an agent may be silent before it counts as gone. For a host with a lease this is less
    /// than half of it, so that there is time to hand over to a coordinator that hears the agent.
    pub fn silence(&self, host: &HostName, heartbeat_ms: u64, missed_max: u32) -> Duration {
        let usual = Duration::from_millis(heartbeat_ms) * missed_max;
        let shortest = self.log.with(|replica| {
            let groups = replica.state.groups.values().filter(|group| group.definition.hosts.contains(host));
            groups.filter_map(|group| Some(group.definition.lease.as_ref()?.lease.lasts)).min()
        });
        shortest.map_or(usual, |lasts| usual.min(lasts.to_std() / 2))
    }

    fn reply(&self, beat: &Beat, confirmed_term: u64, renewals: &[Renewal]) {
        let reply = HeartbeatReply {
            sequence: beat.sequence,
            sent_monotonic_ms: beat.sent_monotonic_ms,
            confirmed_term,
            renewals: renewals.iter().map(renewal).collect(),
            confirmation: Some(confirmation::of(&self.log, &self.sessions, &beat.host)),
            coordinators: confirmation::coordinators(&self.log),
            revoked: self.log.with(|replica| revocation::coordinators(&replica.state.revoked)),
            revocation_ids: self.log.with(|replica| revocation::coordinator_ids(&replica.state.revocation_ids)),
        };
        self.sessions.send(&beat.host, beat.session, to_agent::Message::HeartbeatReply(reply));
    }

    /// Notes the leader term. Leases from earlier terms are covered by a wait for the whole length
    /// of the first one.
    pub(super) fn note_reign(&self, term: Option<u64>) {
        let mut memory = self.lock();
        match term {
            None => *memory = Memory::default(),
            Some(term) if memory.leading_since.is_none() || memory.term != term => {
                *memory = Memory { term, leading_since: Some(self.clock.monotonic_ms()), ..Memory::default() };
            }
            Some(_) => {}
        }
        let longest: Vec<(GroupName, Span)> = self.log.with(|replica| {
            let leased = replica.state.groups.iter();
            leased.filter_map(|(name, group)| Some((name.clone(), assign::surely_over(group)?))).collect()
        });
        for (name, span) in longest {
            let known = memory.longest.entry(name).or_insert(span);
            *known = (*known).max(span);
        }
    }

    /// The leases that this host holds according to the state that was just confirmed. They count
    /// as granted before they are sent. A host that yields gets none, but the time that it has to
    /// stop its components is extended as long as it is connected.
    fn renewals(&self, host: &HostName) -> Vec<Renewal> {
        let due: Vec<(GroupName, Lease, baton_model::ids::Epoch, bool)> = self.log.with(|replica| {
            let state = &replica.state;
            let held = state.groups.iter().filter_map(|(name, group)| {
                let rule = group.definition.lease.as_ref()?;
                let holds = rule.holders.get(&group.primary).is_some_and(|hosts| hosts.contains(host));
                (holds && group.unsettled.is_none())
                    .then(|| (name.clone(), rule.lease, group.epoch, yielding(state, name)))
            });
            held.collect()
        });
        let are_two = self.sessions.are_two(host);
        let mut renewals = Vec::new();
        for (group, lease, epoch, yields) in due {
            // The host's assignment must be of this epoch. The agent decides the rest.
            let Some((lease_report, _)) =
                self.sessions.lease_report(host, &group).filter(|(lease_report, _)| lease_report.epoch == epoch)
            else {
                continue;
            };
            // If two agents run under this name, a lease would let both of them serve.
            let may_rely = if yields { !lease_report.quiet } else { !are_two };
            if !may_rely {
                continue;
            }
            self.promise(&group, host, &lease);
            if !yields {
                renewals.push(Renewal { group, epoch, index: lease_report.index, lasts: lease.lasts });
            }
        }
        renewals
    }

    /// Records, before anything is sent, that the host may rely on its lease for the whole length from now on.
    pub fn promise(&self, group: &GroupName, host: &HostName, lease: &Lease) {
        let until = self.clock.monotonic_ms().saturating_add(lease.surely_over().as_millis());
        let mut memory = self.lock();
        let known = memory.promised.entry((group.clone(), host.clone())).or_default();
        *known = (*known).max(until);
    }

    /// `Ok`: no lease from any leader can still be valid on this host, and for how long that has
    /// been so. `Err`: how long one may still be valid. `term` is the leader term that asks. What
    /// was remembered in another term does not count.
    pub fn surely_over(&self, term: u64, group: &GroupName, host: &HostName) -> Result<Span, Span> {
        let now = self.clock.monotonic_ms();
        let memory = self.lock();
        let Some(since) = memory.leading_since.filter(|_| memory.term == term) else { return Err(Span::from_secs(1)) };
        let inherited = since.saturating_add(memory.longest.get(group).map_or(0, |span| span.as_millis()));
        let promised = memory.promised.get(&(group.clone(), host.clone())).copied().unwrap_or(0);
        let end = inherited.max(promised);
        if now >= end { Ok(Span(now - end)) } else { Err(Span(end - now)) }
    }
}

/// Whether the host belongs to a group with a lease, whatever its part is. Standbys must also hear
/// that they are up to date.
fn is_leased(state: &State, host: &HostName) -> bool {
    let leased = state.groups.values().filter(|group| group.definition.lease.is_some());
    leased.into_iter().any(|group| group.definition.hosts.contains(host))
}
