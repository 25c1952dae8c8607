//! Detects a text file's encoding and byte order mark. Edits work on decoded text, and untouched content is written
//! back byte for byte. The encoding is never guessed: if it is ambiguous for a character, the runbook must specify it.

use std::borrow::Cow;

use baton_model::outcome::Fault;
use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE, mem};

/// The UTF-32 byte order mark. Its first two bytes are the same as the UTF-16 byte order mark.
const UTF32_BOM: &[u8] = b"\xff\xfe\0\0";
/// How many pairs of bytes are read to detect UTF-16.
const UTF16_SAMPLE_PAIRS: usize = 2048;

/// The decoded text of a file, with its encoding.
#[derive(Debug)]
pub struct DecodedFile<'a> {
    bytes: &'a [u8],
    /// The length of the byte order mark.
    bom_len: usize,
    charset: FileCharset,
    text: Cow<'a, str>,
}

/// The character set of a decoded file, which determines how non-ASCII characters are written back.
#[derive(Debug, Clone, Copy)]
enum FileCharset {
    Known(&'static Encoding),
    /// The file's encoding is unknown. The edit itself uses only ASCII text, so each byte can be decoded as the code
    /// point with the same value.
    Unknown,
}

impl<'a> DecodedFile<'a> {
    /// Decodes a file. `declared` is the encoding given in the runbook, which applies if the file has no byte order
    /// mark.
    ///
    /// `searched` and `written` are the texts that the edit looks for and inserts. They may contain non-ASCII
    /// characters only if the file's encoding is known.
    pub fn read(
        path: &str,
        bytes: &'a [u8],
        declared: Option<&str>,
        searched: &[&str],
        written: &[&str],
    ) -> Result<Self, Fault> {
        let declared = declared.map(|name| lookup_encoding(path, name)).transpose()?;
        if bytes.starts_with(UTF32_BOM) {
            return Err(encoding_error(path, "is encoded as UTF-32, which is not supported"));
        }
        let (encoding, mark) = match Encoding::for_bom(bytes) {
            Some(marked) => marked,
            None if declared.is_none() && is_utf16_without_bom(bytes) => {
                return Err(encoding_error(path, "appears to be UTF-16 without a byte order mark"));
            }
            None => (declared.unwrap_or(UTF_8), 0),
        };
        let body = &bytes[mark..];
        let Some(text) = encoding.decode_without_bom_handling_and_without_replacement(body) else {
            if encoding != UTF_8 || declared == Some(UTF_8) {
                return Err(encoding_error(path, &format!("is not valid {}", encoding.name())));
            }
            return Self::decode_unknown_charset(path, bytes, mark, searched, written);
        };
        let decoded = Self { bytes, bom_len: mark, charset: FileCharset::Known(encoding), text };
        // Check that encoding the text again gives the original bytes, because some encodings have two representations
        // of the same character.
        let round_trips = declared.is_none() || decoded.encode(&decoded.text).is_some_and(|again| again == body);
        if round_trips {
            return Ok(decoded);
        }
        Err(encoding_error(path, &format!("cannot be re-encoded losslessly as {}", encoding.name())))
    }

    fn decode_unknown_charset(
        path: &str,
        bytes: &'a [u8],
        mark: usize,
        searched: &[&str],
        written: &[&str],
    ) -> Result<Self, Fault> {
        let body = &bytes[mark..];
        let mut letters = searched.iter().chain(written).flat_map(|text| text.chars());
        let Some(character) = letters.find(|character| !character.is_ascii()) else {
            return Ok(Self { bytes, bom_len: mark, charset: FileCharset::Unknown, text: mem::decode_latin1(body) });
        };

        let message = format!(
            "{path} is not UTF-8 and its encoding is unknown, but the step contains the non-ASCII character \
             {character:?}."
        );
        Err(Fault::new(btn::FILE_ENCODING, message, ENCODING_REMEDY))
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    /// Encodes `text` as the new content of the file.
    pub fn encode_file(&self, path: &str, text: &str) -> Result<Vec<u8>, Fault> {
        if text == self.text {
            return Ok(self.bytes.to_vec());
        }
        let body = self.encode(text).ok_or_else(|| {
            let name = match self.charset {
                FileCharset::Known(encoding) => encoding.name(),
                FileCharset::Unknown => "an unknown encoding",
            };
            let message =
                format!("{path} uses {name}, which cannot represent all characters that the step would write.");
            Fault::new(
                btn::FILE_ENCODING,
                message,
                "Use only characters that the encoding supports, or convert the file to UTF-8.",
            )
        })?;
        Ok([&self.bytes[..self.bom_len], &body[..]].concat())
    }

    /// Returns `None` if the encoding cannot represent the text.
    fn encode<'b>(&self, text: &'b str) -> Option<Cow<'b, [u8]>> {
        let encoding = match self.charset {
            FileCharset::Known(encoding) => encoding,
            FileCharset::Unknown => return mem::is_str_latin1(text).then(|| mem::encode_latin1_lossy(text)),
        };
        if encoding == UTF_16LE {
            return Some(text.encode_utf16().flat_map(u16::to_le_bytes).collect());
        }
        if encoding == UTF_16BE {
            return Some(text.encode_utf16().flat_map(u16::to_be_bytes).collect());
        }
        let (bytes, _, has_unmappable) = encoding.encode(text);
        (!has_unmappable).then_some(bytes)
    }
}

/// Finds an encoding by the name in a runbook.
pub fn lookup_encoding(path: &str, name: &str) -> Result<&'static Encoding, Fault> {
    Encoding::for_label_no_replacement(name.as_bytes()).ok_or_else(|| {
        let message = format!("cannot edit file {path}: unknown encoding {name:?}.");
        Fault::new(
            btn::INVALID_EDIT,
            message,
            "Use a standard name such as utf-8, utf-16le, windows-1252 or iso-8859-15.",
        )
    })
}

/// Whether the bytes are UTF-16 text, judging by the byte order mark or by the pattern of zero bytes.
pub fn is_utf16(bytes: &[u8]) -> bool {
    Encoding::for_bom(bytes).map_or_else(|| is_utf16_without_bom(bytes), |(encoding, _)| encoding != UTF_8)
}

/// Converts the content to UTF-8 for display. Binary content is returned unchanged.
pub fn to_display_utf8(bytes: &[u8]) -> Cow<'_, [u8]> {
    if std::str::from_utf8(bytes).is_ok() || (bytes.contains(&0) && !is_utf16(bytes)) {
        return Cow::Borrowed(bytes);
    }
    match DecodedFile::read("", bytes, None, &[], &[]) {
        Ok(decoded) => Cow::Owned(decoded.text.into_owned().into_bytes()),
        Err(_) => Cow::Borrowed(bytes),
    }
}

/// Detects UTF-16 text that has no byte order mark. In UTF-16, every second byte of an ASCII character is zero, and
/// most texts have at least ASCII line endings. Other files have no zero bytes, or have them at arbitrary positions.
fn is_utf16_without_bom(bytes: &[u8]) -> bool {
    let pairs = || bytes.as_chunks::<2>().0.iter().take(UTF16_SAMPLE_PAIRS);
    let count = |is: &dyn Fn(&[u8]) -> bool| pairs().filter(|pair| is(*pair)).count();
    [(0, 1), (1, 0)].into_iter().any(|(high, low)| {
        let zeros = count(&|pair| pair[high] == 0);
        let line_ends = count(&|pair| pair[high] == 0 && pair[low] == b'\n');
        count(&|pair| pair[low] == 0) == 0 && (zeros * 2 > pairs().count() || line_ends > 1)
    })
}

fn encoding_error(path: &str, reason: &str) -> Fault {
    Fault::new(
        btn::FILE_ENCODING,
        format!("cannot edit {path}: the file {reason}; nothing was changed."),
        ENCODING_REMEDY,
    )
}

const ENCODING_REMEDY: &str =
    "Set the file's encoding in the step, for example \"encoding: windows-1252\", or convert the file to UTF-8.";

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str) -> Vec<u8> {
        text.encode_utf16().flat_map(u16::to_le_bytes).collect()
    }

    #[test]
    fn edited_file_keeps_encoding_and_byte_order_mark() {
        let marked = |mark: &[u8], text: &[u8]| [mark, text].concat();
        for (before, declared, text, after) in [
            (b"a=1\n".to_vec(), None, "a=1\n", b"a=1\n\xc3\xb6".to_vec()),
            (marked(b"\xef\xbb\xbf", b"a"), None, "a", marked(b"\xef\xbb\xbf", b"a\xc3\xb6")),
            (marked(b"\xff\xfe", &utf16("é=1\r\n")), None, "é=1\r\n", marked(b"\xff\xfe", &utf16("é=1\r\nö"))),
            (b"\xfe\xff\0a".to_vec(), None, "a", b"\xfe\xff\0a\0\xf6".to_vec()),
            (utf16("a=1\n"), Some("utf-16le"), "a=1\n", utf16("a=1\nö")),
            (b"\x80 \xe4".to_vec(), Some("windows-1252"), "€ ä", b"\x80 \xe4\xf6".to_vec()),
            (b"\xa4".to_vec(), Some("iso-8859-15"), "€", b"\xa4\xf6".to_vec()),
        ] {
            let decoded = DecodedFile::read("f", &before, declared, &[], &["ö"]).unwrap();
            assert_eq!(decoded.text(), text);
            assert_eq!(decoded.encode_file("f", text).unwrap(), before, "{text:?}");
            assert_eq!(decoded.encode_file("f", &format!("{text}ö")).unwrap(), after, "{text:?}");
        }
    }

    #[test]
    fn file_with_unknown_encoding_accepts_only_ascii_edits() {
        let all: Vec<u8> = (1..=255).collect();
        let decoded = DecodedFile::read("f", &all, None, &[], &["ascii"]).unwrap();
        assert_eq!(decoded.encode_file("f", &format!("{}=", decoded.text())).unwrap(), [&all[..], b"="].concat());
        let fault = DecodedFile::read("f", &all, None, &["a"], &["Köln"]).unwrap_err();
        assert!(fault.code == "BTN-0529" && fault.message.contains("'ö'") && fault.remedy.contains("encoding:"));
    }

    #[test]
    fn file_with_ambiguous_encoding_is_rejected() {
        for bytes in [utf16("first=1\r\nsecond=2\r\n"), utf16("имя=да\r\nхост=б\r\n"), b"\xff\xfe\0\0a\0\0\0".to_vec()]
        {
            assert_eq!(DecodedFile::read("f", &bytes, None, &[], &[]).unwrap_err().code, "BTN-0529", "{bytes:?}");
        }
        let refused = |bytes: &[u8], declared| DecodedFile::read("f", bytes, declared, &[], &[]).unwrap_err().code;
        assert_eq!(refused(b"\xff\xfea", None), "BTN-0529", "truncated code unit");
        assert_eq!(refused(b"\xe4", Some("utf-8")), "BTN-0529");
        assert_eq!(refused(b"", Some("utf-9")), "BTN-0524");
        let euro = DecodedFile::read("f", b"a", Some("iso-8859-2"), &[], &[]).unwrap();
        assert_eq!(euro.encode_file("f", "a€").unwrap_err().code, "BTN-0529");
        for bytes in [&b"abc\0"[..], b"one\0two\0six\0ten\0", b"a=1\nb=2\n\0", b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0"]
        {
            assert_eq!(DecodedFile::read("f", bytes, None, &[], &[]).unwrap().encode_file("f", "").unwrap(), b"");
        }
    }

    #[test]
    fn conversion_to_utf8_for_display_leaves_binary_content_unchanged() {
        assert_eq!(to_display_utf8(b"\xff\xfea\0").as_ref(), b"a");
        assert_eq!(to_display_utf8(b"K\xf6ln").as_ref(), "Köln".as_bytes());
        assert_eq!(to_display_utf8(b"\xef\xbb\xbfa").as_ref(), b"\xef\xbb\xbfa");
        assert_eq!(to_display_utf8(b"\0\xff\x01").as_ref(), b"\0\xff\x01");
    }
}
