//! Greetings, in which coordinators announce their node id and address. A coordinator greets
//! all others that it can reach when its address has changed, and when it has no log.
//!
//! Raft itself calls only nodes whose right address is in its log. A greeting is not trusted:
//! whoever acts on it first checks who answers at that address ([`who_is_at`]).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use baton_engine::level::Level;
use baton_log::{Log, Node, node_id::member_number};
use baton_platform::{address::Address, tls::Connector};
use baton_proto::v1::{Greeting, coordinators_client::CoordinatorsClient};
use futures::future::join_all;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::replica::Replica;

/// How long a coordinator may take to answer a greeting.
const PATIENCE: Duration = Duration::from_secs(2);
/// Time between two greetings, as long as they are needed.
const FIRST: Duration = Duration::from_millis(500);
const EVERY: Duration = Duration::from_secs(30);
/// The same without a log. `cluster add` and the checks of a recovery wait for these greetings.
const EVERY_WHILE_EMPTY: Duration = Duration::from_secs(5);
/// After this time without a greeting, a coordinator is gone or has nothing more to announce.
const FRESH: Duration = Duration::from_secs(90);
/// An installation has a handful of coordinators.
const KEPT_MAX: usize = 64;

/// The last greeting of a coordinator.
#[derive(Debug, Clone, PartialEq)]
pub struct Greeted {
    /// The name in its certificate.
    pub name: String,
    pub said: Greeting,
    pub at: Instant,
}

/// The last greetings, by name. A cheap handle.
#[derive(Debug, Clone, Default)]
pub struct Greetings(Arc<Mutex<BTreeMap<String, Greeted>>>);

impl Greetings {
    pub fn note(&self, name: &str, said: Greeting) {
        let mut known = self.lock();
        if known.len() >= KEPT_MAX {
            known.retain(|_, greeted| greeted.at.elapsed() < FRESH);
        }
        if known.len() < KEPT_MAX || known.contains_key(name) {
            let name = name.to_owned();
            known.insert(name.clone(), Greeted { name, said, at: Instant::now() });
        }
    }

    pub fn heard(&self) -> Vec<Greeted> {
        self.lock().values().filter(|greeted| greeted.at.elapsed() < FRESH).cloned().collect()
    }

    /// The address stays valid for longer than the rest, because a coordinator stops greeting once
    /// its address is in the log.
    pub fn address_of(&self, name: &str) -> Option<String> {
        self.lock().get(name).map(|greeted| greeted.said.address.clone())
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Greeted>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What this coordinator announces about itself. A cheap handle.
#[derive(Clone)]
pub struct Introduction {
    pub log: Log<Replica>,
    pub cluster: String,
    /// Its node id.
    pub number: u64,
    /// Its name, and its address in its own file.
    pub node: Node,
}

impl Introduction {
    pub fn greeting(&self) -> Greeting {
        Greeting {
            cluster: self.cluster.clone(),
            number: self.number,
            address: self.node.address.clone(),
            disk: self.log.disk(),
            empty: self.log.is_empty(),
            level: Level::OURS.0,
            version: env!("CARGO_PKG_VERSION").to_owned(),
        }
    }

    /// Whether the log has this coordinator's present name and address.
    fn is_known(&self) -> bool {
        self.log.status().members.get(&self.number).is_some_and(|member| member.node == self.node)
    }

    /// Greets all known coordinators until `stop`, as long as the log has other data about this
    /// one. `file` has the members from the configuration.
    pub async fn run(self, connector: Connector, file: BTreeMap<u64, Node>, own: Greetings, stop: CancellationToken) {
        let mut wait = FIRST;
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = tokio::time::sleep(wait) => {}
            }
            wait = (wait * 2).min(if self.log.is_empty() { EVERY_WHILE_EMPTY } else { EVERY });
            if self.is_known() {
                continue;
            }
            // A leader's own address is taken over in the same way as any other.
            own.note(&self.node.name, self.greeting());
            let members = self.log.status().members;
            let others = file.iter().chain(members.iter().map(|(id, member)| (id, &member.node)));
            let others = others
                .filter(|(id, _)| member_number(**id) != member_number(self.number))
                .map(|(_, node)| node.address.as_str());
            let others: BTreeSet<Address> = others.filter_map(|address| address.parse().ok()).collect();
            join_all(others.iter().map(|address| greet(&connector, address, self.greeting()))).await;
        }
    }
}

/// The name in the certificate of whoever answers, and its greeting. `None` if nobody answers, or
/// only an older version.
pub async fn who_is_at(connector: &Connector, address: &str, own: Greeting) -> Option<(String, Greeting)> {
    greet(connector, &address.parse().ok()?, own).await
}

async fn greet(connector: &Connector, address: &Address, own: Greeting) -> Option<(String, Greeting)> {
    let (channel, answering) = connector.channel_and_peer(address);
    let mut client = CoordinatorsClient::new(channel);
    match tokio::time::timeout(PATIENCE, client.greet(own)).await {
        Ok(Ok(reply)) => Some((answering.name()?.to_string(), reply.into_inner())),
        Ok(Err(status)) => {
            tracing::debug!(%address, %status, "greeted nobody");
            None
        }
        Err(_) => None,
    }
}
