//! Users' files: groups, runbooks, configurations, policies and identities. No process is left running
//! here.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use baton_lab::cluster::Binaries;
use baton_system_tests::Said;

use crate::Release;

fn run(program: &Path, words: &[&str], directory: &Path) -> Said {
    Said::of(Command::new(program).args(words).current_dir(directory).output().expect("it runs"))
}

/// The files below a folder whose names end like this.
fn below(folder: &Path, end: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in fs::read_dir(folder).expect("a folder").flatten().map(|entry| entry.path()) {
        if path.is_dir() {
            found.extend(below(&path, end));
        } else if path.to_str().is_some_and(|name| name.ends_with(end)) {
            found.push(path);
        }
    }
    found
}

#[test]
fn every_group_and_runbook_of_every_release_is_right() {
    let programs = Binaries::beside_this().expect("the programs are built");
    for release in Release::recorded() {
        let root = release.unpacked();
        let files = [below(&root.path().join("deploy"), ".yaml"), below(&root.path().join("groups"), ".yaml")].concat();
        assert!(files.len() > 20, "only {} files", files.len());
        // One call for each folder, because groups in different folders may have the same name. The files in
        // `monitoring` are for Prometheus.
        let folders: BTreeSet<&Path> = files.iter().filter_map(|file| file.parent()).collect();
        for folder in folders.into_iter().filter(|folder| !folder.ends_with("monitoring")) {
            let own = files.iter().filter(|file| file.parent() == Some(folder)).filter_map(|file| file.to_str());
            let words: Vec<&str> = ["check"].into_iter().chain(own).collect();
            let said = run(&programs.baton, &words, root.path());
            assert_eq!(said.code, 0, "{}{}", said.stdout, said.stderr);
        }
    }
}

#[test]
fn every_configuration_and_identity_of_every_release_is_good() {
    let programs = Binaries::beside_this().expect("the programs are built");
    for release in Release::recorded() {
        let root = release.unpacked();
        let installation = root.path().join("installation");
        let mut wrong = Vec::new();
        let mut good = |program: &Path, words: &[&str], directory: &Path| {
            let said = run(program, words, directory);
            if said.code != 0 {
                wrong.push(format!("{} in {}: {}{}", words.join(" "), directory.display(), said.stdout, said.stderr));
            }
        };
        for line in release.commands() {
            let words: Vec<&str> = line.0[1..].iter().map(String::as_str).collect();
            match line.0[0].as_str() {
                "baton-agent" => good(&programs.agent, &words, &installation.join("db1")),
                "baton-coordinator" => good(&programs.coordinator, &words, &installation.join("c1")),
                _ => {}
            }
        }
        // The samples as they were shipped, at the places that they name.
        for (program, name, of) in
            [(&programs.agent, "agent.toml", "db1"), (&programs.coordinator, "coordinator.toml", "c1")]
        {
            let place = installation.join(of);
            let samples = root.path().join("deploy/samples");
            let text = fs::read_to_string(samples.join(name)).expect("a sample");
            let text = text.replace("/etc/baton/policy.toml", &samples.join("policy.toml").display().to_string());
            fs::write(place.join("sample.toml"), text.replace("/etc/baton", &place.display().to_string()))
                .expect("written");
            good(program, &["--config", "sample.toml", "--check-config"], &place);
        }
        for certificate in below(&installation, "cert.pem") {
            let identity = certificate.parent().expect("its folder").display().to_string();
            good(&programs.baton, &["ca", "show", &identity], root.path());
        }
        good(&programs.baton, &["ca", "show", "ca"], &installation);
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    }
}
