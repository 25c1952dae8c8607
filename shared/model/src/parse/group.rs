//! Parses a group and checks the rules that its schema cannot express: all referenced names are defined, and the
//! settings are consistent.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{
    DiagnosticSink, format_names,
    names::{CrossFileReferences, NamesInScope, YamlStringMode, check_identifier},
    sample::{COMPARISONS, SAMPLES},
    schema_check::SchemaValidator,
};
use crate::{
    group::{AutomaticFailoverSetting, Group, READINESS_INTERVAL_MAX, READINESS_INTERVAL_MIN},
    schema,
    time::TimeSpan,
    yaml::{SourcePosition, YamlContent, YamlEntry, YamlNode},
};

pub(super) fn read(root: &YamlNode, uses: &mut CrossFileReferences, faults: &mut DiagnosticSink<'_>) -> Option<Group> {
    let YamlContent::Map(entries) = &root.content else {
        faults.add(root.at, btn::NO_KIND, "the file is not a group definition", "start the file with group: NAME");
        return None;
    };
    let plain: Vec<YamlEntry> = entries
        .iter()
        .filter(|entry| !matches!(entry.key.as_str(), "connections" | "samples" | "alike" | "components"))
        .cloned()
        .collect();
    let plain = YamlNode { at: root.at, content: YamlContent::Map(plain) };
    let schema = schema::group_types();
    let mut decoded = SchemaValidator { root: schema, strings: YamlStringMode::Literal, faults }.read(
        &plain,
        schema,
        "the group",
        root.at,
    );
    if let Some(connections) = root.get("connections") {
        decoded["connections"] = read_connections(connections, uses, faults);
    }
    if let Some(components) = root.get("components") {
        decoded["components"] = super::component::read(components, root, uses, faults);
    }
    if let Some(samples) = root.get("samples") {
        decoded["samples"] = super::sample::read(&SAMPLES, samples, root, uses, faults);
    }
    if let Some(alike) = root.get("alike") {
        decoded["alike"] = super::sample::read(&COMPARISONS, alike, root, uses, faults);
    }
    check_names(root, faults);
    check_hosts(root, faults);
    super::component::check_lease(root, faults);
    check_automatic(root, faults);
    check_ready(root, faults);
    check_objective(root, faults);
    check_schedule(root, "drills", &[("there", "switchover"), ("back", "switchover")], faults);
    check_schedule(root, "rehearsal", &[("runbook", "rehearse")], faults);
    for entry in root.entries_under("runbooks") {
        if let Some(path) = entry.node.text() {
            if path.starts_with('/') {
                let remedy = "use a path relative to this file";
                faults.add(entry.node.at, btn::WRONG_VALUE, format!("{path:?} is an absolute path"), remedy);
            }
            uses.runbooks.push((entry.key.clone(), path.to_owned(), entry.node.at));
        }
    }
    match serde_json::from_value::<Group>(decoded) {
        Ok(mut group) => {
            (group.replaced_components, group.components) =
                std::mem::take(&mut group.components).into_iter().partition(|(_, component)| component.replaced_only);
            check_grace_covers_probe_interval(&group, root, faults);
            Some(group)
        }
        Err(error) => {
            // Report the raw deserialization error only if the checks above found nothing, because their messages are
            // better.
            if faults.list.is_empty() {
                faults.add(root.at, btn::WRONG_VALUE, format!("cannot parse the group: {error}"), "");
            }
            None
        }
    }
}

/// Validates each connection against [`crate::action::sql::Connection`], allowing templates, and returns it unresolved.
fn read_connections(connections: &YamlNode, uses: &mut CrossFileReferences, faults: &mut DiagnosticSink<'_>) -> Value {
    let schema = schema::connection_types();
    let known = BTreeSet::from(["host".to_owned(), "item".to_owned(), "input".to_owned()]);
    let names = NamesInScope { known, any_input: true, ..NamesInScope::default() };
    let mut read = serde_json::Map::new();
    if !matches!(connections.content, YamlContent::Map(_)) && !connections.is_null() {
        let remedy = "add NAME: { host: …, database: …, user: … } below it";
        faults.add(connections.at, btn::WRONG_VALUE, "\"connections\" must be a mapping (key: value)", remedy);
    }
    for entry in connections.entries() {
        let mut own = CrossFileReferences::default();
        let strings = YamlStringMode::Templates { names: &names, uses: &mut own };
        let label = format!("connection {:?}", entry.key);
        let value = SchemaValidator { root: schema, strings, faults }.read(&entry.node, schema, &label, entry.at);
        // Only Windows authentication can do without a user. Parameter validation checks the other combinations.
        if matches!(entry.node.content, YamlContent::Map(_))
            && ["user", "authentication"].iter().all(|key| entry.node.entry(key).is_none())
        {
            faults.add(entry.at, btn::MISSING_KEY, format!("{label} lacks \"user\""), "add user: text");
        }
        uses.vars.append(&mut own.vars);
        read.insert(entry.key.clone(), value);
    }
    Value::Object(read)
}

fn keys<'a>(root: &'a YamlNode, key: &str) -> Vec<&'a str> {
    root.entries_under(key).iter().map(|entry| entry.key.as_str()).collect()
}

/// The host names in a node that is either a single name or a list.
fn hosts_in(node: &YamlNode) -> Vec<(&str, SourcePosition)> {
    let one = node.text().map(|name| (name, node.at)).into_iter();
    one.chain(node.items().iter().filter_map(|item| Some((item.text()?, item.at)))).collect()
}

fn check_names(root: &YamlNode, faults: &mut DiagnosticSink<'_>) {
    let members = keys(root, "members");
    if let Some(entry) = root.entry("members")
        && members.is_empty()
    {
        let remedy = "add at least one: NAME: { hosts: { ROLE: HOST } }";
        faults.add(entry.at, btn::MISSING_KEY, "the group has no members", remedy);
    }
    if let Some((primary, at)) = root.get("primary").and_then(|node| Some((node.text()?, node.at)))
        && !members.is_empty()
        && !members.contains(&primary)
    {
        faults.unknown_name(
            at,
            format!("primary {primary:?} is not a member of the group"),
            primary,
            members.iter().copied(),
            "",
        );
    }
    let of_hosts = root.entries_under("hosts").iter();
    let of_members = root.entries_under("members").iter();
    let nested = of_hosts.chain(of_members).filter_map(|entry| entry.node.get("vars"));
    for entry in root.get("vars").into_iter().chain(nested).flat_map(YamlNode::entries) {
        check_identifier(&entry.key, "a variable", entry.at, faults);
    }
}

fn check_hosts(root: &YamlNode, faults: &mut DiagnosticSink<'_>) {
    let known = keys(root, "hosts");
    let mut seen = BTreeMap::new();
    for host in root.entries_under("hosts") {
        if let Some(address) = host.node.get("address") {
            super::address::check(&host.key, address, faults);
            super::address::check_duplicate(&host.key, address, &mut seen, faults);
        }
    }
    let shared = root.entries_under("roles");
    let mut owner: BTreeMap<&str, &str> = BTreeMap::new();
    let mut member_roles: BTreeSet<&str> = BTreeSet::new();
    let members = root.entries_under("members");
    for member in members {
        let Some(hosts) = member.node.entry("hosts") else { continue };
        if hosts.node.entries().is_empty() {
            let message = format!("member {:?} has no hosts", member.key);
            faults.add(hosts.at, btn::MISSING_KEY, message, "add at least one: ROLE: HOST");
        }
        for role in hosts.node.entries() {
            member_roles.insert(&role.key);
            check_role(role, &known, faults);
            for (host, at) in hosts_in(&role.node) {
                let before = *owner.entry(host).or_insert(&member.key);
                if before != member.key {
                    let message =
                        format!("host {host:?} belongs to both member {:?} and member {before:?}", member.key);
                    let remedy = "a host can belong to only one member; list shared hosts under \"roles\"";
                    faults.add(at, btn::CONTRADICTION, message, remedy);
                }
            }
        }
    }
    for role in shared {
        check_role(role, &known, faults);
        if member_roles.contains(role.key.as_str()) {
            let message = format!("role {:?} is defined both as a shared role and as a member's role", role.key);
            faults.add(role.at, btn::CONTRADICTION, message, "rename one of them");
        }
    }
}

fn check_role(role: &YamlEntry, known: &[&str], faults: &mut DiagnosticSink<'_>) {
    if role.key.contains('.') {
        let remedy =
            format!("use {:?}; a dot separates old, new and others from the role name", role.key.replace('.', "-"));
        faults.add(role.at, btn::WRONG_VALUE, format!("{:?} is not a valid host role name", role.key), remedy);
    }
    let hosts = hosts_in(&role.node);
    if hosts.is_empty() && matches!(role.node.content, YamlContent::List(_)) {
        let remedy = "add at least one host, or remove the role";
        faults.add(role.node.at, btn::WRONG_VALUE, format!("role {:?} has no hosts", role.key), remedy);
    }
    let mut seen = BTreeSet::new();
    for (host, at) in hosts {
        if !known.contains(&host) {
            let fallback_remedy = format!("add under hosts: {host}: {{ address: … }}");
            match crate::diagnostic::closest_name(host, known.iter().copied()) {
                Some(_) => {
                    let message = format!("host {host:?} is not defined in the group's hosts");
                    faults.unknown_name(at, message, host, known.iter().copied(), &fallback_remedy);
                }
                None => faults.add(
                    at,
                    btn::UNKNOWN_NAME,
                    format!("host {host:?} is not defined in the group's hosts"),
                    fallback_remedy,
                ),
            }
        }
        if !seen.insert(host) {
            faults.add(
                at,
                btn::CONTRADICTION,
                format!("host {host:?} is listed twice in role {:?}", role.key),
                "remove the duplicate",
            );
        }
    }
}

fn check_ready(root: &YamlNode, faults: &mut DiagnosticSink<'_>) {
    let Some(every) = root.get("ready").and_then(|ready| ready.get("every")) else { return };
    let span = every.text().and_then(|text| text.parse::<TimeSpan>().ok());
    if let Some(span) = span.filter(|span| !(READINESS_INTERVAL_MIN..=READINESS_INTERVAL_MAX).contains(span)) {
        let message = format!("readiness check interval {span} is out of range");
        faults.add(
            every.at,
            btn::WRONG_VALUE,
            message,
            format!("use {READINESS_INTERVAL_MIN} to {READINESS_INTERVAL_MAX}"),
        );
    }
}

fn check_objective(root: &YamlNode, faults: &mut DiagnosticSink<'_>) {
    let Some(served_by) = root.get("objective").and_then(|objective| objective.get("served_by")) else { return };
    let components = keys(root, "components");
    if let Some(name) = served_by.text().filter(|name| !components.contains(name)) {
        unknown_component(name, served_by.at, &components, faults);
    }
}

/// Checks the names in a section. `runbook_keys` has the keys that name runbooks, each with its default.
fn check_schedule(root: &YamlNode, section: &str, runbook_keys: &[(&str, &str)], faults: &mut DiagnosticSink<'_>) {
    let Some(schedule) = root.entry(section) else { return };
    let runbooks = keys(root, "runbooks");
    for &(key, default) in runbook_keys {
        let (name, at) = match schedule.node.get(key) {
            Some(node) => (node.text().unwrap_or_default(), node.at),
            None => (default, schedule.at),
        };
        if !runbooks.contains(&name) {
            let (message, fallback_remedy) =
                (format!("the group has no runbook {name:?}"), format!("add it under runbooks: {name}: PATH"));
            faults.unknown_name(at, message, name, runbooks.iter().copied(), &fallback_remedy);
        }
    }
    let windows = keys(root, "windows");
    let window = schedule.node.get("window").and_then(|node| Some((node.text()?, node.at)));
    if let Some((name, at)) = window.filter(|(name, _)| !windows.contains(name)) {
        let fallback_remedy =
            format!("define it: windows: {{ {name}: {{ from: \"22:00\", to: \"04:00\", time_zone: … }} }}");
        faults.unknown_name(at, format!("unknown window {name:?}"), name, windows.iter().copied(), &fallback_remedy);
    }
}

fn unknown_component(name: &str, at: SourcePosition, known: &[&str], faults: &mut DiagnosticSink<'_>) {
    let fallback_remedy =
        format!("define it: components: {{ {name}: {{ on: ROLE, probe: {{ service: {{ name: … }} }} }} }}");
    faults.unknown_name(at, format!("unknown component {name:?}"), name, known.iter().copied(), &fallback_remedy);
}

fn check_automatic(root: &YamlNode, faults: &mut DiagnosticSink<'_>) {
    let Some(automatic) = root.entry("automatic").filter(|entry| matches!(entry.node.content, YamlContent::Map(_)))
    else {
        return;
    };
    let node = &automatic.node;
    if node.entry("manual_only").is_some() {
        for other in node.entries().iter().filter(|entry| entry.key != "manual_only") {
            let message =
                format!("{:?} cannot be combined with manual_only, which disables automatic failover", other.key);
            faults.add(other.at, btn::CONTRADICTION, message, "remove one of them");
        }
        return;
    }
    let components = keys(root, "components");
    let mut counted = 0;
    for list in ["any", "all"] {
        for item in node.get(list).map_or(&[][..], YamlNode::items) {
            counted += 1;
            if let Some(name) = item.text().filter(|name| !components.contains(name)) {
                unknown_component(name, item.at, &components, faults);
            }
        }
    }
    if counted == 0 {
        let remedy = "add any: [COMPONENT] (a single failure is enough) or all: [COMPONENT, COMPONENT]";
        faults.add(
            automatic.at,
            btn::MISSING_KEY,
            "\"automatic\" does not specify which component failures trigger a failover",
            remedy,
        );
    }
    let runbooks = keys(root, "runbooks");
    match node.get("runbook") {
        None => {
            let remedy = format!("add runbook: one of {}", format_names(&runbooks));
            faults.add(automatic.at, btn::MISSING_KEY, "\"automatic\" does not specify which runbook to run", remedy);
        }
        Some(runbook) => {
            if let Some(name) = runbook.text().filter(|name| !runbooks.contains(name)) {
                let fallback_remedy = format!("add it under runbooks: {name}: PATH");
                faults.unknown_name(
                    runbook.at,
                    format!("the group has no runbook {name:?}"),
                    name,
                    runbooks.iter().copied(),
                    &fallback_remedy,
                );
            }
        }
    }
    let members = keys(root, "members");
    check_automatic_spans(node, faults);
    let repairs = node.entries_under("repairs");
    for limit in repairs.iter().filter_map(|repair| repair.node.get("rate_limit")) {
        if let Some(Err(message)) = limit.text().map(str::parse::<crate::group::RepairRateLimit>) {
            faults.add(limit.at, btn::WRONG_VALUE, message, "");
        }
    }
    match node.get("to") {
        Some(to) => {
            for (name, at) in hosts_in(to).into_iter().filter(|(name, _)| !members.contains(name)) {
                faults.unknown_name(
                    at,
                    format!("{name:?} is not a member of the group"),
                    name,
                    members.iter().copied(),
                    "",
                );
            }
        }
        None if members.len() == 1 && root.entry("replication").is_none() => {
            let message = "\"automatic\" has no standby to fail over to";
            faults.add(automatic.at, btn::MISSING_KEY, message, "add a second member");
        }
        None => {}
    }
}

/// Checks that the delay before an automatic failover (`grace` plus `for`) is longer than the probe interval. A
/// component that a run has just started still counts as failed until its next probe. If the delay were shorter, that
/// outdated result would trigger a failover.
fn check_grace_covers_probe_interval(group: &Group, root: &YamlNode, faults: &mut DiagnosticSink<'_>) {
    let (Some(AutomaticFailoverSetting::Policy(policy)), Some(at)) = (&group.automatic, root.entry("automatic")) else {
        return;
    };
    let failover_delay = TimeSpan(policy.grace.0 + policy.holds_for.0);
    let watched = policy.condition.components().filter_map(|name| Some((name, group.components.get(name)?)));
    for (name, component) in watched {
        let probe_interval = component.max_probe_interval();
        if failover_delay <= probe_interval {
            let message = format!(
                "grace {} + for {} = {failover_delay}, but component {:?} is probed only every {} (up to {probe_interval} \
                 with jitter): a component that a run has just started would count as failed",
                policy.grace,
                policy.holds_for,
                name.as_str(),
                component.every,
            );
            let remedy = format!("increase \"grace\" until the sum exceeds {probe_interval}, or shorten \"every\"");
            faults.add(at.at, btn::CONTRADICTION, message, remedy);
        }
    }
}

/// Checks that the `for` and `grace` durations of `automatic` are in range.
fn check_automatic_spans(node: &YamlNode, faults: &mut DiagnosticSink<'_>) {
    for (key, min, max) in
        [("for", TimeSpan(0), TimeSpan::from_secs(3600)), ("grace", TimeSpan(0), TimeSpan::from_secs(3600))]
    {
        let Some((span, at)) = node.get(key).and_then(|node| Some((node.text()?.parse::<TimeSpan>().ok()?, node.at)))
        else {
            continue;
        };
        if !(min..=max).contains(&span) {
            faults.add(at, btn::WRONG_VALUE, format!("{key:?} is out of range: {span}"), format!("use {min} to {max}"));
        }
    }
}
