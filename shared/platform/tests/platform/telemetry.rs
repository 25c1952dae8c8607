//! Tests logging setup. Each case runs in a child process, because logging can only be initialized once.

use std::path::Path;
use std::process::{Command, Output};

use baton_platform::telemetry::{self, FILTER_VARIABLE, LogFormat, LogOptions, LogTarget};

/// The environment variable that passes the log file path to the child process. A process that finds it set knows that
/// it is the child.
const LOG: &str = "BATON_TEST_LOG";

fn child(filter: Option<&str>, log: &str) -> Output {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command
        .args(["telemetry::logging_respects_configured_target_format_and_filter", "--exact", "--nocapture"])
        .env(LOG, log);
    match filter {
        Some(filter) => command.env(FILTER_VARIABLE, filter),
        None => command.env_remove(FILTER_VARIABLE),
    };
    command.output().unwrap()
}

fn emit_log_events(log: &str) {
    let options = match log {
        "" => LogOptions::default(),
        path => LogOptions {
            format: LogFormat::Json,
            target: LogTarget::File(Path::new(path).into()),
            ..LogOptions::default()
        },
    };
    if let Err(error) = telemetry::init(&options) {
        eprintln!("{error}");
        return;
    }
    tracing::debug!("whispered");
    tracing::info!(run = "pom-17", "said aloud");
    eprintln!("again: {}", telemetry::init(&options).unwrap_err());
}

#[test]
fn logging_respects_configured_target_format_and_filter() {
    if let Ok(log) = std::env::var(LOG) {
        return emit_log_events(&log);
    }
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    let plain = child(None, "");
    let stderr = text(plain.stderr);
    assert!(stderr.contains(" INFO ") && stderr.contains("said aloud") && stderr.contains("pom-17"), "{stderr}");
    assert!(!stderr.contains("whispered") && !stderr.contains('\u{1b}'), "{stderr}");
    // The child process initializes logging twice, and prints "again: " followed by the resulting error. Match only the
    // error code, because a log line may appear between the two parts.
    assert!(stderr.contains("BTN-0333"), "{stderr}");
    assert!(!text(plain.stdout).contains("said aloud"), "stdout belongs to data");

    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("baton.log");
    for _ in 0..2 {
        let json = child(Some("debug"), path.to_str().unwrap());
        assert!(!text(json.stderr).contains("said aloud"));
    }
    let log = std::fs::read_to_string(&path).unwrap();
    let lines: Vec<&str> = log.lines().collect();
    assert_eq!(lines.len(), 4, "appended, not replaced: {log}");
    assert!(lines[0].starts_with('{') && lines[0].contains("\"message\":\"whispered\""), "{log}");
    assert!(lines[1].contains("\"run\":\"pom-17\"") && lines[1].ends_with('}'), "{log}");

    let wrong = text(child(Some("info,baton=lowd"), "").stderr);
    assert!(wrong.contains("BTN-0331") && wrong.contains("baton=lowd"), "{wrong}");
    let nowhere = text(child(None, "/nonexistent/baton.log").stderr);
    assert!(nowhere.contains("BTN-0332 cannot open the log file /nonexistent/baton.log"), "{nowhere}");
}
