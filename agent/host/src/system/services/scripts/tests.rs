use std::time::Duration;

use super::*;
use crate::test_support::ActionTestFixture;

#[tokio::test]
async fn service_state_is_read_from_init_script_when_bypassing_systemd() {
    let fixture = ActionTestFixture::new();
    let sysv = SysvServiceManager::bypassing_systemd(&fixture.path(""));
    let context = fixture.context("1", Duration::from_secs(20));
    let (own, dead_pid) = (format!("echo 'pomd: pid {}'", std::process::id()), format!("echo 'pid {}'", i32::MAX));
    for (script, expected) in [
        ("exit 0", "unknown"),
        ("echo pomd is not running", "unknown"),
        (dead_pid.as_str(), "unknown"),
        (own.as_str(), "running"),
        ("echo ' * pomd is running'", "running"),
        ("echo pomd is stopped; exit 3", "stopped"),
        ("echo 'Usage: pomd start' >&2; exit 3", "unknown"),
        ("echo status: unknown; echo 'usage: pomd start'; exit 1", "unknown"),
        ("exit 1", "stopped"),
        ("echo 'cat: /run/pomd.pid: No such file or directory' >&2; exit 1", "stopped"),
        ("echo 'pomd.pid does not exist' >&2; exit 1", "stopped"),
        ("echo 'ERROR: POM is offline' >&2; exit 1", "stopped"),
        ("echo 'POM ist nicht aktiv' >&2; exit 2", "stopped"),
        ("echo 'su: user pom does not exist' >&2; exit 1", "unknown"),
        ("echo '/etc/init.d/pomd: 12: pomctl: not found' >&2; exit 1", "unknown"),
        ("echo '/etc/init.d/pomd: line 12: pomctl: command not found' >&2; exit 1", "unknown"),
        ("echo 'cat: /run/pomd.pid: Permission denied' >&2; exit 2", "unknown"),
    ] {
        fixture.script("pomd", script);
        let actual = match sysv.state_outside_systemd("pomd", &context).await.expect("state query succeeds") {
            ManagedServiceState::Running(_) => "running",
            ManagedServiceState::Stopped(_) => "stopped",
            ManagedServiceState::Unknown(_) => "unknown",
            other => panic!("{script}: {other:?}"),
        };
        assert_eq!(actual, expected, "{script}");
    }
}

/// A broken status command must not count as "stopped". On a host without systemd, it is the only way to find out
/// whether the service is running.
#[tokio::test]
async fn failed_status_command_is_not_reported_as_stopped() {
    let fixture = ActionTestFixture::new();
    let sysv = SysvServiceManager::new(&fixture.path(""));
    let context = fixture.context("1", Duration::from_secs(20));
    for (script, is_stopped) in [
        ("echo '/etc/init.d/pomd: line 12: pomctl: command not found' >&2; exit 1", false),
        ("echo 'su: user pom does not exist' >&2; exit 1", false),
        ("echo 'pomd is dead, but its pid file exists'; exit 1", true),
    ] {
        fixture.script("pomd", script);
        let state = sysv.state("pomd", &context).await.expect("state query succeeds");
        assert_eq!(matches!(state, ManagedServiceState::Stopped(_)), is_stopped, "{script}: {state:?}");
    }
}

/// An upstart job's status exits with 0 in every state.
#[tokio::test]
async fn upstart_job_state_is_parsed_from_status_output() {
    let fixture = ActionTestFixture::new();
    for subdirectory in ["init", "init.d"] {
        fs::create_dir(fixture.path(subdirectory)).expect("made");
    }
    fixture.file("init/mover.conf", "");
    let initctl = fixture.script("initctl", "read -r state < ${0%/*}/state; echo \"$2 $state\"");
    fixture.script("init.d/pomd", "read -r state < ${0%/*}/../state; echo \"pomd $state\"");
    let sysv = SysvServiceManager { initctl: initctl.into(), ..SysvServiceManager::new(&fixture.path("init.d")) };
    let context = fixture.context("1", Duration::from_secs(20));
    for (actual, expected) in
        [("start/running, process 12", "running"), ("stop/waiting", "stopped"), ("stop/killed, process 12", "changing")]
    {
        fixture.file("state", format!("{actual}\n"));
        for name in ["mover", "pomd"] {
            let state = match sysv.state(name, &context).await.expect("state query succeeds") {
                ManagedServiceState::Running(_) => "running",
                ManagedServiceState::Stopped(_) => "stopped",
                ManagedServiceState::Transitioning(_) => "changing",
                other => panic!("{name}, {actual}: {other:?}"),
            };
            assert_eq!(state, expected, "{name}");
        }
    }
    fixture.file("state", "of something else\n");
    let state = sysv.state("mover", &context).await.expect("state query succeeds");
    assert!(matches!(state, ManagedServiceState::Unknown(_)), "{state:?}");
    let state = sysv.state("absent", &context).await.expect("state query succeeds");
    assert!(matches!(state, ManagedServiceState::Missing(_)), "{state:?}");
}

#[tokio::test]
async fn init_script_without_status_falls_back_to_pid_file() {
    let fixture = ActionTestFixture::new();
    let sysv = SysvServiceManager::bypassing_systemd(&fixture.path(""));
    let context = fixture.context("1", Duration::from_secs(20));
    let file = fixture.file("pomd.pid", std::process::id().to_string());
    fixture.script("pomd", &format!("# pidfile: {file}\necho 'Usage: pomd start'; exit 1"));
    let state = sysv.state("pomd", &context).await.expect("state query succeeds");
    assert!(
        matches!(&state, ManagedServiceState::Running(detail) if detail.contains("pomd.pid is alive")),
        "{state:?}"
    );
}

#[tokio::test]
async fn starting_already_running_service_succeeds() {
    let fixture = ActionTestFixture::new();
    let sysv = SysvServiceManager::bypassing_systemd(&fixture.path(""));
    let context = fixture.context("1", Duration::from_secs(20));
    for (script, succeeds) in [
        ("exit 0", true),
        ("echo 'pomd (pid 12) is already running'; exit 1", true),
        ("echo 'su: user pom does not exist' >&2; exit 1", false),
        ("echo 'bind: address already in use' >&2; exit 1", false),
    ] {
        fixture.script("pomd", script);
        assert_eq!(sysv.start_if_not_running("pomd", &context).await.is_ok(), succeeds, "{script}");
    }
}

#[tokio::test]
async fn daemon_outside_cgroup_is_found_by_pid_file() {
    let fixture = ActionTestFixture::new();
    let sysv = SysvServiceManager::bypassing_systemd(&fixture.path(""));
    let context = fixture.context("1", Duration::from_secs(20));
    let file = fixture.path("pomd.pid");
    for status in ["exit 1", "echo pomd is stopped; exit 3"] {
        fixture.script("pomd", &format!("# chkconfig: 345 90 10\n# pidfile: {}\n{status}", file.display()));
        let state = async || sysv.state_outside_systemd("pomd", &context).await.expect("state query succeeds");
        fixture.file("pomd.pid", format!("{}\n", std::process::id()));
        let observed = state().await;
        assert!(
            matches!(&observed, ManagedServiceState::Running(detail) if detail.contains("pomd.pid is alive")),
            "{status}: {observed:?}"
        );
        // Make the pid file older than the process it names, as happens if the clock was changed or the pid was reused.
        let written = fs::File::options().write(true).open(&file).expect("opened");
        let boot_time = fs::metadata("/proc").and_then(|processes| processes.modified()).expect("the boot time");
        written.set_modified(boot_time).expect("set");
        let observed = state().await;
        assert!(
            matches!(&observed, ManagedServiceState::Unknown(detail) if detail.contains("the clock was changed")),
            "{status}: {observed:?}"
        );
        // A pid file written before the last boot is stale, so the service counts as stopped.
        written.set_modified(SystemTime::UNIX_EPOCH).expect("set");
        assert!(matches!(state().await, ManagedServiceState::Stopped(_)), "{status}");
        fixture.file("pomd.pid", i32::MAX.to_string());
        assert!(matches!(state().await, ManagedServiceState::Stopped(_)), "{status}");
    }
}
