//! Log shipping: setting it up, reading a secondary's state, and taking over from it. Each action
//! has a file of its own.

pub mod apply;
pub mod copy;
pub mod directory;
pub mod diverged;
pub mod health;
pub mod job;
pub mod primary;
pub mod record;
pub mod recover;
pub mod recovery_marker;
pub mod remove;
pub mod secondary;
pub mod state;

use serde_json::{Value, json};

use super::chain::LeftOut;

/// The most entries of a list in a task's data, which is limited. The task's output has all of them.
const LISTED_MAX: usize = 40;

/// The first entries of a list, and their total number.
fn listed(items: Vec<Value>) -> Value {
    let count = items.len();
    json!({ "count": count, "first": items.into_iter().take(LISTED_MAX).collect::<Vec<_>>() })
}

pub(super) fn left_out_data(left_out: &[LeftOut]) -> Value {
    listed(left_out.iter().map(|left| json!({ "file": left.place, "why": left.why })).collect())
}

/// The files that were left out, as part of a summary.
pub(super) fn left_out_words(left_out: &[LeftOut]) -> String {
    const SHOWN: usize = 3;
    if left_out.is_empty() {
        return String::new();
    }
    let named: Vec<String> = left_out.iter().take(SHOWN).map(|left| format!("{} ({})", left.place, left.why)).collect();
    let more = if left_out.len() > SHOWN { format!(" and {} more", left_out.len() - SHOWN) } else { String::new() };
    format!("; left out: {}{more}", named.join(", "))
}
