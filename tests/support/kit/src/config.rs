//! Checks the type of a TOML configuration file against a sample.

use serde::de::DeserializeOwned;

/// Finds configuration structs that lack `deny_unknown_fields`. Returns the names of the TOML tables in
/// `sample` that accept an unknown key. Only tables that are meant to allow arbitrary keys should be in the result.
pub fn tables_accepting_unknown_keys<T: DeserializeOwned>(sample: &str) -> Vec<String> {
    let root = table_of(sample);
    let name = |path: Vec<String>| if path.is_empty() { "(the file)".into() } else { path.join(".") };
    probe_unknown_keys::<T>(&root)
        .into_iter()
        .filter(|(_, rejection)| rejection.is_none())
        .map(|(path, _)| name(path))
        .collect()
}

/// Lists the settings of `T` that the TOML text `sample` does not contain, such as `log.filter`. If a
/// whole table is missing, only the table's name is listed.
pub fn keys_missing_from_sample<T: DeserializeOwned>(sample: &str) -> Vec<String> {
    let root = table_of(sample);
    let mut missing = Vec::new();
    for (mut path, rejection) in probe_unknown_keys::<T>(&root) {
        let rejection = rejection.unwrap_or_default();
        // serde's error message quotes the unknown key first, followed by all expected keys. Skip the unknown key.
        for key in rejection.split('`').skip(3).step_by(2) {
            path.push(key.to_owned());
            if value_at(&mut root.clone(), &path).is_none() {
                missing.push(path.join("."));
            }
            path.pop();
        }
    }
    missing
}

fn table_of(sample: &str) -> toml::Value {
    toml::Value::Table(toml::from_str(sample).expect("the sample is TOML"))
}

/// Tests which TOML tables reject unknown keys. For each table in the valid configuration `root`, adds an unknown key
/// and parses the result. Returns each table's path and the parse error, or `None` if the key was accepted.
fn probe_unknown_keys<T: DeserializeOwned>(root: &toml::Value) -> Vec<(Vec<String>, Option<String>)> {
    root.clone().try_into::<T>().map(drop).unwrap_or_else(|error| panic!("the sample is not valid: {error}"));
    let mut paths = vec![Vec::new()];
    collect_tables(root, &mut Vec::new(), &mut paths);
    let add_unknown_key = |path: Vec<String>| {
        let mut modified = root.clone();
        let table = value_at(&mut modified, &path).and_then(toml::Value::as_table_mut);
        let table = table.expect("the path was collected from the same value");
        table.insert("no-type-has-this-key".into(), toml::Value::Integer(1));
        let rejection = modified.try_into::<T>().err().map(|error| error.message().to_owned());
        (path, rejection)
    };
    paths.into_iter().map(add_unknown_key).collect()
}

/// Returns the TOML value at this key path. Array indices in the path start at 0.
fn value_at<'a>(root: &'a mut toml::Value, path: &[String]) -> Option<&'a mut toml::Value> {
    path.iter().try_fold(root, |value, step| match value {
        toml::Value::Table(table) => table.get_mut(step),
        toml::Value::Array(values) => values.get_mut(step.parse::<usize>().ok()?),
        _ => None,
    })
}

fn collect_tables(value: &toml::Value, path: &mut Vec<String>, found: &mut Vec<Vec<String>>) {
    let inner: Vec<(String, &toml::Value)> = match value {
        toml::Value::Table(table) => table.iter().map(|(key, value)| (key.clone(), value)).collect(),
        toml::Value::Array(values) => values.iter().enumerate().map(|(n, value)| (n.to_string(), value)).collect(),
        _ => return,
    };
    for (step, value) in inner {
        path.push(step);
        if value.is_table() {
            found.push(path.clone());
        }
        collect_tables(value, path, found);
        path.pop();
    }
}
