//! gRPC clients for the other coordinators in the Raft membership. Each client checks its peer's identity.
//!
//! If a peer's address is wrong, a different coordinator may respond in its place. Such responses are ignored.
//! Otherwise, that coordinator would be counted twice and could form a majority alone. It could also make a peer look
//! upgraded when it is not.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use baton_log::RaftLog;
use baton_platform::{
    address::HostPort,
    tls::{ConnectedCoordinatorName, MtlsConnector},
};
use parking_lot::Mutex;
use tonic::transport::Channel;

use crate::state::replica::StateReplica;

/// Clients for all other coordinators. Clones share state.
#[derive(Clone)]
pub struct PeerClients {
    log: RaftLog<StateReplica>,
    connector: MtlsConnector,
    cache: Arc<Mutex<BTreeMap<u64, PeerClient>>>,
}

impl PeerClients {
    pub fn new(log: RaftLog<StateReplica>, connector: MtlsConnector) -> Self {
        Self { log, connector, cache: Arc::default() }
    }

    /// Every Raft member except this one. Members that are only listed in the configuration are ignored.
    pub fn all(&self) -> Vec<PeerClient> {
        let status = self.log.status();
        let mut cache = self.cache.lock();
        cache.retain(|id, _| status.members.contains_key(id));
        let others = status.members.iter().filter(|(id, _)| **id != status.node_id);
        let others = others.filter_map(|(id, member)| {
            // A peer with an invalid address cannot be reached.
            let address: HostPort = self.log.effective_address(*id, &member.node).address.parse().ok()?;
            let name = &member.node.name;
            let same = cache.get(id).filter(|peer| peer.name == *name && peer.address == address).cloned();
            let peer = same.unwrap_or_else(|| PeerClient::new(&self.connector, name, address));
            cache.insert(*id, peer.clone());
            Some(PeerClient { is_voter: member.voter, ..peer })
        });
        others.collect()
    }
}

/// A gRPC client for another coordinator. Clones share state.
#[derive(Clone)]
pub struct PeerClient {
    pub name: String,
    /// Non-voters do not count towards a majority.
    pub is_voter: bool,
    address: HostPort,
    channel: Channel,
    responder: ConnectedCoordinatorName,
    /// Whether an identity mismatch at this address has been logged.
    warned: Arc<AtomicBool>,
    /// Whether the peer failed to respond to the last request.
    is_unresponsive: Arc<AtomicBool>,
}

impl PeerClient {
    pub fn new(connector: &MtlsConnector, name: &str, address: HostPort) -> Self {
        let (channel, responder) = connector.channel_and_peer(&address);
        let (warned, is_unresponsive) = (Arc::default(), Arc::default());
        Self { name: name.to_owned(), is_voter: true, address, channel, responder, warned, is_unresponsive }
    }

    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Sends a request to the peer. `request` must enforce its own timeout. If the peer did not answer the previous
    /// request, this waits only for `short_timeout`. Any response, even a late one, restores the normal timeout.
    pub async fn call<T: Send + 'static>(
        &self,
        short_timeout: Duration,
        request: impl Future<Output = Option<T>> + Send + 'static,
    ) -> Option<T> {
        let (was_unresponsive, is_unresponsive) =
            (self.is_unresponsive.load(Ordering::Relaxed), self.is_unresponsive.clone());
        let pending = tokio::spawn(async move {
            let response = request.await;
            is_unresponsive.store(response.is_none(), Ordering::Relaxed);
            response
        });
        let response =
            if was_unresponsive { tokio::time::timeout(short_timeout, pending).await.ok()? } else { pending.await };
        response.ok().flatten()
    }

    /// Whether the last response came from the expected peer, according to its certificate.
    pub fn has_expected_identity(&self) -> bool {
        let Some(responder) = self.responder.name() else { return false };
        let is_expected = responder.as_str() == self.name;
        if !is_expected && !self.warned.swap(true, Ordering::Relaxed) {
            let Self { name, address, .. } = self;
            tracing::warn!(
                "BTN-0165 expected {name} at {address}, but {responder} responded; the response is ignored. \
                 On {name}, correct its own address under [members] in coordinator.toml, then restart \
                 {name}."
            );
        }
        is_expected
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use baton_log::{RaftNode, RaftOptions, StorageOptions};
    use baton_model::time::Moment;
    use baton_platform::{
        ca::{CaOptions, CertificateAuthority, CertificateOptions},
        clock::SystemClock,
        dial::TcpDialer,
        listen::{ConnectionListener as _, TcpConnectionListener},
        tls::{ConnectOptions, IncomingTlsConnections, ReloadableTlsIdentity, TlsAcceptOptions},
    };
    use baton_proto::v1::{
        ReachedRequest, coordinators_client::CoordinatorsClient, coordinators_server::CoordinatorsServer,
    };
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::{
        agents::sessions::AgentSessionRegistry,
        api::peer::PeerApi,
        peers::{
            discovery::{CoordinatorAddressAnnouncer, PeerAnnouncements},
            reachability::ReachabilityPoller,
            tcp_probe::TcpProber,
        },
    };

    fn identity(ca: &CertificateAuthority, directory: &Path, name: &str) -> Arc<ReloadableTlsIdentity> {
        let (name, here) = (name.parse().expect("a name"), ["127.0.0.1".to_owned()]);
        let issued = ca.issue_coordinator(&name, &here, &CertificateOptions::default(), &SystemClock::new());
        let path = directory.join(name.as_str());
        issued.expect("issued").write(&path).expect("written");
        ReloadableTlsIdentity::load(path).expect("an identity")
    }

    /// Regression test: if a coordinator was lost together with the database host, each peer request during the
    /// failover used to take two seconds.
    #[tokio::test]
    async fn unresponsive_peer_gets_short_timeout_until_next_response() {
        baton_platform::tls::install_crypto_provider();
        let directory = tempfile::tempdir().expect("a directory");
        let options = CaOptions::named("test".parse().expect("a name"));
        let ca = CertificateAuthority::create(&directory.path().join("ca"), &options, &SystemClock::new());
        let c1 = identity(&ca.expect("an authority"), directory.path(), "c1");
        let connector = MtlsConnector::new(Arc::new(TcpDialer), c1, ConnectOptions::default());
        let peer = PeerClient::new(&connector, "c2", "127.0.0.1:1".parse().expect("an address"));
        let later = || async {
            tokio::task::yield_now().await;
            Some(1)
        };
        assert_eq!(peer.call(Duration::ZERO, later()).await, Some(1), "the peer has always responded so far");
        assert_eq!(peer.call(Duration::ZERO, async { None::<u8> }).await, None);
        let (sender, receiver) = tokio::sync::oneshot::channel::<u8>();
        assert_eq!(
            peer.call(Duration::ZERO, async { receiver.await.ok() }).await,
            None,
            "the call must not wait for an unresponsive peer"
        );
        sender.send(2).expect("the request is still pending");
        while peer.is_unresponsive.load(Ordering::Relaxed) {
            tokio::task::yield_now().await;
        }
        assert_eq!(peer.call(Duration::ZERO, later()).await, Some(1));
    }

    #[tokio::test]
    async fn coordinator_answering_at_another_peers_address_is_not_counted_twice() {
        baton_platform::tls::install_crypto_provider();
        let directory = tempfile::tempdir().expect("a directory");
        let options = CaOptions::named("test".parse().expect("a name"));
        let ca = CertificateAuthority::create(&directory.path().join("ca"), &options, &SystemClock::new());
        let ca = ca.expect("an authority");
        let (clock, probes) = (Arc::new(SystemClock::new()), TcpProber::new(Arc::new(TcpDialer)));
        let (sessions, _events) = AgentSessionRegistry::new();

        let listener = TcpConnectionListener::bind(([127, 0, 0, 1], 0).into()).await.expect("a port");
        let address = HostPort::from(listener.local_addr().expect("an address"));
        let c3 = identity(&ca, directory.path(), "c3");
        let incoming =
            IncomingTlsConnections::start(listener, c3.clone(), TlsAcceptOptions::default(), CancellationToken::new());
        let unreachable_peer = |_: u64, node: &RaftNode| Err(format!("{node} is not there"));
        let storage = |name: &str| StorageOptions::file(directory.path().join(name));
        let theirs =
            RaftLog::open(RaftOptions::new(3, "c3"), storage("3.redb"), StateReplica::default(), unreachable_peer)
                .await;
        let node = |name: &str| RaftNode { name: name.to_owned(), address: address.to_string() };
        let announcer = CoordinatorAddressAnnouncer {
            log: theirs.expect("the Raft log opens"),
            cluster: "baton".to_owned(),
            node_id: 3,
            node: node("c3"),
        };
        let api = PeerApi {
            site: None,
            sessions: sessions.clone(),
            clock: clock.clone(),
            probes: probes.clone(),
            raft_connections: Default::default(),
            tls: c3.clone(),
            local: announcer,
            greetings: PeerAnnouncements::default(),
            notification_sender: crate::notifications::delivery::tests::test_sender(""),
        };
        let server = TlsAcceptOptions::default().server().add_service(CoordinatorsServer::new(api));
        tokio::spawn(server.serve_with_incoming(incoming));

        let c1 = identity(&ca, directory.path(), "c1");
        let connector = MtlsConnector::new(Arc::new(TcpDialer), c1, ConnectOptions::default());
        let log =
            RaftLog::open(RaftOptions::new(1, "c1"), storage("1.redb"), StateReplica::default(), unreachable_peer)
                .await;
        let log = log.expect("the Raft log opens");
        // The Raft membership wrongly lists coordinator c3's address for c2, so c3 answers the requests for both.
        let members = [(1, node("c1")), (2, node("c2")), (3, node("c3"))];
        log.initialize(members.into()).await.expect("a cluster");
        let peers = PeerClients::new(log.clone(), connector);
        let others = peers.all();
        assert_eq!(others.iter().map(|peer| peer.name.as_str()).collect::<Vec<_>>(), ["c2", "c3"]);
        for peer in &others {
            let response = CoordinatorsClient::new(peer.channel()).reached(ReachedRequest::default()).await;
            response.expect("c3 responds to every request");
            assert_eq!(peer.has_expected_identity(), peer.name == "c3", "{}", peer.name);
        }
        let reachability = ReachabilityPoller::new(log, sessions, "c1".to_owned(), clock, probes).with_peers(peers);
        let survey = reachability.snapshot().await;
        assert!(!survey.connected_hosts.contains_key("c2"), "{:?}", survey.connected_hosts);
        let expiry = Moment(c3.certificate_ends_unix_s() * 1000);
        assert_eq!(
            survey.certificates,
            BTreeMap::from([("c3".to_owned(), expiry)]),
            "the local certificate is not configured in this test"
        );
    }
}
