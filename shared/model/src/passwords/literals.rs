//! Finds the passwords that users have written into files and inputs, instead of referring to a secret.
//!
//! A password is whatever the parent module would mask at its place, or the value of a variable or input that is
//! inserted at such a place.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{
    HIDDEN, PasswordMask, effective_key, mask_file_content, mask_shown_arguments, mask_shown_script, names_credential,
};
use crate::{
    expression::{StringTemplate, TemplatePart},
    plan::ExecutionPlan,
};

/// A shorter value would match all over a document.
pub(super) const CHARS_MIN: usize = 4;
/// The keys of prose and of bare expressions, in which the word "password" introduces none.
const SKIPPED_KEYS: [&str; 9] =
    ["description", "name", "because", "refuse", "confirm", "approval", "when", "expect", "for"];
/// The sections that map names to runbook files or host names.
const NAME_SECTIONS: [&str; 3] = ["runbooks", "roles", "hosts"];
/// A key or option with such an ending says where a password is, or how it is used.
const INDIRECT_ENDINGS: [&str; 17] = [
    "file",
    "path",
    "dir",
    "directory",
    "command",
    "script",
    "url",
    "name",
    "id",
    "stdin",
    "timeout",
    "ttl",
    "length",
    "encryption",
    "tokens",
    "no-password",
    "oldpwd",
];
const KEYWORDS: [&str; 5] = ["null", "none", "true", "false", "default"];
/// Surrounds an expression, whose own text must not be searched. Private use, so no password contains it.
const EXPRESSION: char = '\u{e000}';

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LiteralPasswords {
    values: BTreeSet<String>,
    /// The variables and inputs that are inserted where a password belongs.
    names: BTreeSet<String>,
}

impl LiteralPasswords {
    /// Searches the content of a group file and its runbooks.
    pub fn in_files(files: &[Value]) -> Self {
        let mut found = Self::default();
        files.iter().for_each(|file| found.search("", file, false));
        // A variable may be defined before the step that reveals what it holds.
        if !found.names.is_empty() {
            files.iter().for_each(|file| found.search("", file, false));
        }
        found
    }

    /// Searches a plan, whose files may have been changed since.
    pub fn in_plan(plan: &ExecutionPlan) -> Self {
        let mut found = Self::default();
        plan.inputs.iter().for_each(|(name, value)| found.search(name, value, true));
        for name in ["vars", "hosts", "group"] {
            plan.scope.get(name).into_iter().for_each(|value| found.search(name, value, false));
        }
        let mut parameters: Vec<&Value> = plan.tasks().map(|task| &task.params).collect();
        parameters.dedup();
        parameters.into_iter().for_each(|value| found.search("", value, false));
        found
    }

    /// Adds an input as the operator typed it.
    pub fn add_input(&mut self, name: &str, text: &str) {
        self.search(name, &text.into(), true);
    }

    pub fn extend(&mut self, other: &Self) {
        self.values.extend(other.values.iter().cloned());
        self.names.extend(other.names.iter().cloned());
    }

    pub fn values(&self) -> impl Iterator<Item = &str> {
        self.values.iter().map(String::as_str)
    }

    pub fn mask(&self) -> PasswordMask {
        PasswordMask::new(self.values())
    }

    fn search(&mut self, key: &str, value: &Value, is_variable: bool) {
        let is_password = (is_variable && self.names.contains(key)) || (names_credential(key) && !is_indirect(key));
        match value {
            Value::Number(number) if is_password => self.add(&number.to_string()),
            Value::String(text) if is_password => self.add(&without_expressions(text)),
            Value::String(_) if SKIPPED_KEYS.contains(&key) => {}
            Value::String(text) if key == "content" => {
                let is_prose = |line: &&str| line.trim_start().starts_with('#') && !line.contains('=');
                let text: String =
                    without_expressions(text).split_inclusive('\n').filter(|line| !is_prose(line)).collect();
                self.add_masked_parts("", &text, &mask_file_content(&text));
            }
            Value::String(text) => {
                let text = without_expressions(text);
                self.add_masked_parts("", &text, &mask_shown_script(&text));
            }
            // In a plan, the piece `{ secret: NAME }` holds only a name.
            Value::Object(fields) if key == "pieces" && fields.contains_key("secret") => {}
            Value::Object(fields) => {
                let is_variable = is_variable || matches!(key, "vars" | "inputs");
                let is_name = |field: &Value| !is_variable && NAME_SECTIONS.contains(&key) && !field.is_object();
                for (name, field) in fields.iter().filter(|(_, field)| !is_name(field)) {
                    let field_key = match name.as_str() {
                        "default" => key,
                        _ if is_variable => effective_key(key, fields, name),
                        name => name,
                    };
                    self.search(field_key, field, is_variable);
                }
            }
            Value::Array(items) => {
                let arguments = items.iter().map(|item| item.as_str().map(without_expressions));
                match arguments.collect::<Option<Vec<String>>>().filter(|_| !is_password) {
                    Some(arguments) => {
                        let masked = mask_shown_arguments(&arguments);
                        for (index, (text, masked)) in arguments.iter().zip(&masked).enumerate() {
                            self.add_masked_parts(arguments[..index].last().map_or("", String::as_str), text, masked);
                        }
                    }
                    None => items.iter().for_each(|item| self.search(key, item, is_variable)),
                }
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }

    /// Adds each part of `text` that `masked` hides. `previous` is the argument before `text`, if there is one.
    fn add_masked_parts(&mut self, previous: &str, text: &str, masked: &str) {
        if masked == HIDDEN {
            if !is_indirect(previous) {
                self.add(text);
            }
            return;
        }
        let mut visible = masked.split(HIDDEN);
        let mut before = visible.next().unwrap_or_default();
        let Some(mut rest) = text.strip_prefix(before) else { return };
        for next in visible {
            let found = if next.is_empty() { None } else { rest.split_once(next) };
            let (hidden, after) = found.unwrap_or((rest, ""));
            let key = before.trim_end_matches([' ', '\t', '=', ':', '"', '\'']);
            // As in `mysql …; mkdir -p /srv`.
            let is_path = key.ends_with(" -p") && hidden.starts_with('/');
            if !is_indirect(key) && !is_path {
                self.add_from_text(hidden);
            }
            (before, rest) = (next, after);
        }
    }

    /// Adds a value as a script or SQL has it, unless it is one of their variables.
    fn add_from_text(&mut self, hidden: &str) {
        let is_shell_variable = |text: &str| {
            let name = text.strip_prefix('$');
            name.is_some_and(|name| {
                name.starts_with(['(', '{']) || name.chars().all(|c| c.is_ascii_uppercase() || c == '_')
            })
        };
        match unquote(hidden) {
            Some(text) if is_shell_variable(&text) || hidden.starts_with("\"$") => {}
            Some(text) => self.add(&text),
            None if hidden.starts_with(['$', '`']) => {}
            None => {
                // Where an unquoted value ends is a guess.
                let word = hidden.split([' ', '&', ';', '\'', '"']).next().unwrap_or_default();
                let is_keyword = KEYWORDS.iter().any(|keyword| word.eq_ignore_ascii_case(keyword));
                let whole = Some(hidden).filter(|hidden| !hidden.contains(EXPRESSION));
                [word].into_iter().chain(whole).filter(|_| !is_keyword).for_each(|text| self.add(text));
            }
        }
    }

    fn add(&mut self, text: &str) {
        if text.contains(EXPRESSION) {
            let names = text.split(EXPRESSION).skip(1).step_by(2).filter_map(decode_name);
            self.names.extend(names.filter(|name| !name.is_empty()));
        } else if text.trim().chars().count() >= CHARS_MIN && !text.contains(HIDDEN) {
            self.values.insert(text.trim().to_owned());
        }
    }
}

fn is_indirect(key: &str) -> bool {
    let key = key.to_ascii_lowercase();
    INDIRECT_ENDINGS.iter().any(|ending| key.ends_with(ending))
}

/// Returns the content of a string literal of SQL or the shell.
fn unquote(text: &str) -> Option<String> {
    let text = text.strip_prefix(['N', 'E']).filter(|rest| rest.starts_with('\'')).unwrap_or(text);
    let single = text.strip_prefix('\'').and_then(|rest| Some(rest.strip_suffix('\'')?.replace("''", "'")));
    single.or_else(|| Some(text.strip_prefix('"')?.strip_suffix('"')?.to_owned()))
}

/// Replaces each `${…}` with a marker. If it is only a variable or input, the marker holds its name, in hexadecimal so
/// that a name such as `password` is no keyword.
fn without_expressions(text: &str) -> String {
    let Some(template) = text.contains("${").then(|| StringTemplate::parse(text).ok()).flatten() else {
        return text.to_owned();
    };
    let replace = |part: &TemplatePart| match part {
        TemplatePart::Text(text) => text.clone(),
        TemplatePart::Secret(_) => format!("{EXPRESSION}{EXPRESSION}"),
        TemplatePart::Expression(expression) => {
            let path = expression.source().trim();
            let is_path = path.chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | '.'));
            let is_variable = is_path && (path.starts_with("input.") || path.contains("vars."));
            let name = path.rsplit('.').next().filter(|_| is_variable).unwrap_or_default();
            format!("{EXPRESSION}{}{EXPRESSION}", baton_encoding::to_hex(name.as_bytes()))
        }
    };
    template.parts.iter().map(replace).collect()
}

fn decode_name(hex: &str) -> Option<String> {
    let bytes = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok());
    String::from_utf8(bytes.collect::<Option<_>>()?).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn find(file: Value) -> Vec<String> {
        LiteralPasswords::in_files(&[file]).values.into_iter().collect()
    }

    #[test]
    fn literal_is_found_wherever_a_password_belongs() {
        for file in [
            json!({ "vars": { "db_password": "hunter2" } }),
            json!({ "vars": { "passwords": { "app": "hunter2" } } }),
            json!({ "vars": { "api_tokens": { "east": { "app": "hunter2" } } } }),
            json!({ "vars": { "credentials": { "user": "orders", "password": "hunter2" } } }),
            json!({ "inputs": { "passwords": { "type": "list", "default": ["hunter2"] } } }),
            json!({ "inputs": { "api_token": { "type": "string", "default": "hunter2" } } }),
            json!({ "url": "https://app:hunter2@${host.address}/" }),
            json!({ "url": "https://db1/health?token=hunter2" }),
            json!({ "sql": "ALTER ROLE app PASSWORD 'hunter2' VALID UNTIL 'infinity'" }),
            json!({ "argv": ["/usr/bin/mysql", "-phunter2", "shop"] }),
            json!({ "argv": ["/bin/tool", "--password", "hunter2"] }),
            json!({ "content": "port 6379\nrequirepass hunter2\n" }),
            json!({ "vars": { "word": "hunter2" }, "sql": "ALTER USER app IDENTIFIED BY '${vars.word}'" }),
            json!({ "vars": { "word": "hunter2" }, "headers": { "Authorization": "Bearer ${vars.word}" } }),
        ] {
            assert_eq!(find(file.clone()), ["hunter2"], "{file}");
        }
    }

    #[test]
    fn password_may_begin_like_a_variable() {
        assert_eq!(find(json!({ "sql": "ALTER ROLE a PASSWORD '@dmin456'" })), ["@dmin456"]);
        assert_eq!(find(json!({ "stdin": "PGPASSWORD='$ecret123' psql" })), ["$ecret123"]);
        assert_eq!(find(json!({ "argv": ["/bin/tool", "--password", "$ecret123"] })), ["$ecret123"]);
    }

    #[test]
    fn references_and_prose_are_no_passwords() {
        for file in [
            json!({ "password": "${secret('replication')}" }),
            json!({ "password": { "pieces": [{ "secret": "replication" }] } }),
            json!({ "sql": "ALTER ROLE app PASSWORD '${secret('app')}'" }),
            json!({ "vars": { "password_file": "/etc/app/password", "tokens": 3 } }),
            json!({ "name": "Check the password: it must be current" }),
            json!({ "argv": ["/usr/bin/psql", "--no-password", "orders", "--password-file", "/etc/app/pw"] }),
            json!({ "stdin": "tool --token-file=/etc/token\nmysql shop; mkdir -p /srv/orders\nUPDATE t SET token = NULL" }),
            json!({ "content": "# the password is in the vault\npassword_encryption = scram-sha-256\nserver_tokens off;\n" }),
            json!({ "stdin": "psql -c \"ALTER ROLE app PASSWORD '$NEW_ONE'\"" }),
            json!({ "runbooks": { "rotate-password": "rotate.yaml" }, "roles": { "token-server": ["auth1"] } }),
            json!({ "stdin": "PGPASSWORD=$(cat /etc/app/password) psql" }),
            json!({ "argv": ["${vars.has_token ? vars.token : 'none'}"] }),
        ] {
            assert_eq!(find(file.clone()), [""; 0], "{file}");
        }
    }
}
