//! Test cases for file actions on a real disk, comparing content, mode and owner. `file.restore` undoes the changes, as
//! in runbooks.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use async_trait::async_trait;
use baton_model::time::TimeSpan;
use serde_json::{Value, json};

use super::{
    agent::CrashableAgent,
    case::{ActionUndoMethod, SystemUnderTest},
    snapshot::files_below,
};

rows! {
    file_properties_edit_is_idempotent("file.properties");
    file_edit_is_idempotent("file.edit");
    file_line_edit_is_idempotent("file.line");
    file_replace_is_idempotent("file.replace");
    file_template_is_idempotent("file.template");
    file_copy_is_idempotent("file.copy");
    file_backup_is_idempotent("file.backup");
    file_restore_is_idempotent("file.restore");
    file_digest_check_is_read_only("file.digest");
}

const TEXT: &str = "# kept\r\ndb.hosts = 10.0.0.1,10.0.0.2\r\nother=1\r\nlast line without an end";

/// A directory with a file that has an unusual mode, CRLF line endings, and no final newline.
struct FileFixture {
    directory: tempfile::TempDir,
    /// Whether the snapshot includes the agent's backup files.
    include_backups: bool,
}

impl FileFixture {
    fn new(include_backups: bool) -> Self {
        let fixture = Self { directory: tempfile::tempdir().expect("a directory"), include_backups };
        for (name, text, mode) in [("a", TEXT, 0o640), ("b", "another\n", 0o600)] {
            fs::write(fixture.path(name), text).expect("written");
            fs::set_permissions(fixture.path(name), fs::Permissions::from_mode(mode)).expect("set");
        }
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().canonicalize().expect("real").join(name)
    }
}

#[async_trait]
impl SystemUnderTest for FileFixture {
    async fn snapshot(&self, run_directory: &Path) -> String {
        // The agent chooses the names of its backup files, so the test recognizes them by their content.
        let mut copies = Vec::new();
        if self.include_backups {
            let below = files_below(run_directory);
            copies.extend(below.lines().filter(|line| line.contains("another")).map(|_| "a copy of b\n"));
        }
        files_below(self.directory.path()) + &copies.concat()
    }

    async fn inject_failure(&self) {
        fs::remove_file(self.path("a")).expect("removed");
    }
}

async fn test_file_edit(action: &'static str, params: impl Fn(&FileFixture) -> Value, path: &str) {
    let fixture = FileFixture::new(false);
    let undo = ActionUndoMethod::Action("file.restore", json!({ "path": fixture.path(path) }));
    CrashableAgent::new().test_change(action, params(&fixture), undo, &fixture).await;
}

async fn file_properties_edit_is_idempotent(action: &'static str) {
    let params = |fixture: &FileFixture| json!({ "path": fixture.path("a"), "set": { "new": "x" }, "remove_from_list": { "db.hosts": ["10.0.0.1"] }, "unset": ["other"] });
    test_file_edit(action, params, "a").await;
}

async fn file_edit_is_idempotent(action: &'static str) {
    let params = |fixture: &FileFixture| json!({ "path": fixture.path("b"), "format": "ini", "set": { "/db/port": 1 }, "unset": ["/another"], "create": true });
    test_file_edit(action, params, "b").await;
}

async fn file_line_edit_is_idempotent(action: &'static str) {
    test_file_edit(action, |fixture| json!({ "path": fixture.path("a"), "line": "one more" }), "a").await;
}

async fn file_replace_is_idempotent(action: &'static str) {
    let params =
        |fixture: &FileFixture| json!({ "path": fixture.path("a"), "find": "10.0.0.", "with": "10.9.9.", "count": 2 });
    test_file_edit(action, params, "a").await;
}

async fn file_template_is_idempotent(action: &'static str) {
    // Test both a new file and an existing one.
    for name in ["new", "a"] {
        let params =
            |fixture: &FileFixture| json!({ "path": fixture.path(name), "content": "all of it\n", "mode": "0604" });
        test_file_edit(action, params, name).await;
    }
}

async fn file_copy_is_idempotent(action: &'static str) {
    for name in ["new", "b"] {
        test_file_edit(action, |fixture| json!({ "from": fixture.path("a"), "to": fixture.path(name) }), name).await;
    }
}

async fn file_digest_check_is_read_only(action: &'static str) {
    let fixture = FileFixture::new(false);
    let params = json!({ "paths": [fixture.path("*")], "expect": "size(files) == 2" });
    CrashableAgent::new().test_check(action, params, TimeSpan::from_secs(20), &fixture).await;
}

async fn file_backup_is_idempotent(action: &'static str) {
    let fixture = FileFixture::new(true);
    let params = json!({ "path": fixture.path("b") });
    CrashableAgent::new().test_change(action, params, ActionUndoMethod::NextRun, &fixture).await;
}

async fn file_restore_is_idempotent(action: &'static str) {
    let fixture = FileFixture::new(false);
    let setup = [("file.line", json!({ "path": fixture.path("a"), "line": "to be undone" }))];
    let params = json!({ "path": fixture.path("a") });
    CrashableAgent::new().test_change_after(&setup, action, params, ActionUndoMethod::NextRun, &fixture).await;
}
