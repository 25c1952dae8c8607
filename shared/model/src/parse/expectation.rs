//! Validates the expressions that an agent evaluates locally: an action's `expect` and a probe's `stopped`. They can
//! refer only to the result of that action or probe.

use super::{DiagnosticSink, format_names, names::report_syntax_error};
use crate::{action::ExpectVariables, expression::Expression, yaml::YamlNode};

impl ExpectVariables {
    /// Checks that the expression in `node` parses and uses only these variables. `key` names the setting in error
    /// messages.
    pub(super) fn check(&self, node: &YamlNode, key: &str, faults: &mut DiagnosticSink<'_>) {
        let Some(text) = node.text().filter(|text| !text.contains("${")) else { return };
        let expression = match Expression::parse(text) {
            Ok(expression) => expression,
            Err(error) => return report_syntax_error(&error, node.at, faults),
        };
        for root in expression.references().into_iter().filter(|root| !self.names.contains(&root.as_str())) {
            let names = format_names(self.names);
            let message = format!("{text:?} refers to {root}, but {key} can use only {names}");
            let remedy = format!("interpolate the value with ${{{root}…}}; examples: {}", self.examples);
            faults.add(node.at, btn::UNKNOWN_NAME, message, remedy);
        }
    }
}
