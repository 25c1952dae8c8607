//! Parses a group's components: their probes, host roles and stop actions.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::{
    DiagnosticSink,
    names::{CrossFileReferences, NamesInScope, YamlStringMode, report_syntax_error},
    sample::{check_connections, read_single_action, reject_old_and_new},
    schema_check::SchemaValidator,
};
use crate::{
    action::{ActionSpec, Capability, exec::COMMAND_VARIABLES},
    expression::Expression,
    group::{COMPONENTS_MAX, LASTS_MAX, LASTS_MIN},
    ids::ComponentName,
    schema,
    time::TimeSpan,
    yaml::{YamlContent, YamlEntry, YamlNode},
};

const EVERY_MIN: TimeSpan = TimeSpan(100);
const EVERY_MAX: TimeSpan = TimeSpan::from_secs(3600);
/// The probe kinds that name a service, process or address, so that Baton can stop the component without an explicit
/// `stop` action.
const STOPPABLE_PROBE_KINDS: [&str; 3] = ["service", "process", "virtual_ip"];

pub(super) fn read(
    components: &YamlNode,
    root: &YamlNode,
    uses: &mut CrossFileReferences,
    faults: &mut DiagnosticSink<'_>,
) -> Value {
    let mut read = Map::new();
    if !matches!(components.content, YamlContent::Map(_)) && !components.is_null() {
        let remedy = "add NAME: { on: ROLE, probe: { service: { name: … } } } below it";
        faults.add(components.at, btn::WRONG_VALUE, "\"components\" must be a mapping (key: value)", remedy);
    }
    if components.entries().len() > COMPONENTS_MAX {
        let message =
            format!("the group has {} components, but the limit is {COMPONENTS_MAX}", components.entries().len());
        faults.add(components.at, btn::WRONG_VALUE, message, "split it into two groups");
    }
    for entry in components.entries() {
        if ComponentName::new(entry.key.as_str()).is_err() {
            let remedy = "use 1 to 63 letters, digits, '-', '_' or '.', starting with a letter or digit";
            let message = format!("{:?} is not a valid component name", entry.key);
            faults.add(entry.at, btn::WRONG_VALUE, message, remedy);
        }
        read.insert(entry.key.clone(), read_component(entry, root, uses, faults));
    }
    Value::Object(read)
}

fn read_component(
    entry: &YamlEntry,
    root: &YamlNode,
    uses: &mut CrossFileReferences,
    faults: &mut DiagnosticSink<'_>,
) -> Value {
    let schema = schema::component_types();
    let label = format!("component {:?}", entry.key);
    // Exclude the `stop` key from schema validation. Its value is an action, which is parsed separately below.
    let plain = match &entry.node.content {
        YamlContent::Map(entries) => {
            let rest = entries.iter().filter(|inner| inner.key != "stop").cloned().collect();
            YamlNode { at: entry.node.at, content: YamlContent::Map(rest) }
        }
        _ => entry.node.clone(),
    };
    let names = NamesInScope { known: BTreeSet::from(["host".to_owned()]), ..NamesInScope::default() };
    let mut own = CrossFileReferences::default();
    let strings = YamlStringMode::Templates { names: &names, uses: &mut own };
    let mut decoded = SchemaValidator { root: schema, strings, faults }.read(&plain, schema, &label, entry.at);
    check_role(entry, root, faults);
    check_numbers(entry, faults);
    if let Some(probe) = entry.node.get("probe") {
        reject_old_and_new(probe, faults);
        if let Some(stopped) = probe.get("command").and_then(|command| command.get("stopped")) {
            COMMAND_VARIABLES.check(stopped, "stopped", faults);
        }
    }
    if let Some(condition) = entry.node.get("alert_when") {
        check_alert_condition(condition, &mut own, faults);
    }
    if is_exclusive(entry) && matches!(probe_kind(entry), Some("all" | "any")) {
        let message = format!("{label} is exclusive, but a list of probes cannot show that it has stopped");
        faults.add(entry.at, btn::CONTRADICTION, message, "define one component for each service");
    }
    if is_replaced_only(entry) && !is_exclusive(entry) {
        let message = format!("{label} has replaced_only, but agents stop only exclusive components");
        faults.add(entry.at, btn::CONTRADICTION, message, "add exclusive: true, or remove \"replaced_only\"");
    }
    check_connections(&own, root, faults);
    uses.vars.append(&mut own.vars);
    if let Some(stop) = entry.node.entry("stop") {
        let permitted = |name: &str| match ActionSpec::of(name).has(Capability::StopsComponent) {
            true => Ok(()),
            false => Err((
                format!("{name} cannot stop a component"),
                "use service.stop, process.stop, exec.run, pg.stop, mysql.stop or net.virtual_ip",
            )),
        };
        let action = read_single_action(stop, &format!("stop of {label}"), &permitted, root, uses, faults);
        for YamlEntry { key, node: params, .. } in stop.node.entries() {
            let spec = ActionSpec::of(key);
            if let Some((variables, expect)) = spec.expect.zip(params.get("expect")) {
                variables.check(expect, "expect", faults);
            }
            if spec.has(Capability::HoldsAddress) && params.get("absent").is_none_or(|absent| absent.to_json() != true)
            {
                let message = format!("the stop action of {label} would assign the virtual IP instead of removing it");
                faults.add(params.at, btn::CONTRADICTION, message, "add absent: true");
            }
        }
        if let Value::Object(fields) = &mut decoded {
            fields.insert("stop".to_owned(), action);
        }
    } else if is_exclusive(entry) && probe_kind(entry).is_some_and(|kind| !STOPPABLE_PROBE_KINDS.contains(&kind)) {
        let message = format!("{label} is exclusive but has no stop action");
        let remedy = "add stop: { service.stop: { name: … } }, or probe its service or process";
        faults.add(entry.at, btn::MISSING_KEY, message, remedy);
    }
    decoded
}

fn check_alert_condition(node: &YamlNode, uses: &mut CrossFileReferences, faults: &mut DiagnosticSink<'_>) {
    let Some(text) = node.text() else { return };
    let expression = match Expression::parse(text) {
        Ok(expression) => expression,
        Err(error) => return report_syntax_error(&error, node.at, faults),
    };
    match expression.references().into_iter().find(|root| root != "group" && root != "vars") {
        Some(root) => {
            let message = format!("{text:?} refers to {root}, but alert_when can use only group and vars");
            faults.add(
                node.at,
                btn::UNKNOWN_NAME,
                message,
                "use an expression such as alert_when: group.primary == vars.home",
            );
        }
        None => NamesInScope::default().check(&expression, node.at, uses, faults),
    }
}

fn is_exclusive(entry: &YamlEntry) -> bool {
    is_set(entry, "exclusive")
}

fn is_replaced_only(entry: &YamlEntry) -> bool {
    is_set(entry, "replaced_only")
}

fn is_set(entry: &YamlEntry, key: &str) -> bool {
    entry.node.get(key).and_then(YamlNode::scalar).is_some_and(|scalar| scalar.value == Value::Bool(true))
}

fn probe_kind(entry: &YamlEntry) -> Option<&str> {
    entry.node.get("probe")?.entries().first().map(|kind| kind.key.as_str())
}

fn check_role(entry: &YamlEntry, root: &YamlNode, faults: &mut DiagnosticSink<'_>) {
    let keys = |node: Option<&YamlNode>| -> Vec<String> {
        node.map_or(&[][..], YamlNode::entries).iter().map(|entry| entry.key.clone()).collect()
    };
    let mut roles: BTreeSet<String> = keys(root.get("roles")).into_iter().collect();
    let mut of_members = BTreeSet::new();
    for member in root.entries_under("members") {
        of_members.extend(keys(member.node.get("hosts")));
    }
    let Some((on, at)) = entry.node.get("on").and_then(|node| Some((node.text()?, node.at))) else { return };
    if is_exclusive(entry) && roles.contains(on) {
        let message = format!("component {:?} is exclusive, but role {on:?} is shared by all members", entry.key);
        faults.add(at, btn::CONTRADICTION, message, "remove \"exclusive\", or use a member's host role");
    }
    roles.append(&mut of_members);
    if !roles.contains(on) {
        let message = format!(
            "component {:?} uses host role {on:?}, which is not defined in any member or shared role",
            entry.key
        );
        faults.unknown_name(at, message, on, roles.iter().map(String::as_str), "");
    }
}

fn check_numbers(entry: &YamlEntry, faults: &mut DiagnosticSink<'_>) {
    for key in ["every", "timeout"] {
        let Some(node) = entry.node.get(key) else { continue };
        let Some(span) = node.text().and_then(|text| text.parse::<TimeSpan>().ok()).filter(|span| span.0 > 0) else {
            continue;
        };
        if !(EVERY_MIN..=EVERY_MAX).contains(&span) {
            let message = format!("{key:?} of component {:?} is out of range: {span}", entry.key);
            faults.add(node.at, btn::WRONG_VALUE, message, format!("use {EVERY_MIN} to {EVERY_MAX}"));
        }
    }
}

/// Checks that the lease duration is in range and that the group has an exclusive (primary-only) component to stop when
/// the lease expires.
pub(super) fn check_lease(root: &YamlNode, faults: &mut DiagnosticSink<'_>) {
    let Some(lease) = root.entry("lease") else { return };
    let components = root.entries_under("components");
    let exclusive = components.iter().any(|entry| is_exclusive(entry) && !is_replaced_only(entry));
    let node = lease.node.get("lasts").unwrap_or(&lease.node);
    let Some(span) = node.text().and_then(|text| text.parse::<TimeSpan>().ok()).filter(|span| span.0 > 0) else {
        return;
    };
    if !(LASTS_MIN..=LASTS_MAX).contains(&span) {
        let message = format!("lease duration {span} is out of range");
        faults.add(node.at, btn::WRONG_VALUE, message, format!("use {LASTS_MIN} to {LASTS_MAX}"));
    }
    if !exclusive {
        let remedy = "set exclusive: true on the components that must stop when the lease expires, or remove \"lease\"";
        faults.add(
            lease.at,
            btn::CONTRADICTION,
            "the group has a lease but no exclusive component for it to stop",
            remedy,
        );
    }
}
