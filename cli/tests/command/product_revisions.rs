//! Tests that every change to a built-in product raises its revision.

use std::{fs, path::Path};

use baton_model::{digest::Digest, yaml};
use baton_test_kit::{products, repository};
use serde_json::{Value, json};

const REVISIONS: &str = "deploy/products/revisions.txt";

/// Ignores examples, comments and layout.
fn content_digest(directory: &Path) -> Digest {
    let files =
        products::product_files(directory).unwrap().into_iter().filter(|(name, _)| !name.starts_with("example"));
    let parsed =
        files.map(|(name, path)| json!([name, yaml::parse(&name, &repository::read(path)).unwrap().to_json()]));
    Digest::of(&parsed.collect::<Value>())
}

#[test]
fn changed_product_has_a_higher_revision() {
    let recorded = repository::read(REVISIONS);
    let comments = recorded.lines().filter(|line| line.starts_with('#')).map(|line| format!("{line}\n"));
    let lines = products::versions().into_iter().map(|(id, directory)| {
        let digest = content_digest(&directory).0;
        let line = recorded.lines().find_map(|line| line.strip_prefix(&format!("{id} "))?.split_once(' '));
        let revision = line.map_or(0, |(revision, old)| revision.parse::<u32>().unwrap() + u32::from(old != digest));
        format!("{id} {revision} {digest}\n")
    });
    let expected: String = comments.chain(lines).collect();
    if std::env::var_os("BATON_REGENERATE").is_some() && recorded != expected {
        fs::write(repository::path(REVISIONS), &expected).unwrap();
    }
    assert_eq!(repository::read(REVISIONS), expected, "a product has changed: run this test with BATON_REGENERATE=1");
}
