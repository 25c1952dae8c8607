//! Checks a group's `vars` against the settings that its products declare, and fills in their defaults.
//!
//! A variable is an error if no product declares it and no step reads it. It is probably a misspelled setting, which
//! could silently disable a check.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    expression::{ExpressionScope, escape},
    yaml::{SourcePosition, YamlContent, YamlEntry, YamlNode},
};
use serde_json::{Value, json};

use super::{
    product::LoadedProduct,
    source::{ExpandResult, ExpansionError, error, unknown_name},
    substitute::evaluate,
    tree,
    variables::ReferencedVariables,
};

const DECLARATION_KEYS: [&str; 10] =
    ["type", "required", "default", "choices", "description", "fields", "map_of", "since", "on", "unique"];
const TYPES: [&str; 7] = ["string", "integer", "boolean", "list", "choice", "any", UPSTREAM];
/// The type of a host's setting that is empty or names another host with the same role, without forming a cycle.
pub const UPSTREAM: &str = "upstream";
/// A setting declared with `on: members` is set separately for each member. Any other value of `on` names a host role.
pub const ON_MEMBERS: &str = "members";
/// In the list of a product's settings, this stands for each key of a `map_of` setting.
pub const ANY_KEY: &str = "NAME";

/// Returns the group file with defaults filled into the `vars` of the group, its members and its hosts. `reads` lists
/// the variables that the user's own steps read. No product needs to declare those.
pub fn resolve(group: &YamlNode, products: &[LoadedProduct], reads: &ReferencedVariables) -> ExpandResult<YamlNode> {
    let declared = collect_declarations(products)?;
    let roles = hosts_by_role(group);
    let name_of = |key: &str| group.get(key).map_or(Value::Null, YamlNode::to_json);
    let scope = ExpressionScope::from([
        ("group".to_owned(), json!({ "name": name_of("group"), "primary": name_of("primary") })),
        ("roles".to_owned(), json!(roles)),
        ("depends_on".to_owned(), Some(name_of("depends_on")).filter(Value::is_array).unwrap_or(json!([]))),
        ("vars".to_owned(), json!({})),
    ]);
    let mut resolver = SettingResolver { scope, errors: Vec::new() };
    let select = |wanted: &dyn Fn(Option<&str>) -> bool| -> Vec<&YamlEntry> {
        declared.iter().copied().filter(|setting| wanted(setting.node.get("on").and_then(YamlNode::text))).collect()
    };
    let mut resolved =
        resolver.resolve_owner(group, &select(&|on| on.is_none()), "vars", &|name| reads.of_group(name))?;
    for section in ["members", "hosts"] {
        let Some(owners) = group.get(section) else { continue };
        let owners = tree::map_values(owners, |owner| {
            let has_role = |role: &str| roles.get(role).is_some_and(|hosts| hosts.contains(&owner.key));
            let settings = select(&|on| match section {
                "members" => on == Some(ON_MEMBERS),
                _ => on.is_some_and(has_role),
            });
            let address = owner.node.get("address").map_or(Value::Null, YamlNode::to_json);
            resolver.scope.insert("host".to_owned(), json!({ "name": owner.key, "address": address }));
            let path = format!("{section}.{}.vars", owner.key);
            // A host's setting is known even while the host lacks the role, as in a draft with empty roles.
            let missing_role = |name: &str| {
                let is_misplaced = section == "hosts"
                    && !reads.of_host_or_member(name)
                    && settings.iter().all(|setting| setting.key != name);
                let named = declared.iter().filter(|setting| is_misplaced && setting.key == name);
                named.filter_map(|setting| setting.node.get("on")?.text()).find(|on| *on != ON_MEMBERS)
            };
            for entry in owner.node.entries_under("vars") {
                let Some(role) = missing_role(&entry.key) else { continue };
                let message = format!("the setting {path}.{} is only for hosts with the role {role}", entry.key);
                let remedy =
                    format!("give {} that role under \"members\" or \"roles\", or remove the setting", owner.key);
                resolver.errors.extend(error(entry.at, btn::UNKNOWN_KEY, message, remedy));
            }
            let is_known = |name: &str| reads.of_host_or_member(name) || missing_role(name).is_some();
            resolver.resolve_owner(&owner.node, &settings, &path, &is_known)
        })?;
        tree::set(&mut resolved, section, owners);
    }
    if resolver.errors.is_empty() { Ok(resolved) } else { Err(resolver.errors) }
}

/// Finds unknown hosts and cycles in the settings of the type [`UPSTREAM`], and repeated values of `unique` ones. They are
/// not errors, because earlier releases accepted them, and only the steps that read such a setting fail.
pub fn host_setting_warnings(resolved: &YamlNode, products: &[LoadedProduct]) -> ExpandResult<Vec<ExpansionError>> {
    let (roles, mut warnings) = (hosts_by_role(resolved), Vec::new());
    for setting in collect_declarations(products)? {
        let check = match setting.node.get("unique").is_some_and(|unique| unique.to_json() == true) {
            true => check_unique,
            false if type_of(&setting.node) == UPSTREAM => check_upstream,
            false => continue,
        };
        let hosts = setting.node.get("on").and_then(YamlNode::text).and_then(|role| roles.get(role));
        let hosts = hosts.map_or(&[][..], Vec::as_slice);
        let checked = hosts.iter().map(|host| check(resolved, &setting.key, host, hosts));
        warnings.extend(checked.filter_map(Result::err).flatten());
    }
    Ok(warnings)
}

/// Fails if an earlier one of `hosts` has the same value.
fn check_unique(group: &YamlNode, setting: &str, host: &str, hosts: &[String]) -> ExpandResult<()> {
    let value_of = |host: &str| group.get("hosts")?.get(host)?.get("vars")?.get(setting);
    let Some(own) = value_of(host) else { return Ok(()) };

    let mut earlier = hosts.iter().take_while(|other| *other != host);
    let twin = earlier.find(|other| value_of(other).is_some_and(|value| value.to_json() == own.to_json()));
    twin.map_or(Ok(()), |twin| {
        let message = format!("{twin} and {host} have the same {setting}");
        Err(error(own.at, btn::CONTRADICTION, message, "give each host its own value"))
    })
}

/// Checks a host's setting of the type [`UPSTREAM`]. `hosts` are all hosts that have the setting.
fn check_upstream(group: &YamlNode, setting: &str, host: &str, hosts: &[String]) -> ExpandResult<()> {
    let upstream_of = |host: &str| {
        let value = group.get("hosts")?.get(host)?.get("vars")?.get(setting)?;
        Some((value.text().filter(|name| !name.is_empty())?, value.at))
    };
    let Some((upstream, at)) = upstream_of(host) else { return Ok(()) };
    let subject = format!("the setting hosts.{host}.vars.{setting}");
    if !hosts.iter().any(|known| known == upstream) {
        let message = format!("{subject} names the unknown host {upstream:?}");
        let others = hosts.iter().map(String::as_str).filter(|other| *other != host);
        return Err(unknown_name(at, btn::UNKNOWN_NAME, message, upstream, others));
    }
    let chain = std::iter::successors(Some(upstream), |name| Some(upstream_of(name)?.0));
    let chain: Vec<&str> = chain.take(hosts.len()).collect();
    let Some(end) = chain.iter().position(|name| *name == host) else { return Ok(()) };
    let message = format!("{subject} forms a cycle: {host} from {}", chain[..=end].join(" from "));
    Err(error(at, btn::CONTRADICTION, message, "remove the setting from one of these hosts"))
}

/// Returns the hosts of each role, across all members and the shared roles.
pub fn hosts_by_role(group: &YamlNode) -> BTreeMap<String, Vec<String>> {
    let members =
        group.get("members").into_iter().flat_map(YamlNode::entries).filter_map(|member| member.node.get("hosts"));
    let mut roles: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for role in members.chain(group.get("roles")).flat_map(YamlNode::entries) {
        let hosts = roles.entry(role.key.clone()).or_default();
        let listed = if role.node.scalar().is_some() { std::slice::from_ref(&role.node) } else { role.node.items() };
        for host in listed.iter().filter_map(YamlNode::scalar) {
            if !hosts.contains(&host.raw) {
                hosts.push(host.raw.clone());
            }
        }
    }
    roles
}

/// Returns a variable's value as expressions see it. In `vars`, a literal `${` is written `$${`.
pub fn unescape(value: &Value) -> Value {
    match value {
        Value::String(text) => Value::String(text.replace("$${", "${")),
        Value::Array(items) => items.iter().map(unescape).collect(),
        Value::Object(fields) => fields.iter().map(|(key, field)| (key.clone(), unescape(field))).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) => value.clone(),
    }
}

fn collect_declarations(products: &[LoadedProduct]) -> ExpandResult<Vec<&YamlEntry>> {
    let (mut declared, mut names) = (Vec::new(), BTreeSet::new());
    for product in products {
        for setting in tree::entries_of(&product.manifest, "settings")? {
            check_declaration(setting, true)?;
            if !names.insert((&setting.key, setting.node.entry("on").is_some())) {
                let message = format!("two products declare the setting {:?}", setting.key);
                return Err(error(setting.at, btn::CONTRADICTION, message, "use only one of them"));
            }
            declared.push(setting);
        }
    }
    Ok(declared)
}

fn check_declaration(setting: &YamlEntry, is_top_level: bool) -> ExpandResult<()> {
    let (declaration, subject) = (&setting.node, format!("setting {:?}", setting.key));
    tree::check_keys(declaration, &DECLARATION_KEYS[..DECLARATION_KEYS.len() - usize::from(!is_top_level)], &subject)?;
    if let Some(kind) = declaration.get("type") {
        let name = tree::text_of(kind, "\"type\"")?;
        if !TYPES.contains(&name) {
            return Err(unknown_name(
                kind.at,
                btn::WRONG_VALUE,
                format!("unknown type {name:?} of {subject}"),
                name,
                TYPES,
            ));
        }
    }
    for key in ["required", "unique"] {
        if let Some(flag) = declaration.get(key).filter(|flag| !flag.to_json().is_boolean()) {
            return Err(error(flag.at, btn::WRONG_VALUE, format!("{key:?} must be true or false"), ""));
        }
    }
    if let Some(since) = declaration.get("since").filter(|since| !since.to_json().is_u64()) {
        return Err(error(since.at, btn::WRONG_VALUE, "\"since\" must be a revision number", ""));
    }
    declaration.get("on").map(|on| tree::text_of(on, "\"on\"")).transpose()?;
    if tree::items_of(declaration, "choices")?.is_empty() == (type_of(declaration) == "choice") {
        let remedy = "use type: choice together with a list of choices";
        return Err(error(
            setting.at,
            btn::CONTRADICTION,
            format!("the type and choices of {subject} do not match"),
            remedy,
        ));
    }
    let inner = tree::entries_of(declaration, "fields")?.iter().chain(declaration.entry("map_of"));
    inner.into_iter().try_for_each(|inner| check_declaration(inner, false))
}

fn type_of(declaration: &YamlNode) -> &str {
    match declaration.entry("fields").or(declaration.entry("map_of")) {
        Some(_) => "mapping",
        None => declaration.get("type").and_then(YamlNode::text).unwrap_or("string"),
    }
}

fn is_required(declaration: &YamlNode) -> bool {
    declaration.get("required").is_some_and(|required| required.to_json() == true)
}

/// Resolves settings, and collects all errors so that the user can fix them in one go.
struct SettingResolver {
    /// The variables that a default's expression can read: `group`, `roles`, `host`, and the `vars` resolved so far.
    scope: ExpressionScope,
    errors: Vec<ExpansionError>,
}

impl SettingResolver {
    /// Returns a copy of `owner` (the group, a member or a host) with its `vars` checked and defaults filled in.
    fn resolve_owner(
        &mut self,
        owner: &YamlNode,
        settings: &[&YamlEntry],
        path: &str,
        is_read_by_site: &dyn Fn(&str) -> bool,
    ) -> ExpandResult<YamlNode> {
        let at = owner.entry("vars").or(owner.entry("use")).map_or(owner.at, |entry| entry.at);
        let given = tree::map(at, tree::entries_of(owner, "vars")?.to_vec());
        let vars = self.resolve_fields(&given, settings, path, is_read_by_site);
        let mut resolved = owner.clone();
        if !vars.entries().is_empty() {
            tree::set(&mut resolved, "vars", vars);
        }
        Ok(resolved)
    }

    fn resolve_fields(
        &mut self,
        given: &YamlNode,
        settings: &[&YamlEntry],
        path: &str,
        is_read_by_site: &dyn Fn(&str) -> bool,
    ) -> YamlNode {
        let known = || settings.iter().map(|setting| setting.key.as_str());
        for entry in given
            .entries()
            .iter()
            .filter(|entry| !known().any(|name| name == entry.key) && !is_read_by_site(&entry.key))
        {
            let message = format!("unknown setting {path}.{}", entry.key);
            self.errors.extend(unknown_name(entry.at, btn::UNKNOWN_KEY, message, &entry.key, known()));
        }
        let mut resolved = given.clone();
        for setting in settings {
            let value = self.resolve_value(
                given.get(&setting.key),
                &setting.node,
                &format!("{path}.{}", setting.key),
                given.at,
            );
            if let Some(Value::Object(vars)) = self.scope.get_mut("vars").filter(|_| path == "vars") {
                vars.insert(setting.key.clone(), unescape(&value.to_json()));
            }
            tree::set(&mut resolved, &setting.key, value);
        }
        resolved
    }

    /// Returns the value of one setting: the given one, its default, or null. `at` is where the user would set it.
    fn resolve_value(
        &mut self,
        given: Option<&YamlNode>,
        declaration: &YamlNode,
        path: &str,
        at: SourcePosition,
    ) -> YamlNode {
        let fields: Vec<&YamlEntry> = declaration.entries_under("fields").iter().collect();
        let value = match (given.filter(|given| !given.is_null()), declaration.get("default")) {
            (Some(given), _) => given.clone(),
            (None, Some(default)) => match evaluate(default, &self.scope) {
                Ok(value) => tree::from_json(default.at, &escape(&value)),
                Err(errors) => {
                    // Report this error only if it is the first. Otherwise the default may have failed just because it
                    // reads an invalid setting.
                    if self.errors.is_empty() {
                        self.errors = errors;
                    }
                    tree::from_json(at, &Value::Null)
                }
            },
            // If a mapping setting is omitted and all its fields are optional, create it anyway. Steps can then test
            // each field for null.
            (None, None)
                if type_of(declaration) == "mapping"
                    && !is_required(declaration)
                    && !fields.iter().any(|field| is_required(&field.node)) =>
            {
                tree::map(at, Vec::new())
            }
            (None, None) => {
                if is_required(declaration) {
                    let description = declaration.get("description").and_then(YamlNode::text);
                    let remedy = description.map(|text| format!("it is {text}")).unwrap_or_default();
                    self.errors.extend(error(at, btn::MISSING_KEY, format!("the setting {path} is required"), remedy));
                }
                tree::from_json(at, &Value::Null)
            }
        };
        if value.is_null() {
            return value;
        }
        if let Some(expected) = expected_type(&value, declaration) {
            let is_text = type_of(declaration) == "string";
            let remedy = value.scalar().filter(|_| is_text).map(|scalar| format!("quote it: {:?}", scalar.raw));
            let message = format!("the setting {path} must be {expected}, not {}", value.to_json());
            self.errors.extend(error(value.at, btn::WRONG_VALUE, message, remedy.unwrap_or_default()));
            return value;
        }
        if let Some(item) = declaration.get("map_of") {
            let entries = value.entries().iter().map(|entry| {
                entry.with_node(self.resolve_value(Some(&entry.node), item, &format!("{path}.{}", entry.key), entry.at))
            });
            return tree::map(value.at, entries.collect());
        }
        if fields.is_empty() { value } else { self.resolve_fields(&value, &fields, path, &|_| false) }
    }
}

/// Returns a description of the declared type if the value does not match it, or `None` if the value is valid.
pub fn expected_type(value: &YamlNode, declaration: &YamlNode) -> Option<String> {
    let json = value.to_json();
    let (is_valid, expected) = match type_of(declaration) {
        "string" | UPSTREAM => (json.is_string(), "a string".to_owned()),
        "integer" => (json.is_i64(), "an integer".to_owned()),
        "boolean" => (json.is_boolean(), "true or false".to_owned()),
        "list" => (matches!(value.content, YamlContent::List(_)), "a list".to_owned()),
        "mapping" => (tree::is_map(value), "a mapping (key: value)".to_owned()),
        "choice" => {
            let choices = declaration.get("choices")?;
            (choices.items().iter().any(|choice| choice.to_json() == json), format!("one of {}", choices.to_json()))
        }
        _ => return None,
    };
    (!is_valid).then_some(expected)
}

/// Lists a product's settings, with the fields of a mapping as `name.field`.
pub fn describe_settings(manifest: &YamlNode) -> ExpandResult<Vec<Value>> {
    fn describe(name: &str, declaration: &YamlNode, on: &Value, rows: &mut Vec<Value>) {
        let field = |key: &str| declaration.get(key).map_or(Value::Null, YamlNode::to_json);
        rows.push(json!({
            "name": name,
            "type": type_of(declaration),
            "required": is_required(declaration),
            "default": field("default"),
            "choices": field("choices"),
            "on": on,
            "description": field("description"),
        }));
        for inner in declaration.entries_under("fields") {
            describe(&format!("{name}.{}", inner.key), &inner.node, on, rows);
        }
        if let Some(item) = declaration.get("map_of") {
            describe(&format!("{name}.{ANY_KEY}"), item, on, rows);
        }
    }
    let mut rows = Vec::new();
    for setting in tree::entries_of(manifest, "settings")? {
        check_declaration(setting, true)?;
        describe(
            &setting.key,
            &setting.node,
            &setting.node.get("on").map_or(Value::Null, YamlNode::to_json),
            &mut rows,
        );
    }
    Ok(rows)
}
