//! Kills the agent at random times during actions whose effect can be checked. The restarted agent must complete the
//! action without repeating its effect, and never report an unknown outcome.
//!
//! The `sql.exec` test needs a PostgreSQL server, and root privileges to start it as another user.

#[path = "../../actions/tests/slony/appliances.rs"]
#[allow(dead_code, reason = "only a server is needed here")]
mod appliances;

use std::{path::Path, time::Duration};

use baton_action_kit::ports::reserve_port;
use baton_test_kit::poll::until;

use crate::{
    orders::is_running,
    support::{
        exec, shell,
        world::{AgentTestEnv, start_and_connect},
    },
};
use baton_model::{
    order::TaskOrder,
    outcome::{TaskOutcome, TaskReport},
    time::TimeSpan,
};
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

/// Number of rounds per test, each with different kill times.
const ROUNDS: u64 = 5;
/// Maximum number of kills per round.
const KILLS_MAX: u32 = 3;
/// Upper bound of the kill delay. Longer than any action takes, so some kills land after it has finished.
const MAX_KILL_DELAY_MS: u64 = 700;

fn order(action: &str, params: Value) -> TaskOrder {
    TaskOrder { action: action.to_owned(), ..exec("1", (1, 10), params, TimeSpan::from_secs(60)) }
}

/// Sends a task to the agent, and kills and restarts the agent a random number of times, each time under a new leader.
/// Returns the task's final report.
async fn run_with_kills(
    env: &mut AgentTestEnv,
    mut order: TaskOrder,
    seed: u64,
    between: impl AsyncFn(u32),
) -> TaskReport {
    let mut random = rand::rngs::StdRng::seed_from_u64(seed);
    let mut coordinator = env.coordinator(&format!("c{seed}")).await;
    let kills = random.random_range(1..=KILLS_MAX);
    for round in 0..=kills {
        let mut peer = start_and_connect(env, &mut coordinator, u64::from(round) + 1).await;
        // Each new leader resends the unfinished task, possibly with a newer Raft log index.
        order.fence.term = u64::from(round) + 1;
        order.fence.index += u64::from(round);
        peer.execute(&order).await;
        if round == kills {
            let report = peer.finished(&order.task).await;
            env.kill();
            return report;
        }
        tokio::time::sleep(Duration::from_millis(random.random_range(0..MAX_KILL_DELAY_MS))).await;
        env.kill();
        between(round).await;
    }
    unreachable!("the last round returns")
}

fn assert_succeeded(report: &TaskReport, seed: u64) {
    assert!(matches!(report.outcome, TaskOutcome::Changed | TaskOutcome::Unchanged), "seed {seed}: {report:?}");
}

async fn nothing(_: u32) {}

#[tokio::test]
async fn service_start_survives_agent_crashes_without_duplicate_process() {
    for seed in 0..ROUNDS {
        let mut env = AgentTestEnv::new();
        let (pids, pid) = (env.path_string("pids"), env.path_string("pid"));
        // The start script sleeps before and after it launches the service. The service runs in its own process
        // session, like a daemon.
        let start = format!(
            "sleep 0.2; setsid sh -c 'echo $$ >> {pids}; echo $$ > {pid}; exec sleep 1000' >/dev/null 2>&1 & sleep 0.4"
        );
        let status = format!("kill -0 $(cat {pid} 2>/dev/null) 2>/dev/null || exit 3");
        let manager =
            json!({ "commands": { "start": shell(&start), "stop": shell("true"), "status": shell(&status) } });
        env.policy.push_str("services = ['app']\n");
        let params = json!({ "name": "app", "manager": manager });
        let report = run_with_kills(&mut env, order("service.start", params), seed, nothing).await;
        let text = std::fs::read_to_string(&pids).unwrap_or_default();
        let started: Vec<i32> = text.lines().map(|line| line.parse().expect("a pid")).collect();
        let running: Vec<&i32> = started.iter().filter(|pid| is_running(&pid.to_string())).collect();
        let count = running.len();
        running.into_iter().for_each(|pid| appliances::signal(*pid, 9));
        assert_succeeded(&report, seed);
        assert_eq!(count, 1, "seed {seed}: one service runs, of {started:?}");
    }
}

#[tokio::test]
async fn process_stop_completes_despite_agent_crashes() {
    for seed in 0..ROUNDS {
        let mut env = AgentTestEnv::new();
        let program = env.path("worker");
        let script = "#!/bin/bash\ntrap 'sleep 0.3; exit' TERM\nmkfifo $0.fifo; exec 3<> $0.fifo\n: > $0.up\nwhile :; do read -t 0.05 <&3; done\n";
        std::fs::write(&program, script).expect("written");
        std::fs::set_permissions(&program, std::os::unix::fs::PermissionsExt::from_mode(0o755)).expect("set");
        let mut child = std::process::Command::new(&program).spawn().expect("started");
        until("the process", || env.path("worker.up").exists()).await;
        env.policy = env.policy.replace("['/bin/sh']", &format!("['/bin/sh', '{}']", env.path_string("worker")));
        let params = json!({ "program": env.path_string("worker"), "grace": "5s", "settle": "300ms" });
        let report = run_with_kills(&mut env, order("process.stop", params), seed, nothing).await;
        let gone = !is_running(&child.id().to_string());
        child.kill().ok();
        child.wait().expect("waited for");
        assert_succeeded(&report, seed);
        assert!(gone, "seed {seed}");
    }
}

#[tokio::test]
async fn properties_file_is_edited_once_despite_agent_crashes() {
    for seed in 0..ROUNDS {
        let mut env = AgentTestEnv::new();
        std::fs::write(env.path("a.properties"), "# kept\ndb.hosts = 10.0.0.1,10.0.0.2\nother=1\n").expect("written");
        let params = json!({ "path": env.path_string("a.properties"), "set": { "new": "x" }, "remove_from_list": { "db.hosts": ["10.0.0.1"] } });
        let report = run_with_kills(&mut env, order("file.properties", params), seed, nothing).await;
        assert_succeeded(&report, seed);
        let text = std::fs::read_to_string(env.path("a.properties")).expect("read");
        assert_eq!(
            text.lines().take(3).collect::<Vec<_>>(),
            ["# kept", "db.hosts = 10.0.0.2", "other=1"],
            "seed {seed}"
        );
        assert_eq!(text.matches("new").count(), 1, "seed {seed}: {text}");
        let beside = std::fs::read_dir(env.directory.path()).expect("read").flatten();
        let left: Vec<_> =
            beside.map(|one| one.file_name()).filter(|name| name.to_string_lossy().contains("a.properties")).collect();
        assert_eq!(left.len(), 1, "seed {seed}: {left:?}");
    }
}

#[tokio::test]
async fn command_with_marker_file_runs_once_despite_agent_crashes() {
    for seed in 0..ROUNDS {
        let mut env = AgentTestEnv::new();
        let made = env.path_string("made");
        // The script fails if it runs twice, because the directory then already exists.
        let script = format!("sleep 0.2; mkdir {made} && echo x >> {}; sleep 0.2", env.path_string("effects"));
        let params = json!({ "argv": ["/bin/sh", "-ec", script], "creates": made });
        let report = run_with_kills(&mut env, order("exec.run", params), seed, nothing).await;
        assert_succeeded(&report, seed);
        assert!(Path::new(&env.path("made")).is_dir() && env.line_count("effects") <= 1, "seed {seed}");
    }
}

#[tokio::test]
async fn waiting_for_tcp_port_resumes_after_agent_crash() {
    for seed in 0..ROUNDS {
        let mut env = AgentTestEnv::new();
        let port = reserve_port();
        let open = std::sync::Mutex::new(None);
        // Open the port only after the agent has been killed once, so that the wait is still in progress at that kill.
        let between = async |round: u32| {
            if round == 0 {
                let listener = std::net::TcpListener::bind(("127.0.0.1", port)).expect("the port is free");
                *open.lock().expect("not poisoned") = Some(listener);
            }
        };
        let params = json!({ "host": "127.0.0.1", "port": port });
        let report = run_with_kills(&mut env, order("wait.tcp", params), seed, between).await;
        assert_eq!(report.outcome, TaskOutcome::Unchanged, "seed {seed}: {report:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sql_update_with_unless_check_is_applied_once_despite_agent_crashes() {
    let servers = appliances::SlonyFixture::start().await;
    let a = &servers.a;
    let connection = json!({ "host": a.address, "port": a.port, "database": "fdb", "user": "slony", "password": appliances::PASSWORD });
    for seed in 0..ROUNDS {
        let name = format!("row-{seed}");
        a.client("fdb").await.execute("INSERT INTO appliance (name) VALUES ($1)", &[&name]).await.expect("a row");
        let params = json!({
            "connection": connection,
            "statements": [
                { "sql": "SELECT pg_sleep(0.3)::text" },
                { "sql": "UPDATE appliance SET capabilities = capabilities + 1 WHERE name = $1", "params": [name], "rows": 1 } ],
            "unless": { "sql": "SELECT capabilities > 0 FROM appliance WHERE name = $1", "params": [name] },
            "lock_timeout": "10s",
        });
        let mut env = AgentTestEnv::new();
        env.policy.push_str("databases = ['fdb']\n");
        let report = run_with_kills(&mut env, order("sql.exec", params), seed, nothing).await;
        assert_succeeded(&report, seed);
        let row = a.client("fdb").await.query_one("SELECT capabilities FROM appliance WHERE name = $1", &[&name]).await;
        assert_eq!(row.expect("a row").get::<_, i32>(0), 1, "seed {seed}: {report:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slony_init_completes_despite_agent_crashes() {
    let servers = appliances::SlonyFixture::start().await;
    let (a, b) = (&servers.a, &servers.b);
    for seed in 0..3 {
        let params = json!({ "databases": ["fdb"], "origin": a.server(), "subscriber": b.server(), "primary": "A" });
        let mut env = AgentTestEnv::new();
        env.policy.push_str("databases = ['fdb']\n");
        let report = run_with_kills(&mut env, order("slony.init", params.clone()), seed, nothing).await;
        assert_succeeded(&report, seed);
        servers.assert_unchanged("slony.init", params).await;
        for server in [a, b] {
            let params = json!({ "databases": ["fdb"], "server": server.server() });
            servers.act("slony.drop", params).await.expect("dropped for the next round");
        }
    }
}
