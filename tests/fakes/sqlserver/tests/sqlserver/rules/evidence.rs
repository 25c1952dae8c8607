//! Compares the answers recorded on real installations (`tests/fakes/recordings`) with the simulator's.

use std::{fs, path::PathBuf};

use baton_sqlserver_kit::comparison::compare_recording;
use baton_test_kit::repository;
use serde_json::{Value as Json, json};

/// The conformance kit, and the vendor products that use only SQL Server databases.
const PRODUCTS: [&str; 4] = ["sqlserver", "avaya-pom", "genesys-framework", "persistent-chat"];

fn recordings() -> Vec<(PathBuf, Json)> {
    let directory = repository::path("tests/fakes/recordings");
    let paths =
        fs::read_dir(directory).expect("the directory is readable").map(|entry| entry.expect("an entry").path());
    paths
        .filter(|path| path.extension().is_some_and(|extension| extension == "json"))
        .map(|path| (path.clone(), serde_json::from_slice::<Json>(&fs::read(path).expect("read")).expect("JSON")))
        .filter(|(_, recording)| PRODUCTS.iter().any(|product| recording["product"] == *product))
        .collect()
}

#[test]
fn simulator_matches_recorded_columns_pairs_and_values() {
    let mut compared = 0;
    for (path, recording) in recordings() {
        let comparison = compare_recording(&recording);
        assert!(comparison.differences.is_empty(), "{}:\n{}", path.display(), comparison.differences.join("\n"));
        compared += comparison.compared_answers;
    }
    assert!(compared >= 5, "only {compared} answers could be compared");
}

/// Regression test: the simulator once had the numbers of NONE and EXTERNAL swapped, and no recording could show it.
#[test]
fn recording_with_other_cluster_type_number_differs() {
    let sql = "SELECT cluster_type, cluster_type_desc FROM sys.availability_groups";
    let rows = json!([{ "cluster_type": 2, "cluster_type_desc": "none" }]);
    let recording = json!({ "answers": [{ "params": { "sql": sql }, "found": { "rows": rows } }] });
    let differences = compare_recording(&recording).differences.join("\n");
    assert!(differences.contains("cluster_type 2 is NONE on the server, but 1 is NONE in"), "{differences}");
}

#[test]
fn recording_of_new_group_with_other_value_differs() {
    let differences = |timeout: u32| {
        let answer = json!({
            "of": "S2", "topology": { "cluster_type": "none", "replicas": 2 },
            "params": { "sql": "SELECT session_timeout FROM sys.availability_replicas" },
            "found": { "rows": [{ "session_timeout": 10 }, { "session_timeout": timeout }] },
        });
        compare_recording(&json!({ "answers": [answer] })).differences
    };
    assert_eq!((differences(10).len(), differences(15).len()), (0, 1), "{:?}", differences(15));
}

#[test]
fn recorded_behavior_that_no_test_assumes_differs() {
    let differences =
        |error: u32| compare_recording(&json!({ "assumptions": { "without_quorum": error } })).differences;
    assert_eq!((differences(35220).len(), differences(41134).len()), (0, 1));
}
