//! Checks the example groups and runbooks shipped under `deploy`.

use std::{fs, path::PathBuf};

use baton_model::{
    group::{AutomaticFailoverSetting, FailoverPolicyMode, Group},
    lint::check_warnings,
    parse,
};
use baton_test_kit::repository;

/// Returns the directory of the sample group and runbooks that users copy as a starting point for their own software.
fn custom_product_dir() -> PathBuf {
    repository::path("deploy/samples/your-product")
}

/// Every shipped group and runbook, with its path.
fn files() -> Vec<(String, String)> {
    let products = repository::path("deploy/runbooks");
    let products =
        fs::read_dir(&products).expect("the runbooks directory is readable").flatten().map(|product| product.path());
    let files = products
        .chain([custom_product_dir()])
        .flat_map(|directory| fs::read_dir(directory).expect("the product directory is readable"));
    let paths = files.map(|file| file.expect("a file").path());
    let written = paths.filter(|path| path.extension().is_some_and(|extension| extension == "yaml"));
    written.map(|path| (path.display().to_string(), fs::read_to_string(&path).expect("a file is text"))).collect()
}

/// Every shipped group, by its path.
fn groups() -> Vec<(String, Group)> {
    let files = files().into_iter().filter(|(_, text)| text.lines().any(|line| line.starts_with("group: ")));
    let read = |(path, text): (String, String)| {
        let group = parse::parse_group(&path, &text).unwrap_or_else(|faults| panic!("{path}: {faults:#?}"));
        (path, group)
    };
    files.map(read).collect()
}

/// The example groups must leave automatic failover disabled, so that users test their health probes first. A wrong
/// probe URL looks like a failed service and would trigger a failover.
#[test]
fn shipped_groups_do_not_enable_automatic_failover() {
    let groups = groups();
    assert!(groups.len() >= 6, "only {} groups", groups.len());
    let armed = |group: &Group| matches!(&group.automatic, Some(AutomaticFailoverSetting::Policy(policy)) if policy.mode == FailoverPolicyMode::On);
    let armed: Vec<&String> = groups.iter().filter(|(_, group)| armed(group)).map(|(path, _)| path).collect();
    assert!(armed.is_empty(), "these fail over as soon as they are applied: {armed:?}");
}

/// The documentation promises that setting `mode: on` is enough to enable automatic failover safely, so fencing must
/// already be configured.
#[test]
fn shipped_groups_would_fence_old_primary_if_automatic_failover_were_enabled() {
    let mut armed = 0;
    for (path, mut group) in groups() {
        if let Some(AutomaticFailoverSetting::Policy(policy)) = &mut group.automatic {
            policy.mode = FailoverPolicyMode::On;
            armed += 1;
        }
        let gaps = group.fencing_gaps();
        assert!(gaps.is_empty(), "{path}: {gaps:#?}");
    }
    assert!(armed > 0, "no shipped group configures automatic failover");
}

#[test]
fn shipped_groups_and_runbooks_produce_no_warnings() {
    let files = files();
    assert!(files.len() > 20, "only {} files", files.len());
    let warnings: Vec<String> = check_warnings(&files).iter().map(ToString::to_string).collect();
    assert!(warnings.is_empty(), "{warnings:#?}");
}

/// The sample that users copy for their own software must be quick to read. The documentation promises that it is
/// shorter than 130 lines.
#[test]
fn custom_product_sample_has_fewer_than_130_lines() {
    let begins = custom_product_dir().display().to_string();
    let lines: usize =
        files().iter().filter(|(path, _)| path.starts_with(&begins)).map(|(_, text)| text.lines().count()).sum();
    assert!((1..130).contains(&lines), "{lines} lines");
}
