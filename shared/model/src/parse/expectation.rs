//! Validates the expressions that an agent evaluates locally: an action's `expect` and a probe's `stopped`. They can
//! refer only to the result of that action or probe.

use super::{DiagnosticSink, format_names, names::report_syntax_error};
use crate::{diagnostic::code, expression::Expression, yaml::YamlNode};

/// The variables available to an expression evaluated on a host.
pub(super) struct HostExpressionVariables {
    names: &'static [&'static str],
    usage_hint: &'static str,
}

/// The variables that expose a command's exit code and output to an expression.
pub(super) const COMMAND_VARIABLES: HostExpressionVariables = HostExpressionVariables {
    names: &["output", "lines", "stderr", "exit_code"],
    usage_hint: "examples: output == 'ready', size(lines), exit_code == 0",
};

impl HostExpressionVariables {
    /// The variables available to an action's `expect`.
    pub(super) fn for_action(action: &str) -> Option<Self> {
        match action {
            "sql.query" => Some(Self { names: &["rows"], usage_hint: "examples: rows[0].column, size(rows)" }),
            "file.digest" => Some(Self { names: &["files"], usage_hint: "examples: files['/etc/x'], size(files)" }),
            "pg.state" => Some(Self {
                names: &crate::action::pg::EXPECT_FIELDS,
                usage_hint: "examples: role == 'standby', size(standbys)",
            }),
            "exec.run" | "exec.check" | "wait.until" => Some(COMMAND_VARIABLES),
            "http.request" | "wait.http" => Some(Self {
                names: &["status", "body", "json"],
                usage_hint: "examples: status == 204, body.contains('ready'), json.role == 'primary'",
            }),
            _ => None,
        }
    }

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
            let remedy = format!("interpolate the value with ${{{root}…}}; {}", self.usage_hint);
            faults.add(node.at, code::UNKNOWN_NAME, message, remedy);
        }
    }
}
