//! Actions that edit, copy, restore and compare files.
//!
//! The host's policy must allow each path under `paths`, after symbolic links are resolved. The agent observes an edit
//! by computing the new content and comparing it with the file. A dry run shows the difference, with secrets hidden.
//!
//! - Changes are atomic. The agent writes a temporary file in the same directory, syncs it and renames it, so a crash
//!   leaves either the old file or the new one. Owner, mode, ACLs and security labels are preserved.
//! - The agent saves the old content with the run, for `file.restore`.
//! - If another process writes the file during an edit, the agent repeats the edit on the new content, so neither
//!   change is lost.
//! - A file can be up to 64 MiB in size.
//! - If a network share does not respond, the step fails with BTN-0467. Other tasks are not blocked.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    ExpectVariables,
    spec::spec,
    validate::{check_mode, check_path, check_regex},
};
use crate::text::TextWithSecrets;

pub mod edit;
pub mod key_path;

/// Edits keys in a Java `.properties` file.
///
/// Give at least one of `set`, `unset`, `remove_from_list` and `add_to_list`. The rest of the file is preserved byte
/// for byte, including comments, order, spacing and line endings. If a key occurs twice, both occurrences are edited.
///
/// Non-ASCII characters are written as `\uXXXX`, so that Java and programs that read UTF-8 see the same value. A value
/// that the file spells differently is rewritten in this form. For a program that does not understand these escapes,
/// use `file.line`.
///
/// If a list contains an entry of `remove_from_list` only in another form, such as with a port, the step changes
/// nothing and reports this.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FilePropertiesParams {
    /// The absolute path of the `.properties` file.
    pub path: String,
    /// Keys and their new values. Existing keys are updated in place; missing keys are appended.
    #[serde(default)]
    pub set: BTreeMap<String, TextWithSecrets>,
    /// Keys to remove.
    #[serde(default)]
    pub unset: Vec<String>,
    /// Entries to remove from each key's comma-separated value, preserving order and spacing. The key `*` matches every
    /// key whose value contains the entry.
    #[serde(default)]
    pub remove_from_list: BTreeMap<String, Vec<String>>,
    /// Entries to append to each key's comma-separated value, if missing.
    #[serde(default)]
    pub add_to_list: BTreeMap<String, Vec<String>>,
}

spec! {
    FilePropertiesParams = "file.properties", Mutating, level: 1, timeout: 60, [EditsFiles];
    policy: |p, needs| {
        needs.path(&p.path);
        p.set.values().for_each(|text| needs.text(text));
    };
    check: |p, name| {
        let has_no_edits = p.set.is_empty()
            && p.unset.is_empty()
            && p.remove_from_list.is_empty()
            && p.add_to_list.is_empty();
        let no_edits = has_no_edits
            .then(|| (format!("{name} specifies no edit"), "add set, unset, add_to_list or remove_from_list"));
        no_edits.or_else(|| check_path(name, &p.path))
    };
}

/// Ensures that a line is present in a text file, or absent from it.
///
/// The file keeps its encoding, which can be UTF-8, UTF-16 with a byte order mark, or any encoding that includes ASCII.
/// A new line gets the same line ending as the others. Bytes that the edit does not touch stay as they are.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FileLineParams {
    /// The absolute path of the file, such as `/etc/shop/db.conf`.
    pub path: String,
    /// The complete line, without the line ending.
    pub line: String,
    /// A regular expression. The single line that matches is replaced by `line`, even if `line` already occurs
    /// elsewhere in the file.
    #[serde(default)]
    pub matching: Option<String>,
    /// Remove `line` and every line that matches `matching`.
    #[serde(default)]
    pub absent: bool,
    /// The file's encoding, such as `windows-1252`. It is needed for non-ASCII text if the file is neither UTF-8 nor
    /// UTF-16. Requires feature level 4. Default: detected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encoding: Option<String>,
}

spec! {
    FileLineParams = "file.line", Mutating, level: 1, timeout: 60, [EditsFiles];
    policy: |p, needs| needs.path(&p.path);
    check: |p, name| check_path(name, &p.path).or_else(|| check_regex(p.matching.as_deref()?));
}

/// Replaces text in a file.
///
/// The file keeps its encoding, as with `file.line`. A line break in `find` or `with` stands for the file's own line
/// ending.
///
/// If `find` does not occur, either it has already been replaced, or this is not the file that the runbook was written
/// for. The text counts as already replaced in these cases:
///
/// - `count` is not set, and `with` occurs in the file or is empty.
/// - `with` occurs exactly `count` times.
/// - `with` is empty or occurs more than `count` times, and an earlier run of this group made the replacement on this
///   host. The host remembers at least the last 20 runs.
///
/// Otherwise the step fails with BTN-0525. A dry run cannot always determine which case applies.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FileReplaceParams {
    /// The absolute path of the file, such as `/etc/shop/db.conf`.
    pub path: String,
    /// The literal text to find.
    pub find: String,
    /// The text that replaces `find`. It may be empty.
    pub with: String,
    /// How many times `find` must occur. If the number differs, nothing is changed. Default: at least once.
    #[serde(default)]
    pub count: Option<u32>,
    /// The file's encoding, such as `windows-1252`. It is needed for non-ASCII text if the file is neither UTF-8 nor
    /// UTF-16. Requires feature level 4. Default: detected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encoding: Option<String>,
}

spec! {
    FileReplaceParams = "file.replace", Mutating, level: 1, timeout: 60, [EditsFiles];
    policy: |p, needs| needs.path(&p.path);
    check: |p, name| check_path(name, &p.path);
}

/// Writes a whole file, in UTF-8.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FileTemplateParams {
    /// The absolute path of the file, such as `/etc/shop/db.conf`. Its directory must exist.
    pub path: String,
    /// The content of the file, with any `${…}` expressions filled in.
    pub content: TextWithSecrets,
    /// The octal mode of a new file, such as `"0640"`. Default: `"0644"`, or `"0600"` if the content includes a secret.
    #[serde(default)]
    pub mode: Option<String>,
    /// The owner of a new file, which also gets this user's group. If the content includes a secret and `mode` is not
    /// set, the directory's owner is used instead of the default. Requires feature level 4. Default: the agent's user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
}

spec! {
    FileTemplateParams = "file.template", Mutating, level: 1, timeout: 60, [EditsFiles];
    policy: |p, needs| {
        needs.path(&p.path);
        needs.text(&p.content);
    };
    check: |p, name| check_path(name, &p.path).or_else(|| check_mode(p.mode.as_deref()?));
}

/// Copies a file on the host.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FileCopyParams {
    /// The absolute path of the source, such as `/etc/shop/primary.conf`.
    pub from: String,
    /// The absolute path of the copy, such as `/etc/shop/db.conf`. A new file gets the mode and owner of `from`.
    pub to: String,
}

spec! {
    FileCopyParams = "file.copy", Mutating, level: 1, timeout: 60, [EditsFiles];
    policy: |p, needs| {
        needs.path(&p.from);
        needs.path(&p.to);
    };
    check: |p, name| check_path(name, &p.from).or_else(|| check_path(name, &p.to));
}

/// Saves a copy of a file with the run, for `file.restore`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FileBackupParams {
    /// The absolute path of the file, such as `/etc/shop/db.conf`.
    pub path: String,
}

spec! {
    FileBackupParams = "file.backup", Mutating, level: 1, timeout: 60, [EditsFiles];
    policy: |p, needs| needs.path(&p.path);
    check: |p, name| check_path(name, &p.path);
}

/// Restores content that this run has replaced. Use it to undo the other file actions.
///
/// As an `undo`, it restores the content that the step itself replaced. As a step, it restores the copy that
/// `file.backup` saved last or, without a backup, the content from before the run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FileRestoreParams {
    /// The absolute path of the file, such as `/etc/shop/db.conf`.
    pub path: String,
    /// The earlier run whose step this one performs. The coordinators set it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<TaskOrigin>,
}

/// A step of an earlier run of the same group.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TaskOrigin {
    /// The run's number.
    pub run: u64,
    /// The step, such as `4` or `4/undo`.
    pub step: String,
}

spec! {
    FileRestoreParams = "file.restore", Mutating, level: 1, timeout: 60, [EditsFiles, RestoresFiles];
    policy: |p, needs| needs.path(&p.path);
    check: |p, name| check_path(name, &p.path);
}

/// Computes a digest of each file's content, so that hosts can be compared.
///
/// - Registers: `files`, which maps each path to its digest.
///
/// Equal digests mean equal content. Use the action under `alike` in the [group file](../group-file.md) to detect
/// configuration drift.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FileDigestParams {
    /// The paths of up to 1000 files. `*` and `?` match within a name, and `**` matches any number of directories.
    /// Files that do not exist are skipped.
    pub paths: Vec<String>,
    /// A CEL expression over `files` that must be true, such as `size(files) == 3`.
    #[serde(default)]
    pub expect: Option<String>,
}

spec! {
    FileDigestParams = "file.digest", ReadOnly, level: 4, timeout: 60, [Comparable],
        expect: Some(ExpectVariables { names: &["files"], examples: "files['/etc/x'], size(files)" });
    policy: |p, needs| p.paths.iter().for_each(|pattern| needs.file_pattern(pattern));
    check: |p, name| match p.paths.as_slice() {
        [] => Some((format!("{name} specifies no files"), "add paths")),
        paths => paths.iter().find_map(|one| check_path(name, one)),
    };
}
