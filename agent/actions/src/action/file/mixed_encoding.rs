//! Decodes and encodes text files that are partly UTF-8 and partly in another encoding. Valid UTF-8 is decoded
//! normally. Every other byte is mapped to a placeholder character, so that it can be written back unchanged.

use regex::bytes::Regex;

/// The placeholder code point for the undecodable byte 0x00. The last 256 code points of Unicode serve as placeholders
/// for the 256 byte values.
const RAW_BYTE_BASE: u32 = 0x10_ff00;
/// Minimum length of a non-ASCII word that counts as evidence that a file uses UTF-8. A single two-byte character could
/// match by chance in another encoding.
const UTF8_EVIDENCE_BYTES_MIN: usize = 3;

pub fn decode(bytes: &[u8]) -> String {
    let stray =
        |byte: &u8| char::from_u32(RAW_BYTE_BASE + u32::from(*byte)).expect("every placeholder is a valid code point");
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(stray));
    }
    text
}

pub fn encode(text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    for character in text.chars() {
        match u32::from(character).checked_sub(RAW_BYTE_BASE) {
            Some(byte) => bytes.push(byte as u8),
            None => bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    bytes
}

/// Whether an edit may assume UTF-8 for its non-ASCII words, although the file mixes encodings. `text` is the result of
/// [`decode`].
///
/// The assumption is safe if the file already contains one of those words in UTF-8. It is also safe if the edit writes
/// no non-ASCII words, and the file does not contain the searched ones in any encoding.
pub fn can_assume_utf8(bytes: &[u8], text: &str, searched: &[&str], written: &[&str]) -> bool {
    let (searched, written) = (non_ascii_words(searched), non_ascii_words(written));
    let mut words = searched.iter().chain(&written);
    words.any(|word| word.len() >= UTF8_EVIDENCE_BYTES_MIN && text.contains(*word))
        || (written.is_empty() && !searched.iter().any(|word| may_contain_word(bytes, word)))
}

fn non_ascii_words<'a>(texts: &[&'a str]) -> Vec<&'a str> {
    let is_separator = |character: char| character.is_ascii() && !character.is_ascii_alphanumeric();
    texts.iter().flat_map(|text| text.split(is_separator)).filter(|word| !word.is_ascii()).collect()
}

/// Whether `bytes` could contain `word` in any ASCII-compatible encoding. This assumes that a non-ASCII character takes
/// up to four bytes, of which the first is non-ASCII.
fn may_contain_word(bytes: &[u8], word: &str) -> bool {
    let letters = word.chars().map(|character| match character.is_ascii() {
        true => character.to_string(),
        false => r"[\x80-\xff][\x00-\xff]{0,3}".to_owned(),
    });
    Regex::new(&format!("(?i-u){}", letters.collect::<String>())).map_or(true, |word| word.is_match(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mixed_encoding_round_trips_every_byte() {
        let bytes = b"K\xc3\xb6ln K\xf6ln \xff\xc3 \xe2\x82";
        let text = decode(bytes);
        assert!(text.starts_with("Köln K") && text.matches("Köln").count() == 1, "{text:?}");
        assert_eq!(encode(&text), bytes);
    }

    #[test]
    fn mixed_encoding_file_is_edited_as_utf8_only_when_unambiguous() {
        let cases: [(&[u8], &str, &str, bool); 7] = [
            (b"# Gr\xf6\xdfe\ncity=K\xc3\xb6ln\n", "Köln", "Bonn", true),
            (b"# Gr\xf6\xdfe\ncity=K\xc3\xb6ln\n", "Bonn", "Köln", true),
            // "Köln" has already been replaced with "Bonn", so nothing needs to be written.
            (b"# Gr\xf6\xdfe\ncity=Bonn\n", "Köln", "Bonn", true),
            // "Köln" would have to be written, but the file does not show which encoding to use.
            (b"# Gr\xf6\xdfe\ncity=Bonn\n", "Bonn", "Köln", false),
            // The file contains "Köln" in Latin-1, not in UTF-8.
            (b"city=K\xf6ln\n", "Köln", "Bonn", false),
            (b"city=K\xf6ln\n", "KÖLN", "Bonn", false),
            (b"price=5 \x80\n", "5 €", "6", false),
        ];
        for (bytes, searched, written, expected) in cases {
            let actual = can_assume_utf8(bytes, &decode(bytes), &[searched], &[written]);
            assert_eq!(actual, expected, "{searched} {written} {bytes:?}");
        }
    }
}
