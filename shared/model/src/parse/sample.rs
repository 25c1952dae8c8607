//! Reads a group's samples, and what its hosts are compared by. Each is one action that changes nothing, for the hosts of one role.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::{
    Faults, listed,
    names::{Names, Strings, Uses, unreadable},
    shape::Shape,
    step::changes_nothing,
};
use crate::{
    diagnostic::{code, nearest},
    expression::{Expression, Template},
    group::SAMPLED_MAX,
    ids::SampleName,
    replication::ReplicationSource,
    schema,
    time::Span,
    yaml::{Content, Entry, Node},
};

/// What differs between samples and comparisons.
pub(super) struct Kind {
    /// The group's key.
    key: &'static str,
    /// The word for one of them.
    word: &'static str,
    types: fn() -> &'static Value,
    every_min: Span,
    every_max: Span,
    example: &'static str,
    permits: fn(&str) -> Result<(), (String, &'static str)>,
}

pub(super) const SAMPLES: Kind = Kind {
    key: "samples",
    word: "sample",
    types: schema::sample_types,
    every_min: Span::from_secs(1),
    every_max: Span::from_secs(3600),
    example: "mssql.ag.sample",
    permits: |name| match changes_nothing(name) {
        true => Ok(()),
        false => Err((
            format!("{name} changes something, and a sample must not"),
            "ask with mssql.ag.sample, sql.query or the like",
        )),
    },
};

pub(super) const ALIKE: Kind = Kind {
    key: "alike",
    word: "comparison",
    types: schema::likeness_types,
    every_min: Span::from_secs(60),
    every_max: Span::from_secs(24 * 3600),
    example: "file.digest",
    permits: |name| match schema::COMPARED.contains(&name) {
        true => Ok(()),
        false => Err((format!("{name} finds no names that could be compared"), "ask with sql.query or file.digest")),
    },
};

/// `questions` stands below the kind's key.
pub(super) fn read(kind: &Kind, questions: &Node, root: &Node, uses: &mut Uses, faults: &mut Faults<'_>) -> Value {
    let mut read = Map::new();
    if !matches!(questions.content, Content::Map(_)) && !questions.is_null() {
        let remedy = format!("write NAME: {{ on: ROLE, action: {{ {}: {{ … }} }} }} below it", kind.example);
        let message = format!("{:?} must be a mapping (key: value)", kind.key);
        faults.add(questions.at, code::WRONG_VALUE, message, remedy);
    }
    let mut asked = 0;
    for entry in questions.entries() {
        if SampleName::new(entry.key.as_str()).is_err() {
            let remedy = "1 to 63 letters, digits, '-', '_' or '.', beginning with a letter or digit";
            let message = format!("{:?} cannot be the name of a {}", entry.key, kind.word);
            faults.add(entry.at, code::WRONG_VALUE, message, remedy);
        }
        asked += hosts(kind, entry, root, faults);
        read.insert(entry.key.clone(), one(kind, entry, root, uses, faults));
    }
    if asked > SAMPLED_MAX {
        let message = format!("the {}s ask {asked} hosts; at most {SAMPLED_MAX} are kept", kind.word);
        faults.add(questions.at, code::WRONG_VALUE, message, "ask fewer roles, or make two groups of it");
    }
    Value::Object(read)
}

fn one(kind: &Kind, entry: &Entry, root: &Node, uses: &mut Uses, faults: &mut Faults<'_>) -> Value {
    let schema = (kind.types)();
    let label = format!("{} {:?}", kind.word, entry.key);
    let head: Vec<Entry> = entry.node.entries().iter().filter(|inner| inner.key != "action").cloned().collect();
    // The action is read by its own rules. If it is missing, that is reported with the rest.
    let mut plain = Node { at: entry.node.at, content: Content::Map(head) };
    if !matches!(entry.node.content, Content::Map(_)) {
        plain = entry.node.clone();
    }
    let before = faults.list.len();
    let mut decoded = Shape { root: schema, strings: Strings::Literal, faults }.read(&plain, schema, &label, entry.at);
    let action = entry.node.entry("action");
    if action.is_some() {
        let own = faults.list.split_off(before);
        faults.list.extend(
            own.into_iter()
                .filter(|fault| !(fault.code == code::MISSING_KEY && fault.message.ends_with("lacks \"action\""))),
        );
    }
    if let Some(every) = entry.node.get("every")
        && let Some(span) = every.text().and_then(|text| text.parse::<Span>().ok())
        && !(kind.every_min..=kind.every_max).contains(&span)
    {
        let message = format!("a {} every {span} is not possible", kind.word);
        faults.add(every.at, code::WRONG_VALUE, message, format!("write {} to {}", kind.every_min, kind.every_max));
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
        fields.insert("action".to_owned(), one_action(action, &label, &kind.permits, root, uses, faults));
    }
    decoded
}

/// The expressions that describe the replication status of a user-defined sample.
const STATUS_KEYS: [&str; 6] = ["healthy", "connected", "reason", "lag", "position", "objects"];

/// Refuses replication keys that would have no effect.
fn check_replication_keys(sample: &Node, action: Option<&Entry>, faults: &mut Faults<'_>) {
    let name = action.and_then(|action| action.node.entries().first()).map_or("", |action| action.key.as_str());
    let is_built_in = ReplicationSource::of_action(name).is_some();
    let requirements = STATUS_KEYS[1..].iter().chain((!is_built_in).then_some(&"max_lag")).map(|key| (*key, "healthy"));
    let is_never_primary = sample.get("primary").and_then(Node::text).is_some_and(|primary| primary.trim() == "false");
    if let Some(entry) = sample.entry("healthy").filter(|_| is_never_primary) {
        let remedy = "write an expression that is true on the primary, or remove healthy";
        faults.add(entry.at, code::WRONG_VALUE, "\"healthy\" has no effect while \"primary\" is false", remedy);
    }
    for (key, required) in requirements.chain([("healthy", "primary")]) {
        if let Some(entry) = sample.entry(key).filter(|_| sample.get(required).is_none_or(Node::is_null)) {
            let remedy = format!("add {required}: EXPRESSION to the sample, or remove {key}");
            faults.add(entry.at, code::MISSING_KEY, format!("{key:?} has no effect without {required:?}"), remedy);
        }
    }
}

/// The fields of an action's answer, if they are always the same.
fn answered(action: &str) -> &'static [&'static str] {
    match action {
        "sql.query" => &["rows"],
        "exec.check" | "wait.until" => &["output", "exit_code", "lines", "fields"],
        "pg.state" => &crate::action::pg::REGISTERED,
        _ => &[],
    }
}

/// Checks the expression under `key`, which coordinators evaluate over the answer and nothing else.
fn check_expression(key: &str, node: &Node, action: Option<&Entry>, faults: &mut Faults<'_>) {
    // A template was reported already.
    let Some(text) = node.text().filter(|text| !text.contains("${")) else { return };
    let expression = match Expression::parse(text) {
        Ok(expression) => expression,
        Err(error) => return unreadable(&error, node.at, faults),
    };
    let asked = action.and_then(|action| action.node.entries().first()).map_or("", |asked| asked.key.as_str());
    let known = answered(asked);
    let roots = expression.references().into_iter().filter(|root| !known.contains(&root.as_str()));
    for root in roots.filter(|_| !known.is_empty()) {
        let message = format!("{text:?} reads {root}, and {key} is evaluated over the answer alone");
        faults.add(node.at, code::UNKNOWN_NAME, message, format!("{asked} answers with {}", listed(known)));
    }
}

/// Whether an action may stand there; else why not, and what instead.
type Permitted<'a> = &'a dyn Fn(&str) -> Result<(), (String, &'static str)>;

/// Reads exactly one permitted action. It must be the same whoever is primary.
pub(super) fn one_action(
    entry: &Entry,
    label: &str,
    permitted: Permitted<'_>,
    root: &Node,
    uses: &mut Uses,
    faults: &mut Faults<'_>,
) -> Value {
    let catalogue = schema::actions();
    let [only] = entry.node.entries() else {
        let remedy = match entry.key.as_str() {
            "action" => "write it as action: { mssql.ag.sample: { … } }".to_owned(),
            key => format!("write it as {key}: {{ service.stop: {{ name: … }} }}"),
        };
        faults.add(entry.at, code::WRONG_VALUE, format!("{label} must have one action"), remedy);
        return json!({});
    };
    let Some(action) = catalogue.iter().find(|action| action.name == only.key) else {
        let known = catalogue.iter().map(|action| action.name);
        let remedy = nearest(&only.key, known).map_or(String::new(), |name| format!("did you mean {name:?}?"));
        faults.add(only.at, code::UNKNOWN_KEY, format!("there is no action {:?}", only.key), remedy);
        return json!({});
    };
    if let Err((message, remedy)) = permitted(&only.key) {
        faults.add(only.at, code::CONTRADICTION, message, remedy);
    }
    let names = Names { known: BTreeSet::from(["host".to_owned()]), ..Names::default() };
    let mut own = Uses::default();
    let strings = Strings::Templates { names: &names, uses: &mut own };
    let schema = action.schema.as_value();
    let params = Shape { root: schema, strings, faults }.read(&only.node, schema, &only.key, only.at);
    refuse_members(&only.node, faults);
    check_connections(&own, root, faults);
    uses.vars.append(&mut own.vars);
    json!({ only.key.clone(): params })
}

/// Checks that the group defines each connection that is named.
pub(super) fn check_connections(uses: &Uses, root: &Node, faults: &mut Faults<'_>) {
    let connections: Vec<&str> =
        root.get("connections").map_or(&[][..], Node::entries).iter().map(|one| one.key.as_str()).collect();
    for (name, at) in uses.connections.iter().filter(|(name, _)| !name.contains("${")) {
        if !connections.contains(&name.as_str()) {
            let message = format!("the group has no connection {name:?}");
            let nothing = format!("add under connections: {name}: {{ host: …, database: …, user: … }}");
            faults.unknown_name(*at, message, name, connections.iter().copied(), &nothing);
        }
    }
}

/// Refuses `old` and `new`: hosts are asked whoever is primary.
pub(super) fn refuse_members(node: &Node, faults: &mut Faults<'_>) {
    node.items().iter().for_each(|item| refuse_members(item, faults));
    node.entries().iter().for_each(|entry| refuse_members(&entry.node, faults));
    let Some(template) = node.text().and_then(|text| Template::parse(text).ok()) else { return };
    for expression in template.expressions() {
        for root in expression.references().into_iter().filter(|root| root == "old" || root == "new") {
            let message = format!("{:?} reads {root}, and hosts are asked whoever is primary", expression.source());
            faults.add(node.at, code::UNKNOWN_NAME, message, "use group, host or vars");
        }
    }
}

/// How many hosts are asked. Reports a role that no host has.
fn hosts(kind: &Kind, entry: &Entry, root: &Node, faults: &mut Faults<'_>) -> usize {
    let members = root.get("members").map_or(&[][..], Node::entries);
    let of_members = members.iter().filter_map(|member| member.node.get("hosts")).flat_map(Node::entries);
    let roles: Vec<&Entry> = root.get("roles").map_or(&[][..], Node::entries).iter().chain(of_members).collect();
    let Some((on, at)) = entry.node.get("on").and_then(|node| Some((node.text()?, node.at))) else { return 0 };
    let named: Vec<&&Entry> = roles.iter().filter(|role| role.key == on).collect();
    if named.is_empty() {
        let (word, name) = (kind.word, &entry.key);
        let message = format!("{word} {name:?} asks role {on:?}, which no member and no shared role has");
        let known: BTreeSet<&str> = roles.iter().map(|role| role.key.as_str()).collect();
        faults.unknown_name(at, message, on, known, "");
    }
    let of = |node: &Node| usize::from(node.text().is_some()).max(node.items().len());
    named.iter().map(|role| of(&role.node)).sum()
}
