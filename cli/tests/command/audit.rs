//! Tests exporting the audit trail and verifying it offline.

use baton_model::{audit::AuditRecord, digest::Digest};

use crate::{
    baton::run,
    coordinator::{CliFixture, CliTestEnv},
    text::assert_contains,
};

/// Builds an audit trail with `lines` lines. Returns two lists: the text of each line, and the head of the hash chain
/// up to and including that line.
fn audit_trail(lines: u64) -> (Vec<String>, Vec<String>) {
    let mut before = Digest::of_bytes(b"");
    let line = |number| {
        let line = AuditRecord {
            line: number,
            at: "2026-11-21T02:59:46.120Z".into(),
            who: "ana".into(),
            why: "no power".into(),
            what: format!("abort run: run pom-{number}"),
            entry: number,
            log: Digest::of_bytes(b"the log"),
            before: before.clone(),
        };
        before = line.head().digest;
        (line.text(), line.head().to_string())
    };
    (1..=lines).map(line).unzip()
}

#[test]
fn audit_verify_command_detects_tampering_in_exported_trail() {
    let (lines, heads) = audit_trail(5);
    let cli = CliFixture::with(|state| state.audit = lines.clone());
    let printed = |lines: &[String]| lines.iter().map(|line| format!("{line}\n")).collect::<String>();
    let exported = cli.run(&["audit", "export"]).expect(0);
    assert_eq!(exported.stdout, printed(&lines));
    assert_eq!(exported.stderr, format!("lines 1 to 5; the head is {}\n", heads[4]));
    let last = cli.run(&["audit", "export", "--from", "4"]).expect(0);
    assert_eq!(last.stdout, printed(&lines[3..]));
    let shown = cli.run(&["cluster", "members"]).expect(0).stdout;
    let head = cli.run(&["audit", "head"]).expect(0).stdout;
    assert!(shown.ends_with(&format!("audit trail {head}")), "{shown}{head}");

    let verify = |lines: &[String], rest: &[&str]| {
        std::fs::write(cli.path().join("record.jsonl"), printed(lines)).unwrap();
        run(cli.path(), &[&["audit", "verify", "record.jsonl"][..], rest].concat())
    };
    let output = verify(&lines, &["--head", &heads[4]]).expect(0);
    let expected = format!("lines 1 to 5 are intact; the head is {}\n", heads[4]);
    assert_eq!((output.stdout, output.stderr.as_str()), (expected, ""));
    assert!(verify(&lines[..4], &[]).expect(0).stderr.contains("--head"), "truncation is undetectable without --head");
    let cut_off = verify(&lines[..4], &["--head", &heads[4]]).expect(1).stderr;
    assert!(cut_off.starts_with("BTN-0221 record.jsonl failed the integrity check: the saved audit head refers to line 5, but the trail covers only lines"), "{cut_off}");
    let changed: Vec<String> = lines.iter().map(|line| line.replace("pom-3", "pom-4")).collect();
    assert!(verify(&changed, &[]).expect(1).stderr.contains("hash mismatch at line 4"));
    verify(&lines, &["--head", "5"]).expect(2);

    cli.state().audit = changed;
    let tampered = cli.run(&["audit", "export"]).expect(1);
    assert_eq!(tampered.stdout.lines().count(), 5, "all lines are still printed for inspection");
    assert!(tampered.stderr.starts_with("BTN-0221 "), "{}", tampered.stderr);
}

#[test]
fn audit_verify_command_ignores_encoding_and_line_ending_changes() {
    let env = CliTestEnv::new();
    let (lines, heads) = audit_trail(3);
    let text = lines.join("\n");
    let crlf_text = format!("\u{feff}{}\r\n", lines.join("\r\n"));
    let utf16 = crlf_text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for saved in [format!("{text}\n\n").into_bytes(), crlf_text.into_bytes(), utf16, text.into_bytes()] {
        std::fs::write(env.path().join("record.jsonl"), &saved).unwrap();
        let output = run(env.path(), &["audit", "verify", "record.jsonl", "--head", &heads[2]]).expect(0).stdout;
        assert_eq!(output, format!("lines 1 to 3 are intact; the head is {}\n", heads[2]), "{saved:?}");
    }
}

#[test]
fn audit_export_fails_when_first_lines_are_missing() {
    let (lines, _) = audit_trail(5);
    let cli = CliFixture::with(|state| (state.audit, state.audit_lines_lost) = (lines, 2));
    let failed = cli.run(&["audit", "export"]).expect(1);
    assert_eq!(failed.stdout.lines().count(), 3, "the remaining lines are printed");
    assert_contains(&failed.stderr, &["BTN-0819 ", "lines 1 to 2 are missing", "--from 3"]);
    assert_eq!(cli.run(&["audit", "export", "--from", "3"]).expect(0).stdout, failed.stdout);
}

#[test]
fn audit_export_fails_when_all_lines_are_missing() {
    let (lines, _) = audit_trail(5);
    let cli = CliFixture::with(|state| (state.audit, state.audit_lines_lost) = (lines, 5));
    let failed = cli.run(&["audit", "export"]).expect(1).stderr;
    assert!(failed.starts_with("BTN-0221 ") && failed.contains("lines 1 to 5 are missing"), "{failed}");
    let beyond = cli.run(&["audit", "export", "--from", "6"]).expect(0);
    assert_eq!(beyond.stderr, "there is no line 6 yet\n");
}

#[test]
fn audit_verify_requires_a_first_line_only_with_from_flag() {
    let env = CliTestEnv::new();
    let (lines, heads) = audit_trail(5);
    std::fs::write(env.path().join("part.jsonl"), lines[2..].join("\n")).unwrap();
    let verify = |rest: &[&str]| run(env.path(), &[&["audit", "verify", "part.jsonl"][..], rest].concat());
    let noted = verify(&["--head", &heads[4]]).expect(0).stderr;
    assert!(noted.starts_with("The file has no lines before 3."), "{noted}");
    let failed = verify(&["--from", "1"]).expect(1).stderr;
    assert!(failed.starts_with("BTN-0819 part.jsonl starts at line 3: lines 1 to 2 are missing"), "{failed}");
    assert!(verify(&["--from", "3"]).expect(0).stdout.starts_with("lines 3 to 5 are intact"));
    assert!(verify(&["--from", "2"]).expect(1).stderr.contains("lines 2 to 2 are missing"));
}
