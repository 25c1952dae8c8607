//! The catalogue of error codes, read from the TOML files in this crate's `catalogue` folder.
//!
//! It is the source of `baton explain`, of the console's help, and of the manual's pages in `docs/reference/errors`.

use std::{collections::BTreeMap, fmt, str::FromStr, sync::LazyLock};

use serde::{Deserialize, Deserializer};

macro_rules! subject_files {
    ($($name:literal),* $(,)?) => { &[$(($name, include_str!(concat!("../catalogue/", $name, ".toml")))),*] };
}

/// The name and content of each subject's file, in the order of the manual.
const SUBJECT_FILES: &[(&str, &str)] = subject_files![
    "cli",
    "files",
    "starting-runs",
    "open-runs",
    "failover",
    "leases",
    "schedules",
    "site-moves",
    "notifications",
    "web-console",
    "configuration",
    "certificates",
    "access",
    "coordinators",
    "recovery",
    "agents",
    "policy",
    "services",
    "file-actions",
    "programs",
    "network",
    "windows",
    "postgresql",
    "mysql",
    "sql",
    "sql-server",
    "availability-groups",
    "log-shipping",
    "slony",
];

static SUBJECTS: LazyLock<Vec<ErrorSubject>> = LazyLock::new(|| {
    let parse = |&(name, text): &(&'static str, &str)| {
        let subject = toml::from_str(text).unwrap_or_else(|error| panic!("tests validate {name}.toml: {error}"));
        ErrorSubject { name, ..subject }
    };
    SUBJECT_FILES.iter().map(parse).collect()
});

/// A well-formed error code, which need not be in the catalogue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
pub struct ErrorCode(u16);

/// Parses a code as an operator may type it. Case, the prefix and leading zeros are optional.
impl FromStr for ErrorCode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let upper_case = text.trim().to_ascii_uppercase();
        let digits = upper_case.strip_prefix("BTN").map_or(&*upper_case, |rest| rest.strip_prefix('-').unwrap_or(rest));
        match digits.parse() {
            Ok(number) if digits.len() <= 4 && digits.bytes().all(|byte| byte.is_ascii_digit()) => Ok(Self(number)),
            _ => Err(format!("{text:?} is not an error code")),
        }
    }
}

impl TryFrom<String> for ErrorCode {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "BTN-{:04}", self.0)
    }
}

/// The error codes of one subject: one file of the catalogue, and one page of the manual.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ErrorSubject {
    /// The name of the file and of the page, without an extension.
    #[serde(skip)]
    pub name: &'static str,
    pub title: String,
    #[serde(deserialize_with = "join_wrapped_lines")]
    pub introduction: String,
    pub errors: BTreeMap<ErrorCode, ErrorExplanation>,
}

impl ErrorSubject {
    /// Returns the path of the subject's page, relative to the manual's directory.
    pub fn page(&self) -> String {
        format!("reference/errors/{}.md", self.name)
    }
}

/// The entry for one error code.
///
/// Each line of `cause` and `remedy` is a paragraph, or a list item if it starts with [`LIST_MARKER`]. Backticks
/// enclose code. There is no other markup.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ErrorExplanation {
    /// The name of the code's constant.
    pub name: String,
    pub title: String,
    #[serde(deserialize_with = "join_wrapped_lines")]
    pub cause: String,
    #[serde(deserialize_with = "join_wrapped_lines")]
    pub remedy: String,
    /// The paths of related pages, relative to the manual's directory.
    #[serde(default)]
    pub see: Vec<String>,
}

pub const LIST_MARKER: &str = "- ";

pub fn subjects() -> &'static [ErrorSubject] {
    &SUBJECTS
}

pub fn find(code: ErrorCode) -> Option<(&'static ErrorSubject, &'static ErrorExplanation)> {
    subjects().iter().find_map(|subject| Some((subject, subject.errors.get(&code)?)))
}

/// Reads text that is wrapped as in Markdown, and puts each paragraph and list item on one line.
fn join_wrapped_lines<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let (mut joined, mut follows_blank_line) = (String::new(), false);
    for line in String::deserialize(deserializer)?.lines().map(str::trim) {
        if !line.is_empty() && !joined.is_empty() {
            joined.push(if follows_blank_line || line.starts_with(LIST_MARKER) { '\n' } else { ' ' });
        }
        joined.push_str(line);
        follows_blank_line = line.is_empty();
    }
    Ok(joined)
}
