//! Recognizes a group that has its own, edited copies of a built-in product's runbooks.

use baton_model::{digest::Digest, yaml};
use serde_json::Value;

use super::{latest_version, unsafe_copies::check_copy, warnings::UpgradeWarning};

macro_rules! shipped {
    ($($product:literal: [$($runbook:literal),+]),+ $(,)?) => {
        &[$($(($product, include_str!(concat!("../../../deploy/runbooks/", $product, "/", $runbook, ".yaml")))),+),+]
    };
}

/// The product and text of each runbook in `deploy/runbooks`.
const SHIPPED_RUNBOOKS: &[(&str, &str)] = shipped! {
    "avaya-pom": ["resume-data-movement", "start", "stop", "switchover"],
    "genesys-framework": ["add-database", "failover", "reseed", "start", "switchback"],
    "horizon-daas": ["enable-writes", "promote-provider", "promote-tenant", "rejoin", "switchover"],
    "persistent-chat": ["failback", "failover"],
    "postgresql": ["failover", "force", "patch", "rejoin", "return", "start", "switch-site", "switchover", "synchronous"],
    "teradata-data-mover": ["configure", "failover", "switchback"],
};

/// Returns a note if `product` is built in, and one of the runbooks, given by name and text, differs from all that this
/// release ships for it. Comments and layout are ignored. Known unsafe copies have their own warning.
pub fn check_edits(product: &str, runbooks: &[(&str, &str)]) -> Option<UpgradeWarning> {
    let is_runbook = |(name, _): &(&str, &str)| *name != "product.yaml" && !name.starts_with("example");
    let built_in = latest_version(product).filter(|built_in| built_in.files.iter().any(is_runbook))?;
    let shipped = || SHIPPED_RUNBOOKS.iter().filter(|(of, _)| *of == product).map(|(_, text)| *text);
    let is_shipped = |text: &str| {
        shipped().any(|shipped| shipped == text)
            || content(text).is_some_and(|own| shipped().filter_map(content).any(|shipped| shipped == own))
    };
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

fn content(text: &str) -> Option<Value> {
    yaml::parse("", text).ok().map(|root| root.to_json())
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use baton_test_kit::repository;

    use super::*;

    #[test]
    fn every_shipped_runbook_is_compiled_in() {
        let list = |directory: &Path| fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
        let root = repository::path("deploy/runbooks");
        for path in list(&root).flat_map(|product| list(&product).collect::<Vec<_>>()) {
            let text = fs::read_to_string(&path).unwrap();
            let is_runbook = content(&text).is_some_and(|content| content.get("runbook").is_some());
            assert!(!is_runbook || SHIPPED_RUNBOOKS.iter().any(|(_, shipped)| *shipped == text), "{}", path.display());
        }
    }

    #[test]
    fn label_of_unknown_product_or_add_on_gets_no_note() {
        let runbooks = [("failover", "runbook: failover\n")];
        assert!(check_edits("postgresql", &runbooks).is_some());
        for label in ["shop", "pgbouncer", "postgresql@1"] {
            assert_eq!(check_edits(label, &runbooks), None, "{label}");
        }
    }
}
