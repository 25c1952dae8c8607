//! Checks that the current binaries can open the data of every earlier release, and finish the work that was in
//! progress when it was recorded.

use std::{
    fs,
    time::{Duration, Instant},
};

use baton_lab::cluster::BatonBinaries;
use prost_reflect::DescriptorPool;
use serde_json::Value;

use crate::{
    RecordedRelease, calls,
    commands::RecordedCommandLine,
    comparison::{ResponseComparisonMode, incompatibilities},
    installation::RecordedInstallation,
    replay::{ResponseComparisonCallback, replay_requests},
    upgrade_steps,
};

/// The total time, across all requests, to wait for responses to match the recording.
const MATCH_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

fn descriptors() -> DescriptorPool {
    let bytes = fs::read(RecordedRelease::newest().descriptors()).expect("its descriptors");
    DescriptorPool::decode(bytes.as_slice()).expect("descriptors")
}

#[test]
fn grpc_schema_stays_compatible_with_newest_release() {
    let current = DescriptorPool::decode(baton_proto::DESCRIPTORS).expect("decode the current descriptors");
    let previous = descriptors();
    assert!(previous.services().len() >= 3, "Baton's services");
    let lines = calls::breaking_changes(&previous, &current);
    assert!(lines.is_empty(), "{}", lines.join("\n"));
}

/// The differences between the current responses and those recorded from an earlier release. They are printed on any
/// panic, because they often explain it.
#[derive(Default)]
struct IncompatibleResponseList(Vec<String>);

impl Drop for IncompatibleResponseList {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("not as recorded:\n{}", self.0.join("\n"));
        }
    }
}

/// Removes the parts of a member's replication status that depend on when it was sampled: the reason, which includes
/// the sample's age, and the problem that lasts until a new leader's first sample.
fn remove_sample_timing(document: &mut Value) {
    match document {
        Value::Array(items) => items.iter_mut().for_each(remove_sample_timing),
        Value::Object(fields) => {
            if let Some(Value::Object(replication)) = fields.get_mut("replication") {
                replication.retain(|key, value| key != "reason" && value.as_str() != Some("not_sampled"));
            }
            fields.values_mut().for_each(remove_sample_timing);
        }
        _ => {}
    }
}

/// Removes what a leader records by itself after the start: readiness checks, and the authors of a group's events. Also
/// removes the forecast of `kiln`, whose automatic failover needs consent since 0.6.0.
fn remove_new_records(document: &mut Value) {
    match document {
        Value::Array(items) => items.iter_mut().for_each(remove_new_records),
        Value::Object(fields) => {
            if fields.get("name").is_some_and(|name| name == "kiln") {
                fields.remove("forecast");
            }
            if let Some(Value::Object(ready)) = fields.get_mut("ready") {
                ready.retain(|key, _| key != "since" && key != "state");
            }
            let events = fields.get_mut("record").and_then(Value::as_array_mut).into_iter().flatten();
            for event in events.filter_map(Value::as_object_mut) {
                event.retain(|key, value| key != "author" || value["who"]["kind"] != "coordinator");
            }
            fields.values_mut().for_each(remove_new_records);
        }
        _ => {}
    }
}

fn replay_on_recorded_data(release: &RecordedRelease) {
    let text = fs::read_to_string(release.answers()).expect("its answers");
    let mut recorded: Vec<Value> = serde_json::from_str(&text).expect("JSON");
    for previous in &mut recorded {
        previous["question"] = upgrade_steps::update_commands(previous["question"].as_str().expect("a request")).into();
    }
    // Do not compare the warnings of the group `shop`. Its only recorded warning is temporary: it says that the
    // replication status is outdated, and disappears at the next status check. Warnings are still compared for the
    // group `books`.
    for previous in recorded.iter_mut().filter(|previous| previous["question"] == "baton status shop") {
        previous["answer"]["stdout"].as_object_mut().expect("a status").remove("warnings");
    }
    // Replace the recorded message for a missed scheduled run with its current wording. The change does not break
    // compatibility: the message is not read from old data, but written when the backup is restored.
    for previous in recorded.iter_mut().filter(|previous| previous["question"] == "the backup: baton schedule list") {
        for booking in previous["answer"]["stdout"].as_array_mut().expect("a list of bookings") {
            if booking["missed"] == "the cluster has begun anew: see what was done meanwhile" {
                booking["missed"] =
                    "the coordinators were recovered and may have lost recent changes: check the hosts".into();
            }
        }
    }
    // Compare only the plans of products that the release accepted. A refusal can depend on the time of day,
    // because of a maintenance window.
    for previous in &mut recorded {
        if previous["question"].as_str().is_some_and(|question| question.starts_with("the plans of ")) {
            let plans = previous["answer"].as_object_mut().expect("exit codes by runbook");
            let is_postgresql_1 = upgrade_steps::MERGED_RUNBOOKS.iter().all(|runbook| plans.contains_key(*runbook));
            plans.retain(|runbook, code| {
                *code == 0 && !(is_postgresql_1 && upgrade_steps::MERGED_RUNBOOKS.contains(&runbook.as_str()))
            });
        }
    }
    recorded.iter_mut().for_each(remove_sample_timing);
    recorded.iter_mut().for_each(remove_new_records);
    // The leader records an outage at its next probes, which may come after the run has responded.
    for previous in &mut recorded {
        if previous["question"].as_str().is_some_and(|question| question.ends_with("--watch")) {
            for parent in ["/answer/stdout", "/answer/stdout/transfer"] {
                if let Some(Value::Object(parent)) = previous.pointer_mut(parent) {
                    parent.remove("outage");
                }
            }
        }
    }
    // The requests are sent in the order in which they were recorded. A request that has no recorded response is
    // still sent, but its response is not checked.
    let mut recorded = recorded.iter().peekable();
    let mut installation =
        RecordedInstallation::open(release.unpacked(), BatonBinaries::locate().expect("the programs are built"));
    let (mut differences, mut waited) = (IncompatibleResponseList::default(), Duration::ZERO);
    let observe: ResponseComparisonCallback<'_> =
        &mut |mode: ResponseComparisonMode, query: String, send: &dyn Fn() -> Value| {
            let Some(previous) = recorded.next_if(|previous| previous["question"] == query.as_str()) else {
                send();
                return;
            };
            let started = Instant::now();
            let lines = loop {
                let lines = incompatibilities(mode, &previous["answer"], &send());
                if lines.is_empty()
                    || mode == ResponseComparisonMode::Mutation
                    || waited + started.elapsed() > MATCH_TIMEOUT
                {
                    break lines;
                }
                std::thread::sleep(RETRY_INTERVAL);
            };
            waited += if lines.is_empty() { Duration::ZERO } else { started.elapsed() };
            differences.0.extend(lines.into_iter().map(|line| format!("{query}: {line}")));
        };
    replay_requests(&mut installation, &descriptors(), &RecordedCommandLine::plans(&release.commands()), observe);
    assert!(differences.0.is_empty(), "{} of {}", differences.0.len(), release.directory.display());
    assert_eq!(recorded.next(), None, "every recorded request must be replayed, in the recorded sequence");
}

mod long {
    use super::*;

    mod release {
        #[test]
        fn current_binaries_run_on_data_of_newest_release() {
            super::replay_on_recorded_data(&super::RecordedRelease::newest());
        }
    }

    #[test]
    fn current_binaries_run_on_data_of_earlier_releases() {
        RecordedRelease::before_newest().for_each(|release| replay_on_recorded_data(&release));
    }
}
