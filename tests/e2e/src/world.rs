//! A Baton installation for one test. It has three coordinators, an agent on each host, and a directory for the files
//! that runbook steps write. Its helper methods poll for conditions instead of sleeping for a fixed time.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
    time::{Duration, Instant},
};

use baton_lab::{
    cluster::{BatonBinaries, TestAgentConfig, TestBatonCluster, TestClusterNetwork},
    horizon::LoopbackAddressRange,
    processes::TestProcessRegistry,
};
use baton_platform::identity::OperatorRole;
use baton_test_kit::poll::poll_until;
use serde_json::Value;

/// Timeout for any wait, long enough for a busy machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

/// The shell script behind a runbook step that blocks until the test releases it. The script records its start and its
/// completion in files. Each execution appends a line, so a test can detect that the step ran twice. The script also
/// exits if the test directory is removed.
const WORKER: &str = r#"cd "$1" || exit 9
echo "$$" >> "begun.$2"
while [ ! -e "go.$2" ]; do
  [ -d "$1" ] || exit 9
  sleep 0.05
done
echo "$2" >> "effect.$2"
"#;
/// A wrapper script that runs `WORKER` as a child process. When an agent crashes, the kernel kills only its direct
/// children. The wrapper makes `WORKER` a grandchild of the agent, so that it survives.
const GATE: &str = "/bin/sh \"$1/worker.sh\" \"$1\" \"$2\"\nexit $?\n";

/// A running test installation. Dropping it kills all processes that it started.
pub struct TestInstallation {
    // Fields are dropped in declaration order. Baton's processes are killed first, then the programs that they started.
    // The loopback addresses are released next, and the files are deleted last.
    pub cluster: TestBatonCluster,
    pub registry: TestProcessRegistry,
    _network: LoopbackAddressRange,
    directory: tempfile::TempDir,
}

/// The output and exit code of `baton`.
#[derive(Debug)]
pub struct CommandOutput {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

/// Options for a test installation.
#[derive(Debug, Clone, Default)]
pub struct TestInstallationOptions {
    /// The secrets of every agent.
    pub secrets: BTreeMap<String, String>,
    /// The value of `BATON_LOG` for coordinators and agents.
    pub log: Option<String>,
    /// TOML text that overrides the `[raft]` and `[delivery]` tables of the coordinators' configuration.
    pub timings: Option<String>,
    /// The binaries to start with. Defaults to those next to the test executable.
    pub programs: Option<BatonBinaries>,
}

impl TestInstallation {
    /// Starts an installation with an agent on each of these hosts.
    pub fn start(hosts: &[&str]) -> Self {
        Self::with(hosts, &TestInstallationOptions::default())
    }

    pub fn with(hosts: &[&str], options: &TestInstallationOptions) -> Self {
        baton_platform::tls::install_crypto_provider();
        let directory = tempfile::tempdir().expect("a directory");
        let (registry, _) = TestProcessRegistry::create_with_cleanup(directory.path()).expect("a registry");
        let network = LoopbackAddressRange::claim_any().expect("addresses");
        let octets = network.address(1).octets();
        let default_binaries = || BatonBinaries::locate().expect("the programs are built");
        let mut binaries = options.programs.clone().unwrap_or_else(default_binaries);
        if let Some(filter) = &options.log {
            binaries.coordinator = write_log_wrapper(directory.path(), &binaries.coordinator, filter);
            binaries.agent = write_log_wrapper(directory.path(), &binaries.agent, filter);
        }
        let baton_dir = directory.path().join("baton");
        let mut cluster_network = TestClusterNetwork::loopback([octets[1], octets[2]]);
        if let Some(timings) = &options.timings {
            cluster_network.timing_config.clone_from(timings);
        }
        let cluster = TestBatonCluster::start_on(cluster_network, &registry, &baton_dir, binaries).expect("a cluster");
        let mut installation = Self { cluster, registry, _network: network, directory };
        fs::create_dir(installation.files()).expect("create the files directory");
        installation.write("gate.sh", GATE);
        installation.write("worker.sh", WORKER);
        let agent = TestAgentConfig {
            policy: format!(
                "programs = ['/bin/sh']\npaths = ['{}/**']\nsecrets = ['*']\n",
                installation.files().canonicalize().expect("canonical path").display()
            ),
            secrets: options.secrets.clone(),
            ..TestAgentConfig::default()
        };
        for host in hosts {
            installation.cluster.add_agent(&installation.registry, host, &agent).expect("an agent");
        }
        installation.wait_for_agents(hosts);
        installation
    }

    /// Waits until all of these hosts are connected to every running coordinator.
    pub fn wait_for_agents(&self, hosts: &[&str]) {
        self.cluster.wait_for_agents(hosts, WAIT_TIMEOUT).expect("agents connect");
    }

    fn files(&self) -> PathBuf {
        self.directory.path().join("files")
    }

    /// The canonical path of a file in the directory that the runbooks write to.
    pub fn path(&self, name: &str) -> PathBuf {
        self.files().canonicalize().expect("canonical path").join(name)
    }

    /// The installation's root directory.
    pub fn root(&self) -> &Path {
        self.directory.path()
    }

    pub fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.path(name);
        fs::write(&path, text).expect("written");
        path
    }

    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    pub fn lines(&self, name: &str) -> usize {
        self.read(name).lines().count()
    }

    /// Waits until the gate named `gate` has started `times` times. A gate is a runbook step that blocks until the test
    /// releases it.
    pub fn wait_for_gate(&self, gate: &str, times: usize) {
        let (file, started) = (format!("begun.{gate}"), Instant::now());
        // Poll the file instead of the run's status, because reading the status starts a process. The status is read
        // only on failure.
        while self.lines(&file) < times {
            assert!(
                started.elapsed() < WAIT_TIMEOUT,
                "timed out after {WAIT_TIMEOUT:?} waiting for gate {gate} to start {times} times; it started {} \
                 times; {}",
                self.lines(&file),
                self.open_run()
            );
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Lets the blocked runbook step named `gate` continue.
    pub fn release(&self, gate: &str) {
        self.write(&format!("go.{gate}"), "");
    }

    /// Returns how many times the blocking runbook step named `gate` has completed.
    pub fn effects(&self, gate: &str) -> usize {
        self.lines(&format!("effect.{gate}"))
    }

    pub fn baton(&self, arguments: &[&str]) -> CommandOutput {
        CommandOutput::of(self.cluster.baton(arguments).expect("baton runs"))
    }

    /// Runs `baton` as another operator, whose identity is created if necessary.
    pub fn baton_as(&self, name: &str, role: OperatorRole, arguments: &[&str]) -> CommandOutput {
        let identity = self.cluster.operator(name, role).expect("an identity");
        self.baton_with(&identity, arguments)
    }

    pub fn baton_with(&self, identity: &Path, arguments: &[&str]) -> CommandOutput {
        let mut command = self.cluster.command(arguments);
        command.env("BATON_IDENTITY", identity);
        CommandOutput::of(command.output().expect("baton runs"))
    }

    pub fn json(&self, arguments: &[&str]) -> Value {
        self.cluster.json(arguments).expect("JSON output")
    }

    /// Applies a group file and the files that it names.
    pub fn apply(&self, group: &str) {
        let path = self.path(&format!("{group}.yaml"));
        let output = self.baton(&["apply", &path.display().to_string(), "--reason", "a test"]);
        assert_eq!(output.code, 0, "{output:?}");
    }

    /// Starts a run with `--detach`, so that the command does not wait for it. Returns the run ID.
    pub fn start_run(&self, arguments: &[&str]) -> String {
        let mut all = arguments.to_vec();
        all.extend(["--yes", "--detach", "--reason", "a test"]);
        let output = self.baton(&all);
        assert_eq!(output.code, 0, "{output:?}");
        output.stdout.trim().to_owned()
    }

    pub fn show(&self, run: &str) -> Value {
        self.json(&["show", run])
    }

    /// Waits until the JSON output of `baton show RUN` satisfies `condition`, and returns that output.
    pub fn wait_for_run(&self, run: &str, description: &str, mut condition: impl FnMut(&Value) -> bool) -> Value {
        eventually(&format!("{run} {description}"), || {
            let view = self.cluster.json(&["show", run]).map_err(|error| format!("{error:#}"))?;
            if condition(&view) { Ok(view) } else { Err(format_run(&view)) }
        })
    }

    /// Returns the run's entry in `baton runs`. Use this for polling, because the output of `baton show` can be large.
    pub fn summary(&self, run: &str) -> Result<Value, String> {
        let group = run.rsplit_once('-').map_or(run, |(group, _)| group);
        let runs = self.cluster.json(&["runs", group]).map_err(|error| format!("{error:#}"))?;
        let found = runs.as_array().into_iter().flatten().find(|entry| entry["id"] == run).cloned();
        found.ok_or_else(|| format!("{run} is not among {runs}"))
    }

    /// Waits until a run finishes, and asserts its final phase.
    pub fn wait_for_end(&self, run: &str, phase: &str) -> Value {
        eventually(&format!("{run} finishes"), || {
            let summary = self.summary(run)?;
            if summary["over"] == true { Ok(()) } else { Err(summary.to_string()) }
        });
        let view = self.wait_for_run(run, "finishes", |view| view["over"] == true);
        assert_eq!(view["phase"], phase, "{}", format_run(&view));
        view
    }

    fn open_run(&self) -> String {
        match self.cluster.json(&["status"]) {
            Ok(status) => status["groups"][0]["open_run"].to_string(),
            Err(error) => format!("{error:#}"),
        }
    }
}

impl Drop for TestInstallation {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        // When a test fails, print the end of every coordinator and agent log to help with diagnosis.
        let mut logs: Vec<PathBuf> = (0..self.cluster.coordinator_count())
            .map(|number| self.cluster.coordinator_directory(number).join("log"))
            .collect();
        logs.extend(self.cluster.agents().iter().map(|host| self.cluster.agent_directory(host).join("log")));
        for log in logs {
            let text = fs::read_to_string(&log).unwrap_or_default();
            let lines: Vec<&str> = text.lines().collect();
            eprintln!("--- {}\n{}", log.display(), lines[lines.len().saturating_sub(25)..].join("\n"));
        }
    }
}

impl CommandOutput {
    pub fn of(output: Output) -> Self {
        Self {
            code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    pub fn document(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// Asserts a refusal: exit code 5, this error code, and all the given strings on stderr.
    pub fn assert_refused(&self, code: &str, expected: &[&str]) {
        self.assert_error(5, code, expected);
    }

    /// Asserts the exit code, that a stderr line starts with this error code, and that stderr contains all the given
    /// strings.
    pub fn assert_error(&self, exit: i32, code: &str, expected: &[&str]) {
        assert_eq!(self.code, exit, "{self:?}");
        assert!(self.stderr.lines().any(|line| line.starts_with(code)), "not {code}: {self:?}");
        for word in expected {
            assert!(self.stderr.contains(word), "no {word:?}: {self:?}");
        }
    }
}

/// Formats the JSON output of `baton show` compactly, for a test's failure message.
pub fn format_run(view: &Value) -> String {
    let steps: Vec<String> = view["steps"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|step| {
            let tasks: Vec<String> = step["tasks"]
                .as_array()
                .into_iter()
                .flatten()
                .map(|task| {
                    format!(
                        "{} {} {} {} {}",
                        task["host"], task["attempt"], task["state"], task["summary"], task["fault"]
                    )
                })
                .collect();
            format!("{} {} {} [{}]", step["id"], step["state"], step["note"], tasks.join("; "))
        })
        .collect();
    let history: Vec<&str> =
        view["history"].as_array().into_iter().flatten().filter_map(|line| line["what"].as_str()).collect();
    format!("{} {}\n{}\n{}", view["phase"], view["why"], steps.join("\n"), history.join("\n"))
}

/// Polls until `check` succeeds, and panics on timeout.
pub fn eventually<T>(description: &str, mut check: impl FnMut() -> Result<T, String>) -> T {
    poll_until(WAIT_TIMEOUT, description, || check().map_err(anyhow::Error::msg))
        .unwrap_or_else(|error| panic!("{error:#}"))
}

/// Writes a wrapper script that starts the program with this log filter, as `Environment=` in a systemd unit would.
fn write_log_wrapper(directory: &Path, program: &Path, filter: &str) -> PathBuf {
    use std::os::unix::fs::PermissionsExt;
    let path = directory.join(program.file_name().expect("a program has a name"));
    let text = format!("#!/bin/sh\nBATON_LOG={filter} exec '{}' \"$@\"\n", program.display());
    fs::write(&path, text).expect("written");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("made executable");
    path
}

/// Spawns a command in the background, with its output redirected to a file.
pub fn in_background(mut command: Command, stdout: &Path) -> std::process::Child {
    let file = fs::File::create(stdout).expect("a file");
    let errors = file.try_clone().expect("a file");
    command.stdout(file).stderr(errors).spawn().expect("started")
}
