//! Tests [`FeatureLevel::OLDEST_LIVE`]: older data is raised to it, and no code outside `apply` tests a level up to it.

use std::{fs, path::Path};

use baton_engine::level::FeatureLevel;
use baton_lab::cluster::BatonBinaries;
use baton_test_kit::repository;
use regex::Regex;

use crate::{RecordedRelease, files::files_with_suffix, installation::RecordedInstallation, operations};

/// Makes a log's entries after its snapshot an unapplied tail, as if the coordinator had never learnt of their commit.
fn forget_commits(log: &Path) {
    let database = redb::Database::open(log).expect("a log");
    let transaction = database.begin_write().expect("a transaction");
    let mut facts = transaction.open_table(redb::TableDefinition::<&str, &[u8]>::new("facts")).expect("the metadata");
    assert!(facts.remove("committed").expect("removed").is_some(), "{} has no commit index", log.display());
    drop(facts);
    transaction.commit().expect("committed");
}

#[test]
fn data_of_all_releases_opens_with_unapplied_tail_and_dead_coordinator() {
    for release in RecordedRelease::recorded() {
        let mut installation = RecordedInstallation::open(release.unpacked(), BatonBinaries::locate().expect("built"));
        for number in [0, 2] {
            forget_commits(&installation.cluster.directory().join(format!("c{}/data/log.redb", number + 1)));
            installation.cluster.start_coordinator(&installation.registry, number).expect("started");
        }

        operations::wait_for(&installation, &["cluster", "members"], "the cluster serves", |view| {
            view["level"] == FeatureLevel::OLDEST_LIVE.0
        });
        let status = installation.document(&["status", "shop"])["stdout"].take();
        assert_eq!((&status["primary"], &status["open_run"]["id"]), (&"b".into(), &"shop-3".into()), "{status}");
        if operations::is_recorded(&installation) {
            operations::check_audit_trail(&installation, false);
        }
    }
}

/// The engine's own gates are private to it, and `FEATURES_BY_LEVEL` has a test there.
#[test]
fn nothing_outside_engine_tests_for_a_level_that_every_cluster_has() {
    let gate = Regex::new(r"(?:FeatureLevel\(|feature_level\s*[<>=!]+\s*|parameter_levels: &\[\(|_LEVEL: u32 = )(\d+)")
        .unwrap();
    let sources = ["agent", "cli/src", "cli/console/src", "coordinator/src", "coordinator/planner/src", "shared"];
    let sources = sources.into_iter().flat_map(|directory| files_with_suffix(&repository::path(directory), ".rs"));
    let sources = sources.filter(|path| !path.iter().any(|name| name == "tests" || name == "tests.rs"));

    for path in sources.chain(files_with_suffix(&repository::path("deploy/products"), ".yaml")) {
        let text = fs::read_to_string(&path).unwrap();
        let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        for line in product.lines().filter(|line| !line.contains("const OLDEST_LEVEL")) {
            let is_obsolete = gate
                .captures_iter(line)
                .any(|found| FeatureLevel(found[1].parse().unwrap()) <= FeatureLevel::OLDEST_LIVE);
            assert!(!is_obsolete, "{}: {line}", path.display());
        }
    }

    for release in RecordedRelease::before_newest() {
        assert!(!release.descriptors().exists(), "no client of {} is supported", release.directory.display());
    }
}
