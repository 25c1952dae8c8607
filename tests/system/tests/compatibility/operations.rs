//! Records and checks the data of feature levels 2 to 6: scheduled runs, drills, outages, readiness, notifications,
//! access rules, revocations and the audit trail.
//!
//! A record is opened many years after it was made, so everything that is still scheduled is due in 2100 or later.

use std::{fs, process::Command, time::Duration};

use baton_lab::cluster::{Binaries, until};
use baton_system_tests::{PATIENCE, eventually};
use serde_json::{Value, json};

use crate::{
    Release,
    comparison::By,
    installation::{HOSTS, Installation},
    retelling::{Hear, document},
};

/// When the pending run of `kiosk` is due, in UTC and as Unix time.
const DUE: (&str, u64) = ("2100-01-01 00:00", 4_102_444_800);
/// The alert about the missed run of `stall`.
const MISSED_RUN_ALERT: &str = "stall/booking";
/// Readiness needs two checks a minute apart, and a warning is sent after a minute.
const SLOW_TIMEOUT: Duration = Duration::from_secs(300);

/// Whether the record has this part. The first release had none of these features.
pub fn is_recorded(on: &Installation) -> bool {
    on.root().join("groups/kiosk.yaml").exists()
}

/// Uses each feature once. The coordinators and agents are running.
pub fn record(on: &Installation) {
    on.succeed(&["apply", "../groups/notices.yaml", "-r", "alerts are sent"]);
    on.succeed(&["apply", "../groups/access.yaml", "-r", "the shift is limited"]);
    on.succeed(&["revoke", "operator/former", "-r", "left the company"]);
    on.succeed(&["revoke", "agent/sold", "-r", "the disk was sold"]);
    fs::write(on.file("db1", "depot"), "").expect("written");
    for group in ["depot", "kiosk", "stall", "attic", "shed"] {
        on.succeed(&["apply", &format!("../groups/{group}.yaml"), "-r", "first definition"]);
    }

    let soon = Command::new("date").args(["--utc", "--date=80 seconds", "+%F %H:%M"]).output().expect("date runs");
    let soon = String::from_utf8(soon.stdout).expect("text");
    on.succeed(&["run", "stall", "paint", "--yes", "--at", soon.trim(), "-r", "a new sign"]);
    redefine(on, "stall", "sign: open", "sign: closed");
    on.succeed(&["switchover", "kiosk", "--yes", "--at", soon.trim(), "-r", "patching db1"]);

    wait_for(on, &["status", "attic"], "db1 holds the lease", |view| view["lease"]["holders"]["db1"].is_string());
    redefine(on, "attic", "Before the change", "After the change");
    redefine(on, "attic", "lease: {", "# lease: {");

    on.succeed(&["drill", "start", "depot", "-r", "an audit"]);
    wait_for(on, &["show", "depot-1"], "the outage is measured", |run| {
        run["over"] == true && run["outage"].is_object()
    });

    wait_for(on, &["show", "kiosk-1"], "the scheduled run has succeeded", |run| run["phase"] == "succeeded");
    on.succeed(&["drill", "put-off", "kiosk", "-r", "end of the year"]);
    on.succeed(&["switchover", "kiosk", "--yes", "--at", "2099-01-01 00:00", "-r", "a mistake"]);
    on.succeed(&["unbook", "kiosk", "-r", "wrong year"]);
    on.succeed(&["switchover", "kiosk", "--yes", "--at", DUE.0, "-i", "note=scheduled", "-r", "a new century"]);

    wait_for(on, &["status", "stall"], "a runbook is not ready", |view| {
        view["runbooks"].as_array().into_iter().flatten().any(|runbook| runbook["ready"]["state"] == "not_ready")
    });
    until(SLOW_TIMEOUT, "the missed run is reported", || match notifications(on, "journal").len() {
        0 => anyhow::bail!("no notification yet"),
        _ => Ok(()),
    })
    .expect("a notification");
    on.succeed(&["remove", "attic", "--yes", "-r", "it is switched off"]);
}

/// Saves the audit trail and its head, as an auditor would.
pub fn export_audit_trail(on: &Installation) {
    let directory = on.cluster.directory();
    fs::write(directory.join("audit.head"), on.succeed(&["audit", "head"]).stdout).expect("written");
    fs::write(directory.join("audit.jsonl"), on.succeed(&["audit", "export"]).stdout).expect("written");
}

fn redefine(on: &Installation, group: &str, from: &str, to: &str) {
    let path = on.root().join(format!("groups/{group}.yaml"));
    let text = fs::read_to_string(&path).expect("a group file");
    assert!(text.contains(from), "{group} has no {from:?}");
    fs::write(&path, text.replace(from, to)).expect("written");
    on.succeed(&["apply", &format!("../groups/{group}.yaml"), "-r", "a change"]);
}

fn wait_for(on: &Installation, command: &[&str], what: &str, condition: impl Fn(&Value) -> bool) {
    until(SLOW_TIMEOUT, what, || {
        let view = on.document(command)["stdout"].take();
        anyhow::ensure!(condition(&view), "{view}");
        Ok(())
    })
    .expect("the condition holds in time");
}

/// The notifications about the missed run that a channel has received.
fn notifications(on: &Installation, channel: &str) -> Vec<Value> {
    let text = fs::read_to_string(on.cluster.directory().join(format!("{channel}.jsonl"))).unwrap_or_default();
    let all = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    all.filter(|notification| notification["key"] == MISSED_RUN_ALERT).collect()
}

/// Restores what is not part of the record: the service of `depot` runs, and the pager is up again.
pub fn prepare(on: &Installation) {
    fs::write(on.file("db2", "depot"), "").expect("written");
    fs::write(on.cluster.directory().join("pager.up"), "").expect("written");
}

/// Reads the stored data. No agent is connected.
pub fn check_stored(on: &Installation, hear: Hear<'_>) {
    for line in [
        "status depot",
        "status kiosk",
        "status stall",
        "status attic",
        "show depot-1",
        "show kiosk-1",
        "bookings",
        "drill",
        "--identity operators/shift runs",
        "--identity operators/shift status shop",
        "--identity operators/former status",
    ] {
        document(on, By::Value, line, hear);
    }
    for line in ["notices", "audit head", "report depot-1 --to report.html"] {
        document(on, By::Type, line, hear);
    }
    let quarter = Command::new("date").args(["--utc", "+%Y-Q%q", "--reference"]).arg(on.root().join("groups")).output();
    let quarter = String::from_utf8(quarter.expect("date runs").stdout).expect("text");
    hear(By::Type, "baton report --quarter".to_owned(), &|| on.document(&["report", "--quarter", quarter.trim()]));
    check_audit_trail(on, false);

    let delivered = eventually("the pending notification is delivered", || {
        notifications(on, "pager").into_iter().next().ok_or_else(|| on.document(&["notices"]).to_string())
    });
    hear(By::Value, "the pending notification".to_owned(), &|| delivered.clone());
}

/// Checks that today's export continues the recorded one. A backup of a release may lack the audit trail.
pub fn check_audit_trail(on: &Installation, may_lack_start: bool) {
    let read = |name: &str| fs::read_to_string(on.cluster.directory().join(name)).expect("a recorded file");
    let (head, recorded) = (read("audit.head"), read("audit.jsonl"));
    let exported = on.baton(&["audit", "export"]);
    assert!(exported.code == 0 || (may_lack_start && exported.stderr.starts_with("BTN-0819 ")), "{exported:?}");
    let today = exported.stdout;
    let whole = format!("{recorded}{}", today.strip_prefix(&recorded).unwrap_or(&today));
    fs::write(on.cluster.directory().join("audit-today.jsonl"), whole).expect("written");
    on.succeed(&["audit", "verify", "audit-today.jsonl", "--head", head.trim()]);
}

/// Changes the stored data. All agents are connected.
pub fn check_changes(on: &Installation, hear: Hear<'_>) {
    assert_eq!(notifications(on, "journal").len(), 1, "a delivered notification is not sent again");
    for line in [
        "--identity operators/shift run stall paint --yes",
        "--identity operators/shift unbook kiosk -r cancelled",
        "--identity operators/shift switchover kiosk --yes --detach -r now",
        "watch kiosk-2",
        "unbook stall -r seen",
        "drill put-off kiosk -r again",
        "notices test journal",
        "apply ../groups/access.yaml ../groups/notices.yaml -r again",
        "apply ../groups/attic.yaml -r again",
        "revoke operator/later -r expired",
        "cluster backup today.baton",
    ] {
        document(on, By::Deed, line, hear);
    }
    // A removed group that is defined again keeps its counters.
    hear(By::Value, "the counters of attic".to_owned(), &|| {
        let view = on.document(&["status", "attic"])["stdout"].take();
        json!({ "epoch": view["epoch"], "revision": view["revision"] })
    });
}

/// A scheduled run starts only if today's planner makes the same plan as the release did.
#[test]
fn run_scheduled_by_a_release_starts_when_due() {
    for release in Release::recorded() {
        let programs = Binaries::beside_this().expect("the programs are built");
        let mut on = Installation::take_up_at(release.unpacked(), programs, Some(DUE.1));
        if !is_recorded(&on) {
            continue;
        }
        on.start_coordinators();
        for host in HOSTS {
            on.cluster.start_agent(&on.registry, host).expect("started");
        }
        on.cluster.wait_for_agents(&HOSTS, PATIENCE).expect("the agents connect");
        eventually("the scheduled run has succeeded", || {
            let run = on.document(&["show", "kiosk-2"])["stdout"].take();
            if run["phase"] == "succeeded" { Ok(()) } else { Err(format!("{run} {}", on.document(&["bookings"]))) }
        });
        assert_eq!(fs::read_to_string(on.file("db1", "kiosk")).expect("the run's effect"), "scheduled\n");
    }
}
