//! Recognizes a group that has its own, edited copies of a built-in product's runbooks.

use baton_model::{digest::Digest, yaml};
use baton_planner::expand::{BuiltInProduct, ExpansionFileSources, NEWEST_LEVEL, expand_group};

use super::{BUILT_IN, copied_version, unsafe_copies::check_copy, warnings::UpgradeWarning};

/// Returns a note if `product` is built in, and one of the runbooks, given by name and text, differs from all that Baton
/// ships for it. Comments and layout are ignored. Known unsafe copies have their own warning.
pub fn check_edits(product: &str, runbooks: &[(&str, &str)]) -> Option<UpgradeWarning> {
    // The packages have no copies of an add-on's runbooks.
    let built_in = copied_version(product).filter(|built_in| !built_in.is_add_on())?;
    let shipped = Vec::from_iter(expand_examples(built_in));
    let is_shipped = |text: &str| content_digest(text).is_some_and(|digest| shipped.contains(&digest));
    let is_edited = |text: &str| !is_shipped(text) && check_copy("", &Digest::of_text(text)).is_none();
    let edited: Vec<&str> = runbooks.iter().filter(|(_, text)| is_edited(text)).map(|(name, _)| *name).collect();
    (!edited.is_empty()).then(|| UpgradeWarning {
        code: btn::EDITED_COPY,
        message: format!(
            "upgrades of Baton cannot fix these runbooks, which differ from those shipped for {product}: {}",
            edited.join(", ")
        ),
        remedy: format!("write \"use: {}\" instead of \"product\", and move your changes into hooks", built_in.id),
    })
}

/// Returns the [`content_digest`] of each file that the packages generate from the product's examples.
fn expand_examples(product: &BuiltInProduct) -> impl Iterator<Item = Digest> {
    let sources = ExpansionFileSources {
        stored: &[],
        read_file: &|_| Err("it is not built in".to_owned()),
        built_in: BUILT_IN,
        level: NEWEST_LEVEL,
    };
    let examples = product.files.iter().filter(|(name, _)| name.starts_with("example"));
    let expansions = examples
        .filter_map(move |(name, text)| expand_group(name, text, sources).expect("tests validate the examples"));
    expansions.flat_map(|expansion| expansion.files).filter_map(|(_, text)| content_digest(&text))
}

fn content_digest(text: &str) -> Option<Digest> {
    yaml::parse("", text).ok().map(|root| Digest::of(&root.to_json()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_of_unknown_product_or_add_on_gets_no_note() {
        let runbooks = [("failover", "runbook: failover\n")];
        assert!(check_edits("postgresql", &runbooks).is_some());
        for label in ["shop", "pgbouncer", "postgresql@1"] {
            assert_eq!(check_edits(label, &runbooks), None, "{label}");
        }
    }
}
