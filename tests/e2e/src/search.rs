//! Searches files for a value in every encoding in which it could have leaked. The secret leak tests depend on this
//! search having no false negatives.

use std::{
    fs,
    path::{Path, PathBuf},
};

use base64::Engine as _;

/// The encodings in which a program could leak a value.
pub fn encodings(value: &str) -> Vec<(&'static str, Vec<u8>)> {
    let bytes = value.as_bytes();
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let json = serde_json::to_string(value).expect("a string");
    let debug = format!("{value:?}");
    let list = format!("{bytes:?}");
    let percent: String = bytes
        .iter()
        .map(|byte| match byte.is_ascii_alphanumeric() {
            true => char::from(*byte).to_string(),
            false => format!("%{byte:02X}"),
        })
        .collect();
    let properties: String = value
        .encode_utf16()
        .map(|unit| match u8::try_from(unit).ok().filter(u8::is_ascii) {
            Some(b'\\') => "\\\\".to_owned(),
            Some(byte) => char::from(byte).to_string(),
            None => format!("\\u{unit:04X}"),
        })
        .collect();
    let mut forms = vec![
        ("as it is", bytes.to_vec()),
        ("as hexadecimal", hex.clone().into_bytes()),
        ("as upper hexadecimal", hex.to_uppercase().into_bytes()),
        ("as JSON", json.trim_matches('"').as_bytes().to_vec()),
        ("as Rust shows it", debug.trim_matches('"').as_bytes().to_vec()),
        ("as a list of bytes", list.trim_matches(|c| c == '[' || c == ']').as_bytes().to_vec()),
        ("as a URL", percent.into_bytes()),
        ("as a .properties file", properties.into_bytes()),
    ];
    // Base64 encodes three bytes at a time, so the encoding of the value depends on its offset in the text. Try all
    // three offsets, and drop the characters at each end that also depend on neighbouring bytes.
    for (lead, skip) in [(0, 0), (1, 2), (2, 3)] {
        let mut shifted = vec![0; lead];
        shifted.extend(bytes);
        let whole = shifted.len() / 3 * 3;
        for engine in
            [base64::engine::general_purpose::STANDARD_NO_PAD, base64::engine::general_purpose::URL_SAFE_NO_PAD]
        {
            let coded = engine.encode(&shifted[..whole]);
            forms.push(("as base64", coded.as_bytes()[skip..].to_vec()));
        }
    }
    // Encode the value twice, as it would appear in a JSON document embedded in a JSON log line.
    let twice = serde_json::to_string(&json).expect("a string");
    forms
        .push(("as JSON in JSON", twice.trim_matches('"').trim_matches(|c| c == '\\' || c == '"').as_bytes().to_vec()));
    forms
}

/// Searches `bytes` for `value` in every encoding, and returns the name of the first encoding found.
pub fn find_encoding(bytes: &[u8], value: &str) -> Option<&'static str> {
    encodings(value).into_iter().find(|(_, form)| contains(bytes, form)).map(|(name, _)| name)
}

fn contains(bytes: &[u8], form: &[u8]) -> bool {
    assert!(form.len() >= 8, "the search pattern is too short to be unambiguous");
    // Use libc's memmem, because trace logs are large and tests are built without optimisation.
    // SAFETY: both pointers come from slices that outlive the call, and are passed with their own lengths.
    let found = unsafe { libc::memmem(bytes.as_ptr().cast(), bytes.len(), form.as_ptr().cast(), form.len()) };
    !found.is_null()
}

/// Every file under the directory that contains the value, with the encoding found.
pub fn files_with(dir: &Path, value: &str) -> Vec<(PathBuf, &'static str)> {
    let mut found = Vec::new();
    for file in files(dir) {
        let bytes = fs::read(&file).unwrap_or_default();
        if let Some(form) = find_encoding(&bytes, value) {
            found.push((file, form));
        }
    }
    found
}

/// Every regular file under the directory.
pub fn files(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut pending_dirs = vec![dir.to_owned()];
    while let Some(dir) = pending_dirs.pop() {
        for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
            let kind = entry.file_type().expect("a kind");
            if kind.is_dir() {
                pending_dirs.push(entry.path());
            } else if kind.is_file() {
                found.push(entry.path());
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_search_finds_encoded_values_at_any_offset() {
        let value = "corr\"ect ho\\rse/7";
        for lead in 0..4 {
            let text = format!("{}{value}and more", "x".repeat(lead));
            let coded = base64::engine::general_purpose::STANDARD.encode(&text);
            assert_eq!(find_encoding(coded.as_bytes(), value), Some("as base64"), "{lead}");
            assert_eq!(find_encoding(text.as_bytes(), value), Some("as it is"));
            assert!(find_encoding(format!("{:?}", text.as_bytes()).as_bytes(), value).is_some());
            assert!(find_encoding(format!("{text:?}").as_bytes(), value).is_some());
        }
        assert_eq!(find_encoding(b"correct horse 7", value), None);
    }
}
