//! Mutates JSON fuzz inputs while keeping them valid JSON: a node is removed, duplicated, moved or given another type.
//! Invalid JSON would be rejected before it reached the code that interprets the values.

use serde_json::{Map, Number, Value};

use super::token;
use crate::rng::FuzzRng;

/// Mutates the JSON document in `bytes` in a few places. Any bytes before the document are kept. Returns `None` if
/// `bytes` contains no JSON document.
pub(super) fn mutate(bytes: &[u8], dictionary: &[Vec<u8>], rng: &mut FuzzRng) -> Option<Vec<u8>> {
    let begins = bytes.iter().position(|byte| matches!(byte, b'{' | b'['))?;
    let mut document: Value = serde_json::from_slice(&bytes[begins..]).ok()?;
    for _ in 0..=rng.below(4) {
        let copied = random_node(&mut document, rng).clone();
        let node = random_node(&mut document, rng);
        change(node, copied, dictionary, rng);
    }
    let mut whole = bytes[..begins].to_vec();
    whole.extend(document.to_string().into_bytes());
    Some(whole)
}

/// Picks a node at a random depth.
fn random_node<'v>(value: &'v mut Value, rng: &mut FuzzRng) -> &'v mut Value {
    let count = match &*value {
        Value::Array(items) => items.len(),
        Value::Object(fields) => fields.len(),
        _ => 0,
    };
    if count == 0 || rng.once_in(4) {
        return value;
    }
    let which = rng.below(count);
    let inner = match value {
        Value::Array(items) => items.get_mut(which),
        Value::Object(fields) => fields.values_mut().nth(which),
        _ => None,
    };
    random_node(inner.expect("the index is in range"), rng)
}

fn change(node: &mut Value, copied: Value, dictionary: &[Vec<u8>], rng: &mut FuzzRng) {
    let text = |rng: &mut FuzzRng| String::from_utf8_lossy(&token(dictionary, rng)).into_owned();
    match (rng.below(6), node) {
        (0, node) => *node = scalar(dictionary, rng),
        (1, node) => *node = copied,
        (2, Value::Array(items)) => drop(items.pop()),
        (3, Value::Array(items)) => items.push(copied),
        (2, Value::Object(fields)) => {
            let removed = fields.keys().nth(rng.below(fields.len())).cloned();
            removed.map(|key| fields.remove(&key));
        }
        (3, Value::Object(fields)) => drop(fields.insert(text(rng), copied)),
        (_, Value::String(written)) => *written = text(rng),
        (_, Value::Number(number)) => *number = near(number, rng),
        (_, node) => *node = scalar(dictionary, rng),
    }
}

fn near(number: &Number, rng: &mut FuzzRng) -> Number {
    match (number.as_i64(), rng.below(3)) {
        (Some(value), 0) => value.wrapping_add(1).into(),
        (Some(value), 1) => value.wrapping_neg().into(),
        _ => rng.next_u64().into(),
    }
}

fn scalar(dictionary: &[Vec<u8>], rng: &mut FuzzRng) -> Value {
    match rng.below(9) {
        0 => Value::Null,
        1 => Value::Bool(rng.once_in(2)),
        2 => 0.into(),
        3 => i64::MIN.into(),
        4 => u64::MAX.into(),
        5 => serde_json::json!(1e300),
        6 => Value::Array(Vec::new()),
        7 => Value::Object(Map::new()),
        _ => String::from_utf8_lossy(&token(dictionary, rng)).into(),
    }
}
