//! Converts between JSON and CEL values. Integers stay integers; values that JSON cannot represent are rejected, never
//! rounded.

use std::{collections::HashMap, sync::Arc};

use cel::objects::{Key, Map};
use serde_json::Value;

use super::ExpressionErrorReason;

/// Converts JSON to CEL. Integers become `int` (`uint` if too large), other numbers `double`.
pub(super) fn from_json(value: &Value) -> cel::Value {
    match value {
        Value::Null => cel::Value::Null,
        Value::Bool(value) => cel::Value::Bool(*value),
        Value::Number(number) => match (number.as_i64(), number.as_u64()) {
            (Some(int), _) => cel::Value::Int(int),
            (None, Some(uint)) => cel::Value::UInt(uint),
            (None, None) => cel::Value::Float(number.as_f64().unwrap_or(f64::NAN)),
        },
        Value::String(text) => cel::Value::String(Arc::new(text.clone())),
        Value::Array(items) => cel::Value::List(Arc::new(items.iter().map(from_json).collect())),
        Value::Object(fields) => from_fields(fields.iter()),
    }
}

pub(super) fn from_fields<'a>(fields: impl Iterator<Item = (&'a String, &'a Value)>) -> cel::Value {
    let map: HashMap<Key, cel::Value> =
        fields.map(|(key, value)| (Key::String(Arc::new(key.clone())), from_json(value))).collect();
    cel::Value::Map(Map { map: Arc::new(map) })
}

/// Converts a CEL result to JSON, deducting its size from `budget`.
pub(super) fn to_json(value: &cel::Value, budget: &mut usize) -> Result<Value, ExpressionErrorReason> {
    consume_budget(budget, 8)?;
    Ok(match value {
        cel::Value::Null => Value::Null,
        cel::Value::Bool(value) => Value::Bool(*value),
        cel::Value::Int(value) => Value::from(*value),
        cel::Value::UInt(value) => Value::from(*value),
        cel::Value::Float(value) => serde_json::Number::from_f64(*value)
            .map(Value::Number)
            .ok_or_else(|| ExpressionErrorReason::NotFinite(value.to_string()))?,
        cel::Value::String(text) => {
            consume_budget(budget, text.len())?;
            Value::String(text.as_str().to_owned())
        }
        cel::Value::List(items) => {
            Value::Array(items.iter().map(|item| to_json(item, budget)).collect::<Result<_, _>>()?)
        }
        cel::Value::Map(map) => {
            let mut object = serde_json::Map::new();
            for (key, value) in map.map.iter() {
                let key = key.to_string();
                consume_budget(budget, key.len())?;
                object.insert(key, to_json(value, budget)?);
            }
            Value::Object(object)
        }
        other => {
            return Err(ExpressionErrorReason::Other(format!(
                "its value is a {}; it must be text, a number, true, false, a list or a map",
                other.type_of()
            )));
        }
    })
}

fn consume_budget(budget: &mut usize, size: usize) -> Result<(), ExpressionErrorReason> {
    *budget = budget.checked_sub(size).ok_or_else(|| {
        ExpressionErrorReason::Other(format!("its value is larger than {} KiB", super::RESULT_BYTES_MAX / 1024))
    })?;
    Ok(())
}

/// Returns a map's keys in sorted order, and any other value unchanged. CEL's map iteration order is unspecified, but
/// all coordinators must compute the same result.
pub(super) fn ordered(range: cel::Value) -> cel::Value {
    match range {
        cel::Value::Map(map) => {
            let mut keys: Vec<Key> = map.map.keys().cloned().collect();
            keys.sort();
            cel::Value::List(Arc::new(keys.into_iter().map(cel::Value::from).collect()))
        }
        other => other,
    }
}
