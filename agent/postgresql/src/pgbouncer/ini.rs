//! Finds the entries under `[databases]` in PgBouncer's files, and the exact bytes of their `host`.

use std::{
    ops::Range,
    path::{Path, PathBuf},
};

use baton_model::outcome::Fault;

/// PgBouncer's own limit for nested `%include` lines.
const INCLUDE_DEPTH_MAX: usize = 10;
const DEFAULT_PORT: u16 = 5432;
/// The keys of an entry besides `host` and `port`, up to PgBouncer 1.24. Any other one makes a reload fail.
const OTHER_KEYS: &str = "application_name auth_dbname auth_query auth_user client_encoding connect_query datestyle dbname \
    load_balance_hosts max_db_client_connections max_db_connections min_pool_size password pool_mode pool_size \
    reserve_pool reserve_pool_size server_lifetime timezone user";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatabaseEntry {
    pub name: String,
    /// Empty for the default Unix socket.
    pub host: String,
    pub port: u16,
    pub file: String,
    /// The position of the host in the file, without its quotes.
    pub host_at: Range<usize>,
    pub unknown_key: Option<String>,
}

/// The entries of a file and of those that it includes.
#[derive(Debug, Default)]
pub struct PoolerConfig {
    /// Of several entries with one name, only the last, which is the one that PgBouncer uses.
    pub entries: Vec<DatabaseEntry>,
    /// The path and content of each file.
    pub files: Vec<(String, Vec<u8>)>,
    /// Why included files could not be read. The policy need not allow a file that has no entry to change.
    pub unread: Vec<Fault>,
    /// The name and the file of each setting under `[pgbouncer]`.
    pub settings: Vec<(String, String)>,
    section: Section,
}

#[derive(Debug, Default)]
enum Section {
    Databases,
    Settings,
    #[default]
    Other,
}

type ReadFile<'a> = &'a dyn Fn(&str) -> Result<Vec<u8>, Fault>;

impl PoolerConfig {
    pub fn read(path: &str, read_file: ReadFile<'_>) -> Result<Self, Fault> {
        let mut config = Self::default();
        // PgBouncer resolves a relative path against its working directory, which cannot be known here.
        let directory = Path::new(path).parent().map_or_else(PathBuf::new, Path::to_owned);
        config.parse(path, read_file(path)?, &directory, read_file, 0)?;
        Ok(config)
    }

    /// As in PgBouncer, the current section continues into an included file and out of it.
    fn parse(
        &mut self,
        path: &str,
        bytes: Vec<u8>,
        directory: &Path,
        read_file: ReadFile<'_>,
        depth: usize,
    ) -> Result<(), Fault> {
        let mut end = 0;
        for (whole, number) in bytes.split_inclusive(|byte| *byte == b'\n').zip(1..) {
            end += whole.len();
            let (line, start) = (whole.trim_ascii(), end - whole.trim_ascii_start().len());
            // The line is not quoted, because it may contain a password.
            let invalid = |problem: &str| {
                let message = format!("PgBouncer could not load {path}: line {number} {problem}");
                Fault::new(btn::PGBOUNCER_ENTRY_UNUSABLE, message, "Correct that line.")
            };
            if let Some(included) = line.strip_prefix(b"%include") {
                if depth == INCLUDE_DEPTH_MAX {
                    return Err(invalid("nests %include too deeply"));
                }
                let included = directory.join(&*String::from_utf8_lossy(included.trim_ascii())).display().to_string();
                match read_file(&included) {
                    Ok(bytes) => self.parse(&included, bytes, directory, read_file, depth + 1)?,
                    Err(fault) => self.unread.push(fault),
                }
            } else if line.starts_with(b"[") {
                self.section = match line {
                    _ if line.starts_with(b"[databases]") => Section::Databases,
                    _ if line.starts_with(b"[pgbouncer]") => Section::Settings,
                    _ => Section::Other,
                };
            } else if !matches!(line.first(), None | Some(b';' | b'#')) {
                let equals = line.iter().position(|byte| *byte == b'=').ok_or_else(|| invalid("has no \"=\""))?;
                match self.section {
                    Section::Databases => {
                        let entry =
                            parse_entry(path, line, equals, start).ok_or_else(|| invalid("is not a valid entry"))?;
                        self.entries.retain(|earlier| earlier.name != entry.name);
                        self.entries.push(entry);
                    }
                    Section::Settings => {
                        let name = String::from_utf8_lossy(line[..equals].trim_ascii()).into_owned();
                        self.settings.push((name, path.to_owned()));
                    }
                    Section::Other => {}
                }
            }
        }
        self.files.push((path.to_owned(), bytes));
        Ok(())
    }
}

/// Parses `NAME = KEY=VALUE KEY='VALUE' …`. `start` is the line's position in the file.
fn parse_entry(path: &str, line: &[u8], equals: usize, start: usize) -> Option<DatabaseEntry> {
    let text = |range: Range<usize>| String::from_utf8_lossy(&line[range]).into_owned();
    let skip = |at: usize, is_skipped: fn(&u8) -> bool| at + line[at..].iter().take_while(|c| is_skipped(c)).count();
    let name = text(0..equals).trim().trim_matches(['\'', '"']).to_owned();
    let mut entry = DatabaseEntry {
        name,
        host: String::new(),
        port: DEFAULT_PORT,
        file: path.into(),
        host_at: 0..0,
        unknown_key: None,
    };
    let mut at = skip(equals + 1, u8::is_ascii_whitespace);
    while at < line.len() {
        let key = at..skip(at, |byte| *byte != b'=' && !byte.is_ascii_whitespace());
        at = skip(key.end, u8::is_ascii_whitespace);
        if line.get(at) != Some(&b'=') {
            return None;
        }
        at = skip(at + 1, u8::is_ascii_whitespace);
        let value = if line.get(at) == Some(&b'\'') {
            let first = at + 1;
            // Two quotes in a row stand for one.
            while line.get(at) == Some(&b'\'') {
                at = skip(at + 1, |byte| *byte != b'\'') + 1;
                line.get(at - 1)?;
            }
            first..at - 1
        } else {
            let first = at;
            at = skip(at, |byte| !byte.is_ascii_whitespace());
            first..at
        };
        match &line[key.clone()] {
            b"host" => (entry.host_at, entry.host) = (start + value.start..start + value.end, text(value)),
            b"port" => entry.port = text(value).parse().ok()?,
            other if OTHER_KEYS.split(' ').any(|known| known.as_bytes() == other) => {}
            _ => entry.unknown_key = Some(text(key)),
        }
        at = skip(at, u8::is_ascii_whitespace);
    }
    Some(entry)
}

/// Returns the content of a file with `host` in place of the host of each of these entries.
pub fn replace_hosts(bytes: &[u8], entries: &[&DatabaseEntry], host: &str) -> Vec<u8> {
    let mut ranges: Vec<Range<usize>> = entries.iter().map(|entry| entry.host_at.clone()).collect();
    ranges.sort_by_key(|range| std::cmp::Reverse(range.start));
    let mut changed = bytes.to_vec();
    for range in ranges {
        changed.splice(range, host.bytes());
    }
    changed
}
