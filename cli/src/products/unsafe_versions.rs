//! Finds the product versions that the changelog of a later built-in version declares unsafe.

use baton_planner::expand::{BuiltInProduct, ProductHistory, ProductLabel, ProductVersion};

use super::warnings::UpgradeWarning;

/// Checks each product that the `product` key of a group file lists.
pub fn check_versions(products: &str, built_in: &[BuiltInProduct]) -> Vec<UpgradeWarning> {
    ProductLabel::parse_all(products).iter().filter_map(|label| check_version(label, built_in)).collect()
}

fn check_version(label: &ProductLabel, built_in: &[BuiltInProduct]) -> Option<UpgradeWarning> {
    let used = label.origin();
    let is_later = |product: &&BuiltInProduct| {
        ProductVersion::parse(product.id).is_some_and(|other| other.name == used.name && other.version > used.version)
    };
    // The latest version's changelog has the entries of all versions.
    let latest = built_in.iter().rfind(is_later)?;
    let history = ProductHistory::of_built_in(*latest).expect("tests validate the built-in changelogs");
    let fixes = history.changelog.iter().filter(|entry| entry.earlier_versions_unsafe && entry.version > used.version);
    let fixes: Vec<String> =
        fixes.map(|entry| format!("version {}: {}", entry.version, entry.summary.trim_end_matches('.'))).collect();
    (!fixes.is_empty()).then(|| UpgradeWarning {
        code: btn::UNSAFE_VERSION,
        message: format!("{label} lacks later safety fixes ({})", fixes.join("; ")),
        remedy: format!("upgrade the group to {}", latest.id),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANIFEST: &str = "product: db\nversion: 3\nchangelog:\n  \
        2: { summary: Fence before promoting., earlier_versions_unsafe: true }\n  3: { summary: Reword the steps }\n";
    const PRODUCTS: &[BuiltInProduct] =
        &[BuiltInProduct { id: "db@3", revision: 0, files: &[("product.yaml", MANIFEST)] }];

    #[test]
    fn only_versions_before_a_safety_fix_are_unsafe() {
        let [warning] = &check_versions("pool@1, db@1", PRODUCTS)[..] else { panic!("one warning is expected") };
        assert_eq!(warning.message, "db@1 lacks later safety fixes (version 2: Fence before promoting)");
        assert_eq!(warning.remedy, "upgrade the group to db@3");
        for safe in ["db@2", "db@3", "db@4", "db", "other@1", ""] {
            assert_eq!(check_versions(safe, PRODUCTS), [], "{safe}");
        }
    }

    #[test]
    fn renamed_copy_keeps_the_warning_of_its_origin() {
        for copy in ["ours@7 (copy of db@1)", "db@3 (copy of db@1)"] {
            assert!(check_versions(copy, PRODUCTS)[0].message.starts_with(copy));
        }
        assert_eq!(check_versions("db@1 (copy of db@2)", PRODUCTS), []);
    }
}
