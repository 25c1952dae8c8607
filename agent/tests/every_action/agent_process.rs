//! A single agent process that opens the journal and executes one task. It exits after reporting the outcome, or is
//! killed with SIGKILL at a given failpoint.
//!
//! Only a real process can crash like this: no destructors run, nothing is flushed, and the kernel kills its child
//! processes.

use std::{
    os::unix::process::{CommandExt as _, ExitStatusExt as _},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Arc,
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use async_trait::async_trait;
use baton_agent::{
    executor::{
        self, ExecutorRequest, OUTBOUND_CAPACITY, TaskExecutor,
        failpoints::{Failpoint, FailpointHook},
    },
    policy::Policy,
    runner::ActionRunner,
    secrets::{Secret, SecretProvider},
    state::{journal::Journal, shared_state::SharedHostState},
    system::HostServiceEnvironment,
};
use baton_model::{
    fence::LeaderTerm,
    order::TaskOrder,
    outcome::{Fault, TaskReport},
};
use baton_platform::clock::{Clock as _, SystemClock};
use baton_proto::v1::from_agent::Message as Up;
use baton_wire::agent as wire;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

const ARGS_VARIABLE: &str = "BATON_TEST_LIFE";
const COORDINATOR: &str = "c1";
/// The value that the test secret provider returns for every secret name.
pub const SECRET: &str = "Secret-1";
const PROCESS_TIMEOUT: Duration = Duration::from_secs(180);

/// All failpoints, in the order that a task reaches them.
pub const FAILPOINTS: [Failpoint; 6] = [
    Failpoint::Received,
    Failpoint::BeforeStarted,
    Failpoint::Started,
    Failpoint::Acted,
    Failpoint::BeforeFinished,
    Failpoint::Finished,
];

/// The arguments passed to the child agent process.
#[derive(Serialize, Deserialize)]
struct AgentProcessArgs {
    state: PathBuf,
    order: TaskOrder,
    answer: PathBuf,
    init_scripts: Option<PathBuf>,
    /// The failpoint at which the process is killed, as an index into [`FAILPOINTS`].
    dies_at: Option<usize>,
}

/// A policy that allows everything.
pub fn policy() -> Policy {
    let all = "services=['*']\npaths=['/**']\nprograms=['/**','/usr/bin/slon']\nusers=['*']\nsecrets=['*']\ncmdlets=['*']\nurls=['http://127.0.0.1:*/**']\ndns_names=['*']\ndatabases=['*']\npostgres=['*']\nvirtual_ips=['*']";
    Policy::parse(Path::new("policy.toml"), all).expect("a policy")
}

pub struct StaticSecretProvider;

#[async_trait]
impl SecretProvider for StaticSecretProvider {
    async fn secret(&self, _name: &str) -> Result<Secret, Fault> {
        Ok(Secret::new(SECRET.to_owned()))
    }
}

struct SigkillAtFailpoint(Option<Failpoint>);

impl FailpointHook for SigkillAtFailpoint {
    fn at(&self, point: Failpoint) {
        if self.0 == Some(point) {
            // SAFETY: plain system calls, about this process alone.
            unsafe { libc::kill(libc::getpid(), libc::SIGKILL) };
            loop {
                std::thread::park();
            }
        }
    }
}

/// Entry point of the child process: executes the task order passed in an environment variable.
pub fn run_child() {
    let Ok(args) = std::env::var(ARGS_VARIABLE) else { return };
    let args: AgentProcessArgs = serde_json::from_str(&args).expect("valid arguments");
    baton_platform::tls::install_crypto_provider();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let report = runtime.block_on(execute_order(&args));
    std::fs::write(&args.answer, serde_json::to_vec(&report).expect("JSON")).expect("written");
}

async fn execute_order(args: &AgentProcessArgs) -> TaskReport {
    let journal = Journal::open(&args.state.join("journal.redb")).expect("a journal");
    let clock = Arc::new(SystemClock::new());
    let mut host = HostServiceEnvironment::default();
    if let Some(directory) = &args.init_scripts {
        host.init_scripts = directory.clone();
    }
    let options = executor::ExecutorOptions {
        host_name: args.order.task.host.clone(),
        state_directory: args.state.clone(),
        runner: ActionRunner {
            policy: Arc::new(ArcSwap::from_pointee(policy())),
            secrets: Arc::new(StaticSecretProvider),
            host,
            bind: Arc::new(baton_agent::bind),
        },
        clock: clock.clone(),
        tasks_max: 4,
        observations_max: 4,
        crash: Arc::new(SigkillAtFailpoint(args.dies_at.map(|index| FAILPOINTS[index]))),
        host_state: SharedHostState::new(clock.clone(), journal.ledger()),
    };
    let (executor, handle) = TaskExecutor::new(options, journal);
    let stop = CancellationToken::new();
    let running = tokio::spawn(executor.run(stop.clone()));
    let (up, mut messages) = mpsc::channel(OUTBOUND_CAPACITY);
    let leader_term = LeaderTerm { generation: args.order.fence.generation, term: args.order.fence.term };
    let announcement = wire::LeaderAnnouncement {
        request: 1,
        term: leader_term,
        marks: Vec::new(),
        floors: Vec::new(),
        cluster_id: String::new(),
    };
    handle.send(ExecutorRequest::Attach { coordinator: COORDINATOR.into(), up }).await;
    handle.send(ExecutorRequest::AcceptLeader { from: COORDINATOR.into(), announcement }).await;
    let order = args.order.clone();
    handle
        .send(ExecutorRequest::Execute {
            from: COORDINATOR.into(),
            order,
            is_repair: false,
            received_ms: clock.boot_ms(),
        })
        .await;
    let report = loop {
        match messages.recv().await.expect("the executor is running").message.expect("a message") {
            Up::Finished(finished) => {
                let (task, _, report) = wire::parse_finished(finished).expect("well formed");
                if task == args.order.task {
                    break report;
                }
            }
            Up::Declined(declined) => panic!("declined: {declined:?}"),
            _ => {}
        }
    };
    stop.cancel();
    running.await.expect("it does not panic").expect("the journal is written");
    report
}

/// Runs an agent process and returns its report. If a failpoint is given, the process must be killed there instead.
pub async fn spawn_and_wait(
    state: &Path,
    init_scripts: Option<&Path>,
    order: &TaskOrder,
    dies_at: Option<Failpoint>,
) -> Option<TaskReport> {
    let report_path = state.join("answer.json");
    let _ = std::fs::remove_file(&report_path);
    let args = AgentProcessArgs {
        state: state.to_owned(),
        order: order.clone(),
        answer: report_path.clone(),
        init_scripts: init_scripts.map(Path::to_owned),
        dies_at: dies_at.map(|point| FAILPOINTS.iter().position(|one| *one == point).expect("a point")),
    };
    let log = std::fs::File::create(state.join("life.log")).expect("a log");
    let mut command = Command::new(std::env::current_exe().expect("this program"));
    command.args(["agent_life", "--exact", "--ignored", "--nocapture", "--test-threads=1"]);
    command.env(ARGS_VARIABLE, serde_json::to_string(&args).expect("JSON")).stdin(Stdio::null());
    command.stdout(log.try_clone().expect("a log")).stderr(log);
    // SAFETY: one system call between fork and exec.
    unsafe {
        command.pre_exec(|| {
            libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
            Ok(())
        });
    }
    let mut child = command.spawn().expect("started");
    let started = Instant::now();
    let status = loop {
        if let Some(status) = child.try_wait().expect("a child") {
            break status;
        }
        if started.elapsed() > PROCESS_TIMEOUT {
            child.kill().expect("killed");
            child.wait().expect("gone");
            panic!("{} did not end within {PROCESS_TIMEOUT:?}: {}", order.action, read_log(state));
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    };
    match (dies_at, status.signal()) {
        (Some(_), Some(libc::SIGKILL)) => None,
        (Some(point), _) => panic!("{} never reached {point:?}: {status:?}; {}", order.action, read_log(state)),
        (None, _) if status.success() => {
            Some(serde_json::from_slice(&std::fs::read(&report_path).expect("an answer")).expect("a report"))
        }
        (None, _) => panic!("{}: {status:?}; {}", order.action, read_log(state)),
    }
}

fn read_log(state: &Path) -> String {
    std::fs::read_to_string(state.join("life.log")).unwrap_or_default()
}
