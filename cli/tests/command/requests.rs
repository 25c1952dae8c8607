//! Tests coordinator selection, error output and exit codes.

use baton_model::outcome::Fault;

use crate::{
    coordinator::{CliFixture, CliTestEnv},
    documents,
};

#[test]
fn cli_follows_redirect_from_follower_to_leader() {
    let env = CliTestEnv::new();
    let leader = env.coordinator(|state| state.runs = vec![documents::halted()]);
    let redirect_to_leader = Some(Some(leader.address.clone()));
    let follower = env.coordinator(|state| state.redirect_to = redirect_to_leader);
    let output = env.run(&[&follower], &["show", "pom-17"]).expect(0).stdout;
    assert!(output.starts_with("pom-17  switchover of pom"), "{output}");
    let runs = env.run(&[&follower], &["runs", "-o", "json"]).expect(0).stdout;
    assert_eq!(serde_json::from_str::<serde_json::Value>(&runs).unwrap()[0]["id"], "pom-17");
}

#[test]
fn rejected_request_sets_exit_code_and_prints_text_or_json_error() {
    let env = CliTestEnv::new();
    let fault =
        Fault::new("BTN-0101", "group pom is busy: run pom-16 is open.", "Watch it with \"baton watch pom-16\".");
    let busy = env.coordinator(|state| state.rejection = Some(fault));
    let refused = env.run(&[&busy], &["plan", "pom", "switchover"]).expect(5);
    let line = "BTN-0101 group pom is busy: run pom-16 is open. Watch it with \"baton watch pom-16\".\n";
    assert_eq!((refused.stdout.as_str(), refused.stderr.as_str()), ("", line));
    let json = env.run(&[&busy], &["-o", "json", "abort", "pom-17"]).expect(5).stderr;
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json["error"]["remedy"], "Watch it with \"baton watch pom-16\".");
    let empty = env.coordinator(|_| {});
    assert!(env.run(&[&empty], &["show", "pom-99"]).expect(4).stderr.starts_with("BTN-0111 "));
    assert!(env.run(&[&empty], &["plan", "x", "y"]).expect(4).stderr.starts_with("BTN-0110 "));
}

#[test]
fn cli_warns_when_client_certificate_expires_soon() {
    let env = CliTestEnv::new();
    let leader = env.coordinator(|_| {});
    let old = env.expiring_identity("baton://operator/eva?role=viewer", 3).display().to_string();
    let output = env.run(&[&leader], &["--identity", &old, "runs"]).expect(0).stderr;
    assert!(output.starts_with("Your certificate expires within ") && output.contains("--replace"), "{output}");
    let output = env.run(&[&leader], &["runs"]).expect(0).stderr;
    assert!(!output.contains("certificate"), "{output}");
}

#[test]
fn skip_command_sends_step_host_and_reason() {
    let cli = CliFixture::with(|state| state.runs = vec![documents::halted()]);
    let arguments = ["skip", "pom-17", "2", "--host", "db2", "--reason", "done by hand"];
    let output = cli.run(&arguments).expect(0);
    assert!(output.stdout.contains("halted: step 2 failed on db2"), "{}", output.stdout);
    let script = cli.state();
    let act = &script.acts[0];
    let actual = [&act.verb, &act.run, &act.step, &act.host, &act.reason].map(String::as_str);
    assert_eq!(actual, ["skip", "pom-17", "2", "db2", "done by hand"]);
    assert_eq!(act.request_id.len(), 32);
}

#[test]
fn leadership_transfer_to_current_leader_is_noop() {
    let cli = CliFixture::new();
    let same = cli.run(&["cluster", "transfer", "--to", "c1"]).expect(0);
    assert_eq!(same.stderr, "c1 is already the leader; nothing was changed.\n");
    assert!(same.stdout.contains("c1           c1.example.org:7400  leader"), "{}", same.stdout);
    cli.run(&["cluster", "transfer", "--to", "c2"]).expect(0);
    assert_eq!(cli.state().transfers, ["c2"]);
}

#[test]
fn automatic_failover_commands_report_resulting_state() {
    let response = Some(serde_json::json!({ "done": true, "cannot_act": "it fails over to db2, which is primary" }));
    let cli = CliFixture::with(|state| state.act_response = response);
    let rearm = ["auto", "rearm", "pom", "--reason", "db1 is repaired"];
    let output = cli.run(&rearm).expect(0).stdout;
    let expected = "pom: automatic failover cannot act: it fails over to db2, which is primary\n";
    assert_eq!(output, expected);
    // Simulate a response without details, as sent by an older coordinator or by one that had nothing to change.
    cli.state().act_response = Some(serde_json::json!({ "done": true }));
    assert_eq!(cli.run(&rearm).expect(0).stdout, "pom: automatic failover is armed\n");
    cli.state().act_response = Some(serde_json::json!({ "done": true, "settled": "pom-17" }));
    let expected = "pom: aborted run pom-17 is marked as resolved\npom: automatic failover is armed\n";
    assert_eq!(cli.run(&rearm).expect(0).stdout, expected);
    cli.state().act_response = Some(serde_json::json!({ "done": true }));
    let resumed = cli.run(&["auto", "resume", "pom"]).expect(0).stdout;
    assert_eq!(resumed, "pom: automatic failover is not paused\n");
}

#[test]
fn group_without_fencing_passes_check_and_apply_with_warning() {
    let env = CliTestEnv::new();
    let group = "group: pom\nmembers:\n  db1: { hosts: { database: db1 } }\n  db2: { hosts: { database: db2 } }\nprimary: db1\n\
                 hosts: { db1: { address: 127.0.0.1 }, db2: { address: 127.0.0.2 } }\n\
                 components:\n  db: { on: database, probe: { service: { name: db } } }\n\
                 runbooks: { failover: failover.yaml }\nautomatic: { any: [db], runbook: failover, mode: on }\n";
    std::fs::write(env.path().join("pom.yaml"), group).unwrap();
    std::fs::write(env.path().join("failover.yaml"), "runbook: failover\nsteps:\n  - role.transfer: {}\n").unwrap();
    let warnings = vec!["BTN-0012 nothing stops an old primary; add a lease".to_owned()];
    let leader = env.coordinator(|state| state.warnings = warnings);
    let warned = env.run(&[&leader], &["check", "pom.yaml"]).expect(0);
    assert!(
        warned.stderr.starts_with("warning: pom.yaml:10:") && warned.stderr.contains("BTN-0012"),
        "{}",
        warned.stderr
    );
    assert_eq!(warned.stdout, "", "there are no errors");
    let document = env.run(&[&leader], &["check", "pom.yaml", "-o", "json"]).expect(0).stdout;
    let document: serde_json::Value = serde_json::from_str(&document).unwrap();
    let codes = (&document["diagnostics"], &document["warnings"][0]["code"]);
    assert_eq!(codes, (&serde_json::json!([]), &"BTN-0012".into()));
    let applied = env.run(&[&leader], &["apply", "pom.yaml"]).expect(0);
    assert_eq!(applied.stderr, "pom: BTN-0012 nothing stops an old primary; add a lease.\n");
    assert_eq!(leader.state.lock().unwrap().applied.len(), 1);
}

mod slow {
    use super::*;

    #[test]
    fn commands_name_a_leader_that_refuses_connections() {
        let env = CliTestEnv::new();
        let mut leader = env.coordinator(|_| {});
        let redirect_to = Some(Some(leader.address.clone()));
        let follower = env.coordinator(|state| (state.redirect_to, state.active_leader) = (redirect_to, Some("c2")));
        leader.kill();

        let commands: [&[&str]; 4] = [&["status"], &["cluster", "members"], &["runs"], &["auto", "resume", "pom"]];
        let running = commands
            .map(|arguments| env.command(&[&leader, &follower], arguments).args(["--timeout", "8s"]).spawn().unwrap());
        let outputs = running.map(|child| child.wait_with_output().unwrap());

        let expected = format!("BTN-0804 the leader c2 at {} accepts no connection", leader.address);
        for output in outputs {
            let stderr = String::from_utf8(output.stderr).unwrap();
            assert_eq!(output.status.code(), Some(6), "{stderr}");
            assert!(stderr.starts_with(&expected) && stderr.contains("Open that port"), "{stderr}");
        }
    }

    #[test]
    fn unreachable_cluster_and_missing_leader_have_distinct_errors() {
        let env = CliTestEnv::new();
        let mut dead = env.coordinator(|_| {});
        dead.kill();
        let gone = env.run(&[&dead], &["runs", "--timeout", "1s"]).expect(6);
        assert!(gone.stderr.starts_with("BTN-0803 no coordinator can be reached (127.0.0.1:"), "{}", gone.stderr);
        let leaderless = env.coordinator(|state| state.redirect_to = Some(None));
        let no_leader = env.run(&[&leaderless, &dead], &["runs", "--timeout", "10s"]).expect(6);
        assert!(
            no_leader.stderr.starts_with("BTN-0804 the reachable coordinators had no leader"),
            "{}",
            no_leader.stderr
        );
        assert!(no_leader.stderr.contains("--bootstrap"), "{}", no_leader.stderr);
    }
}
