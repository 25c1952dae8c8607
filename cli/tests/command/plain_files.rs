//! Tests the plain files that the packages generate from the products, and the copies that sites made of earlier ones.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use baton_model::yaml;
use baton_test_kit::products::{self, list};
use serde_json::Value;
use tempfile::TempDir;

use crate::baton::run;

pub fn generated() -> TempDir {
    let root = tempfile::tempdir().unwrap();
    products::generate_plain_files(Path::new(env!("CARGO_BIN_EXE_baton")), root.path());
    root
}

fn released() -> TempDir {
    let root = tempfile::tempdir().unwrap();
    for directory in ["runbooks", "samples/mariadb"] {
        let to = root.path().join(directory);
        fs::create_dir_all(&to).unwrap();
        products::unpack_released("cb1120f4", &format!("deploy/{directory}"), &to);
    }
    root
}

/// Returns the directory of each product.
fn directories(root: &TempDir) -> Vec<PathBuf> {
    let found = ["runbooks", "samples"].into_iter().flat_map(|parent| list(&root.path().join(parent)));
    let found: Vec<PathBuf> = found.map(|(_, path)| path).collect();
    assert!(found.len() >= 7, "{found:?}");
    found
}

/// Runs `baton check *.yaml`, which plans every runbook in every direction. Returns its messages.
fn check(directory: &Path) -> String {
    let files = list(directory);
    let names = files.iter().map(|(name, _)| name.as_str()).filter(|name| name.ends_with(".yaml"));
    run(directory, &["check"].into_iter().chain(names).collect::<Vec<_>>()).expect(0).stderr
}

fn assert_only_edited_copies_get_a_note(root: &TempDir) {
    for directory in directories(root) {
        let messages = check(&directory);
        assert!(messages.lines().count() == 1 && messages.ends_with("no problems found\n"), "{messages}");
    }
    let directory = root.path().join("runbooks/postgresql");
    let edit = |file: &str, change: fn(String) -> String| {
        fs::write(directory.join(file), change(fs::read_to_string(directory.join(file)).unwrap())).unwrap();
    };
    edit("switchover.yaml", |text| format!("# Reviewed.\n{text}").replace('\n', "\r\n"));
    edit("group.yaml", |text| format!("{text}hooks: {{}}\n"));
    assert!(!check(&directory).contains("BTN-0025"));
    edit("switchover.yaml", |text| text.replace("timeout: 2m", "timeout: 3m"));
    let noted = check(&directory);
    assert!(noted.starts_with("note: group.yaml:") && noted.contains("BTN-0025"), "{noted}");
    assert!(noted.contains("shipped for postgresql: switchover;") && noted.ends_with("no problems found\n"), "{noted}");
}

fn step_names(steps: &Value) -> Vec<String> {
    let steps = steps.as_array().into_iter().flatten();
    steps
        .flat_map(|step| step["name"].as_str().map(str::to_owned).into_iter().chain(step_names(&step["together"])))
        .collect()
}

mod slow {
    use super::*;

    #[test]
    fn released_copies_pass_check() {
        let root = released();
        for messages in directories(&root).iter().map(|directory| check(directory)) {
            assert!(messages.ends_with("no problems found\n"), "{messages}");
        }
    }

    /// A README that maps a vendor's procedure writes a step as its runbook's file and its quoted name:
    /// `rejoin` "Drop the old replication schema".
    #[test]
    fn maps_of_vendor_procedures_name_exactly_the_steps() {
        let (root, mut maps) = (generated(), 0);
        for directory in directories(&root) {
            let page = fs::read_to_string(directory.join("README.md")).expect("each product has a README");
            let page = page.split_whitespace().collect::<Vec<_>>().join(" ");
            let mut documented = BTreeSet::new();
            for (at, separator) in page.match_indices("` \"") {
                let runbook = page[..at].rsplit('`').next().unwrap();
                documented.insert(format!("{runbook}: {}", page[at + separator.len()..].split('"').next().unwrap()));
            }
            if documented.is_empty() {
                continue;
            }
            let mut steps = BTreeSet::new();
            for (file, path) in list(&directory) {
                let Some(runbook) = file.strip_suffix(".yaml") else { continue };
                let content = yaml::parse(&file, &fs::read_to_string(path).unwrap()).unwrap().to_json();
                let names = [step_names(&content["prechecks"]), step_names(&content["steps"])].concat();
                steps.extend(names.iter().map(|name| format!("{runbook}: {name}")));
            }
            let (unknown, missing) = (&documented - &steps, &steps - &documented);
            assert!(
                unknown.is_empty() && missing.is_empty(),
                "{directory:?}: no steps {unknown:#?}, omits {missing:#?}"
            );
            maps += 1;
        }
        assert!(maps >= 5, "only {maps} maps");
    }
}

mod long {
    use super::*;

    #[test]
    fn generated_copies_pass_check_and_get_a_note_once_edited() {
        assert_only_edited_copies_get_a_note(&generated());
    }

    #[test]
    fn every_released_path_is_still_generated() {
        let files = |root: TempDir| -> BTreeSet<(PathBuf, bool)> {
            let paths = directories(&root).into_iter().flat_map(|directory| list(&directory));
            let is_program = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o100 != 0;
            paths.map(|(_, path)| (path.strip_prefix(root.path()).unwrap().to_owned(), is_program(&path))).collect()
        };
        // The changelog names their replacements.
        let removed = [
            "runbooks/postgresql/force.yaml",
            "runbooks/postgresql/return.yaml",
            "runbooks/postgresql/switch-site.yaml",
            "samples/mariadb/policy.toml",
        ];
        let removed = BTreeSet::from(removed.map(|path| (PathBuf::from(path), false)));
        assert_eq!(&files(released()) - &files(generated()), removed);
    }
}
