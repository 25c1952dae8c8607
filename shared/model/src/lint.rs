//! Validates a set of files offline: groups together with the runbooks that they reference.

use std::collections::BTreeMap;

use crate::{
    diagnostic::{ConfigDiagnostic, sort_and_limit},
    group::{DEPENDENCIES, DependencyGraph, Group, GroupConfigIssue},
    parse::{self, DiagnosticSink, names::CrossFileReferences},
    plan::RunbookKind,
    runbook::{HostSelector, Runbook, StepDefinition, StepOperationDefinition},
    yaml::{self, SourcePosition},
};

mod consent;
mod databases;
mod runbook;
mod drills;
mod self_healing;
mod shared_units;
mod passwords;
pub mod position;
mod takeover;
mod unmonitored;

pub use consent::check_automatic_consent;

/// The type of a configuration file, determined by its first key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfigFileKind {
    Group,
    Runbook,
    Access,
    Notices,
}

/// The remedy for a file of unknown type.
pub(crate) const FILE_KIND_REMEDY: &str = "start a group with group: NAME, a runbook with runbook: NAME, a notification file with notices: NAME, or \
 an access file with access:";

/// Determines the type of a file from its first key.
pub fn detect_file_kind(path: &str, text: &str) -> Result<ConfigFileKind, Vec<ConfigDiagnostic>> {
    // Every lint calls this for every file, and the first line usually decides.
    match text.lines().find(|line| !line.is_empty() && !line.starts_with('#')).and_then(|line| line.split_once(": ")) {
        Some(("group", _)) => return Ok(ConfigFileKind::Group),
        Some(("runbook", _)) => return Ok(ConfigFileKind::Runbook),
        _ => {}
    }
    let root = match yaml::parse(path, text) {
        Ok(root) => root,
        Err(faults) => return guess_file_kind(text).ok_or(faults),
    };
    let keys: Vec<&str> = root.entries().iter().map(|entry| entry.key.as_str()).collect();
    let found = match (keys.first(), keys.contains(&"runbook"), keys.contains(&"group")) {
        (Some(&"group"), _, _) | (_, false, true) => Some(ConfigFileKind::Group),
        (Some(&"runbook"), _, _) | (_, true, _) => Some(ConfigFileKind::Runbook),
        (Some(&"notices"), _, _) => Some(ConfigFileKind::Notices),
        _ if keys.contains(&"steps") => Some(ConfigFileKind::Runbook),
        _ if keys.contains(&"members") => Some(ConfigFileKind::Group),
        _ if keys.contains(&"access") => Some(ConfigFileKind::Access),
        _ if keys.contains(&"channels") => Some(ConfigFileKind::Notices),
        _ => None,
    };
    found.ok_or_else(|| {
        let mut faults = DiagnosticSink::new(path);
        let message = match keys.first() {
            Some(first) => {
                format!("cannot determine the file type: the first key {first:?} starts neither a group nor a runbook")
            }
            None => match root.text() {
                Some(text) => {
                    let prefix: String = text.chars().take(40).collect();
                    format!(
                        "cannot determine the file type: the file is a single string starting with {prefix:?}, \
                     not a group or runbook"
                    )
                }
                None => "the file is neither a group nor a runbook".to_owned(),
            },
        };
        faults.add(root.at, btn::NO_KIND, message, FILE_KIND_REMEDY);
        faults.list
    })
}

/// Guesses the type of a file with invalid YAML from its first non-comment line.
fn guess_file_kind(text: &str) -> Option<ConfigFileKind> {
    let text = baton_encoding::normalize_line_endings(text.trim_start_matches('\u{feff}'));
    let first =
        text.lines().map(str::trim_end).find(|line| !line.is_empty() && !line.starts_with('#') && *line != "---")?;
    match first.split_once(':')?.0 {
        "group" => Some(ConfigFileKind::Group),
        "runbook" => Some(ConfigFileKind::Runbook),
        "access" => Some(ConfigFileKind::Access),
        "notices" => Some(ConfigFileKind::Notices),
        _ => None,
    }
}

/// Validates each file, and each group together with those of its runbooks that are among the files. Paths are compared
/// after resolving `.` and `..`. The result is sorted by file and position.
pub fn check_files(files: &[(String, String)]) -> Vec<ConfigDiagnostic> {
    let mut diagnostics = Vec::new();
    let mut groups: Vec<(&str, Group, CrossFileReferences)> = Vec::new();
    let mut runbooks: BTreeMap<String, (&str, Runbook, CrossFileReferences)> = BTreeMap::new();
    let (mut access, mut notices): (Option<&str>, Option<&str>) = (None, None);
    for (path, text) in files {
        match detect_file_kind(path, text) {
            Err(faults) => diagnostics.extend(faults),
            Ok(ConfigFileKind::Access) => {
                diagnostics.extend(parse::read_access(path, text).1);
                if let Some(other) = access.replace(path) {
                    let mut faults = DiagnosticSink::new(path);
                    let message = format!("only one access file is allowed, but {other} is also an access file");
                    faults.add(
                        SourcePosition { line: 1, column: 1 },
                        btn::CONTRADICTION,
                        message,
                        "merge the two files",
                    );
                    diagnostics.append(&mut faults.list);
                }
            }
            Ok(ConfigFileKind::Group) => {
                let (group, uses, faults) = parse::read_group(path, text);
                diagnostics.extend(faults);
                groups.extend(group.map(|group| (path.as_str(), group, uses)));
            }
            Ok(ConfigFileKind::Runbook) => {
                let (runbook, uses, faults) = parse::read_runbook(path, text);
                diagnostics.extend(faults);
                if let Some(runbook) = runbook {
                    runbooks.insert(normalize_path(path), (path, runbook, uses));
                }
            }
            Ok(ConfigFileKind::Notices) => {
                diagnostics.extend(parse::read_notices(path, text).2);
                if let Some(other) = notices.replace(path) {
                    let mut faults = DiagnosticSink::new(path);
                    let message = format!("a cluster can have only one notification file, but {other} is also one");
                    let remedy = "put all channels into one file";
                    faults.add(
                        SourcePosition { line: 1, column: 1 },
                        btn::DUPLICATE_NOTIFICATION_FILE,
                        message,
                        remedy,
                    );
                    diagnostics.append(&mut faults.list);
                }
            }
        }
    }
    let graph = DependencyGraph::new(groups.iter().map(|(_, group, _)| group));
    for (path, group, uses) in &groups {
        check_vars(path, path, group, None, uses, &mut diagnostics);
        let mut issues = self_healing::check_group(group);
        issues.extend(graph.find_cycle(group));
        for (name, file, _) in &uses.runbooks {
            if let Some((runbook_path, runbook, uses)) = runbooks.get(&resolve_runbook_path(path, file)) {
                let mut faults = DiagnosticSink::new(runbook_path);
                check_runbook_references(group, runbook, uses, &mut faults);
                diagnostics.append(&mut faults.list);
                check_vars(path, runbook_path, group, Some(runbook), uses, &mut diagnostics);
                check_unattended_runbook(
                    path,
                    group,
                    name,
                    runbook,
                    runbook_reference_position(&groups, path, name),
                    &mut diagnostics,
                );
                issues.extend(self_healing::check_runbook(group, name, runbook));
                issues.extend(check_automatic_consent(group, name, runbook));
            }
        }
        let text = files.iter().find(|(own, _)| own == path).map_or("", |(_, text)| text);
        diagnostics.extend(issues.into_iter().map(|issue| to_diagnostic(path, text, issue)));
    }
    sort_and_limit(diagnostics)
}

/// Finds configurations that could cause split brain in otherwise valid groups. This is separate from [`check_files`],
/// because such a configuration is an error only in a new group, and only the coordinators know which groups are new.
pub fn check_fencing(files: &[(String, String)]) -> Vec<ConfigDiagnostic> {
    collect_group_issues(files, Group::fencing_gaps)
}

/// Finds components for which an agent could never verify that they have stopped. Only otherwise valid groups are
/// checked. The result is only a warning, because agents report the state of such components as unknown.
pub fn check_stop_verification(files: &[(String, String)]) -> Vec<ConfigDiagnostic> {
    collect_group_issues(files, Group::unverifiable_stops)
}

fn collect_group_issues(
    files: &[(String, String)],
    find: impl Fn(&Group) -> Vec<GroupConfigIssue>,
) -> Vec<ConfigDiagnostic> {
    let groups = files.iter().filter(|(path, text)| matches!(detect_file_kind(path, text), Ok(ConfigFileKind::Group)));
    let found = groups.flat_map(|(path, text)| {
        let gaps = parse::parse_group(path, text).map_or_else(|_| Vec::new(), |group| find(&group));
        gaps.into_iter().map(move |gap| to_diagnostic(path, text, gap))
    });
    sort_and_limit(found.collect())
}

/// Parses the valid group files that contain `key`. The other files are skipped without parsing them.
fn parse_groups_with<'a>(
    files: &'a [(String, String)],
    key: &'static str,
) -> impl Iterator<Item = (&'a (String, String), Group)> {
    files
        .iter()
        .filter(move |(path, text)| {
            text.contains(key) && matches!(detect_file_kind(path, text), Ok(ConfigFileKind::Group))
        })
        .filter_map(|file| Some((file, parse::parse_group(&file.0, &file.1).ok()?)))
}

/// Warns about valid configuration that is probably unintended.
pub fn check_warnings(files: &[(String, String)]) -> Vec<ConfigDiagnostic> {
    let runbooks =
        files.iter().filter(|(path, text)| matches!(detect_file_kind(path, text), Ok(ConfigFileKind::Runbook)));
    let read = runbooks.filter_map(|(path, text)| Some((path, text, parse::parse_runbook(path, text).ok()?)));
    let mut warnings: Vec<ConfigDiagnostic> =
        read.flat_map(|(path, text, runbook)| runbook::lint(path, text, &runbook)).collect();
    warnings.extend(databases::lint(files));
    warnings.extend(drills::lint(files));
    warnings.extend(passwords::lint(files));
    warnings.extend(shared_units::lint(files));
    warnings.extend(takeover::lint(files));
    warnings.extend(unmonitored::lint(files));
    sort_and_limit(warnings)
}

/// Warns about misleading values, such as `3.10` (parsed as 3.1) or an invalid address. Coordinators also return these
/// warnings when files are applied, which they do not do for [`check_warnings`].
pub fn check_values(files: &[(String, String)]) -> Vec<ConfigDiagnostic> {
    let warnings = files.iter().flat_map(|(path, text)| {
        let (uses, faults) = match detect_file_kind(path, text) {
            Ok(ConfigFileKind::Group) => {
                let (_, uses, faults) = parse::read_group(path, text);
                (uses, faults)
            }
            Ok(ConfigFileKind::Runbook) => {
                let (_, uses, faults) = parse::read_runbook(path, text);
                (uses, faults)
            }
            Ok(ConfigFileKind::Access) => (CrossFileReferences::default(), Vec::new()),
            Ok(ConfigFileKind::Notices) => {
                let (_, uses, faults) = parse::read_notices(path, text);
                (uses, faults)
            }
            Err(faults) => (CrossFileReferences::default(), faults),
        };
        // Return warnings only if the file has no errors.
        if faults.is_empty() { uses.warnings } else { Vec::new() }
    });
    sort_and_limit(warnings.collect())
}

/// Converts a [`GroupConfigIssue`] into a diagnostic with its position in the file.
pub fn to_diagnostic(path: &str, text: &str, gap: GroupConfigIssue) -> ConfigDiagnostic {
    let keys: Vec<&str> = gap.key_path.iter().map(String::as_str).collect();
    let at = yaml::parse(path, text)
        .map_or(SourcePosition { line: 1, column: 1 }, |root| position::under_keys(&root, &keys, ""));
    ConfigDiagnostic::new(path, at, gap.code, gap.message, gap.remedy)
}

fn runbook_reference_position(groups: &[(&str, Group, CrossFileReferences)], path: &str, name: &str) -> SourcePosition {
    let of_group = groups.iter().find(|(group, _, _)| *group == path).map(|(_, _, uses)| uses);
    let found = of_group.and_then(|uses| uses.runbooks.iter().find(|(runbook, _, _)| runbook == name));
    found.map_or(SourcePosition { line: 1, column: 1 }, |(_, _, at)| *at)
}

/// Checks that a runbook used for automatic failover or drills can run unattended.
fn check_unattended_runbook(
    path: &str,
    group: &Group,
    name: &str,
    runbook: &Runbook,
    at: SourcePosition,
    diagnostics: &mut Vec<ConfigDiagnostic>,
) {
    let mut faults = DiagnosticSink::new(path);
    if let Some(policy) = group.failover_policy()
        && policy.runbook.as_str() == name
    {
        check_inputs_and_transfer("automatic failover runs", name, runbook, at, &mut faults);
        let interactive_step = runbook.all_steps().find(|step| match step.work {
            StepOperationDefinition::Confirm(_) | StepOperationDefinition::Approval(_) => step.when.is_none(),
            _ => false,
        });
        if let Some(step) = interactive_step {
            let message = format!(
                "automatic failover runs {name:?}, which waits for an operator at line {} ({:?})",
                step.line, step.name
            );
            let remedy = "use a runbook without confirm and approval steps, or add \"when\" to that step";
            faults.add(at, btn::CONTRADICTION, message, remedy);
        }
    }
    if let Some(drills) = &group.drills
        && [&drills.there, &drills.back].iter().any(|runbook_name| runbook_name.as_str() == name)
    {
        check_inputs_and_transfer("a drill runs", name, runbook, at, &mut faults);
        if runbook.kind == RunbookKind::Forced {
            let message = format!("a drill runs {name:?}, which is a forced runbook");
            faults.add(at, btn::CONTRADICTION, message, "use a runbook with kind: planned");
        }
    }
    if group.rehearsal.as_ref().is_some_and(|schedule| schedule.runbook.as_str() == name)
        && (!runbook.is_rehearsal() || runbook.required_inputs().next().is_some())
    {
        let message = format!("scheduled rehearsals run {name:?}, which is not a rehearsal or requires inputs");
        faults.add(at, btn::CONTRADICTION, message, "use the runbook of the add-on rehearsal@1");
    }
    diagnostics.append(&mut faults.list);
}

/// Checks that an unattended runbook has no required input and that it transfers the primary role. `subject` starts the
/// error message, e.g. "automatic failover runs".
fn check_inputs_and_transfer(
    subject: &str,
    name: &str,
    runbook: &Runbook,
    at: SourcePosition,
    faults: &mut DiagnosticSink<'_>,
) {
    if let Some((input, _)) = runbook.inputs.iter().find(|(_, input)| input.required) {
        let message =
            format!("{subject} {name:?}, but its required input {input:?} cannot be supplied in an unattended run");
        faults.add(at, btn::CONTRADICTION, message, "give the input a default, or use another runbook");
    }
    if !runbook.has_transfer() {
        let message = format!("{subject} {name:?}, which does not transfer the primary role");
        faults.add(at, btn::CONTRADICTION, message, "use a runbook with a role.transfer step");
    }
}

/// Checks that everything a runbook references is defined in the group that runs it.
fn check_runbook_references(
    group: &Group,
    runbook: &Runbook,
    uses: &CrossFileReferences,
    faults: &mut DiagnosticSink<'_>,
) {
    // The name is not reserved, because released runbooks may use it for the result of a step.
    let is_shadowed = runbook.all_steps().any(|step| step.register.as_deref() == Some(DEPENDENCIES));
    let declared = || group.depends_on.iter().map(|name| name.as_str());
    for (name, at) in uses.dependencies.iter().filter(|(name, _)| !is_shadowed && !declared().any(|own| own == name)) {
        let message = format!("group {:?} does not depend on {name:?}", group.name.as_str());
        if let Some(meant) = declared().find(|own| own.split(['-', '.']).next() == Some(name)) {
            faults.add(*at, btn::UNKNOWN_NAME, message, format!("write dependencies['{meant}']"));
            continue;
        }
        faults.unknown_name(*at, message, name, declared(), "add it to \"depends_on\" in the group file");
    }
    let member_roles: Vec<&str> = group.member_roles().map(|role| role.as_str()).collect();
    let all_roles: Vec<&str> = group.all_roles().into_iter().map(|role| role.as_str()).collect();
    for (selector, at) in &uses.selectors {
        let (role, known) = match selector {
            HostSelector::Role(role) => (role, &all_roles),
            HostSelector::Old(role)
            | HostSelector::New(role)
            | HostSelector::Others(role)
            | HostSelector::Input { role, .. } => (role, &member_roles),
            HostSelector::Host(host) => {
                if !host.contains("${") && !group.hosts.contains_key(host.as_str()) {
                    let message = format!("group {:?} has no host {host:?}", group.name.as_str());
                    faults.unknown_name(*at, message, host, group.hosts.keys().map(|host| host.as_str()), "");
                }
                continue;
            }
        };
        if !known.contains(&role.as_str()) {
            let shared = all_roles.contains(&role.as_str());
            let subject = if shared { "no member of" } else { "no host in" };
            let message = format!("{subject} group {:?} has the host role {:?}", group.name.as_str(), role.as_str());
            if shared {
                faults.add(*at, btn::UNKNOWN_NAME, message, format!("the role is shared; use on: {role}"));
            } else {
                faults.unknown_name(*at, message, role.as_str(), known.iter().copied(), "");
            }
        }
    }
    for (name, at) in &uses.connections {
        if !name.contains("${") && !group.connections.contains_key(name) {
            let message = format!("group {:?} has no connection {name:?}", group.name.as_str());
            let fallback_remedy = format!("add under connections: {name}: {{ host: …, database: …, user: … }}");
            faults.unknown_name(*at, message, name, group.connections.keys().map(String::as_str), &fallback_remedy);
        }
    }
    for (name, at) in uses.members.iter().filter(|(name, _)| !group.members.contains_key(name.as_str())) {
        let message = format!("group {:?} has no member {name:?}", group.name.as_str());
        faults.unknown_name(*at, message, name, group.members.keys().map(|member| member.as_str()), "");
    }
    for (name, at) in &uses.windows {
        if !group.windows.contains_key(name) {
            let message = format!("group {:?} has no window {name:?}", group.name.as_str());
            let fallback_remedy =
                format!("add under windows: {name}: {{ from: \"22:00\", to: \"04:00\", time_zone: Europe/Berlin }}");
            faults.unknown_name(*at, message, name, group.windows.keys().map(String::as_str), &fallback_remedy);
        }
    }
    let moves = |step: &StepDefinition| step.on.iter().any(|selector| matches!(selector, HostSelector::New(_)));
    // A pair must be able to drop a lost member without giving up its add-ons.
    if !runbook.has_transfer() && !runbook.is_rehearsal() && group.members.len() < 2 && runbook.all_steps().any(moves) {
        let first = uses.selectors.iter().find(|(selector, _)| matches!(selector, HostSelector::New(_)));
        if let Some((_, at)) = first {
            let message = format!("group {:?} has only one member, so \"new\" selects no hosts", group.name.as_str());
            faults.add(*at, btn::CONTRADICTION, message, "add a member, or use \"old\"");
        }
    }
}

/// Reports variables that are used but never defined.
fn check_vars(
    group_path: &str,
    path: &str,
    group: &Group,
    runbook: Option<&Runbook>,
    uses: &CrossFileReferences,
    diagnostics: &mut Vec<ConfigDiagnostic>,
) {
    let mut faults = DiagnosticSink::new(path);
    // If the group's runbooks are not among the checked files, do not report unknown variables. The group's connections
    // may use variables that those runbooks define.
    let defaults = runbook.map(|runbook| runbook.vars.keys()).into_iter().flatten();
    let known: Vec<&str> = group.vars.keys().chain(defaults).map(String::as_str).collect();
    for (name, at) in &uses.vars {
        if known.contains(&name.as_str()) || (runbook.is_none() && !group.runbooks.is_empty()) {
            continue;
        }
        let message =
            format!("vars.{name} is not defined in group {:?} ({group_path}) or in the runbook", group.name.as_str());
        let fallback_remedy = format!("add to the group's vars: {name}: VALUE");
        match crate::diagnostic::closest_name(name, known.iter().copied()) {
            Some(_) => faults.unknown_name(*at, message, name, known.iter().copied(), &fallback_remedy),
            None => faults.add(*at, btn::UNKNOWN_NAME, message, fallback_remedy),
        }
    }
    diagnostics.append(&mut faults.list);
}

/// The normalized path of a runbook file referenced by the group file at `path`.
pub fn resolve_runbook_path(path: &str, file: &str) -> String {
    match path.rsplit_once('/') {
        Some((directory, _)) => normalize_path(&format!("{directory}/{file}")),
        None => normalize_path(file),
    }
}

/// Removes `.` components, and resolves `..` where possible.
pub fn normalize_path(path: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "." => {}
            ".." if parts.last().is_some_and(|last| *last != ".." && !last.is_empty()) => {
                parts.pop();
            }
            // Skip empty path components, except for the first one, which stands for the root directory.
            "" if !parts.is_empty() => {}
            part => parts.push(part),
        }
    }
    parts.join("/")
}
