//! The variables available to expressions. They are computed once and stored in the plan, so that expressions deferred
//! to run time see the same values.
//!
//! | name | contents |
//! | --- | --- |
//! | `group` | `name`, `primary`, `epoch`, `members` (by name), `others` (every member but the primary), `primary_settings` |
//! | `old`, `new` | a member: `name`, `site`, `vars`, `hosts` (role → list), and each role's first host by role name |
//! | `host` | the task's host: `name`, `address`, `site`, `member`, `vars` |
//! | `accepted_data_loss` | whether an operator accepted data loss for this run |
//! | `vars` | the runbook's defaults, overridden by the group's variables |
//! | `input` | the inputs; a member input has the same fields as `old` |
//! | `facts` | values stored by earlier runs |
//! | `dependencies` | the primary of each group in `depends_on`, like `new` but without `vars` |

use std::collections::BTreeMap;

use baton_model::{
    expression::ExpressionScope,
    group::{DEPENDENCIES, Group},
    ids::{HostName, MemberName},
    plan::RunbookKind,
    runbook::{Runbook, RunbookInputType},
};
use serde_json::{Map, Value, json};

use crate::request::GroupPlanningState;

pub(crate) fn runbook_scope(
    group: &Group,
    runbook: &Runbook,
    group_state: &GroupPlanningState,
    new: Option<&MemberName>,
    inputs: &BTreeMap<String, Value>,
) -> ExpressionScope {
    let mut vars: Map<String, Value> = runbook.vars.clone().into_iter().collect();
    vars.extend(group.vars.clone());
    let mut scope = group_scope(group, group_state, vars);
    // A planned move can ask the primary, and its digest must not change with the first sample.
    let settings = group_state.primary_settings.clone().filter(|_| runbook.kind != RunbookKind::Planned);
    if let Some((settings, value)) = settings.zip(scope.get_mut("group")) {
        value["primary_settings"] = settings;
    }
    scope.insert("old".to_owned(), member(group, &group_state.primary));
    let members = members_by_host(group);
    let describe = |name: &HostName| (name.to_string(), host_of_member(group, name, members.get(name).copied()));
    scope.insert("hosts".to_owned(), Value::Object(group.hosts.keys().map(describe).collect()));
    scope.extend(request_variables(group, runbook, new, inputs));
    scope.insert("facts".to_owned(), Value::Object(group_state.facts.clone().into_iter().collect()));
    if !group.depends_on.is_empty() {
        scope.insert(DEPENDENCIES.to_owned(), json!(group_state.dependencies));
    }
    scope
}

/// Builds the variables that the operator chooses: `input`, and `new` if the run has a target.
pub(crate) fn request_variables(
    group: &Group,
    runbook: &Runbook,
    new: Option<&MemberName>,
    inputs: &BTreeMap<String, Value>,
) -> ExpressionScope {
    let mut scope = ExpressionScope::from_iter(new.map(|new| ("new".to_owned(), member(group, new))));
    let of_member =
        |name: &String| runbook.inputs.get(name).is_some_and(|input| input.kind == RunbookInputType::Member);
    let input = inputs.iter().map(|(name, value)| match value.as_str().map(MemberName::new) {
        Some(Ok(named)) if of_member(name) => (name.clone(), member(group, &named)),
        _ => (name.clone(), value.clone()),
    });
    scope.insert("input".to_owned(), input.collect());
    scope
}

/// Describes the primary of `group` to the groups that depend on it. `old` differs from `new` only in a site move.
/// Variables are omitted, because the operators of a dependent group may have no access to them.
pub fn dependency(group: &Group, old: &MemberName, new: &MemberName) -> Value {
    fn remove_vars(value: &mut Value) {
        match value {
            Value::Object(fields) => {
                fields.remove("vars");
                fields.values_mut().for_each(remove_vars);
            }
            Value::Array(items) => items.iter_mut().for_each(remove_vars),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
        }
    }
    let mut value = member(group, new);
    value["old"] = member(group, old);
    remove_vars(&mut value);
    value
}

/// Builds the variables that do not depend on the target member: `group` and `vars`.
pub(crate) fn group_scope(
    group: &Group,
    group_state: &GroupPlanningState,
    vars: Map<String, Value>,
) -> ExpressionScope {
    let members: Map<String, Value> =
        group.members.keys().map(|name| (name.to_string(), member(group, name))).collect();
    let others = members.iter().filter(|(name, _)| *name != group_state.primary.as_str());
    // Not inside `json!`, which would copy every host again.
    let mut value = json!({ "name": group.name, "primary": group_state.primary, "epoch": group_state.epoch });
    value["others"] = others.map(|(_, member)| member.clone()).collect();
    value["members"] = Value::Object(members);
    if group.stateless {
        value["stateless"] = true.into();
    }
    let mut scope = ExpressionScope::new();
    scope.insert("group".to_owned(), value);
    scope.insert("vars".to_owned(), Value::Object(vars));
    scope
}

pub(crate) fn member(group: &Group, name: &MemberName) -> Value {
    let Some(member) = group.members.get(name) else { return Value::Null };
    let describe = |host: &HostName| host_of_member(group, host, Some(name));
    let by_role: Map<String, Value> =
        member.hosts.iter().map(|(role, hosts)| (role.to_string(), hosts.0.iter().map(describe).collect())).collect();
    let mut value = Map::new();
    for (role, hosts) in &member.hosts {
        if let Some(first) = hosts.0.first() {
            value.insert(role.to_string(), describe(first));
        }
    }
    // Insert the built-in fields after the host roles, so that a role named "vars" cannot overwrite a built-in field.
    value.insert("name".to_owned(), json!(name));
    value.insert("site".to_owned(), json!(group.site_of(name)));
    value.insert("vars".to_owned(), Value::Object(member.vars.clone().into_iter().collect()));
    value.insert("hosts".to_owned(), Value::Object(by_role));
    Value::Object(value)
}

/// The member of each host that has one. In a loop over all hosts, `Group::member_of` would take quadratic time.
pub(crate) fn members_by_host(group: &Group) -> BTreeMap<&HostName, &MemberName> {
    let members = group.members.iter().rev();
    members
        .flat_map(|(name, member)| member.hosts.values().flat_map(|hosts| &hosts.0).map(move |host| (host, name)))
        .collect()
}

pub(crate) fn host(group: &Group, name: &HostName) -> Value {
    host_of_member(group, name, group.member_of(name))
}

pub(crate) fn host_of_member(group: &Group, name: &HostName, member: Option<&MemberName>) -> Value {
    let Some(host) = group.hosts.get(name) else { return Value::Null };
    let vars: Map<String, Value> = host.vars.clone().into_iter().collect();
    // A host without its own site inherits the site of its member.
    let site = host.site.as_ref().or_else(|| group.members.get(member?)?.site.as_ref());
    json!({ "name": name, "address": host.address, "site": site, "member": member, "vars": vars })
}
