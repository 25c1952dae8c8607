//! File actions. Edits are atomic (temporary file, fsync, rename), preserve owner and mode, and keep a backup for
//! `undo`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::text::TextWithSecrets;

pub mod edit;
pub mod key_path;

/// Edits a Java `.properties` file. Requires at least one of `set`, `unset`, `remove_from_list` and `add_to_list`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FilePropertiesParams {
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

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FileLineParams {
    pub path: String,
    /// The complete line, without the line ending.
    pub line: String,
    /// A regular expression. The single line that matches is replaced by `line`.
    #[serde(default)]
    pub matching: Option<String>,
    /// Remove `line` and any line that matches `matching`.
    #[serde(default)]
    pub absent: bool,
    /// The file's encoding, e.g. `windows-1252`, if it cannot be detected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encoding: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FileReplaceParams {
    pub path: String,
    /// The literal text to find.
    pub find: String,
    pub with: String,
    /// How many times `find` must occur; otherwise nothing is changed. Default: at least once.
    #[serde(default)]
    pub count: Option<u32>,
    /// The file's encoding, e.g. `windows-1252`, if it cannot be detected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encoding: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FileTemplateParams {
    pub path: String,
    pub content: TextWithSecrets,
    /// Octal mode for a new file, e.g. `0640`. Default: 0644, or 0600 if the content includes a secret.
    #[serde(default)]
    pub mode: Option<String>,
    /// Owner of a new file. The file also gets this user's group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FileCopyParams {
    pub from: String,
    pub to: String,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FileBackupParams {
    pub path: String,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FileRestoreParams {
    pub path: String,
}

/// Computes a checksum of each file's content.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FileDigestParams {
    /// File paths. `*` and `?` match within a name, and `**` matches any number of directories.
    pub paths: Vec<String>,
    /// A CEL expression over `files` (path → digest of each existing file) that must be true.
    #[serde(default)]
    pub expect: Option<String>,
}
