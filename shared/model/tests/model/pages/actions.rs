//! Generates the manual's action reference from the action catalogue and its doc comments.
//!
//! The doc comment of an action's parameter type starts with a summary. If the next paragraph is a list, its items are
//! properties such as `- Policy: …`. The rest is printed after the parameter table. A parameter's doc comment may end
//! with `Default: ….`, for a default that serde does not know.

use std::{collections::BTreeMap, fs, path::PathBuf};

use baton_model::{
    action::{ActionCatalogueEntry, schema_alternatives},
    lint, schema,
};
use serde_json::Value;

/// The prefix, page title and module of each family. A type that several families use is described on the first page
/// that needs it.
const FAMILIES: [(&str, &str, &str); 17] = [
    ("exec", "Commands and PowerShell", "exec"),
    ("service", "Services", "service"),
    ("process", "Processes", "process"),
    ("file", "Files", "file"),
    ("host", "Host resources", "host"),
    ("fence", "Power fencing", "fence"),
    ("net", "Virtual IP addresses", "virtual_ip"),
    ("dns", "DNS records", "dns"),
    ("pgbouncer", "PgBouncer", "pgbouncer"),
    ("http", "HTTP requests", "http"),
    ("wait", "Waiting", "wait"),
    ("sql", "SQL statements", "sql"),
    ("pg", "PostgreSQL replication", "pg"),
    ("replica", "Managed replication", "replica"),
    ("mysql", "MariaDB and MySQL", "mysql"),
    ("mssql", "SQL Server", "mssql"),
    ("slony", "Slony-I", "slony"),
];

const MARKER: &str =
    "<!-- Generated from shared/model/src/action. Do not edit: run the tests with BATON_REGENERATE=1. -->";
const NOTE: &str = "This page is generated from Baton's action catalogue.";

fn crate_path(path: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// Returns the doc comment of a module, with its headings one level down.
fn module_doc(file: &str) -> String {
    let source = fs::read_to_string(crate_path(file)).expect(file);
    let lines = source.lines().map_while(|line| line.strip_prefix("//!"));
    let text: Vec<&str> = lines.map(|line| line.strip_prefix(' ').unwrap_or(line)).collect();
    text.join("\n").replace("\n# ", "\n## ")
}

fn description(schema: &Value) -> &str {
    schema["description"].as_str().unwrap_or_default()
}

fn split_first_paragraph(text: &str) -> (&str, &str) {
    text.split_once("\n\n").unwrap_or((text, ""))
}

fn family_of(action: &str) -> &str {
    action.split('.').next().unwrap_or(action)
}

fn actions_of(family: &str) -> impl Iterator<Item = &'static ActionCatalogueEntry> {
    schema::actions().iter().filter(move |entry| family_of(entry.spec.name) == family)
}

fn action_link(action: &str) -> String {
    format!("[`{action}`]({}.md#{})", family_of(action), action.replace('.', ""))
}

/// Links the first mention of each action other than `own`.
fn link_actions(text: &str, own: &str) -> String {
    let others = schema::actions().iter().filter(|entry| entry.spec.name != own);
    others.fold(text.to_owned(), |text, entry| {
        text.replacen(&format!("`{}`", entry.spec.name), &action_link(entry.spec.name), 1)
    })
}

fn table_row(cells: &[&str]) -> String {
    let cells: Vec<String> = cells.iter().map(|cell| cell.replace('\n', " ").replace('|', "\\|")).collect();
    format!("| {} |", cells.join(" | "))
}

fn join_paragraphs(paragraphs: impl IntoIterator<Item = String>) -> String {
    paragraphs.into_iter().filter(|paragraph| !paragraph.is_empty()).collect::<Vec<_>>().join("\n\n")
}

/// Returns the schemas of which a value must match one.
fn variants(schema: &Value) -> Vec<&Value> {
    let alternatives = schema["anyOf"].as_array().or(schema["oneOf"].as_array());
    alternatives.map_or(vec![schema], |all| all.iter().collect())
}

/// Whether a type has keys of its own, and therefore gets a section.
fn has_keys(schema: &Value) -> bool {
    variants(schema).iter().any(|variant| variant["properties"].is_object())
}

/// Renders parameter tables, and knows on which page each nested type is described.
struct ReferenceRenderer {
    /// The family and the schema of the first action that uses each nested type, by the type's name.
    types: BTreeMap<&'static str, (&'static str, &'static Value)>,
}

impl ReferenceRenderer {
    fn new() -> Self {
        let mut types = BTreeMap::new();
        for (family, _, _) in FAMILIES {
            for root in actions_of(family).map(|entry| entry.schema.as_value()) {
                for (name, definition) in root["$defs"].as_object().into_iter().flatten() {
                    if has_keys(definition) {
                        let (_, first) = *types.entry(name.as_str()).or_insert((family, root));
                        assert_eq!(&first["$defs"][name], definition, "two parameter types are named {name}");
                    }
                }
            }
        }
        Self { types }
    }

    fn type_name(&self, root: &Value, schema: &Value) -> String {
        if let Some(name) = schema["$ref"].as_str().and_then(|path| path.strip_prefix("#/$defs/")) {
            return match (name, self.types.get(name)) {
                ("Span", _) => "duration".to_owned(),
                ("Size", _) => "size".to_owned(),
                ("Text", _) => "secret string".to_owned(),
                ("FileEditValue", _) => "secret string, number or boolean".to_owned(),
                (_, Some((family, _))) => format!("[{name}]({family}.md#{})", name.to_lowercase()),
                (_, None) => self.type_name(root, &root["$defs"][name]),
            };
        }
        if schema["anyOf"].is_array() || schema["oneOf"].is_array() {
            let given = variants(schema).into_iter().filter(|variant| variant["type"] != "null");
            return given.map(|variant| self.type_name(root, variant)).collect::<Vec<_>>().join(" or ");
        }
        let choices = schema["enum"].as_array().into_iter().flatten().chain(schema.get("const"));
        let choices: Vec<String> = choices.filter_map(Value::as_str).map(|choice| format!("`{choice}`")).collect();
        if !choices.is_empty() {
            return choices.join(" or ");
        }
        // The type of an optional value is a list, in which "null" comes last.
        match schema["type"].as_str().or(schema["type"][0].as_str()) {
            Some("array") => format!("list of {}", self.type_name(root, &schema["items"])),
            Some("object") if schema["properties"].is_object() => "mapping".to_owned(),
            Some("object") => format!("mapping to {}", self.type_name(root, &schema["additionalProperties"])),
            Some(scalar) => scalar.to_owned(),
            None => "any value".to_owned(),
        }
    }

    /// Returns a row for each key of a type, with the required keys first.
    fn parameter_rows(&self, root: &Value, schema: &Value, prefix: &str) -> Vec<String> {
        // In an enum, each variant is a mapping with one key, and the variant's doc comment describes that key.
        let is_enum = schema["oneOf"].is_array();
        let mut rows = Vec::new();
        for variant in variants(schema) {
            let required = variant["required"].as_array().map_or(&[][..], Vec::as_slice);
            let position = |key: &str| required.iter().position(|name| name == key);
            let mut fields: Vec<_> = variant["properties"].as_object().into_iter().flatten().collect();
            fields.sort_by_key(|(key, _)| position(key).unwrap_or(usize::MAX));
            for (key, field) in fields {
                let text = description(if is_enum { variant } else { field }).replace('\n', " ");
                assert!(!text.is_empty(), "{prefix}{key} of {} has no doc comment", root["title"]);
                let (text, default) = match text.split_once(" Default: ") {
                    Some((text, default)) => (text, default.trim_end_matches('.').to_owned()),
                    None if position(key).is_some() && !is_enum => (text.as_str(), "required".to_owned()),
                    None => (text.as_str(), format_default(root, field)),
                };
                rows.push(table_row(&[&format!("`{prefix}{key}`"), &self.type_name(root, field), &default, text]));
                rows.extend(self.parameter_rows(root, field, &format!("{prefix}{key}.")));
            }
        }
        rows
    }

    fn parameter_table(&self, root: &Value, schema: &Value) -> String {
        let rows = self.parameter_rows(root, schema, "").join("\n");
        format!("| Parameter | Type | Default | Description |\n| --- | --- | --- | --- |\n{rows}")
    }

    fn action_section(&self, entry: &ActionCatalogueEntry) -> String {
        let root = entry.schema.as_value();
        let (summary, rest) = split_first_paragraph(description(root));
        assert!(!summary.is_empty(), "the parameter type of {} has no doc comment", entry.spec.name);
        let (documented, details) = if rest.starts_with("- ") { split_first_paragraph(rest) } else { ("", rest) };
        let is_check = entry.spec.is_read_only();
        let mut properties = vec![format!("- Timeout: {}.", entry.spec.timeout)];
        if is_check {
            properties.push("- Check: yes.".to_owned());
        } else if !documented.contains("- Repeatable: ") {
            properties.push("- Repeatable: yes.".to_owned());
        }
        properties.extend(documented.lines().map(str::to_owned));
        let section = join_paragraphs([
            format!("## {}", entry.spec.name),
            summary.to_owned(),
            properties.join("\n"),
            self.parameter_table(root, root),
            details.to_owned(),
        ]);
        link_actions(&section, entry.spec.name)
    }

    fn type_section(&self, name: &str, root: &Value) -> String {
        let definition = &root["$defs"][name];
        let text = description(definition);
        // A paragraph that introduces a list stays with it.
        let (summary, details) =
            Some(split_first_paragraph(text)).filter(|(summary, _)| !summary.ends_with(':')).unwrap_or((text, ""));
        let table = self.parameter_table(root, definition);
        link_actions(&join_paragraphs([format!("### {name}"), summary.to_owned(), table, details.to_owned()]), "")
    }

    fn family_page(&self, family: &str, title: &str, module: &str) -> String {
        let mut parts = vec![
            MARKER.to_owned(),
            format!("# {title}"),
            format!("{NOTE} [Actions](README.md) explains the rules that apply to all actions."),
            link_actions(&module_doc(&format!("src/action/{module}.rs")), ""),
        ];
        parts.extend(actions_of(family).map(|entry| self.action_section(entry)));
        let types = self.types.iter().filter(|(_, (home, _))| *home == family);
        let types = join_paragraphs(types.map(|(name, (_, root))| self.type_section(name, root)));
        if !types.is_empty() {
            parts.extend(["## Parameter types".to_owned(), types]);
        }
        join_paragraphs(parts) + "\n"
    }
}

/// Formats the default that serde gives an optional parameter.
fn format_default(root: &Value, field: &Value) -> String {
    match &field["default"] {
        Value::String(text) => format!("`{text}`"),
        value @ (Value::Bool(_) | Value::Number(_)) => format!("`{value}`"),
        _ => {
            // The schema omits a default that is not serialized.
            let is_boolean = schema_alternatives(root, field).iter().all(|variant| variant["type"] == "boolean");
            assert!(!is_boolean, "a boolean of {} needs \"Default: …\" in its doc comment", root["title"]);
            "none".to_owned()
        }
    }
}

fn index_page() -> String {
    let doc = module_doc("src/action.rs");
    let (_, rules) = split_first_paragraph(&doc);
    let (introduction, rules) = rules.split_once("\n\n## ").expect("a heading in the module's doc comment");
    let families = FAMILIES.map(|(family, title, _)| {
        let actions: Vec<String> = actions_of(family).map(|entry| action_link(entry.spec.name)).collect();
        format!("- [{title}]({family}.md):\n  {}", actions.join(",\n  "))
    });
    let parts = [
        MARKER.to_owned(),
        "# Actions".to_owned(),
        NOTE.to_owned(),
        introduction.to_owned(),
        "## All actions".to_owned(),
        families.join("\n"),
        format!("## {}", link_actions(rules, "")),
    ];
    join_paragraphs(parts) + "\n"
}

/// Returns the text of each page by its file name.
fn generate_pages() -> BTreeMap<String, String> {
    for entry in schema::actions() {
        let has_page = FAMILIES.iter().any(|(family, _, _)| *family == family_of(entry.spec.name));
        assert!(has_page, "add the family of {} to FAMILIES", entry.spec.name);
    }
    let renderer = ReferenceRenderer::new();
    let pages =
        FAMILIES.map(|(family, title, module)| (format!("{family}.md"), renderer.family_page(family, title, module)));
    pages.into_iter().chain([("README.md".to_owned(), index_page())]).collect()
}

#[test]
fn action_reference_is_up_to_date() {
    let (directory, pages) = (crate_path("../../docs/reference/actions"), generate_pages());
    if std::env::var_os("BATON_REGENERATE").is_some() {
        fs::create_dir_all(&directory).unwrap();
        pages.iter().for_each(|(name, text)| fs::write(directory.join(name), text).unwrap());
    }
    for (name, text) in &pages {
        let is_current = fs::read_to_string(directory.join(name)).is_ok_and(|stored| stored == *text);
        assert!(is_current, "{name} is out of date: run this test with BATON_REGENERATE=1");
    }
    for file in fs::read_dir(&directory).unwrap() {
        let name = file.unwrap().file_name().into_string().unwrap();
        assert!(pages.contains_key(&name), "{name} is not generated: remove it");
    }
}

#[test]
fn action_reference_examples_are_valid() {
    let mut checked = 0;
    for (name, text) in generate_pages() {
        for example in super::examples(&text) {
            let steps_key = if example.starts_with("- ") { "steps:\n" } else { "" };
            let runbook = format!("runbook: example\n{steps_key}{example}");
            let faults = lint::check_files(&[("example.yaml".to_owned(), runbook)]);
            let faults: String = faults.iter().map(|fault| format!("{fault}\n")).collect();
            assert_eq!(faults, "", "{name}:\n{example}");
            checked += 1;
        }
    }
    assert!(checked > 0, "no examples were found");
}
