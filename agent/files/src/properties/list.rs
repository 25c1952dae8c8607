//! Splits a comma-separated property value into items, and removes items together with their commas. The escapes `\,`
//! and `\u002C` count as commas too, as they do in Java.

use super::{escape_len, whitespace_len};
use crate::escapes::is_blank;

/// A property value split at its commas. The original bytes are `items[0] commas[0] items[1] …`.
pub struct CommaSeparatedValue<'a> {
    pub items: Vec<&'a [u8]>,
    pub commas: Vec<&'a [u8]>,
}

impl<'a> CommaSeparatedValue<'a> {
    pub fn of(value: &'a [u8]) -> Self {
        let mut list = Self { items: Vec::new(), commas: Vec::new() };
        let (mut from, mut at) = (0, 0);
        while at < value.len() {
            match comma_len(&value[at..]) {
                0 if value[at] == b'\\' => at += escape_len(&value[at..]),
                0 => at += 1,
                length => {
                    list.items.push(&value[from..at]);
                    list.commas.push(&value[at..at + length]);
                    at += length;
                    from = at;
                }
            }
        }
        list.items.push(&value[from..]);
        list
    }

    /// Whether the list has white space after its commas.
    pub fn is_spaced(&self) -> bool {
        self.items.get(1).and_then(|second| second.first()).is_some_and(|first| is_blank(*first))
    }

    /// Returns the property value with all matching items removed, or `None` if no item matches.
    pub fn without(mut self, is_match: impl Fn(&[u8]) -> bool) -> Option<Vec<u8>> {
        let count = self.items.len();
        // If the first item is removed, the second item becomes the first. Drop the white space that separated it from
        // the comma.
        let old_first = self.items[0];
        let lead = &old_first[..whitespace_len(old_first)];
        let mut is_moved = false;
        while let Some(at) = self.items.iter().position(|item| is_match(item)) {
            self.items.remove(at);
            is_moved |= at == 0;
            if !self.commas.is_empty() {
                self.commas.remove(at.saturating_sub(1));
            }
        }
        if self.items.len() == count {
            return None;
        }
        let mut value = Vec::new();
        if is_moved && let Some(first) = self.items.first_mut() {
            let item = *first;
            *first = &item[whitespace_len(item)..];
            value.extend_from_slice(lead);
        }
        for (at, item) in self.items.iter().enumerate() {
            if at > 0 {
                value.extend_from_slice(self.commas[at - 1]);
            }
            value.extend_from_slice(item);
        }
        Some(value)
    }
}

/// Returns the length of the plain or escaped comma at the start of `bytes`, or 0 if there is none.
fn comma_len(bytes: &[u8]) -> usize {
    match bytes {
        [b',', ..] => 1,
        [b'\\', b',', ..] => 2,
        [b'\\', b'u', b'0', b'0', b'2', b'c' | b'C', ..] => 6,
        _ => 0,
    }
}
