//! Lists the directions (pairs of old and new primary) in which a runbook can run. To limit the work, hosts and members
//! with the same structure are grouped into classes, and only one of each class is validated.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    expression::Expression,
    group::Group,
    ids::{HostName, MemberName},
    runbook::{HostSelector, Runbook, RunbookPrecondition},
};
use serde_json::Value;

use crate::scope;

/// In groups up to this size, every pair of members is validated regardless of class.
const VALIDATE_ALL_MEMBERS_MAX: usize = 4;
/// Maximum number of switchover directions to validate: one per ordered pair of members.
const DIRECTIONS_MAX: usize = VALIDATE_ALL_MEMBERS_MAX * (VALIDATE_ALL_MEMBERS_MAX - 1);

pub(super) type SwitchoverDirection<'a> = (&'a MemberName, Option<&'a MemberName>);

/// Returns the (current primary, target member) pairs to validate, and the number of pairs that were left out because
/// of the limit. The target is `None` if the runbook does not take one.
pub(super) fn directions<'a>(group: &'a Group, runbook: &Runbook) -> (Vec<SwitchoverDirection<'a>>, usize) {
    let has_target = has_target(runbook);
    let members = || group.members.keys();
    let targets = |old: &'a MemberName| -> Vec<Option<&'a MemberName>> {
        if has_target { members().filter(|new| *new != old).map(Some).collect() } else { vec![None] }
    };
    let mut all: Vec<SwitchoverDirection<'a>> =
        members().flat_map(|old| targets(old).into_iter().map(move |new| (old, new))).collect();
    if group.members.len() > VALIDATE_ALL_MEMBERS_MAX {
        let kinds: BTreeMap<&MemberName, String> =
            members().map(|member| (member, shape(&scope::member(group, member)))).collect();
        let mut seen = BTreeSet::new();
        all.retain(|(old, new)| seen.insert((&kinds[old], new.map(|new| &kinds[new]))));
    }
    let missed = all.len().saturating_sub(DIRECTIONS_MAX);
    all.truncate(DIRECTIONS_MAX);
    (all, missed)
}

/// Whether the runbook takes a target member.
pub fn has_target(runbook: &Runbook) -> bool {
    runbook.has_transfer() || names_target(runbook)
}

/// Whether the runbook's rules or steps refer to a target member, even if the runbook does not promote it. The operator
/// names that member with `--to`.
fn names_target(runbook: &Runbook) -> bool {
    let reads_new = |rule: &RunbookPrecondition| {
        Expression::parse(&rule.expect).is_ok_and(|expect| expect.references().contains("new"))
    };
    !runbook.target.is_empty()
        || runbook.require.iter().any(reads_new)
        || runbook.all_steps().any(|step| {
            step.on.iter().any(|selector| matches!(selector, HostSelector::New(_)))
                || step.expressions().iter().any(|expression| expression.references().contains("new"))
        })
}

pub(super) fn host_classes(group: &Group) -> BTreeMap<HostName, String> {
    group.hosts.keys().map(|host| (host.clone(), shape(&scope::host(group, host)))).collect()
}

/// Returns a signature of a value's structure and types, ignoring its contents.
fn shape(value: &Value) -> String {
    match value {
        Value::Null => "0".to_owned(),
        Value::Bool(_) => "b".to_owned(),
        Value::Number(_) => "n".to_owned(),
        Value::String(_) => "s".to_owned(),
        Value::Array(items) => format!("[{}]", items.iter().map(shape).collect::<String>()),
        Value::Object(fields) => {
            let fields = fields.iter().map(|(key, field)| format!("{key}:{},", shape(field)));
            format!("{{{}}}", fields.collect::<String>())
        }
    }
}
