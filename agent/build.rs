//! Lists the checklists `deploy/products/NAME/self-test.yaml`, which `baton-agent self-test` compiles in.

use std::{env, error::Error, fs, path::PathBuf};

const PRODUCTS: &str = "../deploy/products";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed={PRODUCTS}");
    let mut entries = Vec::new();
    for product in fs::read_dir(PRODUCTS)? {
        let name = product?.file_name().to_string_lossy().into_owned();
        let checklist = format!("{PRODUCTS}/{name}/self-test.yaml");
        if PathBuf::from(&checklist).is_file() {
            let path = format!("/{checklist}");
            entries.push(format!("({name:?}, include_str!(concat!(env!(\"CARGO_MANIFEST_DIR\"), {path:?}))),\n"));
        }
    }
    entries.sort();
    Ok(fs::write(PathBuf::from(env::var("OUT_DIR")?).join("checklists.rs"), format!("&[{}]", entries.concat()))?)
}
