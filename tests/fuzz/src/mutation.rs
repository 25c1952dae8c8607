//! Generates almost valid fuzz inputs by mutating real files and messages. The result depends only on the existing
//! inputs, the token dictionary and the random number generator.

use crate::rng::FuzzRng;

mod document;

/// The maximum length of a fuzz input. Longer inputs are truncated, because they find no new bugs. Generated inputs
/// that test deep nesting are exempt.
pub const BYTES_MAX: usize = 24 * 1024;
/// The maximum nesting depth of a generated, deeply nested fuzz input.
const NESTED_MAX: usize = 12_000;

/// Tokens that tend to break any parser.
const SPECIAL_TOKENS: &[&str] = &[
    "",
    "\0",
    "\n",
    "\r\n",
    "\t",
    " ",
    "'",
    "''",
    "\"",
    "\\",
    "\\u",
    "\\ud800",
    "${",
    "}",
    "$${",
    "${}",
    "{",
    "[",
    "]",
    "(",
    ")",
    ",",
    ":",
    ";",
    "--",
    "/*",
    "*/",
    "#",
    "=",
    "==",
    "!",
    "%",
    "0",
    "-1",
    "9223372036854775807",
    "-9223372036854775808",
    "18446744073709551616",
    "1e400",
    "0x",
    "NaN",
    "é",
    "ß",
    "\u{202e}",
    "\u{feff}",
    "\u{1f600}",
    "e\u{301}",
    "null",
    "true",
    "- ",
    ": ",
    "\n  ",
    "<<",
    "&a",
    "*a",
];

/// The opening and closing delimiters that are repeated to build deeply nested fuzz inputs.
const NESTING_DELIMITERS: &[(&str, &str)] = &[
    ("[", "]"),
    ("{", "}"),
    ("(", ")"),
    ("{\"a\":", "}"),
    ("{a: ", "}"),
    ("- ", ""),
    ("!", ""),
    ("-", ""),
    ("NOT ", ""),
    ("CASE WHEN ", " END"),
    ("SELECT (", ")"),
    ("BEGIN ", " END"),
    ("a.", ""),
    ("a ? ", " : b"),
    ("${", "}"),
    ("1+", ""),
    ("/*", "*/"),
    ("\n ", ""),
];

/// Builds the dictionary of tokens that mutations insert. A token is any run of letters, digits, `_`, `.` or `@` in the
/// seed corpus.
pub fn dictionary(corpus: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'@');
    let mut tokens: Vec<Vec<u8>> = corpus
        .iter()
        .flat_map(|text| text.split(|byte| !is_word(byte)))
        .filter(|word| (1..=40).contains(&word.len()))
        .map(<[u8]>::to_vec)
        .collect();
    tokens.sort_unstable();
    tokens.dedup();
    tokens
}

/// Generates the next fuzz input, usually by mutating one of the inputs in `pool`.
pub fn generate_case(pool: &[Vec<u8>], tokens: &[Vec<u8>], rng: &mut FuzzRng) -> Vec<u8> {
    if rng.once_in(40) {
        let length = rng.below(512);
        return (0..length).map(|_| rng.byte()).collect();
    }
    if rng.once_in(60) {
        return random_tokens(tokens, rng);
    }
    let mut bytes = rng.choose(pool).cloned().unwrap_or_default();
    if rng.once_in(2)
        && let Some(other) = document::mutate(&bytes, tokens, rng)
    {
        return other;
    }
    let max = if rng.once_in(4) { 24 } else { 4 };
    let steps = 1 + rng.below(max);
    for _ in 0..steps {
        mutate_once(&mut bytes, pool, tokens, rng);
    }
    bytes.truncate(BYTES_MAX);
    if rng.once_in(200) { nested(&bytes, tokens, rng) } else { bytes }
}

fn random_tokens(tokens: &[Vec<u8>], rng: &mut FuzzRng) -> Vec<u8> {
    let mut bytes = Vec::new();
    for _ in 0..rng.below(60) {
        bytes.extend(token(tokens, rng));
        if !rng.once_in(3) {
            bytes.push(b' ');
        }
    }
    bytes
}

fn token(tokens: &[Vec<u8>], rng: &mut FuzzRng) -> Vec<u8> {
    let word = || SPECIAL_TOKENS[0].as_bytes().to_vec();
    if rng.once_in(2) {
        rng.choose(tokens).cloned().unwrap_or_else(word)
    } else {
        rng.choose(SPECIAL_TOKENS).map_or_else(word, |text| text.as_bytes().to_vec())
    }
}

/// Generates a deeply nested input.
fn nested(inner: &[u8], tokens: &[Vec<u8>], rng: &mut FuzzRng) -> Vec<u8> {
    let Some((open, close)) = rng.choose(NESTING_DELIMITERS) else { return inner.to_vec() };
    let depth = 1 + rng.below(NESTED_MAX);
    let mut bytes = if rng.once_in(2) { inner[..inner.len().min(200)].to_vec() } else { Vec::new() };
    let before = if rng.once_in(2) { token(tokens, rng) } else { Vec::new() };
    let mut whole = before;
    (0..depth).for_each(|_| whole.extend_from_slice(open.as_bytes()));
    whole.append(&mut bytes);
    if !rng.once_in(3) {
        (0..depth).for_each(|_| whole.extend_from_slice(close.as_bytes()));
    }
    whole
}

/// A random position between two bytes.
fn random_position(bytes: &[u8], rng: &mut FuzzRng) -> usize {
    rng.below(bytes.len() + 1)
}

/// A random range, usually short.
fn random_range(bytes: &[u8], rng: &mut FuzzRng) -> std::ops::Range<usize> {
    let start = random_position(bytes, rng);
    let max = if rng.once_in(4) { bytes.len() } else { 16 };
    start..(start + rng.below(max + 1)).min(bytes.len())
}

/// The range of a random line.
fn random_line(bytes: &[u8], rng: &mut FuzzRng) -> std::ops::Range<usize> {
    let at = random_position(bytes, rng);
    let start = bytes[..at].iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
    let end = bytes[at..].iter().position(|byte| *byte == b'\n').map_or(bytes.len(), |end| at + end + 1);
    start..end
}

fn mutate_once(bytes: &mut Vec<u8>, pool: &[Vec<u8>], tokens: &[Vec<u8>], rng: &mut FuzzRng) {
    match rng.below(11) {
        0 => {
            let at = rng.below(bytes.len());
            let mask = 1 << rng.below(8);
            if let Some(byte) = bytes.get_mut(at) {
                *byte ^= mask;
            }
        }
        1 => {
            let (at, fresh) = (rng.below(bytes.len()), rng.byte());
            if let Some(byte) = bytes.get_mut(at) {
                *byte = fresh;
            }
        }
        2 => drop(bytes.drain(random_range(bytes, rng))),
        3 => drop(bytes.drain(random_line(bytes, rng))),
        4 => {
            let copied = bytes[random_line(bytes, rng)].to_vec();
            let at = random_line(bytes, rng).start;
            bytes.splice(at..at, copied);
        }
        5 => {
            let copied = bytes[random_range(bytes, rng)].to_vec();
            let at = random_position(bytes, rng);
            bytes.splice(at..at, copied);
        }
        6 => {
            let at = random_position(bytes, rng);
            bytes.splice(at..at, token(tokens, rng));
        }
        7 => {
            let range = random_range(bytes, rng);
            bytes.splice(range, token(tokens, rng));
        }
        // This mutation replaces a whole word, which preserves the structure of the input.
        8 => {
            let at = random_position(bytes, rng);
            let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
            let start = bytes[..at].iter().rposition(|byte| !is_word(byte)).map_or(0, |end| end + 1);
            let end = bytes[at..].iter().position(|byte| !is_word(byte)).map_or(bytes.len(), |end| at + end);
            bytes.splice(start..end, token(tokens, rng));
        }
        9 => {
            let Some(other) = rng.choose(pool) else { return };
            let copied = other[random_range(other, rng)].to_vec();
            let range = random_range(bytes, rng);
            bytes.splice(range, copied);
        }
        _ => bytes.truncate(random_position(bytes, rng)),
    }
}
