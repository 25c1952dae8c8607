//! TCP probes: this coordinator connects to an endpoint and closes the connection, to check whether anything listens
//! there.
//!
//! This is the only place where a coordinator connects to a group's hosts, and it sends no data. It never connects to
//! agents; they connect to the coordinators.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use baton_engine::connection_check::{ConnectionOutcome, EndpointConnectionResult, REASON_BYTES_MAX};
use baton_model::time::TimeSpan;
use baton_platform::{
    address::HostPort,
    dial::{DialError, Dialer, FailedConnectAttempt},
};
use baton_proto::v1::{TriedConnection, tried_connection::Result as ProbeResultKind};
use futures::{StreamExt as _, stream};

/// Limit on endpoints that are probed concurrently.
const MAX_CONCURRENT_PROBES: usize = 16;
/// Upper bound on the timeout for one connection and for its DNS lookup, regardless of the runbook.
pub const MAX_PROBE_TIMEOUT: Duration = Duration::from_secs(60);

/// Probes TCP endpoints. Cheap to clone.
#[derive(Clone)]
pub struct TcpProber {
    dial: Arc<dyn Dialer>,
}

impl TcpProber {
    pub fn new(dial: Arc<dyn Dialer>) -> Self {
        Self { dial }
    }

    /// Probes each endpoint once. The results are in the same order.
    pub async fn probe_all(&self, endpoints: Vec<String>, timeout: TimeSpan) -> Vec<EndpointConnectionResult> {
        let timeout = timeout.to_std().min(MAX_PROBE_TIMEOUT);
        let tried = stream::iter(endpoints).map(|endpoint| async move {
            let connection = self.probe(&endpoint, timeout).await;
            EndpointConnectionResult { endpoint, connection }
        });
        tried.buffered(MAX_CONCURRENT_PROBES).collect().await
    }

    async fn probe(&self, endpoint: &str, timeout: Duration) -> ConnectionOutcome {
        let address: HostPort = match endpoint.parse() {
            Ok(address) => address,
            Err(error) => return ConnectionOutcome::CannotTell { why: truncate_reason(&format!("{error}")) },
        };
        match self.dial.reach(&address, timeout).await {
            Ok(_) => ConnectionOutcome::Made,
            Err(DialError::Unresolved(error)) => {
                ConnectionOutcome::CannotTell { why: truncate_reason(&error.to_string()) }
            }
            Err(DialError::Tried(attempts)) => classify_attempts(address.host(), &attempts),
        }
    }
}

/// An endpoint counts as down only if every address of the host is down. An address that could not be tried makes the
/// result inconclusive.
fn classify_attempts(host: &str, attempts: &[FailedConnectAttempt]) -> ConnectionOutcome {
    let detail = match attempts {
        [only] if only.address == host => truncate_reason(&reason(&only.error)),
        _ => format_attempts(attempts),
    };
    if attempts.iter().all(|attempt| is_remote_error(&attempt.error)) {
        ConnectionOutcome::NotMade { why: detail }
    } else {
        ConnectionOutcome::CannotTell { why: detail }
    }
}

/// Formats attempts as `10.0.0.1, 10.0.1.1: refused; 10.0.2.1: no answer within 5s`. If that is too long for a log
/// entry, it is truncated and prefixed with the number of addresses.
fn format_attempts(attempts: &[FailedConnectAttempt]) -> String {
    let mut found: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for attempt in attempts {
        found.entry(reason(&attempt.error)).or_default().insert(&attempt.address);
    }
    let text = found.into_iter().map(|(reason, addresses)| {
        let addresses: Vec<&str> = addresses.into_iter().collect();
        format!("{}: {reason}", addresses.join(", "))
    });
    let text = text.collect::<Vec<_>>().join("; ");
    if text.len() > REASON_BYTES_MAX { truncate_reason(&format!("{} addresses: {text}", attempts.len())) } else { text }
}

fn reason(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "refused".to_owned(),
        _ => error.to_string(),
    }
}

/// Whether the error is caused by the remote side. An unknown name or a lack of file descriptors is a local problem.
fn is_remote_error(error: &io::Error) -> bool {
    use io::ErrorKind::{
        ConnectionAborted, ConnectionRefused, ConnectionReset, HostUnreachable, NetworkUnreachable, TimedOut,
    };
    matches!(
        error.kind(),
        ConnectionRefused | TimedOut | HostUnreachable | NetworkUnreachable | ConnectionReset | ConnectionAborted
    )
}

/// Truncates the text to the length that a log entry accepts.
pub fn truncate_reason(text: &str) -> String {
    text[..text.floor_char_boundary(REASON_BYTES_MAX)].to_owned()
}

/// Converts a probe result to its gRPC form.
pub fn to_wire(observed: EndpointConnectionResult) -> TriedConnection {
    let (result, detail) = match observed.connection {
        ConnectionOutcome::Made => (ProbeResultKind::Made, String::new()),
        ConnectionOutcome::NotMade { why: detail } => (ProbeResultKind::NotMade, detail),
        ConnectionOutcome::CannotTell { why: detail } => (ProbeResultKind::CannotTell, detail),
    };
    TriedConnection { endpoint: observed.endpoint, result: result.into(), why: detail }
}

/// Converts a probe result from its gRPC form. A result kind that is unknown to this Baton version counts as
/// inconclusive.
pub fn from_wire(tried: TriedConnection) -> EndpointConnectionResult {
    let detail = truncate_reason(&tried.why);
    let connection = match tried.result() {
        ProbeResultKind::Made => ConnectionOutcome::Made,
        ProbeResultKind::NotMade => ConnectionOutcome::NotMade { why: detail },
        ProbeResultKind::CannotTell | ProbeResultKind::Unspecified => ConnectionOutcome::CannotTell { why: detail },
    };
    EndpointConnectionResult { endpoint: tried.endpoint, connection }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use baton_platform::dial::{BoxedByteStream, HostResolver, TcpDialer, connect, reach};

    use super::*;

    /// A fake network in which every name resolves to these addresses.
    struct StaticDnsResolver(Vec<SocketAddr>);

    #[async_trait::async_trait]
    impl HostResolver for StaticDnsResolver {
        async fn resolve(&self, _: &str, _: u16) -> io::Result<Vec<SocketAddr>> {
            Ok(self.0.clone())
        }
    }

    #[async_trait::async_trait]
    impl Dialer for StaticDnsResolver {
        async fn dial(&self, address: &HostPort) -> io::Result<BoxedByteStream> {
            Ok(Box::new(connect(self, address.host(), address.port()).await?))
        }
        async fn reach(&self, address: &HostPort, timeout: Duration) -> Result<BoxedByteStream, DialError> {
            Ok(Box::new(reach(self, address.host(), address.port(), timeout).await?))
        }
    }

    async fn listener(ip: [u8; 4]) -> (tokio::net::TcpListener, SocketAddr) {
        let listener = tokio::net::TcpListener::bind(SocketAddr::from((ip, 0))).await.expect("a port");
        let address = listener.local_addr().expect("an address");
        (listener, address)
    }

    #[tokio::test]
    async fn endpoint_is_down_only_if_all_addresses_fail() {
        let (first, (second, serving)) = (listener([127, 0, 0, 1]).await.1, listener([127, 0, 0, 2]).await);
        let endpoints = || vec!["db:1".to_owned()];
        let probes = TcpProber::new(Arc::new(StaticDnsResolver(vec![first, serving])));
        assert_eq!(probes.probe_all(endpoints(), TimeSpan::from_secs(20)).await[0].connection, ConnectionOutcome::Made);
        drop(second);
        let detail = "127.0.0.1, 127.0.0.2: refused".to_owned();
        assert_eq!(
            probes.probe_all(endpoints(), TimeSpan::from_secs(20)).await[0].connection,
            ConnectionOutcome::NotMade { why: detail }
        );
        let nowhere = TcpProber::new(Arc::new(StaticDnsResolver(Vec::new())))
            .probe_all(endpoints(), TimeSpan::from_secs(20))
            .await;
        assert!(matches!(nowhere[0].connection, ConnectionOutcome::CannotTell { .. }), "{nowhere:?}");
    }

    #[test]
    fn tcp_probe_is_inconclusive_if_one_address_cannot_be_tried() {
        let attempt =
            |address: &str, kind| FailedConnectAttempt { address: address.to_owned(), error: io::Error::from(kind) };
        let timed_out = attempt("10.0.0.1", io::ErrorKind::TimedOut);
        let untried = attempt("10.0.0.2", io::ErrorKind::AddrNotAvailable);
        assert!(matches!(classify_attempts("db", &[timed_out, untried]), ConnectionOutcome::CannotTell { .. }));
        let many: Vec<FailedConnectAttempt> =
            (0..99).map(|number| attempt(&format!("10.0.0.{number}"), io::ErrorKind::TimedOut)).collect();
        let ConnectionOutcome::NotMade { why: detail } = classify_attempts("db", &many) else {
            panic!("every address timed out")
        };
        assert!(
            detail.starts_with("99 addresses: 10.0.0.0, 10.0.0.1, ") && detail.len() <= REASON_BYTES_MAX,
            "{detail}"
        );
    }

    #[tokio::test]
    async fn tcp_probe_distinguishes_open_refused_and_unresolvable_endpoints() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let open = listener.local_addr().expect("an address").to_string();
        let gone = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let closed = gone.local_addr().expect("an address").to_string();
        drop(gone);
        let endpoints = vec![open.clone(), closed.clone(), "no-such-host.invalid:1".to_owned(), "nonsense".to_owned()];
        let observed = TcpProber::new(Arc::new(TcpDialer)).probe_all(endpoints, TimeSpan::from_secs(20)).await;
        assert_eq!(observed[0], EndpointConnectionResult { endpoint: open, connection: ConnectionOutcome::Made });
        assert_eq!(
            observed[1],
            EndpointConnectionResult {
                endpoint: closed,
                connection: ConnectionOutcome::NotMade { why: "refused".to_owned() }
            }
        );
        for inconclusive in &observed[2..] {
            assert!(matches!(inconclusive.connection, ConnectionOutcome::CannotTell { .. }), "{inconclusive:?}");
        }
        assert_eq!(truncate_reason(&"ä".repeat(300)).len(), REASON_BYTES_MAX);
    }
}
