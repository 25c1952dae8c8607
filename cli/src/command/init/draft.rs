//! Renders the group file of `baton init`. An unknown value is left empty, so that `baton check` rejects the file.

use std::net::Ipv4Addr;

use baton_model::{
    discovery::DiscoveryResponse,
    expression::escape,
    ids::HostName,
    yaml::{self, YamlNode},
};
use serde_json::Value;

/// Roles of the products' examples that a member need not have.
const OPTIONAL_ROLES: [&str; 1] = ["mirror"];

/// The known parts of a new group file.
#[derive(Default)]
pub struct GroupDraft {
    pub group: String,
    pub primary: Option<HostName>,
    pub hosts: Vec<DraftHost>,
    pub settings: Vec<DraftSetting>,
    /// The role of all hosts, if discovery has found it. Each host is then a member of its own.
    pub member_role: Option<&'static str>,
    /// Shared roles that the group needs, besides those of the product's example.
    pub shared_roles: Vec<&'static str>,
    /// Overrides of the product's connections.
    pub connections: Vec<(String, Value)>,
}

pub struct DraftHost {
    pub name: HostName,
    /// The address, or a description of what the operator must fill in.
    pub address: Result<String, &'static str>,
    /// Whether the address is from the command line.
    pub is_address_given: bool,
    pub settings: Vec<(&'static str, Value)>,
}

pub struct DraftSetting {
    pub name: String,
    pub value: Value,
    /// Empty for a value from `--set`.
    pub discovered_on: Vec<String>,
}

/// The text of a group file, and the number of values in it that are left empty.
#[derive(Default)]
pub struct RenderedGroupFile {
    pub text: String,
    pub blanks: usize,
}

impl DraftHost {
    pub fn new(name: &HostName, given_address: Option<&str>, response: &DiscoveryResponse) -> Self {
        let address = match response {
            DiscoveryResponse::Found(found) => found.address.map(|address| address.to_string()),
            DiscoveryResponse::Error(_) => None,
        };
        let address = given_address.map(str::to_owned).or(address);
        let address = address.ok_or("the name or IP address at which the other hosts reach this one");
        Self { name: name.clone(), address, is_address_given: given_address.is_some(), settings: Vec::new() }
    }
}

impl GroupDraft {
    pub fn setting(&self, name: &str) -> Option<&Value> {
        self.settings.iter().find(|setting| setting.name == name).map(|setting| &setting.value)
    }

    /// Adds a setting of the group, unless it is given with `--set`, or the product lacks it or has it as its default.
    pub fn add_discovered(&mut self, product: &Value, name: &str, value: Value, host: &HostName) {
        if self.setting(name).is_none() && default_of(product, name).is_some_and(|default| *default != value) {
            self.settings.push(DraftSetting { name: name.to_owned(), value, discovered_on: vec![host.to_string()] });
        }
    }

    /// Adds a setting of a host, unless the product lacks it.
    pub fn add_host_setting(&mut self, product: &Value, host: &HostName, name: &'static str, value: Value) {
        let host = self.hosts.iter_mut().find(|known| known.name == *host);
        if let Some(host) = host.filter(|_| default_of(product, name).is_some()) {
            host.settings.push((name, value));
        }
    }

    /// `product` is the description that `baton product show` prints.
    pub fn render(&self, product: &Value) -> RenderedGroupFile {
        let (mut file, id) = (RenderedGroupFile::default(), product["product"].as_str().unwrap_or_default());
        file.line(0, format!("# Written by \"baton init\". \"baton product show {id}\" lists all settings."));
        file.line(0, format!("group: {}", format_text(&self.group)));
        for line in product["note"].as_str().unwrap_or_default().lines() {
            file.line(0, format!("# {line}"));
        }
        file.line(0, format!("use: {id}"));
        match &self.primary {
            Some(primary) => file.line(0, format!("primary: {}", format_text(primary.as_str()))),
            None => file.blank(0, "primary", "the member that is primary now"),
        }
        self.render_members(&mut file, product);
        file.line(0, "hosts:");
        let role = single_role(product).or(self.member_role.map(str::to_owned));
        self.hosts.iter().for_each(|host| render_host(&mut file, host, product, role.as_deref()));
        if single_role(product).is_none() || !self.shared_roles.is_empty() {
            file.line(1, "# Add each other host of the roles above, as NAME: { address: ADDRESS }");
        }
        let missing = required_settings(product, None, |name| self.setting(name).is_some());
        if !self.settings.is_empty() || !missing.is_empty() {
            file.line(0, "vars:");
        }
        for DraftSetting { name, value, discovered_on } in &self.settings {
            let origin = match discovered_on.is_empty() {
                true => String::new(),
                false => format!("  # discovered on {}", discovered_on.join(", ")),
            };
            file.line(1, format!("{name}: {}{origin}", format_value(&escape(value))));
        }
        file.blank_settings(1, &missing);
        if !self.connections.is_empty() {
            file.line(0, "connections:");
        }
        for (name, keys) in &self.connections {
            file.line(1, format!("{}: {}", format_text(name), format_value(keys)));
        }
        file
    }

    fn render_members(&self, file: &mut RenderedGroupFile, product: &Value) {
        file.line(0, "members:");
        let (member_roles, mut shared_roles) = example_roles(product);
        if let Some(role) = single_role(product) {
            for name in self.hosts.iter().map(|host| format_text(host.name.as_str())) {
                file.line(1, format!("{name}: {{ hosts: {{ {role}: {name} }} }}"));
            }
        } else if self.member_role.is_some() {
            self.hosts.iter().for_each(|host| render_member(file, host.name.as_str(), &member_roles, self.member_role));
        } else {
            ["a", "b"].iter().for_each(|name| render_member(file, name, &member_roles, None));
        }
        shared_roles.extend(self.shared_roles.iter().map(|role| (*role).to_owned()));
        if !shared_roles.is_empty() {
            file.line(0, "roles:");
        }
        shared_roles.iter().for_each(|role| file.blank(1, role, "the hosts with this role, shared by all members"));
    }
}

/// `own_role` is the role of the host that the member is named after.
fn render_member(file: &mut RenderedGroupFile, name: &str, roles: &[String], own_role: Option<&str>) {
    let name = format_text(name);
    file.line(1, format!("{name}:"));
    file.blank(2, "site", "the member's data centre");
    file.line(2, "hosts:");
    for role in roles.iter().map(String::as_str) {
        if own_role == Some(role) {
            file.line(3, format!("{role}: {name}"));
        } else if OPTIONAL_ROLES.contains(&role) {
            file.line(3, format!("# {role}: HOST  # only if the member has one"));
        } else {
            file.blank(3, role, "the member's hosts with this role");
        }
    }
}

fn render_host(file: &mut RenderedGroupFile, host: &DraftHost, product: &Value, single_role: Option<&str>) {
    let name = format_text(host.name.as_str());
    let roles = single_role.map_or_else(
        || {
            let (member_roles, shared_roles) = example_roles(product);
            [member_roles, shared_roles].concat()
        },
        |role| vec![role.to_owned()],
    );
    let is_set = |name: &str| host.settings.iter().any(|(known, _)| *known == name);
    let missing = roles.iter().map(|role| (role, required_settings(product, Some(role), is_set)));
    let missing: Vec<_> = missing.filter(|(_, settings)| !settings.is_empty()).collect();
    let has_vars = !host.settings.is_empty() || !missing.is_empty();
    match &host.address {
        Ok(address) if !has_vars => return file.line(1, format!("{name}: {{ address: {} }}", format_text(address))),
        Ok(address) => {
            file.line(1, format!("{name}:"));
            file.line(2, format!("address: {}", format_text(address)));
        }
        Err(description) => {
            file.line(1, format!("{name}:"));
            file.blank(2, "address", description);
        }
    }
    if has_vars {
        file.line(2, "vars:");
    }
    for (name, value) in &host.settings {
        file.line(3, format!("{name}: {}", format_value(&escape(value))));
    }
    for (role, settings) in missing {
        if single_role.is_none() {
            file.line(3, format!("# Remove these unless this is a {role} host."));
        }
        file.blank_settings(3, &settings);
    }
}

impl RenderedGroupFile {
    fn line(&mut self, depth: usize, text: impl AsRef<str>) {
        self.text.push_str(&format!("{}{}\n", "  ".repeat(depth), text.as_ref()));
    }

    fn blank(&mut self, depth: usize, key: &str, description: &str) {
        self.line(depth, format!("{key}:  # {description}"));
        self.blanks += 1;
    }

    fn blank_settings(&mut self, depth: usize, settings: &[(&str, &Value)]) {
        for (name, declaration) in settings {
            let kind = match &declaration["choices"] {
                Value::Null => declaration["type"].as_str().unwrap_or_default().to_owned(),
                choices => format!("one of {}", format_value(choices)),
            };
            let description = match declaration["description"].as_str() {
                Some(description) => format!("{description} ({kind})"),
                None => kind,
            };
            let key = name.rsplit('.').next().unwrap_or(name);
            self.blank(depth + name.matches('.').count(), key, &description);
        }
    }
}

/// The name and declaration of each setting. A field of a mapping is named `setting.field`, and follows its setting.
pub fn declared_settings(product: &Value) -> impl Iterator<Item = (&str, &Value)> {
    let declarations = product["settings"].as_array().into_iter().flatten();
    declarations.filter_map(|declaration| Some((declaration["name"].as_str()?, declaration)))
}

/// The default of a setting, which is null if it has none. `None` if the product does not have the setting.
pub fn default_of<'a>(product: &'a Value, name: &str) -> Option<&'a Value> {
    declared_settings(product).find(|(known, _)| *known == name).map(|(_, declaration)| &declaration["default"])
}

/// The required settings of the group, or of hosts with the role `on`, that are not set. A required field counts only
/// if its mapping is required too.
fn required_settings<'a>(
    product: &'a Value,
    on: Option<&str>,
    is_set: impl Fn(&str) -> bool,
) -> Vec<(&'a str, &'a Value)> {
    let mut required: Vec<(&str, &Value)> = Vec::new();
    for (name, declaration) in declared_settings(product) {
        let is_needed = match name.rsplit_once('.') {
            Some((mapping, _)) => required.iter().any(|(other, _)| *other == mapping),
            None => !is_set(name),
        };
        if is_needed && declaration["required"] == true && declaration["on"].as_str() == on {
            required.push((name, declaration));
        }
    }
    required
}

/// The role of every host, if the product has only one role. Each host is then a member of its own.
pub fn single_role(product: &Value) -> Option<String> {
    let (mut member_roles, shared_roles) = example_roles(product);
    member_roles.pop().filter(|_| member_roles.is_empty() && shared_roles.is_empty())
}

/// The host roles of a member, and the shared roles. Products do not declare them, so they come from the first example.
fn example_roles(product: &Value) -> (Vec<String>, Vec<String>) {
    let example = product["examples"][0].as_str().and_then(|text| yaml::parse("example.yaml", text).ok());
    let keys = |node: Option<&YamlNode>| -> Vec<String> {
        node.into_iter().flat_map(YamlNode::entries).map(|entry| entry.key.clone()).collect()
    };
    let member = example.as_ref().and_then(|example| example.get("members")?.entries().first());
    let shared = example.as_ref().and_then(|example| example.get("roles"));
    (keys(member.and_then(|member| member.node.get("hosts"))), keys(shared))
}

/// Formats a value as YAML on one line.
pub fn format_value(value: &Value) -> String {
    match value {
        Value::String(text) => format_text(text),
        Value::Array(items) => format!("[{}]", items.iter().map(format_value).collect::<Vec<_>>().join(", ")),
        Value::Object(fields) => {
            let fields = fields.iter().map(|(key, field)| format!("{}: {}", format_text(key), format_value(field)));
            format!("{{ {} }}", fields.collect::<Vec<_>>().join(", "))
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => value.to_string(),
    }
}

/// Quotes text unless YAML reads it as the same string without quotes.
fn format_text(text: &str) -> String {
    const KEYWORDS: [&str; 9] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];
    let is_word = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c))
        && !KEYWORDS.contains(&text.to_ascii_lowercase().as_str());
    if is_word || text.parse::<Ipv4Addr>().is_ok() { text.to_owned() } else { Value::from(text).to_string() }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn formatted_values_are_read_back_unchanged() {
        let texts = ["main", "no", "15", "1e3", "10.0.0.1", "::1", "a: b # c", "x\nprimary: y", "D:\\\"ü\"", "", "~"];
        for value in texts.into_iter().map(Value::from).chain([json!({ "data": "/a b", "on": [1, true] })]) {
            let text = format!("key: {}\n", format_value(&value));
            assert_eq!(yaml::parse("group.yaml", &text).unwrap().to_json(), json!({ "key": value }), "{text}");
        }
    }
}
