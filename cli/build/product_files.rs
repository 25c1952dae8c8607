//! Finds the files of one version of a built-in product. The build script and the tests share this.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

/// Returns the YAML files of `deploy/products/NAME/VERSION` by name. With `extends: version-N.yaml`, they include the
/// `product.yaml` of version N under that name, and the other files of version N that this version lacks. Any other
/// `extends` names a file in `deploy/products` that several products share, along with the files whose
/// names start with its name and a hyphen.
pub fn product_files(directory: &Path) -> io::Result<BTreeMap<String, PathBuf>> {
    let mut files = BTreeMap::new();
    let manifest = fs::read_to_string(directory.join("product.yaml"))?;
    if let Some(extended) = manifest.lines().find_map(|line| line.strip_prefix("extends: ")) {
        let path = match extended.strip_prefix("version-").and_then(|rest| rest.strip_suffix(".yaml")) {
            Some(version) => {
                files = product_files(&directory.with_file_name(version))?;
                directory.with_file_name(version).join("product.yaml")
            }
            None => {
                let path = directory.parent().unwrap_or(directory).with_file_name(extended);
                let prefix = extended.replace(".yaml", "-");
                files = yaml_files(path.parent().unwrap_or(directory))?;
                files.retain(|name, _| name.starts_with(&prefix));
                path
            }
        };
        files.insert(extended.to_owned(), path);
    }

    files.extend(yaml_files(directory)?);
    Ok(files)
}

fn yaml_files(directory: &Path) -> io::Result<BTreeMap<String, PathBuf>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.path().extension().is_some_and(|extension| extension == "yaml") {
            files.insert(entry.file_name().to_string_lossy().into_owned(), entry.path());
        }
    }
    Ok(files)
}
