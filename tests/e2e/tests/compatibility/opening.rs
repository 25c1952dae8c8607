//! The current binaries open the data of every release, and continue from where that release's binaries were killed.

use std::{
    fs,
    time::{Duration, Instant},
};

use baton_lab::cluster::BatonBinaries;
use prost_reflect::DescriptorPool;
use serde_json::Value;

use crate::{
    RecordedRelease, calls,
    commands::CommandLine,
    comparison::{ResponseComparisonMode, incompatibilities},
    installation::RecordedInstallation,
    replay::{ResponseComparisonCallback, replay_requests},
};

/// The total time, across all requests, to wait for responses to match the recording.
const MATCH_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

fn descriptors(release: &RecordedRelease) -> DescriptorPool {
    let bytes = fs::read(release.descriptors()).expect("its descriptors");
    DescriptorPool::decode(bytes.as_slice()).expect("descriptors")
}

#[test]
fn grpc_schema_stays_compatible_with_all_releases() {
    let current = DescriptorPool::decode(baton_proto::DESCRIPTORS).expect("the build wrote it");
    for release in RecordedRelease::recorded() {
        let previous = descriptors(&release);
        assert!(previous.services().len() >= 3, "Baton's services");
        let lines = calls::breaking_changes(&previous, &current);
        assert!(lines.is_empty(), "{}", lines.join("\n"));
    }
}

/// Differences from the recorded responses. They are also printed if the test panics earlier, because they are usually
/// the cause.
#[derive(Default)]
struct ResponseDifferences(Vec<String>);

impl Drop for ResponseDifferences {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("not as recorded:\n{}", self.0.join("\n"));
        }
    }
}

#[test]
fn current_binaries_resume_installations_recorded_by_earlier_releases() {
    for release in RecordedRelease::recorded() {
        let text = fs::read_to_string(release.answers()).expect("its answers");
        let mut recorded: Vec<Value> = serde_json::from_str(&text).expect("JSON");
        // The only recorded warning for the group `shop` is about a stale replication sample, and disappears with the
        // next sample. The warnings for the group `books` remain.
        for previous in recorded.iter_mut().filter(|previous| previous["question"] == "baton status shop") {
            previous["answer"]["stdout"].as_object_mut().expect("a status").remove("warnings");
        }
        // The backup is restored by the current binaries, which word this reason differently.
        for previous in recorded.iter_mut().filter(|previous| previous["question"] == "the backup: baton bookings") {
            for booking in previous["answer"]["stdout"].as_array_mut().expect("a list of bookings") {
                if booking["missed"] == "the cluster has begun anew: see what was done meanwhile" {
                    booking["missed"] =
                        "the coordinators were recovered and may have lost recent changes: check the hosts".into();
                }
            }
        }
        // Responses are compared in recorded order. Requests that the recording lacks are still sent, but not compared.
        let mut recorded = recorded.iter().peekable();
        let mut installation =
            RecordedInstallation::open(release.unpacked(), BatonBinaries::locate().expect("the programs are built"));
        let (mut differences, mut waited) = (ResponseDifferences::default(), Duration::ZERO);
        let observe: ResponseComparisonCallback<'_> =
            &mut |by: ResponseComparisonMode, query: String, send: &dyn Fn() -> Value| {
                let Some(previous) = recorded.next_if(|previous| previous["question"] == query.as_str()) else {
                    send();
                    return;
                };
                let started = Instant::now();
                let lines = loop {
                    let lines = incompatibilities(by, &previous["answer"], &send());
                    if lines.is_empty()
                        || by == ResponseComparisonMode::Mutation
                        || waited + started.elapsed() > MATCH_TIMEOUT
                    {
                        break lines;
                    }
                    std::thread::sleep(RETRY_INTERVAL);
                };
                waited += if lines.is_empty() { Duration::ZERO } else { started.elapsed() };
                differences.0.extend(lines.into_iter().map(|line| format!("{query}: {line}")));
            };
        replay_requests(&mut installation, &descriptors(&release), &CommandLine::plans(&release.commands()), observe);
        assert!(differences.0.is_empty(), "{} of {}", differences.0.len(), release.directory.display());
        assert_eq!(recorded.next(), None, "everything in the record is asked for, in its order");
    }
}
