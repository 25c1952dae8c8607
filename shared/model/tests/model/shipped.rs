//! Checks the sample group and runbooks that users copy as a starting point for their own software.

use baton_test_kit::{products, repository};

/// The sample must be quick to read. The documentation promises that it is shorter than 130 lines.
#[test]
fn custom_product_sample_has_fewer_than_130_lines() {
    let files = products::list(&repository::path("deploy/samples/your-product"));
    let files = files.iter().filter(|(name, _)| name.ends_with(".yaml"));
    let lines: usize = files.map(|(_, path)| repository::read(path).lines().count()).sum();
    assert!((1..130).contains(&lines), "{lines} lines");
}
