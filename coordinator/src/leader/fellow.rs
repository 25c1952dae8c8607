//! The other coordinators in the log: their addresses, and who answers there.
//!
//! An address may be wrong. A coordinator that answers in another's place would count twice, and
//! could make a majority alone or pass for one that is upgraded. So such an answer does not count.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use baton_log::Log;
use baton_platform::{
    address::Address,
    tls::{Connector, Peer},
};
use tonic::transport::Channel;

use crate::replica::Replica;

/// All others. A cheap handle.
#[derive(Clone)]
pub struct Fellows {
    log: Log<Replica>,
    connector: Connector,
    known: Arc<Mutex<BTreeMap<u64, Fellow>>>,
}

impl Fellows {
    pub fn new(log: Log<Replica>, connector: Connector) -> Self {
        Self { log, connector, known: Arc::default() }
    }

    /// Every member in the log except this one. The configuration may list others, but these do not count.
    pub fn all(&self) -> Vec<Fellow> {
        let status = self.log.status();
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        known.retain(|id, _| status.members.contains_key(id));
        let others = status.members.iter().filter(|(id, _)| **id != status.node_id);
        let others = others.filter_map(|(id, member)| {
            // The address is invalid, so this coordinator cannot answer.
            let address: Address = self.log.place(*id, &member.node).address.parse().ok()?;
            let name = &member.node.name;
            let same = known.get(id).filter(|fellow| fellow.name == *name && fellow.address == address).cloned();
            let fellow = same.unwrap_or_else(|| Fellow::new(&self.connector, name, address));
            known.insert(*id, fellow.clone());
            Some(Fellow { votes: member.voter, ..fellow })
        });
        others.collect()
    }
}

/// A cheap handle.
#[derive(Clone)]
pub struct Fellow {
    pub name: String,
    /// Without a vote it does not count when most coordinators have to agree.
    pub votes: bool,
    address: Address,
    channel: Channel,
    answering: Peer,
    /// Whether a wrong coordinator at this address was logged already.
    warned: Arc<AtomicBool>,
    /// Whether it did not answer the last question.
    is_silent: Arc<AtomicBool>,
}

impl Fellow {
    pub fn new(connector: &Connector, name: &str, address: Address) -> Self {
        let (channel, answering) = connector.channel_and_peer(&address);
        let (warned, is_silent) = (Arc::default(), Arc::default());
        Self { name: name.to_owned(), votes: true, address, channel, answering, warned, is_silent }
    }

    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Asks `question`, which must have a time limit of its own. If this coordinator did not answer the
    /// last one, the caller waits only for `again`. A later answer is still noticed, and from then on the
    /// coordinator is waited for again.
    pub async fn answer<T: Send + 'static>(
        &self,
        again: Duration,
        question: impl Future<Output = Option<T>> + Send + 'static,
    ) -> Option<T> {
        let (was_silent, is_silent) = (self.is_silent.load(Ordering::Relaxed), self.is_silent.clone());
        let asked = tokio::spawn(async move {
            let answer = question.await;
            is_silent.store(answer.is_none(), Ordering::Relaxed);
            answer
        });
        let answer = if was_silent { tokio::time::timeout(again, asked).await.ok()? } else { asked.await };
        answer.ok().flatten()
    }

    /// Whether the last answer came from this coordinator, according to its certificate.
    pub fn is_itself(&self) -> bool {
        let Some(answering) = self.answering.name() else { return false };
        let is_itself = answering.as_str() == self.name;
        if !is_itself && !self.warned.swap(true, Ordering::Relaxed) {
            let Self { name, address, .. } = self;
            tracing::warn!(
                "BTN-0165 at {address}, where {name} should be, {answering} answers: that counts for neither. Correct {name}'s address under [members] in its own coordinator.toml, and start it again."
            );
        }
        is_itself
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use baton_log::{Node, Options, Storage};
    use baton_model::time::Moment;
    use baton_platform::{
        ca::{CertificateAuthority, CreateOptions, IssueOptions},
        clock::SystemClock,
        dial::TcpDial,
        listen::{Listen as _, TcpListen},
        tls::{AcceptOptions, ConnectOptions, Incoming, ReloadableTls},
    };
    use baton_proto::v1::{
        ReachedRequest, coordinators_client::CoordinatorsClient, coordinators_server::CoordinatorsServer,
    };
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::{
        api::peer::PeerApi,
        greetings::{Greetings, Introduction},
        leader::Reachability,
        probes::Probes,
        sessions::Sessions,
    };

    fn identity(authority: &CertificateAuthority, directory: &Path, name: &str) -> Arc<ReloadableTls> {
        let (name, here) = (name.parse().expect("a name"), ["127.0.0.1".to_owned()]);
        let issued = authority.issue_coordinator(&name, &here, &IssueOptions::default(), &SystemClock::new());
        let place = directory.join(name.as_str());
        issued.expect("issued").write(&place).expect("written");
        ReloadableTls::load(place).expect("an identity")
    }

    /// If a coordinator ran on the database's host and that host was lost, each question of the failover
    /// used to take two seconds.
    #[tokio::test]
    async fn one_that_was_silent_holds_up_nobody_and_counts_again_once_it_has_answered() {
        baton_platform::tls::install_crypto_provider();
        let directory = tempfile::tempdir().expect("a directory");
        let options = CreateOptions::named("test".parse().expect("a name"));
        let authority = CertificateAuthority::create(&directory.path().join("ca"), &options, &SystemClock::new());
        let c1 = identity(&authority.expect("an authority"), directory.path(), "c1");
        let connector = Connector::new(Arc::new(TcpDial), c1, ConnectOptions::default());
        let fellow = Fellow::new(&connector, "c2", "127.0.0.1:1".parse().expect("an address"));
        let later = || async {
            tokio::task::yield_now().await;
            Some(1)
        };
        assert_eq!(fellow.answer(Duration::ZERO, later()).await, Some(1), "it was never silent");
        assert_eq!(fellow.answer(Duration::ZERO, async { None::<u8> }).await, None);
        let (says, hears) = tokio::sync::oneshot::channel::<u8>();
        assert_eq!(
            fellow.answer(Duration::ZERO, async { hears.await.ok() }).await,
            None,
            "it would be waited for still"
        );
        says.send(2).expect("the question is open");
        while fellow.is_silent.load(Ordering::Relaxed) {
            tokio::task::yield_now().await;
        }
        assert_eq!(fellow.answer(Duration::ZERO, later()).await, Some(1));
    }

    #[tokio::test]
    async fn who_answers_in_anothers_place_has_no_second_voice() {
        baton_platform::tls::install_crypto_provider();
        let directory = tempfile::tempdir().expect("a directory");
        let options = CreateOptions::named("test".parse().expect("a name"));
        let authority = CertificateAuthority::create(&directory.path().join("ca"), &options, &SystemClock::new());
        let authority = authority.expect("an authority");
        let (clock, probes) = (Arc::new(SystemClock::new()), Probes::new(Arc::new(TcpDial)));
        let (sessions, _events) = Sessions::new();

        let listener = TcpListen::bind(([127, 0, 0, 1], 0).into()).await.expect("a port");
        let address = Address::from(listener.local_addr().expect("an address"));
        let c3 = identity(&authority, directory.path(), "c3");
        let incoming = Incoming::start(listener, c3.clone(), AcceptOptions::default(), CancellationToken::new());
        let nobody = |_: u64, node: &Node| Err(format!("{node} is not there"));
        let storage = |name: &str| Storage::file(directory.path().join(name));
        let theirs = Log::open(Options::new(3, "c3"), storage("3.redb"), Replica::default(), nobody).await;
        let node = |name: &str| Node { name: name.to_owned(), address: address.to_string() };
        let itself =
            Introduction { log: theirs.expect("it opens"), cluster: "baton".to_owned(), number: 3, node: node("c3") };
        let api = PeerApi {
            sessions: sessions.clone(),
            clock: clock.clone(),
            probes: probes.clone(),
            tls: c3.clone(),
            itself,
            greetings: Greetings::default(),
            courier: crate::notices::tests::courier(""),
        };
        let server = AcceptOptions::default().server().add_service(CoordinatorsServer::new(api));
        tokio::spawn(server.serve_with_incoming(incoming));

        let c1 = identity(&authority, directory.path(), "c1");
        let connector = Connector::new(Arc::new(TcpDial), c1, ConnectOptions::default());
        let log = Log::open(Options::new(1, "c1"), storage("1.redb"), Replica::default(), nobody).await;
        let log = log.expect("it opens");
        // In the log, c2 has the address of c3. c4 is only in a file.
        let members = [(1, node("c1")), (2, node("c2")), (3, node("c3"))];
        log.initialize(members.into()).await.expect("a cluster");
        let fellows = Fellows::new(log.clone(), connector);
        let others = fellows.all();
        assert_eq!(others.iter().map(|fellow| fellow.name.as_str()).collect::<Vec<_>>(), ["c2", "c3"]);
        for fellow in &others {
            let answer = CoordinatorsClient::new(fellow.channel()).reached(ReachedRequest::default()).await;
            answer.expect("c3 answers whoever asks");
            assert_eq!(fellow.is_itself(), fellow.name == "c3", "{}", fellow.name);
        }
        let reachability = Reachability::new(log, sessions, "c1".to_owned(), clock, probes).among(fellows);
        let survey = reachability.survey().await;
        assert!(!survey.answers.contains_key("c2"), "{:?}", survey.answers);
        let ends = Moment(c3.certificate_ends_unix_s() * 1000);
        assert_eq!(survey.certificates, BTreeMap::from([("c3".to_owned(), ends)]), "its own is not known here");
    }
}
