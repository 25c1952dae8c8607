//! A Baton installation restored from the files that an earlier release wrote. Binaries of any version can run it, but
//! only at the addresses stored in its Raft log and certificates.
//!
//! Never regenerate the recorded files. They can be unpacked into any directory, because the configurations use
//! relative paths. Only the runbooks need an absolute path, for their output directory. They read it from a secret that
//! this module writes on each host.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, SystemTime},
};

use baton_lab::{
    cluster::{BatonBinaries, OPERATOR, TestBatonCluster, TestClusterNetwork},
    horizon::LoopbackAddressRange,
    namespaces::clocks::{FakeClocks, FaketimeCleanupGuard},
    processes::TestProcessRegistry,
};
use baton_system_tests::CommandOutput;
use baton_test_kit::poll::poll_until;
use serde_json::{Value, json};
use tempfile::TempDir;

/// The fixed loopback network `127.55.1.0/24` of recorded installations. Other test environments use 127.64 and above,
/// so they never conflict.
pub const NETWORK: [u8; 2] = [55, 1];
/// The port of the HTTP health endpoints for load balancers.
pub const HEALTH_PORT: u16 = 7410;
/// The hosts with an agent, in the order of their addresses.
pub const HOSTS: [&str; 3] = ["db1", "db2", "app1"];
/// How long a test waits for the loopback addresses to become free. All installations restored from earlier releases
/// use the same addresses, so only one can run at a time.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(300);

/// An installation restored from a recorded release. Dropping it kills its processes.
pub struct RecordedInstallation {
    // Fields are dropped in declaration order: the processes, the address reservation, and finally the files.
    pub cluster: TestBatonCluster,
    pub registry: TestProcessRegistry,
    _leftovers: FaketimeCleanupGuard,
    _network: LoopbackAddressRange,
    programs: BatonBinaries,
    root: TempDir,
}

impl RecordedInstallation {
    /// Opens the `installation` directory in `root` without starting any process.
    pub fn open(root: TempDir, programs: BatonBinaries) -> Self {
        Self::open_at_time(root, programs, None)
    }

    /// Like `open`, with the clocks of coordinators and agents set to this Unix time.
    pub fn open_at_time(root: TempDir, programs: BatonBinaries, time: Option<u64>) -> Self {
        baton_platform::tls::install_crypto_provider();
        let (registry, _) = TestProcessRegistry::create_with_cleanup(root.path()).expect("a registry");
        let [x, y] = NETWORK;
        let network =
            poll_until(CLAIM_TIMEOUT, "the addresses of the record", || Ok(LoopbackAddressRange::claim(x, y)?))
                .expect("reserve the loopback addresses");
        let clocks = time.map(|time| shifted_clocks(root.path(), time));
        let directory = root.path().join("installation");
        for host in HOSTS {
            let files = root.path().join("files").join(host);
            fs::create_dir_all(&files).expect("a folder");
            let secret = directory.join(host).join("secrets/folder");
            fs::write(&secret, files.display().to_string()).expect("written");
            fs::set_permissions(&secret, fs::Permissions::from_mode(0o600)).expect("restrict the secret to its owner");
        }
        let installation_dir = directory.clone();
        let cluster_network = TestClusterNetwork::new(
            TestClusterNetwork::loopback(NETWORK).coordinators,
            String::new(),
            move |node, program| {
                let mut command = Command::new(program);
                command.current_dir(if node == OPERATOR {
                    installation_dir.clone()
                } else {
                    installation_dir.join(node)
                });
                if let Some(clocks) = clocks.as_ref().filter(|_| node != OPERATOR) {
                    clocks.apply("all", &mut command);
                }
                command
            },
        );
        let cluster = TestBatonCluster::open_existing(cluster_network, &directory, &HOSTS, programs.clone())
            .expect("open the recorded cluster and its CA");
        Self { cluster, registry, _leftovers: FaketimeCleanupGuard, _network: network, programs, root }
    }

    pub fn root(&self) -> &Path {
        self.root.path()
    }

    /// Returns the path of the file `name` that the recorded runbooks write on `host`.
    pub fn file(&self, host: &str, name: &str) -> PathBuf {
        self.root.path().join("files").join(host).join(name)
    }

    /// The number of lines in a file that the recorded runbooks write to.
    pub fn lines(&self, host: &str, name: &str) -> usize {
        fs::read_to_string(self.file(host, name)).unwrap_or_default().lines().count()
    }

    pub fn start_coordinators(&mut self) {
        for number in 0..self.cluster.coordinator_count() {
            self.cluster.start_coordinator(&self.registry, number).expect("started");
        }
        self.cluster.wait_for_leader(baton_system_tests::WAIT_TIMEOUT).expect("a leader");
    }

    /// Runs `baton` in the installation's directory, with the recorded operator's configuration file.
    pub fn baton(&self, args: &[&str]) -> CommandOutput {
        let mut command = Command::new(&self.programs.baton);
        command.args(args).current_dir(self.cluster.directory()).stdin(Stdio::null());
        command.env("BATON_CONFIG", "operators/config.toml").env("TZ", "UTC");
        command.env_remove("BATON_COORDINATORS").env_remove("BATON_IDENTITY");
        CommandOutput::of(command.output().expect("baton runs"))
    }

    /// Runs `baton`, which must exit with 0.
    pub fn succeed(&self, args: &[&str]) -> CommandOutput {
        let output = self.baton(args);
        assert_eq!(output.code, 0, "{args:?}: {output:?}");
        output
    }

    /// Runs `baton-coordinator` in this coordinator's directory, and waits until it exits.
    pub fn coordinator(&self, name: &str, args: &[&str]) -> CommandOutput {
        let mut command = Command::new(&self.programs.coordinator);
        command.args(args).current_dir(self.cluster.directory().join(name)).stdin(Stdio::null());
        CommandOutput::of(command.output().expect("baton-coordinator runs"))
    }

    /// Runs `baton` with `-o json`, and returns its exit code, stdout and stderr as one JSON object. A stream that is
    /// not JSON becomes null.
    pub fn document(&self, args: &[&str]) -> Value {
        let output = self.baton(&[args, &["-o", "json"]].concat());
        // `watch` prints one JSON document per line, and the last one has the result.
        let read = |text: &str| {
            let whole = serde_json::from_str(text).ok();
            whole.or_else(|| serde_json::from_str(text.lines().last()?).ok()).unwrap_or(Value::Null)
        };
        json!({ "exit": output.code, "stdout": read(&output.stdout), "stderr": read(&output.stderr) })
    }

    /// Queries a load balancer health endpoint of a host or coordinator.
    pub fn get_health(&self, node: &str, path: &str) -> Value {
        let number = match HOSTS.iter().position(|host| *host == node) {
            Some(number) => number as u8 + 1,
            None => 200 + node.trim_start_matches('c').parse::<u8>().expect("c1 to c3"),
        };
        let address = SocketAddr::from((Ipv4Addr::new(127, NETWORK[0], NETWORK[1], number), HEALTH_PORT));
        match get(address, path) {
            Ok(response) => response,
            Err(error) => json!({ "error": error.to_string() }),
        }
    }
}

fn shifted_clocks(root: &Path, time: u64) -> FakeClocks {
    let dirs = fs::read_dir("/usr/lib").expect("list /usr/lib").flatten();
    let library =
        dirs.map(|directory| directory.path().join("faketime/libfaketimeMT.so.1")).find(|path| path.is_file());
    let clocks = FakeClocks::new(library.expect("libfaketime is installed; tests/run does so"), root.to_owned());
    let now = SystemTime::UNIX_EPOCH.elapsed().expect("a time after 1970").as_secs();
    clocks.set("all", &format!("+{}", time - now)).expect("written");
    clocks
}

fn get(address: SocketAddr, path: &str) -> std::io::Result<Value> {
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(5))?;
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
    let status: u16 = head.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or_default();
    Ok(json!({ "status": status, "body": serde_json::from_str::<Value>(body).unwrap_or(Value::Null) }))
}
