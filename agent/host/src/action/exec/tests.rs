//! Tests of `exec.run` with real programs. They cover exit codes, timeouts, child processes, and output pipes that stay
//! open.

use std::time::Duration;

use baton_model::outcome::DryRunObservation;
use baton_test_kit::poll::wait_for;
use serde_json::json;
use tokio::time::Instant;

use crate::test_support::{ActionTestFixture, is_root};
use crate::{action::ActionFailure, system::processes, test_binder::action};

const TIMEOUT: Duration = Duration::from_secs(20);

fn is_alive(pid_file: &std::path::Path) -> bool {
    let pid = std::fs::read_to_string(pid_file).unwrap().trim().parse().unwrap();
    processes::read_process(pid).is_some()
}

#[tokio::test]
async fn exec_run_passes_arguments_without_inheriting_agent_environment() {
    let fixture = ActionTestFixture::new();
    let script = fixture.script("show", "echo \"$1|$2|$GIVEN|$CARGO_MANIFEST_DIR|$PWD\"; cat");
    let run = action(
        "exec.run",
        json!({ "argv": [script, "a b", "$HOME;`x`"], "environment": { "GIVEN": "yes" }, "directory": "/tmp", "stdin": "from stdin" }),
    );
    let context = fixture.context("1", TIMEOUT);
    let effect = run.act(&context).await.unwrap();
    assert_eq!(effect.data, json!({ "exit_code": 0 }));
    assert_eq!(context.output().finish().0.head, "a b|$HOME;`x`|yes||/tmp\nfrom stdin");
}

#[tokio::test]
async fn exec_run_fails_on_unlisted_nonzero_exit_code() {
    let fixture = ActionTestFixture::new();
    let script = fixture.script("fail", "exit 3");
    let fault = action("exec.run", json!({ "argv": [script] })).act(&fixture.context("1", TIMEOUT)).await.unwrap_err();
    assert!(
        matches!(&fault, ActionFailure::Failed(fault) if fault.code == "BTN-0533" && fault.message.contains("exit code 3")),
        "{fault}"
    );
    let expected = action("exec.run", json!({ "argv": [script], "exit_codes": [0, 3] }));
    assert_eq!(expected.act(&fixture.context("1", TIMEOUT)).await.unwrap().data, json!({ "exit_code": 3 }));
}

#[tokio::test]
async fn exec_run_checks_expect_expression_and_exit_code() {
    const DEAD: &str = "exit_code == 0 || stderr.contains('Connection refused')";
    let fixture = ActionTestFixture::new();
    for (script, codes, expect, expected) in [
        ("echo OK", json!([]), "output == 'OK'", Ok(0)),
        (
            "echo NOAUTH Authentication required.",
            json!([]),
            "output == 'OK'",
            Err(("BTN-0559", "exit code 0, \"NOAUTH")),
        ),
        ("echo 'Connection refused' >&2; exit 1", json!([]), DEAD, Ok(1)),
        ("echo 'Access denied' >&2; exit 1", json!([]), DEAD, Err(("BTN-0559", "\"Access denied\" on standard error"))),
        // If the expression does not use the exit code, the usual exit code check still applies.
        ("echo OK; exit 1", json!([]), "output == 'OK'", Err(("BTN-0533", "exit code 1, expected 0"))),
        ("echo OK; exit 3", json!([0, 3]), "output == 'OK'", Ok(3)),
        ("exit 1", json!([0, 3]), "exit_code > 0", Err(("BTN-0533", "expected 0 or 3"))),
    ] {
        let run = json!({ "argv": ["/bin/sh", "-c", script], "exit_codes": codes, "expect": expect });
        let context = fixture.context("1", TIMEOUT);
        match (action("exec.run", run).act(&context).await, expected) {
            (Ok(effect), Ok(code)) => assert_eq!(effect.data, json!({ "exit_code": code }), "{script}"),
            (Err(ActionFailure::Failed(fault)), Err((code, expected_text))) => {
                assert!(fault.code == code && fault.message.contains(expected_text), "{script}: {fault}");
            }
            (result, _) => panic!("{script}: {result:?}"),
        }
        // The program's output is still copied to the task's output.
        assert_eq!(context.output().finish().0.is_empty(), script == "exit 1", "{script}");
    }
}

/// A database client exits with the same code whether its password is rejected or the server is down. That code cannot
/// prove that the server stopped, even if the configuration lists it as a success.
#[tokio::test]
async fn stop_command_that_accepts_several_exit_codes_does_not_prove_shutdown() {
    let fixture = ActionTestFixture::new();
    for (script, expect, is_proven) in [
        ("exit 1", "exit_code in [0, 1]", false),
        ("exit 0", "exit_code in [0, 1]", true),
        ("exit 3", "exit_code == 3", true),
        ("echo it is down; exit 1", "exit_code == 0 || output == 'it is down'", true),
    ] {
        let run = json!({ "argv": ["/bin/sh", "-c", script], "expect": expect });
        let result = action("exec.run", run).act_unverified(&fixture.context("1", TIMEOUT)).await;
        let is_unproven = matches!(&result, Err(ActionFailure::Failed(fault)) if fault.code == btn::STOP_UNCONFIRMED);
        assert!(if is_proven { result.is_ok() } else { is_unproven }, "{script}, {expect}: {result:?}");
    }
}

#[tokio::test]
async fn exec_run_error_includes_last_output_line() {
    let mut fixture = ActionTestFixture::new();
    fixture.secrets.insert("db".into(), "hunter2".into());
    let password = json!({ "PASSWORD": { "pieces": [{ "secret": "db" }] } });
    for (script, expected_text) in [
        (
            "echo first; echo; echo \"ERR no replica for $PASSWORD\"; echo",
            ", expected 0: ERR no replica for [secret db]",
        ),
        ("echo first; echo 'no such host' >&2", ", expected 0: no such host"),
        ("exit 3", ", expected 0 and printed nothing"),
    ] {
        let script = format!("{script}; exit 3");
        let run = action("exec.run", json!({ "argv": ["/bin/bash", "-c", script], "environment": password }));
        let failure = run.act(&fixture.context("1", TIMEOUT)).await.unwrap_err();
        let ActionFailure::Failed(fault) = failure else { panic!("{failure}") };
        assert!(fault.message.ends_with(&format!("failed with exit code 3{expected_text}")), "{fault}");
    }
}

#[tokio::test]
async fn missing_program_fails_instead_of_reporting_unknown_outcome() {
    let fixture = ActionTestFixture::new();
    let absent = fixture.path("absent");
    let failure =
        action("exec.run", json!({ "argv": [absent] })).act(&fixture.context("1", TIMEOUT)).await.unwrap_err();
    assert!(matches!(&failure, ActionFailure::Failed(fault) if fault.message.contains("absent")), "{failure}");
    let relative = baton_model::action::Action::parse("exec.run", &json!({ "argv": ["ls"] })).unwrap();
    assert_eq!(crate::test_binder::bind(&relative).err().unwrap().code, "BTN-0531");
}

#[tokio::test]
async fn timeout_kills_process_tree_that_ignores_sigterm() {
    let fixture = ActionTestFixture::new();
    let stubborn = "trap '' TERM; echo $BASHPID > $1; while :; do sleep 0.05; done";
    let script = fixture.script(
        "stubborn",
        &format!("d=${{0%/*}}; ( set -- $d/child.pid; {stubborn} ) & set -- $d/own.pid; {stubborn}"),
    );
    let (own, child) = (fixture.path("own.pid"), fixture.path("child.pid"));
    // The timeout is long enough for the script and its child to install their signal traps.
    let context = fixture.context("1", Duration::from_secs(2));
    let failure = action("exec.run", json!({ "argv": [script] })).act(&context).await.unwrap_err();
    assert!(matches!(&failure, ActionFailure::UnknownOutcome(_)), "{failure}");
    wait_for(|| !is_alive(&own) && !is_alive(&child)).await;
}

/// The `timeout` program and a shell with `set -m` start their children in separate process groups. Cancellation must
/// kill those children too.
#[tokio::test]
async fn cancellation_kills_child_process_groups_before_returning() {
    let fixture = ActionTestFixture::new();
    let waits = "echo $$ > $0; exec sleep 1000";
    let script = fixture.script(
        "restore",
        &format!(
            "d=${{0%/*}}; timeout 3600 sh -c '{waits}' $d/inner.pid & set -m; sh -c '{waits}' $d/job.pid & echo $$ > $d/own.pid; wait"
        ),
    );
    let pids = ["own.pid", "inner.pid", "job.pid"].map(|name| fixture.path(name));
    let run = action("exec.run", json!({ "argv": [script] }));
    let context = fixture.context("1", TIMEOUT);
    let (failure, ()) = tokio::join!(run.act(&context), async {
        wait_for(|| pids.iter().all(|pid| std::fs::read_to_string(pid).is_ok_and(|text| text.ends_with('\n')))).await;
        fixture.cancel.cancel();
    });
    assert!(matches!(failure.unwrap_err(), ActionFailure::UnknownOutcome(fault) if fault.code == "BTN-0442"));
    for pid in &pids {
        assert!(!is_alive(pid), "{} is still running", pid.display());
    }
}

/// Processes started through `su` are hard to track: `su -c` starts a new session, and `su -` resets the environment.
/// When `su` is terminated, it kills its shell but not the shell's children.
#[tokio::test]
async fn cancellation_kills_su_child_processes_before_returning() {
    if !is_root() {
        return;
    }
    let fixture = ActionTestFixture::new();
    let started = "sleep 1000 & echo $!; wait";
    let script = fixture.script("restore", &format!("su - nobody -s /bin/sh -c '{started}' > ${{0%/*}}/inner.pid; :"));
    let inner = fixture.path("inner.pid");
    let (run, context) = (action("exec.run", json!({ "argv": [script] })), fixture.context("1", TIMEOUT));
    let (failure, ()) = tokio::join!(run.act(&context), async {
        wait_for(|| std::fs::read_to_string(&inner).is_ok_and(|text| text.ends_with('\n'))).await;
        fixture.cancel.cancel();
    });
    assert!(matches!(failure.unwrap_err(), ActionFailure::UnknownOutcome(fault) if fault.code == "BTN-0442"));
    assert!(!is_alive(&inner), "the process is still running");
}

#[tokio::test]
async fn daemon_holding_output_pipe_does_not_block_step() {
    let fixture = ActionTestFixture::new();
    let daemon = "trap : PIPE; echo $BASHPID > $0/daemon.pid; until [ -e $0/go ]; do sleep 0.02; done; echo said && echo more && touch $0/lives; exec sleep 1000";
    let script = fixture.script("start", &format!("d=${{0%/*}}; setsid bash -c '{daemon}' $d & while [ ! -s $d/daemon.pid ]; do sleep 0.01; done; echo started"));
    let context = fixture.context("1", TIMEOUT);
    let started = Instant::now();
    action("exec.run", json!({ "argv": [script] })).act(&context).await.unwrap();
    assert!(started.elapsed() < Duration::from_secs(10), "it waited for the daemon: {:?}", started.elapsed());
    assert!(context.output().finish().0.head.contains("started"));
    let pid_file = fixture.path("daemon.pid");
    assert!(is_alive(&pid_file));
    // The daemon prints after the task has finished, and must keep running.
    drop(context);
    fixture.file("go", "");
    let lives = fixture.path("lives");
    wait_for(|| lives.exists() || !is_alive(&pid_file)).await;
    assert!(lives.exists() && is_alive(&pid_file), "the daemon was killed when it printed");
    let pid = std::fs::read_to_string(pid_file).unwrap().trim().parse().unwrap();
    let process = processes::read_process(pid).unwrap();
    processes::ProcessHandle::open(&process).unwrap().unwrap().signal(rustix::process::Signal::KILL).unwrap();
}

/// When a task is abandoned, its future is dropped. None of the task's processes may survive that.
#[tokio::test]
async fn dropping_action_future_kills_process_tree() {
    let fixture = ActionTestFixture::new();
    let script = fixture.script("both", "d=${0%/*}; sleep 1000 & echo $! > $d/child.pid; echo $$ > $d/own.pid; wait");
    let (own, child) = (fixture.path("own.pid"), fixture.path("child.pid"));
    let (run, context) = (action("exec.run", json!({ "argv": [script] })), fixture.context("1", TIMEOUT));
    tokio::select! {
        result = run.act(&context) => panic!("the program should still be running: {result:?}"),
        () = wait_for(|| std::fs::read_to_string(&own).is_ok_and(|text| text.ends_with('\n'))) => {}
    }
    wait_for(|| !is_alive(&own) && !is_alive(&child)).await;
}

#[tokio::test]
async fn exec_run_is_skipped_if_output_file_exists_or_check_succeeds() {
    let fixture = ActionTestFixture::new();
    let context = fixture.context("1", TIMEOUT);
    let made = fixture.path("made");
    let script = fixture.script("make", "touch ${0%/*}/made");
    let by_path = action("exec.run", json!({ "argv": [script], "creates": made }));
    let test = json!({ "argv": ["/usr/bin/test", "-e", made] });
    let by_program = action("exec.run", json!({ "argv": [script], "unless": test }));
    let bare = action("exec.run", json!({ "argv": [script] }));
    for run in [&by_path, &by_program] {
        assert!(matches!(run.observe(&context).await.unwrap(), DryRunObservation::Differs { .. }));
    }
    by_path.act(&context).await.unwrap();
    for run in [&by_path, &by_program] {
        assert!(matches!(run.observe(&context).await.unwrap(), DryRunObservation::InPlace { .. }));
    }
    assert!(matches!(bare.observe(&context).await.unwrap(), DryRunObservation::CannotTell { .. }));
    assert_eq!((bare.repeatable(), by_path.repeatable(), by_program.repeatable()), (false, true, true));
    let found = by_path.unchanged_data(&context).await.unwrap();
    assert_eq!(found, json!({ "exit_code": 0 }), "later steps read the data even if the command was skipped");
    // If `creates` or `unless` cannot be evaluated, the command is not safe to run again.
    assert!(
        !bare.repeatable_without_check()
            && !by_path.repeatable_without_check()
            && !by_program.repeatable_without_check()
    );
    let declared_repeatable = action("exec.run", json!({ "argv": [script], "unless": test, "repeatable": true }));
    assert!(declared_repeatable.repeatable_without_check());
}

#[tokio::test]
async fn exec_run_as_another_user_drops_root_group_membership() {
    if !is_root() {
        return;
    }
    let fixture = ActionTestFixture::new();
    let run =
        action("exec.run", json!({ "argv": ["/bin/bash", "-c", "id -u; id -G; echo $HOME; umask"], "user": "nobody" }));
    let context = fixture.context("1", TIMEOUT);
    run.act(&context).await.unwrap();
    let nobody = crate::system::users::by_name("nobody").unwrap();
    let output = context.output().finish().0.head;
    let lines: Vec<&str> = output.lines().collect();
    assert_eq!(lines[0], nobody.uid.to_string());
    assert!(!lines[1].split(' ').any(|group| group == "0"), "root's group was kept: {output}");
    assert_eq!(lines[2], nobody.home);
}
