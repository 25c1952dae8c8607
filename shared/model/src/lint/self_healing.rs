//! Checks a group's `replication` section and its repairs, against the group and against its runbooks.

use crate::{
    action::{ActionSpec, Capability, ReplicaOperation, SPECS},
    diagnostic::closest_name,
    expression::Expression,
    group::{
        FencingMode, Group, GroupConfigIssue, ManagedReplication, MonitoredComponent, REPAIR_MEMBER_INPUT,
        REPAIR_VARIABLES,
    },
    runbook::{Runbook, StepOperationDefinition},
    time::TimeSpan,
};

/// With a shorter timeout, a scheduler pause would look like a lost host.
const UNREACHABLE_AFTER_MIN: TimeSpan = TimeSpan(300);

fn issue(code: &'static str, path: &[&str], message: String, remedy: impl Into<String>) -> GroupConfigIssue {
    GroupConfigIssue::new(code, path, message, remedy)
}

fn suggest<'a>(name: &str, known: impl Iterator<Item = &'a str> + Clone) -> String {
    match closest_name(name, known.clone()) {
        Some(meant) => format!("did you mean {meant:?}?"),
        None => format!("use one of: {}", known.collect::<Vec<_>>().join(", ")),
    }
}

pub(super) fn check_group(group: &Group) -> Vec<GroupConfigIssue> {
    let mut issues = group.replication.as_ref().map_or_else(Vec::new, |section| check_replication(group, section));
    for (name, component) in &group.components {
        if let Some(runbook) = component.route.as_ref().filter(|runbook| !group.runbooks.contains_key(*runbook)) {
            let message = format!("component {name} needs the runbook {runbook}, which the group does not have");
            let remedy = suggest(runbook.as_str(), group.runbooks.keys().map(|name| name.as_str()));
            issues.push(issue(btn::UNKNOWN_NAME, &["components", name.as_str(), "route"], message, remedy));
        }
    }
    let Some(policy) = group.failover_policy() else { return issues };
    if let Some(timeout) = policy.unreachable_after {
        let path = ["automatic", "unreachable_after"];
        if group.replication.is_none() {
            let message = "\"unreachable_after\" requires a \"replication\" section".to_owned();
            issues.push(issue(btn::CONTRADICTION, &path, message, "remove it"));
        } else if timeout < UNREACHABLE_AFTER_MIN {
            let message = format!("\"unreachable_after\" is too short: {timeout}");
            issues.push(issue(btn::WRONG_VALUE, &path, message, format!("use at least {UNREACHABLE_AFTER_MIN}")));
        } else if let Some(lease) = group.lease.filter(|lease| timeout > lease.lasts) {
            // The primary would stop itself while its host still counts as reachable, and nothing would replace it.
            let message = format!("\"unreachable_after\" is {timeout}, but the lease lasts only {}", lease.lasts);
            let remedy = format!("set automatic.unreachable_after to at most {}, or lengthen the lease", lease.lasts);
            issues.push(issue(btn::CONTRADICTION, &path, message, remedy));
        }
    }
    for (name, repair) in &policy.repairs {
        let runbook = repair.runbook.as_ref().unwrap_or(name);
        if !group.runbooks.contains_key(runbook) {
            let message = format!("repair {name} needs the runbook {runbook}, which the group does not have");
            let remedy = suggest(runbook.as_str(), group.runbooks.keys().map(|name| name.as_str()));
            issues.push(issue(btn::UNKNOWN_NAME, &["automatic", "repairs", name.as_str()], message, remedy));
        }
        let at = ["automatic", "repairs", name.as_str(), "when"];
        issues.extend(check_condition(&repair.when, &at));
        let components = || group.components.keys().map(|name| name.as_str());
        for component in tested_components(&repair.when).filter(|name| !components().any(|known| known == *name)) {
            let message = format!("the group has no component {component:?}");
            issues.push(issue(btn::UNKNOWN_NAME, &at, message, suggest(component, components())));
        }
    }
    issues
}

/// Returns each NAME of `'NAME' in member.failed_components`.
fn tested_components(condition: &str) -> impl Iterator<Item = &str> {
    const QUOTES: [char; 2] = ['\'', '"'];
    let before = condition.match_indices(" in member.failed_components").map(|(at, _)| condition[..at].trim_end());
    before.filter_map(|text| Some(text.strip_suffix(QUOTES)?.rsplit_once(QUOTES)?.1))
}

/// At run time a condition that cannot be evaluated counts as false, so a misspelt name must be found here.
fn check_condition(text: &str, at: &[&str]) -> Vec<GroupConfigIssue> {
    let condition = match Expression::parse(text) {
        Ok(condition) => condition,
        Err(error) => return vec![issue(btn::WRONG_VALUE, at, error.to_string(), "write a CEL expression")],
    };
    let unknown = condition.paths().into_iter().filter_map(|path| {
        let variable = path.first()?;
        let remedy = match REPAIR_VARIABLES.iter().find(|(name, _)| name == variable) {
            None => suggest(variable, REPAIR_VARIABLES.iter().map(|(name, _)| *name)),
            Some((_, fields)) => {
                suggest(path.get(1).filter(|field| !fields.contains(&field.as_str()))?, fields.iter().copied())
            }
        };
        Some(issue(btn::UNKNOWN_NAME, at, format!("a repair's condition cannot read {}", path.join(".")), remedy))
    });
    unknown.collect()
}

fn check_replication(group: &Group, section: &ManagedReplication) -> Vec<GroupConfigIssue> {
    let (mut issues, role, settings) = (Vec::new(), &section.on, section.synchronous.clone().unwrap_or_default());
    for member in group.members.keys().filter(|member| !settings.site.is_any() && group.site_of(member).is_none()) {
        let message = format!("the synchronous standbys are chosen by site, but member {member} has none");
        issues.push(issue(
            btn::MISSING_KEY,
            &["replication", "synchronous", "site"],
            message,
            "give each member a site",
        ));
    }
    for member in group.members.keys().filter(|member| group.hosts_of(member, role).len() != 1) {
        let message = format!("member {member} must have exactly one host with the role {role}");
        issues.push(issue(btn::CONTRADICTION, &["replication", "on"], message, "make each server a member"));
    }
    for member in settings.candidates.iter().filter(|member| !group.members.contains_key(*member)) {
        let remedy = suggest(member.as_str(), group.members.keys().map(|name| name.as_str()));
        let message = format!("{:?} is not a member of the group", member.as_str());
        issues.push(issue(btn::UNKNOWN_NAME, &["replication", "synchronous", "candidates"], message, remedy));
    }
    if let Err(message) = crate::replication::slots::check_names(&section.permanent_slots) {
        issues.push(issue(btn::WRONG_VALUE, &["replication", "permanent_slots"], message, "correct permanent_slots"));
    }
    let standbys = group.members.keys().filter(|member| settings.is_candidate(member)).count().saturating_sub(1);
    if settings.min > settings.count || usize::from(settings.min) > standbys {
        let message = format!(
            "\"min\" is {}, but \"count\" is {} and {standbys} standbys can be synchronous",
            settings.min, settings.count
        );
        issues.push(issue(btn::CONTRADICTION, &["replication", "synchronous", "min"], message, "lower \"min\""));
    }
    let mut actions =
        group.samples.values().filter(|sample| sample.on == *role).filter_map(|own| own.action_and_params());
    if !actions.any(|(action, _)| ActionSpec::of(action).replica == Some(ReplicaOperation::Status)) {
        let message = format!("\"replication\" requires a sample with replica.status on {role}");
        issues.push(issue(btn::MISSING_KEY, &["replication"], message, "use postgresql@3"));
    }
    let is_database = |component: &MonitoredComponent| component.stop_action_that(Capability::StopsServer).is_some();
    let databases = group
        .components
        .values()
        .filter(|component| component.exclusive && component.on == *role && is_database(component));
    if section.failsafe_mode && (group.lease.is_none() || databases.count() != 1) {
        let message = "failsafe mode requires a lease, and one exclusive component that uses pg.stop".to_owned();
        issues.push(issue(btn::CONTRADICTION, &["replication", "failsafe_mode"], message, "add them, or turn it off"));
    }

    // A virtual IP only routes: a client that reaches the wrong holder cannot commit.
    let needs_lease = |component: &MonitoredComponent| {
        component.exclusive && !is_database(component) && component.probe.get("virtual_ip").is_none()
    };
    if let Some((name, _)) = group.components.iter().find(|(_, component)| needs_lease(component)) {
        if section.fencing == FencingMode::Quorum {
            let message = format!("quorum fencing fences only the database, but component {name} is exclusive too");
            issues.push(issue(btn::CONTRADICTION, &["replication", "fencing"], message, "use fencing: lease"));
        } else if group.is_fenced_by_standbys() {
            let message = format!("the standbys fence only the database, but component {name} is exclusive too");
            let remedy = "add lease: { lasts: 5s, stop_within: 2s }";
            issues.push(issue(btn::CONTRADICTION, &["components", name.as_str()], message, remedy));
        }
    }
    issues
}

/// Checks the runbook that the group lists as `name`.
pub(super) fn check_runbook(group: &Group, name: &str, runbook: &Runbook) -> Vec<GroupConfigIssue> {
    let mut issues = Vec::new();
    for spec in SPECS.iter().filter(|_| group.replication.is_some()) {
        if let (action, Some(replacement)) = (spec.name, spec.managed_alternative)
            && runbook.all_actions().any(|(_, used)| used.name == action)
        {
            let message = format!("runbook {name} uses {action}, which bypasses the \"replication\" section");
            issues.push(issue(btn::CONTRADICTION, &["runbooks", name], message, format!("use {replacement}")));
        }
    }
    let repairs = group.failover_policy().into_iter().flat_map(|policy| &policy.repairs);
    for (repair, rule) in repairs.filter(|(repair, rule)| rule.runbook.as_ref().unwrap_or(repair).as_str() == name) {
        let at = ["automatic", "repairs", repair.as_str()];
        let forbidden = runbook.all_steps().find_map(|step| match &step.work {
            StepOperationDefinition::Transfer { .. } => Some("moves the primary role"),
            StepOperationDefinition::Confirm(_) | StepOperationDefinition::Approval(_) => Some("waits for an operator"),
            StepOperationDefinition::Action(action) if action.spec().needs_forced_run() => Some("can lose data"),
            _ => None,
        });
        issues.extend(forbidden.map(|reason| {
            let message = format!("runbook {name} cannot be a repair, because it {reason}");
            issue(btn::CONTRADICTION, &at, message, "remove that step, or the repair")
        }));
        for (input, value) in &rule.inputs {
            let (message, remedy) = match runbook.inputs.get(input).map(|declared| declared.parse_value(value)) {
                Some(Ok(_)) => continue,
                Some(Err(error)) => (format!("input {input}: {error}"), String::new()),
                None => (
                    format!("runbook {name} has no input {input:?}"),
                    suggest(input, runbook.inputs.keys().map(String::as_str)),
                ),
            };
            issues.push(issue(btn::WRONG_VALUE, &at, message, remedy));
        }
        let required = runbook.inputs.iter().filter(|(_, input)| input.required && input.default.is_none());
        for (input, _) in
            required.filter(|(input, _)| *input != REPAIR_MEMBER_INPUT && !rule.inputs.contains_key(*input))
        {
            let message = format!("runbook {name} requires the input {input}");
            issues.push(issue(btn::MISSING_KEY, &at, message, format!("add inputs: {{ {input}: VALUE }}")));
        }
    }
    issues
}
