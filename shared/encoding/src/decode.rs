//! Decodes a file's bytes as UTF-8, or as UTF-16 with a byte order mark.

use std::borrow::Cow;

use encoding_rs::{Encoding, UTF_16BE, UTF_16LE, WINDOWS_1252};

/// The advice shown to the user with a [`TextDecodingError`].
pub const REMEDY: &str = "save the file as UTF-8";

/// The cause and position of a failure to decode a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TextDecodingError {
    /// 1-based line number.
    pub line: usize,
    /// 1-based column, in characters.
    pub column: usize,
    /// Human-readable description of the problem.
    pub message: String,
}

/// Decodes a file's bytes as text. UTF-8 is returned unchanged, including its byte order mark, so that it still equals
/// a stored copy of the file.
pub fn decode(bytes: Vec<u8>) -> Result<String, TextDecodingError> {
    let error_at_start = |message: &str| TextDecodingError { line: 1, column: 1, message: message.to_owned() };
    match bytes.as_slice() {
        [0xFF, 0xFE, 0, 0, ..] | [0, 0, 0xFE, 0xFF, ..] => Err(error_at_start("the file is saved as UTF-32")),
        [0xFF, 0xFE, rest @ ..] => decode_utf16(rest, UTF_16LE),
        [0xFE, 0xFF, rest @ ..] => decode_utf16(rest, UTF_16BE),
        // In UTF-16, every other byte of ASCII text is 0.
        [0, 1..=255, ..] | [1..=255, 0, ..] => {
            Err(error_at_start("the file is saved as UTF-16 without a byte order mark"))
        }
        _ => String::from_utf8(bytes)
            .map_err(|error| invalid_utf8_error(error.as_bytes(), error.utf8_error().valid_up_to())),
    }
}

fn decode_utf16(bytes: &[u8], encoding: &'static Encoding) -> Result<String, TextDecodingError> {
    let (text, is_malformed) = encoding.decode_without_bom_handling(bytes);
    if !is_malformed {
        return Ok(text.into_owned());
    }
    let (line, column) = end_position(text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default());
    Err(TextDecodingError {
        line,
        column,
        message: "the file starts with a UTF-16 byte order mark but contains invalid UTF-16".to_owned(),
    })
}

/// Builds the error for invalid UTF-8. `valid` is the number of valid bytes before the error.
fn invalid_utf8_error(bytes: &[u8], valid: usize) -> TextDecodingError {
    let (line, column) = end_position(&String::from_utf8_lossy(&bytes[..valid]));
    let byte = bytes[valid];
    let hint = windows_1252(byte).map_or_else(String::new, |character| format!(", in Windows-1252 {character:?}"));
    TextDecodingError { line, column, message: format!("the file is not valid UTF-8 (byte 0x{byte:02X}{hint})") }
}

/// Decodes a non-ASCII byte as Windows-1252, the most common legacy encoding in editors.
fn windows_1252(byte: u8) -> Option<char> {
    WINDOWS_1252.decode_without_bom_handling(&[byte]).0.chars().next().filter(|character| !character.is_control())
}

/// Returns the line and column just past the end of `text`.
fn end_position(text: &str) -> (usize, usize) {
    let text = normalize_line_endings(text.trim_start_matches('\u{feff}'));
    let last = text.rsplit('\n').next().unwrap_or_default();
    (text.matches('\n').count() + 1, last.chars().count() + 1)
}

/// Replaces each lone carriage return (the classic Mac OS line ending) with a line feed. Byte offsets are preserved.
pub fn normalize_line_endings(text: &str) -> Cow<'_, str> {
    if !text.split("\r\n").any(|line| line.contains('\r')) {
        return Cow::Borrowed(text);
    }
    let lines: Vec<String> = text.split("\r\n").map(|line| line.replace('\r', "\n")).collect();
    Cow::Owned(lines.join("\r\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "ort: Köln\nzahl: 1 €\n";

    /// Encodes `text` as UTF-16 with a byte order mark, like PowerShell's `>`. `order` sets the byte order.
    fn utf16(text: &str, order: fn(u16) -> [u8; 2]) -> Vec<u8> {
        std::iter::once(0xFEFF).chain(text.encode_utf16()).flat_map(order).collect()
    }

    #[test]
    fn utf8_and_utf16_with_bom_are_decoded() {
        let marked = format!("\u{feff}{TEXT}");
        for (bytes, text) in [
            (TEXT.as_bytes().to_vec(), TEXT),
            (marked.as_bytes().to_vec(), marked.as_str()),
            (utf16(TEXT, u16::to_le_bytes), TEXT),
            (utf16(TEXT, u16::to_be_bytes), TEXT),
            (utf16("𝄞", u16::to_le_bytes), "𝄞"),
            (vec![0xFF, 0xFE], ""),
            (Vec::new(), ""),
        ] {
            assert_eq!(decode(bytes).as_deref(), Ok(text));
        }
    }

    #[test]
    fn invalid_encoding_error_reports_position_and_byte() {
        let unmarked = utf16(TEXT, u16::to_le_bytes).split_off(2);
        let mut cut = utf16(TEXT, u16::to_le_bytes);
        cut.pop();
        let mut half_a_pair = utf16("a\nb", u16::to_le_bytes);
        half_a_pair.extend([0x00, 0xD8]);
        for (bytes, position, message) in [
            (b"ort: K\xF6ln\n".to_vec(), (1, 7), "(byte 0xF6, in Windows-1252 'ö')"),
            (b"\xEF\xBB\xBFa\r\nb\rc \x80".to_vec(), (3, 3), "(byte 0x80, in Windows-1252 '€')"),
            ("a: ö\nb: ".bytes().chain([0x81]).collect(), (2, 4), "(byte 0x81)"),
            (unmarked, (1, 1), "UTF-16 without a byte order mark"),
            (cut, (2, 10), "contains invalid UTF-16"),
            (half_a_pair, (2, 2), "contains invalid UTF-16"),
            (vec![0xFF, 0xFE, 0, 0, b'a', 0, 0, 0], (1, 1), "UTF-32"),
        ] {
            let error = decode(bytes).expect_err(message);
            assert_eq!((error.line, error.column), position, "{error:?}");
            assert!(error.message.contains(message), "{error:?}");
        }
    }

    #[test]
    fn lone_carriage_returns_become_line_feeds() {
        assert_eq!(normalize_line_endings("a\r\nb\rc\nd\r"), "a\r\nb\nc\nd\n");
        assert!(matches!(normalize_line_endings("a\r\nb\n"), Cow::Borrowed(_)));
    }
}
