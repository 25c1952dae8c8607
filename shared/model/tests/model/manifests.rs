//! Checks the Cargo manifests: crates depend only on lower layers, every dependency is used, and no `#[test]` is in a
//! target that has `test = false`.

use std::{collections::BTreeMap, fs, path::PathBuf};

use baton_test_kit::repository;

use crate::rust_files;

/// Dependencies used only by generated code.
const GENERATED_CODE_DEPENDENCIES: [(&str, &str); 1] = [("baton-bench", "tonic-prost")];

/// The workspace crates that each product crate may depend on, apart from `baton-errors`, which all may use.
const ALLOWED_DEPENDENCIES: [(&str, &[&str]); 23] = [
    ("baton-proto", &[]),
    ("baton-encoding", &[]),
    ("baton-errors", &[]),
    ("baton-model", &["baton-encoding"]),
    ("baton-status", &["baton-encoding", "baton-model"]),
    ("baton-wire", &["baton-encoding", "baton-model", "baton-proto"]),
    ("baton-platform", &["baton-encoding", "baton-proto"]),
    ("baton-web", &["baton-platform"]),
    ("baton-engine", &["baton-encoding", "baton-model", "baton-status"]),
    ("baton-planner", &["baton-model", "baton-status"]),
    ("baton-decision", &["baton-encoding", "baton-engine", "baton-model", "baton-planner", "baton-status"]),
    ("baton-log", &["baton-proto"]),
    (
        "baton-coordinator",
        &[
            "baton-decision",
            "baton-encoding",
            "baton-engine",
            "baton-log",
            "baton-model",
            "baton-planner",
            "baton-platform",
            "baton-proto",
            "baton-status",
            "baton-web",
            "baton-wire",
        ],
    ),
    ("baton-agent-engine", &["baton-model"]),
    ("baton-agent-host", &["baton-encoding", "baton-model", "baton-platform"]),
    ("baton-agent-files", &["baton-agent-host", "baton-encoding", "baton-model", "baton-platform"]),
    (
        "baton-agent-postgresql",
        &["baton-agent-files", "baton-agent-host", "baton-encoding", "baton-model", "baton-platform"],
    ),
    ("baton-agent-sqlserver", &["baton-agent-host", "baton-encoding", "baton-model", "baton-platform"]),
    ("baton-agent-mysql", &["baton-agent-host", "baton-encoding", "baton-model", "baton-platform"]),
    (
        "baton-agent-actions",
        &[
            "baton-agent-files",
            "baton-agent-host",
            "baton-agent-mysql",
            "baton-agent-postgresql",
            "baton-agent-sqlserver",
            "baton-encoding",
            "baton-model",
            "baton-platform",
        ],
    ),
    (
        "baton-agent",
        &[
            "baton-agent-actions",
            "baton-agent-engine",
            "baton-agent-host",
            "baton-agent-mysql",
            "baton-agent-postgresql",
            "baton-agent-sqlserver",
            "baton-encoding",
            "baton-model",
            "baton-platform",
            "baton-proto",
            "baton-web",
            "baton-wire",
        ],
    ),
    ("baton-console", &["baton-encoding", "baton-model", "baton-platform", "baton-proto", "baton-status"]),
    (
        "baton-cli",
        &[
            "baton-console",
            "baton-encoding",
            "baton-model",
            "baton-planner",
            "baton-platform",
            "baton-proto",
            "baton-status",
            "baton-wire",
        ],
    ),
];

/// Crates with pure decision logic. They must not block, use the network, generate random numbers, or read a clock or
/// disk.
const PURE_CRATES: [&str; 8] = [
    "baton-encoding",
    "baton-errors",
    "baton-model",
    "baton-status",
    "baton-engine",
    "baton-planner",
    "baton-decision",
    "baton-agent-engine",
];
const EFFECTFUL: [&str; 11] =
    ["futures", "jiff", "libc", "openraft", "rand", "redb", "rustix", "tiberius", "tokio", "tokio-postgres", "tonic"];
/// These may depend on `jiff`, because they use it only for time zones and never read the clock.
const TIME_ZONE_EXCEPTIONS: [(&str, &str); 2] = [("baton-model", "jiff"), ("baton-status", "jiff")];

struct WorkspacePackage {
    directory: PathBuf,
    manifest: String,
}

impl WorkspacePackage {
    /// Every member of the workspace.
    fn all() -> Vec<Self> {
        let root = repository::root();
        let workspace = fs::read_to_string(root.join("Cargo.toml")).expect("the workspace's manifest");
        let members = workspace.split("\nmembers = [").nth(1).and_then(|rest| rest.split(']').next()).expect("members");
        let package = |member: &str| {
            let directory = root.join(member);
            Self { manifest: fs::read_to_string(directory.join("Cargo.toml")).expect("a manifest"), directory }
        };
        members.split('"').skip(1).step_by(2).map(package).collect()
    }

    fn name(&self) -> &str {
        self.manifest.split('"').nth(1).expect("a manifest begins with the package's name")
    }

    /// Returns the body of a TOML table.
    fn table(&self, header: &str) -> &str {
        let begun = self.manifest.split_once(&format!("\n{header}\n")).map_or("", |(_, rest)| rest);
        begun.split("\n[").next().unwrap_or_default()
    }

    /// Returns the dependency names in a table.
    fn dependencies(&self, header: &str) -> Vec<&str> {
        let lines = self.table(header).lines().filter(|line| line.starts_with(char::is_alphabetic));
        lines.filter_map(|line| line.split(['.', ' ', '=']).next()).collect()
    }

    fn is_for_tests(&self) -> bool {
        self.directory.ends_with("proto/codegen")
            || self.directory.ancestors().skip(1).take(2).any(|parent| parent.ends_with("tests"))
    }

    fn source(&self, directories: &[&str]) -> String {
        let files = directories.iter().flat_map(|directory| rust_files(&self.directory.join(directory), &[]));
        files.map(repository::read).collect()
    }
}

fn mentions_crate(source: &str, dependency: &str) -> bool {
    let name = dependency.replace("baton-errors", "btn").replace('-', "_");
    let is_part = |letter: Option<char>| letter.is_some_and(|letter| letter.is_alphanumeric() || letter == '_');
    source
        .match_indices(&name)
        .any(|(at, _)| !is_part(source[..at].chars().next_back()) && !is_part(source[at + name.len()..].chars().next()))
}

#[test]
fn crate_dependencies_follow_allowed_layering() {
    let packages = WorkspacePackage::all();
    let product = packages.iter().filter(|package| !package.is_for_tests());
    let stands_on = |package: &WorkspacePackage| {
        let mut ours = package.dependencies("[dependencies]");
        ours.retain(|dependency| dependency.starts_with("baton-") && *dependency != "baton-errors");
        ours.sort_unstable();
        (package.name().to_owned(), ours.join(" "))
    };
    let found: BTreeMap<String, String> = product.map(stands_on).collect();
    let expected: BTreeMap<String, String> =
        ALLOWED_DEPENDENCIES.iter().map(|(name, below)| ((*name).to_owned(), below.join(" "))).collect();
    assert_eq!(found, expected, "add the new dependency to this table");
}

#[test]
fn pure_crates_have_no_io_dependencies() {
    for package in WorkspacePackage::all().iter().filter(|package| PURE_CRATES.contains(&package.name())) {
        for dependency in package.dependencies("[dependencies]") {
            let acts = EFFECTFUL.contains(&dependency) && !TIME_ZONE_EXCEPTIONS.contains(&(package.name(), dependency));
            assert!(!acts, "{} lists {dependency}", package.name());
        }
    }
}

/// The model checker must depend only on crates without I/O, so that `cargo model` can build it without compiling any
/// database driver.
#[test]
fn model_checker_uses_no_workspace_crate_that_does_io() {
    let packages = WorkspacePackage::all();
    let exploration = packages.iter().find(|package| package.name() == "baton-exploration").expect("it is a member");
    let mut ours = exploration.dependencies("[dependencies]");
    ours.retain(|dependency| dependency.starts_with("baton-"));
    assert!(!ours.is_empty() && ours.iter().all(|dependency| PURE_CRATES.contains(dependency)), "{ours:?}");
}

#[test]
fn cargo_manifests_have_no_unused_dependencies() {
    let mut unused = Vec::new();
    for package in WorkspacePackage::all() {
        for (table, directories) in [
            ("[dependencies]", &["src"][..]),
            ("[target.'cfg(unix)'.dependencies]", &["src"]),
            ("[target.'cfg(windows)'.dependencies]", &["src"]),
            ("[dev-dependencies]", &["src", "tests"]),
            ("[build-dependencies]", &["build.rs"]),
        ] {
            let source = package.source(directories);
            for dependency in package.dependencies(table) {
                if !mentions_crate(&source, dependency)
                    && !GENERATED_CODE_DEPENDENCIES.contains(&(package.name(), dependency))
                {
                    unused.push(format!("{} {table} {dependency}", package.name()));
                }
            }
        }
    }
    assert_eq!(unused, Vec::<String>::new(), "remove these unused dependencies from the manifests");
}

#[test]
fn cargo_targets_with_tests_disabled_contain_no_tests() {
    let mut lost = Vec::new();
    for package in WorkspacePackage::all() {
        for (table, source) in [("[lib]", "src"), ("[[bin]]", "src/main.rs")] {
            let text = package.source(&[source]);
            let untested = package.table(table).lines().any(|line| line == "test = false");
            if untested && (text.contains("#[test]") || text.contains("::test")) {
                lost.push(format!("{}: {source}", package.name()));
            }
        }
    }
    assert_eq!(lost, Vec::<String>::new(), "remove \"test = false\" from these manifests");
}
