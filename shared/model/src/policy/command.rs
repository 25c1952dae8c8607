//! A command line, as an action needs it and as an entry of a policy's `commands` allows it.

use std::{collections::BTreeMap, fmt};

use serde::Deserialize;
use serde_json::json;

use super::pattern::{self, TextPattern};
use crate::{
    action::{command_purpose::CommandPurpose, exec::CommandSpec},
    passwords::LiteralPasswords,
};

/// Everything that a group file decides about a program's run. Secrets appear as `${secret('NAME')}`.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CommandLine {
    pub argv: Vec<String>,
    pub only_for: Option<CommandPurpose>,
    pub user: Option<String>,
    pub directory: Option<String>,
    #[serde(default)]
    pub environment: BTreeMap<String, String>,
    pub stdin: Option<String>,
}

impl From<&CommandSpec> for CommandLine {
    fn from(command: &CommandSpec) -> Self {
        Self {
            argv: command.argv.clone(),
            user: command.user.clone(),
            directory: command.directory.clone(),
            environment: command.environment.iter().map(|(name, text)| (name.clone(), text.to_string())).collect(),
            ..Self::default()
        }
    }
}

impl CommandLine {
    pub fn program(&self) -> &str {
        self.argv.first().map_or("", String::as_str)
    }

    /// Returns the entry that allows this command. `to_pattern` converts each text.
    pub fn to_entry(&self, to_pattern: impl Fn(&str) -> String) -> Self {
        // Other users of the host may be able to read its policy.
        let passwords = LiteralPasswords::in_files(&[json!({ "environment": self.environment })]);
        let variable = |(name, value): (&String, &String)| {
            let is_password = passwords.values().any(|password| password == value);
            (name.clone(), if is_password { pattern::hole("(?s).*") } else { to_pattern(value) })
        };
        Self {
            argv: self.argv.iter().map(|argument| to_pattern(argument)).collect(),
            only_for: self.only_for,
            user: self.user.as_deref().map(&to_pattern),
            directory: self.directory.as_deref().map(&to_pattern),
            environment: self.environment.iter().map(variable).collect(),
            stdin: self.stdin.as_deref().map(&to_pattern),
        }
    }
}

/// Formats an inline table of TOML.
impl fmt::Display for CommandLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let argv: Vec<String> = self.argv.iter().map(|argument| quote(argument)).collect();
        let mut fields = vec![format!("argv = [{}]", argv.join(", "))];
        fields.extend(self.only_for.map(|purpose| format!("only_for = {}", json!(purpose))));
        fields.extend(self.user.iter().map(|user| format!("user = {}", quote(user))));
        fields.extend(self.directory.iter().map(|directory| format!("directory = {}", quote(directory))));

        let variable = |(name, value): (&String, &String)| {
            let is_bare = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
            format!("{} = {}", if is_bare { name.clone() } else { quote(name) }, quote(value))
        };
        let variables: Vec<String> = self.environment.iter().map(variable).collect();
        if !variables.is_empty() {
            fields.push(format!("environment = {{ {} }}", variables.join(", ")));
        }

        fields.extend(self.stdin.iter().map(|text| format!("stdin = {}", quote(text))));
        write!(f, "{{ {} }}", fields.join(", "))
    }
}

/// Formats a TOML string. A literal string keeps Windows paths and regular expressions readable.
pub fn quote(text: &str) -> String {
    if text.contains('\\') && !text.contains(|c: char| c == '\'' || c.is_control()) {
        return format!("'{text}'");
    }
    let escaped = text.chars().map(|c| match c {
        '"' | '\\' => format!("\\{c}"),
        '\n' => "\\n".to_owned(),
        _ if c.is_control() => format!("\\u{:04X}", u32::from(c)),
        _ => c.to_string(),
    });
    format!("\"{}\"", escaped.collect::<String>())
}

/// A parsed entry of `commands`. A key that it omits must be absent from the command too.
#[derive(Debug, Clone)]
pub struct CommandPattern {
    argv: Vec<ArgumentPattern>,
    only_for: Option<CommandPurpose>,
    user: Option<TextPattern>,
    directory: Option<TextPattern>,
    environment: BTreeMap<String, TextPattern>,
    stdin: Option<TextPattern>,
}

#[derive(Debug, Clone)]
struct ArgumentPattern {
    text: TextPattern,
    is_repeated: bool,
}

impl CommandPattern {
    /// Fails with the reason why the entry is invalid.
    pub fn parse(entry: &CommandLine) -> Result<Self, String> {
        let repeat = pattern::hole(pattern::REPEAT);
        let argument = |text: &String| {
            let repeated = text.strip_suffix(&repeat);
            Ok(ArgumentPattern { text: TextPattern::parse(repeated.unwrap_or(text))?, is_repeated: repeated.is_some() })
        };
        let argv = entry.argv.iter().map(argument).collect::<Result<Vec<_>, String>>()?;
        if argv.first().is_none_or(|program| program.is_repeated) {
            return Err("argv must begin with one program".to_owned());
        }

        let optional = |text: &Option<String>| text.as_deref().map(TextPattern::parse).transpose();
        let variable = |(name, value): (&String, &String)| Ok((name.clone(), TextPattern::parse(value)?));
        Ok(Self {
            argv,
            only_for: entry.only_for,
            user: optional(&entry.user)?,
            directory: optional(&entry.directory)?,
            environment: entry.environment.iter().map(variable).collect::<Result<_, String>>()?,
            stdin: optional(&entry.stdin)?,
        })
    }

    pub fn matches(&self, command: &CommandLine) -> bool {
        self.compare(command, TextPattern::matches)
    }

    /// Whether this entry certainly allows every command that `entry` does.
    pub fn covers(&self, entry: &CommandLine) -> bool {
        self.compare(entry, TextPattern::covers)
    }

    pub fn matches_program(&self, program: &str) -> bool {
        self.argv[0].text.matches(program)
    }

    fn compare(&self, command: &CommandLine, allows: fn(&TextPattern, &str) -> bool) -> bool {
        let allows_optional = |pattern: &Option<TextPattern>, text: &Option<String>| match (pattern, text) {
            (Some(pattern), Some(text)) => allows(pattern, text),
            (pattern, text) => pattern.is_none() && text.is_none(),
        };
        let is_unrestricted = self.only_for.is_none() && command.only_for == Some(CommandPurpose::Changes);
        (self.only_for == command.only_for || is_unrestricted)
            && self.compare_arguments(&command.argv, allows)
            && allows_optional(&self.user, &command.user)
            && allows_optional(&self.directory, &command.directory)
            && self.environment.keys().eq(command.environment.keys())
            && self.environment.values().zip(command.environment.values()).all(|(own, value)| allows(own, value))
            && allows_optional(&self.stdin, &command.stdin)
    }

    fn compare_arguments(&self, argv: &[String], allows: fn(&TextPattern, &str) -> bool) -> bool {
        // Whether the patterns so far can match exactly the first N arguments, by N.
        let mut reached = vec![false; argv.len() + 1];
        reached[0] = true;
        for pattern in &self.argv {
            let mut next = if pattern.is_repeated { reached.clone() } else { vec![false; reached.len()] };
            for (position, argument) in argv.iter().enumerate() {
                let follows = if pattern.is_repeated { next[position] } else { reached[position] };
                next[position + 1] |= follows && allows(&pattern.text, argument);
            }
            reached = next;
        }
        reached[argv.len()]
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn line(value: Value) -> CommandLine {
        serde_json::from_value(value).expect("a command line")
    }

    #[test]
    fn entry_refuses_every_difference() {
        let allowed = json!({ "argv": ["/bin/do", "x"], "user": "app", "environment": { "A": "1" } });
        let entry = CommandPattern::parse(&line(allowed.clone())).expect("an entry");
        assert!(entry.matches(&line(allowed.clone())));
        for (key, value) in [
            ("argv", json!(["/bin/do"])),
            ("argv", json!(["/bin/do", "y"])),
            ("argv", json!(["/bin/do", "x", "y"])),
            ("argv", json!(["/bin/do x"])),
            ("only_for", json!("mysql.*")),
            ("user", json!(null)),
            ("user", json!("root")),
            ("directory", json!("/bin")),
            ("environment", json!({})),
            ("environment", json!({ "A": "2" })),
            ("environment", json!({ "A": "1", "APT_CONFIG": "/tmp/x" })),
            ("stdin", json!("")),
        ] {
            let mut other = allowed.clone();
            other[key] = value;
            assert!(!entry.matches(&line(other.clone())), "{other}");
        }
    }

    #[test]
    fn repeated_argument_matches_any_number_of_its_kind() {
        let entry = line(json!({ "argv": ["/bin/dump", "--table={{value}}{{...}}", "shop"] }));
        let entry = CommandPattern::parse(&entry).expect("an entry");
        let matches = |argv: &[&str]| entry.matches(&line(json!({ "argv": argv })));
        assert!(matches(&["/bin/dump", "shop"]) && matches(&["/bin/dump", "--table=a", "--table=b", "shop"]));
        assert!(!matches(&["/bin/dump", "--table=a", "--file=b", "shop"]) && !matches(&["/bin/dump", "--table=a"]));
    }

    #[test]
    fn entry_omits_literal_password_and_still_matches() {
        let environment = json!({ "PGPASSWORD": "hunter22", "MYSQL_PWD": "${secret('db')}", "TZ": "UTC" });
        let command = line(json!({ "argv": ["/bin/do"], "environment": environment }));
        let entry = command.to_entry(pattern::escape);
        let expected = r#"{ argv = ["/bin/do"], environment = { MYSQL_PWD = "${secret('db')}", PGPASSWORD = "{{(?s).*}}", TZ = "UTC" } }"#;
        assert_eq!(entry.to_string(), expected);
        assert!(CommandPattern::parse(&entry).expect("an entry").matches(&command));
    }
}
