//! Today's programs open the data of every release, and go on where the release's own programs were killed.

use std::{
    fs,
    time::{Duration, Instant},
};

use baton_lab::cluster::Binaries;
use prost_reflect::DescriptorPool;
use serde_json::Value;

use crate::{
    Release, calls,
    commands::Line,
    comparison::{By, missing},
    installation::Installation,
    retelling::{Hear, retell},
};

/// An answer may become right only after a moment. This is the time for all answers together.
const PATIENCE: Duration = Duration::from_secs(60);
const AGAIN: Duration = Duration::from_millis(100);

fn descriptors(release: &Release) -> DescriptorPool {
    let bytes = fs::read(release.descriptors()).expect("its descriptors");
    DescriptorPool::decode(bytes.as_slice()).expect("descriptors")
}

#[test]
fn nothing_that_programs_of_a_release_say_to_each_other_is_taken_back() {
    let today = DescriptorPool::decode(baton_proto::DESCRIPTORS).expect("the build wrote it");
    for release in Release::recorded() {
        let then = descriptors(&release);
        assert!(then.services().len() >= 3, "Baton's services");
        let lines = calls::taken_back(&then, &today);
        assert!(lines.is_empty(), "{}", lines.join("\n"));
    }
}

/// The differences from the record. They are also printed if the test fails earlier, because they usually are the
/// reason.
#[derive(Default)]
struct Differences(Vec<String>);

impl Drop for Differences {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("not as recorded:\n{}", self.0.join("\n"));
        }
    }
}

#[test]
fn every_releases_installation_goes_on_and_answers_as_it_did() {
    for release in Release::recorded() {
        let text = fs::read_to_string(release.answers()).expect("its answers");
        let mut recorded: Vec<Value> = serde_json::from_str(&text).expect("JSON");
        // The only warning of shop is about an old sample, and disappears with the next one. The warnings of books stay.
        for then in recorded.iter_mut().filter(|then| then["question"] == "baton status shop") {
            then["answer"]["stdout"].as_object_mut().expect("a status").remove("warnings");
        }
        // The answers are compared in the order of the record. Questions that only later releases ask are also asked,
        // and compared with nothing.
        let mut recorded = recorded.iter().peekable();
        let mut on =
            Installation::take_up(release.unpacked(), Binaries::beside_this().expect("the programs are built"));
        let (mut differences, mut waited) = (Differences::default(), Duration::ZERO);
        let hear: Hear<'_> = &mut |by: By, question: String, ask: &dyn Fn() -> Value| {
            let Some(then) = recorded.next_if(|then| then["question"] == question.as_str()) else {
                ask();
                return;
            };
            let begun = Instant::now();
            let lines = loop {
                let lines = missing(by, &then["answer"], &ask());
                if lines.is_empty() || by == By::Deed || waited + begun.elapsed() > PATIENCE {
                    break lines;
                }
                std::thread::sleep(AGAIN);
            };
            waited += if lines.is_empty() { Duration::ZERO } else { begun.elapsed() };
            differences.0.extend(lines.into_iter().map(|line| format!("{question}: {line}")));
        };
        retell(&mut on, &descriptors(&release), &Line::plans(&release.commands()), hear);
        assert!(differences.0.is_empty(), "{} of {}", differences.0.len(), release.folder.display());
        assert_eq!(recorded.next(), None, "everything in the record is asked for, in its order");
    }
}
