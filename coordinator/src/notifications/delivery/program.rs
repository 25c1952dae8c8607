//! Delivers a notification to a program on this host. The program must be listed in `coordinator.toml`. Otherwise, any
//! operator with permission to run `baton apply` could execute arbitrary commands on this host.

use std::{process::Stdio, time::Duration};

use baton_model::outcome::Fault;
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    process::{ChildStderr, ChildStdin, Command},
};

/// Limit on the bytes of the program's stderr that are kept.
const MAX_STDERR_BYTES: u64 = 4096;
/// How long to wait for the stderr of a failed program.
const STDERR_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs the program with the notification on its stdin, if this coordinator's allowlist contains it.
pub async fn run(argv: &[String], allowed: &[String], notification: &Value) -> Result<(), Fault> {
    let Some((program, arguments)) = argv.split_first().filter(|(program, _)| allowed.contains(program)) else {
        let program = argv.first().map_or("", String::as_str);
        return Err(Fault::new(
            btn::NOTIFIER_DENIED,
            format!("this coordinator is not allowed to run the notification program {program:?}."),
            "Add it to \"programs\" under [notices] in coordinator.toml on every coordinator, and restart them.",
        ));
    };
    let failure = |reason: String| {
        let remedy = "Test it on this host as the coordinator's user, with a notification on its standard input.";
        Fault::new(btn::NOTIFIER_FAILED, format!("notification program {program} failed: {reason}."), remedy)
    };
    let mut child = Command::new(program)
        .args(arguments)
        .env_clear()
        .env("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
        .env("LANG", "C.UTF-8")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| failure(error.to_string()))?;
    let (stdin, stderr) = (child.stdin.take(), child.stderr.take());
    let mut output = Vec::new();
    let exit = {
        let pipes = async {
            tokio::join!(write_notification(stdin, notification), read_stderr(stderr, &mut output));
        };
        tokio::pin!(pipes);
        tokio::select! {
            exit = child.wait() => {
                // Wait for stderr only if the program failed, because a background process that it started may keep
                // stderr open for hours.
                if exit.as_ref().is_ok_and(|status| !status.success()) {
                    let _ = tokio::time::timeout(STDERR_TIMEOUT, &mut pipes).await;
                }
                exit
            }
            () = &mut pipes => child.wait().await,
        }
    };
    let status = exit.map_err(|error| failure(error.to_string()))?;
    if status.success() {
        return Ok(());
    }
    let output = String::from_utf8_lossy(&output);
    let last = output.lines().rfind(|line| !line.trim().is_empty()).map_or("no error output", str::trim);
    Err(failure(format!("{status}: {last}")))
}

async fn write_notification(stdin: Option<ChildStdin>, notification: &Value) {
    if let Some(mut stdin) = stdin {
        // A program may succeed without reading its input. Only the exit code matters.
        let _ = stdin.write_all(format!("{notification}\n").as_bytes()).await;
    }
}

/// Reads the start of the program's stderr.
async fn read_stderr(stderr: Option<ChildStderr>, output: &mut Vec<u8>) {
    if let Some(stderr) = stderr {
        let mut first = stderr.take(MAX_STDERR_BYTES);
        let _ = first.read_to_end(output).await;
        // Drain the rest, so that a program with more output does not fail.
        let _ = tokio::io::copy(&mut first.into_inner(), &mut tokio::io::sink()).await;
    }
}
