//! Tests of the `file.*` actions on real files. They cover edits, undo, symlinks, file modes, and SIGKILL during a
//! write.

use std::{
    os::unix::{
        fs::{MetadataExt, PermissionsExt},
        process::ExitStatusExt,
    },
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use baton_action_kit::ActionTestFixture;
use serde_json::Value;

use super::{replace_file::DirEntryHandle, *};
use crate::test_binder::action;

const TIMEOUT: Duration = Duration::from_secs(20);

async fn act(
    fixture: &ActionTestFixture,
    step: &str,
    name: &str,
    params: Value,
) -> Result<ActionSuccess, ActionFailure> {
    action(name, params).act(&fixture.context(step, TIMEOUT)).await
}

fn read(path: &str) -> String {
    std::fs::read_to_string(path).unwrap()
}

#[tokio::test]
async fn properties_edit_is_idempotent_and_undo_restores_original_file() {
    let fixture = ActionTestFixture::new();
    let before = "# hosts\r\nhost = a\r\nlist=x, y,\\\r\n  z\r\nold=1";
    let path = fixture.file("app.properties", before);
    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o640)).unwrap();
    let edit = action(
        "file.properties",
        json!({ "path": path, "set": { "host": "b", "new": "n" }, "unset": ["old"], "remove_from_list": { "*": ["y"] }, "add_to_list": { "list": ["w"] } }),
    );
    let context = fixture.context("4", TIMEOUT);
    let DryRunObservation::Differs { change } = edit.observe(&context).await.unwrap() else {
        panic!("expected a pending change")
    };
    assert!(change.contains("-host = a") && change.contains("+host = b"), "{change}");
    assert_eq!(read(&path), before, "observing changed something");
    edit.act(&context).await.unwrap();
    assert_eq!(read(&path), "# hosts\r\nhost = b\r\nlist=x,\\\r\n  z,w\r\nnew=n");
    assert_eq!(Path::new(&path).metadata().unwrap().mode() & 0o7777, 0o640);
    assert!(matches!(edit.observe(&context).await.unwrap(), DryRunObservation::InPlace { .. }));
    assert_eq!(edit.act(&context).await.unwrap().changed, Some(false));
    let undo = action("file.restore", json!({ "path": path }));
    let undoing = fixture.context("4/undo", TIMEOUT);
    assert!(matches!(undo.observe(&undoing).await.unwrap(), DryRunObservation::Differs { .. }));
    undo.act(&undoing).await.unwrap();
    assert_eq!((read(&path), Path::new(&path).metadata().unwrap().mode() & 0o7777), (before.to_owned(), 0o640));
    assert!(matches!(undo.observe(&undoing).await.unwrap(), DryRunObservation::InPlace { .. }));
}

/// Scenario: a runbook removes the address of a failed host from a list, but the file lists that address with a port.
#[tokio::test]
async fn removing_absent_list_item_reports_similar_items() {
    let fixture = ActionTestFixture::new();
    let lists = "db.hosts=SP-A.example.com,10.0.0.2:5432,10.0.0.21\nurl=postgresql://app:hunter2@10.0.0.2/app\n";
    let path = fixture.file("a.properties", lists);
    let note_for = async |item: &str| {
        let edit = action("file.properties", json!({ "path": path, "remove_from_list": { "*": [item] } }));
        match edit.observe(&fixture.context("1", TIMEOUT)).await.unwrap() {
            DryRunObservation::InPlace { note } => note,
            other => panic!("{other:?}"),
        }
    };
    let note = note_for("10.0.0.2").await;
    assert!(
        note.contains("10.0.0.2 is not in the list, but similar items are: db.hosts=10.0.0.2:5432, url="),
        "{note}"
    );
    assert!(!note.contains("hunter2") && !note.contains("10.0.0.21"), "{note}");
    assert!(note_for("sp-a.example.com").await.ends_with("but similar items are: db.hosts=SP-A.example.com"));
    assert!(note_for("10.0.0.9").await.ends_with("already up to date"));
}

#[tokio::test]
async fn file_edits_are_undone_in_reverse_order() {
    let fixture = ActionTestFixture::new();
    let path = fixture.file("a.conf", "one\n");
    for (step, find, with) in [("1", "one", "two"), ("2", "two", "three")] {
        act(&fixture, step, "file.replace", json!({ "path": path, "find": find, "with": with })).await.unwrap();
    }
    act(&fixture, "2/undo", "file.restore", json!({ "path": path })).await.unwrap();
    assert_eq!(read(&path), "two\n");
    act(&fixture, "1/undo", "file.restore", json!({ "path": path })).await.unwrap();
    assert_eq!(read(&path), "one\n");
}

#[tokio::test]
async fn undoing_file_creation_backs_up_externally_modified_file_before_deleting_it() {
    let fixture = ActionTestFixture::new();
    let path = fixture.path("made.conf").to_str().unwrap().to_owned();
    act(&fixture, "1", "file.template", json!({ "path": path, "content": "ours\n", "mode": "0600" })).await.unwrap();
    assert_eq!(Path::new(&path).metadata().unwrap().mode() & 0o7777, 0o600);
    fixture.file("made.conf", "theirs\n");
    let effect = act(&fixture, "1/undo", "file.restore", json!({ "path": path })).await.unwrap();
    assert!(!Path::new(&path).exists());
    let saved_path = effect.summary.rsplit(' ').next().unwrap().to_owned();
    assert_eq!(read(&saved_path), "theirs\n");
}

#[tokio::test]
async fn edit_through_symlink_preserves_link_and_attributes() {
    let fixture = ActionTestFixture::new();
    let path = fixture.file("real.conf", "old\n");
    let attribute = rustix::fs::setxattr(&path, "user.note", b"kept", rustix::fs::XattrFlags::empty());
    let link = fixture.path("link.conf");
    std::os::unix::fs::symlink("real.conf", &link).unwrap();
    act(&fixture, "1", "file.template", json!({ "path": link, "content": "new\n" })).await.unwrap();
    assert!(link.symlink_metadata().unwrap().is_symlink());
    assert_eq!(read(&path), "new\n");
    if attribute.is_ok() {
        assert_eq!(note_xattr(&path).as_deref(), Some(&b"kept"[..]));
    }
}

/// Returns the value of the file's extended attribute `user.note`.
fn note_xattr(path: &str) -> Option<Vec<u8>> {
    let attributes = replace_file::attributes(&std::fs::File::open(path).unwrap());
    attributes.into_iter().find(|(name, _)| name == "user.note").map(|(_, value)| value)
}

/// A POSIX ACL: the owner may read and write, user 65534 may read, and the group has no access.
const POSIX_ACL: &[u8] = b"\x02\0\0\0\
    \x01\0\x06\0\xff\xff\xff\xff\
    \x02\0\x04\0\xfe\xff\0\0\
    \x04\0\0\0\xff\xff\xff\xff\
    \x10\0\x04\0\xff\xff\xff\xff\
    \x20\0\0\0\xff\xff\xff\xff";

#[test]
fn file_permissions_are_set_before_rename() {
    let fixture = ActionTestFixture::new();
    let path = fixture.file("app.conf", "old");
    // Errors are ignored, because not every file system supports both extended attributes and ACLs.
    for (name, value) in [("user.note", b"kept".as_slice()), ("system.posix_acl_access", POSIX_ACL)] {
        let _ = rustix::fs::setxattr(&path, name, value, rustix::fs::XattrFlags::empty());
    }
    let observed = |path: &Path| {
        let mut attributes = replace_file::attributes(&std::fs::File::open(path).unwrap());
        attributes.sort();
        (path.metadata().unwrap().mode(), attributes)
    };
    let before = observed(Path::new(&path));
    let dir_entry = DirEntryHandle::of(Path::new(&path)).unwrap();
    let attributes_to_set =
        NewFileAttributes { mode: before.0 & 0o7777, owner: FileOwner::Process, attributes: Some(&before.1) };
    let mut temp_file = None;
    let may_replace = || -> std::io::Result<bool> {
        let mut names = std::fs::read_dir(fixture.directory.path())?.flatten().map(|entry| entry.path());
        temp_file = names.find(|name| name.extension().is_some_and(|end| end == "new")).map(|name| observed(&name));
        Ok(true)
    };
    assert_eq!(
        dir_entry.replace(b"new", &attributes_to_set, may_replace).unwrap(),
        FileWriteResult::Done { sync_error: None }
    );
    assert_eq!(temp_file.as_ref(), Some(&before));
    assert_eq!((read(&path).as_str(), observed(Path::new(&path))), ("new", before));
}

#[test]
fn symlink_created_after_policy_check_is_not_followed() {
    let fixture = ActionTestFixture::new();
    let (path, other) = (fixture.path("app.conf"), fixture.file("other", "not ours"));
    let dir_entry = DirEntryHandle::of(&path).unwrap();
    std::os::unix::fs::symlink(&other, &path).unwrap();
    assert!(dir_entry.find().unwrap().unwrap().is_symlink());
    assert!(dir_entry.open().is_err(), "the symlink target was read");
    let attributes_to_set = NewFileAttributes { mode: 0o600, owner: FileOwner::Process, attributes: None };
    assert_eq!(
        dir_entry.replace(b"new", &attributes_to_set, || Ok(true)).unwrap(),
        FileWriteResult::Done { sync_error: None }
    );
    assert_eq!((read(&other).as_str(), read(path.to_str().unwrap()).as_str()), ("not ours", "new"));
    assert!(!path.symlink_metadata().unwrap().is_symlink());

    let (directory, elsewhere) = (fixture.path("folder"), fixture.path("elsewhere"));
    std::fs::create_dir(&elsewhere).unwrap();
    std::os::unix::fs::symlink(&elsewhere, &directory).unwrap();
    assert!(DirEntryHandle::of(&directory.join("app.conf")).is_err(), "a symlinked directory was followed");
    assert!(DirEntryHandle::of(&elsewhere.join("app.conf")).is_ok());
}

/// An edit that appends a line. On the first attempts, a simulated concurrent writer modifies the file after it is
/// read.
#[derive(Clone)]
struct EditWithConcurrentWriter {
    path: String,
    attempts: Arc<AtomicUsize>,
    concurrent_writes: usize,
}

impl FileEdit for EditWithConcurrentWriter {
    fn path(&self) -> &str {
        &self.path
    }
    fn desired_content(
        &self,
        original: &FileSnapshot,
        _: &FileEditInputs,
        _: &FileOperationWorker<'_>,
    ) -> Result<DesiredFileState, Fault> {
        let bytes = original.required(&self.path)?;
        if self.attempts.fetch_add(1, Ordering::Relaxed) < self.concurrent_writes {
            std::fs::write(&self.path, [bytes, b"theirs\n"].concat()).unwrap();
        }
        Ok(edits::desired_file([bytes, b"ours\n"].concat(), "added"))
    }
}

#[tokio::test]
async fn concurrent_write_during_file_edit_is_not_lost() {
    let fixture = ActionTestFixture::new();
    let path = fixture.file("app.conf", "first\n");
    let racing_edit = |others| {
        FileEditAction(EditWithConcurrentWriter {
            path: path.clone(),
            attempts: Arc::default(),
            concurrent_writes: others,
        })
    };
    racing_edit(1).act(&fixture.context("1", TIMEOUT)).await.unwrap();
    assert_eq!(read(&path), "first\ntheirs\nours\n");
    act(&fixture, "1/undo", "file.restore", json!({ "path": path })).await.unwrap();
    assert_eq!(read(&path), "first\ntheirs\n");
    let failure = racing_edit(usize::MAX).act(&fixture.context("2", TIMEOUT)).await.unwrap_err();
    assert_eq!(failure.into_fault().code, "BTN-0530");
    assert!(!read(&path).contains("ours"));
}

#[tokio::test]
async fn file_line_adds_replaces_and_removes_lines() {
    let fixture = ActionTestFixture::new();
    let path = fixture.file("hosts", "127.0.0.1 localhost\r\n10.0.0.1 db # old\r\n");
    let line = |line: &str, matching: Option<&str>, absent: bool| json!({ "path": path, "line": line, "matching": matching, "absent": absent });
    act(&fixture, "1", "file.line", line("10.0.0.2 db", Some(r"\sdb\b"), false)).await.unwrap();
    assert_eq!(read(&path), "127.0.0.1 localhost\r\n10.0.0.2 db\r\n");
    act(&fixture, "2", "file.line", line("10.0.0.3 web", None, false)).await.unwrap();
    assert_eq!(read(&path), "127.0.0.1 localhost\r\n10.0.0.2 db\r\n10.0.0.3 web\r\n");
    assert_eq!(act(&fixture, "2", "file.line", line("10.0.0.3 web", None, false)).await.unwrap().changed, Some(false));
    assert_eq!(
        act(&fixture, "3", "file.line", line("x", Some("^10"), false)).await.unwrap_err().into_fault().code,
        "BTN-0526"
    );
    act(&fixture, "4", "file.line", line("", Some("^10"), true)).await.unwrap();
    assert_eq!(read(&path), "127.0.0.1 localhost\r\n");
    std::fs::remove_file(&path).unwrap();
    assert_eq!(act(&fixture, "5", "file.line", line("x", None, true)).await.unwrap().changed, Some(false));
    assert!(!Path::new(&path).exists(), "removing a line created the file");
}

#[tokio::test]
async fn file_replace_requires_expected_match_count() {
    let fixture = ActionTestFixture::new();
    let path = fixture.file("a", "x=1 x=1");
    let replace = |find: &str, with: &str, count: Option<u32>| json!({ "path": path, "find": find, "with": with, "count": count });
    assert_eq!(
        act(&fixture, "1", "file.replace", replace("x=1", "x=12", Some(1))).await.unwrap_err().into_fault().code,
        "BTN-0525"
    );
    assert_eq!(
        act(&fixture, "1", "file.replace", replace("y", "z", None)).await.unwrap_err().into_fault().code,
        "BTN-0525"
    );
    act(&fixture, "1", "file.replace", replace("x=1", "x=12", Some(2))).await.unwrap();
    assert_eq!(read(&path), "x=12 x=12");
    assert_eq!(act(&fixture, "1", "file.replace", replace("x=1", "x=12", Some(2))).await.unwrap().changed, Some(false));
}

#[tokio::test]
async fn file_replace_uses_saved_original_to_detect_it_already_ran() {
    let mut fixture = ActionTestFixture::new();
    let path = fixture.file("a", "port=5432 mode port=5432 mode mode");
    let replace = |with: &str| json!({ "path": path, "find": "port=5432", "with": with, "count": 2 });
    let observed = async |fixture: &ActionTestFixture, with: &str| {
        let observation = action("file.replace", replace(with)).observe(&fixture.context("1", TIMEOUT)).await;
        observation.map_err(|fault| fault.code)
    };
    for with in ["", "mode"] {
        let before = read(&path);
        act(&fixture, "1", "file.replace", replace(with)).await.unwrap();
        assert!(
            matches!(observed(&fixture, with).await, Ok(DryRunObservation::InPlace { .. })),
            "in the same run: {with:?}"
        );
        // Simulate the group's next run by moving the current run's directory aside.
        std::fs::rename(fixture.path("run"), fixture.path("run before")).unwrap();
        assert!(
            matches!(observed(&fixture, with).await, Ok(DryRunObservation::InPlace { .. })),
            "in the next run: {with:?}"
        );
        fixture.is_dry_run = true;
        assert!(
            matches!(observed(&fixture, with).await, Ok(DryRunObservation::CannotTell { .. })),
            "in a dry run: {with:?}"
        );
        fixture.is_dry_run = false;
        // Delete the earlier run's saved files. Nothing now shows that a run made the replacement, so the action
        // reports unexpected file content.
        std::fs::remove_dir_all(fixture.path("run before")).unwrap();
        assert_eq!(observed(&fixture, with).await, Err("BTN-0525".to_owned()), "{with:?}");
        std::fs::write(&path, before).unwrap();
        std::fs::remove_dir_all(fixture.path("run")).unwrap();
    }
}

#[tokio::test]
async fn file_restore_recovers_original_content_with_or_without_backup_step() {
    for with_backup in [true, false] {
        let fixture = ActionTestFixture::new();
        let path = fixture.file("a.conf", "first\n");
        if with_backup {
            act(&fixture, "1", "file.backup", json!({ "path": path })).await.unwrap();
        }
        for (step, content) in [("2", "second\n"), ("3", "third\n")] {
            act(&fixture, step, "file.template", json!({ "path": path, "content": content })).await.unwrap();
        }
        let effect = act(&fixture, "4", "file.restore", json!({ "path": path })).await.unwrap();
        assert_eq!(read(&path), "first\n");
        assert!(!effect.summary.contains("modified externally"), "{}", effect.summary);
        assert_eq!(act(&fixture, "5", "file.restore", json!({ "path": path })).await.unwrap().changed, Some(false));
    }
}

#[tokio::test]
async fn new_file_with_secret_defaults_to_mode_0600() {
    let mut fixture = ActionTestFixture::new();
    fixture.secrets.insert("db".into(), "hunter2".into());
    let secret = json!({ "pieces": [{ "secret": "db" }] });
    for (name, content, mode, expected) in [
        ("secret", &secret, Value::Null, 0o600),
        ("shared", &secret, json!("0640"), 0o640),
        ("plain", &json!("text"), Value::Null, 0o644),
    ] {
        let path = fixture.path(name);
        let params = json!({ "path": path, "content": content, "mode": mode });
        let observed = action("file.template", params.clone()).observe(&fixture.context(name, TIMEOUT)).await.unwrap();
        assert_eq!(format!("{observed:?}").contains("(mode 0600)"), expected == 0o600, "{observed:?}");
        act(&fixture, name, "file.template", params).await.unwrap();
        assert_eq!(path.metadata().unwrap().mode() & 0o7777, expected, "{name}");
    }
}

#[tokio::test]
async fn new_file_gets_owner_from_parameter_or_source_file() {
    let fixture = ActionTestFixture::new();
    let (path, from, to) = (fixture.path("made"), fixture.file("from", "x"), fixture.path("to"));
    let template = |owner: &str| json!({ "path": path, "content": "x", "owner": owner });
    let unknown = act(&fixture, "1", "file.template", template("no-such-user-here")).await.unwrap_err();
    assert_eq!((unknown.into_fault().code.as_str(), path.exists()), ("BTN-0516", false));
    // Only root can give a file to another user. A non-root test therefore uses its own user as the owner.
    let own = rustix::process::geteuid();
    let expected = if own.is_root() { 65534 } else { own.as_raw() };
    std::os::unix::fs::chown(&from, Some(expected), None).unwrap();
    act(&fixture, "1", "file.template", template(&expected.to_string())).await.unwrap();
    act(&fixture, "2", "file.copy", json!({ "from": from, "to": to })).await.unwrap();
    assert_eq!([path, to].map(|path| path.metadata().unwrap().uid()), [expected; 2]);
}

#[tokio::test]
async fn dry_run_reports_missing_parent_directory() {
    let mut fixture = ActionTestFixture::new();
    fixture.is_dry_run = true;
    let template = |path: &str| json!({ "path": fixture.path(path), "content": "x" });
    let context = fixture.context("1", TIMEOUT);
    let fault = action("file.template", template("no/folder/a.conf")).observe(&context).await.unwrap_err();
    assert!(fault.code == "BTN-0522" && fault.message.contains("does not exist"), "{fault}");
    let observed = action("file.template", template("a.conf")).observe(&context).await.unwrap();
    assert!(matches!(observed, DryRunObservation::Differs { .. }), "{observed:?}");
}

#[tokio::test]
async fn file_edit_never_changes_file_encoding() {
    let fixture = ActionTestFixture::new();
    let wide = |text: &str| [b"\xff\xfe".to_vec(), text.encode_utf16().flat_map(u16::to_le_bytes).collect()].concat();
    let line = |path: &str| json!({ "path": path, "line": "first=2", "matching": "^first=" });
    for (name, before, after) in [
        ("cr.conf", b"first=1\rsecond=2\r".to_vec(), b"first=2\rsecond=2\r".to_vec()),
        ("bom.conf", b"\xef\xbb\xbffirst=1\n".to_vec(), b"\xef\xbb\xbffirst=2\n".to_vec()),
        ("utf16.conf", wide("first=1\r\nsecond=ä\r\n"), wide("first=2\r\nsecond=ä\r\n")),
        ("latin1.conf", b"ort=K\xf6ln\nfirst=1".to_vec(), b"ort=K\xf6ln\nfirst=2".to_vec()),
    ] {
        let path = fixture.file(name, before);
        act(&fixture, name, "file.line", line(&path)).await.unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), after, "{name}");
    }
    let latin1 = fixture.path("latin1.conf");
    let refused = act(&fixture, "1", "file.line", json!({ "path": latin1, "line": "fuß=1" })).await.unwrap_err();
    assert!(refused.to_string().contains("encoding: windows-1252"), "{refused}");
    let named = json!({ "path": latin1, "line": "fuß=1", "encoding": "windows-1252" });
    act(&fixture, "1", "file.line", named).await.unwrap();
    assert_eq!(std::fs::read(latin1).unwrap(), b"ort=K\xf6ln\nfirst=2\nfu\xdf=1");
    let properties = json!({ "path": fixture.path("utf16.conf"), "set": { "db.host": "new" } });
    assert_eq!(act(&fixture, "2", "file.properties", properties).await.unwrap_err().into_fault().code, "BTN-0529");
}

#[tokio::test]
async fn file_replace_uses_declared_encoding() {
    let fixture = ActionTestFixture::new();
    let path = fixture.file("latin1.conf", b"ort=K\xf6ln\n");
    let replace = json!({ "path": path, "find": "Köln", "with": "Düren", "encoding": "windows-1252" });
    act(&fixture, "1", "file.replace", replace).await.unwrap();
    assert_eq!(std::fs::read(&path).unwrap(), b"ort=D\xfcren\n");
}

#[tokio::test]
async fn file_copy_and_backup_preserve_binary_content() {
    let fixture = ActionTestFixture::new();
    let (from, to) = (fixture.file("from", b"\x00\xff"), fixture.path("to"));
    act(&fixture, "1", "file.copy", json!({ "from": from, "to": to })).await.unwrap();
    assert_eq!(std::fs::read(&to).unwrap(), b"\x00\xff");
    let backup = action("file.backup", json!({ "path": from }));
    let context = fixture.context("2", TIMEOUT);
    let effect = backup.act(&context).await.unwrap();
    assert_eq!(std::fs::read(effect.data["copy"].as_str().unwrap()).unwrap(), b"\x00\xff");
    assert!(matches!(backup.observe(&context).await.unwrap(), DryRunObservation::InPlace { .. }));
    let absent = json!({ "path": fixture.path("absent") });
    assert_eq!(act(&fixture, "3", "file.backup", absent).await.unwrap_err().into_fault().code, "BTN-0528");
}

#[tokio::test]
async fn file_edit_output_redacts_old_and_new_secret() {
    let mut fixture = ActionTestFixture::new();
    fixture.secrets.insert("db".into(), "hunter2".into());
    let path = fixture.file("a.properties", "db.login=hunter1\nhost=a\n");
    let secret = json!({ "pieces": [{ "secret": "db" }] });
    let edit = action("file.properties", json!({ "path": path, "set": { "db.login": secret, "host": "b" } }));
    let context = fixture.context("1", TIMEOUT);
    let observation = format!("{:?}", edit.observe(&context).await.unwrap());
    let effect = format!("{:?}", edit.act(&context).await.unwrap());
    assert_eq!(read(&path), "db.login=hunter2\nhost=b\n");
    assert!(observation.contains("+host=b"), "{observation}");
    for shown in [observation, effect] {
        assert!(!shown.contains("hunter"), "{shown}");
    }
}

const CHILD_PATH_VARIABLE: &str = "BATON_TEST_VICTIM";

fn content(byte: u8) -> String {
    format!("{}\n", String::from_utf8(vec![byte; 300_000]).unwrap())
}

/// Helper for [`sigkill_during_write_leaves_complete_old_or_new_file`], which runs this function in a child process and
/// kills that process while it writes.
#[tokio::test]
#[ignore = "started by another test"]
async fn child_process_rewrites_file_until_killed() {
    let Ok(path) = std::env::var(CHILD_PATH_VARIABLE) else { return };
    let fixture = ActionTestFixture::new();
    let write = |byte: u8| action("file.template", json!({ "path": path, "content": content(byte) }));
    for step in 0..u64::MAX {
        let byte = if step % 2 == 0 { b'a' } else { b'b' };
        write(byte).act(&fixture.context(&step.to_string(), TIMEOUT)).await.unwrap();
    }
}

#[tokio::test]
async fn sigkill_during_write_leaves_complete_old_or_new_file() {
    let fixture = ActionTestFixture::new();
    let path = fixture.file("app.conf", content(b'b'));
    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o604)).unwrap();
    let has_note = rustix::fs::setxattr(&path, "user.note", b"kept", rustix::fs::XattrFlags::empty()).is_ok();
    let inode = || Path::new(&path).metadata().unwrap().ino();
    let mut observed = [0; 2];
    for round in 0..40u64 {
        let before = inode();
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "tests::child_process_rewrites_file_until_killed", "--ignored", "--nocapture"])
            .env(CHILD_PATH_VARIABLE, &path)
            .env("TMPDIR", fixture.directory.path())
            .stdout(std::process::Stdio::null())
            .stderr(std::process::Stdio::null())
            .spawn()
            .unwrap();
        // Wait until the child process has replaced the file once, which shows that it is running. Then sleep for a
        // different time in each round, so that the kill hits a different point of the write.
        baton_test_kit::poll::wait_for(|| inode() != before).await;
        std::thread::sleep(Duration::from_micros(round * 7919 % 20_011));
        child.kill().unwrap();
        assert_eq!(child.wait().unwrap().signal(), Some(9), "the child exited before it was killed");
        let now = std::fs::read_to_string(&path).unwrap();
        let which = b"ab".iter().copied().position(|byte| now == content(byte));
        observed[which.unwrap_or_else(|| panic!("round {round}: partial file of {} bytes", now.len()))] += 1;
        assert_eq!(Path::new(&path).metadata().unwrap().mode() & 0o7777, 0o604);
        assert_eq!(note_xattr(&path).is_some(), has_note, "round {round}: its attribute is gone");
    }
    assert!(observed[0] > 0 && observed[1] > 0, "the kills did not hit both versions: {observed:?}");
    // The next write removes leftover temporary files.
    act(&fixture, "1", "file.template", json!({ "path": path, "content": "end" })).await.unwrap();
    let left: Vec<_> = std::fs::read_dir(fixture.directory.path())
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .filter(|name| name.ends_with(".new"))
        .collect();
    assert_eq!(left, Vec::<String>::new());
}
