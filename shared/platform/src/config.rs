//! Strict parsing of TOML configuration files.
//!
//! Each error gives the position, the problem and a suggested fix. Defaults are defined by the target type.
//!
//! The type itself must reject unknown keys: put `#[serde(deny_unknown_fields)]` on every configuration struct, and
//! call `tables_accepting_unknown_keys` in its test to catch any that lack it.

use std::{
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use baton_encoding::{REMEDY, TextDecodingError, decode, normalize_line_endings};
use serde::de::DeserializeOwned;

mod position;

use position::{ConfigPosition, offset_of};

/// The size limit of a TOML configuration file.
const FILE_BYTES_MAX: usize = 4 << 20;

/// Reads a file of at most `limit` bytes. A larger one fails with [`io::ErrorKind::FileTooLarge`], and is not read to
/// its end.
pub fn read_at_most(path: &Path, limit: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(limit as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > limit {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("the file is larger than {limit} bytes")));
    }
    Ok(bytes)
}

/// An error reading or parsing a configuration file.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("BTN-0320 cannot read {}: {source}", .path.display())]
    Read {
        /// The path of the configuration file.
        path: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The file has invalid syntax or values.
    #[error("BTN-0321 {}:{line}:{column}: {what}\n{excerpt}", .path.display())]
    Invalid {
        /// The path of the configuration file.
        path: PathBuf,
        /// The 1-based line number.
        line: usize,
        /// The 1-based column, in characters.
        column: usize,
        /// The problem, with a suggested fix if there is one.
        what: String,
        /// The source line with a caret under the column.
        excerpt: String,
    },
    /// The file's encoding is unsupported or cannot be detected.
    #[error("BTN-0322 {}:{}:{}: {}; {}", .path.display(), .foreign.line, .foreign.column, .foreign.message, REMEDY)]
    Encoding {
        /// The path of the configuration file.
        path: PathBuf,
        /// The position and cause of the decoding error.
        foreign: TextDecodingError,
    },
}

impl ConfigError {
    /// The message without error code and file name, for embedding in other messages.
    pub fn reason(&self) -> String {
        match self {
            Self::Read { source, .. } => source.to_string(),
            Self::Invalid { line, column, what: message, excerpt, .. } => {
                format!("line {line}, column {column}: {message}\n{excerpt}")
            }
            Self::Encoding { foreign: TextDecodingError { line, column, message }, .. } => {
                format!("line {line}, column {column}: {message}; {REMEDY}")
            }
        }
    }
}

/// A configuration file's text, kept so that later validation can report positions.
#[derive(Debug, Clone)]
pub struct ConfigSource {
    path: PathBuf,
    text: String,
}

impl ConfigSource {
    /// Reads a file in any encoding that [`decode`] supports.
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        let bytes = read_at_most(path, FILE_BYTES_MAX)
            .map_err(|source| ConfigError::Read { path: path.to_path_buf(), source })?;
        let text = decode(bytes).map_err(|foreign| ConfigError::Encoding { path: path.to_path_buf(), foreign })?;
        Ok(Self::new(path, &text))
    }

    /// Wraps already loaded text. `path` is only used in error messages.
    pub fn new(path: &Path, text: &str) -> Self {
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        Self { path: path.to_path_buf(), text: normalize_line_endings(text).into_owned() }
    }

    /// Parses the file into its type.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, ConfigError> {
        toml::from_str(&self.text).map_err(|error| {
            let offset = error.span().map_or(0, |span| span.start);
            self.invalid(offset, explain(error.message()))
        })
    }

    /// Builds an error for a value that parsed but is invalid. `keys` is its path from the root; list indices start at
    /// 0.
    pub fn invalid_value(&self, keys: &[impl AsRef<str>], message: impl Into<String>) -> ConfigError {
        self.invalid(offset_of(&self.text, keys), message.into())
    }

    /// `FILE:LINE:COLUMN` of a value; see [`ConfigSource::invalid_value`].
    pub fn location(&self, keys: &[impl AsRef<str>]) -> String {
        let position = ConfigPosition::of(&self.text, offset_of(&self.text, keys));
        format!("{}:{}:{}", self.path.display(), position.line, position.column)
    }

    fn invalid(&self, offset: usize, message: String) -> ConfigError {
        let position = ConfigPosition::of(&self.text, offset);
        let message = match position.lookalike() {
            Some(lookalike) => format!("{message}; {lookalike}"),
            None if position.has_escapes_in_a_path() => {
                format!(r"{message}; \ starts an escape sequence in double quotes: use single quotes for this path")
            }
            None => message,
        };
        let (path, excerpt) = (self.path.clone(), position.excerpt());
        ConfigError::Invalid { path, line: position.line, column: position.column, what: message, excerpt }
    }
}

/// Reads and parses a configuration file.
pub fn read<T: DeserializeOwned>(path: &Path) -> Result<T, ConfigError> {
    ConfigSource::read(path)?.parse()
}

/// Parses configuration text. `path` is only used in error messages.
pub fn parse<T: DeserializeOwned>(text: &str, path: &Path) -> Result<T, ConfigError> {
    ConfigSource::new(path, text).parse()
}

/// Rewords a serde error and suggests the closest match for a misspelled key or value.
fn explain(message: &str) -> String {
    let (kind, rest) = if let Some(rest) = message.strip_prefix("unknown field ") {
        ("unknown key", rest)
    } else if let Some(rest) = message.strip_prefix("unknown variant ") {
        ("unknown value", rest)
    } else if let Some(rest) = message.strip_prefix("missing field ") {
        return format!("the key {rest} is missing here");
    } else if message == "invalid socket address syntax" {
        return "expected an IP address and port, such as 0.0.0.0:7400 or [::]:7400; host names are not allowed here"
            .to_owned();
    } else {
        return message.to_owned();
    };
    // serde's error message quotes the unknown word first, followed by all expected words.
    let mut quoted = rest.split('`').skip(1).step_by(2);
    let Some(found) = quoted.next() else { return message.to_owned() };
    let known: Vec<&str> = quoted.collect();
    match nearest(found, &known) {
        Some(nearest) => format!("{kind} `{found}`: did you mean `{nearest}`?"),
        None if known.is_empty() => format!("{kind} `{found}`: nothing is allowed here"),
        None => format!("{kind} `{found}`: expected one of {}", known.join(", ")),
    }
}

/// Returns the closest known word, if it is close enough to be a likely typo.
pub fn nearest<'a>(found: &str, known: &[&'a str]) -> Option<&'a str> {
    // Ignore case and separators, so that `dataDir` and `data_dir` are both recognized as misspellings of `data-dir`.
    let plain = |text: &str| text.to_lowercase().replace(['_', '-'], "");
    known
        .iter()
        .map(|word| (strsim::damerau_levenshtein(&plain(found), &plain(word)), *word))
        .filter(|(distance, word)| *distance <= 1.max(word.chars().count() / 3))
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, word)| word)
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_test_kit::config::{keys_missing_from_sample, tables_accepting_unknown_keys};

    #[derive(Debug, serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    #[expect(dead_code, reason = "fields are only deserialized")]
    struct TestConfig {
        listen: crate::address::HostPort,
        data_dir: PathBuf,
        #[serde(default)]
        log: crate::telemetry::LogFormat,
        #[serde(default)]
        limits: TestLimitsConfig,
        #[serde(default)]
        peers: Vec<TestPeerConfig>,
    }

    #[derive(Debug, Default, serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    #[expect(dead_code, reason = "fields are only deserialized")]
    struct TestLimitsConfig {
        sessions_max: u32,
    }

    #[derive(Debug, serde::Deserialize)]
    #[expect(dead_code, reason = "fields are only deserialized")]
    struct TestPeerConfig {
        name: String,
    }

    const GOOD: &str = "listen = \"127.0.0.1:7400\"\ndata_dir = \"/var/lib/baton\"\n";

    fn parse_error(text: &str) -> String {
        parse::<TestConfig>(text, Path::new("baton.toml")).expect_err(text).to_string()
    }

    #[test]
    fn config_error_includes_position_and_suggested_fix() {
        let cases = [
            (
                format!("{GOOD}lisen = 3\n"),
                "BTN-0321 baton.toml:3:1: unknown key `lisen`: did you mean `listen`?\n  3 | lisen = 3\n    | ^",
            ),
            (
                format!("{GOOD}\n[limits]\n\tsessionsMax = 3\n"),
                "BTN-0321 baton.toml:5:2: unknown key `sessionsMax`: did you mean `sessions_max`?\n  5 | \tsessionsMax = 3\n    | \t^",
            ),
            (
                format!("{GOOD}colour = 3\n"),
                "BTN-0321 baton.toml:3:1: unknown key `colour`: expected one of listen, data_dir, log, limits, peers\n  3 | colour = 3\n    | ^",
            ),
            (
                format!("{GOOD}log = \"jsn\"\n"),
                "BTN-0321 baton.toml:3:7: unknown value `jsn`: did you mean `json`?\n  3 | log = \"jsn\"\n    |       ^",
            ),
            (
                format!("{GOOD}limits = {{ sessions_max = \"many\" }}\n"),
                "BTN-0321 baton.toml:3:27: invalid type: string \"many\", expected u32\n  3 | limits = { sessions_max = \"many\" }\n    |                           ^",
            ),
            (
                "listen = \"127.0.0.1:7400\"\n".to_owned(),
                "BTN-0321 baton.toml:1:1: the key `data_dir` is missing here\n  1 | listen = \"127.0.0.1:7400\"\n    | ^",
            ),
            (
                "listen = \"7400\"\n".to_owned(),
                "BTN-0321 baton.toml:1:10: invalid address `7400`: it has no port. Use HOST:PORT, such as db1.example.org:7400 or [::1]:7400\n  1 | listen = \"7400\"\n    |          ^",
            ),
            (
                "listen = \"a:1\"\nlisten = \"b:1\"\n".to_owned(),
                "BTN-0321 baton.toml:2:1: duplicate key\n  2 | listen = \"b:1\"\n    | ^",
            ),
        ];
        for (text, expected) in cases {
            assert_eq!(parse_error(&text), expected);
        }
        assert!(parse_error("listen = \"a:1").starts_with("BTN-0321 baton.toml:1:"));
        assert!(parse_error("").starts_with("BTN-0321 baton.toml:1:1: the key `listen` is missing"));
    }

    #[test]
    fn missing_config_file_error_names_path() {
        let error = read::<TestConfig>(Path::new("/nonexistent/baton.toml")).unwrap_err().to_string();
        let cause = std::fs::read("/nonexistent/baton.toml").unwrap_err();
        assert_eq!(error, format!("BTN-0320 cannot read /nonexistent/baton.toml: {cause}"));
    }

    #[test]
    fn huge_file_is_refused_without_reading_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(1 << 40).unwrap();
        let error = ConfigSource::read(file.path()).unwrap_err().to_string();
        assert!(error.ends_with("the file is larger than 4194304 bytes"), "{error}");
    }

    #[test]
    fn config_file_is_decoded_from_common_text_encodings() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("baton.toml");
        let read = |bytes: Vec<u8>| {
            std::fs::write(&path, bytes).expect("written");
            read::<TestConfig>(&path).map(|sample| sample.listen.to_string()).map_err(|error| error.to_string())
        };
        let utf16 = std::iter::once(0xFEFF).chain(GOOD.encode_utf16()).flat_map(u16::to_le_bytes).collect();
        for bytes in [
            GOOD.into(),
            format!("\u{feff}{GOOD}").into(),
            GOOD.replace('\n', "\r\n").into(),
            GOOD.replace('\n', "\r").into(),
            utf16,
        ] {
            assert_eq!(read(bytes), Ok("127.0.0.1:7400".to_owned()));
        }
        let foreign = read([GOOD.as_bytes(), b"# f\xFCr uns\n"].concat()).expect_err("refused");
        assert_eq!(
            foreign,
            format!(
                "BTN-0322 {}:3:4: the file is not valid UTF-8 (byte 0xFC, in Windows-1252 'ü'); save the file as UTF-8",
                path.display()
            )
        );
        let misspelt = read(format!("{GOOD}lisen = 3\n").replace('\n', "\r").into()).expect_err("refused");
        assert!(
            misspelt.contains(":3:1: unknown key `lisen`: did you mean `listen`?\n  3 | lisen = 3\n"),
            "{misspelt}"
        );
    }

    #[test]
    fn config_error_explains_unicode_lookalike_characters() {
        for (text, expected) in [
            ("listen = “127.0.0.1:7400”\n", "; “ is a typographic quote: write \" or '"),
            ("listen\u{a0}= \"127.0.0.1:7400\"\n", r"; \u{a0} is a no-break space: remove it"),
        ] {
            assert!(parse_error(text).contains(expected), "{}", parse_error(text));
        }
        let escaped = "; \\ starts an escape sequence in double quotes: use single quotes for this path";
        for (path, has_hint) in [(r"C:\Programs\a", true), (r"C:\\Programs", false), ("/Programs", false)] {
            let text = format!("listen = \"a:1\"\nlimits = \"{path}\"\n");
            assert_eq!(parse_error(&text).contains(escaped), has_hint, "{}", parse_error(&text));
        }
        let elsewhere = parse_error(&format!("{GOOD}lisen = 3 # “here”\n"));
        assert!(!elsewhere.contains("typographic"), "{elsewhere}");
    }

    #[test]
    fn config_value_position_is_found_by_key_path() {
        let text = "\u{feff}name = 1\nhosts = [\"a\",\n  \"b\"]\n[members.2]\naddress = \"c\"\n";
        let source = ConfigSource::new(Path::new("a.toml"), text);
        for (keys, position) in [
            (&["name"][..], "a.toml:1:8"),
            (&["hosts", "1"], "a.toml:3:3"),
            (&["members", "2", "address"], "a.toml:5:11"),
            (&["nothing"], "a.toml:1:1"),
        ] {
            assert_eq!(source.location(keys), position);
        }
        let wrong = source.invalid_value(&["hosts", "1"], "there is no b").to_string();
        assert_eq!(wrong, "BTN-0321 a.toml:3:3: there is no b\n  3 |   \"b\"]\n    |   ^");
    }

    #[test]
    fn host_name_as_listen_address_is_rejected_with_hint() {
        #[derive(Debug, serde::Deserialize)]
        #[expect(dead_code, reason = "fields are only deserialized")]
        struct ListenConfig {
            listen: std::net::SocketAddr,
        }
        let error =
            parse::<ListenConfig>("listen = \"localhost:7400\"\n", Path::new("a.toml")).unwrap_err().to_string();
        assert!(error.starts_with("BTN-0321 a.toml:1:10: expected an IP address and port"), "{error}");
    }

    #[test]
    fn config_tables_that_accept_unknown_keys_are_detected() {
        let sample = format!("{GOOD}limits = {{ sessions_max = 1 }}\npeers = [{{ name = \"a\" }}]\n");
        assert_eq!(tables_accepting_unknown_keys::<TestConfig>(&sample), ["peers.0"]);
    }

    #[test]
    fn config_keys_missing_from_sample_file_are_detected() {
        assert_eq!(keys_missing_from_sample::<TestConfig>(GOOD), ["log", "limits", "peers"]);
        let sample = format!("{GOOD}[limits]\nsessions_max = 1\n");
        assert_eq!(keys_missing_from_sample::<TestConfig>(&sample), ["log", "peers"]);
    }
}
