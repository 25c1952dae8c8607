//! Polls the coordinators for the hosts that they reach, their clocks and their health.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use baton_engine::level::FeatureLevel;
use baton_log::RaftLog;
use baton_model::{
    assignment::ComponentProbeResult,
    ids::{HostName, SiteName},
    time::Moment,
};
use baton_platform::{clock::Clock, identity::Identity, tls::ReloadableTlsIdentity};
use baton_proto::v1::{ReachedReply, ReachedRequest, coordinators_client::CoordinatorsClient};
use baton_wire::{assignment, length::COMPONENT_REPORTS_BYTES_MAX};
use futures::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::clients::{PeerClient, PeerClients};
use super::round_trips::PeerRoundTrips;
use crate::{
    agents::{sessions::AgentSessionRegistry, silence},
    peers::{
        clocks::{ClockReading, PeerClocks},
        feature_levels::MemberFeatureLevels,
        missing_agents::MissingAgentTracker,
        tcp_probe::TcpProber,
    },
    state::replica::StateReplica,
};

mod connection_checks;
mod snapshot;

pub use snapshot::ReachabilitySnapshot;

/// Timeout for a peer's response.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout during a failover for a peer that did not respond to the last request.
const UNRESPONSIVE_PEER_TIMEOUT: Duration = Duration::from_millis(100);
/// Timeout for a peer's response while this coordinator has no quorum.
const NO_QUORUM_PEER_TIMEOUT: Duration = Duration::from_millis(300);
/// A coordinator's disk counts as stalled once a write to its Raft log has taken this long.
const DISK_STALL_TIME: Duration = Duration::from_secs(5);
/// The pause between requests to a peer while the leader waits for a majority to agree.
const REPOLL_INTERVAL: Duration = Duration::from_millis(25);
/// How often the peers' clocks are read.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The clock poll interval until a majority has responded.
const CLOCK_RETRY_INTERVAL: Duration = Duration::from_millis(250);
const IDENTITY_ERROR_CHARS_MAX: usize = 400;

/// Polls every coordinator for the hosts connected to it. Clones share state.
#[derive(Clone)]
pub struct ReachabilityPoller {
    log: RaftLog<StateReplica>,
    sessions: AgentSessionRegistry,
    local_name: String,
    site: Option<SiteName>,
    clock: Arc<dyn Clock>,
    probes: TcpProber,
    /// `None` in a test without other coordinators.
    peers: Option<PeerClients>,
    /// This coordinator's own certificate.
    tls: Option<Arc<ReloadableTlsIdentity>>,
    peer_clocks: Arc<Mutex<PeerClocks>>,
    round_trips: Arc<Mutex<PeerRoundTrips>>,
    missing_agents: Arc<Mutex<MissingAgentTracker>>,
}

impl ReachabilityPoller {
    pub fn new(
        log: RaftLog<StateReplica>,
        sessions: AgentSessionRegistry,
        local_name: String,
        clock: Arc<dyn Clock>,
        probes: TcpProber,
    ) -> Self {
        Self {
            log,
            sessions,
            local_name,
            site: None,
            clock,
            probes,
            peers: None,
            tls: None,
            peer_clocks: Arc::default(),
            round_trips: Arc::default(),
            missing_agents: Arc::default(),
        }
    }

    pub fn with_peers(self, peers: PeerClients) -> Self {
        Self { peers: Some(peers), ..self }
    }

    pub fn with_site(self, site: Option<SiteName>) -> Self {
        Self { site, ..self }
    }

    fn peer_clients(&self) -> Vec<PeerClient> {
        self.peers.as_ref().map(PeerClients::all).unwrap_or_default()
    }

    /// Includes this coordinator's own certificate in the snapshots.
    pub fn with_tls(self, tls: Arc<ReloadableTlsIdentity>) -> Self {
        Self { tls: Some(tls), ..self }
    }

    /// This coordinator's identity. `None` in a test without one.
    pub fn tls(&self) -> Option<&ReloadableTlsIdentity> {
        self.tls.as_deref()
    }

    fn revoked_hosts(&self) -> BTreeSet<HostName> {
        let clients = self.tls().into_iter().flat_map(ReloadableTlsIdentity::revoked_clients);
        let agents = clients.filter(|client| matches!(client, Identity::Agent { .. }));
        agents.filter_map(|agent| HostName::new(agent.name().as_str()).ok()).collect()
    }

    fn own_clock(&self) -> ClockReading {
        ClockReading { wall: Moment(self.clock.now_unix_ms()), monotonic_ms: self.clock.monotonic_ms() }
    }

    /// The time that a majority of the coordinators' clocks has reached. `None` until enough of them have been read.
    pub fn majority_time(&self) -> Option<Moment> {
        self.peer_clocks.lock().majority_time(self.own_clock())
    }

    /// Reads the peers' clocks once.
    pub async fn read_clocks(&self) {
        self.poll_peers(UNRESPONSIVE_PEER_TIMEOUT, None, ReachedRequest { clock_only: true }).await;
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

    /// Returns the responses of the reachable peers, and records their clocks. `limit` caps the wait for every peer.
    async fn poll_peers(
        &self,
        short_timeout: Duration,
        limit: Option<Duration>,
        request: ReachedRequest,
    ) -> Vec<(PeerClient, ReachedReply)> {
        let (others, voters) = (self.peer_clients(), self.voters());
        let voting = others.iter().filter(|peer| peer.is_voter).map(|peer| peer.name.clone()).collect();
        self.peer_clocks.lock().set_voters(voting, voters);
        let requests = others.into_iter().map(|peer| async move {
            let sent_ms = self.clock.monotonic_ms();
            let reply = peer.call(short_timeout, query_reached_hosts(peer.clone(), request));
            let reply = match limit {
                Some(limit) => tokio::time::timeout(limit, reply).await.ok()??,
                None => reply.await?,
            };
            self.peer_clocks.lock().record(&peer.name, Moment(reply.now_unix_ms), sent_ms, self.clock.monotonic_ms());
            self.round_trips.lock().record(&peer.name, sent_ms, self.clock.monotonic_ms(), self.log.heartbeat_ms());
            Some((peer, reply))
        });
        join_all(requests).await.into_iter().flatten().collect()
    }

    /// The number of voting coordinators.
    pub fn voters(&self) -> usize {
        self.log.status().members.values().filter(|member| member.voter).count()
    }

    /// Asks every coordinator which hosts it can currently reach.
    pub async fn snapshot(&self) -> ReachabilitySnapshot {
        self.snapshot_with_timeout(PEER_TIMEOUT, None).await
    }

    /// Polls every coordinator, but waits only briefly, because most are expected not to respond.
    pub async fn snapshot_without_quorum(&self) -> ReachabilitySnapshot {
        self.snapshot_with_timeout(PEER_TIMEOUT, Some(NO_QUORUM_PEER_TIMEOUT)).await
    }

    /// Polls every coordinator, but waits only briefly for one that did not answer last time. During a failover, a lost
    /// coordinator would otherwise delay every poll by two seconds.
    pub async fn quick_snapshot(&self) -> ReachabilitySnapshot {
        self.snapshot_with_timeout(UNRESPONSIVE_PEER_TIMEOUT, None).await
    }

    /// Polls the voters repeatedly, and returns as soon as their responses satisfy `is_conclusive`. A lost coordinator
    /// therefore causes no delay. After `timeout`, it returns once a majority has responded, or has failed to.
    ///
    /// The snapshot contains only the reachable hosts and their component health.
    pub async fn poll_until(
        &self,
        timeout: Duration,
        mut is_conclusive: impl FnMut(&ReachabilitySnapshot) -> bool,
    ) -> ReachabilitySnapshot {
        let poll = |peer: PeerClient, delay: Duration| async move {
            tokio::time::sleep(delay).await;
            (query_reached_hosts(peer.clone(), ReachedRequest::default()).await, peer)
        };
        let voters = self.peer_clients().into_iter().filter(|peer| peer.is_voter);
        let mut requests: FuturesUnordered<_> = voters.map(|peer| poll(peer, Duration::ZERO)).collect();
        let mut survey = ReachabilitySnapshot { coordinators: self.voters(), ..ReachabilitySnapshot::default() };
        let started = Instant::now();
        loop {
            survey.applied.insert(self.local_name.clone(), self.log.with(|replica| replica.state.index));
            self.record_own_sessions(&mut survey);
            let has_majority = survey.connected_hosts.len() > survey.coordinators / 2;
            let limit = if has_majority { timeout } else { timeout.max(PEER_TIMEOUT) };
            if is_conclusive(&survey) || started.elapsed() >= limit {
                return survey;
            }
            tokio::select! {
                Some((reply, peer)) = requests.next() => {
                    if let Some(reply) = reply {
                        survey.record(&peer.name, parse_hosts(&reply), parse_observations(&reply), reply.settled);
                        survey.applied.insert(peer.name.clone(), reply.state_index);
                    }
                    requests.push(poll(peer, REPOLL_INTERVAL));
                }
                () = tokio::time::sleep(REPOLL_INTERVAL) => {}
            }
        }
    }

    /// Whether the peer's state has diverged from this leader's: the peer has applied different Raft log entries, or
    /// entries that the leader does not have.
    async fn has_diverged(&self, reply: &ReachedReply) -> bool {
        let is_ahead = || reply.state_index > self.log.last_log_position().1;
        if is_ahead() {
            // The peer's log index may be higher because the peer follows a newer leader. A higher index proves
            // divergence only if this coordinator is still the leader.
            return self.log.read_index().await.is_ok() && is_ahead();
        }
        // An older version sends no digest.
        !reply.state_digest.is_empty()
            && self.log.with(|replica| replica.digests.differs(reply.state_index, &reply.state_digest))
    }

    /// Polls every coordinator. `short_timeout` applies to peers that did not respond to the last request.
    async fn snapshot_with_timeout(&self, short_timeout: Duration, limit: Option<Duration>) -> ReachabilitySnapshot {
        let replies = self.poll_peers(short_timeout, limit, ReachedRequest::default()).await;
        let writes =
            replies.iter().map(|(peer, reply)| (peer.name.clone(), Duration::from_millis(reply.log_write_pending_ms)));
        let writes = writes.chain([(self.local_name.clone(), self.log.write_pending_for())]);
        let stalled_disks = writes.filter(|(_, pending)| *pending >= DISK_STALL_TIME).collect();
        let trusted = replies.iter().map(|(peer, reply)| (peer.name.clone(), reply.authorities.clone()));
        let own_trusted = self.tls().map(|tls| (self.local_name.clone(), tls.material().authorities().to_vec()));
        let trusted_cas = trusted.chain(own_trusted).filter(|(_, trusted)| !trusted.is_empty()).collect();
        let errors = replies.iter().map(|(peer, reply)| (&peer.name, reply.identity_error.as_str()));
        let own_error = self.tls().and_then(ReloadableTlsIdentity::reload_error);
        let errors = errors.chain(own_error.as_deref().map(|error| (&self.local_name, error.as_str())));
        let identity_errors =
            errors.filter_map(|(name, error)| Some((name.clone(), parse_identity_error(error)?))).collect();
        let mut clock_skews = self.peer_clocks.lock().skews(&self.local_name, self.own_clock());
        clock_skews.retain(|name, _| *name == self.local_name || replies.iter().any(|(peer, _)| peer.name == *name));
        // A coordinator without a site sends an empty text, which is not a name.
        let sites = replies.iter().filter_map(|(peer, reply)| Some((peer.name.clone(), reply.site.parse().ok()?)));
        let sites = sites.chain(self.site.clone().map(|site| (self.local_name.clone(), site))).collect();
        let unreachable_voters =
            replies.iter().map(|(peer, reply)| (peer.name.clone(), reply.unreachable_voters.clone())).collect();
        let mut diverged = BTreeSet::new();
        for (peer, reply) in &replies {
            if self.has_diverged(reply).await {
                diverged.insert(peer.name.clone());
            }
        }

        let mut survey = ReachabilitySnapshot {
            unreachable_voters,
            identity_errors,
            diverged,
            stalled_disks,
            trusted_cas,
            clock_skews,
            slow_round_trips: self.round_trips.lock().slow(),
            revoked_hosts: self.revoked_hosts(),
            sites,
            coordinators: self.voters(),
            ..ReachabilitySnapshot::default()
        };
        let mut levels = BTreeMap::from([(self.local_name.clone(), FeatureLevel::SUPPORTED)]);
        for (PeerClient { name, is_voter, .. }, reply) in &replies {
            let expiry = certificate_expiry(reply.certificate_ends_unix_s);
            survey.certificates.extend(expiry.map(|expiry| (name.clone(), expiry)));
            // Baton's first release reports no feature level.
            levels.insert(name.clone(), FeatureLevel(reply.level).max(FeatureLevel::FIRST));
            // A non-voter also replicates the log, but does not count towards a majority.
            if *is_voter {
                survey.clocks.insert(name.clone(), Moment(reply.now_unix_ms));
                survey.record(name, parse_hosts(reply), parse_observations(reply), reply.settled);
            } else {
                survey.learner_hosts.insert(name.clone(), parse_hosts(reply));
            }
        }

        let expiry = self.tls().and_then(|tls| certificate_expiry(tls.certificate_ends_unix_s()));
        survey.certificates.extend(expiry.map(|expiry| (self.local_name.clone(), expiry)));
        survey.clocks.insert(self.local_name.clone(), Moment(self.clock.now_unix_ms()));
        self.record_own_sessions(&mut survey);

        let members = self.log.status().members;
        survey.levels = MemberFeatureLevels::of(members.values().map(|member| member.node.name.as_str()), &levels);
        survey.missing_agents = self.missing_agents.lock().record(&survey.connected_hosts, self.clock.monotonic_ms());
        survey
    }

    fn record_own_sessions(&self, survey: &mut ReachabilitySnapshot) {
        let (hosts, health) = (silence::reachable_hosts(&self.log, &self.sessions), self.sessions.observations());
        survey.record(&self.local_name, hosts, (*health).clone(), self.sessions.is_warmed_up());
    }
}

fn parse_hosts(reply: &ReachedReply) -> BTreeSet<HostName> {
    reply.hosts.iter().filter_map(|host| HostName::new(host.as_str()).ok()).collect()
}

fn parse_observations(reply: &ReachedReply) -> BTreeMap<HostName, Vec<ComponentProbeResult>> {
    let observations = reply.seen.iter().filter_map(|(host, reports)| {
        Some((HostName::new(host.as_str()).ok()?, assignment::parse_component_reports("ReachedReply", reports).ok()?))
    });
    observations.collect()
}

/// Asks a peer which hosts it reaches. `None` if it does not respond.
async fn query_reached_hosts(peer: PeerClient, request: ReachedRequest) -> Option<ReachedReply> {
    // Raise the gRPC message size limit, because reports about thousands of components exceed the default.
    let mut client = CoordinatorsClient::new(peer.channel()).max_decoding_message_size(COMPONENT_REPORTS_BYTES_MAX);
    let mut request = tonic::Request::new(request);
    request.set_timeout(PEER_TIMEOUT);
    match tokio::time::timeout(PEER_TIMEOUT, client.reached(request)).await {
        Ok(Ok(reply)) if peer.has_expected_identity() => Some(reply.into_inner()),
        Ok(Err(status)) => {
            tracing::debug!(coordinator = peer.name, %status, "peer reachability request failed");
            None
        }
        Ok(Ok(_)) | Err(_) => None,
    }
}

/// Converts a certificate expiry time reported by an agent or coordinator. `None` if it reported none.
pub fn certificate_expiry(unix_s: u64) -> Option<Moment> {
    (unix_s > 0).then(|| Moment(unix_s.saturating_mul(1000)))
}

/// Shortens the reason why an agent or coordinator cannot load its identity files. `None` if it reported none.
pub fn parse_identity_error(reported: &str) -> Option<String> {
    (!reported.is_empty()).then(|| baton_encoding::truncate_chars(reported, IDENTITY_ERROR_CHARS_MAX))
}
