//! Parses the `samples` (periodic status queries) and `alike` (configuration comparisons between hosts) sections of a
//! group file. Each entry runs one read-only action on the hosts of one role.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::{
    DiagnosticSink, format_names,
    names::{CrossFileReferences, NamesInScope, YamlStringMode, report_syntax_error},
    schema_check::SchemaValidator,
};
use crate::{
    action::{ActionParams as _, ActionSpec, Capability, file::FileDigestParams, mssql::AgSampleParams},
    diagnostic::closest_name,
    expression::{Expression, StringTemplate},
    group::SAMPLED_HOSTS_MAX,
    ids::SampleName,
    schema,
    time::TimeSpan,
    yaml::{YamlContent, YamlEntry, YamlNode},
};

/// The parsing rules that differ between the `samples` and `alike` sections of a group file.
pub(super) struct PeriodicQuerySectionSyntax {
    /// The section's key in the group file.
    key: &'static str,
    /// The noun that error messages use for one entry of the section: "sample" or "comparison".
    noun: &'static str,
    types: fn() -> &'static Value,
    every_min: TimeSpan,
    every_max: TimeSpan,
    example: &'static str,
    permits: fn(&str) -> Result<(), (String, &'static str)>,
}

pub(super) const SAMPLES: PeriodicQuerySectionSyntax = PeriodicQuerySectionSyntax {
    key: "samples",
    noun: "sample",
    types: schema::sample_types,
    every_min: TimeSpan::from_secs(1),
    every_max: TimeSpan::from_secs(3600),
    example: AgSampleParams::SPEC.name,
    permits: |name| match ActionSpec::of(name).is_allowed_in_precheck() {
        true => Ok(()),
        false => Err((
            format!("{name} is not read-only and cannot be used in a sample"),
            "use a read-only action such as mssql.ag.sample or sql.query",
        )),
    },
};

pub(super) const COMPARISONS: PeriodicQuerySectionSyntax = PeriodicQuerySectionSyntax {
    key: "alike",
    noun: "comparison",
    types: schema::comparison_types,
    every_min: TimeSpan::from_secs(60),
    every_max: TimeSpan::from_secs(24 * 3600),
    example: FileDigestParams::SPEC.name,
    permits: |name| match ActionSpec::of(name).has(Capability::Comparable) {
        true => Ok(()),
        false => Err((
            format!("{name} cannot be used to compare hosts: it returns no named values"),
            "use sql.query or file.digest",
        )),
    },
};

/// Parses `section`, the node under the `samples` or `alike` key.
pub(super) fn read(
    kind: &PeriodicQuerySectionSyntax,
    section: &YamlNode,
    root: &YamlNode,
    uses: &mut CrossFileReferences,
    faults: &mut DiagnosticSink<'_>,
) -> Value {
    let mut read = Map::new();
    if !matches!(section.content, YamlContent::Map(_)) && !section.is_null() {
        let remedy = format!("add NAME: {{ on: ROLE, action: {{ {}: {{ … }} }} }} below it", kind.example);
        let message = format!("{:?} must be a mapping (key: value)", kind.key);
        faults.add(section.at, btn::WRONG_VALUE, message, remedy);
    }
    let mut host_count = 0;
    for entry in section.entries() {
        if SampleName::new(entry.key.as_str()).is_err() {
            let remedy = "use 1 to 63 letters, digits, '-', '_' or '.', starting with a letter or digit";
            let message = format!("{:?} is not a valid {} name", entry.key, kind.noun);
            faults.add(entry.at, btn::WRONG_VALUE, message, remedy);
        }
        host_count += count_hosts(kind, entry, root, faults);
        read.insert(entry.key.clone(), read_entry(kind, entry, root, uses, faults));
    }
    if host_count > SAMPLED_HOSTS_MAX {
        let message = format!("the {}s cover {host_count} hosts, but the limit is {SAMPLED_HOSTS_MAX}", kind.noun);
        faults.add(section.at, btn::WRONG_VALUE, message, "use fewer host roles, or split the group");
    }
    Value::Object(read)
}

fn read_entry(
    kind: &PeriodicQuerySectionSyntax,
    entry: &YamlEntry,
    root: &YamlNode,
    uses: &mut CrossFileReferences,
    faults: &mut DiagnosticSink<'_>,
) -> Value {
    let schema = (kind.types)();
    let label = format!("{} {:?}", kind.noun, entry.key);
    let head: Vec<YamlEntry> = entry.node.entries().iter().filter(|inner| inner.key != "action").cloned().collect();
    // Remove the `action` key before validating the entry against the schema, because the action is parsed separately.
    // A missing `action` is still reported.
    let mut plain = YamlNode { at: entry.node.at, content: YamlContent::Map(head) };
    if !matches!(entry.node.content, YamlContent::Map(_)) {
        plain = entry.node.clone();
    }
    let action = entry.node.entry("action");
    let mut shape = schema.clone();
    if let (Some(_), Some(Value::Array(required))) = (action, shape.get_mut("required")) {
        required.retain(|key| key != "action");
    }
    let mut decoded = SchemaValidator { root: schema, strings: YamlStringMode::Literal, faults }
        .read(&plain, &shape, &label, entry.at);
    if let Some(every) = entry.node.get("every")
        && let Some(span) = every.text().and_then(|text| text.parse::<TimeSpan>().ok())
        && !(kind.every_min..=kind.every_max).contains(&span)
    {
        let message = format!("{} interval {span} is out of range", kind.noun);
        faults.add(every.at, btn::WRONG_VALUE, message, format!("use {} to {}", kind.every_min, kind.every_max));
    }
    for key in ["primary"].iter().chain(&STATUS_KEYS) {
        if let Some(expression) = entry.node.get(key) {
            check_expression(key, expression, action, faults);
        }
    }
    if kind.key == SAMPLES.key {
        check_replication_keys(&entry.node, action, faults);
    }
    if let (Some(action), Value::Object(fields)) = (action, &mut decoded) {
        fields.insert("action".to_owned(), read_single_action(action, &label, &kind.permits, root, uses, faults));
    }
    decoded
}

/// The keys of a user-defined `samples` entry that compute replication status. Each holds an expression over the result
/// of the entry's action.
const STATUS_KEYS: [&str; 6] = ["healthy", "connected", "reason", "lag", "position", "objects"];

/// Rejects a key of a `samples` entry if a key that it depends on is missing. For example, `lag` requires `healthy`,
/// and `healthy` requires `primary`.
fn check_replication_keys(sample: &YamlNode, action: Option<&YamlEntry>, faults: &mut DiagnosticSink<'_>) {
    let name = action.and_then(|action| action.node.entries().first()).map_or("", |action| action.key.as_str());
    let is_built_in = ActionSpec::of(name).database.is_some();
    let requirements = STATUS_KEYS[1..].iter().chain((!is_built_in).then_some(&"max_lag")).map(|key| (*key, "healthy"));
    let is_never_primary =
        sample.get("primary").and_then(YamlNode::text).is_some_and(|primary| primary.trim() == "false");
    if let Some(entry) = sample.entry("healthy").filter(|_| is_never_primary) {
        let remedy = "write an expression that is true on the primary, or remove healthy";
        faults.add(entry.at, btn::WRONG_VALUE, "\"healthy\" has no effect while \"primary\" is false", remedy);
    }
    for (key, required) in requirements.chain([("healthy", "primary")]) {
        if let Some(entry) = sample.entry(key).filter(|_| sample.get(required).is_none_or(YamlNode::is_null)) {
            let remedy = format!("add {required}: EXPRESSION to the sample, or remove {key}");
            faults.add(entry.at, btn::MISSING_KEY, format!("{key:?} has no effect without {required:?}"), remedy);
        }
    }
}

/// Validates one expression of a `samples` entry, such as `healthy` or `lag`. The expression may refer only to the
/// result of the entry's action, because coordinators provide no other variables.
fn check_expression(key: &str, node: &YamlNode, action: Option<&YamlEntry>, faults: &mut DiagnosticSink<'_>) {
    // Skip text that contains a `${…}` template, which has already been reported as an error.
    let Some(text) = node.text().filter(|text| !text.contains("${")) else { return };
    let expression = match Expression::parse(text) {
        Ok(expression) => expression,
        Err(error) => return report_syntax_error(&error, node.at, faults),
    };
    let action_name =
        action.and_then(|action| action.node.entries().first()).map_or("", |action_name| action_name.key.as_str());
    let known = ActionSpec::of(action_name).result_fields;
    let roots = expression.references().into_iter().filter(|root| !known.contains(&root.as_str()));
    for root in roots.filter(|_| !known.is_empty()) {
        let message = format!("{text:?} refers to {root}, but {key} can use only the action's result");
        faults.add(node.at, btn::UNKNOWN_NAME, message, format!("{action_name} returns {}", format_names(known)));
    }
}

/// A callback that checks whether an action name is allowed in the section being parsed. On rejection it returns an
/// error message and a suggested fix.
type AllowedActionCheck<'a> = &'a dyn Fn(&str) -> Result<(), (String, &'static str)>;

/// Parses a YAML mapping that must contain exactly one action, which `permitted` must accept. The action's parameters
/// must not refer to the `old` or `new` primary.
pub(super) fn read_single_action(
    entry: &YamlEntry,
    label: &str,
    permitted: AllowedActionCheck<'_>,
    root: &YamlNode,
    uses: &mut CrossFileReferences,
    faults: &mut DiagnosticSink<'_>,
) -> Value {
    let catalogue = schema::actions();
    let [only] = entry.node.entries() else {
        let remedy = match entry.key.as_str() {
            "action" => "use action: { mssql.ag.sample: { … } }".to_owned(),
            key => format!("use {key}: {{ service.stop: {{ name: … }} }}"),
        };
        faults.add(entry.at, btn::WRONG_VALUE, format!("{label} must have exactly one action"), remedy);
        return json!({});
    };
    let Some(action) = catalogue.iter().find(|action| action.spec.name == only.key) else {
        let known = catalogue.iter().map(|action| action.spec.name);
        let remedy = closest_name(&only.key, known).map_or(String::new(), |name| format!("did you mean {name:?}?"));
        faults.add(only.at, btn::UNKNOWN_KEY, format!("unknown action {:?}", only.key), remedy);
        return json!({});
    };
    if let Err((message, remedy)) = permitted(&only.key) {
        faults.add(only.at, btn::CONTRADICTION, message, remedy);
    }
    let names = NamesInScope { known: BTreeSet::from(["host".to_owned()]), ..NamesInScope::default() };
    let mut own = CrossFileReferences::default();
    let strings = YamlStringMode::Templates { names: &names, uses: &mut own };
    let schema = action.schema.as_value();
    let params = SchemaValidator { root: schema, strings, faults }.read(&only.node, schema, &only.key, only.at);
    reject_old_and_new(&only.node, faults);
    check_connections(&own, root, faults);
    uses.vars.append(&mut own.vars);
    json!({ only.key.clone(): params })
}

/// Checks that the group defines every referenced connection.
pub(super) fn check_connections(uses: &CrossFileReferences, root: &YamlNode, faults: &mut DiagnosticSink<'_>) {
    let connections: Vec<&str> = root.entries_under("connections").iter().map(|one| one.key.as_str()).collect();
    for (name, at) in uses.connections.iter().filter(|(name, _)| !name.contains("${")) {
        if !connections.contains(&name.as_str()) {
            let message = format!("the group has no connection {name:?}");
            let fallback_remedy = format!("add under connections: {name}: {{ host: …, database: …, user: … }}");
            faults.unknown_name(*at, message, name, connections.iter().copied(), &fallback_remedy);
        }
    }
}

/// Rejects references to the `old` and `new` primary in templates, because probes and samples run regardless of which
/// member is primary.
pub(super) fn reject_old_and_new(node: &YamlNode, faults: &mut DiagnosticSink<'_>) {
    node.items().iter().for_each(|item| reject_old_and_new(item, faults));
    node.entries().iter().for_each(|entry| reject_old_and_new(&entry.node, faults));
    let Some(template) = node.text().and_then(|text| StringTemplate::parse(text).ok()) else { return };
    for expression in template.expressions() {
        for root in expression.references().into_iter().filter(|root| root == "old" || root == "new") {
            let message = format!("{:?} refers to {root}, which exists only during a run", expression.source());
            faults.add(node.at, btn::UNKNOWN_NAME, message, "use group, host or vars");
        }
    }
}

/// Counts the hosts on which a `samples` or `alike` entry runs. Reports an error if the entry names an undefined host
/// role.
fn count_hosts(
    kind: &PeriodicQuerySectionSyntax,
    entry: &YamlEntry,
    root: &YamlNode,
    faults: &mut DiagnosticSink<'_>,
) -> usize {
    let members = root.entries_under("members");
    let of_members = members.iter().filter_map(|member| member.node.get("hosts")).flat_map(YamlNode::entries);
    let roles: Vec<&YamlEntry> = root.entries_under("roles").iter().chain(of_members).collect();
    let Some((on, at)) = entry.node.get("on").and_then(|node| Some((node.text()?, node.at))) else { return 0 };
    let named: Vec<&&YamlEntry> = roles.iter().filter(|role| role.key == on).collect();
    if named.is_empty() {
        let (noun, name) = (kind.noun, &entry.key);
        let message =
            format!("{noun} {name:?} uses host role {on:?}, which is not defined in any member or shared role");
        let known: BTreeSet<&str> = roles.iter().map(|role| role.key.as_str()).collect();
        faults.unknown_name(at, message, on, known, "");
    }
    let of = |node: &YamlNode| usize::from(node.text().is_some()).max(node.items().len());
    named.iter().map(|role| of(&role.node)).sum()
}
