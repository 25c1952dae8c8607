//! Tests the accept loop with misbehaving clients and with an in-memory network.

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use baton_platform::{
    address::HostPort,
    dial::{BoxedByteStream, Dialer, TcpDialer},
    listen::{ConnectionListener, TcpConnectionListener},
    tls::{ConnectOptions, IncomingTlsConnections, MtlsConnector, TlsAcceptOptions},
};
use futures::StreamExt;
use tokio::{
    io::AsyncReadExt,
    net::{TcpListener, TcpStream},
    sync::mpsc,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;

use crate::installation::*;

async fn connect_idle(address: &HostPort) -> TcpStream {
    TcpStream::connect((address.host(), address.port())).await.unwrap()
}

#[tokio::test]
async fn idle_clients_do_not_count_against_handshake_limit() {
    let installation = TestPki::new();
    // The handshake timeout is far above the test's deadline, so the call must not wait for an idle client.
    let options = TlsAcceptOptions { handshake_timeout: DEADLINE * 10, handshakes_max: 1, ..Default::default() };
    let server = TestGrpcServer::start(installation.coordinator(), options).await;
    let mut held = Vec::new();
    for _ in 0..50 {
        held.push(connect_idle(&server.address).await);
    }
    call(connector(installation.agent()).channel(&server.address)).await.unwrap();
}

#[tokio::test]
async fn idle_clients_occupying_all_connection_slots_are_dropped_after_timeout() {
    let installation = TestPki::new();
    let time_limit = Duration::from_secs(2);
    let options = TlsAcceptOptions { handshake_timeout: time_limit, callers_max: 2, ..Default::default() };
    let server = TestGrpcServer::start(installation.coordinator(), options).await;
    let began = Instant::now();
    let mut first = connect_idle(&server.address).await;
    let _second = connect_idle(&server.address).await;
    call(connector(installation.agent()).channel(&server.address)).await.unwrap();
    assert!(began.elapsed() >= time_limit, "both connection slots were in use until the timeout");
    let end = timeout(DEADLINE, first.read(&mut [0])).await.expect("the silent caller is dropped");
    assert!(matches!(end, Ok(0) | Err(_)), "{end:?}");
}

#[tokio::test]
async fn connect_to_unresponsive_server_times_out() {
    let installation = TestPki::new();
    let unresponsive = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = HostPort::from(unresponsive.local_addr().unwrap());
    let options = ConnectOptions { connect_timeout: Duration::from_millis(200), ..Default::default() };
    let connector = MtlsConnector::new(Arc::new(TcpDialer), installation.agent(), options);
    let error = timeout(DEADLINE, connector.connect(&address))
        .await
        .expect("the connection attempt times out before the test deadline")
        .unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    assert_eq!(call(connector.channel(&address)).await.unwrap_err().code(), tonic::Code::Unavailable);
}

/// A listener that fails with `EMFILE` for the first few calls.
struct FdExhaustedListener {
    inner: TcpConnectionListener,
    refusals: Arc<AtomicUsize>,
}

#[async_trait]
impl ConnectionListener for FdExhaustedListener {
    async fn accept(&mut self) -> io::Result<(BoxedByteStream, SocketAddr)> {
        if self.refusals.fetch_add(1, Ordering::SeqCst) < 3 {
            return Err(io::Error::from_raw_os_error(24));
        }
        self.inner.accept().await
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }
}

#[tokio::test]
async fn accept_loop_backs_off_when_file_descriptors_run_out() {
    let installation = TestPki::new();
    let inner = TcpConnectionListener::bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
    let address = HostPort::from(inner.local_addr().unwrap());
    let refusals = Arc::new(AtomicUsize::new(0));
    let options = TlsAcceptOptions { accept_pause: Duration::from_millis(50), ..Default::default() };
    let began = Instant::now();
    let stop = serve(FdExhaustedListener { inner, refusals: refusals.clone() }, installation.coordinator(), options);
    call(connector(installation.agent()).channel(&address)).await.unwrap();
    assert!(began.elapsed() >= Duration::from_millis(150), "three refusals, three pauses");
    stop.cancel();
}

#[tokio::test]
async fn bind_error_names_address_already_in_use() {
    let first = TcpConnectionListener::bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
    let address = first.local_addr().unwrap();
    let error = TcpConnectionListener::bind(address).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
    let message = error.to_string();
    assert!(message.starts_with("BTN-0822 ") && message.contains(&address.to_string()), "{message}");
}

#[tokio::test]
async fn cancelling_incoming_stream_closes_listener() {
    let installation = TestPki::new();
    let listener = TcpConnectionListener::bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
    let stop = CancellationToken::new();
    let mut incoming =
        IncomingTlsConnections::start(listener, installation.coordinator(), TlsAcceptOptions::default(), stop.clone());
    let address = incoming.local_addr().unwrap();
    let _silent = TcpStream::connect(address).await.unwrap();
    stop.cancel();
    assert!(timeout(DEADLINE, incoming.next()).await.expect("the stream ends after cancellation").is_none());
    assert!(TcpStream::connect(address).await.is_err());
}

/// An in-memory listener, as used by simulations instead of TCP.
struct InMemoryListener(mpsc::Receiver<BoxedByteStream>);
struct InMemoryDialer(mpsc::Sender<BoxedByteStream>);

#[async_trait]
impl ConnectionListener for InMemoryListener {
    async fn accept(&mut self) -> io::Result<(BoxedByteStream, SocketAddr)> {
        match self.0.recv().await {
            Some(io) => Ok((io, SocketAddr::from(([192, 0, 2, 1], 1)))),
            None => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(SocketAddr::from(([192, 0, 2, 2], 7400)))
    }
}

#[async_trait]
impl Dialer for InMemoryDialer {
    async fn dial(&self, _: &HostPort) -> io::Result<BoxedByteStream> {
        let (ours, theirs) = tokio::io::duplex(16 * 1024);
        self.0.send(Box::new(theirs)).await.map_err(|_| io::Error::from(io::ErrorKind::ConnectionRefused))?;
        Ok(Box::new(ours))
    }
}

#[tokio::test]
async fn grpc_over_mtls_works_on_in_memory_network() {
    let installation = TestPki::new();
    let (sender, receiver) = mpsc::channel(1);
    let coordinator = installation.tls("baton://coordinator/c1", &["c1.simulated"]);
    let stop = serve(InMemoryListener(receiver), coordinator, TlsAcceptOptions::default());
    let connector =
        MtlsConnector::new(Arc::new(InMemoryDialer(sender)), installation.agent(), ConnectOptions::default());
    call(connector.channel(&"c1.simulated:7400".parse().unwrap())).await.unwrap();
    stop.cancel();
}
