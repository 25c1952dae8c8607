//! The products that are compiled into `baton`. Their sources are in `deploy/products/NAME/VERSION`.

use baton_planner::expand::BuiltInProduct;

mod edited_copies;
mod older_expansions;
mod unsafe_copies;
mod unsafe_versions;
pub mod warnings;

/// Every version of every product, ordered by name and then by version. `build.rs` lists them.
pub const BUILT_IN: &[BuiltInProduct] = include!(concat!(env!("OUT_DIR"), "/products.rs"));

/// Returns the version of this built-in product whose runbooks the packages ship as plain files, which is the first.
fn copied_version(name: &str) -> Option<&'static BuiltInProduct> {
    BUILT_IN.iter().find(|product| product.id.split('@').next() == Some(name))
}
