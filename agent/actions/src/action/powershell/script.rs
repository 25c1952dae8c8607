//! The PowerShell wrapper script: fixed text plus one base64 literal that describes the call.
//!
//! This is the only path to an interpreter. Module, cmdlet and parameter names are alphanumeric and are looked up,
//! never evaluated. Values remain data throughout.
//!
//! Reasons for the script's design (about_PowerShell_exe, about_CommonParameters, about_Preference_Variables,
//! ConvertTo-Json):
//! - A non-terminating cmdlet error neither stops the script nor changes the exit code. So the script sets
//!   `$ErrorActionPreference`, passes `-ErrorAction Stop` where supported, and checks `$?` and `$Error`.
//! - ConvertFrom-Json turns date-like strings into dates, and merges keys that differ only in case. So every string is
//!   prefixed with `=`, and a map is a list of pairs.
//! - ConvertTo-Json writes enums as numbers (PoolState 1), so the result is first converted to plain values. An object
//!   without properties, such as a server name in some modules, becomes a string.
//! - The console's code page is unknown, so the reply is ASCII.
//! - `-Confirm:$false` is left to the runbook, because not every cmdlet accepts it. With -NonInteractive, a prompt is
//!   an error.

use base64::{Engine, engine::general_purpose::STANDARD};
use baton_model::action::exec::PowershellCmdlet;
use serde_json::{Value, json};

/// Windows accepts 32767 characters for a whole command line.
const COMMAND_LINE_MAX: usize = 32_000;
const SCRIPT: &str = include_str!("call.ps1");
const DATA_PLACEHOLDER: &str = "@DATA@";
/// Common parameters, and their aliases, that would break the wrapper script.
const RESERVED_PARAMETERS: &[&str] =
    &["erroraction", "ea", "errorvariable", "ev", "outvariable", "ov", "outbuffer", "ob", "pipelinevariable", "pv"];

/// The command line that runs the cmdlet.
pub fn argv(shell: &str, modules: &[String], cmdlet: &PowershellCmdlet) -> Result<Vec<String>, String> {
    let encoded = STANDARD.encode(utf16(&render_script(modules, cmdlet)));
    let argv: Vec<String> =
        [shell, "-NoProfile", "-NonInteractive", "-ExecutionPolicy", "Bypass", "-EncodedCommand", &encoded]
            .map(str::to_owned)
            .into();
    let length: usize = argv.iter().map(|argument| argument.len() + 3).sum();
    match length <= COMMAND_LINE_MAX {
        true => Ok(argv),
        false => Err(format!(
            "the parameters produce a command line of {length} characters; the limit is {COMMAND_LINE_MAX}"
        )),
    }
}

fn render_script(modules: &[String], cmdlet: &PowershellCmdlet) -> String {
    let parameters: Vec<Value> = cmdlet
        .parameters
        .iter()
        .map(|(name, value)| json!({ "k": format!("={name}"), "v": encode_value(value) }))
        .collect();
    let data = json!({
        "modules": modules,
        "cmdlet": cmdlet.cmdlet,
        "parameters": { "t": "map", "v": parameters },
    });
    SCRIPT.replace(DATA_PLACEHOLDER, &STANDARD.encode(data.to_string()))
}

fn encode_value(value: &Value) -> Value {
    match value {
        Value::Null => json!({ "t": "null" }),
        Value::Bool(value) => json!({ "t": "value", "v": value }),
        Value::Number(value) => json!({ "t": "value", "v": value }),
        Value::String(text) => json!({ "t": "text", "v": format!("={text}") }),
        Value::Array(items) => json!({ "t": "list", "v": items.iter().map(encode_value).collect::<Vec<_>>() }),
        Value::Object(map) => {
            let pairs: Vec<Value> =
                map.iter().map(|(key, value)| json!({ "k": format!("={key}"), "v": encode_value(value) })).collect();
            json!({ "t": "map", "v": pairs })
        }
    }
}

fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// Checks that each entry is a PowerShell module name, not a file path. A name may contain only letters, digits, dots
/// and underscores.
pub fn check_modules(modules: &[String]) -> Result<(), String> {
    let is_valid = |name: &&String| {
        name.starts_with(|c: char| c.is_ascii_alphabetic())
            && name.len() <= 100
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_'))
    };
    match modules.iter().find(|name| !is_valid(name)) {
        Some(invalid) => Err(format!("{invalid:?} is not a valid PowerShell module name")),
        None => Ok(()),
    }
}

/// Checks that the cmdlet is a verb, a hyphen and a noun, and that its parameters are plain names.
pub fn check_cmdlet(cmdlet: &PowershellCmdlet) -> Result<(), String> {
    let is_identifier = |text: &str| {
        text.starts_with(|c: char| c.is_ascii_uppercase())
            && text.len() <= 80
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric())
    };
    let name = &cmdlet.cmdlet;
    if !name.split_once('-').is_some_and(|(verb, noun)| is_identifier(verb) && is_identifier(noun)) {
        return Err(format!("{name:?} is not a valid cmdlet name: expected Verb-Noun, such as Get-Service"));
    }
    for parameter in cmdlet.parameters.keys() {
        if !is_identifier(parameter) {
            return Err(format!("{name}: {parameter:?} is not a valid parameter name"));
        }
        if RESERVED_PARAMETERS.contains(&parameter.to_ascii_lowercase().as_str()) {
            return Err(format!(
                "{name}: parameter {parameter} is reserved and cannot be set in a runbook: an error always \
             stops the cmdlet"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn cmdlet(name: &str, parameters: Value) -> PowershellCmdlet {
        let parameters = parameters.as_object().expect("a map").clone().into_iter().collect();
        PowershellCmdlet { cmdlet: name.to_owned(), parameters }
    }

    /// Decodes the script from the command line.
    fn script(argv: &[String]) -> String {
        let bytes = STANDARD.decode(argv.last().expect("the command")).expect("base64");
        let units: Vec<u16> = bytes.chunks(2).map(|pair| u16::from_le_bytes([pair[0], pair[1]])).collect();
        String::from_utf16(&units).expect("UTF-16")
    }

    #[test]
    fn powershell_runs_noninteractive_without_profile() {
        let argv = argv("/bin/pwsh", &["Lync".to_owned()], &cmdlet("Get-X", json!({})))
            .expect("the command line is within the limit");
        assert_eq!(
            argv[..6],
            ["/bin/pwsh", "-NoProfile", "-NonInteractive", "-ExecutionPolicy", "Bypass", "-EncodedCommand"]
        );
        assert_eq!(argv.len(), 7);
        assert!(script(&argv).starts_with("$ErrorActionPreference = 'Stop'\n"));
        assert_eq!(SCRIPT.matches(DATA_PLACEHOLDER).count(), 1);
    }

    #[test]
    fn invalid_cmdlet_parameter_and_module_names_are_rejected() {
        for name in ["Get-X; calc", "Get-*", "get-x", "calc", "Get-X\n", "-X", "Get-", "Mod\\Get-X", "Get-X-Y", "./x-Y"]
        {
            assert!(check_cmdlet(&cmdlet(name, json!({}))).is_err(), "{name:?}");
        }
        for parameter in ["A B", "-A", "", "A;B", "ErrorAction", "EA", "a"] {
            assert!(check_cmdlet(&cmdlet("Get-X", json!({ parameter: 1 }))).is_err(), "{parameter:?}");
        }
        for module in ["../evil", "C:\\x.psm1", "/tmp/x.psm1", "a b", "", "1", "$x"] {
            assert!(check_modules(&[module.to_owned()]).is_err(), "{module:?}");
        }
        assert!(check_cmdlet(&cmdlet("Set-CsPersistentChatState", json!({ "Identity": "service:x" }))).is_ok());
        assert!(check_modules(&["Lync".to_owned(), "Microsoft.PowerShell.Utility".to_owned()]).is_ok());
    }

    #[test]
    fn command_line_over_windows_limit_is_rejected() {
        assert!(argv("/p", &[], &cmdlet("Get-X", json!({ "A": "x".repeat(20_000) }))).is_err());
    }

    proptest! {
        #[test]
        fn parameter_values_cannot_inject_script_code(value in ".*", key in ".*") {
            let call = cmdlet("Set-X", json!({ "Value": value, "Map": { &key: [&value, null, true, 1.5] } }));
            let script = render_script(&["M".to_owned()], &call);
            let (before, after) = SCRIPT.split_once(DATA_PLACEHOLDER).expect("the script contains the data placeholder");
            let data = script.strip_prefix(before).and_then(|rest| rest.strip_suffix(after)).expect("the fixed script text surrounds the data");
            prop_assert!(data.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte)));
            let data: Value = serde_json::from_slice(&STANDARD.decode(data).expect("base64")).expect("JSON");
            let entry = &data["parameters"]["v"][1];
            prop_assert_eq!(entry["k"].as_str(), Some("=Value"));
            let marked = format!("={value}");
            prop_assert_eq!(entry["v"]["v"].as_str(), Some(marked.as_str()));
        }
    }
}
