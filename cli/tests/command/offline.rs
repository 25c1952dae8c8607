//! Tests the commands that need no cluster, using the real binary.

use baton_platform::{ca::EnrollmentInvitation, identity::read_certificate};

use crate::{
    baton::{command, run, run_to_completion},
    text::assert_contains,
};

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
fn check_warns_about_stop_that_apply_would_refuse() {
    let directory = files(RUNBOOK);
    let component = "lease: 15s\ncomponents:\n  web:\n    on: database\n    exclusive: true\n    \
                     probe: { tcp: { host: 127.0.0.1, port: 80 } }\n    \
                     stop: { exec.run: { argv: [/opt/web/stop], repeatable: true } }\n";
    std::fs::write(directory.path().join("pom.yaml"), format!("{GROUP}{component}")).unwrap();
    let warnings = run(directory.path(), &["check", "pom.yaml"]).expect(0).stderr;
    assert!(warnings.contains("pom.yaml:13:3: BTN-0097 component web would count as stopped"), "{warnings}");
    assert!(warnings.contains("use a command probe with \"stopped\""), "{warnings}");
}

#[test]
fn check_command_rejects_probe_with_invalid_expression() {
    let directory = files(RUNBOOK);
    let connection = "connection: { host: 127.0.0.1, database: shop, user: baton }";
    for probe in [
        format!("sql: {{ {connection}, sql: select 1 as one, expect: 'rows[0].one = 1' }}"),
        format!("sql: {{ {connection}, sql: select 1 as one, expect: 'row.one == 1' }}"),
        "command: { argv: [/bin/true], stopped: \"output = '${host.name}'\" }".to_owned(),
    ] {
        let component = format!("components: {{ db: {{ on: database, probe: {{ {probe} }} }} }}\n");
        std::fs::write(directory.path().join("pom.yaml"), format!("{GROUP}{component}")).unwrap();
        let refused = run(directory.path(), &["check", "pom.yaml"]).expect(2).stdout;
        assert!(refused.contains("pom.yaml:"), "{probe}: {refused}");
    }
}

#[test]
fn check_command_reports_error_locations_in_referenced_runbooks() {
    let directory = files(RUNBOOK);
    let good = run(directory.path(), &["check", "pom.yaml"]).expect(0);
    assert_eq!((good.stdout.as_str(), good.stderr.as_str()), ("", "2 files checked, no problems found\n"));

    let directory = files(&RUNBOOK.replace("service.stop", "sevice.stop").replace("on:", "onn:"));
    let bad = run(directory.path(), &["check", "pom.yaml"]).expect(2);
    assert!(bad.stdout.lines().count() >= 2, "{}", bad.stdout);
    assert!(bad.stdout.lines().all(|line| line.starts_with("books/switchover.yaml:")), "{}", bad.stdout);
    assert!(bad.stdout.contains("service.stop"), "{}", bad.stdout);
    let json = run(directory.path(), &["check", "pom.yaml", "-o", "json"]).expect(2);
    let json: serde_json::Value = serde_json::from_str(&json.stdout).unwrap();
    assert_eq!(json["diagnostics"][0]["file"], "books/switchover.yaml");
    // `baton apply` prints the same diagnostics to stdout as `baton check`, and also prints an error to stderr.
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
fn check_command_refuses_huge_file_without_reading_it() {
    let directory = files(RUNBOOK);
    std::fs::File::create(directory.path().join("pom.yaml")).unwrap().set_len(1 << 40).unwrap();
    let refused = run(directory.path(), &["check", "pom.yaml"]).expect(2).stdout;
    assert!(refused.starts_with("pom.yaml:1:1: ") && refused.contains("the file is too large"), "{refused}");
}

#[test]
fn check_command_accepts_utf16_but_reports_invalid_utf8() {
    let directory = files(RUNBOOK);
    let utf16: Vec<u8> = std::iter::once(0xFEFF).chain(GROUP.encode_utf16()).flat_map(u16::to_le_bytes).collect();
    std::fs::write(directory.path().join("pom.yaml"), utf16).unwrap();
    let good = run(directory.path(), &["check", "pom.yaml"]).expect(0);
    assert_eq!((good.stdout.as_str(), good.stderr.as_str()), ("", "2 files checked, no problems found\n"));

    let runbook = RUNBOOK.replace("Move it", "Für POM").replace('ü', "?");
    let runbook: Vec<u8> = runbook.bytes().map(|byte| if byte == b'?' { 0xFC } else { byte }).collect();
    std::fs::write(directory.path().join("books/switchover.yaml"), runbook).unwrap();
    let expected = "books/switchover.yaml:2:15: BTN-0022 the file is not valid UTF-8 (byte 0xFC, in Windows-1252 'ü'); save the file as UTF-8\n";
    for arguments in [["check", "pom.yaml"], ["apply", "pom.yaml"], ["check", "books/switchover.yaml"]] {
        assert_eq!(run(directory.path(), &arguments).expect(2).stdout, expected, "{arguments:?}");
    }

    let doubtful = GROUP.replace("127.0.0.2 }", "127.0.0.222.1, vars: { release: 3.10 } }");
    let directory = files(RUNBOOK);
    std::fs::write(directory.path().join("pom.yaml"), doubtful).unwrap();
    let output = run(directory.path(), &["check", "pom.yaml"]).expect(0).stderr;
    assert_contains(&output, &["warning: pom.yaml:8:19: BTN-0021 ", ": BTN-0020 3.10 is parsed as a number"]);
    assert!(output.ends_with("2 files checked, 2 warnings\n"), "{output}");
}

#[test]
fn ca_issues_identities_without_overwriting_existing_files() {
    let directory = tempfile::tempdir().unwrap();
    let baton = |arguments: &[&str]| run(directory.path(), arguments);
    baton(&["ca", "init"]).expect(0);
    assert!(baton(&["ca", "init"]).expect(2).stderr.starts_with("BTN-0313 "));
    baton(&["ca", "coordinator", "c1", "--address", "127.0.0.1"]).expect(0);
    baton(&["ca", "agent", "db1"]).expect(0);
    baton(&["ca", "operator", "ana", "--role", "admin", "--out", "me"]).expect(0);
    let shown = baton(&["ca", "show", "me"]).expect(0).stdout;
    assert!(shown.starts_with("baton://operator/ana?role=admin\nvalid until "), "{shown}");
    assert!(baton(&["ca", "show", "agent-db1"]).expect(0).stdout.starts_with("baton://agent/db1\n"));
    assert!(baton(&["ca", "show", "ca", "-o", "json"]).expect(0).stdout.contains("\"valid_today\": true"));
    baton(&["ca", "agent", "db1"]).expect(2);
    assert_eq!(baton(&["ca", "agent", "db1", "--replace"]).expect(0).stderr, "");
    let new = baton(&["ca", "agent", "bd1", "--replace"]).expect(0).stderr;
    assert_eq!(new, "agent-bd1 had no certificate to renew, so a new identity was created.\n");
    let other = baton(&["ca", "agent", "db1", "--replace", "--out", "agent-bd1"]).expect(0).stderr;
    assert_eq!(other, "agent-bd1 previously held the identity baton://agent/bd1.\n");
    // Simulate a certificate issued from a signing request, which has no key.
    std::fs::remove_file(directory.path().join("agent-db1/key.pem")).unwrap();
    let signed = baton(&["ca", "show", "agent-db1"]).expect(0).stdout;
    assert!(signed.starts_with("baton://agent/db1\n") && signed.contains("no private key here"), "{signed}");
    baton(&["ca", "agent", "DB1"]).expect(2);
}

#[test]
fn join_token_contains_identity_coordinator_addresses_and_expiry() {
    let directory = tempfile::tempdir().unwrap();
    run(directory.path(), &["ca", "init", "own"]).expect(0);
    let kinds: [&[&str]; 2] =
        [&["ca", "invite", "agent", "db1"], &["ca", "invite", "coordinator", "c4", "--address", "10.0.0.4"]];
    for kind in kinds {
        let args = [kind, &["--ca", "own", "--valid", "2h", "-o", "json"]].concat();
        let mut command = command(directory.path(), &args);
        command.env("BATON_COORDINATORS", "c1.example.org:7400,10.0.0.2:7400");
        let output: serde_json::Value = serde_json::from_str(&run_to_completion(command).expect(0).stdout).unwrap();
        let invitation = EnrollmentInvitation::decode(output["line"].as_str().unwrap()).unwrap();
        let coordinators: Vec<String> = invitation.coordinators.iter().map(ToString::to_string).collect();
        assert_eq!(coordinators, ["c1.example.org:7400", "10.0.0.2:7400"]);
        let certificate = invitation.credentials.chain().unwrap().remove(0);
        let (identity, validity) = read_certificate(&certificate).unwrap();
        assert_eq!(identity.to_string(), format!("baton://invited/{}/{}", kind[2], kind[3]));
        // Validity starts an hour in the past to allow for clock skew.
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
        let invitation = EnrollmentInvitation::decode(&run_to_completion(command).expect(0).stdout).unwrap();
        let (_, validity) = read_certificate(&invitation.credentials.chain().unwrap()[0]).unwrap();
        assert_eq!(validity.after_revocation, "3fa85f64".parse().ok());
    }
    run(directory.path(), &["ca", "agent", "db2", "--after-revocation", "yesterday"]).expect(2);
}

/// A certificate signing request whose private key was discarded.
const REQUEST: &str = "-----BEGIN CERTIFICATE REQUEST-----
MIHIMHACAQAwDjEMMAoGA1UEAwwDYW55MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcD
QgAEV+crNvRUUU7AuO17AYz/WHgkQ3YnFJvgs5F7wPHgEHWx9fvHm0swEGfOYske
H5lkD/uxouNvuWq2UGcoQIPPQ6AAMAoGCCqGSM49BAMCA0gAMEUCIEy2+0HX/AS1
ZklMVY3WR1xLjHRecO589OOpWVeN7l+PAiEAqxtxz6bycPVnpaqsJPY3piCrUtK2
OR7YNikS8LpMbIc=
-----END CERTIFICATE REQUEST-----
";

#[test]
fn certificate_commands_apply_ca_out_days_and_request_flags() {
    let directory = tempfile::tempdir().unwrap();
    let baton = |args: &[&str]| run(directory.path(), args);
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
        // The command must fail, because the default certificate validity of one year exceeds the CA's lifetime.
        assert!(baton(&whole).expect(2).stderr.starts_with("BTN-03"), "{kind:?}");
        baton(&[&whole[..], &["--days", "3"]].concat()).expect(0);
        baton(&[&whole[..], &["--days", "7", "--replace"]].concat()).expect(0);
        let shown = baton(&["ca", "show", kind[2], "-o", "json"]).expect(0).stdout;
        let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
        assert_eq!(shown["has_key"], false, "the key stays on the requesting host");
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs();
        let days = (shown["valid_until_unix_s"].as_u64().unwrap() - now) / 86_400;
        assert!((6..=7).contains(&days), "{days} days");
    }
}

#[test]
fn missing_or_misspelled_settings_are_reported_by_name() {
    let directory = tempfile::tempdir().unwrap();
    assert!(run(directory.path(), &["runs"]).expect(2).stderr.starts_with("BTN-0801 no coordinator is configured."));
    let dir = directory.path();
    assert!(run(dir, &["runs", "--coordinator", "127.0.0.1:1"]).expect(2).stderr.starts_with("BTN-0802 "));
    std::fs::write(dir.join("b.toml"), "coordinators = [\"127.0.0.1:1\"]\nidentiti = \"x\"\n").unwrap();
    let mut misspelt = command(dir, &["runs"]);
    misspelt.env("BATON_CONFIG", "b.toml");
    assert!(
        run_to_completion(misspelt)
            .expect(2)
            .stderr
            .contains("b.toml:2:1: unknown key `identiti`: did you mean `identity`?")
    );
    let json = run(dir, &["runs", "-o", "json"]).expect(2);
    let error: serde_json::Value = serde_json::from_str(&json.stderr).unwrap();
    assert_eq!((&error["error"]["code"], json.stdout.as_str()), (&"BTN-0801".into(), ""));
}

#[test]
fn argument_errors_are_reported_as_text_or_json() {
    let directory = tempfile::tempdir().unwrap();
    for arguments in [["-o", "json", "status", "--wrong"], ["status", "--wrong", "--output", "json"]] {
        let output = run(directory.path(), &arguments).expect(2);
        let error: serde_json::Value = serde_json::from_str(&output.stderr).expect("stderr holds one JSON document");
        assert_eq!((&error["error"]["code"], output.stdout.as_str()), (&"BTN-0817".into(), ""));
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
    let output = run_to_completion(half).expect(2).stderr;
    assert!(
        output.contains("Usage: baton plan") && !output.contains("--coordinator"),
        "the usage mentions an option that was not typed\n{output}"
    );
}

#[test]
fn blank_reason_is_rejected_where_reason_is_required() {
    let directory = tempfile::tempdir().unwrap();
    let commands: [&[&str]; 7] = [
        &["remove", "pom"],
        &["revoke", "agent/db1"],
        &["drill", "postpone", "pom"],
        &["cluster", "add", "c4"],
        &["cluster", "replace", "c2"],
        &["cluster", "remove", "c4"],
        &["cluster", "force-quorum", "c3", "--gone", "c1,c2"],
    ];
    for args in commands {
        let output = run(directory.path(), &[args, &["--reason", " "]].concat()).expect(2).stderr;
        assert!(
            output.contains("invalid value ' ' for '--reason <REASON>': the reason must not be empty"),
            "{args:?}: {output}"
        );
    }
}

#[test]
fn pausing_automatic_failover_requires_a_reason() {
    let directory = tempfile::tempdir().unwrap();
    let output = run(directory.path(), &["auto", "pause", "pom"]).expect(2).stderr;
    assert!(output.contains("--reason"), "{output}");
}

/// Without special handling, clap would treat `--at` as a typo and suggest `--accept-data-loss`.
#[test]
fn refusal_to_schedule_failover_does_not_suggest_accepting_data_loss() {
    let directory = tempfile::tempdir().unwrap();
    for args in [&["failover", "pom"][..], &["adopt", "pom", "--reason", "by hand"]] {
        let output = run(directory.path(), &[args, &["--at", "02:00"]].concat()).expect(5).stderr;
        let expected = format!("BTN-0350 cannot schedule {} of pom", args[0]);
        assert!(output.starts_with(&expected) && !output.contains("--accept-data-loss"), "{output}");
    }
}

#[test]
fn empty_environment_variables_do_not_break_offline_commands() {
    let directory = files(RUNBOOK);
    for arguments in [["completion", "bash"], ["check", "pom.yaml"]] {
        let mut command = command(directory.path(), &arguments);
        command.env("BATON_IDENTITY", "").env("BATON_CONFIG", "").env("BATON_COORDINATORS", "");
        run_to_completion(command).expect(0);
    }
}

#[test]
fn bash_completion_offers_files_for_path_arguments() {
    let directory = files(RUNBOOK);
    let script = run(directory.path(), &["completion", "bash"]).expect(0).stdout;
    // Returns the completions for the last word. An empty list makes bash complete file names.
    let offered = |args: &str| {
        let ask = format!(
            "{script}\nCOMP_WORDS=({args}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))\n\
             _baton_or_files baton \"${{COMP_WORDS[COMP_CWORD]}}\" \"${{COMP_WORDS[COMP_CWORD - 1]}}\"\n\
             echo \"${{COMPREPLY[*]}}\""
        );
        // Pass the script to bash as a file, because it exceeds the length limit for a command-line argument.
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        std::fs::write(&file, ask).expect("the script is written");
        let output =
            std::process::Command::new("bash").arg("--norc").arg(file.path()).output().expect("bash is installed");
        String::from_utf8(output.stdout).unwrap()
    };
    assert_eq!(["baton check ''", "baton apply a.yaml ''", "baton ca show ''"].map(offered), ["\n"; 3]);
    assert!(offered("baton check --no").contains("--no-color"));
    assert!(offered("baton status ''").contains("--output"));
    assert_eq!(offered("baton apply --output ''"), "table json\n");
}

#[test]
fn schema_completion_version_and_manual_commands_work_offline() {
    let directory = tempfile::tempdir().unwrap();
    for kind in ["group", "runbook", "access", "notifications"] {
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
