//! Tests of `file.edit`.

use baton_agent_host::secrets::Secret;
use baton_model::{action::file::edit::FileEditParams, outcome::Fault};
use serde_json::{Value, json};

use super::StructuredFileEdit;

mod action;
mod encodings;
mod formats;
mod generated;

/// Applies a step to the content of a file with this extension.
fn edit_bytes(extension: &str, bytes: &[u8], mut params: Value) -> Result<Vec<u8>, Fault> {
    params["path"] = json!(format!("/etc/app.{extension}"));
    let params: FileEditParams = serde_json::from_value(params).unwrap();
    let texts: Vec<Secret> = params.set.values().map(|value| Secret::new(value.to_text().to_string())).collect();
    Ok(StructuredFileEdit::new(&params)?.apply(bytes, &texts)?.bytes)
}

fn edit(extension: &str, text: &str, params: Value) -> Result<String, Fault> {
    edit_bytes(extension, text.as_bytes(), params).map(|bytes| String::from_utf8(bytes).unwrap())
}

fn set(key: &str, value: impl Into<Value>) -> Value {
    json!({ "set": { key: value.into() } })
}

fn create(key: &str, value: impl Into<Value>) -> Value {
    json!({ "set": { key: value.into() }, "create": true })
}

fn unset(key: &str) -> Value {
    json!({ "unset": [key] })
}
