//! An agent process under test, and its files, which survive when it is killed.

use std::{
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use baton_platform::ca::CertificateAuthority;
use baton_test_kit::poll::until;

use super::{AgentConnection, MockCoordinator, agent_identity, create_ca};

pub struct AgentTestEnv {
    pub directory: tempfile::TempDir,
    pub authority: CertificateAuthority,
    pub policy: String,
    /// Extra TOML for the agent's configuration file. Top-level keys must come before tables.
    pub configuration: String,
    /// The root directory under which the agent looks for systemd units. The default is a directory without units, so
    /// that the agent never touches those of the test machine.
    pub host_root: Option<PathBuf>,
    agent: Option<Child>,
}

impl AgentTestEnv {
    pub fn new() -> Self {
        baton_platform::tls::install_crypto_provider();
        let directory = tempfile::tempdir().expect("a directory");
        let authority = create_ca(directory.path());
        let root = directory.path().canonicalize().expect("real");
        let policy =
            format!("programs = ['/bin/sh']\npaths = ['{}/**']\nsecrets = ['fdb', 'absent']\n", root.display());
        Self { directory, authority, policy, configuration: String::new(), host_root: None, agent: None }
    }
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }
    pub async fn coordinator(&self, name: &str) -> MockCoordinator {
        MockCoordinator::start(&self.authority, self.directory.path(), name).await
    }
    /// Starts the agent and the coordinator `c1`, which leads in term 1.
    pub async fn connect(&mut self) -> (MockCoordinator, AgentConnection) {
        let mut coordinator = self.coordinator("c1").await;
        let peer = start_and_connect(self, &mut coordinator, 1).await;
        (coordinator, peer)
    }
    /// Adds a file in the test's directory to the policy's programs, and returns its path.
    pub fn allow_program(&mut self, name: &str) -> String {
        let path = self.directory.path().canonicalize().expect("real").join(name).display().to_string();
        self.policy = self.policy.replace("programs = [", &format!("programs = ['{path}', "));
        path
    }
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.path("log")).unwrap_or_default()
    }
    pub fn start(&mut self, coordinators: &[&MockCoordinator]) {
        let identity = agent_identity_once(&self.authority, self.directory.path());
        let policy = self.path("policy.toml");
        std::fs::write(&policy, &self.policy).expect("written");
        let addresses: Vec<String> = coordinators.iter().map(|c| format!("{:?}", c.address.to_string())).collect();
        let config = format!(
            "identity = {identity:?}\ncoordinators = [{}]\nstate = {:?}\npolicy = {policy:?}\nhost_root = {:?}\nsecrets.directory = {:?}\n{}",
            addresses.join(", "),
            self.path("state"),
            self.host_root.clone().unwrap_or_else(|| self.path("root")),
            self.path("secrets"),
            self.configuration,
        );
        std::fs::write(self.path("agent.toml"), config).expect("written");
        let log = std::fs::OpenOptions::new().append(true).create(true).open(self.path("log")).expect("a log");
        let child = Command::new(env!("CARGO_BIN_EXE_baton-agent"))
            .arg("--config")
            .arg(self.path("agent.toml"))
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .expect("started");
        self.agent = Some(child);
    }
    pub fn kill(&mut self) {
        let mut child = self.agent.take().expect("it runs");
        child.kill().expect("killed");
        child.wait().expect("gone");
    }
    /// Waits for the agent to exit, and asserts that it succeeded.
    pub async fn wait_for_exit(&mut self) {
        let child = self.agent.as_mut().expect("it runs");
        let mut status = None;
        until("the agent to exit", || {
            status = child.try_wait().expect("the agent is a child process");
            status.is_some()
        })
        .await;
        assert!(status.is_some_and(|status| status.success()), "{status:?}");
        self.agent = None;
    }
    pub fn signal(&self, signal: i32) {
        let pid = self.agent.as_ref().expect("it runs").id() as i32;
        // SAFETY: a plain system call; the process is ours and was not waited for.
        assert_eq!(unsafe { libc::kill(pid, signal) }, 0, "signalled");
    }
    /// Runs `baton-agent` with this flag and the test configuration. Returns whether it succeeded, and its output.
    pub fn run_with_flag(&self, flag: &str) -> (bool, String) {
        let mut agent = Command::new(env!("CARGO_BIN_EXE_baton-agent"));
        let output = agent.arg(flag).arg("--config").arg(self.path("agent.toml")).output().expect("it runs");
        (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    }
    pub fn line_count(&self, name: &str) -> usize {
        std::fs::read_to_string(self.path(name)).unwrap_or_default().lines().count()
    }
    pub fn path_string(&self, name: &str) -> String {
        self.path(name).canonicalize().unwrap_or_else(|_| self.path(name)).display().to_string()
    }
}

impl Drop for AgentTestEnv {
    fn drop(&mut self) {
        if let Some(mut child) = self.agent.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            eprintln!("{}", self.log());
        }
    }
}

fn agent_identity_once(authority: &CertificateAuthority, directory: &Path) -> PathBuf {
    let path = directory.join("agent-db1");
    if path.exists() { path } else { agent_identity(authority, directory, "db1") }
}

pub async fn start_and_connect(
    env: &mut AgentTestEnv,
    coordinator: &mut MockCoordinator,
    term: u64,
) -> AgentConnection {
    env.start(&[coordinator]);
    coordinator.accept_as_leader(term).await.0
}
