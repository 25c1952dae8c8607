//! The products that are compiled into `baton`. Their sources are in `deploy/products/NAME/VERSION`.

use baton_planner::expand::BuiltInProduct;

mod edited_copies;
mod older_expansions;
mod unsafe_copies;
mod unsafe_versions;
pub mod warnings;

/// Every version of every product, ordered by name and then by version. `build.rs` lists them.
pub const BUILT_IN: &[BuiltInProduct] = include!(concat!(env!("OUT_DIR"), "/products.rs"));

/// Returns the latest version of the built-in product with this name.
fn latest_version(name: &str) -> Option<&'static BuiltInProduct> {
    BUILT_IN.iter().rfind(|product| product.id.split('@').next() == Some(name))
}
