//! Reads an access file: its shape, and what a schema cannot say about names.

use super::{Faults, names::Strings, shape::Shape};
use crate::{
    access::{Access, Pattern},
    diagnostic::code,
    ids::{GroupName, OperatorName},
    schema,
    yaml::{Entry, Node},
};

/// Keys that limit somebody, and what to write if one is empty.
const LIMITS: [(&str, &str); 6] = [
    ("access", "write access: {} if every limit is to go"),
    ("others", "write viewer, operator, approver or admin, or take the line out"),
    ("groups", "name some, or take the line out: then it is every group"),
    ("hosts", "name some, or take the line out: then it is every host that no other group uses"),
    ("runbooks", "name some, or take the line out: then it is every runbook"),
    ("same_as", "name another certificate, or take the line out"),
];

pub(super) fn read(root: &Node, faults: &mut Faults<'_>) -> Option<Access> {
    let schema = schema::access_types();
    let decoded =
        Shape { root: schema, strings: Strings::Literal, faults }.read(root, schema, "the access file", root.at);
    check_limits(root, faults);
    let rights = root.get("access").map_or(&[][..], Node::entries);
    for right in rights {
        check_limits(&right.node, faults);
        check_name(right, faults);
        check_patterns(right, faults);
        check_hosts(right, faults);
        check_same(right, rights, faults);
    }
    match serde_json::from_value(decoded) {
        Ok(access) => Some(access),
        Err(error) => {
            // The checks above have better messages.
            if faults.list.is_empty() {
                faults.add(root.at, code::WRONG_VALUE, format!("the access file cannot be read: {error}"), "");
            }
            None
        }
    }
}

/// Refuses a limit without a value. If somebody has removed its lines, the key still looks like a limit, and would be none.
fn check_limits(node: &Node, faults: &mut Faults<'_>) {
    for entry in node.entries().iter().filter(|entry| entry.node.is_null()) {
        if let Some((key, remedy)) = LIMITS.into_iter().find(|(key, _)| *key == entry.key) {
            faults.add(entry.at, code::WRONG_VALUE, format!("{key:?} is empty, and would limit nothing"), remedy);
        }
    }
}

fn check_name(right: &Entry, faults: &mut Faults<'_>) {
    let name = &right.key;
    // Text that can be no name at all was refused with the shape.
    if OperatorName::new(name.as_str()).is_err() && GroupName::new(name.as_str()).is_ok() {
        let message = format!("no certificate has the name {name:?}: they have lower-case letters");
        faults.add(right.at, code::WRONG_VALUE, message, format!("write {}", name.to_lowercase()));
    }
}

fn check_patterns(right: &Entry, faults: &mut Faults<'_>) {
    let lists = ["groups", "hosts", "runbooks"].into_iter().filter_map(|key| right.node.get(key));
    for pattern in lists.flat_map(Node::items) {
        if let Some(Err(wrong)) = pattern.text().map(|text| Pattern::try_from(text.to_owned())) {
            faults.add(pattern.at, code::WRONG_VALUE, wrong.to_string(), "");
        }
    }
}

/// An admin of all groups can change the access file, so `hosts` alone would not be a limit.
fn check_hosts(right: &Entry, faults: &mut Faults<'_>) {
    if let Some(hosts) = right.node.get("hosts").filter(|_| right.node.get("groups").is_none()) {
        let message = format!("{} has \"hosts\" but no \"groups\"", right.key);
        faults.add(hosts.at, code::CONTRADICTION, message, "add the groups that may use these hosts");
    }
}

/// A typing error there would let somebody approve what they have started themselves.
fn check_same(right: &Entry, rights: &[Entry], faults: &mut Faults<'_>) {
    let Some((node, same)) = right.node.get("same_as").and_then(|node| Some((node, node.text()?))) else { return };
    let name = &right.key;
    match rights.iter().find(|other| other.key == same) {
        None => {
            let message = format!("{name} is the same person as {same}, who is not in this file");
            faults.unknown_name(node.at, message, same, rights.iter().map(|right| right.key.as_str()), "");
        }
        Some(other) if other.node.get("same_as").is_some() => {
            let message = format!("{name} is the same person as {same}, and {same} has same_as, too");
            faults.add(node.at, code::CONTRADICTION, message, "let all other names of a person point to one of them");
        }
        Some(_) => {}
    }
}
