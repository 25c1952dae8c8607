//! Compatibility tests for the data of features added after the first release. These are scheduled runs, drills,
//! downtime measurement, runbook readiness checks, notifications, access rules, certificate revocation and the audit
//! trail. The cluster enables them in stages, called feature levels 2 to 6.
//!
//! A release's recorded data may be used many years later, so its pending scheduled runs are due in 2100 or later.

use std::{fs, process::Command, time::Duration};

use baton_lab::cluster::BatonBinaries;
use baton_system_tests::{WAIT_TIMEOUT, eventually};
use baton_test_kit::poll::poll_until;
use serde_json::{Value, json};

use crate::{
    RecordedRelease,
    comparison::ResponseComparisonMode,
    installation::{HOSTS, RecordedInstallation},
    replay::{ResponseComparisonCallback, check_command},
    unattended,
};

/// The time at which the scheduled runs of the groups `kiosk` and `farm` are due, as UTC text and as Unix time.
pub const DUE: (&str, u64) = ("2100-01-01 00:00", 4_102_444_800);
/// The key of the alert that reports a missed scheduled run in the test group named `stall`.
const MISSED_RUN_ALERT: &str = "stall/booking";
/// The timeout for waits that take minutes. A runbook's readiness is known only after two checks a minute apart, and
/// the notification of a warning is delayed by a minute.
const SLOW_TIMEOUT: Duration = Duration::from_secs(300);

/// Whether the recording includes the features that this module tests, such as scheduled runs and notifications. The
/// first release had none of them.
pub fn is_recorded(installation: &RecordedInstallation) -> bool {
    installation.root().join("groups/kiosk.yaml").exists()
}

/// Uses each feature that this module tests once, so that the recording contains its data. Requires running
/// coordinators and agents.
pub fn record(installation: &RecordedInstallation) {
    installation.succeed(&["apply", "../groups/notices.yaml", "-r", "alerts are sent"]);
    installation.succeed(&["apply", "../groups/access.yaml", "-r", "the shift is limited"]);
    installation.succeed(&["revoke", "operator/former", "-r", "left the company"]);
    installation.succeed(&["revoke", "agent/sold", "-r", "the disk was sold"]);
    fs::write(installation.file("db1", "depot"), "").expect("written");
    for group in ["depot", "kiosk", "stall", "attic", "shed"] {
        installation.succeed(&["apply", &format!("../groups/{group}.yaml"), "-r", "first definition"]);
    }

    let soon = Command::new("date").args(["--utc", "--date=80 seconds", "+%F %H:%M"]).output().expect("date runs");
    let soon = String::from_utf8(soon.stdout).expect("text");
    installation.succeed(&["run", "stall", "paint", "--yes", "--at", soon.trim(), "-r", "a new sign"]);
    redefine(installation, "stall", "sign: open", "sign: closed");
    installation.succeed(&["switchover", "kiosk", "--yes", "--at", soon.trim(), "-r", "patching db1"]);

    wait_for(installation, &["status", "attic"], "db1 holds the lease", |view| {
        view["lease"]["holders"]["db1"].is_string()
    });
    redefine(installation, "attic", "Before the change", "After the change");
    redefine(installation, "attic", "lease: {", "# lease: {");

    installation.succeed(&["drill", "start", "depot", "-r", "an audit"]);
    wait_for(installation, &["show", "depot-1"], "the outage is measured", |run| {
        run["over"] == true && run["outage"].is_object()
    });

    wait_for(installation, &["show", "kiosk-1"], "the scheduled run has succeeded", |run| run["phase"] == "succeeded");
    installation.succeed(&["drill", "postpone", "kiosk", "-r", "end of the year"]);
    installation.succeed(&["switchover", "kiosk", "--yes", "--at", "2099-01-01 00:00", "-r", "a mistake"]);
    installation.succeed(&["schedule", "cancel", "kiosk", "-r", "wrong year"]);
    installation.succeed(&[
        "switchover",
        "kiosk",
        "--yes",
        "--at",
        DUE.0,
        "-i",
        "note=scheduled",
        "-r",
        "a new century",
    ]);

    wait_for(installation, &["status", "stall"], "a runbook is not ready", |view| {
        view["runbooks"].as_array().into_iter().flatten().any(|runbook| runbook["ready"]["state"] == "not_ready")
    });
    poll_until(SLOW_TIMEOUT, "the missed run is reported", || match notifications(installation, "journal").len() {
        0 => anyhow::bail!("no notification yet"),
        _ => Ok(()),
    })
    .expect("a notification");
    installation.succeed(&["remove", "attic", "--yes", "-r", "it is switched off"]);
}

/// Saves the audit trail and its latest digest (`baton audit head`), as an auditor would.
pub fn export_audit_trail(installation: &RecordedInstallation) {
    let directory = installation.cluster.directory();
    fs::write(directory.join("audit.head"), installation.succeed(&["audit", "head"]).stdout).expect("written");
    fs::write(directory.join("audit.jsonl"), installation.succeed(&["audit", "export"]).stdout).expect("written");
}

fn redefine(installation: &RecordedInstallation, group: &str, from: &str, to: &str) {
    let path = installation.root().join(format!("groups/{group}.yaml"));
    let text = fs::read_to_string(&path).expect("a group file");
    assert!(text.contains(from), "{group} has no {from:?}");
    fs::write(&path, text.replace(from, to)).expect("written");
    installation.succeed(&["apply", &format!("../groups/{group}.yaml"), "-r", "a change"]);
}

pub fn wait_for(
    installation: &RecordedInstallation,
    command: &[&str],
    description: &str,
    condition: impl Fn(&Value) -> bool,
) {
    poll_until(SLOW_TIMEOUT, description, || {
        let view = installation.document(command)["stdout"].take();
        anyhow::ensure!(condition(&view), "{view}");
        Ok(())
    })
    .expect("the condition holds in time");
}

/// Returns the notifications that `channel` has received about the missed scheduled run.
fn notifications(installation: &RecordedInstallation, channel: &str) -> Vec<Value> {
    let text =
        fs::read_to_string(installation.cluster.directory().join(format!("{channel}.jsonl"))).unwrap_or_default();
    let all = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    all.filter(|notification| notification["key"] == MISSED_RUN_ALERT).collect()
}

/// Recreates state that the release's recorded data does not include. Marks the service of the group `depot` as
/// running. Marks the notification channel `pager` as reachable.
pub fn prepare(installation: &RecordedInstallation) {
    fs::write(installation.file("db2", "depot"), "").expect("written");
    fs::write(installation.cluster.directory().join("pager.up"), "").expect("written");
}

/// Checks that the recorded scheduled runs, drills, access rules and related data can be read. No agent is connected at
/// this point.
pub fn check_stored(installation: &RecordedInstallation, observe: ResponseComparisonCallback<'_>) {
    for line in [
        "status depot",
        "status kiosk",
        "status stall",
        "status attic",
        "show depot-1",
        "show kiosk-1",
        "schedule list",
        "drill",
        "--identity operators/shift runs",
        "--identity operators/shift status shop",
        "--identity operators/former status",
    ] {
        check_command(installation, ResponseComparisonMode::Value, line, observe);
    }
    for line in ["notifications", "audit head", "report depot-1 --to report.html"] {
        check_command(installation, ResponseComparisonMode::Type, line, observe);
    }
    let quarter =
        Command::new("date").args(["--utc", "+%Y-Q%q", "--reference"]).arg(installation.root().join("groups")).output();
    let quarter = String::from_utf8(quarter.expect("date runs").stdout).expect("text");
    observe(ResponseComparisonMode::Type, "baton report --quarter".to_owned(), &|| {
        installation.document(&["report", "--quarter", quarter.trim()])
    });
    check_audit_trail(installation, false);

    let delivered = eventually("the pending notification is delivered", || {
        notifications(installation, "pager")
            .into_iter()
            .next()
            .ok_or_else(|| installation.document(&["notifications"]).to_string())
    });
    observe(ResponseComparisonMode::Value, "the pending notification".to_owned(), &|| delivered.clone());
}

/// Checks that the current audit trail continues the one that the earlier release exported.
///
/// Set `may_lack_start` after restoring a backup. An older backup may not contain the audit trail, so the earliest
/// entries may be missing.
pub fn check_audit_trail(installation: &RecordedInstallation, may_lack_start: bool) {
    let read = |name: &str| fs::read_to_string(installation.cluster.directory().join(name)).expect("a recorded file");
    let (head, recorded) = (read("audit.head"), read("audit.jsonl"));
    let exported = installation.baton(&["audit", "export"]);
    assert!(exported.code == 0 || (may_lack_start && exported.stderr.starts_with("BTN-0819 ")), "{exported:?}");
    let today = exported.stdout;
    let whole = format!("{recorded}{}", today.strip_prefix(&recorded).unwrap_or(&today));
    fs::write(installation.cluster.directory().join("audit-today.jsonl"), whole).expect("written");
    installation.succeed(&["audit", "verify", "audit-today.jsonl", "--head", head.trim()]);
}

/// Checks that the recorded scheduled runs, drills, access rules and related data can be modified. All agents are
/// connected at this point.
pub fn check_changes(installation: &RecordedInstallation, observe: ResponseComparisonCallback<'_>) {
    assert_eq!(notifications(installation, "journal").len(), 1, "a delivered notification is not sent again");
    for line in [
        "--identity operators/shift run stall paint --yes",
        "--identity operators/shift schedule cancel kiosk -r cancelled",
        "--identity operators/shift switchover kiosk --yes --detach -r now",
        "watch kiosk-2",
        "schedule cancel stall -r seen",
        "drill postpone kiosk -r again",
        "notifications test journal",
        "apply ../groups/access.yaml ../groups/notices.yaml -r again",
        "apply ../groups/attic.yaml -r again",
        "revoke operator/later -r expired",
        "cluster backup today.baton",
    ] {
        check_command(installation, ResponseComparisonMode::Mutation, line, observe);
    }
    // The group `attic` was removed and has now been defined again. Its epoch and revision must continue from the
    // values that they had before the removal.
    observe(ResponseComparisonMode::Value, "the counters of attic".to_owned(), &|| {
        let view = installation.document(&["status", "attic"])["stdout"].take();
        json!({ "epoch": view["epoch"], "revision": view["revision"] })
    });
}

/// A scheduled run is started only if its plan is unchanged. The current planner must therefore produce the same plan
/// as the earlier release did.
#[test]
fn run_scheduled_by_earlier_release_starts_when_due() {
    for release in RecordedRelease::recorded() {
        let programs = BatonBinaries::locate().expect("the programs are built");
        let mut installation = RecordedInstallation::open_at_time(release.unpacked(), programs, Some(DUE.1));
        if !is_recorded(&installation) {
            continue;
        }
        installation.start_coordinators();
        for host in HOSTS {
            installation.cluster.start_agent(&installation.registry, host).expect("started");
        }
        installation.cluster.wait_for_agents(&HOSTS, WAIT_TIMEOUT).expect("the agents connect");
        eventually("the scheduled run has succeeded", || {
            let run = installation.document(&["show", "kiosk-2"])["stdout"].take();
            if run["phase"] == "succeeded" {
                Ok(())
            } else {
                Err(format!("{run} {}", installation.document(&["schedule", "list"])))
            }
        });
        assert_eq!(fs::read_to_string(installation.file("db1", "kiosk")).expect("the run's effect"), "scheduled\n");

        if unattended::is_recorded(&installation) {
            wait_for(&installation, &["show", "farm-3"], "the site has moved", |run| run["phase"] == "succeeded");
            assert_eq!(installation.lines("db2", "farm"), 1);
        }
    }
}
