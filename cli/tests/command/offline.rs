//! Commands that need no cluster, through the real binary.

use baton_platform::{ca::Invitation, identity::read_certificate};

use crate::baton::{command, end, run};

const RUNBOOK: &str = "runbook: switchover\ndescription: Move it\nkind: planned\nsteps:\n  - name: Stop\n    on: old.database\n    service.stop: { name: POM }\n  - role.transfer: {}\n";
const GROUP: &str = "group: pom\nmembers:\n  db1: { hosts: { database: db1 } }\n  db2: { hosts: { database: db2 } }\nprimary: db1\nhosts:\n  db1: { address: 127.0.0.1 }\n  db2: { address: 127.0.0.2 }\nrunbooks:\n  switchover: books/switchover.yaml\n";

fn files(runbook: &str) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    std::fs::create_dir(directory.path().join("books")).unwrap();
    std::fs::write(directory.path().join("pom.yaml"), GROUP).unwrap();
    std::fs::write(directory.path().join("books/switchover.yaml"), runbook).unwrap();
    directory
}

#[test]
fn check_follows_a_group_to_its_runbooks_and_says_where_what_is_wrong() {
    let directory = files(RUNBOOK);
    let good = run(directory.path(), &["check", "pom.yaml"]).expect(0);
    assert_eq!((good.stdout.as_str(), good.stderr.as_str()), ("", "2 files checked, nothing wrong\n"));

    let directory = files(&RUNBOOK.replace("service.stop", "sevice.stop").replace("on:", "onn:"));
    let bad = run(directory.path(), &["check", "pom.yaml"]).expect(2);
    assert!(bad.stdout.lines().count() >= 2, "{}", bad.stdout);
    assert!(bad.stdout.lines().all(|line| line.starts_with("books/switchover.yaml:")), "{}", bad.stdout);
    assert!(bad.stdout.contains("service.stop"), "{}", bad.stdout);
    let json = run(directory.path(), &["check", "pom.yaml", "-o", "json"]).expect(2);
    let json: serde_json::Value = serde_json::from_str(&json.stdout).unwrap();
    assert_eq!(json["diagnostics"][0]["file"], "books/switchover.yaml");
    // `apply` prints the faults where `check` does, and an error as every command.
    let refused = run(directory.path(), &["apply", "pom.yaml", "-o", "json"]).expect(2);
    let found: serde_json::Value = serde_json::from_str(&refused.stdout).unwrap();
    assert_eq!(found["diagnostics"], json["diagnostics"]);
    let error: serde_json::Value = serde_json::from_str(&refused.stderr).unwrap();
    assert_eq!(error["error"]["code"], "BTN-0099");
    assert!(error["error"]["message"].as_str().unwrap().ends_with("nothing was applied."), "{error}");

    let directory = files(&RUNBOOK.replace("name: POM", "name: \"${new.databse.name}\""));
    let unplannable = run(directory.path(), &["check", "pom.yaml"]).expect(2);
    assert!(unplannable.stdout.starts_with("books/switchover.yaml:7:27: BTN-0014 "), "{}", unplannable.stdout);
    let directory =
        files(&RUNBOOK.replace("  - role.transfer", "  - { approval: Good?, timeout: 1s }\n  - role.transfer"));
    let doubtful = run(directory.path(), &["check", "pom.yaml"]).expect(0);
    assert!(doubtful.stderr.contains("warning: books/switchover.yaml:8:24: BTN-0018 "), "{}", doubtful.stderr);

    std::fs::remove_file(directory.path().join("books/switchover.yaml")).unwrap();
    let gone = run(directory.path(), &["check", "pom.yaml"]).expect(2);
    assert!(gone.stdout.starts_with("pom.yaml:10:3: BTN-0007 runbook switchover: cannot read"), "{}", gone.stdout);
    run(directory.path(), &["check", "nothing.yaml"]).expect(2);
}

#[test]
fn files_are_read_however_they_are_saved_or_refused_with_the_letter() {
    let directory = files(RUNBOOK);
    let utf16: Vec<u8> = std::iter::once(0xFEFF).chain(GROUP.encode_utf16()).flat_map(u16::to_le_bytes).collect();
    std::fs::write(directory.path().join("pom.yaml"), utf16).unwrap();
    let good = run(directory.path(), &["check", "pom.yaml"]).expect(0);
    assert_eq!((good.stdout.as_str(), good.stderr.as_str()), ("", "2 files checked, nothing wrong\n"));

    let runbook = RUNBOOK.replace("Move it", "Für POM").replace('ü', "?");
    let runbook: Vec<u8> = runbook.bytes().map(|byte| if byte == b'?' { 0xFC } else { byte }).collect();
    std::fs::write(directory.path().join("books/switchover.yaml"), runbook).unwrap();
    let told = "books/switchover.yaml:2:15: BTN-0022 a letter is not saved as UTF-8 (byte 0xFC, in Windows-1252 'ü'); save the file as UTF-8\n";
    for arguments in [["check", "pom.yaml"], ["apply", "pom.yaml"], ["check", "books/switchover.yaml"]] {
        assert_eq!(run(directory.path(), &arguments).expect(2).stdout, told, "{arguments:?}");
    }

    let doubtful = GROUP.replace("127.0.0.2 }", "127.0.0.222.1, vars: { release: 3.10 } }");
    let directory = files(RUNBOOK);
    std::fs::write(directory.path().join("pom.yaml"), doubtful).unwrap();
    let said = run(directory.path(), &["check", "pom.yaml"]).expect(0).stderr;
    assert!(
        said.contains("warning: pom.yaml:8:19: BTN-0021 ") && said.contains(": BTN-0020 3.10 is a number"),
        "{said}"
    );
    assert!(said.ends_with("2 files checked, 2 warnings\n"), "{said}");
}

#[test]
fn an_authority_makes_identities_and_overwrites_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let baton = |arguments: &[&str]| run(directory.path(), arguments);
    baton(&["ca", "init"]).expect(0);
    assert!(baton(&["ca", "init"]).expect(2).stderr.starts_with("BTN-0313 "));
    baton(&["ca", "coordinator", "c1", "--address", "127.0.0.1"]).expect(0);
    baton(&["ca", "agent", "db1"]).expect(0);
    baton(&["ca", "issue", "operator", "ana", "--role", "admin", "--out", "me"]).expect(0);
    let shown = baton(&["ca", "show", "me"]).expect(0).stdout;
    assert!(shown.starts_with("baton://operator/ana?role=admin\nvalid until "), "{shown}");
    assert!(baton(&["ca", "show", "agent-db1"]).expect(0).stdout.starts_with("baton://agent/db1\n"));
    assert!(baton(&["ca", "show", "ca", "-o", "json"]).expect(0).stdout.contains("\"valid_today\": true"));
    baton(&["ca", "agent", "db1"]).expect(2);
    assert_eq!(baton(&["ca", "agent", "db1", "--replace"]).expect(0).stderr, "");
    let new = baton(&["ca", "agent", "bd1", "--replace"]).expect(0).stderr;
    assert_eq!(new, "There was nothing to renew in agent-bd1: this identity is new.\n");
    let other = baton(&["ca", "agent", "db1", "--replace", "--out", "agent-bd1"]).expect(0).stderr;
    assert_eq!(other, "agent-bd1 was baton://agent/bd1 until now.\n");
    // As one that was made for a certificate request.
    std::fs::remove_file(directory.path().join("agent-db1/key.pem")).unwrap();
    let signed = baton(&["ca", "show", "agent-db1"]).expect(0).stdout;
    assert!(signed.starts_with("baton://agent/db1\n") && signed.contains("its key is not here"), "{signed}");
    baton(&["ca", "agent", "DB1"]).expect(2);
}

#[test]
fn an_invitation_says_who_is_meant_where_the_coordinators_are_and_how_long_it_is_good() {
    let directory = tempfile::tempdir().unwrap();
    run(directory.path(), &["ca", "init", "own"]).expect(0);
    let kinds: [&[&str]; 2] =
        [&["ca", "invite", "agent", "db1"], &["ca", "invite", "coordinator", "c4", "--address", "10.0.0.4"]];
    for kind in kinds {
        let words = [kind, &["--ca", "own", "--valid", "2h", "-o", "json"]].concat();
        let mut command = command(directory.path(), &words);
        command.env("BATON_COORDINATORS", "c1.example.org:7400,10.0.0.2:7400");
        let said: serde_json::Value = serde_json::from_str(&end(command).expect(0).stdout).unwrap();
        let invitation = Invitation::read(said["line"].as_str().unwrap()).unwrap();
        let coordinators: Vec<String> = invitation.coordinators.iter().map(ToString::to_string).collect();
        assert_eq!(coordinators, ["c1.example.org:7400", "10.0.0.2:7400"]);
        let certificate = invitation.credentials.chain().unwrap().remove(0);
        let (identity, validity) = read_certificate(&certificate).unwrap();
        assert_eq!(identity.to_string(), format!("baton://invited/{}/{}", kind[2], kind[3]));
        // It begins an hour ago, for clocks that are behind.
        assert_eq!(validity.ends_unix_s - validity.begins_unix_s, 3 * 3_600);
        assert_eq!(certificate.windows(4).any(|part| part == [10, 0, 0, 4]), kind[2] == "coordinator");
    }
    assert!(run(directory.path(), &["ca", "invite", "agent", "db1"]).expect(2).stderr.starts_with("BTN-0801 "));
}

#[test]
fn every_kind_of_certificate_carries_the_given_revocation_id() {
    let directory = tempfile::tempdir().unwrap();
    run(directory.path(), &["ca", "init"]).expect(0);
    let flag = ["--after-revocation", "3fa85f64"];
    let kinds: [&[&str]; 3] =
        [&["agent", "db1"], &["coordinator", "c4", "--address", "127.0.0.1"], &["operator", "eva", "--role", "viewer"]];
    for kind in kinds {
        run(directory.path(), &[&["ca"], kind, &flag].concat()).expect(0);
        let shown = run(directory.path(), &["ca", "show", &kind[..2].join("-")]).expect(0).stdout;
        assert!(shown.contains("issued after revocation 3fa85f64"), "{shown}");
    }
    for kind in &kinds[..2] {
        let mut command = command(directory.path(), &[&["ca", "invite"], *kind, &flag].concat());
        command.env("BATON_COORDINATORS", "127.0.0.1:1");
        let invitation = Invitation::read(&end(command).expect(0).stdout).unwrap();
        let (_, validity) = read_certificate(&invitation.credentials.chain().unwrap()[0]).unwrap();
        assert_eq!(validity.after_revocation, "3fa85f64".parse().ok());
    }
    run(directory.path(), &["ca", "agent", "db2", "--after-revocation", "yesterday"]).expect(2);
}

/// A request whose key no longer exists.
const REQUEST: &str = "-----BEGIN CERTIFICATE REQUEST-----
MIHIMHACAQAwDjEMMAoGA1UEAwwDYW55MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcD
QgAEV+crNvRUUU7AuO17AYz/WHgkQ3YnFJvgs5F7wPHgEHWx9fvHm0swEGfOYske
H5lkD/uxouNvuWq2UGcoQIPPQ6AAMAoGCCqGSM49BAMCA0gAMEUCIEy2+0HX/AS1
ZklMVY3WR1xLjHRecO589OOpWVeN7l+PAiEAqxtxz6bycPVnpaqsJPY3piCrUtK2
OR7YNikS8LpMbIc=
-----END CERTIFICATE REQUEST-----
";

#[test]
fn identities_are_made_by_the_authority_and_for_the_time_that_are_named() {
    let directory = tempfile::tempdir().unwrap();
    let baton = |words: &[&str]| run(directory.path(), words);
    std::fs::write(directory.path().join("key.csr"), REQUEST).unwrap();
    let made = baton(&["ca", "init", "own", "--name", "shop", "--days", "9"]).expect(0).stdout;
    assert_eq!(made, "authority shop in own\n");
    let kinds: [&[&str]; 3] = [
        &["ca", "coordinator", "c1", "--address", "127.0.0.1"],
        &["ca", "agent", "db1"],
        &["ca", "operator", "ana", "--role", "viewer"],
    ];
    for kind in kinds {
        let whole = [kind, &["--ca", "own", "--out", kind[2], "--request", "key.csr"]].concat();
        // A year, as usual, is longer than the authority lasts.
        assert!(baton(&whole).expect(2).stderr.starts_with("BTN-03"), "{kind:?}");
        baton(&[&whole[..], &["--days", "3"]].concat()).expect(0);
        baton(&[&whole[..], &["--days", "7", "--replace"]].concat()).expect(0);
        let shown = baton(&["ca", "show", kind[2], "-o", "json"]).expect(0).stdout;
        let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
        assert_eq!(shown["has_key"], false, "the key stays where it was made");
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs();
        let days = (shown["valid_until_unix_s"].as_u64().unwrap() - now) / 86_400;
        assert!((6..=7).contains(&days), "{days} days");
    }
}

#[test]
fn settings_come_from_options_environment_and_file_and_are_missed_by_name() {
    let directory = tempfile::tempdir().unwrap();
    assert!(run(directory.path(), &["runs"]).expect(2).stderr.starts_with("BTN-0801 no coordinator is named."));
    let dir = directory.path();
    assert!(run(dir, &["runs", "--coordinator", "127.0.0.1:1"]).expect(2).stderr.starts_with("BTN-0802 "));
    std::fs::write(dir.join("b.toml"), "coordinators = [\"127.0.0.1:1\"]\nidentiti = \"x\"\n").unwrap();
    let mut misspelt = command(dir, &["runs"]);
    misspelt.env("BATON_CONFIG", "b.toml");
    assert!(end(misspelt).expect(2).stderr.contains("b.toml:2:1: unknown key `identiti`: did you mean `identity`?"));
    let json = run(dir, &["runs", "-o", "json"]).expect(2);
    let error: serde_json::Value = serde_json::from_str(&json.stderr).unwrap();
    assert_eq!((&error["error"]["code"], json.stdout.as_str()), (&"BTN-0801".into(), ""));
}

#[test]
fn a_line_that_cannot_be_parsed_is_told_as_it_was_typed_and_as_json_where_that_is_wanted() {
    let directory = tempfile::tempdir().unwrap();
    for arguments in [["-o", "json", "status", "--wrong"], ["status", "--wrong", "--output", "json"]] {
        let said = run(directory.path(), &arguments).expect(2);
        let error: serde_json::Value = serde_json::from_str(&said.stderr).expect("one document");
        assert_eq!((&error["error"]["code"], said.stdout.as_str()), (&"BTN-0817".into(), ""));
        assert!(
            error["error"]["message"].as_str().unwrap().starts_with("unexpected argument '--wrong' found"),
            "{error}"
        );
        assert!(error["error"]["remedy"].as_str().unwrap().starts_with("Usage: baton status"), "{error}");
    }
    let bare = run(directory.path(), &["-o", "json", "cluster"]).expect(2).stderr;
    assert!(bare.contains("a command is missing"), "{bare}");
    let mut half = command(directory.path(), &["plan", "pom"]);
    half.env("BATON_COORDINATORS", "127.0.0.1:1").env("BATON_IDENTITY", "me");
    let said = end(half).expect(2).stderr;
    assert!(said.contains("Usage: baton plan") && !said.contains("--coordinator"), "what was not typed\n{said}");
}

#[test]
fn an_empty_variable_is_no_reason_for_what_the_record_wants_one_of() {
    let directory = tempfile::tempdir().unwrap();
    let commands: [&[&str]; 7] = [
        &["remove", "pom"],
        &["revoke", "agent/db1"],
        &["drill", "put-off", "pom"],
        &["cluster", "add", "c4"],
        &["cluster", "replace", "c2"],
        &["cluster", "remove", "c4"],
        &["cluster", "force-quorum", "c3", "--gone", "c1,c2"],
    ];
    for words in commands {
        let said = run(directory.path(), &[words, &["--reason", " "]].concat()).expect(2).stderr;
        assert!(said.contains("invalid value ' ' for '--reason <REASON>': it says nothing"), "{words:?}: {said}");
    }
}

/// The parser takes `--at` for a typing error, and would offer the one option that may cost data.
#[test]
fn whoever_would_book_a_failover_is_told_why_not_and_offered_no_loss_of_data() {
    let directory = tempfile::tempdir().unwrap();
    for words in [&["failover", "pom"][..], &["adopt", "pom", "--reason", "by hand"]] {
        let said = run(directory.path(), &[words, &["--at", "02:00"]].concat()).expect(5).stderr;
        let told = format!("BTN-0350 {} of pom is not for a later time", words[0]);
        assert!(said.starts_with(&told) && !said.contains("--accept-data-loss"), "{said}");
    }
}

#[test]
fn a_variable_that_is_set_to_nothing_stops_no_command() {
    let directory = files(RUNBOOK);
    for arguments in [["completion", "bash"], ["check", "pom.yaml"]] {
        let mut command = command(directory.path(), &arguments);
        command.env("BATON_IDENTITY", "").env("BATON_CONFIG", "").env("BATON_COORDINATORS", "");
        end(command).expect(0);
    }
}

#[test]
fn bash_offers_files_where_a_command_takes_files() {
    let directory = files(RUNBOOK);
    let script = run(directory.path(), &["completion", "bash"]).expect(0).stdout;
    // What readline is given for the last word; nothing means files.
    let offered = |words: &str| {
        let ask = format!(
            "{script}\nCOMP_WORDS=({words}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))\n\
             _baton_or_files baton \"${{COMP_WORDS[COMP_CWORD]}}\" \"${{COMP_WORDS[COMP_CWORD - 1]}}\"\n\
             echo \"${{COMPREPLY[*]}}\""
        );
        let said = std::process::Command::new("bash").args(["--norc", "-c", &ask]).output().expect("bash is there");
        String::from_utf8(said.stdout).unwrap()
    };
    assert_eq!(["baton check ''", "baton apply a.yaml ''", "baton ca show ''"].map(offered), ["\n"; 3]);
    assert!(offered("baton check --no").contains("--no-color"));
    assert!(offered("baton status ''").contains("--output"));
    assert_eq!(offered("baton apply --output ''"), "table json\n");
}

#[test]
fn schemas_completions_and_the_version_are_printed() {
    let directory = tempfile::tempdir().unwrap();
    for kind in ["group", "runbook", "access", "notices"] {
        let schema = run(directory.path(), &["schema", kind]).expect(0).stdout;
        assert!(serde_json::from_str::<serde_json::Value>(&schema).unwrap()["$schema"].is_string());
    }
    assert!(run(directory.path(), &["completion", "bash"]).expect(0).stdout.contains("lost-rows"));
    assert!(run(directory.path(), &["version"]).expect(0).stdout.starts_with("baton 0."));
    let manual = run(directory.path(), &["manual"]).expect(0).stdout;
    assert!(manual.starts_with(".TH BATON 1") && manual.contains("\n.SS baton ca coordinator\n"), "{manual}");
    assert!(
        manual.contains("\n\\fB\\-o, \\-\\-output <OUTPUT>\\fR\n"),
        "an option can be copied from the page\n{manual}"
    );
    run(directory.path(), &["no-such-command"]).expect(2);
}
