//! Tests the warnings about unusable files and directories that a configuration file refers to.

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use baton_platform::{
    path_checks::{ConfiguredPath, ConfiguredPathPurpose, UnwritableDirectory, check_data_directory, path_warnings},
    private_files::this_user,
};

fn named(path: &Path, purpose: ConfiguredPathPurpose) -> Vec<ConfiguredPath> {
    vec![ConfiguredPath { location: "c.toml:3:5".into(), path: path.into(), purpose }]
}

fn put(path: &Path, text: &str, mode: u32) {
    fs::write(path, text).expect("written");
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("set");
}

#[test]
fn unusable_configured_path_produces_warning_with_position() {
    let directory = tempfile::tempdir().expect("a directory");
    let (good, plain) = (directory.path().join("good"), directory.path().join("plain"));
    put(&good, "x\n", 0o755);
    put(&plain, "x\n", 0o644);
    for (path, purpose, reason) in [
        (good.as_path(), ConfiguredPathPurpose::Program, ""),
        (plain.as_path(), ConfiguredPathPurpose::Text, ""),
        (directory.path(), ConfiguredPathPurpose::Directory, ""),
        (Path::new("sh"), ConfiguredPathPurpose::Program, ""),
        (plain.as_path(), ConfiguredPathPurpose::Program, "its mode is 0644"),
        (directory.path(), ConfiguredPathPurpose::Program, "it is not a file"),
        (plain.as_path(), ConfiguredPathPurpose::Secrets, "it is not a directory"),
        (Path::new("/nowhere/notify"), ConfiguredPathPurpose::Program, "No such file"),
    ] {
        let warnings = path_warnings(named(path, purpose), this_user()).join("\n");
        let expected = format!("BTN-0226 c.toml:3:5: {} cannot be used: {reason}", path.display());
        assert!(
            if reason.is_empty() { warnings.is_empty() } else { warnings.starts_with(&expected) },
            "{purpose:?} {warnings}"
        );
    }
}

#[test]
fn world_readable_secret_file_produces_warning_without_revealing_secret() {
    let directory = tempfile::tempdir().expect("a directory");
    for (name, mode) in [("closed", 0o600), ("open", 0o644), ("old~", 0o644)] {
        put(&directory.path().join(name), "hunter2", mode);
    }
    fs::create_dir(directory.path().join("lost+found")).expect("made");
    let warnings = path_warnings(named(directory.path(), ConfiguredPathPurpose::Secrets), this_user()).join("\n");
    assert!(
        warnings.starts_with("BTN-0422 cannot read the secret \"open\"") && warnings.lines().count() == 1,
        "{warnings}"
    );
    assert!(!warnings.contains("hunter2"), "{warnings}");
    // Simulate root checking the secrets of a coordinator that runs as another user.
    fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).expect("set");
    let warnings = path_warnings(named(directory.path(), ConfiguredPathPurpose::Secrets), this_user() + 1);
    assert!(
        warnings[0].starts_with("BTN-0422 cannot read the secret \"closed\"")
            && warnings[0].contains("is owned by user"),
        "{warnings:?}"
    );
}

#[test]
fn unwritable_data_directory_is_detected_before_startup() {
    let directory = tempfile::tempdir().expect("a directory");
    let at = |name: &str| directory.path().join(name);
    fs::create_dir(at("data")).expect("made");
    put(&at("plain"), "x\n", 0o644);
    for good in [at("data"), at("data/new/deep")] {
        assert_eq!(check_data_directory(&good, "log", this_user()), None, "{}", good.display());
    }
    assert_eq!(fs::read_dir(at("data")).expect("listed").count(), 0, "the check leaves no files behind");
    let found = check_data_directory(&at("plain"), "log", this_user()).expect("a file is not a valid data directory");
    assert_eq!(found, UnwritableDirectory { reason: "it is not a directory".to_owned(), prevents_start: true });

    // Simulate root checking the data directory on behalf of a service that runs as another user.
    fs::set_permissions(at("data"), fs::Permissions::from_mode(0o755)).expect("set");
    let prevents = |dir: &str| {
        let found = check_data_directory(&at(dir), "log", this_user() + 1).expect("it belongs to this user");
        assert!(found.reason.contains("its mode is 0755 and it is owned by user"), "{found:?}");
        found.prevents_start
    };
    assert_eq!([prevents("data"), prevents("data/new")], [true, false], "its service manager may make the new one");
    put(&at("data/log"), "", 0o600);
    assert!(!prevents("data"), "the existing files may be enough to start");
}
