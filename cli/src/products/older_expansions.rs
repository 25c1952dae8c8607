//! Recognizes a stored group that this release would expand with later fixes.

use baton_planner::expand::BuiltInProduct;
use baton_status::view::ExpansionStamp;

use super::warnings::UpgradeWarning;

/// A group that a later release has expanded gets no warning, because applying it again would undo fixes.
pub fn check_expansion(stamp: &ExpansionStamp, built_in: &[BuiltInProduct]) -> Option<UpgradeWarning> {
    let is_later = |product: &&BuiltInProduct| {
        stamp.product_revisions.get(product.id).is_some_and(|stored| *stored < product.revision)
    };
    let fixed: Vec<&str> = built_in.iter().filter(is_later).map(|product| product.id).collect();
    (!fixed.is_empty()).then(|| UpgradeWarning {
        code: btn::UNSAFE_VERSION,
        message: format!("the stored runbooks lack later fixes to {}", fixed.join(", ")),
        remedy: "apply the group file again with \"baton apply FILE\", and add --dry-run to review the changes first"
            .to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lower_revision_gets_a_warning() {
        let built_in = [BuiltInProduct { id: "db@1", revision: 2, files: &[] }];
        for (id, revision, is_older) in [("db@1", 1, true), ("db@1", 2, false), ("db@1", 3, false), ("db@2", 0, false)]
        {
            let stamp = ExpansionStamp { product_revisions: [(id.to_owned(), revision)].into() };
            assert_eq!(check_expansion(&stamp, &built_in).is_some(), is_older, "{stamp:?}");
        }
    }
}
