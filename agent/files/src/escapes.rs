//! Encodes and decodes the escapes of a `.properties` file. Decoding accepts any input: an invalid escape is taken
//! literally.

use std::borrow::Cow;

use encoding_rs::mem;

pub fn is_blank(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | 0x0c)
}

/// Returns the number of white space bytes at the start of `bytes`. Line endings do not count as white space.
pub fn leading_blank_len(bytes: &[u8]) -> usize {
    bytes.iter().take_while(|byte| is_blank(**byte)).count()
}

/// Unescapes a key or value. Non-ASCII bytes are decoded as UTF-8 if valid, and otherwise as Latin-1, the format's
/// original encoding.
pub fn decode(raw: &[u8]) -> String {
    decode_with_charset(raw, std::str::from_utf8(raw).is_ok())
}

/// Unescapes a key or value, decoding the bytes as UTF-8 or as Latin-1.
pub fn decode_with_charset(raw: &[u8], utf8: bool) -> String {
    let letters = raw_text(raw, utf8);
    if !letters.contains('\\') {
        return letters.into_owned();
    }
    let text = join_continuation_lines(&letters);
    let mut units: Vec<u16> = Vec::with_capacity(text.len());
    let mut rest = &*text;
    while let Some(c) = rest.chars().next() {
        rest = &rest[c.len_utf8()..];
        if c != '\\' {
            units.extend_from_slice(c.encode_utf16(&mut [0; 2]));
            continue;
        }
        let Some(escaped) = rest.chars().next() else { break };
        rest = &rest[escaped.len_utf8()..];
        match escaped {
            'n' => units.push(b'\n'.into()),
            't' => units.push(b'\t'.into()),
            'r' => units.push(b'\r'.into()),
            'f' => units.push(0x0c),
            'u' => match rest.get(..4).and_then(parse_hex_code_unit) {
                Some(unit) => {
                    units.push(unit);
                    rest = &rest[4..];
                }
                None => units.push(b'u'.into()),
            },
            other => units.extend_from_slice(other.encode_utf16(&mut [0; 2])),
        }
    }
    String::from_utf16_lossy(&units)
}

/// Decodes the bytes without processing escapes.
pub fn raw_text(raw: &[u8], utf8: bool) -> Cow<'_, str> {
    if utf8 { String::from_utf8_lossy(raw) } else { mem::decode_latin1(raw) }
}

/// Joins continuation lines: removes each backslash-newline and the white space after it.
fn join_continuation_lines(text: &str) -> Cow<'_, str> {
    if !text.contains(['\n', '\r']) {
        return text.into();
    }
    let (mut joined, mut rest) = (String::with_capacity(text.len()), text);
    while let Some(at) = rest.find('\\') {
        joined.push_str(&rest[..at]);
        let after = &rest[at + 1..];
        if let Some(next) = after.strip_prefix("\r\n").or_else(|| after.strip_prefix(['\n', '\r'])) {
            rest = next.trim_start_matches([' ', '\t', '\x0c']);
            continue;
        }
        let (escaped, next) = after.split_at(after.chars().next().map_or(0, char::len_utf8));
        joined.push('\\');
        joined.push_str(escaped);
        rest = next;
    }
    joined.push_str(rest);
    joined.into()
}

fn parse_hex_code_unit(digits: &str) -> Option<u16> {
    let are_digits = digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    u16::from_str_radix(digits, 16).ok().filter(|_| are_digits)
}

/// Escapes a property value with as few escapes as possible, so that a URL stays readable. `after_blank` is true if
/// only white space separates the value from its key.
pub fn encode_value(value: &str, after_blank: bool) -> Vec<u8> {
    let mut raw = Vec::new();
    for (at, c) in value.chars().enumerate() {
        match c {
            ' ' if at == 0 => raw.extend(b"\\ "),
            '=' | ':' if at == 0 && after_blank => raw.extend([b'\\', c as u8]),
            _ => encode_char(c, &mut raw),
        }
    }
    raw
}

pub fn encode_key(key: &str) -> Vec<u8> {
    let mut raw = Vec::new();
    for (at, c) in key.chars().enumerate() {
        match c {
            ' ' | '=' | ':' => raw.extend([b'\\', c as u8]),
            '#' | '!' if at == 0 => raw.extend([b'\\', c as u8]),
            _ => encode_char(c, &mut raw),
        }
    }
    raw
}

fn encode_char(c: char, raw: &mut Vec<u8>) {
    match c {
        '\\' => raw.extend(b"\\\\"),
        '\n' => raw.extend(b"\\n"),
        '\r' => raw.extend(b"\\r"),
        '\t' => raw.extend(b"\\t"),
        '\x0c' => raw.extend(b"\\f"),
        ' '..='~' => raw.push(c as u8),
        // Write the character as a `\uXXXX` escape, which programs decode identically whether they read the file as
        // Latin-1 or as UTF-8.
        _ => c.encode_utf16(&mut [0; 2]).iter().for_each(|unit| raw.extend(format!("\\u{unit:04X}").bytes())),
    }
}
