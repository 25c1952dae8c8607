//! Checks that the built-in products state each piece of logic once.

use std::collections::BTreeSet;

use baton_model::{
    expression::{StringTemplate, TemplatePart},
    yaml,
};
use serde_json::Value;

use crate::shipped_products;

/// The keys whose value is an expression even without `${…}`.
const EXPRESSION_KEYS: [&str; 5] = ["when", "for", "expect", "overwrites_data", "primary"];

fn collect_expressions(key: &str, value: &Value, found: &mut Vec<String>) {
    match value {
        // The keys under `with` are the names of a block's parameters.
        Value::Object(fields) if key == "with" => {
            fields.values().for_each(|field| collect_expressions("", field, found))
        }
        Value::Object(fields) => fields.iter().for_each(|(key, field)| collect_expressions(key, field, found)),
        Value::Array(items) => items.iter().for_each(|item| collect_expressions(key, item, found)),
        Value::String(text) if text.contains("${") => {
            for part in StringTemplate::parse(text).expect("a template").parts {
                if let TemplatePart::Expression(expression) = part {
                    found.push(expression.source().to_owned());
                }
            }
        }
        Value::String(text) if EXPRESSION_KEYS.contains(&key) => found.push(text.clone()),
        _ => {}
    }
}

/// Only a reference to a variable, such as `vars.port` or `vars.services[role]`, may appear more than once. So may a
/// condition on the feature level, because a case cannot read `let`.
#[test]
fn no_product_repeats_an_expression() {
    let is_computed = |source: &&String| source.trim_start_matches('!').contains(|sign| "(=<>?&|+ ".contains(sign));
    // This preset must repeat a condition of the version that it extends.
    for product in shipped_products().iter().filter(|product| product.id != "postgresql@2") {
        let mut expressions = Vec::new();
        for (name, text) in product.files.iter().filter(|(name, _)| name.ends_with(".yaml")) {
            collect_expressions("", &yaml::parse(name, text).expect("valid YAML").to_json(), &mut expressions);
        }
        let mut seen = BTreeSet::new();
        for source in expressions.iter().filter(is_computed).filter(|source| !source.starts_with("feature_level")) {
            assert!(seen.insert(source.split_whitespace().collect::<String>()), "{} repeats {source}", product.id);
        }
    }
}
