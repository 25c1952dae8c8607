//! The self-test checks for each product: first the common host and database checks, then the product's own.
//!
//! They are YAML files, so that an administrator can review them beforehand. They use only read-only actions.

use std::collections::BTreeMap;

use baton_model::yaml;
use serde::Deserialize;
use serde_json::Value;

/// The checklists `deploy/products/NAME/self-test.yaml`, keyed by the group file's `product`. `build.rs` lists them.
const PRODUCTS: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/checklists.rs"));
const COMMON: [&str; 2] = [include_str!("checklist/host.yaml"), include_str!("checklist/sqlserver.yaml")];

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SelfTestChecklist {
    /// The system services to check, keyed by host role. An entry is either a service name or a reference such as
    /// `vars.services.rest`. A reference points to a variable in the group file that holds one or more service names.
    #[serde(default)]
    pub services: BTreeMap<String, Vec<String>>,
    /// The host roles that connect to the group's databases.
    #[serde(default)]
    pub databases: Vec<String>,
    pub questions: Vec<SelfTestCheck>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SelfTestCheck {
    pub name: String,
    /// Restricts the check to one operating system: `linux` or `windows`.
    #[serde(default)]
    pub system: Option<String>,
    /// The host roles that this check runs on. If empty, it runs on every host.
    #[serde(default)]
    pub on: Vec<String>,
    /// An expression that yields a list or map. The check runs once for each element, which it can read as the variable
    /// `item`.
    #[serde(default, rename = "for")]
    pub items: Option<String>,
    /// One read-only action, with parameters as in a runbook.
    pub ask: BTreeMap<String, Value>,
    /// Error code prefixes to tolerate. If the check fails with a matching code, the self-test reports no warning.
    #[serde(default)]
    pub fine: Vec<String>,
    #[serde(default)]
    pub good: Vec<SelfTestAssertion>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SelfTestAssertion {
    /// The condition to assert. The expression can use the check's result (`found`) and the check's variables.
    pub that: String,
    /// The warning to report if the expression is false.
    #[serde(rename = "else")]
    pub otherwise: String,
}

/// The products that have a checklist.
pub fn products() -> impl Iterator<Item = &'static str> {
    PRODUCTS.iter().map(|(name, _)| *name)
}

impl SelfTestChecklist {
    /// Returns the product's checklist for this host's operating system.
    pub fn for_product(product: &str) -> Option<Self> {
        Self::for_system(product, std::env::consts::OS)
    }

    /// As [`SelfTestChecklist::for_product`], for a host with another operating system.
    pub fn for_system(product: &str, system: &str) -> Option<Self> {
        let (_, text) = PRODUCTS.iter().find(|(name, _)| *name == product)?;
        let mut checklist = Self::parse(text);
        let common = COMMON.iter().flat_map(|text| Self::parse(text).questions);
        let applies_to_system = |question: &SelfTestCheck| question.system.as_deref().is_none_or(|only| only == system);
        checklist.questions = common.chain(checklist.questions).filter(applies_to_system).collect();
        Some(checklist)
    }

    fn parse(text: &str) -> Self {
        let tree = yaml::parse("sheet", text).expect("built-in checklists are validated by a test").to_json();
        serde_json::from_value(tree).expect("built-in checklists are validated by a test")
    }
}
