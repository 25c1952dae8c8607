//! Masks passwords in command lines, scripts and file diffs, based on the keywords that precede them.
//!
//! Unlike the agent's secret redaction, this module does not know the actual secret values and has to guess. When in
//! doubt, it masks the text.

use std::{borrow::Cow, sync::LazyLock};

use regex::Regex;
use serde_json::{Map, Value};

mod literals;
mod mask;
mod remnants;

pub use literals::LiteralPasswords;
pub use mask::PasswordMask;

/// The placeholder for a masked value.
pub const HIDDEN: &str = "[hidden]";

/// Substrings of key names that indicate a password.
const NAMES: &str =
    r"passw|passphrase|passcode|pwd|secret|token|credential|requirepass|masterauth|(?:private|api|access)[ ._-]?key";

/// Matches a password key such as `password=` in file content. Capture group 1 is the key and everything up to its
/// value.
///
/// The word `pass` matches only before `=`, `:` or `>`, so nginx's `proxy_pass http://…` does not match. A `[secret
/// NAME]` placeholder is not treated as a key.
static NAMED: LazyLock<Regex> = LazyLock::new(|| {
    let rest = r#"["']?[ \t]*"#;
    let name = format!(r#"(?:(?:{NAMES})[\w.-]*{rest}[=:>]*|(?:\b|_)pass{rest}[=:>]+)[ \t]*["']?"#);
    let named = format!(r"(?i)\[secret [\w.-]+\]|({name})");
    Regex::new(&named).expect("valid regex")
});
/// Matches a password key only if `=` or `:` follows it, because words such as "password" are common in ordinary
/// messages.
static ASSIGNED: LazyLock<Regex> = LazyLock::new(|| {
    let named = format!(r#"(?i)(?:(?:{NAMES})[\w.-]*|(?:\b|_)pass)["']?\s*[=:]\s*"#);
    Regex::new(&named).expect("valid regex")
});
/// Matches the password in a URL of the form `scheme://user:password@host`.
static IN_URL: LazyLock<Regex> = LazyLock::new(|| Regex::new(r#"(://[^\s:/@"']*:)[^\s/"']+@"#).expect("valid regex"));
/// Matches the next key in a connection string, which ends the current value.
static NEXT: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\s+[\w.-]+\s*=").expect("valid regex"));

/// Matches a password in SQL that no `=` precedes, or whose literal has a prefix. Group 1 is the text before it.
static IN_SQL: LazyLock<Regex> = LazyLock::new(|| {
    let keyword = r"\bpassword\s*[(=]?|\bidentified\s+(?:(?:with|via)\s+\S+\s+)?(?:by|using|as)";
    Regex::new(&format!(r"(?i)((?:{keyword})\s*)[NE]?'(?:[^']|'')*'")).expect("valid regex")
});
static SPACE: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\s").expect("valid regex"));

/// Short command-line options that take a password, each with the programs that use it. The password is either attached
/// to the option or is the next argument.
const PASSWORD_OPTIONS: &[(&str, &[&str])] = &[
    ("-a", &["redis-cli", "valkey-cli"]),
    ("-p", &["mysql", "mysqldump", "mysqladmin", "mariadb", "mariadb-dump", "mariadb-admin", "sshpass"]),
    ("-P", &["sqlcmd", "bcp", "osql", "isql"]),
    ("-u", &["curl"]),
    ("-w", &["ldapsearch", "ldapmodify", "ldapadd", "ldapwhoami"]),
];

/// Whether this key name indicates a password.
pub fn is_password_key(name: &str) -> bool {
    ASSIGNED.is_match(&format!("{name}="))
}

/// Joins the arguments into a command line, with passwords masked.
pub fn mask_arguments(arguments: &[String]) -> String {
    mask_each_argument(arguments).join(" ")
}

/// Masks the passwords in an action's parameters or another part of a runbook, whose key is `key`. A reference such as
/// `${secret('db')}` is not a password.
pub fn mask_value(key: &str, value: &Value) -> Value {
    let is_reference = |text: &str| text.starts_with("${") && text.find('}') == Some(text.len() - 1);
    match value {
        Value::String(text) if is_reference(text) => value.clone(),
        Value::String(_) | Value::Number(_) if names_credential(key) => HIDDEN.into(),
        Value::String(text) if key == "content" => mask_file_content(text).into(),
        Value::String(text) => mask_script(text).into(),
        // In a plan, a text with secrets is a list of pieces, and the piece `{ secret: NAME }` holds only a name.
        Value::Object(entries) if key == "pieces" && entries.contains_key("secret") => value.clone(),
        Value::Object(entries) => {
            let mask_field = |name: &str, field: &Value| mask_value(effective_key(key, entries, name), field);
            entries.iter().map(|(name, field)| (name.clone(), mask_field(name, field))).collect()
        }
        Value::Array(items) => {
            let arguments: Option<Vec<String>> = items.iter().map(|item| item.as_str().map(str::to_owned)).collect();
            match arguments.filter(|_| !names_credential(key)) {
                // In a command line, an option can make the next argument a password.
                Some(arguments) => mask_each_argument(&arguments).into(),
                None => items.iter().map(|item| mask_value(key, item)).collect(),
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => value.clone(),
    }
}

/// Returns the key that decides whether the field `name` of the mapping `parent` is a password. In
/// `passwords: { app: … }` every field is one, but in `credentials: { user: …, password: … }` only one is.
pub fn effective_key<'a>(parent: &str, fields: &Map<String, Value>, name: &'a str) -> &'a str {
    let is_collection = parent.ends_with(['s', 'S']) && names_credential(parent);
    let describes_parent = matches!(name, "type" | "description" | "pieces" | "file" | "path");
    if !is_collection || describes_parent {
        return name;
    }

    let has_only_passwords = parent.to_ascii_lowercase().ends_with("passwords");
    if has_only_passwords || !fields.keys().any(|key| names_credential(key)) { "credentials" } else { name }
}

/// Whether a key is an HTTP header that carries credentials, or names a password in any part of a `file.edit` key path.
fn names_credential(key: &str) -> bool {
    let is_header =
        ["authorization", "proxy-authorization", "cookie"].iter().any(|name| key.eq_ignore_ascii_case(name));
    is_header || key.split(['/', '\'', '"']).any(is_password_key)
}

fn mask_each_argument(arguments: &[String]) -> Vec<String> {
    let program = arguments.first().map(|program| program_name(program)).unwrap_or_default();
    let option =
        PASSWORD_OPTIONS.iter().find(|(_, programs)| programs.contains(&program.as_str())).map(|(option, _)| *option);
    let mut is_next = false;
    let mut masked = Vec::with_capacity(arguments.len());
    for (number, argument) in arguments.iter().enumerate() {
        if std::mem::take(&mut is_next) && !argument.starts_with('-') {
            masked.push(HIDDEN.to_owned());
            continue;
        }
        match option.filter(|_| number > 0).and_then(|option| argument.strip_prefix(option)) {
            Some("") => is_next = true,
            Some(_) => {
                masked.push(format!("{}{HIDDEN}", option.unwrap_or_default()));
                continue;
            }
            None => {
                is_next = argument.starts_with('-') && !argument.contains(['=', ':', ' ']) && is_password_key(argument)
            }
        }
        masked.push(mask_argument(argument));
    }
    masked
}

/// Returns a program's normalized base name, such as `sqlcmd` for `C:\Tools\SQLCMD.EXE`.
fn program_name(program: &str) -> String {
    let name = program.rsplit(['/', '\\']).next().unwrap_or(program).to_lowercase();
    name.trim_end_matches(".exe").to_owned()
}

/// Masks passwords in a command line that is already joined, so that its argument boundaries are unknown.
pub fn mask_command_line(command: &str) -> String {
    let arguments: Vec<String> = mask_argument(command).split_whitespace().map(str::to_owned).collect();
    mask_arguments(&arguments)
}

/// Masks passwords in a script, such as SQL. Works line by line, so that the surrounding text stays readable.
pub fn mask_script(text: &str) -> String {
    text.split('\n').map(mask_argument).collect::<Vec<_>>().join("\n")
}

/// Whether SQL names a password, so that one of its parameters may be one.
pub fn mentions_password(sql: &str) -> bool {
    NAMED.is_match(sql)
}

/// Masks passwords in SQL. An unquoted value ends at the next space, so that a `WHERE` clause stays visible.
pub fn mask_sql(sql: &str) -> String {
    mask_values(&IN_SQL.replace_all(sql, format!("${{1}}{HIDDEN}")), &SPACE)
}

/// Like [`mask_script`], for a text that a plan shows in full: it also finds SQL, and commands within a line.
pub fn mask_shown_script(text: &str) -> String {
    let mask_line = |line: &str| {
        let mut words: Vec<String> = mask_argument(line).split(' ').map(str::to_owned).collect();
        let takes_password = |word: &str| PASSWORD_OPTIONS.iter().any(|(_, all)| all.contains(&&*program_name(word)));
        for start in 0..words.len() {
            if takes_password(&words[start]) || (start == 0 && words.len() > 1) {
                let masked = mask_each_argument(&words[start..]);
                words.splice(start.., masked);
            }
        }
        words.join(" ")
    };
    IN_SQL.replace_all(text, format!("${{1}}{HIDDEN}")).split('\n').map(mask_line).collect::<Vec<_>>().join("\n")
}

/// Masks a command's arguments, each of which may be a script.
pub fn mask_shown_arguments(arguments: &[String]) -> Vec<String> {
    mask_each_argument(&arguments.iter().map(|argument| mask_shown_script(argument)).collect::<Vec<_>>())
}

fn mask_argument(argument: &str) -> String {
    mask_values(argument, &NEXT)
}

/// Masks the value of each password key. An unquoted value ends where `end` matches.
fn mask_values(argument: &str, end: &Regex) -> String {
    let argument = without_url_passwords(argument);
    let mut masked = String::with_capacity(argument.len());
    let mut rest = &*argument;
    while let Some(named) = ASSIGNED.find(rest) {
        let (before, value) = rest.split_at(named.end());
        masked.push_str(before);
        let end = match value.chars().next() {
            None => 0,
            Some(quote @ ('\'' | '"')) => value[1..].find(quote).map_or(value.len(), |at| at + 2),
            Some(_) if value.starts_with(HIDDEN) => HIDDEN.len(),
            Some(_) => end.find(value).map_or(value.len(), |next| next.start()),
        };
        if end > 0 {
            masked.push_str(HIDDEN);
        }
        rest = &value[end..];
    }
    masked.push_str(rest);
    masked
}

fn without_url_passwords(text: &str) -> Cow<'_, str> {
    IN_URL.replace_all(text, format!("${{1}}{HIDDEN}@"))
}

/// Masks passwords in file content: the rest of the line after a password key, and any continuation lines.
pub fn mask_file_content(text: &str) -> String {
    // Fast path: most files contain no password, and some are large.
    if !NAMED.is_match(text) && !IN_URL.is_match(text) {
        return text.to_owned();
    }
    let mut masked = String::with_capacity(text.len());
    let mut continuation = MultilinePasswordState::Nothing;
    for whole in text.split_inclusive('\n') {
        let line = whole.trim_end_matches(['\n', '\r']);
        if continuation.covers(line) {
            masked.push_str(&line[..indent(line)]);
            masked.push_str(if line.trim().is_empty() { "" } else { HIDDEN });
        } else {
            // Mask URLs first, because a password in a URL may itself look like a password key.
            let line = without_url_passwords(line);
            match NAMED.captures_iter(&line).find_map(|found| found.get(1)) {
                Some(named) => {
                    let value = &line[named.end()..];
                    continuation = MultilinePasswordState::of(&line, named.as_str(), value.trim());
                    masked.push_str(&line[..named.end()]);
                    masked.push_str(if value.trim().is_empty() { value } else { HIDDEN });
                }
                None => masked.push_str(&line),
            }
        }
        masked.push_str(&whole[line.len()..]);
    }
    masked
}

fn indent(line: &str) -> usize {
    line.len() - line.trim_start().len()
}

/// How a password value continues on the lines after its key.
#[derive(Debug, Clone, Copy)]
enum MultilinePasswordState {
    Nothing,
    /// The value continues on the next line, and on further lines as long as each ends in a backslash.
    Continued,
    /// The value continues on all lines that are indented by more than this amount, as in YAML.
    Within(usize),
    /// The value continues up to the line that contains this closing marker.
    Until(&'static str),
}

impl MultilinePasswordState {
    fn of(line: &str, named: &str, value: &str) -> Self {
        if line.contains("-----BEGIN") {
            return Self::Until("-----END");
        }
        if line.ends_with('\\') {
            return Self::Continued;
        }
        // The key is an XML tag that is not closed on this line, so the value continues until the closing tag.
        if value.is_empty() && named.trim_end().ends_with('>') && line.contains('<') && !line.contains("</") {
            return Self::Until("</");
        }
        // If the value is empty or starts a YAML block scalar, it continues on the more deeply indented lines below.
        if value.is_empty() || value.starts_with(['|', '>']) { Self::Within(indent(line)) } else { Self::Nothing }
    }

    fn covers(&mut self, line: &str) -> bool {
        let (covers, next) = match *self {
            Self::Nothing => (false, Self::Nothing),
            Self::Continued if line.ends_with('\\') => (true, Self::Continued),
            Self::Continued => (true, Self::Nothing),
            Self::Within(outer) if line.trim().is_empty() || indent(line) > outer => (true, *self),
            Self::Within(_) => (false, Self::Nothing),
            Self::Until(end) if line.contains(end) => (true, Self::Nothing),
            Self::Until(_) => (true, *self),
        };
        *self = next;
        covers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments(line: &[&str]) -> String {
        mask_arguments(&line.iter().map(|argument| (*argument).to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn passwords_in_command_lines_are_masked() {
        let lines: &[(&[&str], &str)] = &[
            (
                &["./slon", "slony", "dbname=fdb user=slony password=hunter2 port=5432"],
                "./slon slony dbname=fdb user=slony password=[hidden] port=5432",
            ),
            (&["slon", "slony", "password='hunter2 = x' host=a"], "slon slony password=[hidden] host=a"),
            (&["java", "-Ddb.password=hunter2 x", "-Xmx1g", "App"], "java -Ddb.password=[hidden] -Xmx1g App"),
            (&["tool", "--password", "hunter2", "--host", "a"], "tool --password [hidden] --host a"),
            (&["psql", "--no-password", "-h", "a"], "psql --no-password -h a"),
            (&["tool", "--db-pass=hunter2", "start"], "tool --db-pass=[hidden] start"),
            (&["env", "PGPASSWORD=hunter2", "psql"], "env PGPASSWORD=[hidden] psql"),
            (&["psql", "postgresql://app:hunter2@db1/app"], "psql postgresql://app:[hidden]@db1/app"),
            (&["psql", "postgresql://app:token=hunter2@db1/app"], "psql postgresql://app:[hidden]@db1/app"),
            (
                &["app", "jdbc:postgresql://h/d?user=a&password=hunter2"],
                "app jdbc:postgresql://h/d?user=a&password=[hidden]",
            ),
            (&["/usr/bin/redis-cli", "-a", "hunter2", "PING"], "/usr/bin/redis-cli -a [hidden] PING"),
            (&["mysql", "-phunter2", "-h", "a"], "mysql -p[hidden] -h a"),
            (&[r"C:\Tools\SQLCMD.EXE", "-P", "hunter2", "-S", "a"], r"C:\Tools\SQLCMD.EXE -P [hidden] -S a"),
            (&["mkdir", "-p", "/srv/a"], "mkdir -p /srv/a"),
            (&["nginx", "-g", "daemon off;"], "nginx -g daemon off;"),
        ];
        for (line, masked) in lines {
            assert_eq!(arguments(line), *masked);
        }
        for (line, masked) in [
            ("slon slony \"dbname=fdb password=hunter2 port=1\"", "slon slony \"dbname=fdb password=[hidden] port=1\""),
            ("tool --password hunter2 start", "tool --password [hidden] start"),
        ] {
            assert_eq!(mask_command_line(line), masked);
        }
    }

    #[test]
    fn parameters_keep_their_shape_when_passwords_are_masked() {
        let parameters = |password: &str| {
            serde_json::json!({
                "argv": ["redis-cli", "-a", password],
                "headers": { "Authorization": password, "Cookie": password },
                "set": { "/appSettings/add[@key='DbPassword']/@value": password, "/db/host": "pg1" },
                "content": format!("requirepass {password}"),
                "password": { "pieces": [{ "secret": "db" }] },
                "token": "${secret('api')}",
            })
        };
        assert_eq!(mask_value("", &parameters("hunter2")), parameters(HIDDEN));
    }

    #[test]
    fn script_masking_hides_only_the_password() {
        let script = "STOP SLAVE;\nCHANGE MASTER TO MASTER_PASSWORD='hunter2', MASTER_PORT=3306; START SLAVE";
        assert_eq!(mask_script(script), script.replace("'hunter2'", HIDDEN));
    }

    #[test]
    fn passwords_are_masked_in_common_file_formats() {
        for line in [
            "password=hunter2",
            "db.password = hunter2",
            r#""password": "hunter2","#,
            "conn_info='host=db1 user=a password=hunter2'",
            "primary_conninfo = 'host=db1 password=hunter2'",
            r#"<Resource name="x" password="hunter2"/>"#,
            "<password>hunter2</password>",
            r#"<entry key="db.password">hunter2</entry>"#,
            r#"<property name="password" value="hunter2"/>"#,
            "url=jdbc:postgresql://h/d?user=a&password=hunter2",
            "- password: hunter2",
            "export PGPASSWORD=hunter2",
            r#"JAVA_OPTS="-Ddb.password=hunter2""#,
            "postgresql://app:hunter2@db1/app",
            "postgresql://app:secret-hunter2@db1/app",
            "requirepass hunter2",
            "DB_PASS=hunter2",
            "password:\n  hunter2",
            "password: |\n  other\n\n  hunter2",
            "password=\\\n  hunter2",
            "password=some\\\nthing\\\nhunter2",
            "<password>\nhunter2\n</password>",
            "-----BEGIN RSA PRIVATE KEY-----\nhunter2\n-----END RSA PRIVATE KEY-----",
        ] {
            for end in ["\n", "\r\n"] {
                let text = format!("first=1\n{line}\nlast=2\n").replace('\n', end);
                let masked = mask_file_content(&text);
                assert!(!masked.contains("hunter2"), "{masked}");
                assert!(masked.starts_with("first=1") && masked.ends_with(&format!("{end}last=2{end}")), "{masked}");
                assert_eq!(masked.matches('\n').count(), text.matches('\n').count());
            }
        }
    }

    #[test]
    fn text_without_passwords_is_not_masked() {
        for text in [
            "proxy_pass http://10.0.0.1:80;\nupstream db;\n",
            "mail.pwd=\nhost=a\n",
            "bypass: true\ncompass=n\n",
            "url=http://h:8080/a?mail=b@c\n",
            "<password></password>\nnext\n",
            "url=[secret db-token]/x\n",
        ] {
            assert_eq!(mask_file_content(text).replace(HIDDEN, ""), text.replace("</password>", ""), "{text}");
        }
    }
}
