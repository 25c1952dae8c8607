//! Tests secret lookup and the checks on secret files.

use std::{os::unix::fs::PermissionsExt, path::Path, time::Duration};

use baton_platform::secrets::{SecretCommand, SecretStore, SecretStoreOptions};

fn store(directory: &Path) -> SecretStore {
    SecretStore::new(SecretStoreOptions { directory: Some(directory.to_owned()), ..Default::default() })
}

fn put(path: &Path, text: &str, mode: u32) {
    std::fs::write(path, text).expect("written");
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).expect("mode set");
}

#[tokio::test]
async fn secret_file_with_loose_permissions_is_rejected_without_leaking_value() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("fdb");
    for (mode, good) in [(0o600, true), (0o400, true), (0o640, false), (0o604, false), (0o700, false)] {
        put(&path, "hunter2\n", mode);
        match store(directory.path()).read("fdb").await {
            Ok(secret) => assert!(good && secret.expose() == "hunter2", "{mode:o}"),
            Err(fault) => {
                assert!(!good && fault.code == "BTN-0422", "{mode:o} {fault}");
                assert!(!fault.to_string().contains("hunter2"));
            }
        }
    }
}

/// On a file system with ACLs, systemd's credential files appear group-readable if the service does not run as root.
#[tokio::test]
async fn systemd_credential_may_be_group_readable() {
    let directory = tempfile::tempdir().expect("a directory");
    let credentials_directory = Some(directory.path().to_owned());
    let store = SecretStore::new(SecretStoreOptions { credentials_directory, ..Default::default() });
    put(&directory.path().join("slack"), "hunter2\n", 0o440);
    assert_eq!(store.read("slack").await.expect("a value").expose(), "hunter2");
    put(&directory.path().join("mail"), "hunter2\n", 0o444);
    assert_eq!(store.read("mail").await.expect_err("refused").code, "BTN-0422");
}

#[tokio::test]
async fn secret_lookup_rejects_symlinks_missing_files_and_path_traversal() {
    let directory = tempfile::tempdir().expect("a directory");
    put(&directory.path().join("real"), "x", 0o600);
    std::os::unix::fs::symlink(directory.path().join("real"), directory.path().join("link")).expect("a link");
    for (name, code) in [("link", "BTN-0422"), ("absent", "BTN-0420"), ("../real", "BTN-0421"), ("", "BTN-0421")] {
        assert_eq!(store(directory.path()).read(name).await.expect_err(name).code, code, "{name}");
    }
}

#[tokio::test]
async fn secret_file_error_includes_reason_and_remedy() {
    let directory = tempfile::tempdir().expect("a directory");
    let at = |name: &str| directory.path().join(name);
    put(&at("open"), "hunter2", 0o644);
    put(&at("empty"), "\n", 0o600);
    std::fs::create_dir(at("folder")).expect("a folder");
    std::os::unix::fs::symlink(at("open"), at("link")).expect("a link");
    for (name, why, remedy) in [
        ("open", "its mode is 0644", "chmod 0600"),
        ("empty", "the secret is empty", "Put its value into"),
        ("folder", "it is not a file", "Put its value into"),
        ("link", "it is a link", "Put its value into"),
    ] {
        let refused = store(directory.path()).read(name).await.expect_err(name).to_string();
        assert!(refused.contains(why) && refused.contains(remedy), "{refused}");
    }
}

#[tokio::test]
async fn failed_secret_command_does_not_leak_its_output() {
    let command = |script: &str| SecretStoreOptions {
        command: Some(SecretCommand {
            argv: vec!["/bin/sh".into(), "-c".into(), script.into()],
            timeout: Duration::from_secs(20),
        }),
        ..Default::default()
    };
    let good = SecretStore::new(command("echo value-of-$0"));
    assert_eq!(good.read("fdb").await.expect("a value").expose(), "value-of-fdb");
    let bad = SecretStore::new(command("echo hunter2; echo hunter2 >&2; exit 3"));
    let fault = bad.read("fdb").await.expect_err("the secret command fails");
    assert!(fault.code == "BTN-0423" && !fault.to_string().contains("hunter2"), "{fault}");
}

#[tokio::test]
async fn secret_file_bom_and_trailing_newline_are_stripped() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("fdb");
    for text in ["hunter2", "hunter2\n", "\u{feff}hunter2\r\n"] {
        put(&path, text, 0o600);
        assert_eq!(store(directory.path()).read("fdb").await.expect("a value").expose(), "hunter2", "{text:?}");
    }
    std::fs::write(&path, [0xFF, 0xFE, b'h', 0]).expect("written");
    let fault = store(directory.path()).read("fdb").await.expect_err("refused");
    assert!(fault.message.ends_with("it is UTF-16; save it as UTF-8"), "{fault}");
}
