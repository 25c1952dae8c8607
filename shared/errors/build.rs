//! Generates a constant for each entry of the catalogue. It reads lines, because a TOML parser would have to be compiled
//! a second time for the build.

use std::{env, error::Error, fmt::Write as _, fs, path::Path};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=catalogue");
    let mut files = fs::read_dir("catalogue")?.map(|file| Ok(file?.path())).collect::<std::io::Result<Vec<_>>>()?;
    files.sort();
    let mut constants = String::new();
    for file in files {
        for entry in fs::read_to_string(&file)?.split("\n[errors.").skip(1) {
            let mut lines = entry.lines();
            let code = lines.next().unwrap_or_default().trim_end_matches(']');
            let name = lines.next().and_then(|line| line.strip_prefix("name = "));
            let name = name.ok_or_else(|| format!("{}: {code} must begin with name = \"NAME\"", file.display()))?;
            writeln!(constants, "/// {code}\npub const {}: &str = {code:?};", name.trim_matches('"'))?;
        }
    }
    Ok(fs::write(Path::new(&env::var("OUT_DIR")?).join("codes.rs"), constants)?)
}
