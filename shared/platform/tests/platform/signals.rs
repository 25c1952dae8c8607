//! Tests the shutdown and reload signals.

use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use baton_platform::shutdown::SignalHandler;
use rustix::process::{Signal, getpid, kill_process};
use tokio_util::sync::CancellationToken;

use crate::installation::{DEADLINE, wait_until};

#[tokio::test]
async fn sighup_triggers_reload_and_sigterm_triggers_shutdown() {
    let (stop, reloads) = (CancellationToken::new(), Arc::new(AtomicUsize::new(0)));
    let counted = reloads.clone();
    let signals = SignalHandler::listen(stop.clone(), move || {
        counted.fetch_add(1, Ordering::SeqCst);
    })
    .unwrap();
    let child = stop.child_token();
    for expected in 1..=2 {
        kill_process(getpid(), Signal::HUP).unwrap();
        wait_until("the files are read again", async || reloads.load(Ordering::SeqCst) == expected).await;
    }
    assert!(!stop.is_cancelled());
    kill_process(getpid(), Signal::TERM).unwrap();
    tokio::time::timeout(DEADLINE, child.cancelled()).await.expect("the token is cancelled");
    drop(signals);
}

/// The environment variable that is set when a test re-executes itself as a child process.
const CHILD_MARKER: &str = "BATON_TEST_VICTIM";

#[tokio::test]
async fn second_sigint_exits_immediately() {
    if std::env::var_os(CHILD_MARKER).is_some() {
        let stop = CancellationToken::new();
        let _signals = SignalHandler::listen(stop.clone(), || {}).unwrap();
        kill_process(getpid(), Signal::INT).unwrap();
        stop.cancelled().await;
        kill_process(getpid(), Signal::INT).unwrap();
        // The second SIGINT should kill this child process. If it does not, the timeout keeps the process from hanging.
        tokio::time::timeout(DEADLINE, std::future::pending::<()>())
            .await
            .expect("the second request ends this process");
    }
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["signals::second_sigint_exits_immediately", "--exact"])
        .env(CHILD_MARKER, "1")
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut status = None;
    wait_until("the child process exits", async || {
        status = child.try_wait().unwrap();
        status.is_some()
    })
    .await;
    assert_eq!(status.unwrap().code(), Some(130));
}
