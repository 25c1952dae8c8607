//! Reads the files given on the command line, and the runbooks that group files refer to.
//!
//! `check` and `apply` share this code, so that they see exactly the same files.

use std::{
    collections::BTreeSet,
    io,
    path::{MAIN_SEPARATOR, Path, PathBuf},
};

use baton_model::{
    diagnostic::{ConfigDiagnostic, code as file_code, sort_and_limit},
    lint::{ConfigFileKind, check_files, detect_file_kind},
    parse::parse_group,
};
use baton_planner::expand::{Expansion, ExpansionInputs, expand_group, expand_runbook};

use crate::{
    exit::CliExitStatus,
    failure::{CliError, code},
    products,
};

/// The path and content of each file, in the order given or found. Paths always use `/`, as the coordinators expect.
pub type ConfigFileContents = Vec<(String, String)>;

/// The loaded files and their diagnostics.
pub struct LoadedConfigFiles {
    /// The files as the coordinators receive them, after expansion.
    pub files: ConfigFileContents,
    pub diagnostics: Vec<ConfigDiagnostic>,
    expansions: Vec<Expansion>,
}

impl LoadedConfigFiles {
    /// Whether the file at this path is the result of an expansion.
    pub fn is_expanded(&self, path: &str) -> bool {
        self.expansions.iter().flat_map(|expansion| &expansion.files).any(|(expanded, _)| expanded == path)
    }

    /// Moves diagnostics about expanded files to the lines that the user wrote. An error in a hook or block is then
    /// reported once, however many runbooks contain it.
    pub fn locate(&self, diagnostics: Vec<ConfigDiagnostic>) -> Vec<ConfigDiagnostic> {
        let locate = |found| self.expansions.iter().find_map(|expansion| expansion.locate(&found)).unwrap_or(found);
        sort_and_limit(diagnostics.into_iter().map(locate).collect())
    }

    /// Like [`Self::locate`], for the coordinators' warnings, which arrive formatted as `FILE:LINE:COLUMN: TEXT`.
    pub fn locate_formatted(&self, warnings: &[String]) -> Vec<String> {
        let locate = |warning: &String| {
            let (position, text) = warning.split_once(": BTN-")?;
            let [column, line, file] = position.rsplitn(3, ':').collect::<Vec<_>>().try_into().ok()?;
            let (line, column, message) = (line.parse().ok()?, column.parse().ok()?, format!("BTN-{text}"));
            let found =
                ConfigDiagnostic { file: file.to_owned(), line, column, code: "", message, remedy: String::new() };
            let located = self.expansions.iter().find_map(|expansion| expansion.locate(&found))?;
            Some(format!("{}:{}:{}: {}", located.file, located.line, located.column, located.message))
        };
        let mut seen = BTreeSet::new();
        let located = warnings.iter().map(|warning| locate(warning).unwrap_or_else(|| warning.clone()));
        located.filter(|warning| seen.insert(warning.clone())).collect()
    }
}

/// Reads and validates the files, including each group's runbooks (resolved relative to the group file).
pub fn load_files(paths: &[PathBuf]) -> Result<LoadedConfigFiles, CliError> {
    let mut groups = ConfigFileContents::new();
    let mut others = ConfigFileContents::new();
    let mut diagnostics = Vec::new();
    for path in paths {
        let decoded = read(path).map_err(|error| {
            let message = format!("cannot read the configuration file {}: {error}.", path.display());
            CliError::new(CliExitStatus::Usage, code::FILE, message, "Specify a group file or a runbook file.")
        })?;
        let text = match decoded {
            Ok(text) => text,
            Err(encoding_error) => {
                diagnostics.push(encoding_error);
                continue;
            }
        };
        let path = normalize_path(path, MAIN_SEPARATOR);
        let is_group = matches!(detect_file_kind(&path, &text), Ok(ConfigFileKind::Group));
        if is_group { &mut groups } else { &mut others }.push((path, text));
    }
    let inputs = ExpansionInputs { read_file: &read_referenced_file, built_in: products::BUILT_IN };
    let (mut files, mut plain_groups, mut expansions) = (ConfigFileContents::new(), Vec::new(), Vec::new());
    let mut has_unexpanded_group = false;
    for (path, text) in groups {
        match expand_group(&path, &text, inputs) {
            Ok(None) => {
                files.push((path.clone(), text.clone()));
                plain_groups.push((path, text));
            }
            Ok(Some(expansion))
                if expansion.files.iter().any(|(path, _)| files.iter().any(|(other, _)| other == path)) =>
            {
                let (message, remedy) =
                    ("another file defines the same group".to_owned(), "pass only one of them".to_owned());
                diagnostics.push(ConfigDiagnostic {
                    file: path,
                    line: 1,
                    column: 1,
                    code: file_code::CONTRADICTION,
                    message,
                    remedy,
                });
            }
            Ok(Some(expansion)) => {
                files.extend(expansion.files.iter().cloned());
                expansions.push(expansion);
            }
            Err(errors) => {
                diagnostics.extend(errors);
                has_unexpanded_group = true;
            }
        }
    }
    // The runbooks of an expanded group may use its blocks and names, so they cannot be checked on their own.
    let sources: BTreeSet<PathBuf> = expansions.iter().flat_map(Expansion::source_paths).map(canonical_path).collect();
    others.retain(|(path, _)| !has_unexpanded_group && !sources.contains(&canonical_path(path)));
    let (runbooks, missing) = load_runbooks(&plain_groups);
    diagnostics.extend(missing);
    // Include each runbook only once, even if many groups share it. Keep the path that the group file uses, because the
    // coordinators look the runbook up by that path.
    let mut known: BTreeSet<PathBuf> = files.iter().map(|(path, _)| canonical_path(path)).collect();
    for (path, text) in runbooks.into_iter().chain(others).filter(|(path, _)| known.insert(canonical_path(path))) {
        let is_runbook = matches!(detect_file_kind(&path, &text), Ok(ConfigFileKind::Runbook));
        match if is_runbook { expand_runbook(&path, &text) } else { Ok(None) } {
            Ok(None) => files.push((path, text)),
            Ok(Some(expansion)) => {
                files.extend(expansion.files.iter().cloned());
                expansions.push(expansion);
            }
            Err(errors) => diagnostics.extend(errors),
        }
    }
    let mut loaded = LoadedConfigFiles { files, diagnostics, expansions };
    loaded.diagnostics.extend(loaded.locate(check_files(&loaded.files)));
    loaded.diagnostics.sort_by(|a, b| (&a.file, a.line, a.column).cmp(&(&b.file, b.line, b.column)));
    // Report an error in a shared runbook only once.
    loaded.diagnostics.dedup();
    Ok(loaded)
}

/// Reads a runbook or product file that an expanded group file refers to.
fn read_referenced_file(path: &str) -> Result<String, String> {
    let decoded = read(Path::new(path)).map_err(|error| error.to_string())?;
    decoded.map_err(|foreign| format!("line {}: {}; {}", foreign.line, foreign.message, foreign.remedy))
}

/// Loads the groups' runbooks, with a diagnostic for each one that cannot be read.
fn load_runbooks(groups: &ConfigFileContents) -> (ConfigFileContents, Vec<ConfigDiagnostic>) {
    let (mut files, mut missing) = (ConfigFileContents::new(), Vec::new());
    for (path, text) in groups {
        // Skip a group that does not parse; validation reports the error.
        let Ok(group) = parse_group(path, text) else { continue };
        for (name, runbook) in &group.runbooks {
            let runbook_path = Path::new(path).parent().unwrap_or(Path::new("")).join(runbook);
            let found = if is_platform_specific(runbook, MAIN_SEPARATOR) {
                Err(io::Error::other("use / as the path separator and no drive letter, as the coordinators do"))
            } else {
                read(&runbook_path)
            };
            match found {
                Ok(Ok(text)) => files.push((normalize_path(&runbook_path, MAIN_SEPARATOR), text)),
                Ok(Err(encoding_error)) => missing.push(encoding_error),
                Err(error) => missing.push(unreadable_runbook(path, text, name.as_str(), &runbook_path, &error)),
            }
        }
    }
    (files, missing)
}

/// Returns a file's text, or a diagnostic if its encoding is unsupported.
fn read(path: &Path) -> io::Result<Result<String, ConfigDiagnostic>> {
    let bytes = std::fs::read(path)?;
    Ok(baton_encoding::decode(bytes).map_err(|encoding_error| ConfigDiagnostic {
        file: path.display().to_string(),
        line: encoding_error.line as u32,
        column: encoding_error.column as u32,
        code: file_code::ENCODING,
        message: encoding_error.message,
        remedy: baton_encoding::REMEDY.to_owned(),
    }))
}

/// Converts a path to the form that the coordinators expect. `separator` is the local path separator.
fn normalize_path(path: &Path, separator: char) -> String {
    path.display().to_string().replace(separator, "/")
}

/// Whether a runbook path is specific to this platform: it uses the local separator or a drive letter.
fn is_platform_specific(runbook: &str, separator: char) -> bool {
    separator != '/' && runbook.contains([separator, ':'])
}

/// Returns the canonical path, so that a file reached by two paths counts once.
fn canonical_path(path: &str) -> PathBuf {
    Path::new(path).canonicalize().unwrap_or_else(|_| PathBuf::from(path))
}

fn unreadable_runbook(group: &str, text: &str, name: &str, path: &Path, error: &std::io::Error) -> ConfigDiagnostic {
    // Find the line of the group file that names the runbook, so that the diagnostic can point to it. This works only
    // for plain block-style YAML.
    let begins =
        |line: &str| line.trim_start().strip_prefix(name).is_some_and(|rest| rest.trim_start().starts_with(':'));
    let text = baton_encoding::normalize_line_endings(text);
    let under = text.lines().position(|line| line.trim_end() == "runbooks:").unwrap_or(0);
    let found = text.lines().enumerate().skip(under).find(|(_, line)| begins(line));
    let (line, column) =
        found.map_or((1, 1), |(n, line)| (n + 1, line.chars().count() - line.trim_start().chars().count() + 1));
    ConfigDiagnostic {
        file: group.to_owned(),
        line: line as u32,
        column: column as u32,
        code: file_code::UNKNOWN_NAME,
        message: format!("runbook {name}: cannot read {}: {error}", path.display()),
        remedy: "a runbook path is relative to the group file".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn coordinator_warning_about_expanded_runbook_points_to_the_hook() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("orders.yaml");
        let example = include_str!("../../deploy/products/postgresql/1/example.yaml");
        std::fs::write(
            &path,
            format!(
                "{example}hooks:\n  fence:\n    - {{ on: database, pg.state: {{ server: 15/main }}, name: Ours }}\n"
            ),
        )
        .unwrap();
        let loaded = load_files(std::slice::from_ref(&path)).unwrap();
        let warnings = loaded.files[1..].iter().filter_map(|(file, text)| {
            let line = text.lines().position(|line| line.ends_with("name: Ours"))? + 1;
            Some(format!("{file}:{line}:5: BTN-0018 no effect"))
        });
        let warnings: Vec<String> = warnings.chain(["unrelated".to_owned()]).collect();
        let expected = format!("{}:13:54: BTN-0018 no effect", normalize_path(&path, MAIN_SEPARATOR));
        assert_eq!(loaded.locate_formatted(&warnings), [expected, "unrelated".to_owned()]);
    }

    #[test]
    fn paths_are_sent_with_forward_slashes_on_every_platform() {
        let normalize = |path: &str, separator| normalize_path(Path::new(path), separator);
        assert_eq!(normalize("groups\\pom.yaml", '\\'), "groups/pom.yaml");
        assert_eq!((normalize("a/b", '/'), normalize("a\\b", '/')), ("a/b".to_owned(), "a\\b".to_owned()));
        assert!(is_platform_specific("runbooks\\a.yaml", '\\') && !is_platform_specific("runbooks/a.yaml", '\\'));
        assert!(!is_platform_specific("runbooks/a.yaml", '/') && !is_platform_specific("a\\b.yaml", '/'));
        assert!(is_platform_specific("C:/runbooks/a.yaml", '\\') && !is_platform_specific("C:/a.yaml", '/'));
    }

    /// Coordinators resolve a runbook by joining the group file's directory with the path given in that file.
    #[test]
    fn runbook_is_sent_under_path_that_coordinators_expect() {
        const GROUP: &str = "group: pom\nmembers:\n  db1: {hosts: {database: db1}}\n  db2: {hosts: {database: db2}}\n\
            primary: db1\nhosts:\n  db1: { address: 127.0.0.1 }\n  db2: { address: 127.0.0.2 }\n\
            runbooks:\n  switchover: books/switchover.yaml\n";
        const RUNBOOK: &str = "runbook: switchover\nkind: planned\nsteps:\n  - role.transfer: {}\n";
        let directory = tempfile::tempdir().unwrap();
        let groups_dir = directory.path().join("groups");
        std::fs::create_dir_all(groups_dir.join("books")).unwrap();
        std::fs::write(groups_dir.join("pom.yaml"), GROUP).unwrap();
        std::fs::write(groups_dir.join("books").join("switchover.yaml"), RUNBOOK).unwrap();
        let loaded = load_files(&[groups_dir.join("pom.yaml")]).unwrap();
        let paths: Vec<&str> = loaded.files.iter().map(|(path, _)| path.as_str()).collect();
        let [group, runbook] = paths[..] else { panic!("{paths:?}: {:?}", loaded.diagnostics) };
        assert!(group.ends_with("/groups/pom.yaml"), "{group}");
        assert_eq!(runbook, baton_model::lint::resolve_runbook_path(group, "books/switchover.yaml"));
    }
}
