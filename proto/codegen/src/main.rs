//! Run `cargo run -p baton-protocol` after changing a `.proto` file.

use std::{error::Error, path::Path};

fn main() -> Result<(), Box<dyn Error>> {
    baton_protocol::generate(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../src/generated"))
}
