//! Binds parameters as PowerShell does: names are case-insensitive, unknown names get PowerShell's error message, and
//! values are converted or rejected.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::{cmdlet::CmdletError, script::CmdletCall};

/// The type of value that a parameter accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CmdletParameterType {
    Switch,
    /// A string value.
    Text,
    /// One of these values, case-insensitive.
    OneOf(&'static [&'static str]),
    /// A list of strings. Null clears the list; a map with Add, Remove or Replace modifies it.
    ListModifier,
    Hashtable,
}

pub struct BoundCmdletParameters<'a> {
    values: BTreeMap<&'static str, &'a Value>,
}

/// Common parameters of all cmdlets. Mutating cmdlets also have Confirm and WhatIf.
const COMMON: &[(&str, CmdletParameterType)] = &[
    ("Verbose", CmdletParameterType::Switch),
    ("Debug", CmdletParameterType::Switch),
    ("WarningAction", CmdletParameterType::Text),
];

impl<'a> BoundCmdletParameters<'a> {
    pub fn bind(call: &'a CmdletCall, known: &[(&'static str, CmdletParameterType)]) -> Result<Self, CmdletError> {
        let mut values = BTreeMap::new();
        for (given, value) in &call.parameters {
            let found = known.iter().chain(COMMON).find(|(name, _)| name.eq_ignore_ascii_case(given));
            let Some((name, kind)) = found else {
                let message = format!("A parameter cannot be found that matches parameter name '{given}'.");
                return Err((message, format!("NamedParameterNotFound,{}", call.cmdlet)));
            };
            check(name, *kind, value).map_err(|reason| {
                let message = format!("Cannot bind parameter '{name}'. {reason}");
                (message, format!("CannotConvertArgumentNoMessage,{}", call.cmdlet))
            })?;
            values.insert(*name, value);
        }
        Ok(Self { values })
    }

    /// Returns the string value of the parameter `name`, or `None` if it is missing or null.
    pub fn text(&self, name: &str) -> Option<&'a str> {
        self.values.get(name).and_then(|value| value.as_str())
    }
    pub fn given(&self, name: &str) -> Option<&'a Value> {
        self.values.get(name).copied()
    }
    pub fn switch(&self, name: &str) -> bool {
        self.values.get(name).is_some_and(|value| **value == Value::Bool(true))
    }
    /// Returns the value of a mandatory parameter. A missing parameter is an error, because a non-interactive shell
    /// cannot prompt for it.
    pub fn required(&self, name: &str, call: &CmdletCall) -> Result<&'a str, CmdletError> {
        self.text(name).ok_or_else(|| {
            let message =
                format!("Cannot process command because of one or more missing mandatory parameters: {name}.");
            (message, format!("MissingMandatoryParameter,{}", call.cmdlet))
        })
    }
}

fn check(name: &str, kind: CmdletParameterType, value: &Value) -> Result<(), String> {
    let good = match (kind, value) {
        (CmdletParameterType::Switch, Value::Bool(_))
        | (CmdletParameterType::Text, Value::String(_))
        | (CmdletParameterType::Hashtable, Value::Object(_)) => true,
        (CmdletParameterType::OneOf(names), Value::String(text)) => {
            if !names.iter().any(|known| known.eq_ignore_ascii_case(text)) {
                return Err(format!(
                    "Cannot convert value \"{text}\" to the type of {name}. Specify one of the following enumerator names and try \
                     again: {}",
                    names.join(", ")
                ));
            }
            true
        }
        (CmdletParameterType::ListModifier, Value::Null | Value::String(_)) => true,
        (CmdletParameterType::ListModifier, Value::Array(items)) => items.iter().all(Value::is_string),
        (CmdletParameterType::ListModifier, Value::Object(map)) => {
            map.keys().all(|key| ["add", "remove", "replace"].contains(&key.to_ascii_lowercase().as_str()))
        }
        _ => false,
    };
    if good { Ok(()) } else { Err(format!("Cannot convert {value} to the type required by the parameter.")) }
}
