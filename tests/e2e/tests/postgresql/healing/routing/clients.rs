//! Clients that commit through the routes. One has a new connection for each commit, so that a wrong route shows at
//! once. Another keeps its connection open.

use std::{
    collections::BTreeMap,
    net::Ipv4Addr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{namespaces::network, postgresql::PostgresServer};
use tokio::{
    net::UdpSocket,
    runtime::Runtime,
    time::{sleep, timeout},
};
use tokio_postgres::{Config, NoTls};

use super::{EstablishedClient, ROUTING_NODE, Route, VIRTUAL_IP, dns_name, dns_server, pgbouncer};
use crate::healing::{
    clients::{WriteClients, longest_gap},
    fixture::HealingOptions,
};

const ATTEMPT_INTERVAL: Duration = Duration::from_millis(250);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// A blocked commit keeps its connection slot after the client has left, so clients must not give up often.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
const SERVER_PORT: u16 = 5432;

#[derive(Default)]
struct RouteHistory {
    /// When each successful attempt started, before it looked for the primary.
    successes: Vec<Instant>,
    last_error: Option<String>,
}

/// One client for each route of the group. The clients run until their runtime is dropped.
#[derive(Clone)]
pub struct RouteClients {
    histories: Arc<Mutex<BTreeMap<Route, RouteHistory>>>,
    /// A group with routes also has one with a list of hosts.
    established: Vec<(Option<Route>, EstablishedClient)>,
}

impl RouteClients {
    /// The commits are recorded in `writes`.
    pub fn start(
        runtime: &Runtime,
        options: &HealingOptions,
        servers: &[PostgresServer],
        writes: &WriteClients,
    ) -> Self {
        let routes = &options.routes;
        let hosts = Vec::from_iter(servers.iter().map(|server| server.address.as_str())).join(",");
        let start_established = |route: Option<Route>| {
            let (name, hosts) = (route.map_or_else(|| hosts.clone(), |route| route.to_string()), hosts.clone());
            let locate = move || locate(route, hosts.clone());
            (route, EstablishedClient::start(runtime, &name, &options.bin_dir(), locate))
        };
        let established = routes.iter().copied().map(Some).chain((!routes.is_empty()).then_some(None));
        let established = established.map(start_established).collect();

        let histories = routes.iter().map(|&route| (route, RouteHistory::default())).collect();
        let clients = Self { histories: Arc::new(Mutex::new(histories)), established };
        for &route in routes {
            runtime.spawn(clients.clone().write_forever(route, writes.clone()));
        }
        clients
    }

    async fn write_forever(self, route: Route, writes: WriteClients) {
        loop {
            let started = Instant::now();
            match commit_through(route, &writes).await {
                Ok(()) => self.histories().entry(route).or_default().successes.push(started),
                Err(error) => self.histories().entry(route).or_default().last_error = Some(format!("{error:#}")),
            }
            sleep(ATTEMPT_INTERVAL).await;
        }
    }

    fn histories(&self) -> MutexGuard<'_, BTreeMap<Route, RouteHistory>> {
        self.histories.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn routes(&self) -> Vec<Route> {
        self.histories().keys().copied().collect()
    }

    /// Fails unless a client that started after `since` has committed through the route.
    pub fn check(&self, route: Route, since: Instant) -> Result<()> {
        let history = &self.histories()[&route];
        ensure!(
            history.successes.last().is_some_and(|started| *started > since),
            "clients cannot commit through {route} (last error: {})",
            history.last_error.as_deref().unwrap_or("none")
        );
        Ok(())
    }

    pub fn check_all(&self, since: Instant) -> Result<()> {
        self.routes().into_iter().try_for_each(|route| self.check(route, since))
    }

    /// Fails unless each established client has committed after `since`, except behind a route that is `stopped`.
    pub fn check_established(&self, since: Instant, stopped: Option<Route>) -> Result<()> {
        let mut running = self.established.iter().filter(|(route, _)| route.is_none() || *route != stopped);
        running.try_for_each(|(_, client)| client.check(since))
    }

    /// Returns the longest time without a commit through the route between `since` and now.
    pub fn longest_outage(&self, route: Route, since: Instant) -> Duration {
        longest_gap(since, self.histories()[&route].successes.iter().copied())
    }
}

async fn locate(route: Option<Route>, hosts: String) -> Result<String> {
    Ok(match route {
        None => format!("host={hosts} target_session_attrs=read-write"),
        Some(Route::VirtualIp) => format!("host={VIRTUAL_IP}"),
        Some(Route::Dns) => format!("host={}", timeout(CONNECT_TIMEOUT, resolve()).await??),
        Some(Route::PgBouncer) => {
            format!("host={} port={} dbname={}", network::address(ROUTING_NODE), pgbouncer::PORT, pgbouncer::ENTRIES[0])
        }
    })
}

async fn commit_through(route: Route, writes: &WriteClients) -> Result<()> {
    match route {
        Route::VirtualIp => commit_at(VIRTUAL_IP, SERVER_PORT, "postgres", writes).await,
        Route::Dns => {
            let address = timeout(CONNECT_TIMEOUT, resolve()).await.context("BIND does not respond")?;
            commit_at(address.context("cannot resolve the name")?, SERVER_PORT, "postgres", writes).await
        }
        Route::PgBouncer => {
            for entry in pgbouncer::ENTRIES {
                commit_at(network::address(ROUTING_NODE), pgbouncer::PORT, entry, writes).await?;
            }
            Ok(())
        }
    }
}

async fn commit_at(address: Ipv4Addr, port: u16, database: &str, writes: &WriteClients) -> Result<()> {
    let mut config = Config::new();
    config.hostaddr(address.into()).port(port).dbname(database).user("postgres").password(pgbouncer::PASSWORD);
    let attempt = async {
        let (client, connection) = timeout(CONNECT_TIMEOUT, config.connect(NoTls)).await.context("no connection")??;
        // The connection ends when the client is dropped. The client also receives its errors.
        let commit = async move { writes.commit(&client, None).await };
        timeout(COMMIT_TIMEOUT, async { tokio::join!(commit, connection).0 }).await.context("the commit hangs")?
    };
    attempt.await.with_context(|| format!("{address}:{port}/{database}"))
}

/// Asks BIND for the primary's A record (RFC 1035). Starting `dig` for each connection would take too much CPU time.
async fn resolve() -> Result<Ipv4Addr> {
    const HEADER_WITH_ONE_QUESTION: [u8; 12] = [0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    const TYPE_A_CLASS_IN: [u8; 4] = [0, 1, 0, 1];
    const ANSWER_COUNT_OFFSET: usize = 6;
    /// The compressed name, type, class, TTL and length of a record.
    const RECORD_HEADER_BYTES: usize = 12;

    let mut query = HEADER_WITH_ONE_QUESTION.to_vec();
    for label in dns_name().split('.').chain([""]) {
        query.push(label.len().try_into()?);
        query.extend(label.bytes());
    }
    query.extend(TYPE_A_CLASS_IN);
    let (socket, mut response) = (UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?, [0; 512]);
    socket.connect(dns_server()).await?;
    socket.send(&query).await?;
    socket.recv(&mut response).await?;
    let answers = u16::from_be_bytes(response[ANSWER_COUNT_OFFSET..][..2].try_into()?);
    ensure!(answers == 1, "it has {answers} records");
    // The response repeats the query before its first record.
    Ok(<[u8; 4]>::try_from(&response[query.len() + RECORD_HEADER_BYTES..][..4])?.into())
}
