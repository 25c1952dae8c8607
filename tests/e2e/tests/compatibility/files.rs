//! Compatibility of users' files: groups, runbooks, configurations, policies and identities. These tests start no
//! long-running process.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use baton_lab::cluster::BatonBinaries;
use baton_system_tests::CommandOutput;

use crate::{RecordedRelease, products, upgrade_steps};

fn run(program: &Path, args: &[&str], directory: &Path) -> CommandOutput {
    CommandOutput::of(Command::new(program).args(args).current_dir(directory).output().expect("run the program"))
}

/// The files under a directory whose names have this suffix.
pub fn files_with_suffix(dir: &Path, suffix: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in fs::read_dir(dir).expect("a folder").flatten().map(|entry| entry.path()) {
        if path.is_dir() {
            found.extend(files_with_suffix(&path, suffix));
        } else if path.to_str().is_some_and(|name| name.ends_with(suffix)) {
            found.push(path);
        }
    }
    found
}

fn validate_groups_and_runbooks(release: &RecordedRelease) {
    let programs = BatonBinaries::locate().expect("the programs are built");
    let root = release.unpacked();
    upgrade_steps::update_files(root.path());

    let mut files = [
        files_with_suffix(&root.path().join("deploy"), ".yaml"),
        files_with_suffix(&root.path().join("groups"), ".yaml"),
    ]
    .concat();
    // A product's own sources are compiled into `baton`. Only its examples are users' files.
    files.retain(|file| !file.starts_with(root.path().join("deploy/products")));
    for example in products::examples(root.path()) {
        let output = run(&programs.baton, &["check", &example.display().to_string()], root.path());
        assert_eq!(output.code, 0, "{}{}", output.stdout, output.stderr);
    }
    assert!(files.len() > 20, "only {} files", files.len());
    // Run `baton check` once per directory, because groups in different directories may share a name. Skip
    // `monitoring`, which holds Prometheus files.
    let dirs: BTreeSet<&Path> = files.iter().filter_map(|file| file.parent()).collect();
    for dir in dirs.into_iter().filter(|dir| !dir.ends_with("monitoring")) {
        let own = files.iter().filter(|file| file.parent() == Some(dir)).filter_map(|file| file.to_str());
        let args: Vec<&str> = ["check"].into_iter().chain(own).collect();
        let output = run(&programs.baton, &args, root.path());
        assert_eq!(output.code, 0, "{}{}", output.stdout, output.stderr);
    }
}

#[test]
fn configurations_and_identities_from_all_releases_still_load() {
    let programs = BatonBinaries::locate().expect("the programs are built");
    for release in RecordedRelease::recorded() {
        let root = release.unpacked();
        let installation = root.path().join("installation");
        let mut failures = Vec::new();
        let mut check = |program: &Path, args: &[&str], directory: &Path| {
            let output = run(program, args, directory);
            if output.code != 0 {
                failures.push(format!(
                    "{} in {}: {}{}",
                    args.join(" "),
                    directory.display(),
                    output.stdout,
                    output.stderr
                ));
            }
        };
        for line in release.commands() {
            let args: Vec<&str> = line.0[1..].iter().map(String::as_str).collect();
            match line.0[0].as_str() {
                "baton-agent" => check(&programs.agent, &args, &installation.join("db1")),
                "baton-coordinator" => check(&programs.coordinator, &args, &installation.join("c1")),
                _ => {}
            }
        }
        // Check the sample configurations as shipped, with their paths redirected to the test directory.
        for (program, name, node) in
            [(&programs.agent, "agent.toml", "db1"), (&programs.coordinator, "coordinator.toml", "c1")]
        {
            let node_dir = installation.join(node);
            let samples = root.path().join("deploy/samples");
            let text = fs::read_to_string(samples.join(name)).expect("a sample");
            let text = text.replace("/etc/baton/policy.toml", &samples.join("policy.toml").display().to_string());
            fs::write(node_dir.join("sample.toml"), text.replace("/etc/baton", &node_dir.display().to_string()))
                .expect("written");
            check(program, &["--config", "sample.toml", "--check-config"], &node_dir);
        }
        for certificate in files_with_suffix(&installation, "cert.pem") {
            let identity = certificate.parent().expect("its folder").display().to_string();
            check(&programs.baton, &["ca", "show", &identity], root.path());
        }
        check(&programs.baton, &["ca", "show", "ca"], &installation);
        assert!(failures.is_empty(), "{}", failures.join("\n"));
    }
}

mod long {
    use super::*;

    mod release {
        #[test]
        fn groups_and_runbooks_of_newest_release_still_validate() {
            super::validate_groups_and_runbooks(&super::RecordedRelease::newest());
        }
    }

    #[test]
    fn groups_and_runbooks_of_earlier_releases_still_validate() {
        RecordedRelease::before_newest().for_each(|release| validate_groups_and_runbooks(&release));
    }
}
