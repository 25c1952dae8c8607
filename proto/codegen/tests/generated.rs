//! The committed code is what the `.proto` files give.

use std::{fs, path::Path};

#[test]
fn committed_generated_code_matches_proto_files() {
    let made = tempfile::tempdir().expect("a folder");
    baton_protocol::generate(made.path()).expect("the files are understood");
    let committed = Path::new(env!("CARGO_MANIFEST_DIR")).join("../src/generated");
    for name in baton_protocol::FILES {
        let made = fs::read(made.path().join(name)).expect("it was just written");
        let is_so = fs::read(committed.join(name)).is_ok_and(|committed| committed == made);
        assert!(is_so, "proto/src/generated/{name} is out of date: run \"cargo run -p baton-protocol\"");
    }
}
