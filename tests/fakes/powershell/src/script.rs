//! Parses the PowerShell script that Baton sends. The script must match the template `expected.ps1` exactly, except for
//! one base64 data literal.
//!
//! A lenient parser would not catch mistakes in Baton's script. `expected.ps1` is deliberately a separate copy of that
//! script, so that any change to it must be reviewed here too.

use std::collections::BTreeMap;

use base64::{Engine, engine::general_purpose::STANDARD};
use serde::Deserialize;
use serde_json::{Map, Value};

const EXPECTED: &str = include_str!("expected.ps1");

/// The cmdlet invocation encoded in the script.
#[derive(Debug, Clone, PartialEq)]
pub struct CmdletCall {
    pub modules: Vec<String>,
    pub cmdlet: String,
    /// The cmdlet's parameters by name, with their values as a PowerShell hashtable would hold them.
    pub parameters: BTreeMap<String, Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PowerShellScriptPayload {
    modules: Vec<String>,
    cmdlet: String,
    parameters: EncodedParameterValue,
}

#[derive(Deserialize)]
#[serde(tag = "t", rename_all = "lowercase", deny_unknown_fields)]
enum EncodedParameterValue {
    Null,
    Text { v: String },
    Value { v: Value },
    List { v: Vec<EncodedParameterValue> },
    Map { v: Vec<EncodedHashtableEntry> },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EncodedHashtableEntry {
    k: String,
    v: EncodedParameterValue,
}

pub fn read(text: &str) -> Result<CmdletCall, String> {
    let (before, after) = EXPECTED.split_once("@DATA@").expect("the template has a data placeholder");
    let literal = text
        .strip_prefix(before)
        .and_then(|rest| rest.strip_suffix(after))
        .ok_or_else(|| format!("the script does not match expected.ps1:\n{text}"))?;
    if !literal.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte)) {
        return Err("the script data is not a single base64 literal".to_owned());
    }
    let bytes = STANDARD.decode(literal).map_err(|error| format!("the data is not base64: {error}"))?;
    let data: PowerShellScriptPayload =
        serde_json::from_slice(&bytes).map_err(|error| format!("cannot parse the script data: {error}"))?;
    let Value::Object(parameters) = data.parameters.value()? else {
        return Err("the cmdlet parameters are not a map".to_owned());
    };
    Ok(CmdletCall { modules: data.modules, cmdlet: data.cmdlet, parameters: parameters.into_iter().collect() })
}

impl EncodedParameterValue {
    fn value(self) -> Result<Value, String> {
        Ok(match self {
            EncodedParameterValue::Null => Value::Null,
            EncodedParameterValue::Text { v } => Value::String(strip_text_marker(&v)?),
            EncodedParameterValue::Value { v } if v.is_boolean() || v.is_number() => v,
            EncodedParameterValue::Value { v } => return Err(format!("{v} is not a boolean or a number")),
            EncodedParameterValue::List { v } => {
                Value::Array(v.into_iter().map(EncodedParameterValue::value).collect::<Result<_, _>>()?)
            }
            EncodedParameterValue::Map { v } => {
                let mut map = Map::new();
                for pair in v {
                    map.insert(strip_text_marker(&pair.k)?, pair.v.value()?);
                }
                Value::Object(map)
            }
        })
    }
}

fn strip_text_marker(text: &str) -> Result<String, String> {
    text.strip_prefix('=')
        .map(str::to_owned)
        .ok_or_else(|| format!("{text:?} lacks the \"=\" prefix and could be parsed as a date"))
}
