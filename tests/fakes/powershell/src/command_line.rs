//! Parses the subset of PowerShell's command line that Baton uses and rejects anything else.

use base64::{Engine, engine::general_purpose::STANDARD};

/// Decodes `-EncodedCommand`, the last argument, from base64 UTF-16LE.
pub fn encoded_command(arguments: &[String]) -> Result<String, String> {
    let expected = ["-NoProfile", "-NonInteractive", "-ExecutionPolicy", "Bypass", "-EncodedCommand"];
    let [options @ .., encoded] = arguments else {
        return Err("no arguments given; interactive mode is not supported".to_owned());
    };
    if options != expected {
        return Err(format!("expected {expected:?} and a command, got {options:?}"));
    }
    let bytes = STANDARD.decode(encoded).map_err(|error| format!("-EncodedCommand is not base64: {error}"))?;
    if bytes.len() % 2 != 0 {
        return Err("-EncodedCommand is not UTF-16".to_owned());
    }
    let units: Vec<u16> = bytes.chunks(2).map(|pair| u16::from(pair[0]) | u16::from(pair[1]) << 8).collect();
    String::from_utf16(&units).map_err(|error| format!("-EncodedCommand is not UTF-16: {error}"))
}
