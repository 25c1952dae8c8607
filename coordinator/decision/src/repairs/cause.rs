//! Puts into words why the condition of a repair holds.

use baton_encoding::join_truncated;
use baton_model::expression::{Expression, ExpressionScope};
use serde_json::Value;

const NAMED_MAX: usize = 4;
/// The variables that can show a problem, each with the value that does.
const PROBLEMS: [([&str; 2], bool, &str); 10] = [
    (["member", "failed"], true, "it has failed"),
    (["member", "reachable"], false, "it is unreachable"),
    (["member", "detached"], true, "it is detached"),
    (["member", "replicating"], false, "it does not replicate"),
    (["member", "cascading"], true, "it replicates from another standby"),
    (["member", "possibly_diverged"], true, "it may have diverged"),
    (["member", "slots_need_sync"], true, "its copies of the replication slots are missing or behind"),
    (["group", "primary_is_up"], false, "no primary is up"),
    (["group", "limited"], true, "automatic failover is disarmed"),
    (["synchronous", "needs_update"], true, "the synchronous standbys must change"),
];
/// The variables that list components with a problem.
const FAILED_COMPONENTS: [([&str; 2], &str); 2] =
    [(["member", "failed_components"], "failed components"), (["group", "repairable_components"], "wrong routes")];

/// Names the problems among the variables that the condition reads. Returns the condition itself if there is none.
pub(super) fn describe(condition: &str, scope: &ExpressionScope) -> String {
    let paths = Expression::parse(condition).map(|parsed| parsed.paths()).unwrap_or_default();
    let read = |path: [&str; 2]| {
        let value = scope.get(path[0])?.get(path[1]);
        value.filter(|_| paths.iter().any(|own| own.as_slice() == path))
    };

    let problems = PROBLEMS.iter().filter(|(path, value, _)| read(*path).and_then(Value::as_bool) == Some(*value));
    let components = FAILED_COMPONENTS.iter().filter_map(|(path, label)| {
        let names = read(*path)?.as_array().filter(|names| !names.is_empty())?;
        Some(format!("{label}: {}", join_truncated(names.iter().filter_map(Value::as_str), NAMED_MAX)))
    });
    let causes = Vec::from_iter(problems.map(|(.., text)| (*text).to_owned()).chain(components));
    if causes.is_empty() { condition.to_owned() } else { causes.join("; ") }
}

#[cfg(test)]
mod tests {
    use baton_model::group::REPAIR_VARIABLES;
    use serde_json::json;

    use super::*;

    #[test]
    fn cause_names_only_the_problems_that_the_condition_reads() {
        let scope = serde_json::from_value(json!({
            "member": { "name": "b", "detached": true, "possibly_diverged": false, "failed_components": ["app"] },
            "group": { "primary_is_up": true, "limited": true },
        }))
        .unwrap();

        for (condition, cause) in [
            ("member.detached && group.primary_is_up && !member.possibly_diverged", "it is detached"),
            (
                "group.limited && 'app' in member.failed_components",
                "automatic failover is disarmed; failed components: app",
            ),
            ("member.name == 'b'", "member.name == 'b'"),
        ] {
            assert_eq!(describe(condition, &scope), cause);
        }
    }

    #[test]
    fn described_variables_exist() {
        for [variable, field] in PROBLEMS.iter().map(|own| own.0).chain(FAILED_COMPONENTS.iter().map(|own| own.0)) {
            assert!(
                REPAIR_VARIABLES.iter().any(|(name, fields)| *name == variable && fields.contains(&field)),
                "{field}"
            );
        }
    }
}
