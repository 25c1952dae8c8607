//! `file.edit` on files that are not plain UTF-8.

use super::*;

fn utf16le(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn utf16be(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_be_bytes).collect()
}

#[test]
fn every_format_keeps_byte_order_mark_and_encoding() {
    let encoders: [fn(&str) -> Vec<u8>; 3] = [|text| text.as_bytes().to_vec(), utf16le, utf16be];
    for (extension, text) in [("json", "{\"a\": \"X\"}"), ("yaml", "a: X\r\n"), ("xml", "<a>X</a>"), ("ini", "a=X")] {
        for encode in encoders {
            let before = format!("\u{feff}{text}");
            let after = edit_bytes(extension, &encode(&before), set("/a", "Köln")).unwrap();
            assert_eq!(after, encode(&before.replace('X', "Köln")), "{extension}");
        }
    }
}

#[test]
fn latin1_file_needs_encoding_for_non_ascii_value() {
    let before = b"; K\xf6ln\na=1\n";
    assert_eq!(edit_bytes("ini", before, set("/a", 2)).unwrap(), b"; K\xf6ln\na=2\n");
    assert_eq!(edit_bytes("ini", before, set("/a", "ä")).unwrap_err().code, "BTN-0529");
    let declared = json!({ "set": { "/a": "ä" }, "encoding": "windows-1252" });
    assert_eq!(edit_bytes("ini", before, declared).unwrap(), b"; K\xf6ln\na=\xe4\n");
}

#[test]
fn xml_declaration_determines_encoding() {
    let declaration: &[u8] = b"<?xml version='1.0' encoding='ISO-8859-1'?>";
    // These two bytes are also valid UTF-8, for a different character.
    let before = [declaration, b"<a k='\xc3\xa4'>x</a>"].concat();
    let after = edit_bytes("xml", &before, set("/a[@k='Ã¤']", "€")).unwrap();
    assert_eq!(after, [declaration, b"<a k='\xc3\xa4'>&#8364;</a>"].concat());
    let unmarked = "<?xml version='1.0' encoding='UTF-16'?><a>X</a>";
    assert_eq!(edit_bytes("xml", &utf16be(unmarked), set("/a", "€")).unwrap(), utf16be(&unmarked.replace('X', "€")));
}

#[test]
fn xml_declaration_that_contradicts_content_is_refused() {
    let document = |mark: &str, name: &str| format!("{mark}<?xml version='1.0' encoding='{name}'?><a>x</a>");
    for bytes in [
        document("", "utf-16").into_bytes(),
        document("", "ebcdic").into_bytes(),
        document("\u{feff}", "iso-8859-1").into_bytes(),
        utf16le(&document("\u{feff}", "utf-8")),
    ] {
        assert_eq!(edit_bytes("xml", &bytes, set("/a", 1)).unwrap_err().code, "BTN-0529");
    }
}
