//! An installation from a recorded folder. Programs of any version can take it over, at the addresses in its log and
//! certificates.
//!
//! Nothing in the folder may be created again. The folder can be anywhere: its configurations use relative paths. The
//! place to which its runbooks write is a secret of each host, which is written here.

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
    cluster::{Binaries, Cluster, Ground, OPERATOR, until},
    horizon::Network,
    namespaces::clocks::{Clocks, Leftovers},
    processes::Registry,
};
use baton_system_tests::Said;
use serde_json::{Value, json};
use tempfile::TempDir;

/// `127.55.1.0/24`. Labs that choose a free range use 127.64 and above.
pub const NETWORK: [u8; 2] = [55, 1];
/// The port of the pages for load balancers.
pub const PAGES_PORT: u16 = 7410;
/// The hosts with an agent, in the order of their addresses.
pub const HOSTS: [&str; 3] = ["db1", "db2", "app1"];
/// All records use the same addresses, so a test may have to wait until another one has finished.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(300);

/// See the module. When this is dropped, its processes are killed.
pub struct Installation {
    // Dropped in this order: the processes, the claim of the addresses, the files.
    pub cluster: Cluster,
    pub registry: Registry,
    _leftovers: Leftovers,
    _network: Network,
    programs: Binaries,
    root: TempDir,
}

impl Installation {
    /// Takes over the folder `installation` in `root`. Nothing is started yet.
    pub fn take_up(root: TempDir, programs: Binaries) -> Self {
        Self::take_up_at(root, programs, None)
    }

    /// The same, with the clocks of coordinators and agents set to this Unix time.
    pub fn take_up_at(root: TempDir, programs: Binaries, time: Option<u64>) -> Self {
        baton_platform::tls::install_crypto_provider();
        let (registry, _) = Registry::kept(root.path()).expect("a registry");
        let [x, y] = NETWORK;
        let network = until(CLAIM_TIMEOUT, "the addresses of the record", || Ok(Network::claim(x, y)?)).expect("free");
        let clocks = time.map(|time| shifted_clocks(root.path(), time));
        let directory = root.path().join("installation");
        for host in HOSTS {
            let files = root.path().join("files").join(host);
            fs::create_dir_all(&files).expect("a folder");
            let secret = directory.join(host).join("secrets/folder");
            fs::write(&secret, files.display().to_string()).expect("written");
            fs::set_permissions(&secret, fs::Permissions::from_mode(0o600)).expect("its owner's alone");
        }
        let places = directory.clone();
        let ground = Ground::at(Ground::loopback(NETWORK).coordinators, String::new(), move |place, program| {
            let mut command = Command::new(program);
            command.current_dir(if place == OPERATOR { places.clone() } else { places.join(place) });
            if let Some(clocks) = clocks.as_ref().filter(|_| place != OPERATOR) {
                clocks.apply("all", &mut command);
            }
            command
        });
        let cluster = Cluster::inherited(ground, &directory, &HOSTS, programs.clone()).expect("its authority");
        Self { cluster, registry, _leftovers: Leftovers, _network: network, programs, root }
    }

    pub fn root(&self) -> &Path {
        self.root.path()
    }

    /// A file to which the recorded runbooks write.
    pub fn file(&self, host: &str, name: &str) -> PathBuf {
        self.root.path().join("files").join(host).join(name)
    }

    /// How many lines that file has.
    pub fn lines(&self, host: &str, name: &str) -> usize {
        fs::read_to_string(self.file(host, name)).unwrap_or_default().lines().count()
    }

    pub fn start_coordinators(&mut self) {
        for number in 0..self.cluster.coordinators() {
            self.cluster.start_coordinator(&self.registry, number).expect("started");
        }
        self.cluster.wait_for_leader(baton_system_tests::PATIENCE).expect("a leader");
    }

    /// Runs `baton` in the installation's folder, with the configuration file of the recorded operator.
    pub fn baton(&self, words: &[&str]) -> Said {
        let mut command = Command::new(&self.programs.baton);
        command.args(words).current_dir(self.cluster.directory()).stdin(Stdio::null());
        command.env("BATON_CONFIG", "operators/config.toml").env("TZ", "UTC");
        command.env_remove("BATON_COORDINATORS").env_remove("BATON_IDENTITY");
        Said::of(command.output().expect("baton runs"))
    }

    /// Runs `baton`, which must exit with 0.
    pub fn succeed(&self, words: &[&str]) -> Said {
        let said = self.baton(words);
        assert_eq!(said.code, 0, "{words:?}: {said:?}");
        said
    }

    /// Runs `baton-coordinator` in this coordinator's folder, and waits until it exits.
    pub fn coordinator(&self, name: &str, words: &[&str]) -> Said {
        let mut command = Command::new(&self.programs.coordinator);
        command.args(words).current_dir(self.cluster.directory().join(name)).stdin(Stdio::null());
        Said::of(command.output().expect("baton-coordinator runs"))
    }

    /// The output of `baton … -o json` and its exit code. An error is a document too. Text counts as no document.
    pub fn document(&self, words: &[&str]) -> Value {
        let said = self.baton(&[words, &["-o", "json"]].concat());
        // `watch` prints a document in each line, and the last one has the result.
        let read = |text: &str| {
            let whole = serde_json::from_str(text).ok();
            whole.or_else(|| serde_json::from_str(text.lines().last()?).ok()).unwrap_or(Value::Null)
        };
        json!({ "exit": said.code, "stdout": read(&said.stdout), "stderr": read(&said.stderr) })
    }

    /// The page for a load balancer. `of` is a host or a coordinator.
    pub fn page(&self, of: &str, path: &str) -> Value {
        let number = match HOSTS.iter().position(|host| *host == of) {
            Some(number) => number as u8 + 1,
            None => 200 + of.trim_start_matches('c').parse::<u8>().expect("c1 to c3"),
        };
        let address = SocketAddr::from((Ipv4Addr::new(127, NETWORK[0], NETWORK[1], number), PAGES_PORT));
        match get(address, path) {
            Ok(answer) => answer,
            Err(error) => json!({ "error": error.to_string() }),
        }
    }
}

fn shifted_clocks(root: &Path, time: u64) -> Clocks {
    let folders = fs::read_dir("/usr/lib").expect("a machine with libraries").flatten();
    let library = folders.map(|folder| folder.path().join("faketime/libfaketimeMT.so.1")).find(|path| path.is_file());
    let clocks = Clocks::new(library.expect("libfaketime is installed; tests/run does so"), root.to_owned());
    let now = SystemTime::UNIX_EPOCH.elapsed().expect("a time after 1970").as_secs();
    clocks.set("all", &format!("+{}", time - now)).expect("written");
    clocks
}

fn get(address: SocketAddr, path: &str) -> std::io::Result<Value> {
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(5))?;
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((&answer, ""));
    let status: u16 = head.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or_default();
    Ok(json!({ "status": status, "body": serde_json::from_str::<Value>(body).unwrap_or(Value::Null) }))
}
