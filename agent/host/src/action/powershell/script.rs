//! Encodes a cmdlet call as the standard input of the wrapper script, `deploy/windows/baton-cmdlet.ps1`.
//!
//! This is the only path to an interpreter. Module, cmdlet and parameter names are alphanumeric and are looked up,
//! never evaluated. Values remain data throughout.
//!
//! - ConvertFrom-Json turns date-like strings into dates, and merges keys that differ only in case. So every string is
//!   prefixed with `=`, and a map is a list of pairs.
//! - The console's code page is unknown, so the input is ASCII.
//! - Module logging records what ConvertFrom-Json receives. So the JSON has only the line number of each password.
//! - `-Confirm:$false` is left to the runbook, because not every cmdlet accepts it. With -NonInteractive, a prompt is
//!   an error.

use baton_model::{action::exec::PowershellCmdlet, outcome::Fault};
use serde_json::{Value, json};

use crate::{action::ActionContext, secrets::Secret};

/// Common parameters, and their aliases, that would break the wrapper script.
const RESERVED_PARAMETERS: &[&str] =
    &["erroraction", "ea", "errorvariable", "ev", "outvariable", "ov", "outbuffer", "ob", "pipelinevariable", "pv"];

/// Returns the script's input, with secrets resolved. The script limits its result to `result_bytes`.
pub async fn input(
    modules: &[String],
    cmdlet: &PowershellCmdlet,
    result_bytes: usize,
    context: &ActionContext,
) -> Result<Secret, Fault> {
    let mut lines = Vec::new();
    let mut parameters: Vec<Value> =
        cmdlet.parameters.iter().map(|(name, value)| encode_pair(name, encode_value(value))).collect();
    for (name, credential) in &cmdlet.credentials {
        lines.push(encode_password(&context.resolve(&credential.password).await?));
        let user = format!("={}", credential.user);
        parameters.push(encode_pair(name, json!({ "t": "credential", "user": user, "v": lines.len() })));
    }
    for (name, text) in &cmdlet.secure_strings {
        lines.push(encode_password(&context.resolve(text).await?));
        parameters.push(encode_pair(name, json!({ "t": "secure", "v": lines.len() })));
    }
    let call = json!({
        "modules": modules,
        "cmdlet": cmdlet.cmdlet,
        "parameters": { "t": "map", "v": parameters },
        "properties": cmdlet.properties.iter().map(|name| format!("={name}")).collect::<Vec<_>>(),
        "bytes": result_bytes,
    });
    lines.insert(0, Secret::new(to_ascii_line(&call)));
    Ok(Secret::joined(&lines))
}

/// Writes each UTF-16 code unit as five digits.
fn encode_password(password: &Secret) -> Secret {
    // Allocate once, so that no copy is left in freed memory.
    let mut line = String::with_capacity(password.expose().len() * 6 + 1);
    for unit in password.expose().encode_utf16() {
        line.extend([10_000, 1000, 100, 10, 1].map(|place| char::from(b'0' + (unit / place % 10) as u8)));
        line.push(' ');
    }
    line.push('\n');
    Secret::new(line)
}

fn to_ascii_line(call: &Value) -> String {
    let escape = |unit: u16| match u8::try_from(unit) {
        Ok(byte @ 0x20..=0x7e) => char::from(byte).to_string(),
        _ => format!("\\u{unit:04x}"),
    };
    call.to_string().encode_utf16().map(escape).collect::<String>() + "\n"
}

fn encode_pair(key: &str, value: Value) -> Value {
    json!({ "k": format!("={key}"), "v": value })
}

fn encode_value(value: &Value) -> Value {
    match value {
        Value::Null => json!({ "t": "null" }),
        Value::Bool(value) => json!({ "t": "value", "v": value }),
        Value::Number(value) => json!({ "t": "value", "v": value }),
        Value::String(text) => json!({ "t": "text", "v": format!("={text}") }),
        Value::Array(items) => json!({ "t": "list", "v": items.iter().map(encode_value).collect::<Vec<_>>() }),
        Value::Object(map) => {
            let pairs: Vec<Value> = map.iter().map(|(key, value)| encode_pair(key, encode_value(value))).collect();
            json!({ "t": "map", "v": pairs })
        }
    }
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
    if let Some((message, _)) = cmdlet.find_repeated_parameter() {
        return Err(message);
    }
    if cmdlet.properties.iter().any(String::is_empty) || cmdlet.credentials.values().any(|one| one.user.is_empty()) {
        return Err(format!("{name}: the name of a property or a user is empty"));
    }
    for parameter in cmdlet.parameter_names() {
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
        serde_json::from_value(json!({ "cmdlet": name, "parameters": parameters })).expect("a cmdlet")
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

    proptest! {
        #[test]
        fn any_parameter_value_becomes_one_line_of_ascii(value in ".*", key in ".*") {
            let encoded = encode_value(&json!({ &key: [&value, null, true, 1.5] }));
            let line = to_ascii_line(&encoded);
            prop_assert!(line.is_ascii() && line.lines().count() == 1);
            prop_assert_eq!(serde_json::from_str::<Value>(&line).expect("JSON"), encoded);
        }
    }
}
