//! Checks that knowledge of operating systems, actions and databases is confined to their own modules.

use std::collections::BTreeSet;

use baton_test_kit::repository;

use crate::{product_code, rust_files};

/// The only modules that may use OS-specific APIs. Where Linux and Windows differ, a module has a separate file for
/// each OS.
const PLATFORM_MODULES: [&str; 10] = [
    "shared/platform/src/atomic_file",
    "shared/platform/src/private_files",
    "shared/platform/src/shutdown",
    "shared/platform/src/os",
    "agent/host/src/system",
    "agent/postgresql/src/postgres",
    "agent/postgresql/src/postmaster",
    "agent/sqlserver/src/client",
    "agent/src/os_service",
    "agent/src/fencing/watchdog",
];

const OS_SPECIFIC_PATTERNS: [&str; 19] = [
    "AsyncFd",
    "cfg!(unix",
    "cfg!(windows",
    "cfg(target_family",
    "cfg(target_os",
    "cfg(unix",
    "cfg(windows",
    "cfg_attr(unix",
    "cfg_attr(windows",
    "libc::",
    "os::fd",
    "os::linux",
    "os::unix",
    "os::windows",
    "rustix::",
    "signal::unix",
    "windows_registry::",
    "windows_service::",
    "windows_sys::",
];

/// Top-level directories whose code also runs on Windows.
const PORTABLE_DIRS: [&str; 3] = ["shared", "agent", "cli"];

/// Files that only Linux uses, in addition to each `unix.rs`.
const LINUX_ONLY_FILES: [&str; 3] = [
    "agent/host/src/system/services/systemd",
    "agent/host/src/system/file_permissions.rs",
    "shared/platform/src/tls/incoming.rs",
];

/// Linux-specific terms that must not appear in messages shown on Windows.
const LINUX_ONLY_TERMS: [&str; 5] = ["LimitNOFILE", "SIGHUP", "chmod ", "chown ", "journalctl"];

/// Returns the source files under the directories `parts` for which `is_wanted` is true. `is_wanted` receives the
/// file's path and its code, with tests and comments removed.
fn find_matching_files(parts: &[&str], is_wanted: impl Fn(&str, &str) -> bool) -> BTreeSet<String> {
    let root = repository::root();
    let skipped = ["tests", "target", "tests.rs", "test_support.rs"];
    let files = Vec::from_iter(parts.iter().flat_map(|part| rust_files(&root.join(part), &skipped)));
    assert!(files.len() > 100, "too few source files found; has the layout changed?");
    let mut found = BTreeSet::new();
    for file in files {
        let name = file.strip_prefix(root).expect("the file is under the workspace root").to_str().expect("text");
        if is_wanted(name, &product_code(&file)) {
            found.insert(name.to_owned());
        }
    }
    found
}

fn is_in(prefixes: &[&str], name: &str) -> bool {
    prefixes.iter().any(|prefix| name.starts_with(prefix))
}

#[test]
fn os_specific_code_is_confined_to_platform_modules() {
    let calling = find_matching_files(&["shared", "coordinator", "agent", "cli"], |name, code| {
        !is_in(&PLATFORM_MODULES, name) && OS_SPECIFIC_PATTERNS.iter().any(|call| code.contains(call))
    });
    assert!(calling.is_empty(), "OS-specific code is only allowed in {PLATFORM_MODULES:?}: {calling:?}");
}

/// Windows refuses to fsync a file that was opened read-only, so such code would make backups fail on Windows.
#[test]
fn source_code_never_fsyncs_read_only_file_handle() {
    let syncing = find_matching_files(&PORTABLE_DIRS, |name, code| {
        let is_sync = |statement: &str| statement.contains("File::open(") && statement.contains(".sync_");
        !name.ends_with("unix.rs") && code.split(';').any(is_sync)
    });
    assert!(syncing.is_empty(), "use atomic_file::fsync_path, which is portable: {syncing:?}");
}

#[test]
fn linux_specific_hints_appear_only_in_linux_code() {
    let advising = find_matching_files(&PORTABLE_DIRS, |name, code| {
        !name.ends_with("unix.rs")
            && !is_in(&LINUX_ONLY_FILES, name)
            && LINUX_ONLY_TERMS.iter().any(|word| code.contains(word))
    });
    assert!(advising.is_empty(), "use per-platform constants for these hints: {advising:?}");
}

/// Messages may suggest an action, so only a string that is a whole name or a prefix of names is refused.
#[test]
fn action_names_are_confined_to_action_modules() {
    const ACTION_MODULES: [&str; 8] = [
        "shared/model/src/action/",
        "shared/model/src/database",
        "agent/host/src/action/",
        "agent/files/",
        "agent/postgresql/",
        "agent/sqlserver/",
        "agent/mysql/",
        "agent/actions/src/sql",
    ];
    let names = baton_model::action::SPECS.iter().map(|spec| spec.name);
    let prefixes = names.clone().flat_map(|name| name.match_indices('.').map(move |(dot, _)| &name[..=dot]));
    let literals: BTreeSet<String> = names.chain(prefixes).map(|name| format!("{name:?}")).collect();
    let found = find_matching_files(&["shared", "coordinator", "agent", "cli"], |file, code| {
        !ACTION_MODULES.iter().any(|module| file.starts_with(module)) && literals.iter().any(|name| code.contains(name))
    });
    assert!(found.is_empty(), "ask the action's spec for a capability instead of naming the action: {found:#?}");
}
