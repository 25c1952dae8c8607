//! Parses an access file and checks the naming rules that its schema cannot express.

use super::{DiagnosticSink, names::YamlStringMode, schema_check::SchemaValidator};
use crate::{
    access::{AccessRules, WildcardNamePattern},
    ids::{GroupName, OperatorName},
    schema,
    yaml::{YamlEntry, YamlNode},
};

/// The keys of the access file that restrict access. Each is paired with the advice shown when its value is empty.
const RESTRICTION_KEYS: [(&str, &str); 6] = [
    ("access", "use access: {} to remove all restrictions"),
    ("others", "use viewer, operator, approver or admin, or remove the line"),
    ("groups", "list groups, or remove the line to allow all groups"),
    ("hosts", "list hosts, or remove the line to allow any host that no other group uses"),
    ("runbooks", "list runbooks, or remove the line to allow all runbooks"),
    ("same_as", "name another certificate, or remove the line"),
];

pub(super) fn read(root: &YamlNode, faults: &mut DiagnosticSink<'_>) -> Option<AccessRules> {
    let schema = schema::access_types();
    let decoded = SchemaValidator { root: schema, strings: YamlStringMode::Literal, faults }.read(
        root,
        schema,
        "the access file",
        root.at,
    );
    check_limits(root, faults);
    let operators = root.entries_under("access");
    for operator in operators {
        check_limits(&operator.node, faults);
        check_name(operator, faults);
        check_patterns(operator, faults);
        check_hosts(operator, faults);
        check_same_as(operator, operators, faults);
    }
    match serde_json::from_value(decoded) {
        Ok(access) => Some(access),
        Err(error) => {
            // Report the decoding error only if the earlier checks found nothing, because their messages are better.
            if faults.list.is_empty() {
                faults.add(root.at, btn::WRONG_VALUE, format!("cannot parse the access file: {error}"), "");
            }
            None
        }
    }
}

/// Rejects a key such as `groups:` that is present but has no value. Such a key looks like a restriction, but would
/// allow everything.
fn check_limits(node: &YamlNode, faults: &mut DiagnosticSink<'_>) {
    for entry in node.entries().iter().filter(|entry| entry.node.is_null()) {
        if let Some((key, remedy)) = RESTRICTION_KEYS.into_iter().find(|(key, _)| *key == entry.key) {
            faults.add(entry.at, btn::WRONG_VALUE, format!("{key:?} is empty and would not restrict anything"), remedy);
        }
    }
}

fn check_name(operator: &YamlEntry, faults: &mut DiagnosticSink<'_>) {
    let name = &operator.key;
    // Report only operator names that contain upper-case letters. Schema validation has already rejected all other
    // invalid names.
    if OperatorName::new(name.as_str()).is_err() && GroupName::new(name.as_str()).is_ok() {
        let message = format!("{name:?} cannot match any certificate: certificate names are lower case");
        faults.add(operator.at, btn::WRONG_VALUE, message, format!("use {}", name.to_lowercase()));
    }
}

fn check_patterns(operator: &YamlEntry, faults: &mut DiagnosticSink<'_>) {
    let lists = ["groups", "hosts", "runbooks"].into_iter().filter_map(|key| operator.node.get(key));
    for pattern in lists.flat_map(YamlNode::items) {
        if let Some(Err(error)) = pattern.text().map(|text| WildcardNamePattern::try_from(text.to_owned())) {
            faults.add(pattern.at, btn::WRONG_VALUE, error.to_string(), "");
        }
    }
}

/// Rejects an operator entry that has `hosts` but no `groups`. Without `groups`, the entry covers all groups. An admin
/// with such an entry could edit the access file and remove the `hosts` restriction.
fn check_hosts(operator: &YamlEntry, faults: &mut DiagnosticSink<'_>) {
    if let Some(hosts) = operator.node.get("hosts").filter(|_| operator.node.get("groups").is_none()) {
        let message = format!("{} has \"hosts\" but no \"groups\"", operator.key);
        faults.add(hosts.at, btn::CONTRADICTION, message, "add the groups that may use these hosts");
    }
}

/// Validates `same_as`, which declares that two certificates belong to the same person. A typo in it would let an
/// operator approve their own runs.
fn check_same_as(operator: &YamlEntry, operators: &[YamlEntry], faults: &mut DiagnosticSink<'_>) {
    let Some((node, same)) = operator.node.get("same_as").and_then(|node| Some((node, node.text()?))) else { return };
    let name = &operator.key;
    match operators.iter().find(|other| other.key == same) {
        None => {
            let message = format!("same_as of {name} refers to {same}, which is not in this file");
            faults.unknown_name(node.at, message, same, operators.iter().map(|operator| operator.key.as_str()), "");
        }
        Some(other) if other.node.get("same_as").is_some() => {
            let message = format!("same_as of {name} refers to {same}, which also has same_as");
            faults.add(node.at, btn::CONTRADICTION, message, "point all of a person's other names to one main name");
        }
        Some(_) => {}
    }
}
