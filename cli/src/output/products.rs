//! Renders the descriptions of built-in products.

use serde_json::Value;

use super::{
    diff::changelog_entry,
    style::{OutputStyle, TextColor},
    table::TextTable,
};

/// Lists the current versions first. `products` has each product's versions in order.
pub fn list(products: &[Value], style: &OutputStyle) -> String {
    let name = |product: &Value| format_value(&product["product"]).split('@').next().map(str::to_owned);
    let versions =
        Vec::from_iter(products.chunk_by(|one, other| name(one) == name(other)).filter_map(<[_]>::split_last));

    let mut table = TextTable::new(&["PRODUCT", "DESCRIPTION"]);
    for (current, _) in &versions {
        table.row(["product", "description"].map(|key| (TextColor::Plain, format_value(&current[key]))));
    }
    for (current, earlier) in &versions {
        let note = format!("Superseded by {}", format_value(&current["product"]));
        for product in *earlier {
            table.row([(TextColor::Dim, format_value(&product["product"])), (TextColor::Dim, note.clone())]);
        }
    }
    table.draw(style)
}

pub fn show(product: &Value, style: &OutputStyle) -> String {
    let items = |key: &str| product[key].as_array().into_iter().flatten();
    let mut sections =
        vec![format!("{}: {}\n", format_value(&product["product"]), format_value(&product["description"]))];
    let mut settings = TextTable::new(&["SETTING", "TYPE", "DEFAULT", "DESCRIPTION"]);
    for setting in items("settings") {
        let name = match setting["on"].as_str() {
            Some("members") => format!("{} (each member)", format_value(&setting["name"])),
            Some(role) => format!("{} (each {role} host)", format_value(&setting["name"])),
            None => format_value(&setting["name"]),
        };
        let kind = format_value(if setting["choices"].is_null() { &setting["type"] } else { &setting["choices"] });
        let default =
            if setting["required"] == true { "(required)".to_owned() } else { format_value(&setting["default"]) };
        settings.row([name, kind, default, format_value(&setting["description"])].map(|cell| (TextColor::Plain, cell)));
    }
    sections.push(settings.draw(style));
    if items("runbooks").next().is_some() {
        let mut runbooks = TextTable::new(&["RUNBOOK", "DESCRIPTION"]);
        for runbook in items("runbooks") {
            runbooks.row(["name", "description"].map(|key| (TextColor::Plain, format_value(&runbook[key]))));
        }
        sections.push(runbooks.draw(style));
    }
    for (key, label) in [("hooks", "Hooks"), ("secrets", "Secrets")] {
        let names: Vec<String> = items(key).map(format_value).collect();
        sections.extend((!names.is_empty()).then(|| format!("{label}: {}\n", names.join(", "))));
    }
    let changelog = items("changelog").map(|entry| {
        let (version, summary) = (format!("version {}", entry["version"]), format_value(&entry["summary"]));
        let is_safety_fix = entry["earlier_versions_unsafe"] == true;
        changelog_entry(2, &version, &summary, is_safety_fix, entry["after_upgrade"].as_str(), style)
    });
    let changelog: String = changelog.collect();
    sections.extend((!changelog.is_empty()).then(|| format!("Changelog:\n{changelog}")));
    sections.extend(items("examples").map(|example| format!("Example:\n{}", format_value(example))));
    sections.join("\n")
}

fn format_value(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(items) => format!("[{}]", items.iter().map(format_value).collect::<Vec<_>>().join(", ")),
        other => other.to_string(),
    }
}
