//! Generates `proto/src/generated` from the `.proto` files, without protoc.
//!
//! The output is committed, so building Baton does not require building a protobuf compiler.
//!
//! The generator is a separate crate to save build time. Inside `baton-proto`, its dependencies would enable different
//! Cargo features in tests than in binaries, so the shared dependencies would be compiled twice.

use std::{error::Error, fs, path::Path};

use prost::Message as _;

/// Names of the generated files.
pub const FILES: [&str; 2] = ["baton.v1.rs", "descriptors.bin"];

/// Generates code and descriptors for every file under `proto/baton/v1` into the given directory.
pub fn generate(into: &Path) -> Result<(), Box<dyn Error>> {
    let contract = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut files = Vec::new();
    for entry in fs::read_dir(contract.join("baton/v1"))? {
        files.push(entry?.path());
    }
    files.sort();
    let descriptors = protox::compile(&files, [&contract])?;
    fs::write(into.join("descriptors.bin"), descriptors.encode_to_vec())?;
    tonic_prost_build::configure().bytes(".").emit_rerun_if_changed(false).out_dir(into).compile_fds(descriptors)?;

    Ok(())
}
