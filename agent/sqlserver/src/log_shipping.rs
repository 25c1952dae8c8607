//! Log shipping: setup, reading a secondary's state, and failing over to it. Each action has its own file.

pub mod apply;
pub mod backup_alert;
pub mod copy;
pub mod directory;
pub mod diverged;
pub mod fence;
mod health;
pub mod job;
pub mod primary;
pub mod record;
pub mod recover;
pub mod recovery_marker;
pub mod remove;
pub mod secondary;
pub mod state;

use baton_encoding::join_truncated;
use serde_json::{Value, json};

use super::chain::SkippedBackup;

/// Maximum number of list entries in a task's result data, whose size is limited. The task's text output still lists
/// all entries.
const LISTED_MAX: usize = 40;

/// Builds a JSON object with the total number of items and the first `LISTED_MAX` of them.
fn truncated_list_json(items: Vec<Value>) -> Value {
    let count = items.len();
    json!({ "count": count, "first": items.into_iter().take(LISTED_MAX).collect::<Vec<_>>() })
}

pub(super) fn skipped_json(skipped: &[SkippedBackup]) -> Value {
    truncated_list_json(skipped.iter().map(|file| json!({ "file": file.place, "why": file.why })).collect())
}

/// Formats the skipped files as a summary suffix.
pub(super) fn format_skipped(skipped: &[SkippedBackup]) -> String {
    const SHOWN: usize = 3;
    if skipped.is_empty() {
        return String::new();
    }
    let named = skipped.iter().map(|file| format!("{} ({})", file.place, file.why));
    format!("; skipped: {}", join_truncated(named, SHOWN))
}
