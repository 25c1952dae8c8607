//! The products that are compiled into `baton`. Their sources are in `deploy/products/NAME/VERSION`.

use baton_planner::expand::BuiltInProduct;

mod edited_copies;
mod unsafe_copies;
mod unsafe_versions;
pub mod warnings;

macro_rules! product {
    ($name:literal, $version:literal, [$($file:literal),+]) => {
        BuiltInProduct {
            id: concat!($name, "@", $version),
            files: &[$(($file, include_str!(concat!("../../deploy/products/", $name, "/", $version, "/", $file)))),+],
        }
    };
}

/// Every version of every product, ordered by name and then by version.
pub const BUILT_IN: &[BuiltInProduct] = &[
    product!(
        "avaya-pom",
        "1",
        ["example.yaml", "product.yaml", "resume-data-movement.yaml", "start.yaml", "stop.yaml", "switchover.yaml"]
    ),
    product!("dns", "1", ["example.yaml", "product.yaml"]),
    product!(
        "genesys-framework",
        "1",
        [
            "add-database.yaml",
            "example.yaml",
            "failover.yaml",
            "product.yaml",
            "reseed.yaml",
            "start.yaml",
            "switchback.yaml"
        ]
    ),
    product!(
        "horizon-daas",
        "1",
        [
            "enable-writes.yaml",
            "example-provider.yaml",
            "example-tenant.yaml",
            "product.yaml",
            "promote-provider.yaml",
            "promote-tenant.yaml",
            "rejoin.yaml",
            "switchover.yaml"
        ]
    ),
    product!(
        "mariadb",
        "1",
        ["example.yaml", "failover.yaml", "product.yaml", "rejoin.yaml", "start.yaml", "switchover.yaml"]
    ),
    product!("persistent-chat", "1", ["example.yaml", "failback.yaml", "failover.yaml", "product.yaml"]),
    product!("pgbouncer", "1", ["example.yaml", "product.yaml"]),
    product!(
        "postgresql",
        "1",
        [
            "adjust-synchronous.yaml",
            "copy-slots.yaml",
            "detach.yaml",
            "example.yaml",
            "failover.yaml",
            "force.yaml",
            "healing-failover.yaml",
            "healing-force.yaml",
            "healing-start.yaml",
            "healing-synchronous.yaml",
            "patch.yaml",
            "product.yaml",
            "rearm.yaml",
            "rejoin.yaml",
            "return.yaml",
            "slots.yaml",
            "start.yaml",
            "switch-site.yaml",
            "switchover.yaml",
            "synchronous.yaml"
        ]
    ),
    product!(
        "teradata-data-mover",
        "1",
        ["configure.yaml", "example.yaml", "failover.yaml", "product.yaml", "switchback.yaml"]
    ),
    product!("virtual-ip", "1", ["example.yaml", "product.yaml"]),
];

/// Returns the latest version of the built-in product with this name.
fn latest_version(name: &str) -> Option<&'static BuiltInProduct> {
    BUILT_IN.iter().rfind(|product| product.id.split('@').next() == Some(name))
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fs, path::Path};

    use baton_test_kit::repository;

    use super::*;

    #[test]
    fn every_product_file_in_the_repository_is_compiled_in() {
        let list =
            |directory: &Path| fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect::<Vec<_>>();
        let root = repository::path("deploy/products");
        let versions = list(&root).into_iter().flat_map(|product| list(&product));
        let on_disk: BTreeSet<_> = versions.flat_map(|version| list(&version)).collect();
        let compiled = BUILT_IN.iter().flat_map(|product| {
            product.files.iter().map(|(file, _)| root.join(product.id.replace('@', "/")).join(file))
        });
        assert_eq!(compiled.collect::<BTreeSet<_>>(), on_disk);
    }
}
