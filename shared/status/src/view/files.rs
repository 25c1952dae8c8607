//! The files that the coordinators store for a group.

use std::collections::BTreeMap;

use baton_model::ids::{GroupName, RunbookName};
use serde::{Deserialize, Serialize};

/// The files of a group's current revision, exactly as they were applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupFilesView {
    pub group: GroupName,
    pub revision: u64,
    pub group_file: StoredFileView,
    pub runbooks: BTreeMap<RunbookName, StoredFileView>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredFileView {
    /// The file's path on the machine from which it was applied.
    pub path: String,
    pub text: String,
}
