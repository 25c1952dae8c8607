//! The groups under `deploy` as users copy them, before anything in them was changed.

use std::{
    fs,
    path::{Path, PathBuf},
};

use baton_model::{
    check::check_doubts,
    group::{Automatic, Group, Mode},
    parse,
};

/// What is copied for a product that Baton does not know.
fn skeletons() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/samples/your-product")
}

/// Every shipped group and runbook, with its path.
fn files() -> Vec<(String, String)> {
    let products = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/runbooks");
    let products = fs::read_dir(&products).expect("the folder").flatten().map(|product| product.path());
    let files = products.chain([skeletons()]).flat_map(|folder| fs::read_dir(folder).expect("a product's folder"));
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

/// Probes are guesses until somebody has seen them answer: a wrong address of a page looks like a dead service.
#[test]
fn no_shipped_group_fails_over_by_itself_before_somebody_says_so() {
    let groups = groups();
    assert!(groups.len() >= 6, "only {} groups", groups.len());
    let armed = |group: &Group| matches!(&group.automatic, Some(Automatic::Policy(policy)) if policy.mode == Mode::On);
    let armed: Vec<&String> = groups.iter().filter(|(_, group)| armed(group)).map(|(path, _)| path).collect();
    assert!(armed.is_empty(), "these fail over as soon as they are applied: {armed:?}");
}

/// Their pages say that only `mode: on` is left to add.
#[test]
fn a_shipped_group_that_is_armed_fences_its_old_primary() {
    let mut armed = 0;
    for (path, mut group) in groups() {
        if let Some(Automatic::Policy(policy)) = &mut group.automatic {
            policy.mode = Mode::On;
            armed += 1;
        }
        let gaps = group.gaps();
        assert!(gaps.is_empty(), "{path}: {gaps:#?}");
    }
    assert!(armed > 0, "no shipped group can fail over by itself");
}

#[test]
fn nothing_shipped_needs_a_warning() {
    let files = files();
    assert!(files.len() > 20, "only {} files", files.len());
    let told: Vec<String> = check_doubts(&files).iter().map(ToString::to_string).collect();
    assert!(told.is_empty(), "{told:#?}");
}

/// Its page says so, and nobody reads more on the first day.
#[test]
fn your_product_sample_has_fewer_than_130_lines() {
    let begins = skeletons().display().to_string();
    let lines: usize =
        files().iter().filter(|(path, _)| path.starts_with(&begins)).map(|(_, text)| text.lines().count()).sum();
    assert!((1..130).contains(&lines), "{lines} lines");
}
