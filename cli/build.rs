//! Lists the YAML files in `deploy/products/NAME/VERSION`, and their revisions. `src/products.rs` compiles them in.

use std::{
    env,
    error::Error,
    fs, io,
    path::{Path, PathBuf},
};

const PRODUCTS: &str = "../deploy/products";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed={PRODUCTS}");
    let mut products = Vec::new();
    for name in list(PRODUCTS, Path::is_dir)? {
        for version in list(&format!("{PRODUCTS}/{name}"), Path::is_dir)? {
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
        for file in list(&directory, |path| path.extension().is_some_and(|extension| extension == "yaml"))? {
            let path = format!("/{directory}/{file}");
            code += &format!("({file:?}, include_str!(concat!(env!(\"CARGO_MANIFEST_DIR\"), {path:?}))),\n");
        }
        code += "] },\n";
    }
    Ok(fs::write(PathBuf::from(env::var("OUT_DIR")?).join("products.rs"), format!("&[{code}]"))?)
}

/// Returns the sorted names of the directory's entries that are wanted.
fn list(directory: &str, is_wanted: fn(&Path) -> bool) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if is_wanted(&entry.path()) {
            names.push(entry.file_name().to_string_lossy().into_owned());
        }
    }
    names.sort();
    Ok(names)
}
