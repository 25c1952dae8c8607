//! Formats bytes as hexadecimal, and counts, quotes and shortens text for messages.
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

/// Truncates text to `width_max` characters, including the ellipsis.
pub fn truncate(text: &str, width_max: usize, ellipsis: &str) -> String {
    if text.chars().nth(width_max).is_none() {
        return text.to_owned();
    }
    let kept: String = text.chars().take(width_max.saturating_sub(ellipsis.chars().count())).collect();
    format!("{}{ellipsis}", kept.trim_end())
}

/// Formats a count with its noun, such as `3 hosts` or `1 host`.
pub fn count(number: usize, noun: &str) -> String {
    if number == 1 { format!("1 {noun}") } else { format!("{number} {noun}s") }
}

/// Quotes a word of a suggested command, because a shell would expand `5[edb]` as a glob.
pub fn shell_quote(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-/:@=,".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}
