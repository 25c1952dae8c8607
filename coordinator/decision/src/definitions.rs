//! Converts the files that operators write into the engine's definitions, and back.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use baton_engine::{
    command::{AutomaticFailoverRule, DefinitionSource, GroupDefinition, GroupLeaseSettings},
    state::{self, MemberUnavailability, ReplicatedState},
};
use baton_model::{
    assignment::GROUPS_MAX,
    diagnostic::ConfigDiagnostic,
    digest::Digest,
    group::{AutomaticFailoverSetting, DependencyGraph, FailoverPolicyMode, Group, GroupConfigIssue},
    ids::{GroupName, HostName, MemberName, RunbookName},
    lint::{self, ConfigFileKind, detect_file_kind, normalize_path},
    outcome::Fault,
    parse::parse_group,
    passwords::LiteralPasswords,
    runbook::Runbook,
};
use baton_planner::{DependencyPrimaries, GroupPlanningState};
use baton_status::view::ExpansionStamp;
use serde_json::{Map, Value, json};

mod parsed;

/// Parses the files that `baton apply` sends: group files, and the runbooks that they reference by path. `stored` looks
/// up the version of a group that is currently applied.
pub fn read(
    files: &[DefinitionSource],
    stored: impl Fn(&GroupName) -> Option<Arc<Group>>,
) -> Result<Vec<(Group, GroupDefinition)>, Vec<ConfigDiagnostic>> {
    let by_path: BTreeMap<String, &DefinitionSource> =
        files.iter().map(|file| (normalize_path(&file.path), file)).collect();
    let pairs: Vec<(String, String)> = files.iter().map(|file| (file.path.clone(), file.text.clone())).collect();
    let diagnostics = lint::check_files(&pairs);
    if !diagnostics.is_empty() {
        return Err(diagnostics);
    }
    let mut groups = Vec::new();
    for file in
        files.iter().filter(|file| matches!(detect_file_kind(&file.path, &file.text), Ok(ConfigFileKind::Group)))
    {
        let group = parse_group(&file.path, &file.text)?;
        let mut runbooks = BTreeMap::new();
        let issues = baton_planner::assign::stop_issues(&group, stored(&group.name).as_deref());
        let mut missing: Vec<ConfigDiagnostic> =
            issues.into_iter().map(|issue| lint::to_diagnostic(&file.path, &file.text, issue)).collect();
        for (name, path) in &group.runbooks {
            let runbook_path = normalize_path(&resolve_relative(&file.path, path));
            match by_path.get(&runbook_path) {
                Some(source) => {
                    runbooks.insert(name.clone(), (*source).clone());
                }
                None => missing.push(ConfigDiagnostic {
                    file: file.path.clone(),
                    line: 1,
                    column: 1,
                    code: btn::RUNBOOK_NOT_SENT,
                    message: format!("the file {path:?} of runbook {name} was not sent"),
                    remedy: format!("send {runbook_path} together with the group"),
                }),
            }
        }
        if !missing.is_empty() {
            return Err(missing);
        }
        let definition = GroupDefinition {
            members: group.members.keys().cloned().collect(),
            first_primary: group.primary.clone(),
            hosts: group.hosts.keys().cloned().collect(),
            source: file.clone(),
            runbooks,
            automatic: automatic_of(&group),
            replication: replication_of(&group).map(Box::new),
            lease: group
                .lease
                .map(|lease| GroupLeaseSettings { lease, holders: baton_planner::assign::lease_holders(&group) }),
            depends_on: group.depends_on.iter().cloned().collect(),
        };
        groups.push((group, definition));
    }
    Ok(groups)
}

/// Checks a group file for missing fencing that could allow split brain. A new problem is an error. A problem that the
/// stored group already has is only a warning, so that an unchanged file can still be reapplied.
pub fn check_fencing_gaps(
    group: &Group,
    source: &DefinitionSource,
    stored: Option<&state::Group>,
) -> Result<Vec<GroupConfigIssue>, Vec<ConfigDiagnostic>> {
    let stored = stored.and_then(|stored| group_of(stored).ok());
    let known = stored.map_or_else(Vec::new, |stored| stored.fencing_gaps());
    let (existing, new): (Vec<GroupConfigIssue>, Vec<GroupConfigIssue>) =
        group.fencing_gaps().into_iter().partition(|gap| known.iter().any(|known| known.is_same(gap)));
    match new.is_empty() {
        true => Ok(existing),
        false => Err(new.into_iter().map(|gap| lint::to_diagnostic(&source.path, &source.text, gap)).collect()),
    }
}

/// Reuses the stored file paths if the contents of the files are unchanged. Applying the same files from another
/// directory is then a no-op.
pub fn reuse_stored_paths(new: GroupDefinition, stored: Option<&state::Group>) -> GroupDefinition {
    match stored.map(|stored| &stored.definition) {
        Some(stored) if texts(&new) == texts(stored) => {
            GroupDefinition { source: stored.source.clone(), runbooks: stored.runbooks.clone(), ..new }
        }
        _ => new,
    }
}

/// Returns the text of the group file, and the name and text of each runbook.
fn texts(definition: &GroupDefinition) -> (&str, Vec<(&RunbookName, &str)>) {
    let runbooks = definition.runbooks.iter().map(|(name, source)| (name, source.text.as_str()));
    (&definition.source.text, runbooks.collect())
}

/// Refuses group definitions that would put a host in more groups than its agent's limit. An agent above the limit
/// could serve none of its groups.
pub fn check_groups_per_host(new: &[(Group, GroupDefinition)], state: &ReplicatedState) -> Option<Fault> {
    let mut hosts_of: BTreeMap<&GroupName, &BTreeSet<HostName>> =
        state.groups.iter().map(|(name, group)| (name, &group.definition.hosts)).collect();
    hosts_of.extend(new.iter().map(|(group, definition)| (&group.name, &definition.hosts)));
    let mut groups_of: BTreeMap<&HostName, usize> = BTreeMap::new();
    for host in hosts_of.into_values().flatten() {
        *groups_of.entry(host).or_default() += 1;
    }
    new.iter().find_map(|(Group { name, .. }, definition)| {
        let stored = state.groups.get(name).map(|group| &group.definition.hosts);
        let mut added = definition.hosts.iter().filter(|host| stored.is_none_or(|stored| !stored.contains(*host)));
        let host = added.find(|host| groups_of[*host] > GROUPS_MAX)?;
        Some(Fault::new(
            btn::HOST_IN_TOO_MANY_GROUPS,
            format!(
                "group {name}: {host} would be in {} groups, but an agent supports at most {GROUPS_MAX}.",
                groups_of[host]
            ),
            "Use another host for this group, or merge groups that always fail over together.",
        ))
    })
}

/// Whether the automatic failover policy sets `two_primaries`.
pub fn accepts_two_primaries(group: &Group) -> bool {
    group.failover_policy().is_some_and(|policy| policy.two_primaries.is_some())
}

/// Converts the group's automatic failover policy into the rule that the engine stores. Returns `None` unless the
/// policy's mode is `on`.
fn automatic_of(group: &Group) -> Option<AutomaticFailoverRule> {
    match &group.automatic {
        Some(AutomaticFailoverSetting::Policy(policy)) if policy.mode == FailoverPolicyMode::On => {
            let repairs = policy.repairs.iter().map(|(name, repair)| {
                let runbook = repair.runbook.as_ref().unwrap_or(name).clone();
                (name.clone(), state::RepairRule { runbook, priority: repair.priority, rate_limit: repair.rate_limit })
            });
            Some(AutomaticFailoverRule {
                runbook: policy.runbook.clone(),
                cooldown: policy.cooldown,
                repairs: repairs.collect(),
            })
        }
        _ => None,
    }
}

fn replication_of(group: &Group) -> Option<state::ReplicationRule> {
    let replication = group.replication.as_ref()?;
    let host_of = |member| group.hosts_of(member, &replication.on).first().cloned();
    let synchronous = replication.synchronous.clone().unwrap_or_default();
    let sites = group.members.keys().filter(|_| !synchronous.site.is_any());
    Some(state::ReplicationRule {
        hosts: group.members.keys().filter_map(|member| Some((member.clone(), host_of(member)?))).collect(),
        sites: sites.filter_map(|member| Some((host_of(member)?, group.site_of(member)?.clone()))).collect(),
        keeps_count: replication.keep_synchronous && replication.synchronous.is_none(),
        synchronous,
        fencing: replication.fencing,
        failsafe_mode: replication.failsafe_mode,
        unreachable_after: group.fast_detection().map(|detection| detection.unreachable_after),
    })
}

/// Resolves `path` against the directory of `file`.
fn resolve_relative(file: &str, path: &str) -> String {
    match file.rsplit_once('/') {
        Some((directory, _)) if !path.starts_with('/') => format!("{directory}/{path}"),
        _ => path.to_owned(),
    }
}

/// The parsed group file. Cached, so that it is parsed only once.
pub fn group_of(group: &state::Group) -> Result<Arc<Group>, Fault> {
    parsed::of(&group.definition).group()
}

/// The digest of each stored runbook's text. Cached, because every status request includes them.
pub fn runbook_digests(group: &state::Group) -> BTreeMap<RunbookName, Digest> {
    parsed::of(&group.definition).runbook_digests().clone()
}

/// The passwords that the stored files contain. Cached, because every response is masked with them.
pub fn passwords(definition: &Arc<GroupDefinition>) -> Arc<LiteralPasswords> {
    parsed::of(definition).passwords()
}

/// What the stored group file was expanded with. Cached, because every status request includes it.
pub fn expansion(group: &state::Group) -> Option<ExpansionStamp> {
    parsed::of(&group.definition).expansion().cloned()
}

/// Returns the group for display, and an error for each of its files that this version cannot parse. An unparsable file
/// does not prevent this group or other groups from being shown.
pub fn group_for_display(name: &GroupName, group: &state::Group) -> (Arc<Group>, Vec<Fault>) {
    let read = group_of(group);
    let mut faults: Vec<Fault> = read.as_ref().err().cloned().into_iter().collect();
    let runbooks = group.definition.runbooks.keys();
    faults.extend(runbooks.filter_map(|runbook| runbook_of(group, name.as_str(), runbook).err()));
    (read.unwrap_or_else(|_| Arc::new(skeleton_group(name, group))), faults)
}

/// Builds a minimal group without parsing its file, from the members and lease holders that the engine stores.
fn skeleton_group(name: &GroupName, group: &state::Group) -> Group {
    let definition = &group.definition;
    let members = definition.members.iter().map(|member| {
        let holders = definition.lease.as_ref().and_then(|rule| rule.holders.get(member));
        let hosts = holders.map_or_else(|| json!({}), |hosts| json!({ "leased": hosts }));
        (member.to_string(), json!({ "hosts": hosts }))
    });
    let members = Value::Object(members.collect::<Map<_, _>>());
    let outline = json!({ "group": name, "primary": group.primary, "members": members, "hosts": {} });
    serde_json::from_value(outline).expect("a minimal group needs only names")
}

/// Describes the current primary of each group that `group` depends on.
pub fn dependencies_of(state: &ReplicatedState, group: &state::Group) -> DependencyPrimaries {
    let describe = |name: &GroupName| {
        let stored = state.groups.get(name)?;
        let definition = group_of(stored).ok()?;
        Some((name.clone(), baton_planner::scope::dependency(&definition, &stored.primary, &stored.primary)))
    };
    group.definition.depends_on.iter().filter_map(describe).collect()
}

/// Like [`dependencies_of`] for a file that is being applied together with `new`. Any member will do as the primary.
pub fn declared_dependencies(
    group: &Group,
    new: &[(Group, GroupDefinition)],
    state: &ReplicatedState,
) -> DependencyPrimaries {
    let describe = |name: &GroupName| {
        let stored = state.groups.get(name).and_then(|stored| group_of(stored).ok());
        let other = new.iter().map(|(other, _)| other).find(|other| other.name == *name).or(stored.as_deref())?;
        Some((name.clone(), baton_planner::scope::dependency(other, &other.primary, &other.primary)))
    };
    group.depends_on.iter().filter_map(describe).collect()
}

/// Extracts the state that a plan is built from. `state` must contain the group's dependencies.
pub fn planning_state(state: &ReplicatedState, group: &state::Group) -> GroupPlanningState {
    GroupPlanningState { dependencies: dependencies_of(state, group), ..situation_of(group) }
}

/// Checks the dependencies of new group files against each other and the stored groups.
pub fn check_dependencies(new: &[(Group, GroupDefinition)], state: &ReplicatedState) -> Vec<ConfigDiagnostic> {
    if new.iter().all(|(group, _)| group.depends_on.is_empty()) {
        return Vec::new();
    }
    let stored: Vec<Arc<Group>> = state.groups.values().filter_map(|group| group_of(group).ok()).collect();
    let graph = DependencyGraph::new(stored.iter().map(Arc::as_ref).chain(new.iter().map(|(group, _)| group)));
    let diagnostics = new.iter().flat_map(|(group, GroupDefinition { source, .. })| {
        let issues = graph.find_unknown_names(group).into_iter().chain(graph.find_cycle(group));
        issues.map(|issue| lint::to_diagnostic(&source.path, &source.text, issue))
    });
    diagnostics.collect()
}

/// Like [`planning_state`] without the dependencies, which probes and samples cannot read.
pub fn situation_of(group: &state::Group) -> GroupPlanningState {
    let status = |(member, condition): (&MemberName, _)| (member.clone(), describe_condition(group, member, condition));
    GroupPlanningState {
        primary: group.primary.clone(),
        epoch: group.epoch,
        revision: group.revision,
        facts: group.facts.clone(),
        member_statuses: group.standings.iter().map(status).collect(),
        dependencies: Default::default(),
        primary_settings: baton_model::database::last_primary_settings(&group.samples),
    }
}

/// Describes why a group member cannot become primary. The text appears in the list of failover candidates in a plan.
fn describe_condition(
    group: &state::Group,
    member: &MemberName,
    condition: &MemberUnavailability,
) -> baton_planner::MemberUnavailableReason {
    use baton_planner::MemberUnavailableReason::{Detached, DetachedSynchronous, Lost};
    let host = group.definition.replication.as_ref().and_then(|rule| rule.hosts.get(member));
    let is_synchronous = host.is_some_and(|host| group.replication.set.standbys.contains_key(host));
    let detached = if is_synchronous { DetachedSynchronous } else { Detached };
    match condition {
        MemberUnavailability::Detached { by, because, .. } if because.is_empty() => {
            detached(format!("detached since {by}"))
        }
        MemberUnavailability::Detached { by, because, .. } => detached(format!("detached since {by} ({because})")),
        MemberUnavailability::Lost { why, .. } => Lost(format!("declared lost ({why})")),
    }
}

pub fn runbook_of(group: &state::Group, group_name: &str, name: &RunbookName) -> Result<Arc<Runbook>, Fault> {
    parsed::of(&group.definition).runbook(name).unwrap_or_else(|| {
        let known: Vec<&str> = group.definition.runbooks.keys().map(RunbookName::as_str).collect();
        Err(Fault::new(
            btn::NO_SUCH_RUNBOOK,
            format!("group {group_name} has no runbook {name} (known: {}).", known.join(", ")),
            "Check the spelling, or add the runbook under \"runbooks\" in the group file.",
        ))
    })
}

/// Returns the error for stored files that were valid when they were applied, but that this version cannot parse.
fn no_longer_valid(diagnostics: &[ConfigDiagnostic]) -> Fault {
    let lines: Vec<String> = diagnostics.iter().map(ToString::to_string).collect();
    Fault::new(
        btn::STORED_FILES_INVALID,
        format!("this version of Baton cannot parse the stored files: {}", lines.join("; ")),
        "Fix the file and apply it again.",
    )
}

#[cfg(test)]
mod tests;
