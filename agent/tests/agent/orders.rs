//! Tests a real `baton-agent` process against mock coordinators on loopback, with real TLS, gRPC, commands and SIGKILL.

mod configured;
mod killed;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use baton_test_kit::poll::until;

use crate::support::{MockCoordinator, exec, order, shell, shell_unless, world::AgentTestEnv};
use baton_model::{
    order::TaskOrder,
    outcome::{DryRunObservation, TaskOutcome, TaskReport},
    time::TimeSpan,
};
use baton_platform::{ca::CertificateOptions, clock::SystemClock};
use baton_proto::v1::{self as pb, from_agent::Message as Up, to_agent::Message as Down};
use baton_wire::{agent as wire, host_resources};

const LONG: TimeSpan = TimeSpan::from_secs(60);

#[track_caller]
fn assert_fault(report: &TaskReport, outcome: TaskOutcome, code: &str) {
    assert!(report.outcome == outcome && report.fault.as_ref().is_some_and(|fault| fault.code == code), "{report:?}");
}

#[tokio::test]
async fn task_sent_twice_is_executed_only_once() {
    let mut env = AgentTestEnv::new();
    let (_coordinator, mut peer) = env.connect().await;
    let order = order("1", (1, 10), &format!("echo done | tee -a {}", env.path_string("effects")), LONG);
    peer.execute(&order).await;
    let report = peer.run(&order).await;
    assert_eq!((report.outcome, report.output.head.as_str()), (TaskOutcome::Changed, "done\n"), "{report:?}");
    assert_eq!(peer.run(&order).await.outcome, TaskOutcome::Changed);
    peer.send(Down::Forget(pb::Forget { task: Some(wire::task_id(&order.task)) })).await;
    peer.execute(&order).await;
    assert_eq!(peer.declined(&order.task).await.code, "BTN-0434");
    assert_eq!(env.line_count("effects"), 1);
}

#[tokio::test]
async fn heartbeat_reports_free_host_resources() {
    let mut env = AgentTestEnv::new();
    let (_coordinator, mut peer) = env.connect().await;
    let extract = |message: &Up| match message {
        Up::Heartbeat(beat) => host_resources::parse(beat),
        _ => None,
    };
    let resources = peer.wait("a heartbeat", extract).await;
    assert!(resources.processors > 0 && resources.memory_free_bytes <= resources.memory_bytes, "{resources:?}");
}

#[tokio::test]
async fn agent_waits_for_slow_verification_after_action() {
    let mut env = AgentTestEnv::new();
    let (_coordinator, mut peer) = env.connect().await;
    // The command's `unless` check runs twice. Before the action, it fails immediately. After the action, it takes 11
    // seconds, which exceeds the agent's default timeout for verifying a result.
    let unless = format!("echo asked >> {0}; test $(wc -l < {0}) = 1 || sleep 11; exit 1", env.path_string("asked"));
    let params = shell_unless("true", &unless);
    let report = peer.run(&exec("1", (1, 10), params, LONG)).await;
    assert_fault(&report, TaskOutcome::Failed, "BTN-0460");
}

#[tokio::test]
async fn agent_rechecks_host_state_until_effect_of_action_is_visible() {
    let mut env = AgentTestEnv::new();
    let (_coordinator, mut peer) = env.connect().await;
    // The command's `unless` check fails before the action and once right after it, as it would for a service that is
    // still busy. The third check passes.
    let unless = format!("echo asked >> {0}; test $(wc -l < {0}) = 3", env.path_string("asked"));
    let params = shell_unless(&format!("echo done >> {}", env.path_string("effects")), &unless);
    let report = peer.run(&exec("1", (1, 10), params, LONG)).await;
    assert_eq!(report.outcome, TaskOutcome::Changed, "{report:?}");
    assert_eq!((env.line_count("asked"), env.line_count("effects")), (3, 1));
}

#[tokio::test]
async fn failed_verification_is_not_overridden_by_later_inconclusive_checks() {
    let mut env = AgentTestEnv::new();
    let (_coordinator, mut peer) = env.connect().await;
    // The command's `unless` check fails before the action and once right after it. Every later check kills itself, so
    // its result is inconclusive.
    let unless =
        format!("echo asked >> {0}; test $(wc -l < {0}) -le 2 && exit 1; kill -9 $$", env.path_string("asked"));
    let params = shell_unless("true", &unless);
    let report = peer.run(&exec("1", (1, 10), params, TimeSpan::from_secs(3))).await;
    assert!(env.line_count("asked") > 2, "the check was repeated");
    assert_fault(&report, TaskOutcome::Failed, "BTN-0460");
}

#[tokio::test]
async fn timed_out_command_has_unknown_outcome() {
    let mut env = AgentTestEnv::new();
    let (_coordinator, mut peer) = env.connect().await;
    // The outcome must be unknown, because a killed command may have handed its work to another process. The effect
    // could still occur later.
    let params = shell_unless("exec sleep 600", &format!("test -e {}", env.path_string("later")));
    let report = peer.run(&exec("1", (1, 10), params, TimeSpan::from_secs(2))).await;
    assert_fault(&report, TaskOutcome::Unknown, "BTN-0461");
}

/// The error code must say that all processes were killed. The coordinator needs that code to continue after a
/// timed-out step, even if the step is allowed to fail.
#[tokio::test]
async fn timed_out_idempotent_command_reports_all_processes_killed() {
    let mut env = AgentTestEnv::new();
    let (_coordinator, mut peer) = env.connect().await;
    let params = serde_json::json!({ "argv": ["/bin/sh", "-c", "exec sleep 600"], "repeatable": true });
    let report = peer.run(&exec("1", (1, 10), params, TimeSpan::from_secs(2))).await;
    assert_fault(&report, TaskOutcome::Unknown, "BTN-0442");
}

#[tokio::test]
async fn timeout_error_includes_advice_specific_to_the_action() {
    let mut env = AgentTestEnv::new();
    env.policy += "services = ['app']\n";
    let (_coordinator, mut peer) = env.connect().await;
    let commands = serde_json::json!({ "start": shell("true"), "stop": shell("true"), "status": shell("exit 3") });
    let params = serde_json::json!({ "name": "app", "manager": { "commands": commands } });
    let order = TaskOrder { action: "service.start".into(), ..exec("1", (1, 10), params, TimeSpan::from_secs(2)) };
    let fault = peer.run(&order).await.fault.expect("the service never starts");
    assert_eq!(fault.code, "BTN-0461", "{fault:?}");
    assert!(fault.message.contains("app did not start in time; last state:"), "{fault:?}");
    // The error's advice must point to the service's log before it suggests a longer timeout.
    let (own, more) = (fault.remedy.find("the service's log"), fault.remedy.find("increase the step's timeout"));
    assert!(own.is_some() && own < more, "{fault:?}");
}

#[tokio::test]
async fn command_is_not_rerun_when_its_skip_check_is_inconclusive() {
    let mut env = AgentTestEnv::new();
    let (_coordinator, mut peer) = env.connect().await;
    let (effects, quiet) = (env.path_string("effects"), env.path_string("quiet"));
    let unless = format!("if [ -e {quiet} ]; then kill -9 $$; fi; test -e {effects}");
    let params = shell_unless(&format!("echo done >> {effects}; touch {quiet}; exit 1"), &unless);
    let mut attempt = exec("1", (1, 10), params, LONG);
    // The command changes the host and then exits with an error. The agent cannot detect the change, so it reports a
    // failure.
    assert_eq!(peer.run(&attempt).await.outcome, TaskOutcome::Failed);
    attempt.task.attempt += 1;
    let report = peer.run(&attempt).await;
    assert_fault(&report, TaskOutcome::Failed, "BTN-0466");
    std::fs::remove_file(env.path("quiet")).expect("removed");
    attempt.task.attempt += 1;
    assert_eq!(peer.run(&attempt).await.outcome, TaskOutcome::Unchanged, "the check now sees the effect");
    assert_eq!(env.line_count("effects"), 1);
}

#[tokio::test]
async fn task_cancelled_before_changing_host_is_reported_as_refused() {
    let mut env = AgentTestEnv::new();
    let (_coordinator, mut peer) = env.connect().await;
    let (effects, asks) = (env.path_string("effects"), env.path_string("asks"));
    let params = shell_unless(&format!("echo done >> {effects}"), &format!("touch {asks}; sleep 600"));
    let order = exec("1", (1, 10), params, LONG);
    peer.execute(&order).await;
    until("the unless check", || env.path("asks").exists()).await;
    let mut fence = order.fence;
    fence.index = 11;
    let raised = wire::AdvanceFencingTokenRequest { request: 99, run: order.task.run.clone(), fence };
    peer.send(Down::Raise(wire::raise(&raised))).await;
    let report = peer.finished(&order.task).await;
    assert_fault(&report, TaskOutcome::Refused, "BTN-0462");
    assert_eq!(env.line_count("effects"), 0);
}

#[tokio::test]
async fn deposed_leader_is_rejected_after_new_term() {
    let mut env = AgentTestEnv::new();
    let (mut old, mut new) = (env.coordinator("c1").await, env.coordinator("c2").await);
    env.start(&[&old, &new]);
    let (mut deposed, mut leader) = (old.accept_session().await, new.accept_session().await);
    deposed.announce_leader(1).await;
    leader.announce_leader(2).await;
    let script = format!("echo done >> {}", env.path_string("effects"));
    let stale = order("1", (1, 10), &script, LONG);
    deposed.execute(&stale).await;
    assert_eq!(deposed.declined(&stale.task).await.code, "BTN-0431");
    // The old leader cannot send tasks under the new leader's term either. The agent accepts a term only from the
    // coordinator that announced it.
    let forged = order("2", (2, 10), &script, LONG);
    deposed.execute(&forged).await;
    assert_eq!(deposed.declined(&forged.task).await.code, "BTN-0432");
    let good = order("3", (2, 10), &script, LONG);
    assert_eq!(leader.run(&good).await.outcome, TaskOutcome::Changed);
    assert_eq!(env.line_count("effects"), 1);
}

#[tokio::test]
async fn task_outcome_is_sent_to_current_leader() {
    let mut env = AgentTestEnv::new();
    let (mut old, mut new) = (env.coordinator("c1").await, env.coordinator("c2").await);
    env.start(&[&old, &new]);
    let (mut deposed, mut leader) = (old.accept_session().await, new.accept_session().await);
    deposed.announce_leader(1).await;
    let gate = env.path_string("gate");
    let order = order("1", (1, 10), &format!("until [ -e {gate} ]; do sleep 0.05; done"), LONG);
    deposed.execute(&order).await;
    deposed.accepted(&order.task).await;
    assert_eq!(leader.announce_leader(2).await.open_tasks, std::slice::from_ref(&order.task));
    std::fs::write(env.path("gate"), "").expect("written");
    assert_eq!(leader.finished(&order.task).await.outcome, TaskOutcome::Changed);
}

#[tokio::test]
async fn agent_cancels_older_tasks_before_acknowledging_new_fencing_token() {
    let mut env = AgentTestEnv::new();
    let (_coordinator, mut peer) = env.connect().await;
    let (pid, late) = (env.path_string("pid"), env.path_string("late"));
    let order = order("1", (1, 10), &format!("echo $$ > {pid}; sleep 300; echo late > {late}"), LONG);
    peer.execute(&order).await;
    until("the program", || env.line_count("pid") == 1).await;
    let mut fence = order.fence;
    fence.index = 11;
    let raised = wire::AdvanceFencingTokenRequest { request: 99, run: order.task.run.clone(), fence };
    peer.send(Down::Raise(wire::raise(&raised))).await;
    let report = peer.finished(&order.task).await;
    assert_fault(&report, TaskOutcome::Unknown, "BTN-0462");
    assert_eq!(peer.acknowledged(99).await.index, 11);
    let pid: i32 = std::fs::read_to_string(&pid).expect("read").trim().parse().expect("a number");
    assert!(!Path::new(&format!("/proc/{pid}")).exists());
    peer.execute(&crate::support::order("2", (1, 10), "true", LONG)).await;
    let stale = crate::support::order("2", (1, 10), "true", LONG);
    assert_eq!(peer.declined(&stale.task).await.code, "BTN-0435");
}

#[tokio::test]
async fn timed_out_task_is_killed_with_child_processes() {
    let mut env = AgentTestEnv::new();
    let (_coordinator, mut peer) = env.connect().await;
    let pids = env.path_string("pids");
    let script = format!(
        "trap '' TERM; echo $$ >> {pids}; (trap '' TERM; sleep 300 & echo $! >> {pids}; wait) & wait; sleep 300"
    );
    let order = order("1", (1, 10), &script, TimeSpan::from_secs(5));
    let report = peer.run(&order).await;
    assert_eq!(report.fault.expect("a fault").code, "BTN-0461");
    assert_eq!(report.outcome, TaskOutcome::Unknown);
    for pid in std::fs::read_to_string(&pids).expect("read").lines() {
        until("the end of its processes", || !is_running(pid)).await;
    }
}

pub fn is_running(pid: &str) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat"))
        .is_ok_and(|stat| !stat.rsplit_once(')').is_some_and(|(_, rest)| rest.trim_start().starts_with('Z')))
}

#[tokio::test]
async fn agent_enforces_policy_and_redacts_secrets_in_output() {
    use std::os::unix::fs::PermissionsExt;
    let mut env = AgentTestEnv::new();
    std::fs::create_dir(env.path("secrets")).expect("made");
    std::fs::write(env.path("secrets/fdb"), "hunter2\n").expect("written");
    std::fs::set_permissions(env.path("secrets/fdb"), std::fs::Permissions::from_mode(0o600)).expect("set");
    let (_coordinator, mut peer) = env.connect().await;

    let denied = exec("1", (1, 10), serde_json::json!({ "argv": ["/bin/rm", "--version"] }), LONG);
    let report = peer.run(&denied).await;
    assert_eq!((report.outcome, report.fault.expect("a fault").code.as_str()), (TaskOutcome::Refused, "BTN-0403"));

    let params = serde_json::json!({
        "argv": ["/bin/sh", "-c", "i=0; while [ $i -lt 3000 ]; do echo \"$i $P\"; i=$((i+1)); done"],
        "environment": { "P": { "pieces": [{ "text": "pw=" }, { "secret": "fdb" }] } },
    });
    let secret = exec("2", (1, 10), params, LONG);
    let report = peer.run(&secret).await;
    assert_eq!(report.outcome, TaskOutcome::Changed, "{report:?}");
    assert!(report.output.head.contains("0 pw=[secret fdb]\n"), "{report:?}");
    assert!(report.output.omitted_bytes > 0);

    let task = Some(wire::task_id(&secret.task));
    peer.send(Down::ReadFile(pb::ReadFile { request: 5, task: task.clone(), name: "output.txt".into() })).await;
    let mut content = Vec::new();
    peer.wait("the file", |message| match message {
        Up::FilePart(part) => {
            assert!(part.fault.is_empty(), "{part:?}");
            content.extend_from_slice(&part.content);
            part.last.then_some(())
        }
        _ => None,
    })
    .await;
    let text = String::from_utf8(content).expect("text");
    assert_eq!(text.lines().count(), 3000);
    for name in ["../output.txt", "", "sessions/../output.txt", ".."] {
        peer.send(Down::ReadFile(pb::ReadFile { request: 6, task: task.clone(), name: name.into() })).await;
        let fault = peer.wait("a fault", |message| match message {
            Up::FilePart(part) => wire::parse_file_fault(part).expect("well formed"),
            _ => None,
        });
        assert_eq!(fault.await.code, "BTN-0472", "{name}");
    }

    for (params, expected) in [
        (serde_json::json!({ "argv": ["/bin/sh", "-c", "true"] }), Ok(())),
        (serde_json::json!({ "argv": ["/bin/rm"] }), Err("BTN-0403")),
        (serde_json::json!({ "argw": [] }), Err("BTN-0497")),
        (
            serde_json::json!({
                "argv": ["/bin/sh"],
                "environment": { "P": { "pieces": [{ "secret": "absent" }] } },
            }),
            Err("BTN-0420"),
        ),
    ] {
        let bytes = serde_json::to_vec(&params).expect("JSON").into();
        peer.send(Down::Observe(pb::Observe {
            request: 7,
            action: "exec.run".into(),
            params: bytes,
            timeout_ms: 5000,
        }))
        .await;
        let answer = peer
            .wait("Observed", |message| match message {
                Up::Observed(observed) => Some(wire::parse_observed(observed.clone()).expect("well formed").1),
                _ => None,
            })
            .await;
        match expected {
            Ok(()) => assert!(
                matches!(answer, Ok(DryRunObservation::CannotTell { .. } | DryRunObservation::Differs { .. })),
                "{answer:?}"
            ),
            Err(code) => assert_eq!(answer.expect_err("refused").code, code),
        }
    }

    env.kill();
    for entry in files_below(env.directory.path()) {
        if entry.ends_with("secrets/fdb") {
            continue;
        }
        let bytes = std::fs::read(&entry).expect("read");
        assert!(!bytes.windows(7).any(|window| window == b"hunter2"), "{entry:?} holds the secret");
    }
}

fn files_below(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).expect("read").flatten() {
        if entry.file_type().expect("a type").is_dir() {
            files.extend(files_below(&entry.path()));
        } else {
            files.push(entry.path());
        }
    }
    files
}

#[tokio::test]
async fn agent_rejects_server_without_coordinator_certificate() {
    let mut env = AgentTestEnv::new();
    // This certificate is from the same CA and valid for the address, but belongs to an operator.
    let issued = env
        .authority
        .issue(
            "baton://operator/eve?role=admin".parse().expect("an identity"),
            &["127.0.0.1".to_owned()],
            &CertificateOptions::default(),
            &SystemClock::new(),
        )
        .expect("issued");
    issued.write(&env.path("eve")).expect("written");
    let mut eve = MockCoordinator::start_as("c1", &env.path("eve")).await;
    let mut good = env.coordinator("c2").await;
    env.start(&[&eve, &good]);
    good.accept_session().await;
    assert!(!eve.receives_session(Duration::from_secs(1)).await);
}

#[tokio::test]
async fn undo_task_waits_for_cancelled_task_to_exit() {
    let mut env = AgentTestEnv::new();
    let (_coordinator, mut peer) = env.connect().await;
    let effects = env.path_string("effects");
    let script = format!(
        "trap 'sleep 0.3; echo ended >> {effects}; exit' TERM; echo begun >> {effects}; while :; do sleep 0.05; done"
    );
    let stale = order("1", (1, 10), &script, LONG);
    let undo = order("undo", (1, 20), &format!("echo undone >> {effects}"), LONG);
    peer.execute(&stale).await;
    until("the effect", || env.line_count("effects") == 1).await;
    let fence = baton_model::fence::FencingToken { index: 15, ..stale.fence };
    let raised = wire::AdvanceFencingTokenRequest { request: 99, run: stale.task.run.clone(), fence };
    peer.send(Down::Raise(wire::raise(&raised))).await;
    peer.execute(&undo).await;
    let answer = peer.acknowledged(99).await;
    assert_eq!((answer.term, answer.index), (fence.leader_term(), 15));
    assert_eq!(peer.finished(&undo.task).await.outcome, TaskOutcome::Changed);
    assert_eq!(std::fs::read_to_string(env.path("effects")).expect("read"), "begun\nended\nundone\n");
}

/// Regression test. An operator can abandon the rollback of an aborted run while one of its undo actions is still
/// running. The next run used to start without waiting for that action.
#[tokio::test]
async fn new_run_waits_until_task_of_earlier_run_exits() {
    let mut env = AgentTestEnv::new();
    let (_coordinator, mut peer) = env.connect().await;
    let effects = env.path_string("effects");
    let script = format!(
        "trap 'sleep 0.3; echo ended >> {effects}; exit' TERM; echo begun >> {effects}; while :; do sleep 0.05; done"
    );
    let undo = order("undo", (1, 10), &script, LONG);
    let mut next = order("1", (1, 20), &format!("echo next >> {effects}"), LONG);
    next.task.run = "g-2".parse().expect("a run");
    peer.execute(&undo).await;
    until("the effect", || env.line_count("effects") == 1).await;
    peer.execute(&next).await;
    let extract = |message: &Up| match message {
        Up::Progress(progress) => (progress.task == Some(wire::task_id(&next.task))).then(|| progress.note.clone()),
        _ => None,
    };
    let note = peer.wait("the progress note about waiting", extract).await;
    assert_eq!(note, "waiting to cancel g-1/undo@db1#1, which is still running from an earlier run");
    assert_eq!(peer.finished(&next.task).await.outcome, TaskOutcome::Changed);
    assert_eq!(std::fs::read_to_string(env.path("effects")).expect("read"), "begun\nended\nnext\n");
}

#[tokio::test]
async fn coordinator_name_must_match_its_certificate() {
    let mut env = AgentTestEnv::new();
    let mut good = env.coordinator("c1").await;
    let identity_directory = env.path("coordinator-c2");
    drop(env.coordinator("c2").await);
    let mut impostor = MockCoordinator::start_as("c1", &identity_directory).await;
    env.start(&[&impostor, &good]);
    good.accept_session().await.announce_leader(1).await;
    impostor.accept_session().await;
    until("the refusal", || {
        env.log().lines().any(|line| line.contains("rejected a coordinator") && line.contains("c2"))
    })
    .await;
    // The agent closes the rejected session and retries, because the certificate may have been fixed.
    impostor.accept_session().await;
}

/// The test renames the log file and sends SIGHUP, as logrotate does.
#[tokio::test]
async fn sighup_reopens_rotated_log_file() {
    let mut env = AgentTestEnv::new();
    env.configuration = format!("log.file = {:?}\n", env.path("agent.log"));
    let mut coordinator = env.coordinator("c1").await;
    env.start(&[&coordinator]);
    // A rotation may also hit an agent that is still opening its journal. Polling would miss that moment.
    let started = std::time::Instant::now();
    while !env.path("state").exists() && started.elapsed() < Duration::from_secs(30) {
        std::thread::yield_now();
    }
    env.signal(libc::SIGHUP);
    let _peer = coordinator.accept_as_leader(1).await;
    until("a log", || env.line_count("agent.log") > 0).await;
    std::fs::rename(env.path("agent.log"), env.path("agent.log.1")).expect("renamed");
    env.signal(libc::SIGHUP);
    until("a new log file", || env.line_count("agent.log") > 0).await;
}
