//! Edits the bytes of a Java `.properties` file in memory. This module does no I/O.
//!
//! Comments, key order, spacing, line endings, escapes and a missing final newline are preserved byte for byte.
//!
//! The syntax is that of `java.util.Properties.load`. Comments start with `#` or `!`. The separator is `=`, `:` or
//! white space. Backslash escapes include `\uXXXX`. A line continues if it ends in an odd number of backslashes. For a
//! duplicate key, the last value wins.
//!
//! Java decodes a stream as Latin-1, but many files are saved as UTF-8 and some programs read them that way. Keys and
//! values are therefore matched as UTF-8, and written in a form that is the same in both encodings.

use super::escapes::{decode_with_charset, encode_key, encode_value, is_blank, leading_blank_len, raw_text};

mod list;
mod similar_items;

use list::CommaSeparatedValue;

/// The UTF-8 byte order mark. Java treats it as part of the first key.
const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";

/// A properties file, split losslessly into lines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PropertiesDocument {
    pieces: Vec<PropertiesFileLine>,
    /// Whether the file is valid UTF-8. If so, its non-ASCII characters are ambiguous, because some programs read the
    /// file as UTF-8 and others as Latin-1.
    utf8: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum PropertiesFileLine {
    /// A comment or a blank line, with its line ending.
    Other(Vec<u8>),
    Entry(PropertyEntry),
}

/// One key-value entry of a properties file, which may span several lines. Its bytes are the concatenation of the
/// fields `before`, `key`, `separator`, `value` and `end`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PropertyEntry {
    before: Vec<u8>,
    key: Vec<u8>,
    separator: Vec<u8>,
    value: Vec<u8>,
    end: Vec<u8>,
}

impl PropertiesDocument {
    /// Parses a properties file. Any input is accepted, and [`PropertiesDocument::to_bytes`] reproduces it exactly.
    pub fn parse(bytes: &[u8]) -> Self {
        let mut pieces = Vec::new();
        let mut rest = bytes;
        while !rest.is_empty() {
            let bom_len = if pieces.is_empty() && rest.starts_with(UTF8_BOM) { UTF8_BOM.len() } else { 0 };
            let start = bom_len + leading_blank_len(&rest[bom_len..]);
            let is_entry = match &rest[start..] {
                [] | [b'#' | b'!' | b'\n' | b'\r', ..] => false,
                // A line that contains only a backslash does not begin an entry. The next line is parsed on its own,
                // not as a continuation.
                [b'\\', after @ ..] => !after.is_empty() && line_ending_len(after) == 0,
                _ => true,
            };
            let (content, end) = if is_entry { logical_line(rest) } else { physical_line(rest) };
            let (line, after) = rest.split_at(content + end);
            pieces.push(match is_entry {
                true => PropertiesFileLine::Entry(PropertyEntry::parse(start, &line[..content], &line[content..])),
                false => PropertiesFileLine::Other(line.to_vec()),
            });
            rest = after;
        }
        Self { pieces, utf8: std::str::from_utf8(bytes).is_ok() }
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for piece in &self.pieces {
            match piece {
                PropertiesFileLine::Other(line) => bytes.extend_from_slice(line),
                PropertiesFileLine::Entry(entry) => entry.write(&mut bytes),
            }
        }
        bytes
    }

    /// The effective, unescaped value of a key.
    pub fn get(&self, key: &str) -> Option<String> {
        self.entries()
            .rev()
            .find(|entry| entry.has_key(key, self.utf8))
            .map(|entry| decode_with_charset(&entry.value, self.utf8))
    }

    /// All values of a key, each in both raw and unescaped form.
    pub fn value_representations(&self, key: &str) -> Vec<String> {
        let entries = self.entries().filter(|entry| entry.has_key(key, self.utf8));
        entries
            .flat_map(|entry| {
                [raw_text(&entry.value, self.utf8).into_owned(), decode_with_charset(&entry.value, self.utf8)]
            })
            .collect()
    }

    /// Returns the keys and values as Java would load them from a byte stream, which it decodes as Latin-1.
    #[cfg(test)]
    fn java_entries(&self) -> Vec<(String, String)> {
        let bom_len =
            |entry: &PropertyEntry| if entry.has_bom() { decode_with_charset(UTF8_BOM, false) } else { String::new() };
        self.entries()
            .map(|entry| {
                (bom_len(entry) + &decode_with_charset(&entry.key, false), decode_with_charset(&entry.value, false))
            })
            .collect()
    }

    /// Sets the value wherever the key appears, or adds the key at the end. Returns whether anything changed.
    pub fn set(&mut self, key: &str, value: &str) -> bool {
        let (mut exists, mut changed) = (false, false);
        let (utf8, end) = (self.utf8, self.line_end());
        for entry in self.entries_mut().filter(|entry| entry.has_key(key, utf8)) {
            exists = true;
            changed |= entry.normalize_key(utf8, &end);
            if !(is_unambiguous(&entry.value, utf8) && decode_with_charset(&entry.value, utf8) == value) {
                entry.set_value(value);
                changed = true;
            }
        }
        if !exists {
            self.append(key, value);
        }
        changed || !exists
    }

    /// Removes every occurrence of a key. If only the last were removed, an earlier one would take effect.
    pub fn unset(&mut self, key: &str) -> bool {
        let (utf8, end) = (self.utf8, self.line_end());
        let is_target =
            |piece: &PropertiesFileLine| matches!(piece, PropertiesFileLine::Entry(entry) if entry.has_key(key, utf8));
        let changed = self.pieces.iter().any(is_target);
        // If the removed entry starts with the file's byte order mark, keep the mark on a line of its own.
        if let Some(PropertiesFileLine::Entry(first)) = self.pieces.first()
            && first.has_bom()
            && first.has_key(key, utf8)
        {
            self.pieces.insert(0, PropertiesFileLine::Other([UTF8_BOM, &end].concat()));
        }
        self.pieces.retain(|piece| !is_target(piece));
        changed
    }

    /// Removes an item from the comma-separated values of one key, or of every key (`*`). The other items keep their
    /// order and spacing.
    pub fn remove_from_list(&mut self, key: &str, item: &str) -> bool {
        let utf8 = self.utf8;
        let mut changed = false;
        for entry in self.entries_mut().filter(|entry| key == "*" || entry.has_key(key, utf8)) {
            changed |= entry.remove_item(item, utf8);
        }
        changed
    }

    /// Adds a missing item to the comma-separated value wherever the key appears. A missing key is added.
    pub fn add_to_list(&mut self, key: &str, item: &str) -> bool {
        let (mut exists, mut changed) = (false, false);
        let (utf8, end) = (self.utf8, self.line_end());
        for entry in self.entries_mut().filter(|entry| entry.has_key(key, utf8)) {
            exists = true;
            changed |= entry.normalize_key(utf8, &end);
            changed |= entry.add_item(item, utf8);
        }
        if !exists {
            self.append(key, item);
        }
        changed || !exists
    }

    fn append(&mut self, key: &str, value: &str) {
        let end = self.line_end();
        let last_end = match self.pieces.last_mut() {
            Some(PropertiesFileLine::Other(line)) if !ends_line(line) => Some(line),
            Some(PropertiesFileLine::Entry(entry)) if entry.end.is_empty() => Some(&mut entry.end),
            _ => None,
        };
        // If the file has no trailing newline, do not add one.
        let lacks_newline = last_end.is_some();
        if let Some(last_end) = last_end {
            last_end.extend_from_slice(&end);
        }
        // If the last entry ends in a backslash, it would continue into the appended entry. Insert a blank line between
        // them to prevent that.
        if let Some(PropertiesFileLine::Entry(entry)) = self.pieces.last_mut()
            && entry.ends_with_continuation()
        {
            entry.end.extend_from_slice(&end);
        }
        let entry = PropertyEntry {
            before: Vec::new(),
            key: encode_key(key),
            separator: b"=".to_vec(),
            value: encode_value(value, false),
            end: if lacks_newline { Vec::new() } else { end },
        };
        self.pieces.push(PropertiesFileLine::Entry(entry));
    }

    /// The line ending that the file uses; LF for a new file.
    fn line_end(&self) -> Vec<u8> {
        let ended = self.pieces.iter().rev().find_map(|piece| {
            let line = match piece {
                PropertiesFileLine::Other(line) => line,
                PropertiesFileLine::Entry(entry) => &entry.end,
            };
            [b"\r\n".as_slice(), b"\n", b"\r"].into_iter().find(|end| line.ends_with(end))
        });
        ended.unwrap_or(b"\n").to_vec()
    }

    fn entries(&self) -> impl DoubleEndedIterator<Item = &PropertyEntry> {
        self.pieces.iter().filter_map(|piece| match piece {
            PropertiesFileLine::Entry(entry) => Some(entry),
            PropertiesFileLine::Other(_) => None,
        })
    }

    fn entries_mut(&mut self) -> impl DoubleEndedIterator<Item = &mut PropertyEntry> {
        self.pieces.iter_mut().filter_map(|piece| match piece {
            PropertiesFileLine::Entry(entry) => Some(entry),
            PropertiesFileLine::Other(_) => None,
        })
    }
}

impl PropertyEntry {
    /// Parses one logical line into an entry. `start` is the offset in `line` at which the key begins.
    fn parse(start: usize, line: &[u8], end: &[u8]) -> Self {
        let mut at = start;
        while at < line.len() {
            match line[at] {
                b'\\' => at += escape_len(&line[at..]),
                b'=' | b':' => break,
                byte if is_blank(byte) => break,
                _ => at += 1,
            }
        }
        let at = at.min(line.len());
        let (key, rest) = (&line[start..at], &line[at..]);
        let mut separator = whitespace_len(rest);
        if matches!(rest.get(separator), Some(b'=' | b':')) {
            separator += 1;
            separator += whitespace_len(&rest[separator..]);
        }
        Self {
            before: line[..start].to_vec(),
            key: key.to_vec(),
            separator: rest[..separator].to_vec(),
            value: rest[separator..].to_vec(),
            end: end.to_vec(),
        }
    }

    fn write(&self, bytes: &mut Vec<u8>) {
        for part in [&self.before, &self.key, &self.separator, &self.value, &self.end] {
            bytes.extend_from_slice(part);
        }
    }

    fn has_key(&self, key: &str, utf8: bool) -> bool {
        // Compare a plain ASCII key without decoding it. Most keys are plain, and a file may have a million of them.
        if self.key.is_ascii() && !self.key.contains(&b'\\') {
            return self.key == key.as_bytes();
        }
        decode_with_charset(&self.key, utf8) == key
    }

    /// Whether the line starts with a byte order mark.
    fn has_bom(&self) -> bool {
        self.before.strip_prefix(UTF8_BOM).is_some_and(|blank| blank.iter().all(|byte| is_blank(*byte)))
    }

    /// Whether the separator contains `=` or `:`. White space alone is a separator too.
    fn has_explicit_separator(&self) -> bool {
        self.separator.iter().any(|byte| matches!(byte, b'=' | b':'))
    }

    /// Rewrites the key so that it reads the same in Latin-1 and in UTF-8, and moves a byte order mark to its own line.
    /// Returns whether anything changed.
    fn normalize_key(&mut self, utf8: bool, end: &[u8]) -> bool {
        let (has_bom, is_ambiguous) = (self.has_bom(), !is_unambiguous(&self.key, utf8));
        if is_ambiguous {
            self.key = encode_key(&decode_with_charset(&self.key, utf8));
        }
        if has_bom {
            self.before = [UTF8_BOM, end, &self.before[UTF8_BOM.len()..]].concat();
        }
        has_bom || is_ambiguous
    }

    fn set_value(&mut self, value: &str) {
        self.ensure_separator();
        self.value = encode_value(value, !self.has_explicit_separator());
    }

    /// Adds a separator after the key if the entry has none. A trailing backslash in the key is removed first, because
    /// it would escape the separator.
    fn ensure_separator(&mut self) {
        if self.separator.is_empty() {
            if ends_with_open_escape(&self.key) {
                self.key.pop();
            }
            self.separator = b"=".to_vec();
        }
    }

    fn remove_item(&mut self, item: &str, utf8: bool) -> bool {
        let Some(mut value) = CommaSeparatedValue::of(&self.value).without(|part| is_item(part, item, utf8)) else {
            return false;
        };
        // If only white space separates the key from the value, a leading `=` or `:` in the value would be parsed as
        // the separator.
        if !self.has_explicit_separator() && matches!(value.first(), Some(b'=' | b':')) {
            value.insert(0, b'\\');
        }
        self.value = value;
        true
    }

    fn add_item(&mut self, item: &str, utf8: bool) -> bool {
        let list = CommaSeparatedValue::of(&self.value);
        if let Some(at) = list.items.iter().position(|part| is_item(part, item, utf8)) {
            if is_unambiguous(list.items[at], utf8) {
                return false;
            }
            let from: usize = list.items[..at].iter().chain(&list.commas[..at]).map(|part| part.len()).sum();
            let (lead, to) = (whitespace_len(list.items[at]), from + list.items[at].len());
            self.value = [&self.value[..from + lead], &encode_value(item, false), &self.value[to..]].concat();
            return true;
        }
        if trimmed(&decode_with_charset(&self.value, utf8)).is_empty() {
            self.set_value(item);
            return true;
        }
        // Match the list's style: with or without white space after the comma.
        let (comma, is_spaced) = (list.commas.last().copied().unwrap_or(b",").to_vec(), list.is_spaced());
        // A trailing backslash in the value has no meaning, but it would escape the comma that is appended next, so
        // remove it.
        if ends_with_open_escape(&self.value) {
            self.value.pop();
        }
        // Append the comma after any trailing white space, because programs read that white space as part of the last
        // item.
        self.value.extend(comma);
        self.value.extend_from_slice(if is_spaced { b" " } else { b"" });
        self.value.extend(encode_value(item, false));
        true
    }

    /// Whether the entry ends in a line continuation.
    fn ends_with_continuation(&self) -> bool {
        ends_with_open_escape(&[self.key.as_slice(), &self.separator, &self.value].concat())
    }
}

/// Whether all programs read these bytes as the same text. This is false for non-ASCII bytes in a UTF-8 file, because
/// Java reads them as Latin-1.
fn is_unambiguous(raw: &[u8], utf8: bool) -> bool {
    raw.is_ascii() || !utf8
}

fn is_item(raw: &[u8], item: &str, utf8: bool) -> bool {
    trimmed(&decode_with_charset(raw, utf8)) == item
}

/// Trims like Java's `String.trim`.
fn trimmed(text: &str) -> &str {
    text.trim_matches(|letter: char| letter <= ' ')
}

fn ends_line(line: &[u8]) -> bool {
    matches!(line.last(), Some(b'\n' | b'\r'))
}

/// Whether `raw` ends in an unpaired backslash, which would escape a character appended to it.
fn ends_with_open_escape(raw: &[u8]) -> bool {
    raw.iter().rev().take_while(|byte| **byte == b'\\').count() % 2 == 1
}

/// The lengths of a line's content and of its line end.
fn physical_line(bytes: &[u8]) -> (usize, usize) {
    let content = bytes.iter().position(|byte| matches!(byte, b'\n' | b'\r')).unwrap_or(bytes.len());
    (content, line_ending_len(&bytes[content..]))
}

fn line_ending_len(bytes: &[u8]) -> usize {
    match bytes {
        [b'\r', b'\n', ..] => 2,
        [b'\r' | b'\n', ..] => 1,
        _ => 0,
    }
}

/// Returns the lengths of a logical line's content and of its line ending. Unlike [`physical_line`], this includes
/// continuation lines, which follow an odd number of backslashes.
fn logical_line(bytes: &[u8]) -> (usize, usize) {
    let mut from = 0;
    loop {
        let (content, end) = physical_line(&bytes[from..]);
        let stop = from + content;
        if !ends_with_open_escape(&bytes[from..stop]) || end == 0 || stop + end == bytes.len() {
            return (stop, end);
        }
        from = stop + end;
    }
}

/// Returns the length of the escape sequence at the start of `bytes`. For a line continuation, this includes the next
/// line's leading white space.
fn escape_len(bytes: &[u8]) -> usize {
    match line_ending_len(&bytes[1..]) {
        0 => 2,
        end => 1 + end + leading_blank_len(&bytes[1 + end..]),
    }
}

/// The length of the leading white space, across continuation lines.
fn whitespace_len(bytes: &[u8]) -> usize {
    let mut at = 0;
    while at < bytes.len() {
        if is_blank(bytes[at]) {
            at += 1;
        } else if bytes[at] == b'\\' && at + 1 < bytes.len() && line_ending_len(&bytes[at + 1..]) > 0 {
            at += escape_len(&bytes[at..]);
        } else {
            break;
        }
    }
    at
}

#[cfg(test)]
mod tests;
