//! Checks that each version of a built-in product keeps working with the short group files that a release came with.

use std::{
    fs,
    path::{Path, PathBuf},
};

use serde_json::{Value, json};

use crate::{
    comparison::ResponseComparisonMode, files::files_with_suffix, installation::RecordedInstallation,
    replay::ResponseComparisonCallback,
};

/// Returns the examples of the release's products. The first two releases had none.
pub fn examples(root: &Path) -> Vec<PathBuf> {
    let products = root.join("deploy/products");
    let mut files = if products.exists() { files_with_suffix(&products, ".yaml") } else { Vec::new() };
    files.retain(|file| file.file_name().is_some_and(|name| name.to_string_lossy().starts_with("example")));
    files.sort();
    files
}

/// Applies each example, and plans each of its runbooks. The steps are not compared, because a product's fixes go into
/// its existing version.
pub fn check(installation: &RecordedInstallation, observe: ResponseComparisonCallback<'_>) {
    for (number, example) in examples(installation.root()).iter().enumerate() {
        // Several examples use the same group name.
        let group = format!("example{number}");
        let text = fs::read_to_string(example).expect("an example");
        let name = text.lines().find(|line| line.starts_with("group: ")).expect("a group name");
        let file = format!("{group}.yaml");
        fs::write(installation.cluster.directory().join(&file), text.replacen(name, &format!("group: {group}"), 1))
            .expect("written");
        installation.succeed(&["apply", &file, "-r", "an example"]);

        let source = example.strip_prefix(installation.root()).expect("a recorded file").display();
        observe(ResponseComparisonMode::Value, format!("the plans of {source}"), &|| {
            let status = installation.document(&["status", &group])["stdout"].take();
            let runbooks = status["runbooks"].as_array().expect("runbooks").iter();
            let names = runbooks.map(|runbook| runbook["name"].as_str().expect("a name"));
            let exit_codes =
                names.map(|name| (name.to_owned(), json!(installation.baton(&["plan", &group, name]).code)));
            Value::Object(exit_codes.collect())
        });
        installation.succeed(&["remove", &group, "--yes", "-r", "an example"]);
    }
}
