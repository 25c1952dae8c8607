//! Code page 1252, the wire encoding of `varchar` and `char` under the server's collation. The standard library has no
//! such table.

/// The characters for bytes 0x80 to 0x9F. All other bytes equal their Unicode code point.
const HIGH: [char; 32] = [
    '€', '\u{81}', '‚', 'ƒ', '„', '…', '†', '‡', 'ˆ', '‰', 'Š', '‹', 'Œ', '\u{8D}', 'Ž', '\u{8F}', '\u{90}', '‘', '’',
    '“', '”', '•', '–', '—', '˜', '™', 'š', '›', 'œ', '\u{9D}', 'ž', 'Ÿ',
];

pub fn decode(bytes: &[u8]) -> String {
    bytes
        .iter()
        .map(|byte| match byte {
            0x80..=0x9F => HIGH[usize::from(byte - 0x80)],
            other => char::from(*other),
        })
        .collect()
}

/// Encodes text in code page 1252. As in SQL Server, characters outside the code page become a question mark.
pub fn encode(text: &str) -> Vec<u8> {
    text.chars()
        .map(|character| match HIGH.iter().position(|high| *high == character) {
            Some(position) => 0x80 + u8::try_from(position).expect("the table has 32 entries"),
            None => match u8::try_from(u32::from(character)) {
                Ok(0x80..=0x9F) | Err(_) => b'?',
                Ok(byte) => byte,
            },
        })
        .collect()
}
