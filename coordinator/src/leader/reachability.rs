//! The hosts that the coordinators reach. One coordinator's broken uplink decides nothing: a
//! verdict needs a majority.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use baton_engine::{connection_check::ConnectionCheck, failure_detection::Voice, level::Level};
use baton_log::Log;
use baton_model::{
    assignment::Seen,
    ids::HostName,
    time::{Moment, Span},
};
use baton_platform::{clock::Clock, tls::ReloadableTls};
use baton_proto::v1::{ReachedReply, ReachedRequest, TryConnectionsRequest, coordinators_client::CoordinatorsClient};
use baton_wire::{assignment, length::SEEN_BYTES_MAX};
use futures::future::join_all;
use tokio_util::sync::CancellationToken;

use super::{Fellow, Fellows};
use crate::{
    api::peer::certificate_end,
    levels::Levels,
    peer_clocks::{ClockReading, PeerClocks},
    probes::{self, PATIENCE_MAX, Probes},
    replica::Replica,
    sessions::Sessions,
};

/// How long another coordinator may take to answer.
const PATIENCE: Duration = Duration::from_secs(2);
/// The same during a failover, for a coordinator that did not answer the last question.
const PATIENCE_AGAIN: Duration = Duration::from_millis(100);
/// How often the peers' clocks are read.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The same until a majority has answered.
const CLOCK_RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Asks every coordinator which hosts are connected to it. A cheap handle.
#[derive(Clone)]
pub struct Reachability {
    log: Log<Replica>,
    sessions: Sessions,
    itself: String,
    clock: Arc<dyn Clock>,
    probes: Probes,
    /// `None` in a test without other coordinators.
    fellows: Option<Fellows>,
    /// This coordinator's own certificate.
    tls: Option<Arc<ReloadableTls>>,
    peer_clocks: Arc<Mutex<PeerClocks>>,
}

/// The coordinators' answers at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Survey {
    /// Coordinator → the hosts it has a session with. Those that did not answer are not here.
    pub answers: BTreeMap<String, BTreeSet<HostName>>,
    /// The same for coordinators without a vote, which may get one next.
    pub spares: BTreeMap<String, BTreeSet<HostName>>,
    /// Coordinator → the time on its clock. Those that did not answer are not here.
    pub clocks: BTreeMap<String, Moment>,
    /// Coordinator → what agents have reported to it about their components.
    pub seen: BTreeMap<String, BTreeMap<HostName, Vec<Seen>>>,
    /// Coordinators that have been up for long enough that a host which is not connected to them
    /// counts as out of their reach.
    pub settled: BTreeSet<String>,
    /// Coordinator → when its certificate ends, if it reports that.
    pub certificates: BTreeMap<String, Moment>,
    /// Coordinators whose state differs from this one's at the same log index.
    pub diverged: BTreeSet<String>,
    /// Coordinator → the authorities that it trusts, if it reports them. The first one has signed its certificate.
    pub authorities: BTreeMap<String, Vec<String>>,
    /// Coordinator → how many milliseconds its clock is ahead of the majority's time, if the skew is large.
    pub clock_skews: BTreeMap<String, i64>,
    /// The level of each member of the cluster.
    pub levels: Levels,
    /// Number of coordinators with a vote.
    pub coordinators: usize,
}

impl Survey {
    pub fn reached_by(&self, host: &HostName) -> Vec<String> {
        self.answers.iter().filter(|(_, hosts)| hosts.contains(host)).map(|(name, _)| name.clone()).collect()
    }

    pub fn not_reached_by(&self, host: &HostName) -> Vec<String> {
        self.answers.iter().filter(|(_, hosts)| !hosts.contains(host)).map(|(name, _)| name.clone()).collect()
    }

    /// The coordinators that would refuse a new connection with this one.
    pub fn untrusted_by(&self, coordinator: &str) -> Vec<String> {
        let Some(signer) = self.authorities.get(coordinator).and_then(|trusted| trusted.first()) else {
            return Vec::new();
        };
        self.authorities.iter().filter(|(_, trusted)| !trusted.contains(signer)).map(|(name, _)| name.clone()).collect()
    }

    /// What each coordinator that answered knows.
    pub fn voices(&self) -> Vec<Voice> {
        let voice = |(name, reached): (&String, &BTreeSet<HostName>)| Voice {
            coordinator: name.clone(),
            settled: self.settled.contains(name),
            reached: reached.clone(),
            seen: self.seen.get(name).cloned().unwrap_or_default(),
        };
        self.answers.iter().map(voice).collect()
    }

    /// The latest moment that has come by the clocks of most coordinators. One wrong clock decides nothing. `None` if
    /// too few of them have answered.
    pub fn time(&self) -> Option<Moment> {
        let mut clocks: Vec<Moment> = self.clocks.values().copied().collect();
        clocks.sort_unstable();
        clocks.into_iter().rev().nth(self.coordinators / 2)
    }

    /// Whether this moment has come by the clocks of most coordinators.
    pub fn is_past(&self, moment: Moment) -> bool {
        self.time().is_some_and(|time| time >= moment)
    }

    /// If a majority of all coordinators answered without a session with the host: their names.
    pub fn unreachable(&self, host: &HostName) -> Option<Vec<String>> {
        let without = self.not_reached_by(host);
        (without.len() > self.coordinators / 2).then_some(without)
    }
}

impl Reachability {
    pub fn new(log: Log<Replica>, sessions: Sessions, itself: String, clock: Arc<dyn Clock>, probes: Probes) -> Self {
        Self { log, sessions, itself, clock, probes, fellows: None, tls: None, peer_clocks: Arc::default() }
    }

    /// Makes it ask these coordinators too.
    pub fn among(self, fellows: Fellows) -> Self {
        Self { fellows: Some(fellows), ..self }
    }

    fn others(&self) -> Vec<Fellow> {
        self.fellows.as_ref().map(Fellows::all).unwrap_or_default()
    }

    /// Makes it report its own certificate too.
    pub fn certified(self, tls: Arc<ReloadableTls>) -> Self {
        Self { tls: Some(tls), ..self }
    }

    /// This coordinator's identity. `None` in a test without one.
    pub fn tls(&self) -> Option<&ReloadableTls> {
        self.tls.as_deref()
    }

    fn peer_clocks(&self) -> MutexGuard<'_, PeerClocks> {
        self.peer_clocks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn own_clock(&self) -> ClockReading {
        ClockReading { wall: Moment(self.clock.now_unix_ms()), monotonic_ms: self.clock.monotonic_ms() }
    }

    /// The time that a majority of the coordinators' clocks has reached. `None` until enough of them have been read.
    pub fn majority_time(&self) -> Option<Moment> {
        self.peer_clocks().majority_time(self.own_clock())
    }

    /// Reads the peers' clocks once.
    pub async fn read_clocks(&self) {
        self.ask_peers(PATIENCE_AGAIN, ReachedRequest { clock_only: true }).await;
    }

    /// Reads the peers' clocks until `stop`. Followers do this too, so that a new leader knows the time at once.
    pub async fn poll_clocks(self, stop: CancellationToken) {
        let polling = async {
            loop {
                self.read_clocks().await;
                let has_majority = self.majority_time().is_some();
                tokio::time::sleep(if has_majority { CLOCK_POLL_INTERVAL } else { CLOCK_RETRY_INTERVAL }).await;
            }
        };
        stop.run_until_cancelled(polling).await;
    }

    /// The responses of the peers that answer. Records their clocks.
    async fn ask_peers(&self, again: Duration, request: ReachedRequest) -> Vec<(Fellow, ReachedReply)> {
        let (others, voters) = (self.others(), self.voters());
        let voting = others.iter().filter(|fellow| fellow.votes).map(|fellow| fellow.name.clone()).collect();
        self.peer_clocks().set_voters(voting, voters);
        let asked = others.into_iter().map(|fellow| async move {
            let sent_ms = self.clock.monotonic_ms();
            let reply = fellow.answer(again, reached(fellow.clone(), request)).await?;
            self.peer_clocks().record(&fellow.name, Moment(reply.now_unix_ms), sent_ms, self.clock.monotonic_ms());
            Some((fellow, reply))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Has every coordinator try to connect, including this one. Those that do not answer are
    /// missing in the result.
    pub async fn sightings(&self, endpoints: &[String], timeout: Span) -> (Vec<ConnectionCheck>, usize) {
        let turns = u32::try_from(endpoints.len()).unwrap_or(u32::MAX);
        // The endpoints are not all tried at once. An attempt takes longest if nobody answers, and
        // looking up a name may take just as long.
        let patience = PATIENCE + timeout.to_std().min(PATIENCE_MAX) * (turns.div_ceil(8).max(1) + 1);
        let others = self.others();
        let asked = others.iter().filter(|fellow| fellow.votes).map(|fellow| async move {
            let mut client = CoordinatorsClient::new(fellow.channel());
            let message = TryConnectionsRequest { endpoints: endpoints.to_vec(), timeout_ms: timeout.as_millis() };
            let mut request = tonic::Request::new(message);
            request.set_timeout(patience);
            match tokio::time::timeout(patience, client.try_connections(request)).await {
                Ok(Ok(reply)) if fellow.is_itself() => {
                    let seen = reply.into_inner().tried.into_iter().take(endpoints.len()).map(probes::from_wire);
                    Some(ConnectionCheck { coordinator: fellow.name.clone(), endpoints: seen.collect() })
                }
                Ok(Err(status)) => {
                    tracing::debug!(coordinator = fellow.name, %status, "did not say what it can connect to");
                    None
                }
                Ok(Ok(_)) | Err(_) => None,
            }
        });
        let own = self.probes.try_all(endpoints.to_vec(), timeout);
        let (own, others) = futures::join!(own, join_all(asked));
        let own = ConnectionCheck { coordinator: self.itself.clone(), endpoints: own };
        let mut sightings: Vec<ConnectionCheck> = others.into_iter().flatten().chain([own]).collect();
        sightings.sort_by(|a, b| a.coordinator.cmp(&b.coordinator));
        (sightings, self.voters())
    }

    /// Number of coordinators with a vote.
    pub fn voters(&self) -> usize {
        self.log.status().members.values().filter(|member| member.voter).count()
    }

    /// Asks every coordinator what it knows.
    pub async fn survey(&self) -> Survey {
        self.survey_within(PATIENCE).await
    }

    /// Like [`Reachability::survey`], but for a failover. A coordinator that was lost together with the
    /// database would delay each question by two seconds. So it does that only once, and later questions
    /// wait for it only a moment.
    pub async fn survey_soon(&self) -> Survey {
        self.survey_within(PATIENCE_AGAIN).await
    }

    /// Whether the other coordinator has applied entries that differ from this leader's, or that this leader lacks.
    async fn has_diverged(&self, reply: &ReachedReply) -> bool {
        let is_ahead = || reply.state_index > self.log.end().1;
        if is_ahead() {
            // It may follow a newer leader instead.
            return self.log.read_index().await.is_ok() && is_ahead();
        }
        // An older version sends no digest.
        !reply.state_digest.is_empty()
            && self.log.with(|replica| replica.digests.differs(reply.state_index, &reply.state_digest))
    }

    /// `again` is how long to wait for a coordinator that did not answer the last question.
    async fn survey_within(&self, again: Duration) -> Survey {
        let replies = self.ask_peers(again, ReachedRequest::default()).await;
        let trusted = replies.iter().map(|(fellow, reply)| (fellow.name.clone(), reply.authorities.clone()));
        let own_trusted = self.tls().map(|tls| (self.itself.clone(), tls.material().authorities().to_vec()));
        let authorities = trusted.chain(own_trusted).filter(|(_, trusted)| !trusted.is_empty()).collect();
        let mut clock_skews = self.peer_clocks().skews(&self.itself, self.own_clock());
        clock_skews.retain(|name, _| *name == self.itself || replies.iter().any(|(fellow, _)| fellow.name == *name));
        let mut diverged = BTreeSet::new();
        for (fellow, reply) in &replies {
            if self.has_diverged(reply).await {
                diverged.insert(fellow.name.clone());
            }
        }
        let parsed = replies.into_iter().map(|(fellow, reply)| {
            let hosts = reply.hosts.into_iter().filter_map(|host| HostName::new(host).ok()).collect();
            let seen = reply.seen.into_iter().filter_map(|(host, seen)| {
                Some((HostName::new(host).ok()?, assignment::parse_seen("ReachedReply", &seen).ok()?))
            });
            // The first version does not report its level.
            let level = Level(reply.level).max(Level::FIRST);
            let ends = certificate_end(reply.certificate_ends_unix_s);
            (fellow, hosts, Moment(reply.now_unix_ms), seen.collect(), reply.settled, level, ends)
        });
        let mut answers: BTreeMap<String, BTreeSet<HostName>> = BTreeMap::new();
        let mut spares = BTreeMap::new();
        let mut clocks = BTreeMap::new();
        let mut seen: BTreeMap<String, BTreeMap<HostName, Vec<Seen>>> = BTreeMap::new();
        let mut settled: BTreeSet<String> = BTreeSet::new();
        let mut levels = BTreeMap::from([(self.itself.clone(), Level::OURS)]);
        let own = self.tls.as_ref().and_then(|tls| certificate_end(tls.certificate_ends_unix_s()));
        let mut certificates: BTreeMap<String, Moment> =
            own.map(|ends| (self.itself.clone(), ends)).into_iter().collect();
        for (fellow, hosts, now, told, is_settled, level, ends) in parsed {
            let name = fellow.name.clone();
            certificates.extend(ends.map(|ends| (name.clone(), ends)));
            levels.insert(name.clone(), level);
            // A coordinator without a vote reads the log too, but does not count for majorities.
            if !fellow.votes {
                spares.insert(name, hosts);
                continue;
            }
            clocks.insert(name.clone(), now);
            seen.insert(name.clone(), told);
            if is_settled {
                settled.insert(name.clone());
            }
            answers.insert(name, hosts);
        }
        clocks.insert(self.itself.clone(), Moment(self.clock.now_unix_ms()));
        answers.insert(self.itself.clone(), self.sessions.hosts().into_iter().collect());
        seen.insert(self.itself.clone(), (*self.sessions.seen()).clone());
        if self.sessions.is_settled() {
            settled.insert(self.itself.clone());
        }
        let members = self.log.status().members;
        let levels = Levels::of(members.values().map(|member| member.node.name.as_str()), &levels);
        Survey {
            answers,
            spares,
            clocks,
            seen,
            settled,
            certificates,
            diverged,
            authorities,
            clock_skews,
            levels,
            coordinators: self.voters(),
        }
    }
}

/// Asks another coordinator which hosts it reaches. `None` if it does not answer.
async fn reached(fellow: Fellow, request: ReachedRequest) -> Option<ReachedReply> {
    // Reports about thousands of components are larger than the library's usual limit.
    let mut client = CoordinatorsClient::new(fellow.channel()).max_decoding_message_size(SEEN_BYTES_MAX);
    let mut request = tonic::Request::new(request);
    request.set_timeout(PATIENCE);
    match tokio::time::timeout(PATIENCE, client.reached(request)).await {
        Ok(Ok(reply)) if fellow.is_itself() => Some(reply.into_inner()),
        Ok(Err(status)) => {
            tracing::debug!(coordinator = fellow.name, %status, "did not say whom it reaches");
            None
        }
        Ok(Ok(_)) | Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survey(answers: &[(&str, &[&str])], coordinators: usize) -> Survey {
        let host = |name: &&str| HostName::new(*name).expect("a host's name");
        let answers =
            answers.iter().map(|(name, hosts)| ((*name).to_owned(), hosts.iter().map(host).collect())).collect();
        Survey { answers, coordinators, ..Survey::default() }
    }

    /// Otherwise such a leader would start booked runs early, or give them up as late.
    #[test]
    fn a_moment_has_not_come_by_one_clock_that_is_ahead() {
        let is_past = |clocks: &[u64]| {
            let clocks = clocks.iter().enumerate().map(|(at, clock)| (format!("c{at}"), Moment(*clock))).collect();
            Survey { clocks, coordinators: 3, ..Survey::default() }.is_past(Moment(100))
        };
        assert!(!is_past(&[7_200, 99, 99]));
        assert!(!is_past(&[7_200]), "nobody else answers");
        assert!(is_past(&[7_200, 100, 99]));
    }

    #[test]
    fn one_coordinators_broken_uplink_is_no_verdict() {
        let host = HostName::new("db1").expect("a host's name");
        assert_eq!(survey(&[("c1", &[]), ("c2", &["db1"]), ("c3", &["db1"])], 3).unreachable(&host), None);
        // The others do not answer, and one coordinator of three is no majority.
        assert_eq!(survey(&[("c1", &[])], 3).unreachable(&host), None);
        let agreed = survey(&[("c1", &[]), ("c2", &[]), ("c3", &["db1"])], 3).unreachable(&host);
        assert_eq!(agreed, Some(vec!["c1".to_owned(), "c2".to_owned()]));
    }
}
