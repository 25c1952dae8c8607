//! A thousand clients without a certificate connect while a run is open. All are rejected, and authenticated clients
//! are not blocked.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use baton_platform::identity::OperatorRole;
use baton_system_tests::{TestInstallation, WAIT_TIMEOUT, fault_target::ProcessUnderTest};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustls::pki_types::{CertificateDer, ServerName, pem::PemObject as _};

use super::finish_run;

const UNAUTHENTICATED_CLIENTS: usize = 1000;
/// The number of threads that perform TLS handshakes concurrently. All clients open their TCP connections beforehand.
const THREADS: usize = 25;

/// Raises the open file limit to allow a thousand connections. The coordinator inherits the limit from the test.
pub fn raise_open_files() {
    let now = getrlimit(Resource::Nofile);
    let wanted = now.maximum.map_or(8192, |maximum| maximum.min(8192));
    if now.current.is_some_and(|current| current < wanted) {
        setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum: now.maximum }).expect("below the maximum");
    }
}

fn anonymous(world: &TestInstallation) -> Arc<rustls::ClientConfig> {
    let ca = world.cluster.operator("operator", OperatorRole::Admin).expect("an identity").join("ca.pem");
    let mut roots = rustls::RootCertStore::empty();
    for certificate in CertificateDer::pem_file_iter(&ca).expect("a file") {
        roots.add(certificate.expect("a certificate")).expect("a root");
    }
    Arc::new(
        rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_root_certificates(roots)
            .with_no_client_auth(),
    )
}

/// Opens the connections without sending anything.
fn open_idle_connections(world: &TestInstallation, number: usize) -> Vec<TcpStream> {
    let address = world.cluster.coordinator_address(number);
    let one = || {
        let stream = TcpStream::connect(address).expect("connect to the coordinator");
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a timeout");
        stream
    };
    (0..UNAUTHENTICATED_CLIENTS).map(|_| one()).collect()
}

/// Finishes the run, which waits at its first gate.
pub fn assert_clients_are_rejected_while_run_continues(world: &TestInstallation, run: &str) {
    let leader = world.cluster.wait_for_leader(WAIT_TIMEOUT).expect("a leader");
    let target = ProcessUnderTest::Coordinator(leader);
    let (config, name) =
        (anonymous(world), ServerName::IpAddress(world.cluster.coordinator_address(leader).ip().into()));
    let log = target.log(world).len();
    let streams = open_idle_connections(world, leader);
    let refused = AtomicUsize::new(0);
    thread::scope(|scope| {
        let mut parts: Vec<Vec<TcpStream>> = (0..THREADS).map(|_| Vec::new()).collect();
        streams.into_iter().enumerate().for_each(|(number, stream)| parts[number % THREADS].push(stream));
        for part in parts {
            let (config, name, refused) = (&config, &name, &refused);
            scope.spawn(move || {
                for mut socket in part {
                    let mut session = rustls::ClientConnection::new(config.clone(), name.clone()).expect("a client");
                    let mut stream = rustls::Stream::new(&mut session, &mut socket);
                    let answer =
                        stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").and_then(|()| stream.read(&mut [0; 64]));
                    let error = answer.expect_err("nothing is answered").to_string();
                    assert!(error.contains("CertificateRequired"), "{error}");
                    refused.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        // While the handshakes are being rejected, operator commands must still succeed and the run must continue.
        for gate in ["first", "second", "third"] {
            let output = world.baton(&["status"]);
            assert_eq!(output.code, 0, "{output:?}");
            world.wait_for_gate(gate, 1);
            world.release(gate);
        }
    });
    assert_eq!(refused.load(Ordering::Relaxed), UNAUTHENTICATED_CLIENTS);
    finish_run(world, run);
    let log = target.log(world)[log..].to_owned();
    let logged = log.lines().filter(|line| line.contains("BTN-0301")).count();
    assert!(logged > 0, "the log must give the reason for the rejections: {log}");
}
