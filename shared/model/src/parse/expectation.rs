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
        for (message, remedy) in self.find_unknown(&expression, key) {
            faults.add(node.at, btn::UNKNOWN_NAME, message, remedy);
        }
    }

    /// Returns a message and a remedy for each other variable that the expression reads.
    pub(crate) fn find_unknown(&self, expression: &Expression, key: &str) -> Vec<(String, String)> {
        let unknown = expression.references().into_iter().filter(|root| !self.names.contains(&root.as_str()));
        let describe = |root| {
            let (text, names) = (expression.source(), format_names(self.names));
            let remedy = format!("interpolate the value with ${{{root}…}}; examples: {}", self.examples);
            (format!("{text:?} refers to {root}, but {key} can use only {names}"), remedy)
        };
        unknown.map(describe).collect()
    }
}
