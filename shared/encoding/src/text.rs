//! Formats bytes as hexadecimal, and shortens text and lists for messages.
//!
//! The engine stores these results in the replicated state, so their format must not change.

/// Formats bytes as lower-case hexadecimal.
pub fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Keeps at most `bytes_max` bytes, and appends `…` if the text was longer.
pub fn truncate_bytes(text: &str, bytes_max: usize) -> String {
    let end = text.floor_char_boundary(bytes_max);
    if end == text.len() { text.to_owned() } else { format!("{}…", &text[..end]) }
}

/// Keeps at most `chars_max` characters, and appends `…` if the text was longer.
pub fn truncate_chars(text: &str, chars_max: usize) -> String {
    truncate_bytes(text, text.chars().take(chars_max).map(char::len_utf8).sum())
}

/// Joins the first `items_max` items and counts the rest: `a, b and 3 more`.
pub fn join_truncated(items: impl IntoIterator<Item: ToString>, items_max: usize) -> String {
    let mut items = items.into_iter().fuse();
    let shown = items.by_ref().take(items_max).map(|item| item.to_string()).collect::<Vec<_>>().join(", ");
    match items.count() {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

/// Keeps the first `items_max` items, and replaces the rest with one item such as `3 more`.
pub fn truncate_list(mut items: Vec<String>, items_max: usize) -> Vec<String> {
    if items.len() > items_max {
        let more = items.split_off(items_max).len();
        items.push(format!("{more} more"));
    }
    items
}
