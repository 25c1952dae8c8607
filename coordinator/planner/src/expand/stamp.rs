//! Records in an expanded group file what it was expanded with, and reads that back.
//!
//! The record is a comment, so that coordinators of every release accept and store it.

use std::collections::BTreeMap;

use baton_model::yaml::{self, YamlNode};
use baton_status::view::ExpansionStamp;

use super::{
    COMPLETE_EXPANSION_LEVEL,
    output::extract_original,
    product::{LoadedProduct, SourceDirectory, is_directory, product_references},
};

const REVISION_PREFIX: &str = "# Product revision: ";

/// Returns the lines that follow the header. Revision 0 is left out. An expansion for an older cluster counts as revision 0, because it lacks the fixes that need
/// [`COMPLETE_EXPANSION_LEVEL`].
pub(super) fn format_stamp(products: &[LoadedProduct], level: u32) -> String {
    let lines = products.iter().filter_map(|product| match product.directory {
        SourceDirectory::BuiltIn(built_in) if built_in.revision > 0 && level >= COMPLETE_EXPANSION_LEVEL => {
            Some(format!("{REVISION_PREFIX}{} {}\n", built_in.id, built_in.revision))
        }
        SourceDirectory::BuiltIn(_) | SourceDirectory::Beside(_) => None,
    });
    lines.collect()
}

/// Returns `None` unless the group file was expanded from built-in products. The label under `product` cannot tell,
/// because an exported copy or a plain file may have the same one.
pub fn read_stamp(expanded: &str) -> Option<ExpansionStamp> {
    let original = yaml::parse("", &extract_original(expanded)?).ok()?;
    let comments = expanded.trim_start_matches('\u{feff}').lines().take_while(|line| line.starts_with('#'));
    let recorded: BTreeMap<&str, u32> = comments
        .filter_map(|line| {
            let (id, revision) = line.strip_prefix(REVISION_PREFIX)?.split_once(' ')?;
            Some((id, revision.parse().ok()?))
        })
        .collect();
    let built_in = product_references(&original).iter().filter_map(YamlNode::text).filter(|used| !is_directory(used));
    let product_revisions: BTreeMap<_, _> =
        built_in.map(|id| (id.to_owned(), recorded.get(id).copied().unwrap_or(0))).collect();
    (!product_revisions.is_empty()).then_some(ExpansionStamp { product_revisions })
}
