//! Checks that the committed generated code matches the `.proto` files.

use std::{fs, path::Path};

#[test]
fn committed_generated_code_matches_proto_files() {
    let made = tempfile::tempdir().expect("a temporary directory");
    baton_protocol::generate(made.path()).expect("the .proto files compile");
    let committed = Path::new(env!("CARGO_MANIFEST_DIR")).join("../src/generated");
    for name in baton_protocol::FILES {
        let made = fs::read(made.path().join(name)).expect("it was just written");
        let is_up_to_date = fs::read(committed.join(name)).is_ok_and(|committed| committed == made);
        assert!(is_up_to_date, "proto/src/generated/{name} is out of date: run \"cargo run -p baton-protocol\"");
    }
}
