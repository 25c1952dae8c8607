//! Lists the YAML files in `deploy/products/NAME/VERSION`, and their revisions. `src/products.rs` compiles them in.

use std::{
    env,
    error::Error,
    fs, io,
    path::{Path, PathBuf},
};

#[path = "build/product_files.rs"]
mod product_files;

const PRODUCTS: &str = "../deploy/products";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed={PRODUCTS}");
    let mut products = Vec::new();
    for name in list_directories(PRODUCTS)? {
        for version in list_directories(&format!("{PRODUCTS}/{name}"))? {
            let number = version.parse::<u32>().map_err(|_| format!("{PRODUCTS}/{name}/{version} is not a version"))?;
            products.push((name.clone(), number));
        }
    }
    products.sort();
    let revisions = fs::read_to_string(format!("{PRODUCTS}/revisions.txt"))?;
    let mut code = String::new();
    for (name, version) in products {
        let directory = format!("{PRODUCTS}/{name}/{version}");
        let id = format!("{name}@{version}");
        let revision = revisions.lines().find_map(|line| line.strip_prefix(&format!("{id} "))?.split(' ').next());
        code += &format!("BuiltInProduct {{ id: {id:?}, revision: {}, files: &[\n", revision.unwrap_or("0"));
        for (file, path) in product_files::product_files(Path::new(&directory))? {
            let path = format!("/{}", path.display());
            code += &format!("({file:?}, include_str!(concat!(env!(\"CARGO_MANIFEST_DIR\"), {path:?}))),\n");
        }
        code += "] },\n";
    }
    Ok(fs::write(PathBuf::from(env::var("OUT_DIR")?).join("products.rs"), format!("&[{code}]"))?)
}

/// Returns the sorted names of the subdirectories.
fn list_directories(directory: &str) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.path().is_dir() {
            names.push(entry.file_name().to_string_lossy().into_owned());
        }
    }
    names.sort();
    Ok(names)
}
